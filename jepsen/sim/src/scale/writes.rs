//! Measures a cluster with many buckets while every gateway writes at the same low rate.

use super::cluster::{Cluster, SEED};
use super::counters::Counters;
use super::{Figure, ScaleArgs};
use crate::client::body;
use crate::invariants::c15::setup;
use crate::invariants::c15::state::Side;
use crate::options::Dice;
use anyhow::{Context, Result};
use ashlar_host::Traffic;
use ashlar_s3::PutObject;
use ashlar_types::{Description, WriteCondition};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use std::time::Duration;

/// Each gateway sends one PUT in this time.
const INTERVAL: Duration = Duration::from_secs(1);
/// Inline objects alternate with objects on data disks.
const LENGTHS: [usize; 2] = [100, 10_000];
/// Opens sessions and connections.
const WARM_UP_SECONDS: u16 = 10;

pub(super) async fn create_buckets(cluster: &Cluster, count: u16) -> Result<Vec<Side>> {
    let create = |number| async move {
        setup::create(&cluster.world, &format!("bucket-{number}"), false).await
    };
    futures::stream::iter(0..count).map(create).buffered(32).try_collect().await
}

pub(super) async fn measure(
    cluster: &Cluster,
    counters: &Counters,
    buckets: &[Side],
    args: &ScaleArgs,
) -> Result<Vec<Figure>> {
    let world = &cluster.world;
    let running: Vec<usize> = (0..world.count()).filter(|&it| world.door(it).is_some()).collect();
    let write_for = |phase: &'static str, seconds| {
        let prefix = format!("{phase}-{}", world.count());
        let writers =
            running.iter().map(|&it| write(buckets, it, format!("{prefix}-{it}"), seconds));
        try_join_all(writers)
    };
    let syncs = || running.iter().map(|&it| world.hardware(it).disk.syncs()).sum::<u64>();
    write_for("warm-up", WARM_UP_SECONDS).await?;
    counters.reset();
    cluster.take_traffic();
    let (began, synced) = (tokio::time::Instant::now(), syncs());
    write_for("sample", args.seconds).await?;
    let traffic = cluster.take_traffic();
    let root = traffic[cluster.root_leader()?];
    let rate = |count: u64| count as f64 / began.elapsed().as_secs_f64();
    let per_node = |count| rate(count) / running.len() as f64;
    let mean = |of: fn(&Traffic) -> u64| per_node(traffic.iter().map(of).sum());
    let calls = |service| per_node(counters.sum("ashlar_rpc_sent_total", Some(service)));
    if args.counters {
        counters.print(&format!("{} writing nodes, per node and second:", running.len()), per_node);
    }
    let mut figures = vec![
        Figure::new("Writing nodes", running.len() as f64),
        Figure::per_node("  Mean node, messages/s", mean(|node| node.messages)),
        Figure::per_node("  Mean node, bytes/s", mean(|node| node.bytes)),
        Figure::per_node("  Mean node, syncs/min", 60.0 * per_node(syncs() - synced)),
        Figure::new("  Mean node, data calls/s", calls("data")),
        Figure::new("  Mean node, heartbeat calls/s", calls("raft heartbeats")),
        Figure::new("  Root leader's node, messages/s", rate(root.messages)),
        Figure::new("  Root leader's node, bytes/s", rate(root.bytes)),
        Figure::new("  Root reads/s", rate(counters.sum("ashlar_root_reads_total", None))),
    ];
    // This asks the root, so it comes after the rates.
    let pairs = cluster.node_pairs().await?;
    figures.push(Figure::new("  Pairs of nodes that share a data range", pairs as f64));
    Ok(figures)
}

async fn write(buckets: &[Side], gateway: usize, prefix: String, seconds: u16) -> Result<()> {
    let dice = Dice::named(SEED, &prefix);
    tokio::time::sleep(Duration::from_millis(dice.below(1000))).await;
    let mut ticks = tokio::time::interval(INTERVAL);
    for (number, length) in (0..seconds).zip(LENGTHS.into_iter().cycle()) {
        ticks.tick().await;
        let side = &buckets[dice.index(buckets.len())];
        let (place, condition) =
            (side.place(&format!("{prefix}-{number}")), WriteCondition::Always);
        let put = PutObject { place, condition, description: Description::default(), token: None };
        let content = body(&Bytes::from(vec![0; length]));
        let written = side.ask(gateway, |backend| async move { backend.put(put, content).await });
        written.await.with_context(|| format!("a PUT through node-{} failed", gateway + 1))?;
    }
    Ok(())
}
