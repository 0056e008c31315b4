//! The simulated cluster, as clients, fault injectors and the run share it.
//!
//! Each machine's mutex is held only briefly. A fault that needs a machine for longer *takes* it
//! out of its slot and gives it back afterwards. Meanwhile other users find the slot empty and skip
//! it.

use crate::client::bucket;
use crate::client::lifecycle::Expectation;
use crate::losses::Lost;
use crate::machines::{Door, Machine, Machines, Process};
use crate::record::Recorder;
use crate::s3_port::Routing;
use anyhow::{Context, Result, anyhow, bail};
use ashlar::node::RunningNode;
use ashlar_client::Client;
use ashlar_host::{CutStyle, DiskConduct, Fabric, Odds, SimDisk, WallSkew};
use ashlar_types::{ClusterMap, NodeId, Role};
use parking_lot::{Mutex, MutexGuard};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::RwLock;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::Instant;

/// The timeout of a node's start, which never waits for other nodes.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// A shared handle to the cluster.
#[derive(Clone)]
pub(crate) struct World(Arc<Inner>);

struct Inner {
    fabric: Fabric,
    addresses: Vec<IpAddr>,
    machines: Vec<Mutex<Option<Machine>>>,
    hardware: Vec<Hardware>,
    /// The number of machines in use. The others are a reserve for expansions.
    count: AtomicUsize,
    roles: Vec<Vec<Role>>,
    /// The node whose removal was requested.
    leaving: Mutex<Option<NodeId>>,
    recorder: Recorder,
    routing: Mutex<Option<Routing>>,
    safety_is_over: AtomicBool,
    /// Whether the bucket had a quota at any time.
    had_quota: AtomicBool,
    /// The lost disk that awaits replacement. There is at most one at a time.
    lost: Mutex<Option<Lost>>,
    /// Every fault holds this lock. One that must run alone takes it for writing.
    strikes: RwLock<()>,
    expectations: Mutex<Vec<Expectation>>,
}

/// The controls of a machine's disk, clock and rare code paths. They stay accessible while the
/// machine is taken, so a fault can begin or end during a node's start.
pub(crate) struct Hardware {
    pub(crate) disk: SimDisk,
    pub(crate) conduct: DiskConduct,
    pub(crate) skew: WallSkew,
    pub(crate) odds: Odds,
}

impl Hardware {
    fn of(machine: &Machine) -> Self {
        let host = &machine.host;
        let (disk, conduct) = (host.disk().clone(), host.conduct().clone());
        Self { disk, conduct, skew: host.skew().clone(), odds: host.odds().clone() }
    }
}

impl World {
    pub(crate) fn new(machines: Machines, recorder: &Recorder) -> Self {
        let Machines { fabric, all, reserve } = machines;
        Self(Arc::new(Inner {
            fabric,
            addresses: all.iter().map(Machine::address).collect(),
            hardware: all.iter().map(Hardware::of).collect(),
            count: AtomicUsize::new(all.len() - reserve),
            roles: all.iter().map(|machine| machine.config().roles.clone()).collect(),
            leaving: Mutex::default(),
            machines: all.into_iter().map(|machine| Mutex::new(Some(machine))).collect(),
            recorder: recorder.clone(),
            routing: Mutex::default(),
            safety_is_over: AtomicBool::new(false),
            had_quota: AtomicBool::new(false),
            lost: Mutex::default(),
            strikes: RwLock::default(),
            expectations: Mutex::default(),
        }))
    }

    pub(crate) fn fabric(&self) -> &Fabric {
        &self.0.fabric
    }

    pub(crate) fn addresses(&self) -> &[IpAddr] {
        &self.0.addresses[..self.count()]
    }

    pub(crate) fn count(&self) -> usize {
        self.0.count.load(Ordering::Relaxed)
    }

    /// The number of gateways, which are the first machines.
    pub(crate) fn gateways(&self) -> usize {
        self.0.roles.iter().take_while(|roles| roles.contains(&Role::Gateway)).count()
    }

