//! A metadata plane in this process: three nodes over loopback, each on files of its own, started as the binary does.

use anyhow::{Context, Result, bail};
use ashlar_host::{Host, Shutdown, TaskHandle, TaskKind};
use ashlar_meta::{Beginning, Formation, MetaConfig, MetaNode, NotDone};
use ashlar_types::{
    ClusterId, Command, Epoch, KeyPoint, Node, NodeId, Outcome, RangeAnswer, RangeId, RangeOp,
    RangeQuery, Refusal, Role,
};
use ashlar_wire::{Dialer, Security};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

const VOTERS: u64 = 3;
/// What does not come to an end by then never will.
const PATIENCE: Duration = Duration::from_secs(30);
const LOOK_AGAIN: Duration = Duration::from_millis(1);
/// As a leader's duty does.
const LOOK_AT_SIZE: Duration = Duration::from_millis(500);

type Addresses = Arc<Mutex<BTreeMap<NodeId, String>>>;

struct Running {
    meta: Arc<MetaNode>,
    shutdown: Shutdown,
    serving: TaskHandle,
}

/// The nodes.
pub(crate) struct Plane {
    nodes: Mutex<BTreeMap<NodeId, Running>>,
}

impl Plane {
    /// Three voters of everything, with so many ranges of data.
    pub(crate) async fn start(dir: &Path, ranges: u64) -> Result<Arc<Self>> {
        let addresses = Addresses::default();
        let host = Host::real();
        let mut nodes = BTreeMap::new();
        for node in (1..=VOTERS).map(NodeId) {
            let dir = dir.join(node.to_string());
            let running = start(&host, node, dir, formation(ranges), &addresses).await?;
            nodes.insert(node, running);
        }
        Ok(Arc::new(Self { nodes: Mutex::new(nodes) }))
    }

    fn metas(&self) -> Vec<Arc<MetaNode>> {
        let nodes = self.nodes.lock();
        nodes.values().map(|running| running.meta.clone()).collect()
    }

    /// The node that leads a range, as far as its own word goes.
    fn leader(&self, range: RangeId) -> Option<(NodeId, Arc<MetaNode>)> {
        let nodes = self.nodes.lock();
        let leads = |node: NodeId, running: &Running| {
            let status = running.meta.status();
            status.iter().any(|group| group.range == range && group.leader == Some(node))
        };
        let found = nodes.iter().find(|(node, running)| leads(**node, running));
        found.map(|(node, running)| (*node, running.meta.clone()))
    }

