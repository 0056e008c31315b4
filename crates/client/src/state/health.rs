//! What this client believes of nodes and disks: who answers, who takes writes, how fast.
//!
//! A belief is advice for choosing and for hedging, never a fact of correctness: a node that is believed dead wrongly
//! costs a slower way, one that is believed alive wrongly costs a wait. Nodes are pinged; a connection that cannot be
//! made tells it earlier. Reads and new extents go around disks that are much slower than most (`docs/adr/0035`).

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

/// So many pings in a row must fail: a single late one may be our own slowness.
const PINGS_LOST_MAX: u32 = 2;
/// A disk is slow when its reads, or its writes, take so many times what is usual, and this much longer.
const SLOW_TIMES: u32 = 3;
const SLOW_BY: Duration = Duration::from_millis(20);
/// New extents go around a disk for so long after its writes were found to be slow. Then it is one like any other again,
/// which costs the late writes of a second or two where it still is: so seldom that they are not one in a hundred.
const SLOW_FOR: Duration = Duration::from_secs(300);
/// Its writes have to be late for so long: where much is written, the latest ones are those of a few milliseconds.
const LATE_FOR: Duration = Duration::from_secs(1);
/// They do not go around one that is used by more than this less than others, of a thousand: a disk that is always slow would
/// stay empty, and the cluster be full without it.
const BEHIND_MAX_PER_MILLE: u16 = 100;
/// So many reads between two looks ask a slow disk too: after some seconds they show whether it has recovered.
const PROBES: u32 = 2;
/// What a shard takes on its disk beside its own length, at most: pages before and behind it.
const AROUND_SHARD_BYTES: u64 = 16 << 10;
/// A full disk of which its node does not say that it has got room is tried again after so long.
const FULL_FOR: Duration = Duration::from_secs(10);

/// Beliefs. Requests take only the shared lock, which is sharded by thread.
#[derive(Debug, Default)]
pub(crate) struct Health(ShardedLock<Beliefs>, Demand);

/// Hedges that may still be made, so that they stay a small share of the reads.
#[derive(Debug)]
pub(crate) struct Hedges {
    /// In hundredths of a hedge.
    saved: AtomicU64,
}

/// So many hedges are allowed before there is a share to speak of.
const HEDGES_FREE: u64 = 16;
/// No more are saved up: for some seconds, until a disk that answers nothing is found out, and for less than one where all disks
/// are overloaded, however many reads there were before.
const HEDGES_SAVED_MAX: u64 = 5000;

impl Default for Hedges {
    fn default() -> Self {
        Self { saved: AtomicU64::new(HEDGES_FREE * 100) }
    }
}

impl Hedges {
    /// A shard is read: of a hundred reads, `percent` may be hedges.
    pub(crate) fn read(&self, percent: u32) {
        let is_full = |saved: u64| saved >= HEDGES_SAVED_MAX * 100;
        let more = |saved: u64| (!is_full(saved)).then(|| saved + u64::from(percent));
        let _unless_full = self.saved.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
    }

    /// Whether there may be one more; then it is counted.
    pub(crate) fn allow(&self) -> bool {
        let one_less = |saved: u64| saved.checked_sub(100);
        self.saved.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_less).is_ok()
    }
}

#[derive(Debug, Default)]
struct Beliefs {
    nodes: BTreeMap<NodeId, NodeBelief>,
    disks: BTreeMap<DiskId, DiskBelief>,
    /// The devices of the disks that each node serves.
    devices: BTreeMap<NodeId, Vec<(DiskId, u64)>>,
    /// The 95th percentile of the reads of a disk that is like most: of two halves, of the faster one.
    usual_read: Duration,
    /// The disks that have left the write set, as of the last look.
    slow_homes: Arc<BTreeSet<DiskId>>,
}

#[derive(Debug, Default)]
struct NodeBelief {
    pings_lost: u32,
    /// No connection could be made since the last answered ping.
    refused: bool,
    /// It said last that it does not know the cluster map yet.
    is_starting: bool,
    /// When it has last answered.
    answered: Option<Monotonic>,
    /// When the first ping since that answer was sent.
    unanswered_since: Option<Monotonic>,
}

