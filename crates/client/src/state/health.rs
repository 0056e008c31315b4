//! This client's view of nodes and disks: which respond, which accept writes, and how fast they
//! are.
//!
//! The view only guides placement and hedging; correctness never depends on it. Wrongly considering
//! a node dead costs a slower path, and wrongly considering it alive costs a wait. The information
//! comes from pings, failed connections and measured latencies. Reads and new extents avoid disks
//! that are much slower than most (`docs/adr/0035`).

use super::demand::Demand;
use super::samples::Samples;
use ashlar_host::Monotonic;
use ashlar_placement::Devices;
use ashlar_types::{ClusterMap, DiskId, Node, NodeId, PgId};
use ashlar_wire::proto::PingReply;
use crossbeam_utils::sync::ShardedLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// A node is down after this many consecutive lost pings. A single loss may be caused by this
/// node's own slowness.
const PINGS_LOST_MAX: u32 = 2;
/// A disk is slow if its read or write latency exceeds this multiple of the usual latency, plus
/// [`SLOW_BY`].
const SLOW_TIMES: u32 = 3;
const SLOW_BY: Duration = Duration::from_millis(20);
/// How long new extents avoid a disk with slow writes before it is tried again. If it is still
/// slow, the retry delays a second or two of writes, which at this interval is less than 1% of
/// them.
const SLOW_FOR: Duration = Duration::from_secs(300);
/// Writes must be slow for this long. Under heavy load, the latest samples cover only a few
/// milliseconds.
const LATE_FOR: Duration = Duration::from_secs(1);
/// A slow disk is not avoided if its usage is this far below the median. Otherwise a disk that is
/// always slow would stay empty while the others fill up.
const BEHIND_MAX_PER_MILLE: u16 = 100;
/// The number of reads sent to a slow disk between two comparisons. Within seconds they show
/// whether it has recovered.
const PROBES: u32 = 2;
/// The most disk space that a shard needs beyond its length, for the pages before and after it.
const SHARD_OVERHEAD_BYTES: u64 = 16 << 10;
/// A full disk is tried again after this long, even if its node reports no more free space.
const FULL_FOR: Duration = Duration::from_secs(10);

/// The health of all nodes and disks. Requests take only the shared lock, which is sharded by
/// thread.
#[derive(Debug, Default)]
pub(crate) struct Health(ShardedLock<HealthView>, Demand);

/// The budget that keeps hedges a small fraction of all reads.
#[derive(Debug)]
pub(crate) struct Hedges {
    /// In hundredths of a hedge.
    saved: AtomicU64,
}

/// The initial budget, for the time before reads have earned any.
const HEDGES_FREE: u64 = 16;
/// The cap on the budget. It lasts the few seconds needed to detect an unresponsive disk, but less
/// than a second if all disks are overloaded, however many reads came before.
const HEDGES_SAVED_MAX: u64 = 5000;

impl Default for Hedges {
    fn default() -> Self {
        Self { saved: AtomicU64::new(HEDGES_FREE * 100) }
    }
}

impl Hedges {
    /// Credits one shard read, which earns `percent` hundredths of a hedge.
    pub(crate) fn read(&self, percent: u32) {
        let is_full = |saved: u64| saved >= HEDGES_SAVED_MAX * 100;
        let more = |saved: u64| (!is_full(saved)).then(|| saved + u64::from(percent));
        let _unless_full = self.saved.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
    }

    /// Takes one hedge from the budget. Returns `false` if none is left.
    pub(crate) fn allow(&self) -> bool {
        let one_less = |saved: u64| saved.checked_sub(100);
        self.saved.try_update(Ordering::Relaxed, Ordering::Relaxed, one_less).is_ok()
    }
}

#[derive(Debug, Default)]
struct HealthView {
    nodes: BTreeMap<NodeId, NodeHealth>,
    disks: BTreeMap<DiskId, DiskHealth>,
    /// The devices of the disks that each node serves.
    devices: BTreeMap<NodeId, Vec<(DiskId, u64)>>,
    /// The lower median, across disks, of the 95th percentile read latency.
    usual_read: Duration,
    /// The disks that new extents avoid, as of the last comparison.
    slow_homes: Arc<BTreeSet<DiskId>>,
}

#[derive(Debug, Default)]
struct NodeHealth {
    pings_lost: u32,
    /// No connection could be made since the last answered ping.
    refused: bool,
    /// The last reply showed that the node has no cluster map yet.
    is_starting: bool,
    /// When the node last answered a ping.
    answered: Option<Monotonic>,
    /// When the first ping since that answer was sent.
    unanswered_since: Option<Monotonic>,
}

#[derive(Debug, Default)]
struct DiskHealth {
    /// When the node last reported the disk as in service.
    seen: Option<Monotonic>,
    /// When the node last reported the disk as in service and responsive.
    answered: Option<Monotonic>,
    /// When the node last listed the disk, in any state.
    listed: Option<Monotonic>,
    out: bool,
    opening: bool,
    /// Set once the node has reported the disk as not writable.
    unwritable: bool,
    /// The node reports persistent read errors.
    fails_reads: bool,
    /// Set if the disk has refused shards for lack of space.
    full: Option<Full>,
    /// The used fraction in thousandths; 0 until the node has reported it.
    used_per_mille: u16,
    /// As last reported by the node.
    free_bytes: Option<u64>,
    /// The space used by shards.
    shard_bytes: u64,
    /// The rate limit for background writes; 0 means unlimited.
    move_bytes_per_second: u64,
    /// The share, in thousandths, to which client load throttles slot moves. `None` if they are not
    /// throttled.
    move_per_mille: Option<u32>,
    /// The groups whose slot move to this disk is stalled.
    waiting_groups: Vec<PgId>,
    /// Reads are much slower than on other disks, and avoid this one.
    is_slow: bool,
    /// How many more reads may probe the slow disk before the next comparison.
    probes_left: u32,
    /// Read latencies since the disk was last found to be slow.
    reads: Samples,
    /// The 95th percentile read latency, as of the last time that there were enough samples.
    read_p95: Option<Duration>,
    /// The latencies of acknowledged writes.
    writes: Samples,
    write_pace: WritePace,
}

