//! A node's membership tasks: following the cluster map, registering its boot and disks, placing
//! new disks into groups, and reporting readiness.
//!
//! Every change is idempotent and goes through the log, so a task may run on several nodes at once,
//! late, or twice.

use crate::identity::{Identity, NodeDir};
use crate::member::address_book::{AddressBook, addresses_of};
use crate::member::health_report::{HealthReport, LastCheck};
use crate::member::incarnation::root_voters;
use crate::member::range_health::{self, Available, RangeHealth};
use crate::periodic::{next_round, unless_stopping};
use ashlar_admin::Readiness;
use ashlar_client::{Client, Failure};
use ashlar_control::worker::leading::Leading;
use ashlar_host::{Host, Monotonic};
use ashlar_meta::Herald;
use ashlar_node::{DataNode, DiskCondition};
use ashlar_placement::{Planner, Settings, profiles};
use ashlar_types::{
    ClusterMap, Disk, DiskId, DiskState, Epoch, KeyPoint, NodeId, PlacementDiff, Profile,
    RangeQuery, ReplicaDirectory, Role, RootCommand, RootOp, RootRefusal, bug,
};
use ashlar_wire::Dialer;
use futures::future::{join, join_all};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_millis(25);
const PLACE_EVERY: Duration = Duration::from_millis(50);
const CHECK_EVERY: Duration = Duration::from_secs(1);
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// A short readiness check that takes longer is followed by a full one.
const SHORT_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a starting node waits, once the root responds, for a peer to confirm its incarnation.
/// The peers that know it are rarely all offline, and if they are, no node can detect a stale image
/// anyway.
const HEARD_PATIENCE: Duration = Duration::from_secs(10);

/// The state that a node's membership tasks share.
#[derive(Clone)]
pub(crate) struct Duties {
    pub(crate) host: Host,
    pub(crate) node: NodeId,
    pub(crate) client: Client,
    pub(crate) dialer: Dialer,
    pub(crate) last_check: LastCheck,
    pub(crate) announcer: Herald,
    pub(crate) data: Option<Arc<DataNode>>,
    pub(crate) book: AddressBook,
    pub(crate) dir: Arc<NodeDir>,
    pub(crate) readiness: Readiness,
    pub(crate) profile: Option<Profile>,
    /// Whether the default profile considers disks as well as nodes.
    pub(crate) best_profile: bool,
    pub(crate) founders: Vec<NodeId>,
}

impl Duties {
    /// Passes each new cluster map to the components that need it.
    pub(crate) async fn follow_map(self) {
        self.readiness.set("cluster", false, "waiting for the cluster map from the metadata nodes");
        let mut seen = Epoch(0);
        while self.waits(POLL_EVERY).await {
            if unless_stopping(&self.host, self.until_newer_map(seen)).await.is_none() {
                return;
            }
            if self.data.as_ref().is_some_and(|data| data.wants_map()) {
                self.client.want_map();
            }
            let map = self.client.map();
            if seen == map.epoch {
                continue;
            }
            seen = map.epoch;
            self.keep_members(addresses_of(&map)).await;
            if let Some(data) = &self.data {
                data.set_map(map.clone());
            }
            // Garbage collection no longer waits for a removed node's reads, and the node gets no
            // new session for writes.
            self.readiness.set(
                "member",
                map.nodes.contains_key(&self.node),
                "this node is not in the cluster map: if it was removed, join again with empty directories; after a restore or recovery, keep its data and read \"Recover, back up and restore\" in the manual",
            );
            let placed = map.wide.is_some();
            self.readiness.set(
                "cluster",
                placed,
                "waiting for all initial members to start and register their disks",
            );
        }
    }

    /// Waits until the client has a map after `seen`, or the data node has heard of one.
    async fn until_newer_map(&self, seen: Epoch) {
        let Some(data) = &self.data else { return self.client.map_changed(seen).await };
        tokio::select! {
            biased;
            () = self.client.map_changed(seen) => {}
            () = data.until_map_wanted() => {}
        }
    }

    /// Stores the addresses before they are used: after a cluster-wide power loss, nodes must find
    /// each other without the map.
    async fn keep_members(&self, members: BTreeMap<NodeId, String>) {
        if **self.book.load() == members {
            return;
        }
        let saved = members.clone();
        self.save("the member list", move |dir| dir.set_members(&saved)).await;
        self.book.store(Arc::new(members));
    }

