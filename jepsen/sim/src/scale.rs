//! `ashlar-sim scale`: measures what an idle control plane costs at several cluster sizes.
//!
//! Traffic is counted in virtual time, so it does not depend on the machine. The run fails if the root's load per node
//! grows with the cluster, or if the mean node exceeds a message budget that is the same for all sizes. It also fails if a
//! node is late to report a lost range.

mod cluster;
mod counters;
mod planning;
mod readiness;
mod writes;

use anyhow::Result;
use ashlar_host::Traffic;
use cluster::Cluster;
use counters::Counters;
use std::time::Duration;

/// The factor by which the root's load per node may exceed that of the smallest cluster. Ids get longer, for example.
const TOLERANCE: f64 = 1.25;
/// The same for the load of the mean node under writes.
const NODE_TOLERANCE: f64 = 1.2;
/// The budget of an idle node, in messages sent and received per second, and the addition for each range that it leads.
const NODE_MESSAGES_MAX: f64 = 90.0;
const RANGE_MESSAGES_MAX: f64 = 65.0;
/// Nodes stop pinging each other within this time after the last change.
const QUIET_AFTER: Duration = Duration::from_secs(6);
/// Every node polls the root within this time.
const PROPAGATION: Duration = Duration::from_secs(2);
/// The limit on a stall in any partition.
const RELAYED_READ_MAX: Duration = Duration::from_millis(1500);

#[derive(clap::Args)]
pub(crate) struct ScaleArgs {
    /// The cluster sizes to compare.
    #[arg(long, value_delimiter = ',', default_value = "10,31", value_parser = clap::value_parser!(u8).range(4..200))]
    nodes: Vec<u8>,
    /// Disks per node.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..))]
    disks: u8,
    /// Metadata ranges per node, each with three replicas.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    ranges: u16,
    /// Simulated seconds for which idle traffic is counted. A shorter time catches periodic jobs unevenly.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
    /// Create this many buckets, and also measure while each node writes one object per second.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    buckets: Option<u16>,
    /// Then lose one node, add a tenth of the nodes, and measure the writes again.
    #[arg(long, requires = "buckets")]
    replace: bool,
    /// Print all counters after each sample with writes.
    #[arg(long, requires = "buckets")]
    counters: bool,
}

/// One measurement of one cluster.
struct Figure {
    name: &'static str,
    value: f64,
    /// It must grow no faster than the number of nodes.
    is_root_load: bool,
    /// It must not grow with the number of nodes.
    is_node_load: bool,
    /// The limit at any cluster size.
    budget: f64,
}

impl Figure {
    fn new(name: &'static str, value: f64) -> Self {
        Self { name, value, is_root_load: false, is_node_load: false, budget: f64::INFINITY }
    }

    fn per_node(name: &'static str, value: f64) -> Self {
        Self { is_node_load: true, ..Self::new(name, value) }
    }

    fn of_root(name: &'static str, value: f64) -> Self {
        Self { is_root_load: true, ..Self::new(name, value) }
    }
}

/// Prints a table, and returns whether the target is met.
pub(crate) fn run(args: &ScaleArgs) -> Result<bool> {
    let counters = Counters::install()?;
    let mut sizes = args.nodes.clone();
    sizes.sort_unstable();
    let mut columns = Vec::new();
    for &nodes in &sizes {
        columns.push(crate::runtime(cluster::SEED)?.block_on(measure(nodes, args, &counters))?);
    }
    let mut is_met = true;
    for (row, first) in columns[0].iter().enumerate() {
        let values = columns.iter().map(|column| column[row].value);
        let cells: Vec<String> = values.clone().map(|value| format!("{value:>12.0}")).collect();
        let limit = TOLERANCE * first.value / f64::from(sizes[0]);
        let budget = if first.is_node_load { NODE_TOLERANCE * first.value } else { first.budget };
        let is_over = values.clone().any(|value| value > budget);
        let is_linear = values.zip(&sizes).all(|(value, &nodes)| value / f64::from(nodes) < limit);
        let is_missed = first.is_root_load && !is_linear;
        let remark = if is_missed {
            "  grows faster than the cluster"
        } else if is_over {
            "  exceeds its budget"
        } else {
            ""
        };
        println!("{:<44}{}{remark}", first.name, cells.concat());
        is_met &= !is_missed && !is_over;
    }
    Ok(is_met)
}