#[derive(Debug, Default)]
struct DiskBelief {
    /// When its node has last said that it has it, and that it is not out of service.
    seen: Option<Monotonic>,
    /// The same, and that it answers.
    answered: Option<Monotonic>,
    /// When its node has last named it.
    named: Option<Monotonic>,
    out: bool,
    opening: bool,
    /// `false` once its node has said so.
    unwritable: bool,
    /// It goes on failing to read.
    fails_reads: bool,
    /// It has refused shards for want of room.
    full: Option<Full>,
    /// How much is used of it, of a thousand; nothing is, until its node has said.
    used_per_mille: u16,
    /// What its node has said last.
    free_bytes: Option<u64>,
    /// What its shards take.
    shard_bytes: u64,
    /// So many bytes a second may come to it for which no client waits; 0: as many as it takes.
    move_bytes_per_second: u64,
    /// What clients leave to moves, where that is not all.
    move_per_mille: Option<u32>,
    /// Groups of which a slot moves to it and has to wait.
    waiting_groups: Vec<PgId>,
    /// Its reads take much longer than those of the others: they go around it.
    is_slow: bool,
    /// So many more reads may ask it all the same, until the next look.
    probes_left: u32,
    /// Since it was last found to be slow.
    reads: Samples,
    /// The 95th percentile of its reads, as it was when there were last enough of them.
    read_p95: Option<Duration>,
    /// Those that it has acknowledged.
    writes: Samples,
    write_pace: WritePace,
}

/// Whether the writes of a disk take much longer than those of others.
#[derive(Debug, Default)]
struct WritePace {
    /// Since it was last judged. One that was given up counts for as long as it was waited for.
    latest: Samples,
    /// As it was when there were last enough of them.
    median: Option<Duration>,
    /// Half of them are late, as at each look since then at which there were any. When the first of those was sent.
    late_since: Option<Monotonic>,
    /// There were enough of them, too.
    is_late: bool,
    /// It is slow, and new extents go around it.
    slow_until: Option<Monotonic>,
}

/// Of a disk that has refused shards for want of room.
#[derive(Debug)]
struct Full {
    /// The length of the shortest of them: there may be room for shorter ones.
    from_bytes: u64,
    /// When its node has first answered after that, and what was free then.
    since: Option<(Monotonic, u64)>,
}

impl WritePace {
    /// How long its writes take. Of a slow disk nothing new is learned: what still comes to it are long extents, and these take
    /// longer everywhere. When its time is over it is one like any other, of which nothing is known.
    fn look(&mut self, now: Monotonic) -> Option<Duration> {
        match self.slow_until {
            None => self.median = self.latest.percentile(50).or(self.median),
            Some(until) if now < until => self.latest = Samples::default(),
            Some(_) => *self = Self::default(),
        }
        self.median
    }

