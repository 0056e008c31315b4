//! Free space on the metadata disks: rejects writes early enough that deletes can still run.
//!
//! Deletes also need log space, so each disk keeps a reserve. A node whose free space falls below
//! it reports that in its heartbeat replies. The leader of a range then decides:
//!
//! | Responsive voters with enough space | Effect |
//! |---|---|
//! | A majority | The range continues; a node whose disk fills up may fail |
//! | No majority | Commands that add rows are rejected before they are proposed; others use the reserve |
//!
//! A rejection means "not applied", so the retry of an applied command is answered from the state
//! instead (C7). Creating a bucket whose name exists still goes through the log, which costs no
//! more than a delete.
//!
//! Apply never checks free space, because replicas would diverge (R9). The `placement` crate moves
//! leadership away from nodes that are low on space.

use crate::config::MetaConfig;
use crate::group::Group;
use crate::group::replicas::Replicas;
use crate::group::sleep::Role;
use crate::network::Sender;
use crate::raft::{Instant, WatchReceiver};
use ashlar_types::feed::FeedOp;
use ashlar_types::migration::ImportAction;
use ashlar_types::notification::ConsumerOp;
use ashlar_types::replication::ReplicationOp;
use ashlar_types::{
    BucketId, BucketName, RangeId, RangeOp, RootAnswer, RootOp, RootQuery, SettingKind, encode,
};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// A voter that has not responded for this long counts as offline.
const OFFLINE_AFTER: Duration = Duration::from_secs(2);
/// The largest ratio of bytes freed to log bytes for a delete, reached with an inline object.
const GAIN_MAX: u64 = 128;
/// The pause between early snapshots, as a multiple of their duration. Clients keep writing while
/// other voters have space, so without a pause this node would snapshot continuously.
const APART_TIMES: u32 = 4;
/// A snapshot, a compaction and the archive may each rewrite all stored metadata at the same time, while deletes in a bucket with a
/// history write it again to the store and to the archive.
const CONCURRENT_REWRITES: u64 = 5;
/// A written byte takes up to this much space: in the log, the store, a snapshot, the archive and the reserve, with a margin.
const SPACE_PER_BYTE: u64 = 16;
/// Always allowed between two measurements, so that a nearly full disk fills up instead of delaying writes indefinitely.
const ALLOWANCE_BYTES_MIN: u64 = 512 << 10;
/// The disk is filling up once the free space above the reserve is less than this multiple of the stored metadata. Snapshots
/// and the store each hold a copy, so the metadata then takes half of the space available to it.
const FILLING_FACTOR: u64 = 2;
/// The disk stops counting as filling up at this multiple.
const RELIEVED_FACTOR: u64 = 8;
/// With less metadata, moving inline content out would not help.
const FILLING_BYTES_MIN: u64 = 4 << 20;

/// The free space on this node's metadata disk.
pub(crate) struct DiskSpace {
    dir: PathBuf,
    /// The configured reserve, reduced to fit a small disk.
    reserve_bytes: u64,
    /// The configured reserve, up to which a reduced one grows with the stored metadata.
    reserve_bytes_max: u64,
    /// The bytes of writes that may be proposed until the next measurement.
    allowance_bytes: AtomicU64,
    /// The last measured free space if it was below the reserve, otherwise `u64::MAX`.
    left_bytes: AtomicU64,
    /// The number of `maintenance` rounds to skip before the next early snapshot.
    rounds_to_skip: AtomicU32,
    is_filling: AtomicBool,
    /// Whether at least three quarters of the reserve are free.
    allows_moves: AtomicBool,
}

impl DiskSpace {
    pub(crate) fn new(dir: PathBuf, reserve_bytes: u64, reserve_bytes_max: u64) -> Self {
        let (left_bytes, rounds_to_skip) = (AtomicU64::new(u64::MAX), AtomicU32::new(0));
        let allowance_bytes = AtomicU64::new(u64::MAX);
        Self {
            dir,
            reserve_bytes,
            reserve_bytes_max,
            allowance_bytes,
            left_bytes,
            rounds_to_skip,
            is_filling: AtomicBool::new(false),
            allows_moves: AtomicBool::new(true),
        }
    }