    /// Writes to the node directory on a blocking thread, because its disk may hang. The caller must not be cancelled
    /// at shutdown, or the directory would stay locked after the node has stopped.
    pub(crate) async fn save(
        &self,
        what: &str,
        write: impl FnOnce(&NodeDir) -> anyhow::Result<()> + Send + 'static,
    ) {
        let dir = self.dir.clone();
        // No timeout while the node runs: an abandoned write could overtake the next one.
        let stopped = async {
            self.host.shutdown.requested().await;
            self.host.clock.sleep(LAST_WRITE_TIMEOUT).await;
        };
        let saved = tokio::select! {
            biased;
            saved = self.host.tasks.run_blocking(move || write(&dir)) => saved,
            () = stopped => Err(anyhow::anyhow!("the disk does not respond")),
        };
        if let Err(error) = saved {
            tracing::warn!(%error, "cannot save {what} in the node directory");
        }
    }

    /// Registers this boot and its disks with the root, retrying until that succeeds. Then checks
    /// periodically that the ranges are available.
    pub(crate) async fn register(self, identity: Identity, address: String) {
        self.readiness.set(
            "registered",
            false,
            "waiting for a metadata quorum to register this node",
        );
        if !self.may_register().await {
            return;
        }
        // While the outcome is unknown, the same command is resent. A second command would look
        // like a clone's boot.
        let mut told: Option<RootCommand> = None;
        let mut unanswered: Option<RootCommand> = None;
        let Some(map) = map_of_root(&self.host, &self.client).await else { return };
        let is_copy = knows_start(&map, identity.node(), identity.incarnation);
        while self.waits(POLL_EVERY).await {
            let boot = told.take().unwrap_or_else(|| self.boot(&identity, &address));
            match self.client.send_root(&boot).await {
                Err(Failure::Root(RootRefusal::StaleDisk(_))) if bug!("refused-disk-is-served") => {
                    break;
                }
                // The disk is a stale image or a clone. The node's other disks are unaffected.
                Err(Failure::Root(refusal @ RootRefusal::StaleDisk(disk))) if self.has(disk) => {
                    self.put_out(disk, &refusal.to_string()).await;
                }
                Err(Failure::Root(refusal)) => {
                    if let Some(boot) = &unanswered
                        && !is_copy
                        && self.client.map_now().await.is_ok_and(|map| is_told(&map, boot))
                    {
                        break;
                    }
                    tracing::error!(%refusal, "the cluster refuses this node");
                    let reason = format!("the cluster refuses this node: {refusal}");
                    self.readiness.set("registered", false, &reason);
                    if is_of_earlier_start(&refusal) {
                        self.put_all_out(&reason).await;
                    }
                    self.host.clock.sleep(CHECK_EVERY).await;
                }
                Err(failure) => {
                    tracing::debug!(%failure, "cannot register this node yet");
                    unanswered = Some(boot.clone());
                    told = Some(boot);
                }
                Ok(_) => break,
            }
        }
        if let Some(data) = &self.data {
            data.admit();
        }
        self.readiness.set("registered", true, "");
        self.watch_ranges().await;
    }

    /// Whether this node may register. The root's state has only its last boot, but the root's
    /// voters and the nodes that share ranges with it know its latest incarnation. They must reject
    /// a stale image before it ends the real node's sessions and takes its traffic (R10).
    async fn may_register(&self) -> bool {
        let mut unheard = Unheard::default();
        loop {
            // While the root does not respond, the node could not register anyway.
            let root = root_voters(&self.client).await;
            if let Some(root) = &root
                && self.announcer.is_heard(root).await
            {
                return true;
            }
            if self.announcer.is_outdated() || !self.waits(POLL_EVERY).await {
                return false;
            }
            if unheard.for_too_long(root.is_some(), self.host.clock.now()) {
                tracing::warn!(
                    "no peer has confirmed that this node's directory is up to date; starting without that check"
                );
                return true;
            }
        }
    }

    /// Marks a node as unready once its peers refuse it. Such a node serves no metadata. If it is a
    /// stale image or a clone, its disks may be stale too, which its directory cannot reveal. They
    /// are taken out of service, so that shards they lack count as unknown and not as lost (D4).
    pub(crate) async fn leave_when_outdated(self) {
        let why = self.announcer.until_outdated().await;
        self.readiness.set("node", false, &why);
        let why = self.announcer.until_behind().await;
        self.readiness.set("node", false, &why);
        self.put_all_out(&why).await;
    }