/// Detects whether a disk's writes are much slower than those of other disks.
#[derive(Debug, Default)]
struct WritePace {
    /// Latencies since the last evaluation. An abandoned write counts with the time waited for it.
    latest: Samples,
    /// The median latency, as of the last time that there were enough samples.
    median: Option<Duration>,
    /// When the first write of the current late period was sent. The period lasts while every
    /// evaluation with samples finds a late median.
    late_since: Option<Monotonic>,
    /// The late period is backed by enough samples.
    is_late: bool,
    /// New extents avoid the disk until this time.
    slow_until: Option<Monotonic>,
}

/// The state of a disk that has refused shards for lack of space.
#[derive(Debug)]
struct Full {
    /// The length of the shortest refused shard. Shorter ones may still fit.
    from_bytes: u64,
    /// The time and free bytes of the first ping reply after the refusal.
    since: Option<(Monotonic, u64)>,
}

impl WritePace {
    /// Updates and returns the median latency. Samples are discarded while the disk is avoided,
    /// because it then receives only long extents, which are slower on any disk. The history is
    /// reset when that period ends.
    fn look(&mut self, now: Monotonic) -> Option<Duration> {
        match self.slow_until {
            None => self.median = self.latest.percentile(50).or(self.median),
            Some(until) if now < until => self.latest = Samples::default(),
            Some(_) => *self = Self::default(),
        }
        self.median
    }

    /// Marks the disk as slow once its median has been late for [`LATE_FOR`], so that occasional
    /// delays are tolerated. Without new samples nothing changes, because writes may still be in
    /// flight.
    fn evaluate(&mut self, usual: Duration, now: Monotonic) {
        if self.slow_until.is_some() {
            if self.median.unwrap_or_default() <= usual {
                // The other disks have become as slow, possibly from taking over this disk's load.
                *self = Self::default();
            }
            return;
        }
        let Some(latest) = self.latest.percentile_of_few(50) else {
            return;
        };
        if latest > late_from(usual) {
            let sent = Monotonic(now.0.saturating_sub(latest));
            self.late_since.get_or_insert(sent);
        } else {
            (self.late_since, self.is_late) = (None, false);
        }
        if self.latest.are_enough() {
            self.latest = Samples::default();
            self.is_late = self.late_since.is_some();
        }
        if self.is_late && self.late_since.is_some_and(|since| now - since >= LATE_FOR) {
            self.slow_until = Some(now + SLOW_FOR);
        }
    }
}

impl DiskHealth {
    /// Updates and returns the 95th percentile read latency, and renews the allowance of probes.
    fn update_read_latency(&mut self) -> Option<Duration> {
        self.probes_left = PROBES;
        self.read_p95 = self.reads.percentile(95).or(self.read_p95);
        self.read_p95
    }

    /// Records the reported free space. A full disk becomes writable again after [`FULL_FOR`], or
    /// once its free space has grown by the length of the refused shard. Only growth counts,
    /// because the earlier free space was evidently not enough.
    fn update_free_space(&mut self, free_bytes: Option<u64>, now: Monotonic) {
        self.free_bytes = free_bytes;
        let still = |mut full: Full| {
            let free = free_bytes?;
            let (since, free_then) = *full.since.get_or_insert((now, free));
            let has_freed_space = free >= free_then.saturating_add(full.from_bytes);
            (!has_freed_space && now - since < FULL_FOR).then_some(full)
        };
        self.full = self.full.take().and_then(still);
    }

    /// Whether the disk has refused a shard of at most this length for lack of space.
    fn refuses(&self, shard_bytes: u64) -> bool {
        self.full.as_ref().is_some_and(|full| shard_bytes >= full.from_bytes)
    }
}