    /// Charges a write to the allowance, so that a burst cannot consume the reserve between two measurements.
    pub(crate) fn admit(&self, bytes: usize) -> bool {
        let charge = |left: u64| (left > 0).then(|| left.saturating_sub(bytes as u64));
        self.allowance_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, charge).is_ok()
    }

    /// Stops limiting writes, because free space cannot be measured.
    pub(crate) fn lift_allowance(&self) {
        self.allowance_bytes.store(u64::MAX, Ordering::Relaxed);
    }

    /// The free space, if it is below the reserve.
    fn left_if_short(&self) -> Option<u64> {
        Some(self.left_bytes.load(Ordering::Relaxed)).filter(|&left| left < u64::MAX)
    }

    /// Whether less than the reserve is left.
    pub(crate) fn is_short(&self) -> bool {
        self.left_if_short().is_some()
    }

    pub(crate) fn is_filling(&self) -> bool {
        self.is_filling.load(Ordering::Relaxed)
    }

    pub(crate) fn allows_moves(&self) -> bool {
        self.allows_moves.load(Ordering::Relaxed)
    }

    /// Records a measurement of free space.
    pub(crate) fn note(&self, free_bytes: u64, stored_bytes: u64) {
        let rewrite_bytes = stored_bytes.saturating_mul(CONCURRENT_REWRITES);
        let reserve_bytes = rewrite_bytes.min(self.reserve_bytes_max).max(self.reserve_bytes);
        let allowance_bytes = free_bytes.saturating_sub(reserve_bytes) / SPACE_PER_BYTE;
        self.allowance_bytes.store(allowance_bytes.max(ALLOWANCE_BYTES_MIN), Ordering::Relaxed);
        let spare_bytes = free_bytes.saturating_sub(reserve_bytes);
        let is_filling = match self.is_filling() {
            true => spare_bytes / RELIEVED_FACTOR < stored_bytes,
            false => {
                spare_bytes / FILLING_FACTOR < stored_bytes && stored_bytes >= FILLING_BYTES_MIN
            }
        };
        self.is_filling.store(is_filling, Ordering::Relaxed);
        self.allows_moves.store(free_bytes >= reserve_bytes / 4 * 3, Ordering::Relaxed);
        let was_short = self.is_short();
        // Hysteresis: free space fluctuates as log files are created and deleted.
        let margin_bytes = if was_short { reserve_bytes / 8 } else { 0 };
        let is_short = free_bytes < reserve_bytes.saturating_add(margin_bytes);
        self.left_bytes.store(if is_short { free_bytes } else { u64::MAX }, Ordering::Relaxed);
        metrics::gauge!("ashlar_raft_short_of_room").set(f64::from(u8::from(is_short)));
        let dir = self.dir.display();
        if is_short && !was_short {
            tracing::warn!(%dir, free_bytes, reserve_bytes, "free space on the metadata disk is below the reserve: add space, or delete objects in buckets without a history");
        } else if was_short && !is_short {
            tracing::info!(%dir, free_bytes, "free space on the metadata disk is above the reserve again");
        }
    }

    /// Whether an early snapshot must wait. Call once per `maintenance` round.
    fn is_too_soon(&self, is_building: bool) -> bool {
        let looks = self.rounds_to_skip.load(Ordering::Relaxed);
        let left = if is_building { looks + APART_TIMES } else { looks.saturating_sub(1) };
        self.rounds_to_skip.store(left, Ordering::Relaxed);
        is_building || looks > 0
    }
}

/// The smallest metadata reserve on a file system of this size.
pub fn fitted_reserve(reserve_bytes: u64, capacity_bytes: u64) -> u64 {
    let mut config = MetaConfig { reserve_bytes, ..MetaConfig::default() };
    config.fit_to_disk(capacity_bytes);
    config.reserve_bytes
}

