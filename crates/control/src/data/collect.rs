//! Garbage collection: frees the space of overwritten, deleted and abandoned data (D3).
//!
//! The leader of a range processes the range's garbage queue in rounds:
//! 1. read the head of the queue and the range's generation;
//! 2. wait until every read that is open on any gateway has ended or pinned its extents (later
//!    reads cannot see the queued extents);
//! 3. wait until the range's archive no longer references these extents;
//! 4. for each extent that was freed up to that generation and is neither pinned nor held, request
//!    its disks to delete its shards; each data node confirms the request with the range (D2);
//! 5. once all of its disks have confirmed, remove the extent from the queue.
//!
//! Every step is safe to repeat, delay, or run on two nodes at once. An extent stays queued while
//! one of its disks is unreachable, so a returning node leaks no shards. An unreachable gateway is
//! awaited for at most [`SILENT_MAX`]. Its open reads may then fail, but never return other data
//! (C5), because extent ids are not reused (D8).

use crate::archive::Archive;
use crate::worker::leading::Leading;
use crate::worker::range_scope::{LedRange, PerRange, RangeWorker};
use crate::worker::runner::{Next, Schedule};
use crate::worker::work::Work;
use anyhow::Result;
use ashlar_client::{Client, GarbagePage, GatewayReads};
use ashlar_host::{Host, Monotonic};
use ashlar_types::holds::{HeldGarbage, HoldKind, Holds};
use ashlar_types::{
    COLLECT_SHARDS_MAX, Cause, ClusterMap, CollectOutcome, DiskId, Extent, ExtentId, Generation,
    Job, KeyPoint, NodeId, RangeDescriptor, RangeId, RangeQuery, Role, ShardName, Slot, WorkKind,
    bug,
};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The interval between rounds. It doubles up to [`ROUND_EVERY_MAX`] while garbage has to wait.
const ROUND_EVERY: Duration = Duration::from_secs(1);
const ROUND_EVERY_MAX: Duration = Duration::from_secs(60);
/// A round with garbage calls every gateway, so rounds are further apart in a large cluster.
const REST_PER_GATEWAY: Duration = Duration::from_millis(100);
/// The interval at which the gateways' open reads are polled.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A gateway that has been unreachable for this long is no longer awaited.
const SILENT_MAX: Duration = Duration::from_secs(600);
/// An unresponsive data node is skipped for this long, or until the next round. Otherwise every
/// page would wait for its timeout and delay the extents that have no shard on it.
const PASSED_OVER_FOR: Duration = Duration::from_secs(5);
/// The page size, and so the most extents that one log entry removes from a queue.
const PAGE_EXTENTS: u32 = 500;
/// The worker's name in the list of jobs.
const NAME: &str = "collect";

/// Processes the garbage queues of the ranges that this node leads.
pub(crate) struct Collector {
    host: Host,
    client: Client,
    work: Work,
    archive: Option<Archive>,
    silent: Silences,
    /// The data nodes that this round skips, and until when.
    away: BTreeMap<NodeId, Monotonic>,
    /// The extents that open reads need in this round.
    pinned: BTreeSet<ExtentId>,
    /// The garbage that remains after this round.
    job: Job,
    /// Whether some of that has to wait.
    is_waiting: bool,
    /// The gateways that this round has called.
    gateways: u32,
    /// The backlogs of ranges whose garbage is all held or paused. They are not read until they or the holds change, or the
    /// pause ends.
    held: BTreeMap<RangeId, Job>,
    holds: Holds,
    have_holds_changed: bool,
    /// A round has left garbage because of a pause, whose end has not been seen yet.
    was_paused: bool,
}

/// For each unresponsive gateway, the times of its first and latest failed request.
#[derive(Debug, Default)]
struct Silences(BTreeMap<NodeId, (Monotonic, Monotonic)>);

impl Silences {
    /// Records a failed request, and returns whether the gateway is no longer awaited. Gateways are
    /// polled only while there is garbage, so a failure long ago does not count.
    fn is_over(&mut self, gateway: NodeId, now: Monotonic) -> bool {
        let (since, asked) = self.0.entry(gateway).or_insert((now, now));
        if now - *asked >= SILENT_MAX {
            *since = now;
        }
        *asked = now;
        now - *since >= SILENT_MAX
    }