async fn measure(nodes: u8, args: &ScaleArgs, counters: &Counters) -> Result<Vec<Figure>> {
    let ranges = u64::from(nodes) * u64::from(args.ranges);
    let added = if args.replace { nodes.div_ceil(10) } else { 0 };
    let cluster = Box::pin(Cluster::start(nodes, added, args.disks.into(), ranges)).await?;
    let buckets = Box::pin(writes::create_buckets(&cluster, args.buckets.unwrap_or(0))).await?;
    tokio::time::sleep(preload_time(args.buckets)).await;
    let map = cluster.client.map();
    let mut figures = vec![
        Figure::new("Nodes", map.nodes.len() as f64),
        Figure::new("Disks", map.disks.len() as f64),
        Figure::new("Placement groups", map.groups.len() as f64),
        Figure::new("Ranges", ranges as f64),
    ];
    figures.extend(idle(&cluster, counters, args).await?);
    if !buckets.is_empty() {
        let write = || Box::pin(writes::measure(&cluster, counters, &buckets, args));
        figures.extend(write().await?);
        if args.replace {
            let began = tokio::time::Instant::now();
            Box::pin(cluster.lose_one_and_expand()).await?;
            let taken = began.elapsed().as_secs_f64();
            figures.push(Figure::new("Losing a node and expanding, s", taken));
            figures.extend(write().await?);
        }
        Box::pin(cluster.kill()).await;
        return Ok(figures);
    }

    counters.reset();
    Box::pin(cluster.change_topology()).await?;
    tokio::time::sleep(PROPAGATION).await;
    cluster.check_maps_are_newer(map.epoch)?;
    let bytes = counters.sum("ashlar_root_read_bytes_total", None);
    figures.push(Figure::of_root("Root answers in 2 s after a change, bytes", bytes as f64));
    // In a smaller cluster, the root leader may hold every range.
    if args.nodes.iter().all(|&nodes| nodes >= 7) {
        figures.extend(Box::pin(partitions(&cluster)).await?);
    }
    Box::pin(cluster.kill()).await;

    figures.push(Figure::new("Planning the first placement, CPU ms", planning::first(&map)?));
    figures.push(Figure::new("Planning 10% more nodes, CPU ms", planning::expansion(&map)?));
    Ok(figures)
}

/// The time in which every gateway reads the settings of all new buckets from the root, which it does once.
fn preload_time(buckets: Option<u16>) -> Duration {
    // A gateway preloads up to ten pages of 1,000 buckets. It pauses 10 s after each, and gets as long again for the reads.
    const PAGE_TIME: Duration = Duration::from_secs(20);
    buckets.map_or(Duration::ZERO, |count| PAGE_TIME * u32::from(count / 1000 + 1).min(10))
}

async fn partitions(cluster: &Cluster) -> Result<Vec<Figure>> {
    let (read, report) = readiness::measure(cluster).await?;
    let time = |name, time: Duration, limit: Duration| Figure {
        budget: 1000.0 * limit.as_secs_f64(),
        ..Figure::new(name, 1000.0 * time.as_secs_f64())
    };
    Ok(vec![
        time("Read without a link to any voter, ms", read, RELAYED_READ_MAX),
        time("All nodes report a lost range after, ms", report, readiness::REPORTED_WITHIN),
    ])
}

async fn idle(cluster: &Cluster, counters: &Counters, args: &ScaleArgs) -> Result<Vec<Figure>> {
    let seconds = args.seconds;
    let budget = NODE_MESSAGES_MAX + RANGE_MESSAGES_MAX * f64::from(args.ranges);
    tokio::time::sleep(QUIET_AFTER).await;
    counters.reset();
    cluster.take_traffic();
    tokio::time::sleep(Duration::from_secs(seconds.into())).await;
    let traffic = cluster.take_traffic();
    let root = traffic[cluster.root_leader()?];
    let rate = |count: u64| count as f64 / f64::from(seconds);
    let per_node = |count| rate(count) / traffic.len() as f64;
    let mean = |of: fn(&Traffic) -> u64| per_node(traffic.iter().map(of).sum());
    let calls = |service| per_node(counters.sum("ashlar_rpc_sent_total", Some(service)));
    let visits = counters.sum("ashlar_worker_range_visits_total", None);
    let counted = |name| rate(counters.sum(name, None));
    Ok(vec![
        Figure { budget, ..Figure::new("Mean node, messages/s", mean(|node| node.messages)) },
        Figure::new("Mean node, bytes/s", mean(|node| node.bytes)),
        // The root leader pings each node twice per second.
        Figure { budget: 3.0, ..Figure::new("Mean node, pings/s", calls("data")) },
        Figure::new("Mean node, heartbeat calls/s", calls("raft heartbeats")),
        // Polling would take at least two visits per range and second.
        Figure {
            budget: f64::from(args.ranges),
            ..Figure::new("Mean node, range visits by workers/s", per_node(visits))
        },
        Figure::of_root("Root leader's node, messages/s", rate(root.messages)),
        Figure::of_root("Root leader's node, bytes/s", rate(root.bytes)),
        Figure::of_root("Root reads/s", counted("ashlar_root_reads_total")),
        Figure::of_root("Root answers, bytes/s", counted("ashlar_root_read_bytes_total")),
    ])
}
