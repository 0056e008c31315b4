//! Archives the ranges that this node leads, in common rounds, and reports how far behind they are.
//!
//! A tick visits only the active ranges: those that changed, or whose copies are not all current.

use super::clearance::Clearance;
use super::link::Link;
use super::peers::Peers;
use super::progress::LedRange;
use super::rotation::next_in_rotation;
use super::sender::Sender;
use ashlar_host::{Monotonic, Readiness};
use ashlar_meta::MetaNode;
use ashlar_placement::Devices;
use ashlar_types::{ClusterMap, DiskId, Epoch, RangeId, SCALE_VERSIONS, bug};
use futures::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};

const TICK: Duration = Duration::from_millis(500);
/// A round starts when an entry of any range has waited this long.
const ROUND_DELAY: Duration = Duration::from_secs(2);
/// Entries of this size are sent without waiting for a round.
const BATCH_BYTES: usize = 1 << 20;
const BASES_AT_ONCE: usize = 4;
const COMPACT_EVERY: Duration = Duration::from_secs(5);

type Tasks<'a> = FuturesUnordered<Abortable<BoxFuture<'a, ()>>>;

struct Writer<'a> {
    peers: &'a Peers,
    meta: &'a MetaNode,
    bases: &'a Semaphore,
    clearance: &'a Clearance,
    tasks: Tasks<'a>,
    ranges: BTreeMap<RangeId, RangeTasks>,
    links: BTreeMap<DiskId, (Arc<Link>, Task)>,
    /// The map epoch and devices from which the disks of all ranges were chosen.
    planned_from: Option<(Epoch, Devices)>,
    next_round: Option<Monotonic>,
    size_checks: SizeChecks,
}

struct RangeTasks {
    led: Arc<LedRange>,
    senders: BTreeMap<DiskId, Task>,
    _clearance: Task,
}

/// Decides which ranges compare the size of their copies with their own.
#[derive(Default)]
struct SizeChecks {
    due: Monotonic,
    changed: BTreeSet<RangeId>,
    last_idle: Option<RangeId>,
}

/// Aborts its task when dropped.
struct Task(AbortHandle);

/// Runs until it is dropped.
pub(super) async fn run(peers: Arc<Peers>, meta: Arc<MetaNode>, readiness: Readiness) {
    let (bases, clearance) = (Semaphore::new(BASES_AT_ONCE), Clearance::default());
    let changes = meta.changes();
    let mut writer = Writer {
        peers: &peers,
        meta: &meta,
        bases: &bases,
        clearance: &clearance,
        tasks: FuturesUnordered::new(),
        ranges: BTreeMap::new(),
        links: BTreeMap::new(),
        planned_from: None,
        next_round: None,
        size_checks: SizeChecks::default(),
    };
    loop {
        if peers.client.map().wide.is_some() {
            writer.tick(changes.take());
        }
        writer.report(&readiness);
        let mut tick = peers.host.clock.tick(TICK);
        loop {
            tokio::select! {
                biased;
                () = &mut tick => break,
                Some(_) = writer.tasks.next() => {}
            }
        }
    }
}