    fn has_answered(&mut self, gateway: NodeId) {
        self.0.remove(&gateway);
    }
}

/// A non-empty queue, and the generation up to which this round collects it.
pub(crate) struct Queue {
    at: KeyPoint,
    upto: Generation,
    held: HeldGarbage,
    /// Set once reads and the archive permit deletion. Without it the queue is only counted.
    map: Option<Arc<ClusterMap>>,
}

/// The work that a round has left in a queue.
enum Left {
    /// Nothing, or extents that the next round may collect.
    Ready,
    /// Extents that wait for a disk, a hold or the archive.
    Waiting,
    /// Nothing but extents under a hold or a pause.
    OnlyHeld,
}

/// A gateway whose reads are waited for.
struct Awaited {
    node: NodeId,
    address: String,
    /// Its first reply, if any. Reads numbered below that reply's `next` are awaited.
    mark: Option<GatewayReads>,
}

impl Awaited {
    /// Whether none of the reads that were open at its mark is open any more.
    fn is_over(&mut self, now: GatewayReads) -> bool {
        let mark = *self.mark.get_or_insert(now);
        now.incarnation != mark.incarnation || now.numbers.oldest >= mark.numbers.next
    }
}

impl RangeWorker for Collector {
    type Backlog = GarbagePage;
    type Task = Queue;
    const NAME: &'static str = NAME;
    const QUEUE: Option<RangeQuery> = Some(RangeQuery::Collectable { after: None, limit: 1 });
    const ON_CHANGE: bool = true;

    fn schedule(&self) -> Schedule {
        Schedule::every(ROUND_EVERY).with_backoff(ROUND_EVERY_MAX)
    }

    async fn begin(&mut self, _: &Leading) {
        if !self.held.is_empty()
            && let Ok(holds) = self.client.holds().await
        {
            self.note_holds(&holds);
        }
    }

    fn inputs_changed(&mut self) -> bool {
        let has_resumed = self.was_paused && !self.work.is_paused(WorkKind::Garbage, None);
        self.was_paused &= !has_resumed;
        std::mem::take(&mut self.have_holds_changed) || has_resumed
    }

    fn forget(&mut self, range: RangeId) {
        self.held.remove(&range);
    }

    async fn survey(&self, range: LedRange<'_>) -> Result<GarbagePage> {
        Ok(self.client.garbage(range.start(), None, 1).await?)
    }

    async fn plan(&mut self, heads: PerRange<GarbagePage>) -> Result<PerRange<Queue>> {
        (self.job, self.is_waiting, self.gateways) = (Job::new(self.job.cause), false, 0);
        for (range, _) in &heads {
            self.held.remove(&range.id);
        }
        let mut queues = self.queues(heads).await?;
        if queues.is_empty() || self.work.is_paused(WorkKind::Garbage, None) {
            self.was_paused |= !queues.is_empty();
            return Ok(queues);
        }
        // Read after the queues: a gateway that joins later cannot find references to their
        // extents.
        let map = self.client.confirmed_map().await?;
        if !bug!("garbage-without-grace") {
            self.wait_for_reads(&map).await;
        }
        self.away.clear();
        let delays = join_all(queues.iter().map(|(range, _)| self.archive_delay(range.id))).await;
        for ((_, queue), delay) in queues.iter_mut().zip(delays) {
            match delay {
                Some(reason) => self.job.held_up = Some(reason),
                None => queue.map = Some(Arc::clone(&map)),
            }
        }
        Ok(queues)
    }

