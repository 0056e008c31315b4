//! Counts a bucket's data by erasure profile, by scanning its references. Nothing is cached.

use ashlar_client::{Client, Failure};
use ashlar_types::devices::Table;
use ashlar_types::{
    BucketId, ClusterMap, Epoch, Extent, InventoryPosition, KeyPoint, Profile, UploadId,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The page size of the scan.
const PAGE_EXTENTS: u32 = 1000;
/// How long to wait for this node's map to catch up with the root's.
const MAP_TIMEOUT: Duration = Duration::from_secs(5);

/// A bucket's data under one profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldAs {
    /// The profile.
    pub profile: Profile,
    /// Extents: pieces of objects and parts, of at most 64 MiB.
    pub extents: u64,
    /// Their bytes, as clients see them.
    pub bytes: u64,
    /// The extents that await re-encoding with another profile, device class or encoding.
    pub waiting: u64,
}

/// Scans all ranges of the bucket. `map` is the root's current map. Also returns the tables that hold its data.
pub(super) async fn count(
    client: &Client,
    map: &ClusterMap,
    bucket: BucketId,
) -> Result<(Vec<HeldAs>, BTreeSet<Table>), Failure> {
    // `better_layout` uses this node's map, which must therefore be current.
    client.map_after(Epoch(map.epoch.0.saturating_sub(1)), MAP_TIMEOUT).await;
    let (mut held, mut tables) = (BTreeMap::new(), BTreeSet::new());
    let mut at = KeyPoint::new(bucket, []);
    loop {
        let end = count_range(client, &at, &mut held, &mut tables).await?;
        match end.filter(|end| end.bucket == bucket) {
            Some(end) => at = end,
            None => return Ok((held.into_values().collect(), tables)),
        }
    }
}

/// Scans the range that holds `at`, and returns the end of that range.
async fn count_range(
    client: &Client,
    at: &KeyPoint,
    held: &mut BTreeMap<Profile, HeldAs>,
    tables: &mut BTreeSet<Table>,
) -> Result<Option<KeyPoint>, Failure> {
    let bucket = at.bucket;
    let mut after = Some(InventoryPosition::Object(KeyPoint::new(bucket, [])));
    loop {
        let page = client.inventory(at, after, PAGE_EXTENTS).await?;
        for (content, id) in client.with_profile_ids(page.entries).await? {
            if content.owner.at().bucket == bucket {
                content.extents.iter().for_each(|extent| add(client, (bucket, id), extent, held));
                tables.extend(content.extents.iter().map(|extent| extent.layout().table));
            }
        }
        after = page.next.and_then(|next| within(bucket, next));
        if after.is_none() {
            return Ok(page.range.interval.end.clone());
        }
    }
}

fn add(
    client: &Client,
    ids: (BucketId, BucketId),
    extent: &Extent,
    held: &mut BTreeMap<Profile, HeldAs>,
) {
    let profile = extent.profile;
    let none = HeldAs { profile, extents: 0, bytes: 0, waiting: 0 };
    let sum = held.entry(profile).or_insert(none);
    sum.extents += 1;
    sum.bytes += extent.length;
    sum.waiting += u64::from(client.better_layout(ids, extent.layout(), extent.length).is_some());
}

/// The next scan position, skipping other buckets. A range lists all objects first, then all parts.
fn within(bucket: BucketId, next: InventoryPosition) -> Option<InventoryPosition> {
    use InventoryPosition::{
        Garbage, Object, ObjectPart, Objects, Part, Parts, Version, VersionPart,
    };
    let first_part = || Part { at: KeyPoint::new(bucket, []), upload: UploadId(0), number: 0 };
    match &next {
        Object(at) | ObjectPart { at, .. } | Version { at, .. } | VersionPart { at, .. }
            if at.bucket <= bucket =>
        {
            Some(next)
        }
        Object(_) | ObjectPart { .. } | Version { .. } | VersionPart { .. } | Objects => {
            Some(first_part())
        }
        Part { at, .. } => (at.bucket <= bucket).then_some(next),
        Parts | Garbage(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_walk_leaves_out_what_is_not_the_buckets() {
        let at = |bucket| KeyPoint::new(BucketId(bucket), *b"k");
        let part = |at| InventoryPosition::Part { at, upload: UploadId(0), number: 0 };
        let next = |next| within(BucketId(5), next);
        let inside = InventoryPosition::Object(at(5));
        assert_eq!(next(inside.clone()), Some(inside));
        let first = Some(part(KeyPoint::new(BucketId(5), [])));
        assert_eq!(next(InventoryPosition::Object(at(6))), first);
        assert_eq!(next(InventoryPosition::Objects), first);
        assert_eq!(next(part(at(5))), Some(part(at(5))));
        assert_eq!(next(part(at(6))), None);
        assert_eq!(next(InventoryPosition::Parts), None);
    }
}
