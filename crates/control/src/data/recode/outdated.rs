//! Decides which content is not stored as new content would be.

use ashlar_client::Client;
use ashlar_types::summary::{Class, StorageSummary, StoredItem};
use ashlar_types::{BucketId, Extent, ExtentOwner, Profile};

/// An extent with another profile than it should have, or inline bytes above the limit.
pub(super) struct Outdated {
    pub(super) owner: ExtentOwner,
    /// `None` for inline bytes.
    pub(super) extent: Option<Extent>,
    pub(super) length: u64,
    class: Class,
}

impl Outdated {
    pub(super) fn among(client: &Client, items: &[StoredItem]) -> Vec<Self> {
        let mut found = Vec::new();
        for StoredItem { owner, class, extents, inline_bytes } in items {
            let extents = extents.iter().map(|extent| (Some(extent.clone()), extent.length));
            let pieces = extents.chain([(None, u64::from(*inline_bytes))]);
            let pieces = pieces.map(|(extent, length)| Self {
                owner: owner.clone(),
                extent,
                length,
                class: *class,
            });
            found.extend(pieces.filter(|piece| piece.new_profile(client).is_some()));
        }
        found
    }

    /// The profile to write it with; `None` if it can stay as it is.
    pub(super) fn new_profile(&self, client: &Client) -> Option<Profile> {
        let wanted = || wanted(client, self.owner.at().bucket, self.class, self.length);
        match &self.extent {
            Some(extent) => wanted().filter(|profile| *profile != extent.profile),
            None if self.length > client.cluster_inline_limit() => wanted(),
            None => None,
        }
    }
}

/// Whether a scan could find anything. The wanted profile changes at one length only, so the extremes decide.
pub(super) fn shows_work(client: &Client, bucket: BucketId, summary: &StorageSummary) -> bool {
    let map = client.map();
    let mapped = summary.changed_classes.iter().filter(|class| map.profiles.contains_key(*class));
    let mut others: Vec<Class> = mapped.copied().map(Some).collect();
    if !others.is_empty() {
        others.push(None);
    }
    let has_outdated_extents =
        summary.lengths.iter().any(|(&(class, profile), &(shortest, longest))| {
            let differs = |class, length| {
                wanted(client, bucket, class, length).is_some_and(|new| new != profile)
            };
            others
                .iter()
                .copied()
                .chain([class])
                .any(|class| differs(class, shortest) || differs(class, longest))
        });
    has_outdated_extents || u64::from(summary.inline_bytes) > client.cluster_inline_limit()
}

/// The profile of a storage class takes precedence over that of the bucket.
fn wanted(client: &Client, bucket: BucketId, class: Class, length: u64) -> Option<Profile> {
    let class = class.filter(|class| client.map().profiles.contains_key(class));
    client.wanted_profile(class.unwrap_or(bucket), length)
}