    async fn run(&mut self, range: LedRange<'_>, queue: Queue) -> Result<()> {
        let empty = Job::new(self.job.cause);
        let others = std::mem::replace(&mut self.job, empty);
        let left = match &queue.map {
            Some(map) => self.work_off(range, &queue, map).await,
            None if self.was_paused => self.count(range).await.map(|()| Left::OnlyHeld),
            None => self.count(range).await.map(|()| Left::Waiting),
        };
        let own = std::mem::replace(&mut self.job, others);
        if matches!(left, Ok(Left::OnlyHeld)) {
            self.held.insert(range.descriptor.id, own);
        } else {
            self.job.join(own);
            range.revisit_after(Duration::ZERO);
        }
        self.is_waiting |= matches!(left?, Left::Waiting);
        Ok(())
    }

    fn finish(&mut self, outcome: Result<()>) -> Result<Next> {
        let mut job = self.job.clone();
        self.held.values().for_each(|held| job.join(held.clone()));
        self.work.show(NAME, (job.left > 0).then_some(job).into_iter().collect());
        if self.is_waiting || !self.held.is_empty() || outcome.is_err() {
            return Ok(Next::Backoff);
        }
        Ok(Next::After((REST_PER_GATEWAY * self.gateways).clamp(ROUND_EVERY, ROUND_EVERY_MAX)))
    }
}

impl Collector {
    pub(crate) fn new(host: Host, client: Client, work: Work, archive: Option<Archive>) -> Self {
        let (silent, away, pinned, held, holds) = Default::default();
        let job = Job::new(Cause::of(WorkKind::Garbage));
        Self {
            host,
            client,
            work,
            archive,
            silent,
            away,
            pinned,
            job,
            is_waiting: false,
            gateways: 0,
            held,
            holds,
            have_holds_changed: false,
            was_paused: false,
        }
    }

    fn note_holds(&mut self, holds: &Holds) {
        self.have_holds_changed |= *holds != self.holds && !self.held.is_empty();
        self.holds.clone_from(holds);
    }

    /// Why the range's queued garbage must stay for its archive, if it must.
    async fn archive_delay(&self, range: RangeId) -> Option<String> {
        let reason = self.archive.as_ref()?.allow_collection(range).await.err()?;
        (!bug!("collected-before-archived"))
            .then(|| format!("waiting for the metadata archive: {reason}"))
    }

    async fn count(&mut self, range: LedRange<'_>) -> Result<()> {
        let mut after = None;
        loop {
            range.check()?;
            let page = self.client.garbage(range.start(), after, PAGE_EXTENTS).await?;
            after = page.extents.last().map(|(extent, _)| extent.id);
            page.extents
                .iter()
                .for_each(|(extent, _)| self.job.add_left(extent.stored_length(), None));
            if !page.more {
                return Ok(());
            }
        }
    }

    /// The queues that are not empty.
    async fn queues(&mut self, mut heads: PerRange<GarbagePage>) -> Result<PerRange<Queue>> {
        heads.retain(|(_, head)| !head.extents.is_empty());
        if heads.is_empty() {
            return Ok(Vec::new());
        }
        // Read after the generations: a backup that starts later cannot need extents freed up to
        // them.
        let mut holds = self.client.holds().await?;
        self.note_holds(&holds);
        if bug!("collector-ignores-backup-holds") {
            holds.release(|hold| hold.kind != HoldKind::Recovery);
        }
        if bug!("collector-ignores-recovery-holds") {
            holds.release(|hold| hold.kind == HoldKind::Recovery);
        }
        let queue = |(range, head): (RangeDescriptor, GarbagePage)| {
            let (at, held) = (range.interval.start.clone(), holds.garbage(&range.interval));
            (range, Queue { at, upto: head.generation, held, map: None })
        };
        Ok(heads.into_iter().map(queue).collect())
    }