    /// Waits until every range has a leader.
    pub(crate) async fn ready(&self, ranges: u64) -> Result<()> {
        let began = Instant::now();
        for range in (0..=ranges).map(RangeId) {
            while self.leader(range).is_none() {
                if began.elapsed() > PATIENCE {
                    bail!("{range} has no leader");
                }
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        }
        Ok(())
    }

    /// Waits until the rows of a range's objects take more than so many bytes; the key before which about half of them lie.
    pub(crate) async fn outgrown(&self, range: RangeId, bytes_max: u64) -> Result<KeyPoint> {
        let began = Instant::now();
        loop {
            if let Some((_, meta)) = self.leader(range)
                && let Ok(Some(at)) = meta.heavy_at(range, bytes_max).await
            {
                return Ok(at);
            }
            if began.elapsed() > PATIENCE {
                bail!("{range} has not grown to {bytes_max} bytes");
            }
            tokio::time::sleep(LOOK_AT_SIZE).await;
        }
    }

    /// Ends the node that leads a range, as a crash would.
    pub(crate) async fn kill_leader(&self, range: RangeId) -> Result<()> {
        let (leader, _) = self.leader(range).context("the range has a leader")?;
        let killed = {
            let mut nodes = self.nodes.lock();
            nodes.remove(&leader).context("it runs")?
        };
        killed.serving.abort();
        killed.shutdown.request();
        killed.meta.abandon().await;
        Ok(())
    }

    /// Ends all nodes.
    pub(crate) async fn stop(&self) {
        let nodes = {
            let mut nodes = self.nodes.lock();
            std::mem::take(&mut *nodes)
        };
        for running in nodes.into_values() {
            running.meta.stop().await;
            running.shutdown.request();
            running.serving.join().await;
        }
    }

    /// Begins to use the plane.
    pub(crate) fn route(self: &Arc<Self>) -> Route {
        Route { plane: self.clone(), known: None }
    }
}

fn formation(ranges: u64) -> Formation {
    let node = |id: u64| Node {
        id: NodeId(id),
        name: format!("node-{id}"),
        zone: "z".to_owned(),
        address: String::new(),
        roles: vec![Role::Meta],
        incarnation: 0,
    };
    Formation {
        cluster: ClusterId(77),
        nodes: (1..=VOTERS).map(node).collect(),
        voters: (1..=VOTERS).map(NodeId).collect(),
        region: "eu".to_owned(),
        ranges,
    }
}

async fn start(
    host: &Host,
    node: NodeId,
    dir: PathBuf,
    formation: Formation,
    book: &Addresses,
) -> Result<Running> {
    let host = host.clone().with_own_shutdown();
    let listener = host.network.listen("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    book.lock().insert(node, address);
    let known = book.clone();
    let addresses = Arc::new(move |node: NodeId| known.lock().get(&node).cloned());
    let config = MetaConfig { node, dir, ..MetaConfig::default() };
    let dialer = Dialer::new(host.clone(), &Security::Plain);
    let beginning = Beginning::Founder(formation);
    let meta = MetaNode::start(host.clone(), dialer, config, addresses, beginning).await?;
    let router = meta.routes().into_axum_router();
    let serve = Box::pin(ashlar_wire::serve(host.clone(), listener, Security::Plain, router));
    let serving = host.tasks.spawn(TaskKind::Background("port"), serve);
    Ok(Running { meta, shutdown: host.shutdown, serving })
}

/// The way to a key, as a gateway remembers it: asked for anew when the plane says that it has changed.
#[derive(Clone)]
pub(crate) struct Route {
    plane: Arc<Plane>,
    known: Option<(Arc<MetaNode>, RangeId, Epoch)>,
}

impl Route {
    /// The leader of the range that has a key; `None`: nobody says that he is.
    fn find(&self, at: &KeyPoint) -> Option<(Arc<MetaNode>, RangeId, Epoch)> {
        let here = self.plane.metas().into_iter().flat_map(|meta| meta.status());
        let data = here.map(|group| group.range).filter(|range| *range != RangeId::ROOT);
        let led = data.filter_map(|range| self.plane.leader(range).map(|(_, meta)| (meta, range)));
        led.into_iter().find_map(|(meta, range)| {
            let descriptor = meta.descriptor(range)?;
            descriptor.interval.contains(at).then(|| (meta.clone(), range, descriptor.epoch))
        })
    }

    async fn way(&mut self, at: &KeyPoint) -> Result<(Arc<MetaNode>, RangeId, Epoch)> {
        let began = Instant::now();
        loop {
            if let Some(known) = &self.known {
                return Ok(known.clone());
            }
            self.known = self.find(at);
            if self.known.is_none() {
                if began.elapsed() > PATIENCE {
                    bail!("no range leads {at:?}");
                }
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        }
    }

    /// Sends a command until it is applied. One whose end is unknown is sent again under its seq, and so is done once.
    pub(crate) async fn execute(&mut self, at: &KeyPoint, command: &Command) -> Result<()> {
        let began = Instant::now();
        while began.elapsed() < PATIENCE {
            let (meta, range, epoch) = self.way(at).await?;
            match meta.execute(range, epoch, command.clone()).await {
                Ok(reply) => match reply.outcome {
                    Outcome::Applied(_) => return Ok(()),
                    Outcome::Refused(Refusal::OutsideRange) => {}
                    Outcome::Refused(refusal) => bail!("refused: {refusal}"),
                },
                Err(
                    NotDone::Leader(_)
                    | NotDone::Epoch(_)
                    | NotDone::Busy { .. }
                    | NotDone::NoRoom
                    | NotDone::Unknown(_),
                ) => {}
            }
            self.known = None;
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        bail!("not done within {PATIENCE:?}")
    }

    /// A command of the cluster's own.
    pub(crate) async fn duty(&mut self, at: &KeyPoint, op: RangeOp) -> Result<()> {
        self.execute(at, &Command { caller: None, op }).await
    }

    /// Reads.
    pub(crate) async fn query(&mut self, at: &KeyPoint, query: RangeQuery) -> Result<RangeAnswer> {
        let began = Instant::now();
        while began.elapsed() < PATIENCE {
            let (meta, range, epoch) = self.way(at).await?;
            if let Ok(answer) = meta.query(range, epoch, query.clone()).await {
                return Ok(answer);
            }
            self.known = None;
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        bail!("not answered within {PATIENCE:?}")
    }
}
