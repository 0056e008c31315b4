//! Decides which content is not stored as new content would be.

use ashlar_client::Client;
use ashlar_types::devices::DeviceClass;
use ashlar_types::layout::{Encoding, Layout};
use ashlar_types::summary::{Class, StorageSummary, StoredItem};
use ashlar_types::{BucketId, Extent, ExtentOwner};

/// An extent with another layout than it should have, or inline bytes above the limit.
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
            found.extend(pieces.filter(|piece| piece.new_layout(client).is_some()));
        }
        found
    }

    /// Its device class, if that has space.
    pub(super) fn wanted_device(&self, client: &Client) -> Option<DeviceClass> {
        client.wanted_table(ids(client, self.owner.at().bucket, self.class).1, self.length)?.device
    }

    /// The layout to write it in; `None` if it can stay as it is.
    pub(super) fn new_layout(&self, client: &Client) -> Option<Layout> {
        let ids = ids(client, self.owner.at().bucket, self.class);
        match &self.extent {
            Some(extent) => client.better_layout(ids, extent.layout(), self.length),
            None if self.length > client.cluster_inline_limit() => {
                Some(Layout::new(client.wanted_table(ids.1, self.length)?, Encoding::Plain))
            }
            None => None,
        }
    }
}

/// Whether a scan could find anything. No layout is wanted for two lengths unless it is for all between, so the extremes decide.
pub(super) fn shows_work(client: &Client, bucket: BucketId, summary: &StorageSummary) -> bool {
    let mapped = summary.changed_classes.iter().filter(|&&class| client.is_mapped(class));
    let mut others: Vec<Class> = mapped.copied().map(Some).collect();
    if !others.is_empty() {
        others.push(None);
    }
    let has_outdated_extents =
        summary.lengths.iter().any(|(&(class, layout), &(shortest, longest))| {
            let differs = |class, length| {
                client.better_layout(ids(client, bucket, class), layout, length).is_some()
            };
            others
                .iter()
                .copied()
                .chain([class])
                .any(|class| differs(class, shortest) || differs(class, longest))
        });
    has_outdated_extents || u64::from(summary.inline_bytes) > client.cluster_inline_limit()
}

/// The bucket, and the id that decides the tables: a mapped storage class takes precedence over the bucket.
fn ids(client: &Client, bucket: BucketId, class: Class) -> (BucketId, BucketId) {
    (bucket, class.filter(|&class| client.is_mapped(class)).unwrap_or(bucket))
}