impl Writer<'_> {
    fn tick(&mut self, mut active: BTreeSet<RangeId>) {
        let peers = self.peers;
        let (map, devices, now) =
            (peers.client.map(), peers.client.devices(), peers.host.clock.now());
        active.append(&mut peers.active.lock());
        let inputs = Some((map.epoch, devices.clone()));
        if self.planned_from != inputs {
            self.planned_from = inputs;
            active.extend(self.ranges.keys());
        }
        let is_round = self.next_round.take_if(|due| *due <= now).is_some();
        for range in active {
            self.check_version(range);
            self.follow_leadership(range);
            let is_settled = self.update(range, &map, &devices, is_round);
            // A leader that cannot be read yet is tried again.
            if !is_settled.unwrap_or_else(|| !self.meta.leads(range)) {
                peers.active.lock().insert(range);
            }
            self.assign_senders(range);
        }
        // This map and the link's task hold one reference each, and senders hold the others.
        self.links.retain(|_, (link, _)| Arc::strong_count(link) > 2);
        let disks = self.links.keys().filter_map(|disk| map.disks.get(disk));
        let nodes: BTreeSet<_> = disks.map(|disk| disk.node).collect();
        peers.linked_nodes.store(nodes.len(), Ordering::Relaxed);
        self.size_checks.prompt(peers, now);
    }

    /// A replica is raised only after every node supports the version.
    fn check_version(&self, range: RangeId) {
        let needed =
            if range == RangeId::ROOT { SCALE_VERSIONS.root } else { SCALE_VERSIONS.ranges };
        if self.meta.apply_version(range) >= Some(needed) {
            self.peers.uses_batches.store(true, Ordering::Relaxed);
        }
    }

    fn follow_leadership(&mut self, range: RangeId) {
        if self.ranges.get(&range).is_some_and(|known| known.led.source.applied().is_some()) {
            return;
        }
        self.ranges.remove(&range);
        self.peers.led.lock().remove(&range);
        if self.meta.leads(range)
            && let Some(source) = self.meta.archive_source(range)
        {
            let (progress, check_size) = (watch::Sender::default(), Notify::new());
            let led = Arc::new(LedRange { source, progress, check_size });
            let task =
                Task::start(&self.tasks, self.clearance.run(self.peers, led.clone()).boxed());
            self.peers.led.lock().insert(range, led.clone());
            self.ranges
                .insert(range, RangeTasks { led, senders: BTreeMap::new(), _clearance: task });
        }
    }

    /// Returns whether the range needs no further ticks, or `None` if it is not being archived.
    fn update(
        &mut self,
        range: RangeId,
        map: &ClusterMap,
        devices: &Devices,
        is_round: bool,
    ) -> Option<bool> {
        let (led, now) = (&self.ranges.get(&range)?.led, self.peers.host.clock.now());
        let Some(applied) = led.source.applied() else { return Some(false) };
        led.progress.send_modify(|progress| {
            progress.plan(map, devices, range, now);
            progress.observe(applied, now);
            led.source.release(progress.delivered().unwrap_or(0));
            if is_round || led.source.buffered_bytes() >= BATCH_BYTES {
                progress.requested = progress.requested.max(applied);
            }
        });
        self.size_checks.changed.insert(range);
        let progress = led.progress.borrow();
        if progress.requested < applied && self.next_round.is_none() {
            let delay = if bug!("archive-lags") { 15 * ROUND_DELAY } else { ROUND_DELAY };
            self.next_round = Some(now + delay);
        }
        Some(progress.is_settled(applied))
    }

    /// Keeps one sender for each planned copy.
    fn assign_senders(&mut self, range: RangeId) {
        let Some(RangeTasks { led, senders, .. }) = self.ranges.get_mut(&range) else { return };
        let (peers, tasks) = (self.peers, &self.tasks);
        let mut disks: Vec<DiskId> = led.progress.borrow().copies.keys().copied().collect();
        senders.retain(|disk, _| disks.contains(disk));
        disks.retain(|disk| !senders.contains_key(disk));
        for disk in disks {
            let (link, _) = self.links.entry(disk).or_insert_with(|| {
                let link = Arc::new(Link::new(disk));
                (link.clone(), Task::start(tasks, async move { link.run(peers).await }.boxed()))
            });
            let sender = Sender::new(peers, led.clone(), self.bases, link.clone());
            senders.insert(disk, Task::start(tasks, sender.run().boxed()));
        }
    }

    fn report(&self, readiness: &Readiness) {
        let now = self.peers.host.clock.now();
        let (mut oldest, mut problems) = (Duration::ZERO, Vec::new());
        for range in self.peers.active.lock().iter() {
            let Some(known) = self.ranges.get(range) else { continue };
            let progress = known.led.progress.borrow();
            oldest = oldest.max(progress.age(now));
            problems.extend(
                progress
                    .problem(now)
                    .map(|problem| (progress.age(now), format!("{range} {problem}"))),
            );
        }
        metrics::gauge!("ashlar_metadata_archive_age_seconds").set(oldest.as_secs_f64());
        let remark = problems.iter().max().map(|(_, worst)| match problems.len() {
            1 => worst.clone(),
            count => format!("{worst}; {count} ranges are affected"),
        });
        readiness.remark("metadata archive", remark);
    }
}

impl SizeChecks {
    /// Includes a few idle ranges, because the estimate of a range falls only with its next snapshot.
    fn prompt(&mut self, peers: &Peers, now: Monotonic) {
        if now < self.due {
            return;
        }
        self.due = now + COMPACT_EVERY;
        let (led, changed) = (peers.led.lock(), std::mem::take(&mut self.changed));
        let idle = next_in_rotation(&led, &mut self.last_idle);
        for range in changed.iter().filter_map(|range| led.get(range)).chain(&idle) {
            range.check_size.notify_waiters();
        }
    }
}

impl Task {
    fn start<'a>(tasks: &Tasks<'a>, work: BoxFuture<'a, ()>) -> Self {
        let (work, handle) = abortable(work);
        tasks.push(work);
        Self(handle)
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}
