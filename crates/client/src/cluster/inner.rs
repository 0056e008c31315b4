//! The state shared by all handles of a client: the cluster map, the current session and the memory
//! budget. Also contains the calls to the root range, and the background tasks that refresh the map
//! and end old sessions.

use super::busy_disks::BusyDisks;
use super::call::{Attempt, Target, Verb};
use super::deadline::note_progress;
use super::probes::Probes;
use super::topology::{SHARED_FOR, TopologyCache};
use crate::state::bucket_cache::BucketCache;
use crate::state::bucket_list::BucketList;
use crate::state::directory::Directory;
use crate::state::feeds::Feeds;
use crate::state::health::{Health, Hedges};
use crate::state::open_reads::OpenReads;
use crate::state::pool::Pool;
use crate::state::query_limit::QueryLimit;
use crate::state::quota_requests::QuotaRequests;
use crate::state::session::Session;
use crate::state::silence::Silence;
use crate::{ClientConfig, Failure};
use arc_swap::{ArcSwap, ArcSwapOption};
use ashlar_host::{Host, Monotonic, TaskKind, Turns};
use ashlar_placement::Chooser;
use ashlar_types::storage_policy::StoragePolicy;
use ashlar_types::{
    ApplyVersions, BUCKET_PROFILES_APPLY_VERSION, ClusterMap, DiskId, Epoch, NodeId,
    ReplicaDirectory, RootAnswer, RootCommand, RootOp, RootOutcome, RootQuery, RootRefusal,
    SessionId, bug, decode, encode,
};
use ashlar_wire::metadata_stream::MetadataStreams;
use ashlar_wire::{Dialer, Multiplexer};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedSemaphorePermit, Semaphore, oneshot, watch};

type ArchiveFlush = Box<
    dyn Fn(Option<ashlar_types::KeyPoint>) -> BoxFuture<'static, Result<(), String>> + Send + Sync,
>;

/// Memory is given out in pages of this size.
const MEMORY_PAGE_BYTES: u64 = 4096;
/// The fraction (1/n) of the memory budget that is set aside for overtaken shard reads, whose
/// results are no longer needed.
const OVERTAKEN_PART: u32 = 16;
/// Caps that share at 16 MiB. A larger budget is meant for more streams, not for more connections
/// to a hung node.
const OVERTAKEN_PAGES_MAX: u32 = 4096;
/// The fraction (1/n) of the memory budget that the decompressed frames of slow readers can hold.
const FRAMES_PART: u32 = 8;
/// A short read of a compressed extent holds up to 1 MiB, so together they take at most an eighth of the budget again.
const PAGES_PER_SHORT_READ: u32 = 2048;
/// The limit for idle buffers. They need only cover the next streams, not the peak.
const IDLE_BYTES_MAX: u64 = 256 << 20;
/// The minimum cost of a shard read: its connection, with buffers and keys.
const CONNECTION_BYTES: u64 = 64 << 10;
/// The interval between checks for sessions that can be ended.
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(10);
/// How long writes wait for the replacement of an aged session before they go on using it.
const RENEWAL_WAIT: Duration = Duration::from_secs(1);

