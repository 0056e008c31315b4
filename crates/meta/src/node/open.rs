//! Opens a node's log and key-value store, and the replicas stored in them.

use super::free_space::DiskSpace;
use super::inner::Inner;
use super::read_timer::ReadTimer;
use super::restart::pause_after;
use super::shutdown::shut;
use crate::backup::unfinished_mark;
use crate::codec::{Origin, log_id_bytes, read_log_id, read_vote};
use crate::config::{Beginning, Formation, MetaConfig};
use crate::error::MetaError;
use crate::group::Group;
use crate::group::replicas::{Replicas, Waiting};
use crate::group::roster::Roster;
use crate::identity::boots::{Boot, Boots};
use crate::identity::restore_generation::RestoreGeneration;
use crate::membership::directory::Directory;
use crate::network::{Addresses, Peers, Sender};
use crate::raft::{LogId, library_config};
use crate::replica::corruption::Corruption;
use crate::replica::creation::{
    Created, Creation, CreationQueue, Creations, FoundingList, parents_first, split_off_since,
};
use crate::replica::machine::{Machine, Raft, State, forget_rows, read_applied, write_first};
use crate::replica::range_state::recount;
use crate::replica::resync::{Damaged, Removal};
use crate::storage::log::{LogStore, has_had};
use crate::storage::snapshot::{SnapshotError, Snapshots, Turns, remove_unfinished};
use ashlar_catalog::{MapError, OrderedMap};
use ashlar_host::{Host, Shutdown, TaskKind};
use ashlar_map::{Engine, StallTimer};
use ashlar_types::{ClusterId, RangeDescriptor, RangeId, bug};
use ashlar_wal::{GroupHealth, Record, Wal, WalConfig};
use ashlar_wire::Dialer;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

/// The file that marks the store as synced and closed, so that it is trustworthy with any engine.
pub(super) const CLEAN_MARK: &str = "map.clean";
/// One interrupted opening may be due to a kill. Two in a row suggest a file that crashes the
/// engine.
const OPENINGS_MAX: usize = 2;

/// A node's stores, before its groups run.
pub(super) struct Opening {
    host: Host,
    pub(super) config: MetaConfig,
    /// The reserve before it was fitted to the disk.
    reserve_bytes_max: u64,
    wal: Wal,
    pub(super) creation_queue: Arc<CreationQueue>,
    pub(super) corruption: Arc<Corruption>,
    pub(super) stall_timer: Arc<StallTimer>,
    pub(super) read_timer: Arc<ReadTimer>,
    turns: Turns,
}

/// The replicas of a node while they are opened.
#[derive(Default)]
struct Opened {
    groups: BTreeMap<RangeId, Arc<Group>>,
    waiting: BTreeMap<RangeId, Waiting>,
    damaged: BTreeMap<RangeId, Damaged>,
}

/// The replicas found or bootstrapped at startup.
pub(super) struct Founded {
    stored: Vec<Created>,
    /// The initial ranges that were bootstrapped here but are missing from the WAL.
    lost: Vec<RangeDescriptor>,
}

impl Opening {
    pub(super) fn open(
        host: Host,
        mut config: MetaConfig,
        creation_queue: Arc<CreationQueue>,
    ) -> Result<Self, MetaError> {
        if host.disk.exists(&unfinished_mark(&config.dir)) {
            return Err(MetaError::HalfRestored(config.dir));
        }
        let snapshots = config.dir.join("snapshots");
        host.disk
            .create_dir_all(&snapshots)
            .map_err(|error| MetaError::Directory(snapshots, error))?;
        let reserve_bytes_max = config.reserve_bytes;
        if let Ok(usage) = host.disk.usage(&config.dir) {
            config.fit_to_disk(usage.total_bytes);
        }
        let wal = WalConfig {
            file_bytes: config.wal_file_bytes,
            ..WalConfig::new(config.dir.join("wal"))
        };
        let wal = Wal::open(&host, wal)?;
        let corruption = Arc::new(Corruption::new(&host, config.dir.join("map")));
        let stall_timer = StallTimer::new(host.clock.clone());
        let read_timer = ReadTimer::new(host.clock.clone());
        Ok(Self {
            host: Host { tasks: read_timer.watch_jobs(host.tasks.clone()), ..host },
            config,
            reserve_bytes_max,
            wal,
            creation_queue,
            corruption,
            stall_timer,
            read_timer,
            turns: Turns::default(),
        })
    }