    async fn put_all_out(&self, why: &str) {
        let Some(data) = &self.data else { return };
        let reports = data.disk_reports().into_iter();
        let used = reports.filter(|report| !matches!(report.condition, DiskCondition::Out(_)));
        let disks = used.filter_map(|report| report.disk);
        join_all(disks.map(|disk| data.put_out(disk, why))).await;
    }

    fn boot(&self, identity: &Identity, address: &str) -> RootCommand {
        self.client.root_command(RootOp::Boot {
            node: identity.node(),
            incarnation: identity.incarnation,
            address: address.to_owned(),
            disks: self.data.as_ref().map_or_else(Vec::new, |data| data.disks()),
        })
    }

    fn has(&self, disk: DiskId) -> bool {
        self.data.as_ref().is_some_and(|data| data.store(disk).is_some())
    }

    async fn put_out(&self, disk: DiskId, why: &str) {
        if let Some(data) = &self.data {
            data.put_out(disk, why).await;
        }
    }

    async fn watch_ranges(&self) {
        const REASON: &str = "some metadata ranges have no reachable leader";
        self.readiness.set("metadata", false, REASON);
        let (mut pause, mut health) = (POLL_EVERY, RangeHealth::new(self.host.clock.now()));
        let (mut available, mut disks) = (Available::TooFew, None);
        let mut known = Arc::<ReplicaDirectory>::default();
        while self.waits(pause).await {
            health.settled.clear();
            if available == Available::All {
                if let Some((report, directory)) = Box::pin(self.short_check()).await {
                    if disks.replace(report.disks) != Some(report.disks) {
                        self.client.refresh_disk_health();
                    }
                    if !Arc::ptr_eq(&known, &directory) {
                        health.set_ranges(self.client.update_routes(&directory));
                        known = directory;
                    }
                    pause = report.valid_for;
                    continue;
                }
                if self.client.root_leader() == Some(self.node) {
                    health.settled = self.client.settled_ranges().await;
                }
            }
            self.client.refresh_disk_health();
            let (clock, timeout) = (&self.host.clock, range_health::READ_TIMEOUT);
            let directory = async {
                let directory =
                    clock.timeout(timeout, self.client.confirmed_replicas()).await.ok()?.ok()?;
                Some(self.client.update_routes(&directory))
            };
            let probe = |at: KeyPoint| async move {
                clock.timeout(timeout, self.can_read(at)).await == Ok(true)
            };
            let began = clock.now();
            available = health.check(directory, probe, began).await;
            let is_ready = available == Available::All;
            self.last_check.set(is_ready.then(|| (began, self.client.disk_health_digest())));
            self.readiness.bear("metadata", available != Available::TooFew);
            self.readiness.set("metadata", is_ready, REASON);
            if !is_ready {
                // The next check may succeed through the root leader.
                Box::pin(self.adopt_report()).await;
            }
            if available != Available::All && pause >= CHECK_EVERY && bug!("never-ready-again") {
                return;
            }
            pause = match available {
                Available::All => health.healthy_interval().max(CHECK_EVERY),
                Available::Most => CHECK_EVERY,
                Available::TooFew => POLL_EVERY,
            };
        }
    }

    /// Fetches the root leader's report and the directory. `None` unless both arrive quickly.
    async fn short_check(&self) -> Option<(HealthReport, Arc<ReplicaDirectory>)> {
        let reads = async {
            self.host
                .clock
                .timeout(SHORT_CHECK_TIMEOUT, self.client.recent_replicas())
                .await
                .ok()?
                .ok()
        };
        let (report, directory) = join(self.adopt_report(), reads).await;
        report.zip(directory)
    }

    /// Fetches the root leader's report. It holds for this node too, because the leader becomes its fallback relay.
    async fn adopt_report(&self) -> Option<HealthReport> {
        let leader = self.client.root_leader().filter(|leader| *leader != self.node);
        let fetch = async { HealthReport::fetch(&self.client, &self.dialer, leader?).await };
        let report = self.host.clock.timeout(SHORT_CHECK_TIMEOUT, fetch).await.ok().flatten();
        self.client.set_fallback_relay(report.and(leader));
        report
    }

    async fn can_read(&self, at: KeyPoint) -> bool {
        Box::pin(self.client.query(&at, RangeQuery::Usage { bucket: at.bucket })).await.is_ok()
    }

