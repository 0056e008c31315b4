//! Re-encodes an extent in the layout that new content would get. This applies changed settings, and
//! upgrades extents that were written during an outage or in a smaller cluster.
//!
//! The copy is complete before any metadata references it: every disk of its group has acknowledged
//! it, and its length and checksum match the original. One command then swaps it in. If the
//! original has been overwritten, deleted or repaired meanwhile, the command is rejected and the
//! copy becomes garbage (D4, C1).

use super::frames::COMPRESSED_BYTES_MIN;
use super::source::Source;
use super::writer::Form;
use crate::{Client, Failure};
use ashlar_types::devices::Table;
use ashlar_types::layout::{Encoding, Layout};
use ashlar_types::storage_policy::{Compression, StoragePolicy};
use ashlar_types::{
    BucketId, ClusterMap, Extent, ExtentOwner, HeldContent, InventoryEntry, Profile, RangeAnswer,
    RangeOp, RangeQuery, Recode, Refusal,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

impl Client {
    /// The profile for new content of this bucket and length while all disks are available. `None`
    /// if there are no groups yet.
    pub fn wanted_profile(&self, bucket: BucketId, length: u64) -> Option<Profile> {
        self.0.tables(&self.0.map.load(), bucket, length).first().map(|table| table.profile)
    }

    /// The layout that an extent of `length` bytes should have instead of `now`, or `None` if it can stay as it is. `id` is
    /// its storage class if [`Client::is_mapped`], and otherwise its bucket.
    pub fn better_layout(
        &self,
        (bucket, id): (BucketId, BucketId),
        now: Layout,
        length: u64,
    ) -> Option<Layout> {
        let table = match self.0.tables(&self.0.map.load(), id, length)[..] {
            [own, spill, ..]
                if own.profile == spill.profile
                    && now.table.device != own.device
                    && own.device.is_some_and(|class| self.is_nearly_full(class)) =>
            {
                spill
            }
            [own, ..] => own,
            [] => return None,
        };
        let encoding = match (now.encoding, self.compression(bucket) != Compression::Off) {
            (Encoding::Plain, true) if length >= COMPRESSED_BYTES_MIN => Encoding::Zstd,
            (Encoding::Zstd, false) => Encoding::Plain,
            (other, _) => other,
        };
        Some(Layout::new(table, encoding)).filter(|wanted| *wanted != now)
    }

    /// The table for new content of this storage class or bucket while all disks are available.
    pub fn wanted_table(&self, id: BucketId, length: u64) -> Option<Table> {
        self.0.tables(&self.0.map.load(), id, length).first().copied()
    }

    /// Whether a storage class has a profile or a device rule.
    pub fn is_mapped(&self, class: BucketId) -> bool {
        self.0.map.load().profiles.contains_key(&class)
            || self.0.policy.load().1.rules.contains_key(&class)
    }

    /// The objects and parts of an inventory page that have extents, each with the ID to pass to
    /// [`Client::wanted_profile`]: its storage class if that is mapped, otherwise its bucket.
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
        let (map, policy) = (self.map(), self.storage_policy());
        // A class can only be mapped once every node supports the query.
        if !map.profiles.keys().chain(policy.rules.keys()).any(|id| id.is_class()) {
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
                let mapped = BucketId::of_class(class).filter(|&id| self.is_mapped(id));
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

    /// Like [`Client::profiles_change`], but also waits for another storage policy.
    pub async fn layouts_change(
        &self,
        (profiles, policy): (&BTreeMap<BucketId, Profile>, &Arc<StoragePolicy>),
        timeout: Duration,
    ) -> bool {
        let has_changed = |map: &ClusterMap| {
            map.profiles != *profiles || !Arc::ptr_eq(&self.storage_policy(), policy)
        };
        self.0.map_where(timeout, has_changed).await
    }

    /// [`Client::convert`] to `profile` on all disks, in the same encoding.
    pub async fn recode(
        &self,
        owner: ExtentOwner,
        extent: Extent,
        profile: Profile,
    ) -> Result<bool, Failure> {
        let layout = Layout::new(profile.into(), extent.encoding());
        Box::pin(self.convert(owner, extent, layout)).await
    }

    /// Re-encodes an extent in `layout`. One that does not compress is marked instead. Returns `false` if it has been freed or
    /// changed since it was listed.
    pub async fn convert(
        &self,
        owner: ExtentOwner,
        extent: Extent,
        Layout { table, mut encoding, .. }: Layout,
    ) -> Result<bool, Failure> {
        let at = owner.at().clone();
        let mut writer = self.writer(at.bucket, Some(extent.length)).await?;
        let unchanged = || (Source::Stored(extent.clone(), 0), extent.stored_length());
        let source = match [extent.encoding(), encoding].map(|it| it == Encoding::Zstd) {
            [true, false] => (Source::decompressed(&self.0, &extent), extent.length),
            [false, true] => {
                Box::pin(Source::compressed(&self.0, &extent)).await?.unwrap_or_else(|| {
                    encoding = Encoding::Incompressible;
                    unchanged()
                })
            }
            _ => unchanged(),
        };
        let (ticket, op) = if encoding == Encoding::Incompressible && table == extent.layout().table
        {
            drop(writer);
            (None, RangeOp::MarkIncompressible(Box::new((owner, extent))))
        } else {
            Box::pin(writer.copy_from(source, table, Form::of_copy(&extent, encoding))).await?;
            let (content, ticket) = writer.finish().await?;
            (Some(ticket), RangeOp::Recode(Box::new(Recode { owner, extent, content })))
        };
        match self.execute(ticket, &at, op).await {
            Ok(_) => Ok(true),
            Err(Failure::Refused(Refusal::ExtentChanged)) => Ok(false),
            Err(failure) => Err(failure),
        }
    }
}