    fn creations(&self, cluster: ClusterId) -> Creations {
        Creations { cluster, node: self.config.node, creation_queue: self.creation_queue.clone() }
    }

    /// Lists the stored replicas. On a node that has never bootstrapped, durably creates those of
    /// `formation` first.
    pub(super) async fn found(&self, formation: Option<&Formation>) -> Result<Founded, MetaError> {
        let mut stored = self.stored()?;
        let lacking =
            formation.map(|formation| FoundingList::lacking(formation, self.config.node, &stored));
        if lacking.as_ref().is_none_or(FoundingList::is_empty) {
            return Ok(Founded { stored, lost: Vec::new() });
        }
        let mark = founded_mark(&self.config.dir);
        // A crash may have interrupted the bootstrap. The root is created last, so it proves
        // completion.
        let has_root = stored.iter().any(|created| created.range() == RangeId::ROOT);
        if self.host.disk.exists(&mark) || has_root {
            self.mark_founded(&mark)?;
            let mut lost = lacking.map_or_else(Vec::new, FoundingList::into_lost);
            // A replica that left normally has a `Dropped` record.
            lost.retain(|range| !self.wal.state(range.id).dropped);
            return Ok(Founded { stored, lost });
        }
        for creation in lacking.into_iter().flat_map(FoundingList::creations) {
            stored.push(creation.write(&self.wal).await?);
        }
        // Mark the node before any replica runs, so that one that has voted is never bootstrapped
        // again.
        self.mark_founded(&mark)?;
        Ok(Founded { stored, lost: Vec::new() })
    }

    fn mark_founded(&self, mark: &std::path::Path) -> Result<(), MetaError> {
        if self.host.disk.exists(mark) {
            return Ok(());
        }
        let marked = self.host.disk.replace(mark, b"");
        marked.map_err(|error| MetaError::Directory(mark.to_owned(), error))
    }

    pub(super) fn stored(&self) -> Result<Vec<Created>, MetaError> {
        let mut stored = Vec::new();
        for group in self.wal.groups() {
            let created = Created::stored(&self.wal, group);
            stored.extend(created.map_err(|why| MetaError::Stored(group, why.to_string()))?);
        }
        Ok(stored)
    }

    pub(super) fn check_cluster(
        &self,
        founded: &Founded,
        beginning: &Beginning,
    ) -> Result<ClusterId, MetaError> {
        let wanted = beginning.cluster();
        match founded.stored.first().map(Created::cluster) {
            Some(found) if found != wanted => Err(MetaError::OtherCluster { found, wanted }),
            _ => Ok(wanted),
        }
    }