    /// Takes a machine from the reserve. Its node has yet to join.
    pub(crate) fn grow(&self) -> Option<usize> {
        (self.count() < self.0.machines.len()).then(|| self.0.count.fetch_add(1, Ordering::Relaxed))
    }

    /// The machines that belong to the cluster, and any that a fault has taken.
    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.count()).filter(|&it| self.look(it, Machine::is_member) != Some(false)).collect()
    }

    pub(crate) fn with_role(&self, role: Role) -> Vec<usize> {
        self.members().into_iter().filter(|&index| self.0.roles[index].contains(&role)).collect()
    }

    pub(crate) fn node_id(&self, index: usize) -> Option<NodeId> {
        self.look(index, Machine::id).flatten()
    }

    pub(crate) fn index_of(&self, node: NodeId) -> Option<usize> {
        (0..self.count()).find(|&index| self.node_id(index) == Some(node))
    }

    pub(crate) fn leaving(&self) -> Option<NodeId> {
        *self.0.leaving.lock()
    }

    pub(crate) fn set_leaving(&self, node: Option<NodeId>) {
        *self.0.leaving.lock() = node;
    }

    /// Whether a machine's node was removed, or may be at any moment.
    pub(crate) fn has_left(&self, index: usize) -> bool {
        self.look(index, Machine::is_retired) == Some(true)
            || self.leaving().is_some_and(|node| self.node_id(index) == Some(node))
    }

    /// Switches off the machine of a removed node. `None` if a fault has taken it.
    pub(crate) async fn retire(&self, node: NodeId) -> Option<()> {
        let index = self.index_of(node)?;
        let mut machine = self.take(index)?;
        machine.retire().await;
        self.give_back(index, machine);
        self.set_leaving(None);
        Some(())
    }

    /// Lets new nemeses run until the next [`World::end_safety`].
    pub(crate) fn resume_faults(&self) {
        self.0.safety_is_over.store(false, Ordering::Relaxed);
    }

    pub(crate) fn end_safety(&self) {
        self.0.safety_is_over.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_safety_over(&self) -> bool {
        self.0.safety_is_over.load(Ordering::Relaxed)
    }

    /// From now on a write may be refused because of a quota.
    pub(crate) fn note_quota(&self) {
        self.0.had_quota.store(true, Ordering::Relaxed);
    }

    pub(crate) fn had_quota(&self) -> bool {
        self.0.had_quota.load(Ordering::Relaxed)
    }

    /// Removes the bucket's quota, trying each node in turn. `false` on timeout.
    pub(crate) async fn lift_quota(&self, timeout: Duration) -> bool {
        let began = Instant::now();
        while began.elapsed() < timeout {
            for index in 0..self.count() {
                let process = self.look(index, Machine::process).flatten();
                let Some((client, Process { life, .. })) = self.client(index).zip(process) else {
                    continue;
                };
                let lifting =
                    life.spawn(async move { client.set_quota(&bucket(), None).await.is_ok() });
                let left = timeout.saturating_sub(began.elapsed());
                if let Ok(Ok(true)) = tokio::time::timeout(left, lifting).await {
                    return true;
                }
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        false
    }

    /// The disk that is lost, and not replaced yet.
    pub(crate) fn lost(&self) -> Option<Lost> {
        self.0.lost.lock().clone()
    }

    pub(crate) fn set_lost(&self, lost: Option<Lost>) {
        *self.0.lost.lock() = lost;
    }

    /// See [`Inner::strikes`].
    pub(crate) fn strikes(&self) -> &RwLock<()> {
        &self.0.strikes
    }

    /// The objects of the lifecycle workloads that have not been audited.
    pub(crate) fn expectations(&self) -> MutexGuard<'_, Vec<Expectation>> {
        self.0.expectations.lock()
    }

    fn place(&self, index: usize) -> MutexGuard<'_, Option<Machine>> {
        self.0.machines[index].lock()
    }

    /// Inspects a machine. `None` if it is taken.
    pub(crate) fn look<T>(&self, index: usize, look: impl FnOnce(&Machine) -> T) -> Option<T> {
        self.place(index).as_ref().map(look)
    }

    /// A machine's hardware controls, available even while it is taken.
    pub(crate) fn hardware(&self, index: usize) -> &Hardware {
        &self.0.hardware[index]
    }

    /// Access to a machine's gateway, if it is running.
    pub(crate) fn door(&self, index: usize) -> Option<Door> {
        let mut door = self.look(index, Machine::door).flatten()?;
        if let Some(routing) = &*self.0.routing.lock() {
            door.backend =
                routing.choose(door.backend, self.process(index)?.host, self.addresses()[index]);
        }
        Some(door)
    }

    pub(crate) fn set_routing(&self, routing: Routing) {
        *self.0.routing.lock() = Some(routing);
    }

    /// The cluster client of a node's background workers, if the node is running.
    pub(crate) fn client(&self, index: usize) -> Option<Client> {
        let client = |node: &RunningNode| node.client().clone();
        self.look(index, |machine| machine.node().map(client)).flatten()
    }

    /// The newest map of the cluster that a node has.
    pub(crate) fn newest_map(&self) -> Option<Arc<ClusterMap>> {
        let clients = (0..self.count()).filter_map(|index| self.client(index));
        clients.map(|client| client.map()).max_by_key(|map| map.epoch)
    }

    /// The process of a node that has started.
    pub(crate) fn process(&self, index: usize) -> Option<Process> {
        let running = |machine: &Machine| machine.node().and_then(|_| machine.process());
        self.look(index, running).flatten()
    }

    /// Takes exclusive control of a machine until it is given back. `None` if it is already taken.
    pub(crate) fn take(&self, index: usize) -> Option<Machine> {
        self.place(index).take()
    }

    pub(crate) fn give_back(&self, index: usize, machine: Machine) {
        *self.place(index) = Some(machine);
    }

    /// Boots a machine that is down, and waits for its node. A failed start is a finding, unless
    /// the power was cut meanwhile.
    pub(crate) async fn start(&self, index: usize) {
        let Some(mut machine) = self.take(index) else { return };
        self.start_held(index, &mut machine).await;
        self.give_back(index, machine);
    }

    /// Like [`Self::start`], for a machine that the caller has taken.
    pub(crate) async fn start_held(&self, index: usize, machine: &mut Machine) {
        if machine.is_up() || !machine.is_member() {
            return;
        }
        match self.try_start(index, machine).await {
            Ok(()) => {}
            Err(why) if machine.is_dark() => {
                self.0.recorder.note(&format!("{} went dark at its start{why}", machine.name()));
                machine.cut(CutStyle::DropAll).await;
            }
            Err(why) => {
                let what = format!("{} does not start{why}", machine.name());
                self.0.recorder.find("L1", what);
                machine.kill().await;
            }
        }
    }

    /// Boots a taken machine, and returns the reason if it does not start. Records no finding.
    pub(crate) async fn try_start(
        &self,
        index: usize,
        machine: &mut Machine,
    ) -> Result<(), String> {
        let ended = self.until_started(index, machine.boot()).await;
        match ended.map(|joined| joined.map_err(anyhow::Error::from).flatten()) {
            Some(Ok(node)) => machine.started(node),
            Some(Err(error)) => return Err(format!(": {error:#}")),
            None => return Err(format!(" within {START_TIMEOUT:?}")),
        }
        Ok(())
    }

    /// Waits for a start. `None` on timeout. Disk time is excluded, because a timely start on a
    /// slow disk is not guaranteed.
    async fn until_started<T>(
        &self,
        index: usize,
        mut starting: JoinHandle<T>,
    ) -> Option<Result<T, JoinError>> {
        let (began, conduct) = (Instant::now(), self.hardware(index).conduct.clone());
        let before = conduct.taken();
        loop {
            let timeout = START_TIMEOUT + conduct.taken().saturating_sub(before);
            let left = timeout.saturating_sub(began.elapsed());
            match tokio::time::timeout(left, &mut starting).await {
                Ok(ended) => return Some(ended),
                Err(_late) if left.is_zero() => return None,
                Err(_late) => {}
            }
        }
    }

    /// Boots all that are down, at once.
    pub(crate) async fn start_all(&self) {
        self.start_first(self.count()).await;
    }

    /// Boots the first machines.
    pub(crate) async fn start_first(&self, count: usize) {
        futures::future::join_all((0..count).map(|index| self.start(index))).await;
    }

    /// Joins a machine's node to the cluster, with a token from the node at index `through`.
    pub(crate) async fn join(&self, index: usize, through: usize) -> Result<()> {
        let process = self.look(through, Machine::process).flatten();
        let token = process.context("the node that is to admit it is down")?.token().await?;
        let Some(mut machine) = self.take(index) else { bail!("somebody works on the machine") };
        let joined = match machine.keep_token(&token) {
            Ok(()) => self.try_start(index, &mut machine).await,
            Err(error) => Err(format!(": {error:#}")),
        };
        match joined {
            Ok(()) => machine.has_joined(),
            // The next attempt uses a new token.
            Err(_) => machine.kill().await,
        }
        self.give_back(index, machine);
        joined.map_err(|why| anyhow!("it does not start{why}"))
    }

    /// A machine whose node is no member yet.
    pub(crate) fn outsider(&self) -> Option<usize> {
        let is_outside = |machine: &Machine| !machine.is_member() && !machine.is_retired();
        (0..self.count()).find(|&index| self.look(index, is_outside) == Some(true))
    }

    /// Kills a machine's process. Returns `false` if it had none or is taken.
    pub(crate) async fn kill(&self, index: usize) -> bool {
        let Some(mut machine) = self.take(index) else { return false };
        let was_up = machine.is_up();
        machine.kill().await;
        self.give_back(index, machine);
        was_up
    }

    /// Like [`Self::kill`], but cuts the power.
    pub(crate) async fn cut(&self, index: usize, style: CutStyle) -> bool {
        let Some(mut machine) = self.take(index) else { return false };
        let was_up = machine.is_up();
        machine.cut(style).await;
        self.give_back(index, machine);
        was_up
    }

    /// Restarts a node that has failed fatally, as a process supervisor would.
    pub(crate) async fn restart_failed(&self, index: usize) {
        let has_failed =
            |machine: &Machine| machine.node().and_then(RunningNode::failure).is_some();
        if self.look(index, has_failed) == Some(true) {
            self.kill(index).await;
            self.start(index).await;
        }
    }

    /// Stops a node gracefully.
    pub(crate) async fn stop(&self, index: usize) {
        let Some(mut machine) = self.take(index) else { return };
        machine.stop().await;
        self.give_back(index, machine);
    }

    /// Fails unless all nodes report that they are ready.
    pub(crate) async fn all_ready(&self) -> Result<()> {
        self.first_ready(self.count()).await
    }

    /// Fails unless the first `count` nodes report that they are ready.
    pub(crate) async fn first_ready(&self, count: usize) -> Result<()> {
        for index in (0..count).filter(|&index| !self.has_left(index)) {
            let state = self.look(index, |machine| machine.node().map(RunningNode::not_ready));
            match state.flatten() {
                Some(reasons) if reasons.is_empty() => {}
                Some(reasons) => bail!("node-{}: {}", index + 1, reasons.join("; ")),
                None => bail!("node-{} does not run", index + 1),
            }
        }
        Ok(())
    }
}

/// The result of a node's task. `None` if the node dies, or on timeout, which aborts the task.
pub(crate) async fn within<T>(timeout: Duration, mut task: JoinHandle<T>) -> Option<T> {
    match tokio::time::timeout(timeout, &mut task).await {
        Ok(ended) => ended.ok(),
        Err(_late) => {
            task.abort();
            None
        }
    }
}
