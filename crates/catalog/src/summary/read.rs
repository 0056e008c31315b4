//! Answers the queries of the jobs that use summaries.

use super::{LIFECYCLE, LifecycleRow, STORAGE, StorageRow, row_key};
use crate::key::{self, family};
use crate::split::bucket_of;
use crate::txn::Txn;
use crate::{CatalogError, references, storage_class};
use ashlar_types::summary::{StoredItem, SummaryAnswer, SummaryQuery};
use ashlar_types::{
    BucketId, HeldContent, InventoryEntry, InventoryPosition, KeyPoint, OBJECT_VERSIONS,
    RangeAnswer, RangeDescriptor,
};
use std::collections::BTreeSet;

const PAGE_EXTENTS: u32 = 500;

pub(crate) fn answer(
    txn: &Txn<'_>,
    range: &RangeDescriptor,
    query: &SummaryQuery,
) -> Result<RangeAnswer, CatalogError> {
    let answer = match query {
        SummaryQuery::Storage => storage(txn, range)?,
        SummaryQuery::Lifecycle(bucket, digest) => {
            let row: Option<LifecycleRow> = txn.get(&row_key(range.id, *bucket, LIFECYCLE))?;
            let row = row.filter(|row| row.digest == *digest);
            SummaryAnswer::Lifecycle(row.map_or(0, |row| row.scanned_ms.min(row.written_ms)))
        }
        SummaryQuery::Uploading => SummaryAnswer::Uploading(uploading(txn, range)?),
        SummaryQuery::Contents(bucket, after) => contents(txn, range, *bucket, after.as_ref())?,
        SummaryQuery::Inline(owner) if !range.interval.contains(owner.at()) => {
            SummaryAnswer::Inline(None)
        }
        SummaryQuery::Inline(owner) => SummaryAnswer::Inline(txn.inline_of(owner)?),
    };
    Ok(RangeAnswer::Summary(answer))
}

fn storage(txn: &Txn<'_>, range: &RangeDescriptor) -> Result<SummaryAnswer, CatalogError> {
    let mut buckets = BTreeSet::from_iter(uploading(txn, range)?);
    for (row, _) in txn.rows_under(&key::of_range(family::USAGE, range.id))? {
        buckets.insert(bucket_of(&row)?);
    }
    let mut summaries = Vec::new();
    for bucket in buckets.into_iter().filter(|&bucket| range.interval.overlaps_bucket(bucket)) {
        let row: StorageRow = txn.get(&row_key(range.id, bucket, STORAGE))?.unwrap_or_default();
        summaries.push((bucket, row.scanned, row.written));
    }
    Ok(SummaryAnswer::Storage(summaries))
}

/// Reads one upload of each bucket.
fn uploading(txn: &Txn<'_>, range: &RangeDescriptor) -> Result<Vec<BucketId>, CatalogError> {
    let (start, end) = key::object_interval(family::UPLOAD, &range.interval);
    let (mut next, mut buckets) = (Some(start), Vec::new());
    while let Some(from) = next.take()
        && let Some((row, _)) = txn.rows(&from, end.as_deref(), 1)?.pop()
    {
        let bucket = key::point_of(&row)?.0.bucket;
        buckets.push(bucket);
        next = key::successor(&key::point(family::UPLOAD, bucket, &[]));
    }
    Ok(buckets)
}

/// Follows the order of an audit, which misses no content that moves between two pages.
fn contents(
    txn: &Txn<'_>,
    range: &RangeDescriptor,
    bucket: BucketId,
    after: Option<&InventoryPosition>,
) -> Result<SummaryAnswer, CatalogError> {
    let mut part = range.clone();
    let end = bucket.0.checked_add(1).map(|next| KeyPoint::new(BucketId(next), []));
    part.interval.start = part.interval.start.max(KeyPoint::new(bucket, []));
    part.interval.end = part.interval.end.into_iter().chain(end).min();
    let page = references::page(txn, &part, OBJECT_VERSIONS.ranges, (after, PAGE_EXTENTS))?;
    let RangeAnswer::Inventory { entries, next } = page else {
        return Err(CatalogError::Inconsistent(
            "unexpected answer to a query for extent references",
        ));
    };
    let held = entries.into_iter().filter_map(|entry| match entry {
        InventoryEntry::Plain { content, .. } | InventoryEntry::Part { content, .. } => {
            Some(content)
        }
        // The parts of a composite object are also listed individually.
        InventoryEntry::Composite { .. } | InventoryEntry::Garbage(_) => None,
    });
    let held: Vec<HeldContent> = held.collect();
    let classes = storage_class::of_owners(txn, held.iter().map(|content| &content.owner))?;
    let mut items = Vec::with_capacity(held.len());
    for (HeldContent { owner, extents }, class) in held.into_iter().zip(classes) {
        let inline_bytes = txn.owned_content(&owner)?.map_or(0, |content| content.tail_bytes);
        items.push(StoredItem { owner, class: BucketId::of_class(&class), extents, inline_bytes });
    }
    Ok(SummaryAnswer::Contents(items, next.filter(|next| *next != InventoryPosition::Parts)))
}