    /// Places disks that are in no group into new groups, if this node leads the root. The root
    /// validates the change, so a second proposer is harmless. But if all nodes proposed, those
    /// configured with different profiles would replace each other's groups forever (L1).
    pub(crate) async fn place(self, leading: Leading) {
        // The plan depends only on the map. Recomputing it at every check would take a tenth of an
        // idle node's work.
        let (mut idle_at, mut pause) = (None, PLACE_EVERY);
        let mut probed = BTreeMap::new();
        while self.waits(pause).await {
            let map = self.client.map();
            if idle_at == Some(map.epoch) {
                if map.groups.is_empty() {
                    // An initial member may have just booted.
                    self.client.want_map();
                } else {
                    self.client.map_changed(map.epoch).await;
                }
                continue;
            }
            let leads = leading.root();
            // A new cluster cannot serve requests until it has groups.
            pause = if leads || map.groups.is_empty() { PLACE_EVERY } else { CHECK_EVERY };
            if !leads {
                continue;
            }
            if probed != map.disks {
                // The replies tell which disks work, and on which devices they are.
                self.client.tell_epoch().await;
                probed.clone_from(&map.disks);
            }
            let (duty, base) = (self.clone(), map.clone());
            let Some(diff) = self.host.tasks.run_blocking(move || duty.to_place(&base)).await
            else {
                idle_at = Some(map.epoch);
                continue;
            };
            match self.client.place(diff).await {
                Ok(()) => tracing::info!("added new disks to the placement groups"),
                Err(failure) => tracing::debug!(%failure, "placement change was not applied"),
            }
            // Planning again from the same map would only be refused.
            self.client.map_after(map.epoch, CHECK_EVERY).await;
        }
    }

    /// The placement settings from this node's configuration.
    pub(crate) fn settings(&self) -> Settings {
        Settings { wide: self.profile, ..Settings::default() }
    }

    /// The groups that this map lacks.
    fn to_place(&self, map: &ClusterMap) -> Option<PlacementDiff> {
        if !self.founders_have_booted(map) {
            return None;
        }
        // A new disk beside a failed one is probably its replacement, and no reason for a wider profile.
        let (working, devices) = (without_failed_disks(&self.client, map), self.client.devices());
        let is_narrower = profiles(&working, &self.settings()) != profiles(map, &self.settings());
        let planner =
            Planner::new(if is_narrower && map.wide.is_some() { &working } else { map }, &devices);
        let best = || planner.better_profile().filter(|_| self.best_profile);
        let settings = Settings { wide: self.profile.or_else(best), ..self.settings() };
        let diff = planner.extend(&settings)?;
        // Appended groups would give new disks none of the existing data, so pending moves come
        // first. If those wait for disks that may never return, the root leader's `Mover` goes
        // ahead instead.
        let only_appends = diff.wide.is_none() && diff.closed.is_empty();
        (!only_appends || !planner.are_moves_left()).then_some(diff)
    }

    /// The first placement waits for all initial members, because a table over half of the disks
    /// would need rebalancing at once.
    fn founders_have_booted(&self, map: &ClusterMap) -> bool {
        let booted = |id: &NodeId| {
            // An initial member that was wiped before its first start is replaced and removed.
            map.nodes.get(id).is_none_or(|node| {
                let has_disk = || map.disks.values().any(|disk| disk.node == *id);
                node.incarnation > 0 && (!node.roles.contains(&Role::Data) || has_disk())
            })
        };
        map.epoch > Epoch(0) && (!map.groups.is_empty() || self.founders.iter().all(booted))
    }

    /// Sleeps. Returns `false` if the node is stopping.
    pub(crate) async fn waits(&self, span: Duration) -> bool {
        next_round(&self.host, span).await
    }
}

/// The map as if the disks that their nodes do not serve had been declared dead.
pub(crate) fn without_failed_disks(client: &Client, map: &ClusterMap) -> ClusterMap {
    let mut map = map.clone();
    let failed = map.disks.values_mut().filter(|disk| client.has_failed(disk.id));
    failed.for_each(|disk| disk.state = DiskState::Dead);
    map
}

/// Since when the root has been responding while no peer has confirmed this node's incarnation.
#[derive(Debug, Default)]
struct Unheard(Option<Monotonic>);