    /// Waits until every read that began before this call has ended, or has its extents in `self.pinned`.
    async fn wait_for_reads(&mut self, map: &ClusterMap) {
        self.pinned.clear();
        let gateways = map.nodes.values().filter(|node| node.roles.contains(&Role::Gateway));
        let mut awaited: Vec<Awaited> = gateways
            .map(|node| Awaited { node: node.id, address: node.address.clone(), mark: None })
            .collect();
        self.gateways = u32::try_from(awaited.len()).unwrap_or(u32::MAX);
        if awaited.len() > 1 && bug!("grace-of-one-gateway") {
            awaited.truncate(1);
        }
        loop {
            let asked = awaited.iter().map(|gateway| self.client.pins_of(&gateway.address));
            let answers = join_all(asked).await;
            let now = self.host.clock.now();
            let (silent, pinned) = (&mut self.silent, &mut self.pinned);
            let mut answers = answers.into_iter();
            awaited.retain_mut(|gateway| match answers.next() {
                Some(Ok((reads, pins))) => {
                    silent.has_answered(gateway.node);
                    let is_over = gateway.is_over(reads);
                    if is_over {
                        pinned.extend(pins);
                    }
                    !is_over
                }
                Some(Err(_)) | None => !silent.is_over(gateway.node, now),
            });
            if awaited.is_empty() {
                return;
            }
            self.host.clock.sleep(LOOK_EVERY).await;
            let map = self.client.map();
            awaited.retain_mut(|gateway| match map.nodes.get(&gateway.node) {
                Some(node) => {
                    gateway.address.clone_from(&node.address);
                    true
                }
                None => false,
            });
        }
    }

    async fn work_off(
        &mut self,
        range: LedRange<'_>,
        queue: &Queue,
        map: &ClusterMap,
    ) -> Result<Left> {
        let (mut after, mut all, mut has_free) = (None, true, false);
        loop {
            range.check()?;
            // By id: after a merge, the key leads to a queue to which `upto` and `held` do not apply (D2).
            let answer = range.peek(RangeQuery::Collectable { after, limit: PAGE_EXTENTS }).await?;
            let ashlar_types::RangeAnswer::Garbage { extents, generation, more } = answer else {
                anyhow::bail!("unexpected response to a query of the garbage queue");
            };
            let page = GarbagePage { extents, generation, more };
            after = page.extents.last().map(|(extent, _)| extent.id);
            let (held, free): (Vec<_>, Vec<_>) = page
                .extents
                .iter()
                .partition(|(extent, freed)| queue.held.contains(extent.id, *freed));
            has_free |= !free.is_empty();
            let freed = free
                .into_iter()
                .filter(|(_, freed)| *freed <= queue.upto || bug!("garbage-of-behind-the-grace"));
            let (pinned, freed): (Vec<&Extent>, Vec<&Extent>) = freed
                .map(|(extent, _)| extent)
                .partition(|extent| self.pinned.contains(&extent.id));
            let gone = self.delete(queue, map, &freed).await;
            let gone = self.of_same_groups(map, &freed, gone).await?;
            all &= gone.len() == freed.len() && held.is_empty();
            let left = page.extents.iter().filter(|(extent, _)| !gone.contains(&extent.id));
            left.for_each(|(extent, _)| self.job.add_left(extent.stored_length(), None));
            if gone.len() < freed.len() {
                self.job.held_up =
                    Some("a disk is unreachable, or its shards are being moved".to_owned());
            } else if !held.is_empty() {
                self.job.held_up = Some(
                    "retained for a backup or recovery (see the holds in `ashlar status`)"
                        .to_owned(),
                );
            } else if !pinned.is_empty() {
                self.job.held_up = Some("a download is still reading a deleted object".to_owned());
            }
            if !gone.is_empty() {
                let count = gone.len() as u64;
                self.client.collected(&queue.at, gone).await?;
                metrics::counter!("ashlar_gc_extents_total").increment(count);
                tracing::debug!(range = %range.descriptor.id, extents = count, "collected garbage");
            }
            if !page.more {
                return Ok(match (all, has_free) {
                    (true, _) => Left::Ready,
                    (false, true) => Left::Waiting,
                    (false, false) => Left::OnlyHeld,
                });
            }
        }
    }