    pub(super) async fn start_groups(
        self,
        dialer: Dialer,
        addresses: Addresses,
        cluster: ClusterId,
        founded: Founded,
    ) -> Result<Arc<Inner>, MetaError> {
        let Founded { stored, lost } = founded;
        let exists = |name: &str| self.host.disk.exists(&self.config.dir.join(name));
        let has_crashed = exists("map") && !exists(CLEAN_MARK);
        let map = self.open_map(&stored)?;
        self.log_rebuild(&*map, &stored, has_crashed);
        let map = self.corruption.watch(self.stall_timer.watch(self.read_timer.watch(map)));
        let config = &self.config;
        let own = Boot { incarnation: config.incarnation, nonce: self.host.random.next_u64() };
        let boots = Arc::new(Boots::load(self.wal.clone(), config.node.0, own));
        let sender = Sender {
            host: self.host.clone(),
            dialer,
            addresses,
            life: Arc::new(RestoreGeneration::load(self.wal.clone(), cluster)),
            node: config.node,
            boots: boots.clone(),
            heartbeats: Arc::default(),
            call_limits: Arc::default(),
            append_timeout: config.timing.election_min,
        };
        // One listing serves all ranges.
        if let Err(error) =
            remove_unfinished(&*self.host.disk, &config.dir.join("snapshots"), "range-")
        {
            tracing::warn!(%error, "cannot remove unfinished snapshots; the next start retries");
        }
        let mut here = Opened::default();
        for descriptor in lost {
            let lost =
                "the replica's log is missing, although the range was bootstrapped on this node";
            here.damaged.insert(descriptor.id, Damaged::lost(descriptor, lost));
        }
        for created in parents_first(stored) {
            let range = created.range();
            if self.wal.state(range).health == GroupHealth::Corrupt
                && !bug!("damaged-replica-votes")
            {
                let corrupt = "the synced part of the replica's log is damaged";
                here.damaged.insert(range, Damaged::stored(&created, corrupt));
                continue;
            }
            if let Some(why) = self.distrusted(range) {
                here.damaged.insert(range, Damaged::stored(&created, why));
                continue;
            }
            match self.open_replica(&map, &sender, &created, &mut here).await {
                Ok(()) => {}
                // These errors would affect every group.
                Err(error @ (MetaError::Settings(_) | MetaError::OldRelease(..))) => {
                    futures::future::join_all(here.groups.values().map(|group| shut(group))).await;
                    return Err(error);
                }
                Err(MetaError::DamagedSnapshot(why)) => {
                    here.damaged.insert(range, Damaged::stored(&created, why));
                }
                Err(error @ MetaError::NoBeginning(_)) => {
                    here.damaged.insert(range, Damaged::stored(&created, error.to_string()));
                }
                // The snapshot may be intact, so retry later.
                Err(error) => {
                    let until = self.host.clock.now() + pause_after(1);
                    let unread = Damaged::unread(&created, error.to_string(), 1, until);
                    here.damaged.insert(range, unread);
                }
            }
        }
        let Opened { groups, waiting, damaged } = here;
        Ok(Arc::new(Inner {
            host: self.host.clone(),
            point_reads: super::point_reads::PointReads::new(),
            node: config.node,
            cluster,
            boots,
            sender,
            snapshot_log_bytes: config.snapshot_log_bytes,
            journal: super::journal::Journal::default(),
            room: DiskSpace::new(config.dir.clone(), config.reserve_bytes, self.reserve_bytes_max),
            map: Mutex::new(Some(map)),
            wal: self.wal.clone(),
            dir: config.dir.clone(),
            directory: Directory::default(),
            roster: Arc::new(Roster::new(groups.keys().copied().collect())),
            complete_at: Mutex::default(),
            leader_sessions: Mutex::default(),
            uncompared: Mutex::default(),
            opening: Arc::new(self),
            replicas: Arc::new(Replicas::new(groups, waiting, damaged)),
            opening_due: tokio::sync::Mutex::default(),
            reading_again: tokio::sync::Mutex::default(),
            archive_bytes: Arc::default(),
            released_keys: Mutex::default(),
            read_ranges: Mutex::default(),
            stops: Mutex::default(),
            distrusted: AtomicU64::new(0),
            outgrown: OnceLock::new(),
            outgrowing: Shutdown::default(),
            stopping: Shutdown::default(),
            closed: Shutdown::default(),
        }))
    }

    /// Starts a replica or queues it to wait. Its local parent must have been handled first.
    async fn open_replica(
        &self,
        map: &Arc<dyn OrderedMap>,
        sender: &Sender,
        created: &Created,
        here: &mut Opened,
    ) -> Result<(), MetaError> {
        let state = Arc::new(self.open_state_at_start(map, created.descriptor())?);
        let parent = created.origin().map(|origin| origin.parent);
        let runs = |id: RangeId| here.groups.get(&id).map(|group| group.state.clone());
        let waits = |id: RangeId| here.waiting.get(&id).map(|parent| parent.state.clone());
        if let Some(parent) = parent.and_then(|id| runs(id).or_else(|| waits(id))) {
            parent.adopt(&state);
        }
        let is_lost = parent.is_some_and(|id| here.damaged.contains_key(&id));
        let (range, waiting) = (created.range(), Waiting::new(created.clone(), state));
        if is_lost || !self.may_open(created.origin(), runs) {
            here.waiting.insert(range, waiting);
            return Ok(());
        }
        let runs = |id: RangeId| here.groups.contains_key(&id);
        match self.start_group(sender, created, waiting.state.clone(), &runs).await {
            Ok(group) => drop(here.groups.insert(range, group)),
            Err(
                error @ (MetaError::Settings(_)
                | MetaError::NoBeginning(_)
                | MetaError::DamagedSnapshot(_)
                | MetaError::OldRelease(..)),
            ) => return Err(error),
            // The disk may be full or failing temporarily, so retry later.
            Err(error) => {
                tracing::error!(%range, %error, "cannot open the range on this node; will retry");
                here.waiting.insert(range, waiting);
            }
        }
        Ok(())
    }