impl Unheard {
    /// Whether the timeout has passed. It restarts whenever the root does not respond, because the
    /// same fault may have cut off the peers.
    fn for_too_long(&mut self, root_answers: bool, now: Monotonic) -> bool {
        if !root_answers {
            self.0 = None;
            return false;
        }
        now - *self.0.get_or_insert(now) > HEARD_PATIENCE
    }
}

/// Fetches the cluster map from the root, because the local copy may not have arrived yet. `None`
/// if the node is stopping.
async fn map_of_root(host: &Host, client: &Client) -> Option<ClusterMap> {
    loop {
        if let Ok(map) = client.map_now().await {
            return Some(map);
        }
        tokio::select! {
            biased;
            () = host.shutdown.requested() => return None,
            () = host.clock.sleep(POLL_EVERY) => {}
        }
    }
}

/// Whether the map has this incarnation of the node or a later one. Before this boot is registered,
/// that means another copy of the node has booted (R10).
fn knows_start(map: &ClusterMap, node: NodeId, incarnation: u64) -> bool {
    map.nodes.get(&node).is_some_and(|known| known.incarnation >= incarnation)
}

/// Whether the map matches a boot command. If so, a refusal means that an earlier attempt
/// succeeded, and that the root forgot its result before any response arrived.
fn is_told(map: &ClusterMap, boot: &RootCommand) -> bool {
    let RootOp::Boot { node, incarnation, address, disks } = &boot.op else { return false };
    let known = map.nodes.get(node);
    let is_known = |disk: &Disk| {
        let known = map.disks.get(&disk.id);
        known.is_some_and(|known| (known.node, known.incarnation) == (disk.node, disk.incarnation))
    };
    known.is_some_and(|known| (known.incarnation, &known.address) == (*incarnation, address))
        && disks.iter().all(is_known)
}

/// Whether the root knows a later incarnation of the node, so that this node's disks may be stale.
/// An equal one may be this same boot, whose result the root has forgotten.
fn is_of_earlier_start(refusal: &RootRefusal) -> bool {
    matches!(refusal, RootRefusal::StaleIncarnation { found, known, .. } if found < known)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::membership::tests::fresh_member;
    use ashlar_control::fixture::two_disk_nodes;
    use ashlar_host::MemoryNetwork;

    #[test]
    fn r10_a_start_has_all_its_patience_again_when_the_root_was_silent_meanwhile() {
        let mut unheard = Unheard::default();
        let mut gives_up = |root_answers, seconds| {
            unheard.for_too_long(root_answers, Monotonic(Duration::from_secs(seconds)))
        };
        assert!(!gives_up(false, 0) && !gives_up(true, 20) && !gives_up(true, 29));
        assert!(!gives_up(false, 40), "as long as it would not hear of the start either");
        assert!(!gives_up(true, 50) && !gives_up(true, 60));
        assert!(gives_up(true, 61));
    }

    /// L1: a node must not be refused as a clone of itself.
    #[test]
    fn l1_a_start_that_the_root_has_taken_and_forgotten_is_known_by_the_map() {
        let map = two_disk_nodes(&["a", "b"]);
        let boot = |incarnation, address: &str, disks| {
            let (node, address) = (NodeId(1), address.to_owned());
            RootCommand { nonce: 1, op: RootOp::Boot { node, incarnation, address, disks } }
        };
        let disks = || [10, 11].map(|id| map.disks[&DiskId(id)].clone()).to_vec();
        assert!(is_told(&map, &boot(1, "", disks())));
        assert!(!is_told(&map, &boot(2, "", disks())), "it was not taken");
        assert!(!is_told(&map, &boot(1, "elsewhere", disks())), "a copy");
        let mut older = disks();
        older[0].incarnation = 0;
        assert!(!is_told(&map, &boot(1, "", older)), "a copy of its disk");
        // The same boot from a clone, whose incarnation the root already knew.
        assert!(knows_start(&map, NodeId(1), 1) && !knows_start(&map, NodeId(1), 2));
    }

    /// A clone must be refused even if it has no map yet and its first request to the root is
    /// unanswered.
    #[tokio::test(start_paused = true)]
    async fn r10_whether_a_start_is_that_of_a_copy_is_judged_by_a_map_that_has_come() {
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let client = fresh_member(&host, &Arc::default()).await.client;
        assert!(!knows_start(&client.map(), NodeId(1), 1), "it has not come yet");
        let map = map_of_root(&host, &client).await.expect("the root answers");
        assert!(knows_start(&map, NodeId(1), 1));
        host.shutdown.request();
    }
}