impl Health {
    fn with<T>(&self, look: impl FnOnce(&HealthView) -> T) -> T {
        look(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn update<T>(&self, change: impl FnOnce(&mut HealthView) -> T) -> T {
        change(&mut self.0.write().unwrap_or_else(PoisonError::into_inner))
    }

    /// Set whenever a caller asks whether a disk is usable.
    pub(crate) fn demand(&self) -> &Demand {
        &self.1
    }

    /// The disks in use that are not known to work.
    pub(crate) fn unhealthy(&self, map: &ClusterMap) -> Vec<(NodeId, DiskId)> {
        let used = map.disks.values().filter(|disk| disk.state.is_read());
        let used = used.map(|disk| (disk.node, disk.id));
        self.with(|view| used.filter(|&(node, disk)| !view.is_healthy(node, disk)).collect())
    }

    /// Healthy disks count as online while they are not pinged, so that idle time is not mistaken for an outage.
    pub(crate) fn presume_online(&self, map: &ClusterMap, now: Monotonic) {
        self.update(|view| {
            for disk in map.disks.values() {
                if view.is_healthy(disk.node, disk.id) {
                    view.disks.entry(disk.id).or_default().answered = Some(now);
                }
            }
        });
    }

    /// Whether shards may be requested from `disk`.
    pub(crate) fn is_readable(&self, map: &ClusterMap, disk: DiskId) -> bool {
        self.demand().set();
        let Some(known) = map.disks.get(&disk) else {
            return false;
        };
        known.state.is_read() && self.with(|view| view.may_have(known.node, disk))
    }

    /// Whether a new shard of this length may be sent to `disk`.
    pub(crate) fn is_writable(&self, map: &ClusterMap, disk: DiskId, shard_bytes: u64) -> bool {
        self.demand().set();
        let Some(known) = map.disks.get(&disk) else {
            return false;
        };
        let takes = |disk: &DiskHealth| !disk.unwritable && !disk.refuses(shard_bytes);
        known.state.is_written()
            && self.with(|view| {
                view.may_have(known.node, disk) && view.disks.get(&disk).is_none_or(takes)
            })
    }

    /// Whether the disk's node has just started. It refuses all shards until it has the cluster
    /// map.
    pub(crate) fn is_starting(&self, map: &ClusterMap, disk: DiskId) -> bool {
        let node = map.disks.get(&disk).map(|disk| disk.node);
        self.with(|view| {
            let belief = node.and_then(|node| view.nodes.get(&node));
            belief.is_some_and(|belief| belief.is_starting)
        })
    }

    /// Whether `disk` lacks space for a shard of this length, according to its last refusal or
    /// report.
    pub(crate) fn lacks_space(&self, disk: DiskId, shard_bytes: u64) -> bool {
        let wanted = shard_bytes.saturating_add(SHARD_OVERHEAD_BYTES);
        let lacks = |disk: &DiskHealth| {
            disk.refuses(shard_bytes) || disk.free_bytes.is_some_and(|free| free < wanted)
        };
        self.with(|view| view.disks.get(&disk).is_some_and(lacks))
    }

    /// The free fraction of a disk in thousandths. Never 0: [`Self::is_writable`] decides whether a
    /// disk is full.
    pub(crate) fn free_per_mille(&self, disk: DiskId) -> u16 {
        self.with(|view| view.disks.get(&disk).map_or(1000, |disk| 1000 - disk.used_per_mille))
    }

    /// The space used by shards on a disk, as last reported.
    pub(crate) fn shard_bytes(&self, disk: DiskId) -> u64 {
        self.with(|view| view.disks.get(&disk).map_or(0, |disk| disk.shard_bytes))
    }

    /// The disk's rate limit for background writes, as last reported; 0 means unlimited.
    pub(crate) fn move_bytes_per_second(&self, disk: DiskId) -> u64 {
        self.with(|view| view.disks.get(&disk).map_or(0, |disk| disk.move_bytes_per_second))
    }

    /// The share, in thousandths, to which client load throttles slot moves on a disk. `None` if
    /// they are not throttled.
    pub(crate) fn move_per_mille(&self, disk: DiskId) -> Option<u32> {
        self.with(|view| view.disks.get(&disk)?.move_per_mille)
    }

    /// Whether the group's slot move to `disk` was last reported as stalled.
    pub(crate) fn has_to_wait(&self, group: PgId, disk: DiskId) -> bool {
        self.with(|view| {
            view.disks.get(&disk).is_some_and(|disk| disk.waiting_groups.contains(&group))
        })
    }

    /// Records a failed connection. The node counts as down until it answers a ping.
    pub(crate) fn refused(&self, node: NodeId) {
        self.update(|view| view.nodes.entry(node).or_default().refused = true);
    }

    /// Records a refusal for lack of space. The disk gets no shard of at least this length until
    /// space is freed.
    pub(crate) fn filled(&self, disk: DiskId, shard_bytes: u64) {
        self.update(|view| {
            let disk = view.disks.entry(disk).or_default();
            if !disk.refuses(shard_bytes) {
                disk.full = Some(Full { from_bytes: shard_bytes, since: None });
            }
        });
    }

    /// Marks the disk as not writable until a ping reports otherwise.
    pub(crate) fn unwritable(&self, disk: DiskId) {
        self.update(|view| view.disks.entry(disk).or_default().unwritable = true);
    }

    /// Adds samples to a disk. Only the first call for a disk takes the exclusive lock.
    fn sample(&self, disk: DiskId, add: impl Fn(&DiskHealth)) {
        if self.with(|view| view.disks.get(&disk).map(&add)).is_none() {
            self.update(|view| add(view.disks.entry(disk).or_default()));
        }
    }

    pub(crate) fn read_took(&self, disk: DiskId, took: Duration) {
        self.sample(disk, |disk| disk.reads.add(took));
    }

    pub(crate) fn write_took(&self, disk: DiskId, took: Duration) {
        self.sample(disk, |disk| {
            disk.writes.add(took);
            disk.write_pace.latest.add(took);
        });
    }

    /// Records a shard write that was abandoned after `waited`.
    pub(crate) fn write_given_up(&self, disk: DiskId, waited: Duration) {
        self.update(|view| {
            view.disks.entry(disk).or_default().write_pace.latest.add(waited);
        });
    }

    /// The disks with slow writes, which new extents avoid where possible.
    pub(crate) fn slow_homes(&self) -> Arc<BTreeSet<DiskId>> {
        self.with(|view| view.slow_homes.clone())
    }

    /// The 95th percentile read latency of a typical disk.
    pub(crate) fn usual_read_p95(&self) -> Duration {
        self.with(|view| view.usual_read)
    }

    /// Whether a disk reads much slower than the others.
    pub(crate) fn is_slow(&self, disk: DiskId) -> bool {
        self.with(|view| view.disks.get(&disk).is_some_and(|disk| disk.is_slow))
    }

    /// Takes one probe from a slow disk's allowance. Returns `false` if none is left.
    pub(crate) fn may_probe(&self, disk: DiskId) -> bool {
        self.update(|view| {
            let disk = view.disks.entry(disk).or_default();
            let may = disk.probes_left > 0;
            disk.probes_left = disk.probes_left.saturating_sub(1);
            may
        })
    }

    /// Forgets dead and removed disks, so that their latencies no longer affect what counts as
    /// usual.
    pub(crate) fn forget_lost(&self, map: &ClusterMap) {
        let is_lost =
            |disk: &DiskId| map.disks.get(disk).is_some_and(|known| !known.state.is_read());
        self.update(|view| view.disks.retain(|disk, _| !is_lost(disk)));
    }

    /// Marks the disks whose reads are much slower than the median. Disks that are already slow
    /// count towards the median; otherwise the next slowest would be marked in turn. At most half
    /// of the disks can therefore be slow.
    pub(crate) fn compare_reads(&self) {
        self.update(|view| {
            let mut all: Vec<Duration> =
                view.disks.values_mut().filter_map(DiskHealth::update_read_latency).collect();
            all.sort_unstable();
            let Some(&usual) = all.get(all.len().saturating_sub(1) / 2) else {
                return;
            };
            view.usual_read = usual;
            let late = late_from(usual);
            for disk in view.disks.values_mut() {
                disk.is_slow = disk.read_p95.is_some_and(|its| its > late);
                if disk.is_slow && disk.reads.are_enough() {
                    // Only new samples can show that the disk has recovered.
                    disk.reads = Samples::default();
                }
            }
        });
    }

    /// Updates the set of disks that new extents avoid.
    pub(crate) fn compare_writes(&self, now: Monotonic) {
        let (before, slow) = self.update(|view| {
            let slow = Arc::new(view.find_slow_homes(now));
            (std::mem::replace(&mut view.slow_homes, slow.clone()), slow)
        });
        for disk in slow.difference(&before) {
            tracing::warn!(%disk, "disk writes are slow; new extents avoid this disk");
        }
        let count = u32::try_from(slow.len()).unwrap_or(u32::MAX);
        metrics::gauge!("ashlar_client_slow_homes").set(f64::from(count));
    }

    /// A percentile of the time that a disk takes to acknowledge a shard, if enough were seen.
    pub(crate) fn write_latency(&self, disk: DiskId, percent: usize) -> Option<Duration> {
        self.with(|view| view.disks.get(&disk)?.writes.percentile(percent))
    }

    /// The nodes that have left a ping unanswered for longer than `timeout`. They may not count as down yet.
    pub(crate) fn silent_nodes(&self, now: Monotonic, timeout: Duration) -> BTreeSet<NodeId> {
        let is_silent =
            |node: &NodeHealth| node.unanswered_since.is_some_and(|sent| sent + timeout < now);
        self.with(|view| {
            view.nodes.iter().filter(|(_, node)| is_silent(node)).map(|(&id, _)| id).collect()
        })
    }

    pub(crate) fn pings_sent(&self, nodes: &[&Node], now: Monotonic) {
        self.update(|view| {
            for node in nodes {
                view.nodes.entry(node.id).or_default().unanswered_since.get_or_insert(now);
            }
        });
    }

    /// Whether the disk's node has reported it as in service.
    pub(crate) fn is_served(&self, disk: DiskId) -> bool {
        self.with(|view| view.disks.get(&disk).is_some_and(|disk| disk.seen.is_some() && !disk.out))
    }

    /// Whether the disk is reported as writable and free of read errors. `None` if there is no
    /// current report of it in service.
    pub(crate) fn takes_writes(&self, map: &ClusterMap, disk: DiskId) -> Option<bool> {
        self.demand().set();
        let node = map.disks.get(&disk)?.node;
        self.with(|view| {
            let belief = view.disks.get(&disk).filter(|disk| disk.seen.is_some() && !disk.out)?;
            let takes = !belief.unwritable && !belief.fails_reads;
            view.may_have(node, disk).then_some(takes)
        })
    }

    /// When the disk was last reported as in service.
    pub(crate) fn seen(&self, disk: DiskId) -> Option<Monotonic> {
        self.demand().set();
        self.with(|view| view.disks.get(&disk)?.seen)
    }

    /// When the disk was last reported as responsive.
    pub(crate) fn answered(&self, disk: DiskId) -> Option<Monotonic> {
        self.with(|view| view.disks.get(&disk)?.answered)
    }

    /// A disk that is out of service loses its device: the next device may get the same number.
    pub(crate) fn devices(&self) -> Devices {
        self.with(|view| view.devices.values().flatten().copied().collect())
    }

    pub(crate) fn has_failed(&self, node: NodeId, disk: DiskId) -> bool {
        self.demand().set();
        self.with(|view| {
            let is_out = view.disks.get(&disk).is_some_and(|disk| disk.out && !disk.opening);
            view.is_up(node) && (is_out || !view.may_have(node, disk))
        })
    }

    pub(crate) fn note_devices(&self, node: NodeId, devices: Vec<(DiskId, u64)>) {
        self.update(|view| view.devices.insert(node, devices));
    }

    pub(crate) fn pinged(&self, node: NodeId, answer: Option<PingReply>, now: Monotonic) {
        self.update(|view| {
            let was_up = view.is_up(node);
            let belief = view.nodes.entry(node).or_default();
            let Some(answer) = answer else {
                belief.pings_lost = belief.pings_lost.saturating_add(1);
                return;
            };
            let (is_starting, answered) = (answer.map_epoch == 0, Some(now));
            *belief = NodeHealth { is_starting, answered, ..NodeHealth::default() };
            for status in answer.disks {
                let Ok(id) = <[u8; 16]>::try_from(&status.disk[..]) else {
                    continue;
                };
                let disk = view.disks.entry(DiskId(u128::from_be_bytes(id))).or_default();
                disk.listed = Some(now);
                (disk.out, disk.opening) = (status.out, status.opening);
                if !status.out {
                    disk.seen = Some(now);
                }
                if !status.out && !status.silent {
                    disk.answered = Some(now);
                }
                disk.unwritable = !status.writable;
                disk.fails_reads = status.fails_reads;
                disk.used_per_mille = used_per_mille(status.capacity_bytes, status.free_bytes);
                // A disk that is out of service has no measurement.
                let free_bytes = (status.capacity_bytes > 0).then_some(status.free_bytes);
                disk.update_free_space(free_bytes, now);
                if !status.out {
                    disk.shard_bytes = status.shard_bytes;
                    disk.move_bytes_per_second = match status.work_bytes_per_second {
                        0 => status.move_bytes_per_second,
                        rate => rate,
                    };
                }
                disk.move_per_mille = status.move_per_mille;
                disk.waiting_groups = status.waiting_groups.into_iter().map(PgId).collect();
                if !was_up {
                    // Waits during the node's outage do not measure the disk's speed.
                    disk.write_pace = WritePace::default();
                }
            }
        });
    }
}

/// Capped at 999, because only a refusal by the node marks a disk as full.
fn used_per_mille(capacity: u64, free: u64) -> u16 {
    let used = u128::from(capacity.saturating_sub(free)) * 1000 / u128::from(capacity.max(1));
    u16::try_from(used).unwrap_or(999).min(999)
}

/// The latency above which a disk counts as slow.
fn late_from(usual: Duration) -> Duration {
    usual * SLOW_TIMES + SLOW_BY
}

impl HealthView {
    /// The disks with slow writes, except those that are much emptier than the rest. At most a
    /// quarter of the disks can be slow: a latency shared by more is normal for the cluster, and
    /// the others could not carry the load alone.
    fn find_slow_homes(&mut self, now: Monotonic) -> BTreeSet<DiskId> {
        let mut medians: Vec<Duration> =
            self.disks.values_mut().filter_map(|disk| disk.write_pace.look(now)).collect();
        medians.sort_unstable();
        let slowest_usual = medians.len().saturating_sub(1 + medians.len() / 4);
        // Until a usual latency is known no disk is slow, but a late period may already begin.
        let usual = medians.get(slowest_usual).copied().unwrap_or_default();
        let mut used: Vec<u16> = self.disks.values().map(|disk| disk.used_per_mille).collect();
        used.sort_unstable();
        let usually_used = used.get(used.len() / 2).copied().unwrap_or_default();
        let mut slow = BTreeSet::new();
        for (&id, disk) in &mut self.disks {
            disk.write_pace.evaluate(usual, now);
            let is_behind = disk.used_per_mille + BEHIND_MAX_PER_MILLE < usually_used;
            if disk.write_pace.slow_until.is_some() && !is_behind {
                slow.insert(id);
            }
        }
        slow
    }

    fn is_healthy(&self, node: NodeId, disk: DiskId) -> bool {
        let responds = |node: &NodeHealth| node.pings_lost == 0 && !node.is_starting;
        let works = |disk: &DiskHealth| {
            let answers = disk.answered.is_some() && disk.answered >= disk.listed && !disk.out;
            answers && !disk.unwritable && !disk.fails_reads && disk.full.is_none()
        };
        self.may_have(node, disk)
            && self.nodes.get(&node).is_some_and(responds)
            && self.disks.get(&disk).is_some_and(works)
    }

    fn is_up(&self, node: NodeId) -> bool {
        let belief = self.nodes.get(&node);
        belief.is_none_or(|belief| !belief.refused && belief.pings_lost < PINGS_LOST_MAX)
    }

    /// Whether the node is up and listed the disk in its last reply. A node omits a disk whose
    /// directory it no longer knows.
    fn may_have(&self, node: NodeId, disk: DiskId) -> bool {
        let answered = self.nodes.get(&node).and_then(|node| node.answered);
        let listed = self.disks.get(&disk).and_then(|disk| disk.listed);
        self.is_up(node) && listed >= answered
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::samples::{SAMPLES, SAMPLES_MIN};
    use ashlar_types::{Disk, DiskState};
    use ashlar_wire::proto::DiskStatus;

    #[test]
    fn one_lost_ping_is_no_death_but_a_refused_connection_is() {
        let (health, node) = (Health::default(), NodeId(1));
        let is_up = || health.with(|view| view.is_up(node));
        assert!(is_up(), "nothing is known of it yet");
        health.pinged(node, None, Monotonic::default());
        assert!(is_up());
        health.pinged(node, None, Monotonic::default());
        assert!(!is_up());
        health.pinged(node, Some(PingReply::default()), Monotonic::default());
        assert!(is_up());
        health.refused(node);
        assert!(!is_up());
    }

    #[test]
    fn a_disk_lacks_room_when_it_has_refused_a_shard_or_its_node_says_so() {
        let (health, node, disk) = (Health::default(), NodeId(1), DiskId(7));
        let says = |capacity_bytes, free_bytes| {
            let disk = disk.0.to_be_bytes().to_vec().into();
            let status = DiskStatus { disk, capacity_bytes, free_bytes, ..DiskStatus::default() };
            let answer = PingReply { disks: vec![status], ..PingReply::default() };
            health.pinged(node, Some(answer), Monotonic::default());
        };
        assert!(!health.lacks_space(disk, 1), "nothing is known of it yet");
        says(1 << 30, 1 << 20);
        assert!(!health.lacks_space(disk, 1 << 19) && health.lacks_space(disk, 1 << 20));
        health.filled(disk, 1000);
        assert!(health.lacks_space(disk, 1000) && !health.lacks_space(disk, 999));
        says(0, 0);
        assert!(!health.lacks_space(disk, 1000), "one that is out says nothing of its room");
    }

    #[test]
    fn a_full_disk_is_left_alone_until_it_has_got_room() {
        let (health, node, disk) = (Health::default(), NodeId(1), DiskId(7));
        let full_from =
            || health.with(|view| view.disks[&disk].full.as_ref().map(|full| full.from_bytes));
        let full_after = |seconds, free_bytes| {
            let id = disk.0.to_be_bytes().to_vec().into();
            let capacity_bytes = 1 << 30;
            let status =
                DiskStatus { disk: id, capacity_bytes, free_bytes, ..DiskStatus::default() };
            let answer = PingReply { disks: vec![status], ..PingReply::default() };
            health.pinged(node, Some(answer), Monotonic(Duration::from_secs(seconds)));
            full_from()
        };
        assert_eq!(full_after(0, 5000), None);
        health.filled(disk, 100);
        for (seconds, free_bytes) in [(1, 4000), (2, 4099), (3, 3000)] {
            assert_eq!(full_after(seconds, free_bytes), Some(100), "{free_bytes} are no room");
        }
        assert_eq!(full_after(4, 4100), None, "it has got room");
        health.filled(disk, 100);
        assert_eq!((full_after(5, 9000), full_after(14, 9000)), (Some(100), Some(100)));
        assert_eq!(full_after(15, 9000), None, "what is free may do for others");
        for (refused, from) in [(100, 100), (200, 100), (50, 50)] {
            health.filled(disk, refused);
            assert_eq!(full_from(), Some(from), "the shortest counts");
        }
    }

    #[test]
    fn a_slot_has_to_wait_as_long_as_the_node_says_so_to_which_it_moves() {
        let (health, disk) = (Health::default(), DiskId(7));
        let waits_after = |waiting_groups| {
            let id = disk.0.to_be_bytes().to_vec().into();
            let status = DiskStatus { disk: id, waiting_groups, ..DiskStatus::default() };
            let answer = PingReply { disks: vec![status], ..PingReply::default() };
            health.pinged(NodeId(1), Some(answer), Monotonic::default());
            health.has_to_wait(PgId(3), disk)
        };
        assert!(!health.has_to_wait(PgId(3), disk), "nothing is known of it yet");
        assert!(waits_after(vec![2, 3]) && !waits_after(vec![2]));
    }

    /// D1: otherwise every extent of the disk's groups would be a degraded write until the disk is
    /// declared dead.
    #[test]
    fn d1_a_disk_that_its_node_does_not_name_any_more_gets_nothing() {
        let (health, node, state) = (Health::default(), NodeId(1), DiskState::Healthy);
        let [kept, left_out] = [7, 8].map(DiskId);
        let disk = |id| (id, Disk { id, node, capacity_bytes: 1, incarnation: 1, state });
        let disks = [kept, left_out].map(disk).into_iter().collect();
        let map = ClusterMap { disks, ..ClusterMap::default() };
        let may_be_used = |health: &Health, disk| {
            (health.is_writable(&map, disk, 1), health.is_readable(&map, disk))
        };
        let names = |health: &Health, disks: &[DiskId], second| {
            let status = |disk: &DiskId| DiskStatus {
                disk: disk.0.to_be_bytes().to_vec().into(),
                writable: true,
                ..DiskStatus::default()
            };
            let disks = disks.iter().map(status).collect();
            let answer = PingReply { disks, ..PingReply::default() };
            health.pinged(node, Some(answer), Monotonic(Duration::from_secs(second)));
        };
        assert_eq!(may_be_used(&health, left_out), (true, true), "nothing is known of it yet");
        names(&health, &[kept, left_out], 1);
        assert_eq!(may_be_used(&health, left_out), (true, true));
        names(&health, &[kept], 2);
        assert_eq!(may_be_used(&health, left_out), (false, false));
        assert_eq!(health.takes_writes(&map, left_out), None, "nobody says whether it would");
        assert_eq!(may_be_used(&health, kept), (true, true));
        names(&health, &[kept, left_out], 3);
        assert_eq!(may_be_used(&health, left_out), (true, true), "it is back");

        let started_later = Health::default();
        names(&started_later, &[kept], 4);
        assert_eq!(may_be_used(&started_later, left_out), (false, false));
    }

    /// L1: a node keeps listing a hung disk. If that counted as presence, the loss of data that
    /// needs this disk could never be accepted.
    #[test]
    fn l1_a_disk_that_hangs_was_last_there_when_it_answered() {
        let (health, id) = (Health::default(), DiskId(7));
        let second = |second| Monotonic(Duration::from_secs(second));
        for (now, silent) in [(1, false), (2, true), (3, true)] {
            let disk = id.0.to_be_bytes().to_vec().into();
            let status = DiskStatus { disk, silent, ..DiskStatus::default() };
            let answer = PingReply { disks: vec![status], ..PingReply::default() };
            health.pinged(NodeId(1), Some(answer), second(now));
        }
        assert_eq!((health.answered(id), health.seen(id)), (Some(second(1)), Some(second(3))));
    }

    /// Otherwise all writes would stop if every disk, or the only disk, had read errors.
    #[test]
    fn l1_a_disk_that_fails_reads_is_written_until_the_cluster_calls_it_suspect() {
        let (health, node, id) = (Health::default(), NodeId(1), DiskId(7));
        let disk = Disk { id, node, capacity_bytes: 1, incarnation: 1, state: DiskState::Healthy };
        let map = ClusterMap { disks: BTreeMap::from([(id, disk)]), ..ClusterMap::default() };
        for fails_reads in [false, true, false] {
            let disk = id.0.to_be_bytes().to_vec().into();
            let status = DiskStatus { disk, writable: true, fails_reads, ..DiskStatus::default() };
            let answer = PingReply { disks: vec![status], ..PingReply::default() };
            health.pinged(node, Some(answer), Monotonic::default());
            assert_eq!(health.takes_writes(&map, id), Some(!fails_reads));
            assert!(health.is_writable(&map, id, 1) && health.is_readable(&map, id));
        }
    }

    #[test]
    fn hedges_are_a_small_share_also_behind_a_quiet_day() {
        let hedges = Hedges::default();
        let allowed = || std::iter::repeat_with(|| hedges.allow()).take_while(|&may| may).count();
        assert_eq!(allowed(), 16);
        (0..200).for_each(|_| hedges.read(5));
        assert_eq!(allowed(), 10);
        (0..1_000_000).for_each(|_| hedges.read(5));
        assert_eq!(allowed(), 5000);
    }

    /// One disk for each latency in `ms`, each with enough read samples.
    fn read_and_compared(ms: &[u64]) -> Health {
        let health = Health::default();
        for (disk, &ms) in (0..).map(DiskId).zip(ms) {
            for _ in 0..SAMPLES_MIN {
                health.read_took(disk, Duration::from_millis(ms));
            }
        }
        health.compare_reads();
        health
    }

    #[test]
    fn of_two_disks_the_slower_one_is_found_to_be_slow() {
        let health = read_and_compared(&[100, 1]);
        assert!(health.is_slow(DiskId(0)) && !health.is_slow(DiskId(1)));
        assert_eq!(health.usual_read_p95(), Duration::from_millis(1));
    }

    #[test]
    fn the_next_slowest_disks_are_not_slow_because_others_are() {
        let health = read_and_compared(&[1, 30, 120, 500, 2000]);
        for _ in 0..5 {
            let slow: Vec<DiskId> =
                (0..5).map(DiskId).filter(|&disk| health.is_slow(disk)).collect();
            assert_eq!(slow, [DiskId(3), DiskId(4)]);
            health.compare_reads();
        }
    }

    #[test]
    fn a_slow_disk_has_recovered_when_it_was_seen_to_be_fast_often_enough() {
        let health = read_and_compared(&[1, 100, 1]);
        for _ in 0..SAMPLES_MIN {
            health.compare_reads();
            assert!(health.is_slow(DiskId(1)));
            health.read_took(DiskId(1), Duration::from_millis(1));
        }
        health.compare_reads();
        assert!(!health.is_slow(DiskId(1)));
    }

    const NONE: [u128; 0] = [];

    fn compare(health: &Health, seconds: u64) -> Vec<u128> {
        health.compare_writes(Monotonic(Duration::from_secs(seconds)));
        health.slow_homes().iter().map(|disk| disk.0).collect()
    }

    /// Gives each disk enough write samples of its latency in `ms`, and returns the slow disks.
    fn write_and_compare(health: &Health, ms: &[u64], seconds: u64) -> Vec<u128> {
        for (disk, &ms) in (0..).map(DiskId).zip(ms) {
            for _ in 0..SAMPLES_MIN {
                health.write_took(disk, Duration::from_millis(ms));
            }
        }
        compare(health, seconds)
    }

    /// Like `write_and_compare`, after a second of writes.
    fn write_on_and_compare(health: &Health, ms: &[u64], seconds: u64) -> Vec<u128> {
        write_and_compare(health, ms, seconds - 1);
        write_and_compare(health, ms, seconds)
    }

    #[test]
    fn a_slow_home_leaves_the_write_set_for_a_while_and_is_tried_again() {
        let health = Health::default();
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 100], 10), [3]);
        assert_eq!(write_and_compare(&health, &[1, 1, 1], 309), [3], "nothing is written to it");
        assert_eq!(write_and_compare(&health, &[1, 1, 1], 310), NONE);
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 100], 311), NONE, "for a moment");
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 100], 312), [3], "for a second");
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 1], 612), NONE, "it has recovered");
    }

    /// Some samples from before the pause may not have been evaluated yet.
    #[test]
    fn a_moment_of_late_writes_after_a_pause_is_no_reason_to_go_around_a_home() {
        let health = Health::default();
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 100], 100), NONE, "the first ones");
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 1], 101), NONE);
        (0..3).for_each(|_| health.write_took(DiskId(3), Duration::from_millis(1)));
        assert_eq!(compare(&health, 102), NONE);
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 100], 1000), NONE);
        assert_eq!(compare(&health, 1001), NONE, "none has come");
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 1], 1002), NONE);
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 100], 1004), [3]);
    }

    #[test]
    fn a_client_that_writes_little_needs_no_more_late_writes_to_go_around_a_home() {
        let health = Health::default();
        assert_eq!(write_and_compare(&health, &[1, 1, 1], 10), NONE);
        let late = |second| {
            health.write_took(DiskId(3), Duration::from_millis(100));
            compare(&health, second)
        };
        let seconds = 10 + SAMPLES_MIN as u64;
        assert!((11..seconds).all(|second| late(second).is_empty()));
        assert_eq!(late(seconds), [3]);
    }

    /// Short extents avoid the disk, and long ones are slower on any disk.
    #[test]
    fn a_slow_home_is_tried_again_also_where_long_extents_still_come_to_it() {
        let health = Health::default();
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 100], 10), [3]);
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 100], 309), [3]);
        assert_eq!(write_and_compare(&health, &[1, 1, 1], 310), NONE);
    }

    #[test]
    fn a_slow_home_is_in_the_write_set_again_when_the_others_cannot_bear_its_load() {
        let health = Health::default();
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 100], 1), [3]);
        assert_eq!(write_and_compare(&health, &[99, 99, 99], 2), [3]);
        assert_eq!(write_and_compare(&health, &[100, 100, 100], 3), NONE);
    }

    #[test]
    fn a_slow_disk_that_was_taken_out_does_not_hide_the_next_one() {
        let health = Health::default();
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 1, 100], 1), [4]);
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 100], 302), [3]);
    }

    #[test]
    fn a_home_that_hesitates_now_and_then_stays_in_the_write_set() {
        let health = Health::default();
        (0..SAMPLES_MIN - 1).for_each(|_| health.write_took(DiskId(3), Duration::from_secs(1)));
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 1], 1), NONE);
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 100], 1), NONE, "all, for a moment");
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 100], 2), [3], "for a second");
    }

    #[test]
    fn what_more_than_a_quarter_of_the_disks_take_is_usual() {
        let health = Health::default();
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 1, 1, 90, 90, 90], 1), NONE);
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 1, 1, 1, 90, 90], 3), [6, 7]);
        let in_turn = write_on_and_compare(&health, &[1, 1, 1, 1, 90, 90, 1, 1], 5);
        assert_eq!(in_turn, NONE);
        assert_eq!(write_on_and_compare(&Health::default(), &[1, 1, 90], 1), NONE);
    }

    /// Hard disks were replaced by faster ones.
    #[test]
    fn what_disks_took_that_are_gone_is_not_usual() {
        let health = Health::default();
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 90, 90, 90], 1), NONE);
        let removed = |id| {
            let (node, state) = (NodeId(1), DiskState::Removed);
            (id, Disk { id, node, capacity_bytes: 1, incarnation: 1, state })
        };
        let disks = [4, 5].map(DiskId).map(removed).into_iter().collect();
        health.forget_lost(&ClusterMap { disks, ..ClusterMap::default() });
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 90], 3), [3]);
    }

    #[test]
    fn a_home_that_acknowledges_nothing_in_time_leaves_the_write_set_and_gets_no_more_patience() {
        let health = Health::default();
        let give_up = || {
            let waited = Duration::from_millis(900);
            (0..SAMPLES_MIN).for_each(|_| health.write_given_up(DiskId(3), waited));
        };
        give_up();
        assert_eq!(write_and_compare(&health, &[1, 1, 1], 10), NONE);
        assert_eq!(write_and_compare(&health, &[1, 1, 1], 11), NONE, "the next ones still wait");
        give_up();
        assert_eq!(write_and_compare(&health, &[1, 1, 1], 11), [3]);
        assert_eq!(health.write_latency(DiskId(3), 99), None);
    }

    /// Simulates a ping reply with the given disk usage.
    fn pinged_with_used(health: &Health, used_per_mille: &[u64]) {
        let status = |(disk, &used): (u128, &u64)| DiskStatus {
            disk: disk.to_be_bytes().to_vec().into(),
            capacity_bytes: 1000,
            free_bytes: 1000 - used,
            ..DiskStatus::default()
        };
        let disks = (0..).zip(used_per_mille).map(status).collect();
        let answer = PingReply { disks, ..PingReply::default() };
        health.pinged(NodeId(1), Some(answer), Monotonic::default());
    }

    #[test]
    fn a_disk_that_is_always_slow_does_not_stay_empty_while_the_others_fill_up() {
        let health = Health::default();
        pinged_with_used(&health, &[500, 510, 490, 400]);
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 100], 1), [3]);
        pinged_with_used(&health, &[500, 510, 490, 399]);
        assert_eq!(write_and_compare(&health, &[1, 1, 1, 100], 2), NONE);
    }

    #[test]
    fn a_node_that_was_away_is_judged_anew() {
        let health = Health::default();
        assert_eq!(write_on_and_compare(&health, &[1, 1, 1, 100], 1), [3]);
        pinged_with_used(&health, &[0; 4]);
        assert_eq!(write_and_compare(&health, &[1, 1, 1], 2), [3]);
        (0..PINGS_LOST_MAX).for_each(|_| health.pinged(NodeId(1), None, Monotonic::default()));
        pinged_with_used(&health, &[0; 4]);
        assert_eq!(write_and_compare(&health, &[1, 1, 1], 3), NONE);
    }

    #[test]
    fn percentiles_need_samples_and_forget_old_ones() {
        let samples = Samples::default();
        samples.add(Duration::from_secs(9));
        assert_eq!(samples.percentile(99), None);
        for _ in 0..SAMPLES {
            samples.add(Duration::from_millis(2));
        }
        assert_eq!(samples.percentile(99), Some(Duration::from_millis(2)));
    }
}
