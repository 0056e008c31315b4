//! Revokes an access key and changes a bucket setting while a node is cut off (S1).
//!
//! Once a change is acknowledged, only a node in its grace period may still serve the old state. Runs
//! with an even seed have no grace period.

use super::standing;
use crate::client::bucket;
use crate::options::{Dice, Options};
use crate::record::Recorder;
use crate::world::{World, within};
use ashlar_auth::{Auth, Freshness};
use ashlar_client::Failure;
use ashlar_host::Passage;
use ashlar_s3::access::Identities as _;
use ashlar_types::identity::{EntityKind, FIRST_ACCOUNT};
use ashlar_types::{Bucket, BucketSetting, NodeId, RangeId, SettingChange, SettingKind};
use futures::future::{join, join_all};
use std::time::Duration;

const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// State that nodes cache, and that is then removed.
#[derive(Clone)]
enum Grant {
    Key(String),
    Setting(Bucket, BucketSetting),
}

pub(crate) async fn revoke(world: &World, recorder: &Recorder, dice: &Dice, options: &Options) {
    let (at, nodes) = (recorder.now_us(), usize::from(options.nodes));
    let leader = root_leader(world).filter(|_| dice.below(2) == 0);
    let isolated = leader.unwrap_or_else(|| dice.index(nodes));
    let writer = (isolated + 1) % nodes;
    let strike = recorder.strike("revoke", format!("node-{}", isolated + 1));
    let Some([key, setting]) = on(world, writer, CHANGE_TIMEOUT, |auth| create(auth, at)).await
    else {
        return recorder.missed(strike, "the key or setting could not be created");
    };
    if serving(world, &key).await.is_empty() || serving(world, &setting).await.is_empty() {
        return recorder.missed(strike, "no node served the key and the setting");
    }
    // Sometimes the node's polls still reach the root, and only the answers are lost.
    let outbound = if dice.below(3) == 0 { Passage::Open } else { Passage::Held };
    set_links(world, isolated, Passage::Held, outbound);
    let check = |grant| remove_and_check(world, recorder, writer, grant);
    let checked = join(check(key), check(setting)).await;
    set_links(world, isolated, Passage::Open, Passage::Open);
    match checked {
        (None, None) => recorder.missed(strike, "no change was acknowledged"),
        _ => recorder.healed(strike, at, "every node was asked after the acknowledgement"),
    }
}

async fn create(auth: Auth, unique: u64) -> Option<[Grant; 2]> {
    let (key, _) = auth.new_access_key(FIRST_ACCOUNT, None).await.ok()?;
    let stored = auth.update(|_, changes| {
        changes.put(key.clone());
        Ok::<(), Failure>(())
    });
    stored.await.ok()?;
    let bucket = auth.client().bucket_now(&bucket()).await.ok()??;
    let setting = BucketSetting::Tags([(unique.to_string(), String::new())].into());
    auth.client().change_bucket_setting(&bucket, SettingChange::Put(setting.clone())).await.ok()?;
    Some([Grant::Key(key.id), Grant::Setting(bucket, setting)])
}

async fn remove_and_check(
    world: &World,
    recorder: &Recorder,
    writer: usize,
    grant: Grant,
) -> Option<()> {
    on(world, writer, CHANGE_TIMEOUT, |auth| grant.clone().remove(auth)).await?;
    let what =
        if matches!(grant, Grant::Key(_)) { "a revoked key" } else { "a deleted bucket setting" };
    for index in serving(world, &grant).await {
        recorder.find("S1", format!("node-{} uses {what} after the acknowledgement", index + 1));
    }
    Some(())
}

impl Grant {
    async fn remove(self, auth: Auth) -> Option<()> {
        match self {
            Self::Key(id) => {
                let deleted = auth.update(|_, changes| {
                    changes.delete(EntityKind::AccessKey, &id);
                    Ok::<(), Failure>(())
                });
                deleted.await.ok()
            }
            Self::Setting(bucket, setting) => auth
                .client()
                .change_bucket_setting(&bucket, SettingChange::Delete(setting.kind()))
                .await
                .ok(),
        }
    }

    async fn probe(self, auth: Auth) -> Option<bool> {
        if auth.freshness() == Freshness::Grace {
            return None;
        }
        Some(match self {
            Self::Key(id) => auth.resolve(&id, None).await.is_ok(),
            Self::Setting(bucket, setting) => {
                auth.bucket_settings(&bucket).await.ok()?.get(SettingKind::Tags) == Some(&setting)
            }
        })
    }
}

/// The nodes that use a grant although they are not in their grace period.
async fn serving(world: &World, grant: &Grant) -> Vec<usize> {
    let probe = |index| on(world, index, PROBE_TIMEOUT, |auth| grant.clone().probe(auth));
    let answers = join_all((0..world.count()).map(probe)).await;
    (0..answers.len()).filter(|&index| answers[index] == Some(true)).collect()
}

/// Runs a task in a node's process. `None` if the node is down or the task fails or times out.
async fn on<T: Send + 'static, F: Future<Output = Option<T>> + Send + 'static>(
    world: &World,
    index: usize,
    timeout: Duration,
    task: impl FnOnce(Auth) -> F,
) -> Option<T> {
    let auth = world.look(index, |machine| machine.node().map(|node| node.auth().clone()))??;
    let running = world.process(index)?.life.spawn(task(auth));
    within(timeout, running).await?
}

fn root_leader(world: &World) -> Option<usize> {
    (0..world.count()).find(|&index| {
        let group = standing(world, index + 1, RangeId::ROOT);
        group.is_some_and(|group| group.leader == Some(NodeId(index as u64 + 1)))
    })
}

fn set_links(world: &World, index: usize, inbound: Passage, outbound: Passage) {
    let own = world.addresses()[index];
    for &other in world.addresses().iter().filter(|&&other| other != own) {
        world.fabric().set_passage(other, own, inbound);
        world.fabric().set_passage(own, other, outbound);
    }
}