    /// Half of the writes have to be late: a disk that hesitates now and then is no reason to do without it. And that for a while,
    /// which begins with the first of them. Where none comes, nothing is known: they may be under way, and later than ever.
    fn judge(&mut self, usual: Duration, now: Monotonic) {
        if self.slow_until.is_some() {
            if self.median.unwrap_or_default() <= usual {
                // the others have become as slow, maybe by what it would have got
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

impl DiskBelief {
    /// A look at how fast it reads. It may be probed again until the next one.
    fn look_at_reads(&mut self) -> Option<Duration> {
        self.probes_left = PROBES;
        self.read_p95 = self.reads.percentile(95).or(self.read_p95);
        self.read_p95
    }

    /// Its node says what is free, if it has measured that: a full disk is written to again when it has got room for what it
    /// has refused. What was free before was no use for that, whatever it is.
    fn look_at_room(&mut self, free_bytes: Option<u64>, now: Monotonic) {
        self.free_bytes = free_bytes;
        let still = |mut full: Full| {
            let free = free_bytes?;
            let (since, free_then) = *full.since.get_or_insert((now, free));
            let has_got_room = free >= free_then.saturating_add(full.from_bytes);
            (!has_got_room && now - since < FULL_FOR).then_some(full)
        };
        self.full = self.full.take().and_then(still);
    }

    /// Whether it has refused a shard of this length, or a shorter one, for want of room.
    fn refuses(&self, shard_bytes: u64) -> bool {
        self.full.as_ref().is_some_and(|full| shard_bytes >= full.from_bytes)
    }
}

impl Health {
    fn with<T>(&self, look: impl FnOnce(&Beliefs) -> T) -> T {
        look(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn update<T>(&self, change: impl FnOnce(&mut Beliefs) -> T) -> T {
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
        self.with(|beliefs| used.filter(|&(node, disk)| !beliefs.is_healthy(node, disk)).collect())
    }

    /// Healthy disks count as online while they are not pinged, so that idle time is not mistaken for an outage.
    pub(crate) fn presume_online(&self, map: &ClusterMap, now: Monotonic) {
        self.update(|beliefs| {
            for disk in map.disks.values() {
                if beliefs.is_healthy(disk.node, disk.id) {
                    beliefs.disks.entry(disk.id).or_default().answered = Some(now);
                }
            }
        });
    }

    /// Whether a shard on `disk` may be asked for.
    pub(crate) fn is_readable(&self, map: &ClusterMap, disk: DiskId) -> bool {
        self.demand().set();
        let Some(known) = map.disks.get(&disk) else {
            return false;
        };
        known.state.is_read() && self.with(|beliefs| beliefs.may_have(known.node, disk))
    }

    /// Whether a new shard of this length may be sent to `disk`.
    pub(crate) fn is_writable(&self, map: &ClusterMap, disk: DiskId, shard_bytes: u64) -> bool {
        self.demand().set();
        let Some(known) = map.disks.get(&disk) else {
            return false;
        };
        let takes = |disk: &DiskBelief| !disk.unwritable && !disk.refuses(shard_bytes);
        known.state.is_written()
            && self.with(|beliefs| {
                beliefs.may_have(known.node, disk) && beliefs.disks.get(&disk).is_none_or(takes)
            })
    }

    /// Whether the node of a disk has just been started: until it knows the cluster map it refuses all shards.
    pub(crate) fn is_starting(&self, map: &ClusterMap, disk: DiskId) -> bool {
        let node = map.disks.get(&disk).map(|disk| disk.node);
        self.with(|beliefs| {
            let belief = node.and_then(|node| beliefs.nodes.get(&node));
            belief.is_some_and(|belief| belief.is_starting)
        })
    }

    /// Whether `disk` has no room for a shard of this length, by what it or its node has said last.
    pub(crate) fn lacks_room(&self, disk: DiskId, shard_bytes: u64) -> bool {
        let wanted = shard_bytes.saturating_add(AROUND_SHARD_BYTES);
        let lacks = |disk: &DiskBelief| {
            disk.refuses(shard_bytes) || disk.free_bytes.is_some_and(|free| free < wanted)
        };
        self.with(|beliefs| beliefs.disks.get(&disk).is_some_and(lacks))
    }

    /// How much of a disk is free, of a thousand. Never 0: what it has no room for is told by [`Self::is_writable`].
    pub(crate) fn free_per_mille(&self, disk: DiskId) -> u16 {
        self.with(|beliefs| {
            beliefs.disks.get(&disk).map_or(1000, |disk| 1000 - disk.used_per_mille)
        })
    }

    /// What the shards of a disk take, as its node has said last.
    pub(crate) fn shard_bytes(&self, disk: DiskId) -> u64 {
        self.with(|beliefs| beliefs.disks.get(&disk).map_or(0, |disk| disk.shard_bytes))
    }

    /// How many bytes a second may come to a disk for which no client waits, as its node has said last; 0: any number.
    pub(crate) fn move_bytes_per_second(&self, disk: DiskId) -> u64 {
        self.with(|beliefs| beliefs.disks.get(&disk).map_or(0, |disk| disk.move_bytes_per_second))
    }

    /// What the clients of a disk leave to moves, as its node has said last; `None`: all.
    pub(crate) fn move_per_mille(&self, disk: DiskId) -> Option<u32> {
        self.with(|beliefs| beliefs.disks.get(&disk)?.move_per_mille)
    }

    /// Whether a slot of a group moves to a disk and has to wait, as its node has said last.
    pub(crate) fn has_to_wait(&self, group: PgId, disk: DiskId) -> bool {
        self.with(|beliefs| {
            beliefs.disks.get(&disk).is_some_and(|disk| disk.waiting_groups.contains(&group))
        })
    }

    /// No connection to the node could be made: nothing is tried there until a ping is answered.
    pub(crate) fn refused(&self, node: NodeId) {
        self.update(|beliefs| beliefs.nodes.entry(node).or_default().refused = true);
    }

    /// The disk has refused a shard of this length for want of room: it gets none that is as long until it has got some.
    pub(crate) fn filled(&self, disk: DiskId, shard_bytes: u64) {
        self.update(|beliefs| {
            let disk = beliefs.disks.entry(disk).or_default();
            if !disk.refuses(shard_bytes) {
                disk.full = Some(Full { from_bytes: shard_bytes, since: None });
            }
        });
    }

    /// The disk takes no writes, until a ping says otherwise.
    pub(crate) fn unwritable(&self, disk: DiskId) {
        self.update(|beliefs| beliefs.disks.entry(disk).or_default().unwritable = true);
    }

    /// Adds samples to a disk. Only the first call for a disk takes the exclusive lock.
    fn sample(&self, disk: DiskId, add: impl Fn(&DiskBelief)) {
        if self.with(|beliefs| beliefs.disks.get(&disk).map(&add)).is_none() {
            self.update(|beliefs| add(beliefs.disks.entry(disk).or_default()));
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

    /// A shard was not acknowledged for so long, and is not waited for any more.
    pub(crate) fn write_given_up(&self, disk: DiskId, waited: Duration) {
        self.update(|beliefs| {
            beliefs.disks.entry(disk).or_default().write_pace.latest.add(waited);
        });
    }

    /// The disks that have left the write set: new extents go around them where they can.
    pub(crate) fn slow_homes(&self) -> Arc<BTreeSet<DiskId>> {
        self.with(|beliefs| beliefs.slow_homes.clone())
    }

    /// The 95th percentile of reads of a disk that is like most.
    pub(crate) fn usual_read_p95(&self) -> Duration {
        self.with(|beliefs| beliefs.usual_read)
    }

    /// Whether a disk reads much slower than the others.
    pub(crate) fn is_slow(&self, disk: DiskId) -> bool {
        self.with(|beliefs| beliefs.disks.get(&disk).is_some_and(|disk| disk.is_slow))
    }

    /// Whether a read that does without a slow disk may ask it too. Then it is counted.
    pub(crate) fn may_probe(&self, disk: DiskId) -> bool {
        self.update(|beliefs| {
            let disk = beliefs.disks.entry(disk).or_default();
            let may = disk.probes_left > 0;
            disk.probes_left = disk.probes_left.saturating_sub(1);
            may
        })
    }

    /// Forgets dead and removed disks: how fast they were says nothing of what is usual now.
    pub(crate) fn forget_lost(&self, map: &ClusterMap) {
        let is_lost =
            |disk: &DiskId| map.disks.get(disk).is_some_and(|known| !known.state.is_read());
        self.update(|beliefs| beliefs.disks.retain(|disk, _| !is_lost(disk)));
    }

    /// Compares the disks with each other. Those that are slow count as well: else the next ones would be slow compared with
    /// the rest, and so on. So it is never more than half of them.
    pub(crate) fn compare_reads(&self) {
        self.update(|beliefs| {
            let mut all: Vec<Duration> =
                beliefs.disks.values_mut().filter_map(DiskBelief::look_at_reads).collect();
            all.sort_unstable();
            let Some(&usual) = all.get(all.len().saturating_sub(1) / 2) else {
                return;
            };
            beliefs.usual_read = usual;
            let late = late_from(usual);
            for disk in beliefs.disks.values_mut() {
                disk.is_slow = disk.read_p95.is_some_and(|its| its > late);
                if disk.is_slow && disk.reads.are_enough() {
                    // only what is seen from here on can show that it has recovered
                    disk.reads = Samples::default();
                }
            }
        });
    }

    /// Who leaves the write set, and who is in it again.
    pub(crate) fn compare_writes(&self, now: Monotonic) {
        let (before, slow) = self.update(|beliefs| {
            let slow = Arc::new(beliefs.find_slow_homes(now));
            (std::mem::replace(&mut beliefs.slow_homes, slow.clone()), slow)
        });
        for disk in slow.difference(&before) {
            tracing::warn!(%disk, "disk writes are slow; new extents avoid this disk");
        }
        let count = u32::try_from(slow.len()).unwrap_or(u32::MAX);
        metrics::gauge!("ashlar_client_slow_homes").set(f64::from(count));
    }

    /// A percentile of the time that a disk takes to acknowledge a shard, if enough were seen.
    pub(crate) fn write_latency(&self, disk: DiskId, percent: usize) -> Option<Duration> {
        self.with(|beliefs| beliefs.disks.get(&disk)?.writes.percentile(percent))
    }

    /// The nodes that have left a ping unanswered for longer than `timeout`. They may not count as down yet.
    pub(crate) fn silent_nodes(&self, now: Monotonic, timeout: Duration) -> BTreeSet<NodeId> {
        let is_silent =
            |node: &NodeBelief| node.unanswered_since.is_some_and(|sent| sent + timeout < now);
        self.with(|beliefs| {
            beliefs.nodes.iter().filter(|(_, node)| is_silent(node)).map(|(&id, _)| id).collect()
        })
    }

    pub(crate) fn pings_sent(&self, nodes: &[&Node], now: Monotonic) {
        self.update(|beliefs| {
            for node in nodes {
                beliefs.nodes.entry(node.id).or_default().unanswered_since.get_or_insert(now);
            }
        });
    }

    /// Whether the node of a disk has said that it serves it.
    pub(crate) fn is_served(&self, disk: DiskId) -> bool {
        self.with(|beliefs| {
            beliefs.disks.get(&disk).is_some_and(|disk| disk.seen.is_some() && !disk.out)
        })
    }

    /// Whether the node of a disk says that it takes writes and should get some: it does not fail to read them. `None`: it says
    /// nothing now.
    pub(crate) fn takes_writes(&self, map: &ClusterMap, disk: DiskId) -> Option<bool> {
        self.demand().set();
        let node = map.disks.get(&disk)?.node;
        self.with(|beliefs| {
            let belief =
                beliefs.disks.get(&disk).filter(|disk| disk.seen.is_some() && !disk.out)?;
            let takes = !belief.unwritable && !belief.fails_reads;
            beliefs.may_have(node, disk).then_some(takes)
        })
    }

    /// When the node of a disk has last said that it has it.
    pub(crate) fn seen(&self, disk: DiskId) -> Option<Monotonic> {
        self.demand().set();
        self.with(|beliefs| beliefs.disks.get(&disk)?.seen)
    }

    /// When a disk has last answered its node, as that says.
    pub(crate) fn answered(&self, disk: DiskId) -> Option<Monotonic> {
        self.with(|beliefs| beliefs.disks.get(&disk)?.answered)
    }

    /// A disk that is out of service loses its device: the next device may get the same number.
    pub(crate) fn devices(&self) -> Devices {
        self.with(|beliefs| beliefs.devices.values().flatten().copied().collect())
    }

    pub(crate) fn has_failed(&self, node: NodeId, disk: DiskId) -> bool {
        self.demand().set();
        self.with(|beliefs| {
            let is_out = beliefs.disks.get(&disk).is_some_and(|disk| disk.out && !disk.opening);
            beliefs.is_up(node) && (is_out || !beliefs.may_have(node, disk))
        })
    }

    pub(crate) fn note_devices(&self, node: NodeId, devices: Vec<(DiskId, u64)>) {
        self.update(|beliefs| beliefs.devices.insert(node, devices));
    }

    pub(crate) fn pinged(&self, node: NodeId, answer: Option<PingReply>, now: Monotonic) {
        self.update(|beliefs| {
            let was_up = beliefs.is_up(node);
            let belief = beliefs.nodes.entry(node).or_default();
            let Some(answer) = answer else {
                belief.pings_lost = belief.pings_lost.saturating_add(1);
                return;
            };
            let (is_starting, answered) = (answer.map_epoch == 0, Some(now));
            *belief = NodeBelief { is_starting, answered, ..NodeBelief::default() };
            for status in answer.disks {
                let Ok(id) = <[u8; 16]>::try_from(&status.disk[..]) else {
                    continue;
                };
                let disk = beliefs.disks.entry(DiskId(u128::from_be_bytes(id))).or_default();
                disk.named = Some(now);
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
                // one that is out has not been measured
                let free_bytes = (status.capacity_bytes > 0).then_some(status.free_bytes);
                disk.look_at_room(free_bytes, now);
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
                    // what was waited for while its node was away says nothing of how fast it is
                    disk.write_pace = WritePace::default();
                }
            }
        });
    }
}

/// Never all of it: that a disk is full is for its node to say, by refusing.
fn used_per_mille(capacity: u64, free: u64) -> u16 {
    let used = u128::from(capacity.saturating_sub(free)) * 1000 / u128::from(capacity.max(1));
    u16::try_from(used).unwrap_or(999).min(999)
}

/// Where requests usually take so long, those that take longer than this are slow.
fn late_from(usual: Duration) -> Duration {
    usual * SLOW_TIMES + SLOW_BY
}

impl Beliefs {
    /// The disks whose writes are slow, but for those that have too little of what is stored. It is never more than a quarter of
    /// all: what more of them are like is what this cluster is like, and the others could not bear the load alone.
    fn find_slow_homes(&mut self, now: Monotonic) -> BTreeSet<DiskId> {
        let mut medians: Vec<Duration> =
            self.disks.values_mut().filter_map(|disk| disk.write_pace.look(now)).collect();
        medians.sort_unstable();
        let slowest_usual = medians.len().saturating_sub(1 + medians.len() / 4);
        // as long as nothing is usual no disk is slow yet, but some may be late already
        let usual = medians.get(slowest_usual).copied().unwrap_or_default();
        let mut used: Vec<u16> = self.disks.values().map(|disk| disk.used_per_mille).collect();
        used.sort_unstable();
        let usually_used = used.get(used.len() / 2).copied().unwrap_or_default();
        let mut slow = BTreeSet::new();
        for (&id, disk) in &mut self.disks {
            disk.write_pace.judge(usual, now);
            let is_behind = disk.used_per_mille + BEHIND_MAX_PER_MILLE < usually_used;
            if disk.write_pace.slow_until.is_some() && !is_behind {
                slow.insert(id);
            }
        }
        slow
    }

    fn is_healthy(&self, node: NodeId, disk: DiskId) -> bool {
        let responds = |node: &NodeBelief| node.pings_lost == 0 && !node.is_starting;
        let works = |disk: &DiskBelief| {
            let answers = disk.answered.is_some() && disk.answered >= disk.named && !disk.out;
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

    /// Whether a node is up, and has not left out a disk when it last answered: one whose directory it does not know any more.
    fn may_have(&self, node: NodeId, disk: DiskId) -> bool {
        let answered = self.nodes.get(&node).and_then(|node| node.answered);
        let named = self.disks.get(&disk).and_then(|disk| disk.named);
        self.is_up(node) && named >= answered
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
        let is_up = || health.with(|beliefs| beliefs.is_up(node));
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
        assert!(!health.lacks_room(disk, 1), "nothing is known of it yet");
        says(1 << 30, 1 << 20);
        assert!(!health.lacks_room(disk, 1 << 19) && health.lacks_room(disk, 1 << 20));
        health.filled(disk, 1000);
        assert!(health.lacks_room(disk, 1000) && !health.lacks_room(disk, 999));
        says(0, 0);
        assert!(!health.lacks_room(disk, 1000), "one that is out says nothing of its room");
    }

    #[test]
    fn a_full_disk_is_left_alone_until_it_has_got_room() {
        let (health, node, disk) = (Health::default(), NodeId(1), DiskId(7));
        let full_from = || {
            health.with(|beliefs| beliefs.disks[&disk].full.as_ref().map(|full| full.from_bytes))
        };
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

    /// D1: each extent of its groups would be acknowledged without it, until it is declared dead.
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

    /// L1: its node names it for as long as it runs, and so nobody could ever give up what only this disk could bring back.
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

    /// Where all disks fail so, or there is no other, nobody could write any more.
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

    /// So many disks, each of which was read often enough, and took so many milliseconds.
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

    /// The slow homes of so many disks, to each of which was written often enough, and which took so many milliseconds.
    fn write_and_compare(health: &Health, ms: &[u64], seconds: u64) -> Vec<u128> {
        for (disk, &ms) in (0..).map(DiskId).zip(ms) {
            for _ in 0..SAMPLES_MIN {
                health.write_took(disk, Duration::from_millis(ms));
            }
        }
        compare(health, seconds)
    }

    /// The same, after they were written to for a second.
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

    /// Some writes of the time before it may still be waiting to be judged.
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

    /// Short ones go around it, and long ones take longer on any disk.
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

    /// Its node answers pings, and says what is free.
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