    /// Whether a range's parent is past the split or absent from this node, so that the two cannot
    /// overlap. `runs` returns the state of a running range.
    pub(super) fn may_open(
        &self,
        origin: Option<&Origin>,
        runs: impl Fn(RangeId) -> Option<Arc<State>>,
    ) -> bool {
        let Some(Origin { parent, split, .. }) = origin else { return true };
        match runs(*parent) {
            Some(state) => {
                let applied = state.applied().ok().flatten();
                applied.is_some_and(|applied| applied.index >= split.index)
            }
            None => self.wal.state(*parent).created.is_none(),
        }
    }

    /// Deletes the rows of the descendants of a range that restarts from nothing, because it will
    /// replay writes to their keys. They wait, and are rebuilt from their own snapshots and logs.
    ///
    /// A running descendant keeps its rows: this range then left the node and returns with a
    /// snapshot from after the split. So does a stopped one awaiting a restart, whose snapshot may
    /// predate a split whose other side is running (R5).
    fn forget_descendants(
        &self,
        map: &dyn OrderedMap,
        began: &Created,
        runs: &(dyn Fn(RangeId) -> bool + Sync),
    ) -> Result<(), MetaError> {
        let waits = |child: &&Created| !runs(child.range());
        for child in split_off_since(self.stored()?, began).iter().filter(waits) {
            let forgotten = forget_rows(map, child.descriptor());
            forgotten.map_err(|error| MetaError::Group(began.range(), error.to_string()))?;
        }
        Ok(())
    }