/// Whether this node leads the range and it currently lacks the space for new rows.
pub(crate) fn is_full(room: &DiskSpace, sender: &Sender, group: &Group) -> bool {
    let mut short = sender.heartbeats.short_of_room();
    if room.is_short() {
        short.insert(sender.node.0);
    }
    if short.is_empty() || group.leader() != Some(sender.node) {
        return false;
    }
    let now = group.raft.metrics().borrow_watched().clone();
    let Some(heard) = &now.heartbeat else { return false };
    // A range sleeps only while all its voters answer.
    let has_slept = group.contact_age(Role::Leader).is_some_and(|age| age < OFFLINE_AFTER);
    let is_there = |voter: u64| {
        let last = heard.get(&voter).and_then(Option::as_ref);
        has_slept
            || voter == sender.node.0
            || last.is_some_and(|when| when.elapsed() < OFFLINE_AFTER)
    };
    let configs = now.membership_config.membership().get_joint_config();
    configs.iter().any(|voters| lacks_space(voters, &short, is_there))
}

/// Whether some voter is low on space, and the responsive others are not a majority.
fn lacks_space(
    voters: &BTreeSet<u64>,
    short: &BTreeSet<u64>,
    is_there: impl Fn(u64) -> bool,
) -> bool {
    let with_room = voters.difference(short).filter(|voter| is_there(**voter)).count();
    !voters.is_disjoint(short) && with_room * 2 <= voters.len()
}

/// Chooses a range for an early snapshot while the disk is low on space. A snapshot frees deleted
/// rows and old log entries. Only one is built at a time, and only if it fits next to the old one.
pub(crate) fn due_snapshot(
    room: &DiskSpace,
    replicas: &Replicas,
    snapshot_log_bytes: u64,
) -> Option<RangeId> {
    let left_bytes = room.left_if_short()?;
    // Leave space for the log and the store to grow during the build.
    let spare_bytes = left_bytes.saturating_sub(room.reserve_bytes / 4);
    let groups = replicas.groups();
    if room.is_too_soon(groups.iter().any(|group| group.state.is_building())) {
        return None;
    }
    let gains = |group: &Group| {
        let size = group.state.newest().map_or(0, |file| file.length);
        let grown = group.state.log_bytes.load(Ordering::Relaxed);
        let is_worth = grown > size.max(snapshot_log_bytes) / GAIN_MAX;
        let fits = size.saturating_add(grown) <= spare_bytes;
        is_worth && fits && group.state.may_build() && group.stopped().is_none()
    };
    let due = groups.iter().filter(|group| gains(group));
    due.max_by_key(|group| group.state.log_bytes.load(Ordering::Relaxed)).map(|group| group.range)
}

/// Whether a removal can count as a write, depending on its key and bucket.
pub(crate) fn may_add_rows(op: &RangeOp) -> bool {
    matches!(op.unattributed(), RangeOp::Delete(_) | RangeOp::ChangeAttribute(_))
}

