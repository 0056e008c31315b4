//! Checks that no object reaches the secondary before a setting that preceded it.

use super::role::role;
use crate::client::body;
use crate::content::content_of;
use crate::invariants::c15::state::Side;
use crate::options::Dice;
use crate::record::Recorder;
use crate::world::World;
use ashlar_s3::PutObject;
use ashlar_types::site::SiteRole;
use ashlar_types::{BucketSetting, Description, SettingChange, SettingKind, WriteCondition};
use std::time::Duration;

pub(super) const BUCKET: &str = "order";
const TAG: &str = "step";
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Tags the bucket with `TERM-STEP`, and then writes an object of that name.
pub(super) async fn write(site: World, dice: Dice) {
    let side = Side::new(&site, BUCKET);
    for step in 0_u32.. {
        tokio::time::sleep(dice.millis(200, 2_000)).await;
        if site.is_safety_over() {
            return;
        }
        let Some(before @ (SiteRole::Primary, term)) = role(&site).await else { continue };
        let (name, bucket) = (format!("{term:04}-{step:04}"), side.bucket.clone());
        let tags = SettingChange::Put(BucketSetting::Tags([(TAG.to_owned(), name.clone())].into()));
        let tagged = side.ask(0, |it| async move { it.change_bucket_setting(&bucket, tags).await });
        // After a failure, the tag could still overwrite a later one.
        if tagged.await.is_none() {
            tokio::time::sleep(Duration::from_secs(10)).await;
        } else if role(&site).await == Some(before) {
            put(&side, &name).await;
        }
    }
}

/// Returns whether the write was acknowledged.
pub(super) async fn put(side: &Side, key: &str) -> bool {
    let (condition, description) = (WriteCondition::Always, Description::default());
    let put = PutObject { place: side.place(key), condition, description, token: None };
    side.ask(0, |it| async move { it.put(put, body(&content_of(1, 100))).await }).await.is_some()
}

pub(super) async fn watch(site: World, recorder: Recorder) {
    let side = Side::new(&site, BUCKET);
    while !site.is_safety_over() {
        tokio::time::sleep(WATCH_INTERVAL).await;
        if let Some((object, tag)) = look(&side).await
            && tag < object
        {
            return recorder.find(
                "C16",
                format!("the secondary has the object {object} and the older tag {tag:?}"),
            );
        }
    }
}

/// A secondary's newest object of its term, and the tag that it has afterwards.
async fn look(side: &Side) -> Option<(String, String)> {
    let before = role(&side.world).await.filter(|(role, _)| *role == SiteRole::Secondary)?;
    let prefix = format!("{:04}-", before.1);
    let (object, _) =
        side.versions().await?.into_keys().rfind(|(key, _)| key.starts_with(&prefix))?;
    let bucket = side.find().await?;
    let reading = crate::invariants::c13::ask(&side.world, 0, |client| async move {
        client.bucket_setting(&bucket, SettingKind::Tags).await
    });
    let tag = match reading.await?.ok()? {
        Some(BucketSetting::Tags(mut tags)) => tags.remove(TAG)?,
        _ => String::new(),
    };
    (role(&side.world).await? == before).then_some((object, tag))
}
