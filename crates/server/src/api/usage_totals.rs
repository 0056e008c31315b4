//! The usage of all buckets, and the reports from which it was last counted.

use crate::api::range_usage::{RangeUsage, UsageCursor};
use ashlar_control::ops::bucket_usage::BucketUsage;
use ashlar_types::identity::account_of_owner;
use ashlar_types::{BucketShare, NodeId};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The usage of all open buckets. Each range was read at a different moment.
#[derive(Default)]
pub(super) struct Totals {
    /// Ordered by name.
    pub(super) buckets: Vec<BucketUsage>,
    /// The buckets that get metrics.
    pub(super) largest: Vec<BucketUsage>,
    pub(super) accounts: BTreeMap<String, BucketShare>,
    pub(super) all: BucketShare,
}

/// The inputs and the result of the last count.
#[derive(Clone, Default)]
pub(crate) struct LastCount {
    pub(super) reports: Reports,
    pub(super) bucket_revision: u64,
    /// `None` unless the reports covered all keys.
    pub(super) totals: Option<Arc<Totals>>,
}

pub(super) type Reports = BTreeMap<NodeId, Arc<NodeReport>>;

#[derive(Clone, Default)]
pub(super) struct NodeReport {
    pub(super) cursor: UsageCursor,
    pub(super) ranges: BTreeMap<u64, Arc<RangeUsage>>,
}

impl Totals {
    pub(super) fn of(counted: Vec<(String, BucketUsage)>, largest_max: usize) -> Self {
        let mut totals = Self::default();
        for (owner, usage) in counted {
            let account = account_of_owner(&owner).to_owned();
            add(totals.accounts.entry(account).or_default(), &usage.held);
            add(&mut totals.all, &usage.held);
            totals.buckets.push(usage);
        }
        let mut by_size = Vec::from_iter(&totals.buckets);
        by_size.sort_by_key(|bucket| Reverse(bucket.held.bytes));
        totals.largest = by_size.into_iter().take(largest_max).cloned().collect();
        totals
    }
}

pub(super) fn add(total: &mut BucketShare, share: &BucketShare) {
    total.objects = total.objects.saturating_add(share.objects);
    total.bytes = total.bytes.saturating_add(share.bytes);
    total.uploading = total.uploading.saturating_add(share.uploading);
}