/// Whether a command to a range is a write, which can add rows without limit. The completion of an upload and the restore of a key add
/// a bounded number, and may use the reserve.
pub(crate) fn adds_rows(op: &RangeOp) -> bool {
    match op {
        RangeOp::Put(_)
        | RangeOp::CreateUpload(_)
        | RangeOp::PutPart(_)
        | RangeOp::Redescribe(_)
        | RangeOp::PutWith(..)
        | RangeOp::CreateUploadWith(..)
        | RangeOp::RedescribeWith(..)
        | RangeOp::Replicate(_) => true,
        RangeOp::ChangeAttribute(op) | RangeOp::ChangeRetention(op, _) => {
            op.change.value().is_some()
        }
        RangeOp::Import(op) => !matches!(op.action, ImportAction::AbortUpload(_)),
        RangeOp::Attributed(_, op) => adds_rows(op),
        RangeOp::Replication(_, op) => matches!(op, ReplicationOp::Scan { .. }),
        RangeOp::Feed(op) => matches!(op, FeedOp::Consumer(_, ConsumerOp::Keep { .. })),
        RangeOp::Delete(_)
        | RangeOp::History(..)
        | RangeOp::RestoreKey(_)
        | RangeOp::SetMode(_)
        | RangeOp::DeleteVersion(_)
        | RangeOp::DeleteVersionWith(..)
        | RangeOp::Lifecycle(_)
        | RangeOp::CompleteUpload(_)
        | RangeOp::CompleteUploadWith(..)
        | RangeOp::AbortUpload(_)
        | RangeOp::Abandon(_)
        | RangeOp::SetBucket(_)
        | RangeOp::FenceBucket { .. }
        | RangeOp::RefuseBucket { .. }
        | RangeOp::UnfenceBucket { .. }
        | RangeOp::ChangeSlice(_)
        | RangeOp::RaiseSessionFloor { .. }
        | RangeOp::CollectDone { .. }
        | RangeOp::QueueOrphans { .. }
        | RangeOp::MarkLost(_)
        | RangeOp::Repaired { .. }
        | RangeOp::Recode(_)
        | RangeOp::MoveInline(..)
        | RangeOp::MarkIncompressible(_)
        | RangeOp::Summary(_)
        | RangeOp::RaiseApplyVersion { .. }
        | RangeOp::ReportHash
        | RangeOp::PrepareSplit(_)
        | RangeOp::StepSplit
        | RangeOp::Split(_)
        | RangeOp::SplitTold { .. }
        | RangeOp::End(_)
        | RangeOp::Join(_)
        | RangeOp::EndWithRows(_)
        | RangeOp::JoinWithRows(..)
        | RangeOp::SetCursor(..)
        | RangeOp::JoinTold { .. } => false,
    }
}

/// The bucket that a root command would create. A full root rejects only new buckets and settings;
/// adding nodes and disks must stay possible.
pub(crate) fn added_bucket(op: &RootOp) -> Option<(&BucketName, BucketId)> {
    match op {
        RootOp::CreateBucket { name, bucket, .. }
        | RootOp::CreateBucketWith { name, bucket, .. } => Some((name, *bucket)),
        _ => None,
    }
}

/// For a command that stores a bucket setting: the query and answer that show it is stored already.
pub(crate) fn added_setting(op: &RootOp) -> Option<(RootQuery, RootAnswer)> {
    let (RootOp::ChangeSetting { name, bucket, change }
    | RootOp::ReplaceSetting { name, bucket, change, .. }) = op
    else {
        return None;
    };
    // Shortening a history and removing a snapshot return space.
    if change.kind() == SettingKind::History {
        return None;
    }
    let stored = RootAnswer::Setting(Ok(Some(change.value()?.clone())));
    Some((RootQuery::Setting { name: name.clone(), bucket: *bucket, kind: change.kind() }, stored))
}

