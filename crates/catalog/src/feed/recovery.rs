//! Carries the backlogs of notifications through a recovery. Feeds without consumers are dropped.

use super::FeedRow;
use super::consumers::ConsumersRow;
use super::read::Reader;
use crate::key::family;
use crate::row::KnownBucket;
use crate::split::belongs;
use crate::txn::Txn;
use crate::{CatalogError, Root, key};
use ashlar_types::notification::{BucketOrigin, Notifications};
use ashlar_types::{BucketId, Generation, RangeDescriptor, RangeId, encode};
use std::collections::BTreeMap;

/// The rows of the feeds of `target`, from those of the `source` range and the rules in `root`. Sets their flags in `known`.
///
/// `head` is the source's generation. No cursor reaches the events, because the recovery raises the floor.
pub(crate) fn recovered_feeds(
    txn: &Txn<'_>,
    root: &Root,
    (source, head): (Option<RangeId>, Generation),
    target: &RangeDescriptor,
    known: &mut BTreeMap<BucketId, KnownBucket>,
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, CatalogError> {
    let (mut feeds, mut rows) = (BTreeMap::new(), BTreeMap::new());
    if let Some(id) = source {
        let range = RangeDescriptor { id, ..target.clone() };
        let reader = Reader { txn, range: &range, head };
        for (bucket, feed, row) in reader.feeds()? {
            if !row.consumers.is_empty() {
                rows.extend(own_events(&reader, bucket, target.id)?);
                feeds.insert(bucket, (feed, row));
            }
        }
    }
    for bucket in
        root.buckets_with_rules().filter(|one| target.interval.overlaps_bucket(one.row.bucket))
    {
        let (row, id) = (bucket.row.clone(), bucket.row.bucket);
        known.entry(id).or_insert_with(|| KnownBucket::new(row));
        let new = || (FeedRow::new(bucket.name.clone(), head), ConsumersRow::default());
        feeds.entry(id).or_insert_with(new).1.origin = BucketOrigin::of(bucket);
    }
    let none = Notifications::default();
    for (bucket, (feed, mut row)) in feeds {
        row.recover(target.id, root.notifications(bucket).unwrap_or(&none), head);
        known.entry(bucket).and_modify(|known| known.has_feed = true);
        rows.insert(key::feed(target.id, bucket), encode(&feed));
        rows.insert(key::consumers(target.id, bucket), encode(&row));
    }
    Ok(rows)
}

/// The events and kept events in the reader's interval, as rows of the range `id`.
fn own_events(
    reader: &Reader<'_, '_>,
    bucket: BucketId,
    id: RangeId,
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, CatalogError> {
    let mut rows = BTreeMap::new();
    for family in [family::KEPT, family::EVENT] {
        let [old, new] = [reader.range.id, id].map(|range| key::of_bucket(family, range, bucket));
        for (row, value) in reader.txn.rows_under(&old)? {
            if belongs(&reader.range.interval, &row, &value)? {
                rows.insert([&new[..], &row[old.len()..]].concat(), value);
            }
        }
    }
    Ok(rows)
}