/// The state shared by all handles of a client.
pub(crate) struct Inner {
    pub(crate) host: Host,
    pub(crate) dialer: Dialer,
    pub(crate) multiplexer: Multiplexer,
    pub(crate) config: ClientConfig,
    pub(crate) map: ArcSwap<ClusterMap>,
    /// The hash rings of `map`.
    pub(crate) chooser: ArcSwap<Chooser>,
    /// The profile of small extents in `map`. Finding it visits every placement group.
    pub(crate) small_profile: ArcSwap<Option<ashlar_types::Profile>>,
    /// The storage policy, and the map epoch at which it was read. The inner pointer changes only with the policy.
    pub(crate) policy: ArcSwap<(Epoch, Arc<StoragePolicy>)>,
    /// See [`crate::Client::set_replication_limit`].
    pub(crate) replication_limit: AtomicU64,
    pub(crate) inline_limits: crate::state::inline_limits::InlineLimits,
    pub(crate) topology: TopologyCache,
    pub(crate) directory: Directory,
    /// When the directory was last loaded. The lock is held during a reload, so that concurrent
    /// callers share it.
    pub(crate) directory_refreshed: AsyncMutex<Option<Monotonic>>,
    /// The replica directory and its state, as a root of an earlier release last sent them.
    pub(crate) replicas: ArcSwapOption<(u128, ReplicaDirectory)>,
    pub(crate) buckets: BucketCache,
    pub(crate) bucket_list: Mutex<BucketList>,
    pub(crate) askers: QuotaRequests,
    pub(crate) feeds: Feeds,
    pub(crate) health: Health,
    pub(crate) busy_disks: BusyDisks,
    /// The next round of pings includes all nodes.
    pub(crate) pings_wanted: AtomicBool,
    /// See [`crate::Client::set_fallback_relay`].
    pub(super) fallback_relay: Mutex<Option<NodeId>>,
    pub(crate) queries: QueryLimit,
    pub(crate) streams: MetadataStreams,
    pub(crate) silence: Silence,
    pub(crate) probes: Arc<Probes>,
    /// A call to the root has timed out, and it has answered no read since. Requests then avoid it where they can.
    pub(crate) root_is_down: AtomicBool,
    pub(crate) hedges: Hedges,
    pub(crate) pool: Arc<Pool>,
    pub(crate) reads: Arc<OpenReads>,
    /// Whether the root's apply version supports bucket profiles. Never reset.
    has_bucket_profiles: AtomicBool,
    /// A lower bound on the apply versions that the cluster uses.
    pub(crate) versions_seen: Mutex<ApplyVersions>,
    pub(crate) majority_clock_ms: AtomicU64,
    /// Set while this node's clock is known to be ahead: a moment, and an upper bound of the median clock at that moment.
    pub(crate) clock_limit: Mutex<Option<(Monotonic, u64)>>,
    map_wanted: Notify,
    pub(crate) map_epoch: watch::Sender<u64>,
    session: AsyncMutex<Option<Arc<Session>>>,
    /// Sessions that accept no new commands. Each is ended once it is unused.
    retired: Mutex<Vec<Arc<Session>>>,
    memory: Arc<Semaphore>,
    memory_pages: u32,
    /// The memory budget for overtaken reads, separate from that of live streams.
    overtaken: Arc<Semaphore>,
    /// Limits the share of `memory` that slow readers hold in decompressed frames.
    frames: Arc<Semaphore>,
    /// Limits the concurrent reads that decompress a frame for a small part of it.
    pub(crate) short_reads: Arc<Semaphore>,
    /// Paces background writes to each disk.
    turns: Turns<DiskId>,
    /// The highest journal revision known to have reached every node.
    pub(crate) acknowledged: tokio::sync::Mutex<u64>,
    /// Set in a node. See [`crate::Client::set_archive_flush`].
    pub(crate) archive_flush: std::sync::OnceLock<ArchiveFlush>,
}