/// A full root accepts the stored value, so that a retry succeeds again (C7), and a shorter one, such as no default retention.
pub(crate) fn needs_space(stored: &RootAnswer, wanted: &RootAnswer) -> bool {
    stored != wanted && encode(wanted).len() >= encode(stored).len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_range_releases_refused_events_but_keeps_no_more() {
        let keep = ConsumerOp::Keep { target: "t".into(), events: Vec::new() };
        let release = ConsumerOp::Release { target: "t".into(), events: Vec::new() };
        let ops = [keep, release].map(|op| RangeOp::Feed(FeedOp::Consumer(BucketId(1), op)));
        assert_eq!(ops.each_ref().map(adds_rows), [true, false]);
    }

    #[test]
    fn a_full_root_accepts_only_the_same_or_a_shorter_setting() {
        let tags = |value: &str| {
            let tags = [("key".to_owned(), value.to_owned())].into();
            RootAnswer::Setting(Ok(Some(ashlar_types::BucketSetting::Tags(tags))))
        };
        let needs = ["a", "ab", "cd", "abc"].map(|value| needs_space(&tags("ab"), &tags(value)));
        assert_eq!(needs, [false, false, true, true]);
        assert!(needs_space(&RootAnswer::Setting(Ok(None)), &tags("")));
    }

    #[test]
    fn l1_writes_end_where_no_majority_is_left_without_those_that_are_short_of_room() {
        let (three, five) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 3, 4, 5]));
        let lacks = |voters: &BTreeSet<u64>, short: &[u64], away: &[u64]| {
            let short = short.iter().copied().collect();
            lacks_space(voters, &short, |voter| !away.contains(&voter))
        };
        assert!(!lacks(&three, &[1], &[]), "the others do without it");
        assert!(lacks(&three, &[1, 2], &[]));
        assert!(lacks(&three, &[1], &[2]), "it is needed for each entry");
        assert!(!lacks(&three, &[], &[1, 2]), "it is not for room that there is no majority");
        assert!(!lacks(&three, &[7, 8], &[]), "they have other ranges");
        assert!(!lacks(&five, &[1, 2], &[]) && lacks(&five, &[1, 2], &[3]));
        assert!(lacks(&BTreeSet::from([1]), &[1], &[]));
    }

    #[test]
    fn a_disk_that_was_short_of_room_has_some_again_when_an_eighth_more_is_free() {
        let room = DiskSpace::new(PathBuf::new(), 8000, 8000);
        let is_short = |free_bytes| {
            room.note(free_bytes, 0);
            room.is_short()
        };
        assert!(!is_short(8000));
        assert!(is_short(7999));
        assert!(is_short(8999));
        assert!(!is_short(9000));
        assert!(!is_short(8000));
        let nothing_is_kept = DiskSpace::new(PathBuf::new(), 0, 0);
        nothing_is_kept.note(0, 0);
        assert!(!nothing_is_kept.is_short());
    }

    #[test]
    fn a_disk_counts_as_filling_until_much_more_space_is_free() {
        let room = DiskSpace::new(PathBuf::new(), 10 << 20, 10 << 20);
        let states = [(0, 1), (210, 100), (209, 100), (809, 100), (810, 100), (210, 100)];
        let filling = states.map(|(free_mib, stored_mib): (u64, u64)| {
            room.note(free_mib << 20, stored_mib << 20);
            room.is_filling()
        });
        assert_eq!(filling, [false, false, true, true, false, false]);
    }

    #[test]
    fn moves_of_inline_content_may_use_a_quarter_of_the_reserve() {
        let room = DiskSpace::new(PathBuf::new(), 100, 1000);
        let allowed = [(75, 1), (74, 1), (599, 160), (600, 160)].map(|(free, stored)| {
            room.note(free, stored);
            room.allows_moves()
        });
        assert_eq!(allowed, [true, false, false, true]);
    }

    #[test]
    fn a_reduced_reserve_grows_with_the_metadata_up_to_the_configured_size() {
        for (stored_bytes, reserve_bytes) in [(10, 100), (160, 800), (5000, 1000)] {
            let room = DiskSpace::new(PathBuf::new(), 100, 1000);
            room.note(reserve_bytes, stored_bytes);
            assert!(!room.is_short());
            room.note(reserve_bytes - 1, stored_bytes);
            assert!(room.is_short());
        }
    }

    #[test]
    fn writes_between_two_measurements_are_limited_by_the_free_space() {
        let room = DiskSpace::new(PathBuf::new(), 64 << 20, 64 << 20);
        for (free_mib, admitted_mib) in [(128, 4), (64, 1), (224, 10)] {
            room.note(free_mib << 20, 0);
            assert_eq!((0..100).filter(|_| room.admit(1 << 20)).count(), admitted_mib);
        }
    }

    #[test]
    fn early_snapshots_take_a_fifth_of_the_time_at_most() {
        let room = DiskSpace::new(PathBuf::new(), 0, 0);
        assert!(!room.is_too_soon(false), "the first one waits for nothing");
        for _ in 0..3 {
            assert!(room.is_too_soon(true), "one at a time");
        }
        for _ in 0..3 * APART_TIMES {
            assert!(room.is_too_soon(false));
        }
        assert!(!room.is_too_soon(false));
    }
}
