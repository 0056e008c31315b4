//! Three metadata nodes with one disk each, and a gateway.

use crate::proxy::Proxy;
use ashlar_client::{Client, Failure, Ticket};
use ashlar_host::{Fabric, Host, Life, Random, SimHost, Weather};
use ashlar_server::config::{Founder, Founding, NodeConfig};
use ashlar_server::identity::{NodeDir, RootKey};
use ashlar_server::node::RunningNode;
use ashlar_types::*;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const GATEWAY: usize = 3;
pub(crate) const OPERATOR: [u8; 4] = [127, 0, 0, 9];

pub(crate) struct Cluster {
    pub(crate) fabric: Fabric,
    /// A machine without a node.
    pub(crate) operator: Host,
    pub(crate) machines: Vec<Machine>,
}

pub(crate) struct Machine {
    pub(crate) hardware: SimHost,
    pub(crate) config: NodeConfig,
    index: usize,
    proxy: Option<Arc<Proxy>>,
    running: Option<(Host, Life, RunningNode)>,
}

impl Cluster {
    pub(crate) async fn start(ranges: u64, proxy: Option<&Arc<Proxy>>) -> Self {
        Self::start_configured(ranges, proxy, |_| {}).await
    }

    pub(crate) async fn start_configured(
        ranges: u64,
        proxy: Option<&Arc<Proxy>>,
        configure: fn(&mut NodeConfig),
    ) -> Self {
        Self::build(4, ranges, proxy, configure).await
    }

    /// One of the `nodes` is the gateway.
    pub(crate) async fn with_nodes(nodes: u64, ranges: u64, proxy: Option<&Arc<Proxy>>) -> Self {
        Self::build(nodes, ranges, proxy, |_| {}).await
    }

    async fn build(
        nodes: u64,
        ranges: u64,
        proxy: Option<&Arc<Proxy>>,
        configure: fn(&mut NodeConfig),
    ) -> Self {
        let founding = founding(nodes, ranges);
        let fabric = Fabric::new(1, Weather::default());
        let mut machines: Vec<_> = (0..founding.nodes.len())
            .map(|index| Machine::new(&fabric, &founding, index, proxy.cloned()))
            .collect();
        machines.iter_mut().for_each(|machine| configure(&mut machine.config));
        futures::future::join_all(machines.iter_mut().map(Machine::boot)).await;
        let (operator, _) = SimHost::new(&fabric, OPERATOR.into(), 9).boot();
        let cluster = Self { fabric, operator, machines };
        until("all nodes serve", async || cluster.nodes().all(|node| node.not_ready().is_empty()))
            .await;
        cluster
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &RunningNode> {
        self.machines.iter().filter_map(|machine| Some(&machine.running.as_ref()?.2))
    }

    pub(crate) fn client(&self) -> &Client {
        self.machines[GATEWAY].node().client()
    }

    pub(crate) async fn create_bucket(&self, name: &str) -> BucketId {
        let name = BucketName::parse(name).unwrap();
        self.client().create_bucket(&name, "owner").await.unwrap().row.bucket
    }
}

fn founding(nodes: u64, ranges: u64) -> Founding {
    let founder = |id: u64| Founder {
        id,
        name: format!("node-{id}"),
        zone: format!("zone-{id}"),
        address: format!("127.0.0.{id}:7400"),
        roles: if id == 4 { vec![Role::Gateway] } else { vec![Role::Meta, Role::Data] },
    };
    Founding {
        cluster: ClusterId(7).to_string(),
        nodes: (1..=nodes).map(founder).collect(),
        ranges,
    }
}

impl Machine {
    /// The only machine of a cluster, not yet started.
    pub(crate) fn single() -> Self {
        Self::new(&Fabric::new(1, Weather::default()), &founding(1, 1), 0, None)
    }