impl Inner {
    pub(crate) fn new(host: Host, dialer: Dialer, config: ClientConfig) -> Arc<Self> {
        let memory_pages = u32::try_from(config.memory_bytes / MEMORY_PAGE_BYTES)
            .unwrap_or(u32::MAX)
            .clamp(1, u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX));
        let overtaken_pages = (memory_pages / OVERTAKEN_PART).min(OVERTAKEN_PAGES_MAX);
        let memory_pages = memory_pages - overtaken_pages;
        Arc::new(Self {
            multiplexer: Multiplexer::new(host.clone(), dialer.clone()),
            map: ArcSwap::default(),
            small_profile: ArcSwap::default(),
            policy: ArcSwap::default(),
            replication_limit: AtomicU64::new(ashlar_types::SMALL_EXTENT_BYTES_MAX),
            inline_limits: Default::default(),
            chooser: ArcSwap::from_pointee(Chooser::new(&ClusterMap::default())),
            topology: TopologyCache::default(),
            directory: Directory::default(),
            directory_refreshed: AsyncMutex::default(),
            replicas: ArcSwapOption::empty(),
            buckets: BucketCache::default(),
            bucket_list: Mutex::default(),
            askers: QuotaRequests::default(),
            feeds: Feeds::default(),
            health: Health::default(),
            busy_disks: BusyDisks::default(),
            pings_wanted: AtomicBool::new(false),
            fallback_relay: Mutex::default(),
            queries: QueryLimit::default(),
            streams: MetadataStreams::new(host.clone(), dialer.clone()),
            silence: Silence::default(),
            probes: Arc::default(),
            root_is_down: AtomicBool::new(false),
            hedges: Hedges::default(),
            pool: Pool::new(config.memory_bytes.min(IDLE_BYTES_MAX)),
            reads: Arc::default(),
            has_bucket_profiles: AtomicBool::new(false),
            acknowledged: tokio::sync::Mutex::default(),
            archive_flush: std::sync::OnceLock::new(),
            versions_seen: Mutex::new(ApplyVersions::FIRST),
            majority_clock_ms: AtomicU64::new(0),
            clock_limit: Mutex::default(),
            map_wanted: Notify::new(),
            map_epoch: watch::Sender::new(0),
            session: AsyncMutex::default(),
            retired: Mutex::default(),
            memory: Arc::new(Semaphore::new(memory_pages as usize)),
            memory_pages,
            overtaken: Arc::new(Semaphore::new(overtaken_pages as usize)),
            frames: Arc::new(Semaphore::new((memory_pages / FRAMES_PART) as usize)),
            short_reads: Arc::new(Semaphore::new(
                (memory_pages / PAGES_PER_SHORT_READ).max(2) as usize
            )),
            turns: Turns::default(),
            host,
            dialer,
            config,
        })
    }

    /// Starts the background tasks. They end when the node stops or the last handle is dropped.
    pub(crate) fn start(self: &Arc<Self>) {
        self.spawn("cluster map", keep_map(Arc::downgrade(self)));
        self.spawn("disk pings", crate::cluster::pings::keep_pinging(Arc::downgrade(self)));
        self.spawn("session ends", clean_up_periodically(Arc::downgrade(self)));
    }

    /// Runs `work` in the background until it ends or the node stops.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let (stopped, work) = (self.host.shutdown.requested(), Box::pin(work));
        let until_stopped = async move {
            tokio::select! {
                biased;
                () = stopped => {}
                () = work => {}
            }
        };
        drop(self.host.tasks.spawn(TaskKind::Background(name), Box::pin(until_stopped)));
    }

    /// Runs `work` in its own task, so that it progresses even if the receiver is rarely polled.
    /// Dropping the receiver cancels it.
    pub(crate) fn run_in_task<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (mut done, made) = oneshot::channel();
        let working = async move {
            let made = tokio::select! {
                biased;
                () = done.closed() => return,
                made = work => made,
            };
            // The receiver may have just been dropped.
            drop(done.send(made));
        };
        drop(self.host.tasks.spawn(TaskKind::Request(name), Box::pin(working)));
        made
    }

    /// Sends a command to the root, with retries.
    pub(crate) fn root(&self, op: RootOp) -> BoxFuture<'_, Result<RootOutcome, Failure>> {
        Box::pin(async move { self.send_root(&self.root_command(op)).await })
    }

    /// The nonce makes resends recognisable.
    pub(crate) fn root_command(&self, op: RootOp) -> RootCommand {
        RootCommand { nonce: self.host.random.next_u128(), op: super::fence::fenced(op) }
    }

    pub(crate) async fn send_root(&self, command: &RootCommand) -> Result<RootOutcome, Failure> {
        self.command_root(command, Attempt::new(self)).await.inspect(|_| note_progress())
    }

    async fn command_root(
        &self,
        command: &RootCommand,
        mut attempt: Attempt,
    ) -> Result<RootOutcome, Failure> {
        let body = Bytes::from(encode(command));
        let mut answered = self.call(Target::Root, Verb::Execute, body, &mut attempt).await;
        if attempt.maybe_received
            && matches!(command.op, RootOp::CreateBucket { .. })
            && bug!("made-again-under-another-nonce")
        {
            let anew = Bytes::from(encode(&self.root_command(command.op.clone())));
            answered = self.call(Target::Root, Verb::Execute, anew, &mut attempt).await;
        }
        let answered = answered.map_err(|unanswered| attempt.give_up(unanswered.to_string()))?;
        match decode::<RootOutcome>(&answered.body) {
            Ok(RootOutcome::Refused(refusal)) => Err(Failure::Root(refusal)),
            Ok(outcome) => Ok(outcome),
            Err(error) => Err(Failure::unknown(error.to_string())),
        }
    }

    pub(crate) fn root_query(
        &self,
        query: RootQuery,
    ) -> BoxFuture<'_, Result<RootAnswer, Failure>> {
        Box::pin(async move { self.ask_root(&query, &mut Attempt::new(self)).await })
    }

    pub(crate) async fn ask_root(
        &self,
        query: &RootQuery,
        attempt: &mut Attempt,
    ) -> Result<RootAnswer, Failure> {
        let body = Bytes::from(encode(query));
        let answered = self.call(Target::Root, Verb::Query, body, attempt).await;
        self.root_is_down.store(answered.is_err(), Ordering::Relaxed);
        let answered =
            answered.map_err(|unanswered| Failure::unavailable(unanswered.to_string()))?;
        match decode::<RootAnswer>(&answered.body)? {
            RootAnswer::NotBootstrapped => {
                Err(Failure::unavailable("the cluster is not bootstrapped yet"))
            }
            answer => Ok(answer),
        }
    }

    /// Requests an early refresh of the map, because it appears to be stale.
    pub(crate) fn want_map(&self) {
        self.map_wanted.notify_one();
    }

    /// Waits until the map satisfies `wanted`. Returns `false` on timeout.
    pub(crate) async fn map_where(
        &self,
        patience: Duration,
        wanted: impl Fn(&ClusterMap) -> bool,
    ) -> bool {
        let mut epochs = self.map_epoch.subscribe();
        let found = async {
            loop {
                if wanted(&self.map.load()) {
                    return true;
                }
                self.want_map();
                if epochs.changed().await.is_err() {
                    return false;
                }
            }
        };
        self.host.clock.timeout(patience, found).await.unwrap_or(false)
    }

    async fn fetch_map(&self) {
        match self.confirmed_map().await {
            Ok(map) => self.install_map(map),
            Err(error) => tracing::debug!(%error, "the cluster map could not be read"),
        }
    }

    pub(crate) async fn confirmed_map(&self) -> Result<Arc<ClusterMap>, Failure> {
        if let Some(topology) = self.topology().await? {
            return Ok(topology.map);
        }
        let cached = self.map.load_full();
        let newer = self.newer_map((cached.epoch.0 > 0).then_some(cached.epoch)).await?;
        Ok(newer.map_or(cached, Arc::new))
    }

    /// Reads the whole map, for a root of an earlier release. `None` if it is not newer than
    /// `newer_than`.
    pub(crate) async fn newer_map(
        &self,
        newer_than: Option<Epoch>,
    ) -> Result<Option<ClusterMap>, Failure> {
        if !self.has_bucket_profiles.load(Ordering::Relaxed) {
            let map = match self.root_query(RootQuery::Map { newer_than }).await? {
                RootAnswer::Map(Some(map)) => *map,
                RootAnswer::Map(None) => return Ok(None),
                _ => return Err(Failure::other_answer("the cluster map")),
            };
            // An older root has no bucket profiles, and its leader may not support the `WholeMap`
            // query.
            if self.apply_versions().await?.root < BUCKET_PROFILES_APPLY_VERSION {
                return Ok(Some(map));
            }
            self.has_bucket_profiles.store(true, Ordering::Relaxed);
        }
        match self.root_query(RootQuery::WholeMap { newer_than }).await? {
            RootAnswer::WholeMap(map) => Ok(map.map(|map| (*map).into())),
            _ => Err(Failure::other_answer("the cluster map")),
        }
    }

    /// Reads the state machine versions that the cluster currently uses.
    pub(crate) async fn apply_versions(&self) -> Result<ApplyVersions, Failure> {
        match self.root_query(RootQuery::ApplyVersions).await? {
            RootAnswer::ApplyVersions(versions) => Ok(versions),
            _ => Err(Failure::other_answer("the state machine versions")),
        }
    }

    /// A map never replaces a newer one (R12).
    pub(crate) fn install_map(&self, map: Arc<ClusterMap>) {
        // The channel's lock serialises concurrent calls.
        self.map_epoch.send_if_modified(|epoch| {
            if map.epoch.0 <= *epoch {
                return false;
            }
            *epoch = map.epoch.0;
            for old in self.map.load().nodes.values().filter(|old| old.incarnation > 0) {
                if map.nodes.get(&old.id).is_some_and(|new| new.incarnation != old.incarnation) {
                    self.dialer.restarted(&old.address);
                }
            }
            self.chooser.store(Arc::new(self.chooser.load().follow(&map)));
            self.small_profile.store(Arc::new(crate::cluster::topology::small_profile(&map)));
            self.map.store(map);
            metrics::gauge!("ashlar_client_map_epoch").set(epoch_as_gauge(*epoch));
            true
        });
    }

    /// The session for new commands. Opens one if the current session is missing, fenced or too
    /// old.
    pub(crate) async fn session(&self) -> Result<Arc<Session>, Failure> {
        let wait = self.wait();
        let deadline = self.host.clock.now() + wait.limit;
        // Waiting behind another caller's attempt to open a session counts against this caller's
        // timeout.
        let waited = self.host.clock.timeout(wait.limit, self.session.lock()).await;
        let busy = |_| Failure::unavailable("timed out opening a gateway session");
        let mut current = waited.map_err(busy)?;
        let now = self.host.clock.now();
        let usable = current.clone().filter(|session| !session.is_fenced());
        if let Some(session) = &usable {
            let young = now - session.opened < self.config.session_age_max;
            if young || self.root_is_down.load(Ordering::Relaxed) {
                return Ok(session.clone());
            }
        }
        let deadline = if usable.is_some() { now + RENEWAL_WAIT } else { deadline };
        let session = match Box::pin(self.open_session(deadline)).await {
            Ok(RootOutcome::Session(id)) => Session::new(id, now),
            Ok(_) => return Err(Failure::other_answer("opening a session")),
            // An aged session is still valid; renewal only keeps sessions short.
            Err(_) if usable.as_ref().is_some_and(|session| !session.is_fenced()) => {
                self.root_is_down.store(true, Ordering::Relaxed);
                return usable.ok_or_else(|| Failure::unavailable("no gateway session"));
            }
            // A session that may have been opened is never used, so the request was not applied.
            // The root ends that session.
            Err(Failure::Unknown { reason }) => return Err(Failure::unavailable(reason)),
            Err(failure) => return Err(failure),
        };
        tracing::info!(session = %session.id, "a gateway session was opened");
        if let Some(old) = current.replace(session.clone()) {
            self.retired.lock().push(old);
        }
        Ok(session)
    }

    /// A restarted node serves before it has registered its new incarnation, and the root refuses its sessions until then.
    async fn open_session(&self, deadline: Monotonic) -> Result<RootOutcome, Failure> {
        let (node, incarnation) = (self.config.node, self.config.incarnation);
        let open = || {
            let mut attempt = Attempt::new(self);
            attempt.deadline = deadline;
            let command = self.root_command(RootOp::OpenSession { node, incarnation });
            async move { self.command_root(&command, attempt).await }
        };
        let outcome = open().await;
        let is_early = matches!(
            &outcome,
            Err(Failure::Root(RootRefusal::StaleIncarnation { found, known, .. })) if found > known
        );
        let is_registered = |map: &ClusterMap| {
            map.nodes.get(&node).is_some_and(|known| known.incarnation >= incarnation)
        };
        if is_early && self.map_where(deadline - self.host.clock.now(), is_registered).await {
            return open().await;
        }
        outcome
    }

    /// The sessions that may still send commands, and whether one is being opened.
    pub(crate) fn sessions_in_use(&self) -> (Vec<SessionId>, bool) {
        let current = self.session.try_lock();
        let retired = self.retired.lock();
        let mut sessions: Vec<SessionId> = retired.iter().map(|old| old.id).collect();
        match &current {
            Ok(current) => sessions.extend(current.as_ref().map(|session| session.id)),
            // The lock's holder may be about to retire the current session.
            Err(_) => return (sessions, true),
        }
        (sessions, false)
    }

    /// Retires an aged session that is unused, so that the extents written under it can be audited.
    fn retire_idle(&self) {
        if self.root_is_down.load(Ordering::Relaxed) {
            // A new session could not be opened.
            return;
        }
        let Ok(mut current) = self.session.try_lock() else { return };
        let now = self.host.clock.now();
        let idle = current.take_if(|session| {
            now - session.opened >= self.config.session_age_max && Arc::strong_count(session) == 1
        });
        if let Some(old) = idle {
            self.retired.lock().push(old);
        }
    }

    /// Ends retired sessions that nothing refers to any more.
    async fn end_retired(&self) {
        let unused: Vec<Arc<Session>> = {
            let mut retired = self.retired.lock();
            let (unused, used) = retired.drain(..).partition(|old| Arc::strong_count(old) == 1);
            *retired = used;
            unused
        };
        for old in unused {
            if let Err(error) = self.root(RootOp::EndSession { session: old.id }).await {
                tracing::warn!(session = %old.id, %error, "an old session could not be ended");
            }
        }
    }

    /// Reserves `bytes` of the stream memory budget, waiting up to the request's timeout.
    pub(crate) async fn reserve(&self, bytes: u64) -> Result<OwnedSemaphorePermit, Failure> {
        let pages = bytes.div_ceil(MEMORY_PAGE_BYTES).max(1);
        let pages = u32::try_from(pages).unwrap_or(u32::MAX).min(self.memory_pages);
        let waiting = self.memory.clone().acquire_many_owned(pages);
        let wait = self.wait();
        let permit = self.host.clock.timeout(wait.limit, waiting).await;
        let permit = permit.map_err(|_| {
            Failure::unavailable(
                "all memory for streams is in use; retry later or raise s3.memory_bytes",
            )
        })?;
        Ok(permit.expect("the semaphore is never closed"))
    }

    /// Waits until each of `disks` may receive `bytes` of background writes. They are limited to
    /// the same rate as slot moves.
    pub(crate) async fn throttle_background(&self, disks: &[DiskId], bytes: u64) -> Turn<'_> {
        let now = self.host.clock.now();
        let rate = |disk| self.health.move_bytes_per_second(disk);
        let disks = disks.iter().map(|&disk| (disk, rate(disk))).collect();
        let turn = Turn { turns: &self.turns, disks, bytes };
        let turns = turn.disks.iter().map(|&(disk, rate)| self.turns.book(disk, bytes, rate, now));
        let from = turns.max().unwrap_or(now);
        if from > now {
            self.host.clock.sleep(from - now).await;
        }
        turn
    }

    /// Reserves memory to keep a decompressed frame, if it is available now.
    pub(crate) fn reserve_for_frame(&self, bytes: u64) -> Option<[OwnedSemaphorePermit; 2]> {
        let pages = u32::try_from(bytes.div_ceil(MEMORY_PAGE_BYTES)).ok()?;
        let take = |budget: &Arc<Semaphore>| budget.clone().try_acquire_many_owned(pages).ok();
        Some([take(&self.frames)?, take(&self.memory)?])
    }

    /// Reserves memory for `reads` overtaken shard reads of `each` bytes, if it is available now.
    pub(crate) fn reserve_for_overtaken(
        &self,
        reads: usize,
        each: u64,
    ) -> Option<OwnedSemaphorePermit> {
        let bytes = each.max(CONNECTION_BYTES).saturating_mul(reads as u64);
        let pages = u32::try_from(bytes.div_ceil(MEMORY_PAGE_BYTES)).ok()?;
        self.overtaken.clone().try_acquire_many_owned(pages).ok()
    }
}