    /// Keeps the extents of `gone` whose group has not changed since `map`. A move that began
    /// meanwhile may have copied a shard before its deletion, so such extents wait for the next
    /// round.
    async fn of_same_groups(
        &self,
        map: &ClusterMap,
        freed: &[&Extent],
        gone: Vec<ExtentId>,
    ) -> Result<Vec<ExtentId>> {
        if gone.is_empty() || bug!("gone-although-it-moved") {
            return Ok(gone);
        }
        let now = self.client.confirmed_map().await?;
        let epoch = |map: &ClusterMap, extent: &Extent| map.groups.get(&extent.pg).map(|g| g.epoch);
        let is_same = |extent: &&&Extent| epoch(map, extent) == epoch(&now, extent);
        let same: BTreeSet<ExtentId> =
            freed.iter().filter(is_same).map(|extent| extent.id).collect();
        Ok(gone.into_iter().filter(|id| same.contains(id)).collect())
    }

    /// Deletes the shards of `freed`, and returns the extents that are gone from all their disks.
    async fn delete(
        &mut self,
        queue: &Queue,
        map: &ClusterMap,
        freed: &[&Extent],
    ) -> Vec<ExtentId> {
        let mut left: BTreeSet<ExtentId> = BTreeSet::new();
        let (mut at_homes, mut at_targets) = (ShardsByNode::new(), ShardsByNode::new());
        for extent in freed {
            if map.is_struck_off(extent.pg) {
                // The group was removed as empty while this extent was still queued.
                continue;
            }
            let Some(group) = map.groups.get(&extent.pg) else {
                tracing::warn!(extent = %extent.id, pg = %extent.pg,
                    "cannot collect an extent: its placement group is not in the cluster map");
                left.insert(extent.id);
                continue;
            };
            if group.homes.iter().any(|home| !map.is_read(*home)) {
                // The dead disk may return with its shard before the slot is rebuilt.
                left.insert(extent.id);
            }
            let homes = extent.profile.slots().zip(group.homes.iter().copied());
            note(&mut at_homes, map, extent.id, homes);
            let target = group.moving.filter(|_| !bug!("collected-at-homes-alone"));
            note(&mut at_targets, map, extent.id, target);
        }
        left.extend(self.ask_all(queue, at_homes).await);
        // Move destinations go last, and discard any copy that is in progress. If they went first,
        // they could still copy the shard from its source afterwards.
        left.extend(self.ask_all(queue, at_targets).await);
        freed.iter().map(|extent| extent.id).filter(|id| !left.contains(id)).collect()
    }

    /// Sends the deletions to all nodes, and returns the extents that may still have shards.
    async fn ask_all(&mut self, queue: &Queue, mut shards: ShardsByNode) -> Vec<ExtentId> {
        let mut left = pass_over(&mut shards, &self.away, self.host.clock.now());
        if !left.is_empty() && bug!("passed-over-is-gone") {
            left.clear();
        }
        let chunks = shards.iter().flat_map(|(&node, shards)| {
            shards.chunks(COLLECT_SHARDS_MAX).map(move |chunk| (node, chunk))
        });
        let chunks: Vec<(NodeId, &[ShardName])> = chunks.collect();
        let asked = chunks.iter().map(|&(node, chunk)| self.ask(node, &queue.at, chunk));
        let answers = join_all(asked).await;
        for ((node, chunk), answer) in chunks.into_iter().zip(answers) {
            if let Some(its) = answer {
                left.extend(its);
            } else {
                left.extend(chunk.iter().map(|shard| shard.extent));
                self.away.insert(node, self.host.clock.now() + PASSED_OVER_FOR);
            }
        }
        left
    }

    /// Returns the extents that may still have shards on `node`, or `None` if the request failed.
    async fn ask(
        &self,
        node: NodeId,
        at: &KeyPoint,
        shards: &[ShardName],
    ) -> Option<Vec<ExtentId>> {
        match self.client.collect_shards(node, at, shards.to_vec()).await {
            Ok(ends) => {
                let left = shards.iter().zip(ends).filter(|(_, end)| *end != CollectOutcome::Gone);
                Some(left.map(|(shard, _)| shard.extent).collect())
            }
            Err(_) if bug!("silence-is-gone") => Some(Vec::new()),
            Err(reason) => {
                tracing::debug!(%node, reason, "garbage collection failed on a data node");
                None
            }
        }
    }
}