    fn new(fabric: &Fabric, founding: &Founding, index: usize, proxy: Option<Arc<Proxy>>) -> Self {
        let Founder { id, name, zone, address, roles } = founding.nodes[index].clone();
        let ip = format!("127.0.0.{id}");
        let disks = if index == GATEWAY { Vec::new() } else { vec!["/disk".into()] };
        let base = NodeConfig::on_disks(Path::new("/node"), &disks);
        let mut config =
            NodeConfig { name: Some(name), zone, roles, founding: Some(founding.clone()), ..base };
        config.internal.listen =
            if proxy.is_some() { format!("{ip}:7401") } else { address.clone() };
        config.internal.advertise = Some(address);
        config.internal.tls = false;
        config.s3.listen = format!("{ip}:9000");
        config.admin.serve = false;
        config.audit.orphan_grace_seconds = 0;
        "memory".clone_into(&mut config.meta.engine);
        (config.meta.wal_file_bytes, config.meta.reserve_bytes) = (4 << 20, 2 << 20);
        (config.data.small_segment_bytes, config.data.large_segment_bytes) = (1 << 20, 8 << 20);
        (config.data.reserve_bytes, config.data.direct_io) = (2 << 20, false);
        let hardware = SimHost::new(fabric, ip.parse().unwrap(), id);
        let key = RootKey {
            access_key: "ASHLTEST".to_owned(),
            secret_key: "only for this test".to_owned(),
        };
        NodeDir::open(&hardware.boot().0, &config.dir).unwrap().set_root_key(&key).unwrap();
        Self { hardware, config, index, proxy, running: None }
    }

    pub(crate) async fn boot(&mut self) {
        let (mut host, life) = self.hardware.boot();
        if let Some(proxy) = self.proxy.clone() {
            host.random = Arc::new(ShortBatches(host.random));
            let (from, to) = (self.config.address(), self.config.internal.listen.clone());
            life.spawn(proxy.serve(host.clone(), self.index, from, to));
        }
        let node = life.spawn(RunningNode::start(host.clone(), self.config.clone())).await;
        self.running = Some((host, life, node.unwrap().unwrap()));
    }

    pub(crate) async fn kill(&mut self) {
        self.hardware.kill(self.life()).await;
        self.running = None;
    }

    pub(crate) async fn stop(&mut self) {
        let (_, life, node) = self.running.take().unwrap();
        life.spawn(node.stop()).await.unwrap();
        self.hardware.kill(&life).await;
    }

    pub(crate) fn host(&self) -> &Host {
        &self.running.as_ref().unwrap().0
    }

    pub(crate) fn life(&self) -> &Life {
        &self.running.as_ref().unwrap().1
    }

    pub(crate) fn node(&self) -> &RunningNode {
        &self.running.as_ref().unwrap().2
    }
}

/// Limits every audit batch to one reference, so that the proxy can stop an audit anywhere.
struct ShortBatches(Arc<dyn Random>);

impl Random for ShortBatches {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.fill(bytes);
    }

    fn rarely(&self, turn: &'static str) -> bool {
        turn == "audit-short-batch"
    }
}

pub(crate) async fn sleep_ms(span: u64) {
    Host::real().clock.sleep(Duration::from_millis(span)).await;
}

/// Waits for up to 100 s, which is less than the delay before the first scheduled audit.
pub(crate) async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    for _ in 0..2000 {
        if is_so().await {
            return;
        }
        sleep_ms(50).await;
    }
    panic!("timed out waiting until {what}");
}

pub(crate) async fn put(
    client: &Client,
    at: &KeyPoint,
    content: Content,
    ticket: Option<Ticket>,
) -> Result<Applied, Failure> {
    let put = Put {
        at: at.clone(),
        bucket_epoch: Epoch(1),
        condition: WriteCondition::Always,
        object: ObjectId(1),
        modified_ms: 1,
        etag: Etag { md5: [1; 16], parts: 0 },
        checksums: Vec::new(),
        description: Description::default(),
        content,
        token: None,
    };
    client.execute(ticket, at, RangeOp::Put(Box::new(put))).await
}
