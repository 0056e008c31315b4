//! Re-encodes an extent under the profile that new content would get. This upgrades extents that
//! were written during an outage or in a smaller cluster.
//!
//! The copy is complete before any metadata references it: every disk of its group has acknowledged
//! it, and its length and checksum match the original. One command then swaps it in. If the
//! original has been overwritten, deleted or repaired meanwhile, the command is rejected and the
//! copy becomes garbage (D4, C1).

use crate::{Client, Failure};
use ashlar_types::{
    BucketId, Extent, ExtentOwner, HeldContent, InventoryEntry, Profile, RangeAnswer, RangeOp,
    RangeQuery, Recode, Refusal,
};
use std::collections::BTreeMap;
use std::time::Duration;

impl Client {
    /// The profile for new content of this bucket and length while all disks are available. `None`
    /// if there are no groups yet.
    pub fn wanted_profile(&self, bucket: BucketId, length: u64) -> Option<Profile> {
        self.0.profiles(&self.0.map.load(), bucket, length).first().copied()
    }

    /// The objects and parts of an inventory page that have extents, each with the ID to pass to
    /// [`Client::wanted_profile`]: its storage class if that has a profile, otherwise its bucket.
    pub async fn with_profile_ids(
        &self,
        entries: Vec<InventoryEntry>,
    ) -> Result<Vec<(HeldContent, BucketId)>, Failure> {
        let contents = entries.into_iter().filter_map(|entry| match entry {
            InventoryEntry::Plain { content, .. } | InventoryEntry::Part { content, .. } => {
                let bucket = content.owner.at().bucket;
                (!content.extents.is_empty()).then_some((content, bucket))
            }
            // The parts of a composite object are also listed individually.
            InventoryEntry::Composite { .. } | InventoryEntry::Garbage(_) => None,
        });
        let mut contents: Vec<(HeldContent, BucketId)> = contents.collect();
        let map = self.map();
        // A class can only be mapped once every node supports the query.
        if !map.profiles.keys().any(|id| id.is_class()) {
            return Ok(contents);
        }
        let mut done = 0;
        // One query suffices unless the range has split since the page was read.
        while let Some((first, _)) = contents.get(done) {
            let owners = contents[done..].iter().map(|(held, _)| held.owner.clone()).collect();
            let answer = self.query(first.owner.at(), RangeQuery::StorageClasses(owners)).await?;
            let classes = match answer {
                RangeAnswer::StorageClasses(classes) if !classes.is_empty() => classes,
                _ => return Err(Failure::other_answer("storage classes")),
            };
            for ((_, id), class) in contents[done..].iter_mut().zip(&classes) {
                let mapped = BucketId::of_class(class).filter(|id| map.profiles.contains_key(id));
                *id = mapped.unwrap_or(*id);
            }
            done += classes.len();
        }
        Ok(contents)
    }

    /// Waits until the bucket profiles differ from `seen`. Returns `false` on timeout.
    pub async fn profiles_change(
        &self,
        seen: &BTreeMap<BucketId, Profile>,
        patience: Duration,
    ) -> bool {
        self.0.map_where(patience, |map| map.profiles != *seen).await
    }

    /// Re-encodes an extent under `profile`. Returns `false` if it has been freed or changed since
    /// it was listed.
    pub async fn recode(
        &self,
        owner: ExtentOwner,
        extent: Extent,
        profile: Profile,
    ) -> Result<bool, Failure> {
        let at = owner.at().clone();
        let mut writer = self.writer(at.bucket, Some(extent.length)).await?;
        writer.copy_from(&extent, profile).await?;
        let (content, ticket) = writer.finish().await?;
        let op = RangeOp::Recode(Box::new(Recode { owner, extent, content }));
        match self.execute(Some(ticket), &at, op).await {
            Ok(_) => Ok(true),
            Err(Failure::Refused(Refusal::ExtentChanged)) => Ok(false),
            Err(failure) => Err(failure),
        }
    }
}
