//! Writes, tags and deletes versions in one bucket of the two-way pair, and checks the result against the answers.

use super::state::{Side, Versions};
use crate::client::body;
use crate::content::content_of;
use crate::options::{Dice, Options};
use ashlar_s3::PutObject;
use ashlar_types::{Attribute, AttributeChange, Description, VersionName, WriteCondition};

const KEYS_MAX: u64 = 4;

/// One writer's changes to versions that have ids.
#[derive(Default)]
pub(crate) struct Writes {
    written: Vec<VersionName>,
    /// The versions that it tried to delete, and whether that was acknowledged.
    deleted: Vec<(VersionName, bool)>,
}

/// Runs until the faults of its site are over.
pub(crate) async fn write(side: Side, number: u64, options: Options) -> Writes {
    let (dice, mut writes) = (Dice::new(options.seed ^ (number + 1) << 48), Writes::default());
    while !side.world.is_safety_over() {
        tokio::time::sleep(dice.millis(0, 400)).await;
        let key = format!("key-{:02}", dice.below(options.keys.min(KEYS_MAX)));
        let (gateway, place) = (dice.index(3), side.place(&key));
        let choice = dice.below(100);
        if choice < 45 {
            let length = dice.pick(&[8, 3_000, 20_000, 100_000]);
            let content = content_of(dice.u64(), length);
            let (condition, description) = (WriteCondition::Always, Description::default());
            let put = PutObject { place, condition, description, token: None };
            let written = side.ask(gateway, |it| async move { it.put(put, body(&content)).await });
            writes.written.extend(written.await.and_then(|written| written.version));
        } else if choice < 55 {
            let deleted = side.ask(gateway, |backend| async move {
                backend.delete(&place, WriteCondition::Always, None).await
            });
            writes.written.extend(deleted.await.and_then(|deleted| deleted.version));
        } else if choice < 75 {
            let tags = Attribute::Tags([("n".to_owned(), dice.u64().to_string())].into());
            let change = AttributeChange::Put(tags);
            side.ask(gateway, |it| async move { it.change_attribute(&place, None, change).await })
                .await;
        } else if let Some((key, name)) = any_version(&side, &dice).await {
            let place = side.place(&key);
            let deleted =
                side.ask(gateway, |it| async move { it.delete_version(&place, name).await });
            writes.deleted.push((name, deleted.await.is_some()));
        }
    }
    writes.written.retain(|name| *name != VersionName::Null);
    writes.deleted.retain(|(name, _)| *name != VersionName::Null);
    writes
}

/// The newest version of some key, whichever site wrote it. It is the most likely to be in transit.
async fn any_version(side: &Side, dice: &Dice) -> Option<(String, VersionName)> {
    let (versions, skipped) = (side.versions().await?, dice.index(3));
    let mut all: Vec<_> = versions.into_iter().collect();
    all.sort_by_key(|((_, position), _)| *position);
    let ((key, _), version) = all.into_iter().nth_back(skipped)?;
    Some((key, version.name?))
}

/// The first version that was lost or has returned.
pub(crate) fn problem(all: &[Writes], versions: &Versions) -> Option<String> {
    let exists = |name: &VersionName| versions.values().any(|version| version.name == Some(*name));
    let deleted = || all.iter().flat_map(|writes| &writes.deleted);
    if let Some((name, _)) = deleted().find(|(name, is_done)| *is_done && exists(name)) {
        return Some(format!("the deleted version {name} has returned"));
    }
    let mut written = all.iter().flat_map(|writes| &writes.written);
    let lost = written.find(|name| !exists(name) && deleted().all(|(tried, _)| tried != *name))?;
    Some(format!("the acknowledged version {lost} is lost"))
}