/// Permission to send background writes to some disks. Dropping it returns the unused allowance.
#[must_use = "what is not sent is given back"]
pub(crate) struct Turn<'a> {
    turns: &'a Turns<DiskId>,
    /// Each disk, with the rate at which its allowance was booked.
    disks: Vec<(DiskId, u64)>,
    /// The remaining allowance per disk.
    bytes: u64,
}

impl Turn<'_> {
    /// Records that each disk is sent `bytes`.
    pub(crate) fn sends(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        for (disk, rate) in &self.disks {
            self.turns.give_back(disk, self.bytes, *rate);
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is for people")]
fn epoch_as_gauge(epoch: u64) -> f64 {
    epoch as f64
}

/// The polling interval until the first map arrives. It is short because nothing can be read or
/// written without a map.
const MAP_EVERY_AT_START: Duration = Duration::from_millis(50);

async fn keep_map(client: Weak<Inner>) {
    let mut is_wanted = true;
    while let Some(inner) = client.upgrade() {
        let age = SHARED_FOR.min(inner.config.map_every);
        if is_wanted || matches!(inner.poll_topology(age).await, Ok(None)) {
            inner.fetch_map().await;
        }
        let known = inner.map.load().epoch.0 > 0;
        let pause = if known { inner.config.map_every } else { MAP_EVERY_AT_START };
        // Wait briefly, so that a burst of refresh requests causes one read.
        let wished = async {
            inner.map_wanted.notified().await;
            inner.host.clock.sleep(Duration::from_millis(5)).await;
        };
        is_wanted = tokio::select! {
            biased;
            () = wished => true,
            () = inner.host.clock.tick(pause) => false,
        };
    }
}

async fn clean_up_periodically(client: Weak<Inner>) {
    while let Some(inner) = client.upgrade() {
        inner.dialer.close_unused();
        inner.retire_idle();
        inner.end_retired().await;
        inner.host.clock.tick(CLEAN_UP_INTERVAL.min(inner.config.session_age_max)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_wire::Security;

    /// Otherwise thousands of reads could wait for an unresponsive node.
    #[tokio::test]
    async fn s5_small_reads_that_nobody_waits_for_hold_few_connections() {
        for (memory_bytes, small, large) in [(16 << 20, 16, 4), (2 << 30, 256, 64)] {
            let host = Host::real();
            let dialer = Dialer::new(host.clone(), &Security::Plain);
            let config = ClientConfig { memory_bytes, ..ClientConfig::new(vec![], NodeId(1), 1) };
            let inner = Inner::new(host, dialer, config);
            let at_once = |each: u64| {
                let held = std::iter::from_fn(|| inner.reserve_for_overtaken(1, each));
                held.collect::<Vec<_>>().len()
            };
            assert_eq!((at_once(100), at_once(256 << 10)), (small, large));
        }
    }
}