/// Removes the shards of skipped nodes from `shards`, and returns their extents.
fn pass_over(
    shards: &mut ShardsByNode,
    away: &BTreeMap<NodeId, Monotonic>,
    now: Monotonic,
) -> Vec<ExtentId> {
    let mut passed_over = Vec::new();
    shards.retain(|node, shards| {
        let is_away = away.get(node).is_some_and(|until| now < *until);
        if is_away {
            passed_over.extend(shards.iter().map(|shard| shard.extent));
        }
        !is_away
    });
    passed_over
}

type ShardsByNode = BTreeMap<NodeId, Vec<ShardName>>;

/// Adds an extent's shards to the lists of the nodes that have them. Dead disks are left out.
fn note(
    shards: &mut ShardsByNode,
    map: &ClusterMap,
    extent: ExtentId,
    places: impl IntoIterator<Item = (Slot, DiskId)>,
) {
    for (slot, disk) in places {
        if let Some(home) = map.disks.get(&disk).filter(|disk| disk.state.is_read()) {
            shards.entry(home.node).or_default().push(ShardName { disk, extent, slot });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_client::OpenReadNumbers;
    use ashlar_types::SessionId;

    fn reads(incarnation: u64, oldest: u64, next: u64) -> GatewayReads {
        GatewayReads { incarnation, numbers: OpenReadNumbers { oldest, next } }
    }

    fn awaited() -> Awaited {
        Awaited { node: NodeId(1), address: String::new(), mark: None }
    }

    #[test]
    fn a_gateway_is_waited_for_until_its_reads_of_then_are_over() {
        let mut gateway = awaited();
        assert!(!gateway.is_over(reads(1, 3, 7)), "3 to 6 may be open");
        assert!(!gateway.is_over(reads(1, 6, 9)), "6 is open");
        assert!(gateway.is_over(reads(1, 7, 9)), "what is open began later");
        assert!(awaited().is_over(reads(1, 7, 7)), "nothing is open");
    }

    /// C5: after one long outage, a single late reply days later must not break the gateway's
    /// reads.
    #[test]
    fn a_gateway_that_was_silent_long_ago_is_waited_for_like_any_other() {
        let (mut silent, at) = (Silences::default(), |s| Monotonic(Duration::from_secs(s)));
        let mut is_over = |gateway, second| silent.is_over(NodeId(gateway), at(second));
        assert!((0..600).step_by(60).all(|second| !is_over(1, second)));
        assert!(is_over(1, 600) && is_over(1, 660), "it has not answered for ten minutes");
        assert!(!is_over(2, 660), "another one");
        assert!(!is_over(1, 90_000), "nobody has asked it for a day");
        assert!((90_060..90_600).step_by(60).all(|second| !is_over(1, second)));
        assert!(is_over(1, 90_600));
        silent.has_answered(NodeId(1));
        assert!(!silent.is_over(NodeId(1), at(90_660)));
    }

    /// D3: waiting for the node on every page would delay freeing space by hours.
    #[test]
    fn d3_a_data_node_that_does_not_answer_is_passed_over_for_a_while() {
        let name = |counter| {
            let extent = ExtentId { session: SessionId(1), counter };
            ShardName { disk: DiskId(1), extent, slot: Slot(0) }
        };
        let (down, up) = (NodeId(1), NodeId(2));
        let shards = || ShardsByNode::from([(down, vec![name(1)]), (up, vec![name(1), name(2)])]);
        let at = |s| Monotonic(Duration::from_secs(s));
        let away = BTreeMap::from([(down, at(10))]);
        let mut asked = shards();
        assert_eq!(pass_over(&mut asked, &away, at(9)), [name(1).extent], "it stays in the queue");
        assert_eq!(asked.into_keys().collect::<Vec<_>>(), [up]);
        let mut asked = shards();
        assert_eq!(pass_over(&mut asked, &away, at(10)), []);
        assert_eq!(asked, shards());
    }

    #[test]
    fn a_gateway_that_has_booted_again_has_none_of_its_reads() {
        let mut gateway = awaited();
        assert!(!gateway.is_over(reads(1, 3, 7)));
        assert!(gateway.is_over(reads(2, 0, 5)));
    }
}
