//! Creates and deletes users and buckets in one site, whatever its role, and checks the result against the answers.

use super::order::put;
use super::role::role;
use crate::invariants::c14::call;
use crate::invariants::c15::state::{Side, Versions};
use crate::options::Dice;
use crate::record::Recorder;
use crate::world::World;
use ashlar_api::iam::{ByName, CREATE_USER, CreateUser, DELETE_USER};
use ashlar_types::WriteCondition;
use ashlar_types::site::SiteRole;
use std::collections::{BTreeMap, BTreeSet};

/// Few, so that both sites create and delete the same.
const BUCKETS: u64 = 3;
const BURST_USERS: usize = 12;

/// The acknowledged changes. An entry is removed before the attempt to change it.
#[derive(Default)]
pub(super) struct Done {
    /// Whether each exists, and the term of that change.
    users: BTreeMap<String, (bool, u64)>,
    /// Whether each exists, by bucket and key.
    objects: BTreeMap<(String, String), bool>,
}

/// Runs until the faults of its site are over.
pub(super) async fn run(site: World, dice: Dice, recorder: Recorder) -> Done {
    let mut done = Done::default();
    while !site.is_safety_over() {
        tokio::time::sleep(dice.millis(0, 600)).await;
        let side = Side::new(&site, &format!("bucket-{}", dice.below(BUCKETS)));
        let (name, bucket) = (format!("n{:016x}", dice.u64()), side.bucket.clone());
        match dice.below(10) {
            0..=2 => done.change_user(&site, name, true, &recorder).await,
            3 => {
                if let Some(name) =
                    done.users.iter().find(|(_, (exists, _))| *exists).map(|it| it.0.clone())
                {
                    done.change_user(&site, name, false, &recorder).await;
                }
            }
            4..=7 => {
                side.ask(0, |it| async move { it.create_bucket(&bucket, "ashlar").await }).await;
                if put(&side, &name).await {
                    done.objects.insert((side.bucket.to_string(), name), true);
                }
            }
            _ => {
                done.empty(&side).await;
                side.ask(0, |it| async move { it.delete_bucket(&bucket).await }).await;
            }
        }
    }
    done
}

impl Done {
    /// Creates users without a pause, so that some fall into the short time of a handover.
    pub(super) async fn burst(&mut self, site: &World, dice: &Dice, recorder: &Recorder) {
        for _ in 0..BURST_USERS {
            self.change_user(site, format!("n{:016x}", dice.u64()), true, recorder).await;
        }
    }

    async fn change_user(&mut self, site: &World, name: String, exists: bool, recorder: &Recorder) {
        let (before, user) = (role(site).await, name.clone());
        self.users.remove(&name);
        let changed = call(site, |api| async move {
            if exists {
                api.call(
                    &CREATE_USER,
                    &CreateUser { account: None, name: user, policies: Vec::new() },
                )
                .await
                .map(drop)
            } else {
                api.call(&DELETE_USER, &ByName { account: None, name: user }).await.map(drop)
            }
        });
        if changed.await.is_none() {
            return;
        }
        match (before, role(site).await) {
            // Stepping down keeps the term until the site has heard of the next.
            (Some((SiteRole::Primary, term)), Some((_, after))) if after == term => {
                self.users.insert(name, (exists, term));
            }
            (Some((SiteRole::Secondary, _)), after) if after == before => {
                recorder.find("C16", format!("the secondary has changed the user {name}"));
            }
            _ => {}
        }
    }

    /// Deletes the objects that this site wrote and still has.
    async fn empty(&mut self, side: &Side) {
        for (key, _) in side.versions().await.unwrap_or_default().into_keys() {
            let (place, id) = (side.place(&key), (side.bucket.to_string(), key));
            if self.objects.remove(&id).is_some() {
                let deleted = side.ask(0, |it| async move {
                    it.delete(&place, WriteCondition::Always, None).await
                });
                self.objects.extend(deleted.await.map(|_| (id, false)));
            }
        }
    }

    /// `is_kept` is whether every term after the given one began with a handover.
    pub(super) fn problem(
        &self,
        users: &BTreeSet<String>,
        buckets: &BTreeMap<String, Versions>,
        is_kept: impl Fn(u64) -> bool,
    ) -> Option<String> {
        let outcome = |exists: bool| if exists { "is lost" } else { "has returned" };
        let user = self
            .users
            .iter()
            .find(|(name, (exists, term))| is_kept(*term) && users.contains(*name) != *exists);
        let object = self.objects.iter().find(|((bucket, key), exists)| {
            buckets.get(bucket).is_some_and(|versions| versions.keys().any(|(it, _)| it == key))
                != **exists
        });
        let user = user.map(|(name, (exists, term))| {
            format!("the user {name} of term {term} {}", outcome(*exists))
        });
        let object = object.map(|((bucket, key), exists)| {
            format!("the object {bucket}/{key} {}", outcome(*exists))
        });
        user.or(object)
    }
}