    pub(super) fn start_group<'a>(
        &'a self,
        sender: &'a Sender,
        created: &'a Created,
        state: Arc<State>,
        runs: &'a (dyn Fn(RangeId) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Arc<Group>, MetaError>> {
        Box::pin(async move {
            let range = created.range();
            let refused = |why: String| MetaError::Group(range, why);
            let stored = self.wal.state(range);
            if stored.installing.is_some() {
                state.forget_applied().map_err(|error| refused(error.to_string()))?;
            }
            let applied = state.applied().map_err(|error| refused(error.to_string()))?;
            if state.newest().is_some_and(|file| !file.is_verified && applied < file.contents.last)
            {
                // It is about to be installed.
                let state = state.clone();
                let verified = self.host.tasks.run_blocking(move || state.verify_snapshot()).await;
                verified.map_err(|error| unusable(&error))?;
            }
            if applied.is_none() {
                self.forget_descendants(&*state.map, created, runs)?;
            }
            self.commit_known_splits(range, applied).await?;
            self.check_beginning(created, &state)?;
            let library = library_config(range.to_string(), self.config.timing)
                .map_err(MetaError::Settings)?;
            let clock = self.host.clock.clone();
            let log = LogStore::new(self.wal.clone(), range, created.first(), clock);
            let creations = self.creations(created.cluster());
            let machine = Machine::new(state.clone(), creations, created.reinitialised_at());
            let machine = machine.map_err(|error| unopened(&state, &error))?;
            let peers = Peers::new(sender.clone(), range);
            let read_quorum = peers.read_quorum.clone();
            let raft = Raft::build(self.config.node.0, library, peers, log, machine).await;
            // Building the group installs the stored snapshot and applies the committed log.
            let raft = raft.map_err(|error| unopened(&state, &error))?;
            read_quorum.follow_membership(&raft);
            let lease = self.config.lease_reads.then_some(self.config.timing.election_max);
            let past = (stored.health, created.reinitialised_at());
            let group = Group::start(&self.host, raft, state, past, lease);
            group.raft.run();
            if created.first().is_some() && group.state.newest().is_none() {
                let replica = Arc::downgrade(&group.state);
                let writing = Box::pin(write_first(replica, group.closed.clone()));
                let _writing =
                    self.host.tasks.spawn(TaskKind::Background("first snapshot"), writing);
            }
            Ok(group)
        })
    }

    /// Raises the range's recorded commit index to the last split that its local children prove was
    /// applied. The log records a commit only with the next entry, so after losing the store the
    /// range could fall back before the split. If the child has since ended and the leader has only
    /// a snapshot with its keys, each would wait for the other (L1).
    async fn commit_known_splits(
        &self,
        range: RangeId,
        applied: Option<LogId>,
    ) -> Result<(), MetaError> {
        let known = self.wal.state(range);
        if applied.map(|id| id.index) >= known.last.map(|(index, _)| index) {
            return Ok(());
        }
        let stored = self.stored()?;
        let origins = stored.iter().filter_map(Created::origin);
        let parted = origins.filter(|origin| origin.parent == range).map(|origin| origin.split);
        let Some(last) = parted.max() else { return Ok(()) };
        let noted = known.committed.and_then(|id| read_log_id(id).ok());
        // A reinitialised replica may not have that entry yet.
        if noted < Some(last) && has_had(&self.wal, range, last) {
            self.wal.submit_durable(range, Record::Committed(log_id_bytes(last))).await?;
        }
        Ok(())
    }

    /// Checks that the state from which the log continues exists. A child needs its inherited state
    /// or a later snapshot, and a vote no older than the split. A purged log needs a snapshot;
    /// without one, the replica was being removed when the node stopped.
    fn check_beginning(&self, created: &Created, state: &State) -> Result<(), MetaError> {
        let range = created.range();
        let refused = |why: String| MetaError::Group(range, why);
        let stored = self.wal.state(range);
        let purged = stored.purged.and_then(|(_, id)| read_log_id(id).ok());
        let Some(first) = purged.max(created.first()) else { return Ok(()) };
        if !state.reaches(first).map_err(|error| refused(error.to_string()))? {
            return Err(MetaError::NoBeginning(range));
        }
        let Some(first) = created.first() else { return Ok(()) };
        let vote = stored.vote.and_then(|bytes| read_vote(bytes).ok());
        if vote.is_none_or(|vote| vote.leader_id.term < first.leader_id.term) {
            return Err(refused(
                "its stored vote is older than the split that created it".to_owned(),
            ));
        }
        Ok(())
    }

    pub(super) fn open_state(
        &self,
        map: &Arc<dyn OrderedMap>,
        descriptor: &RangeDescriptor,
    ) -> Result<State, MetaError> {
        let range = descriptor.id;
        let snapshots = self.snapshots(range);
        let opened = State::open(
            &self.host,
            map.clone(),
            descriptor.clone(),
            snapshots,
            self.wal.clone(),
            self.config.versions,
        );
        opened.map_err(|error| unusable(&error))
    }

    /// As `open_state`, but leaves a large snapshot to `verification` if the store already has its rows.
    fn open_state_at_start(
        &self,
        map: &Arc<dyn OrderedMap>,
        descriptor: &RangeDescriptor,
    ) -> Result<State, MetaError> {
        let snapshots = self.snapshots(descriptor.id);
        let applied = read_applied(&*map.view(), descriptor.id).ok().and_then(|(last, _)| last);
        let newest = snapshots.newest_at_start(applied).map_err(|error| unusable(&error))?;
        let (map, first, wal) = (map.clone(), descriptor.clone(), self.wal.clone());
        Ok(State::new(&self.host, map, first, snapshots, wal, self.config.versions, newest))
    }

    /// The file that marks a replica as diverged and gives the reason. It keeps the replica offline
    /// across restarts, until it is reinitialised.
    fn diverged_mark(&self, range: RangeId) -> PathBuf {
        self.config.dir.join(format!("distrusted-{}", range.0))
    }

    pub(super) fn distrusted(&self, range: RangeId) -> Option<String> {
        let mark = self.diverged_mark(range);
        if !self.host.disk.exists(&mark) {
            return None;
        }
        let unread = "the replica is marked as diverged; the recorded reason is unreadable";
        let why = self.host.disk.read(&mark).map(|why| String::from_utf8_lossy(&why).into_owned());
        Some(why.unwrap_or_else(|_| unread.to_owned()))
    }

    pub(super) fn distrust(&self, range: RangeId, why: &str) -> Result<(), MetaError> {
        let mark = self.diverged_mark(range);
        let marked = self.host.disk.replace(&mark, why.as_bytes());
        marked.map_err(|error| MetaError::Directory(mark, error))
    }

    /// Removes that mark once the replica is reinitialised or removed.
    pub(super) fn clear_diverged(&self, range: RangeId) -> Result<(), MetaError> {
        let (mark, disk) = (self.diverged_mark(range), &self.host.disk);
        if !disk.exists(&mark) {
            return Ok(());
        }
        let removed = disk.remove_file(&mark).and_then(|()| disk.sync_dir(&self.config.dir));
        removed.map_err(|error| MetaError::Directory(mark, error))
    }

    fn snapshots(&self, range: RangeId) -> Snapshots {
        let directory = self.config.dir.join("snapshots");
        Snapshots::new(self.host.disk.clone(), directory, range.0).among(&self.turns)
    }

    /// Deletes a range's snapshots and rows, but not its log.
    pub(super) fn forget(
        &self,
        map: &dyn OrderedMap,
        descriptor: &RangeDescriptor,
    ) -> Result<(), MetaError> {
        let range = descriptor.id;
        let snapshots = self.snapshots(range).remove_all();
        snapshots.map_err(|error| MetaError::Snapshot(error.to_string()))?;
        let rows = forget_rows(map, descriptor);
        rows.map_err(|error| MetaError::Group(range, error.to_string()))?;
        // Otherwise a crash could leave the store ahead of this log, which would discard the rows
        // of all ranges.
        map.sync().map_err(|error| MetaError::Map(error.to_string()))
    }

    /// Replaces the replica's log with an empty one, in one WAL batch.
    pub(super) async fn drop_log(
        &self,
        cluster: ClusterId,
        removal: Removal,
    ) -> Result<Created, MetaError> {
        let range = removal.descriptor().id;
        let own = self.wal.state(range).vote.and_then(|bytes| read_vote(bytes).ok());
        Ok(Creation::resynced(cluster, removal, own).write(&self.wal).await?)
    }

    /// Opens the store if it can be trusted, and otherwise an empty one to rebuild from snapshots
    /// and logs.
    fn open_map(&self, stored: &[Created]) -> Result<Arc<dyn OrderedMap>, MetaError> {
        let dir = self.config.dir.join("map");
        let mark = self.config.dir.join(CLEAN_MARK);
        let disk = &self.host.disk;
        let at = |error| MetaError::Directory(dir.clone(), error);
        let clean = disk.exists(&mark);
        if clean {
            disk.remove_file(&mark).map_err(at)?;
            disk.sync_dir(&self.config.dir).map_err(at)?;
        }
        let is_left = !clean && self.config.engine.must_be_clean() && disk.exists(&dir);
        let is_discarded = ashlar_map::is_half_discarded(&**disk, &dir);
        if is_discarded {
            self.corruption.check_disk()?;
        }
        let ends_starts = ashlar_map::unended_openings(&**disk, &dir) >= OPENINGS_MAX;
        if is_left || is_discarded || ends_starts {
            match ashlar_map::condemned(&**disk, &dir) {
                Some(why) => {
                    tracing::warn!(
                        why,
                        "the metadata store failed; rebuilding it from snapshots and logs"
                    );
                }
                None if ends_starts => {
                    tracing::warn!(
                        "the node exited twice while opening the metadata store; rebuilding it from snapshots and logs"
                    );
                }
                None => {
                    tracing::info!(
                        "the metadata store was not closed cleanly; rebuilding it from snapshots and logs"
                    );
                }
            }
            ashlar_map::discard(&**disk, &dir).map_err(at)?;
        }
        disk.create_dir_all(&dir).map_err(at)?;
        match self.open_engine(&dir) {
            Ok(map) if self.fits(&*map, stored) && self.is_intact(&*map, stored) => return Ok(map),
            Ok(map) => drop(map),
            Err(error) => tracing::warn!(%error, "cannot open the metadata store"),
        }
        tracing::warn!("rebuilding the metadata store from snapshots and logs");
        ashlar_map::discard(&**disk, &dir).map_err(at)?;
        disk.create_dir_all(&dir).map_err(at)?;
        ashlar_map::open_store(disk.clone(), self.config.engine, &dir)
            .map_err(|error| MetaError::Map(error.to_string()))
    }

    /// Logs that an empty store is being rebuilt, which would otherwise go unnoticed. After a
    /// crash, that is normal for a store that was never flushed.
    fn log_rebuild(&self, map: &dyn OrderedMap, stored: &[Created], has_crashed: bool) {
        let has_begun = |created: &Created| {
            let state = self.wal.state(created.range());
            state.last.is_some() || state.purged.is_some()
        };
        let view = map.view();
        let has_nothing =
            |created: &Created| matches!(read_applied(&*view, created.range()), Ok((None, _)));
        if stored.iter().any(has_begun) && stored.iter().all(has_nothing) {
            if has_crashed {
                tracing::info!(
                    "restoring the metadata store from snapshots and logs after a crash"
                );
            } else {
                tracing::warn!(
                    "the metadata store is empty; recovering its contents from snapshots, logs or peers"
                );
            }
            metrics::counter!("ashlar_raft_rebuilt_maps_total").increment(1);
        }
    }

    fn open_engine(&self, dir: &std::path::Path) -> Result<Arc<dyn OrderedMap>, MapError> {
        let (engine, disk) = (self.config.engine, &*self.host.disk);
        let open = || ashlar_map::open_store(self.host.disk.clone(), engine, dir);
        if engine.reads_files() { ashlar_map::open_noted(disk, dir, open) } else { open() }
    }

    /// sled can drop damaged pages without an error, so its rows are compared with the state hashes.
    fn is_intact(&self, map: &dyn OrderedMap, stored: &[Created]) -> bool {
        let view = map.view();
        let matches_hash = |range| match recount(&*view, range) {
            Ok(Some(found)) => found.told == found.counted,
            Ok(None) => matches!(read_applied(&*view, range), Ok((None, _))),
            Err(_) => false,
        };
        self.config.engine != Engine::Sled || stored.iter().map(Created::range).all(matches_hash)
    }

    /// Whether no range in the store is ahead of its log. Entries beyond the log are not known to
    /// be committed.
    fn fits(&self, map: &dyn OrderedMap, stored: &[Created]) -> bool {
        let view = map.view();
        stored.iter().all(|created| {
            let state = self.wal.state(created.range());
            if state.health == GroupHealth::Corrupt {
                // The replica will be reinitialised, together with its rows.
                return true;
            }
            let purged = state.purged.and_then(|(_, id)| read_log_id(id).ok());
            let before = purged.max(created.first()).map(|id| id.index);
            let last = state.last.map(|(index, _)| index).max(before);
            match read_applied(&*view, created.range()) {
                Ok((applied, _)) => {
                    applied.map(|id| id.index) <= last
                        || (state.health == GroupHealth::Sound && bug!("map-ahead-of-a-sound-log"))
                }
                Err(_) => false,
            }
        })
    }
}

/// The file, outside the metadata directory, that marks the node as bootstrapped. It keeps a node
/// whose directory was wiped from bootstrapping again.
pub fn founded_mark(dir: &std::path::Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(".founded");
    dir.with_file_name(name)
}

fn unusable(error: &SnapshotError) -> MetaError {
    match error {
        SnapshotError::Damaged(..) | SnapshotError::Foreign(..) => {
            MetaError::DamagedSnapshot(error.to_string())
        }
        SnapshotError::Newer(..) | SnapshotError::Disk(..) => {
            MetaError::Snapshot(error.to_string())
        }
    }
}

/// The error for a group that failed to open, distinguishing an unsupported apply version.
fn unopened(state: &State, error: &dyn std::error::Error) -> MetaError {
    match state.outgrown() {
        Some(why) => MetaError::OldRelease(state.range, why.to_owned()),
        None => MetaError::Group(state.range, error.to_string()),
    }
}
