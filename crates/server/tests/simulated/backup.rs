//! Backups of many ranges are consistent, and delay writes only briefly.

use crate::cluster::{Cluster, GATEWAY, OPERATOR, put, sleep_ms};
use crate::proxy::Proxy;
use ashlar_catalog::{OrderedMap, RangeReader};
use ashlar_host::{Passage, Weather};
use ashlar_meta::{load_backup, read_backup};
use ashlar_server::backup::save;
use ashlar_server::operator::Member;
use ashlar_types::*;
use ashlar_wire::Security;
use std::cell::{Cell, RefCell};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

/// A writer that puts each object in another range, after the previous one is acknowledged.
struct Chain<'a> {
    cluster: &'a Cluster,
    buckets: Vec<BucketId>,
    written: RefCell<Vec<KeyPoint>>,
    backups: Cell<u32>,
}

impl<'a> Chain<'a> {
    async fn new(cluster: &'a Cluster) -> Self {
        let mut buckets = Vec::new();
        for number in 0..8 {
            buckets.push(cluster.create_bucket(&format!("bucket-{number}")).await);
        }
        let chain = Self { cluster, buckets, written: RefCell::default(), backups: Cell::new(0) };
        for _ in 0..8 {
            chain.write().await;
        }
        chain
    }

    async fn write(&self) {
        let number = self.written.borrow().len();
        let at = KeyPoint::new(self.buckets[number % self.buckets.len()], number.to_string());
        put(self.cluster.client(), &at, Content::default(), None).await.unwrap();
        self.written.borrow_mut().push(at);
    }

    /// Takes a backup while writing, and checks that it holds a prefix of the chain. Returns the longest write.
    async fn back_up(&self, label: &str) -> Duration {
        let machine = &self.cluster.machines[GATEWAY];
        let (host, acknowledged) = (&self.cluster.operator, self.written.borrow().len());
        let member = Member::at(host, &machine.config.address(), &Security::Plain);
        let dir =
            Path::new("/backups").join(self.backups.replace(self.backups.get() + 1).to_string());
        let (began, is_done, mut longest) = (host.clock.now(), Cell::new(false), Duration::ZERO);
        let saving = async {
            Box::pin(save(host, &member, &dir)).await.unwrap();
            is_done.set(true);
        };
        let writing = async {
            while !is_done.get() {
                let began = host.clock.now();
                self.write().await;
                longest = longest.max(host.clock.now() - began);
                sleep_ms(10).await;
            }
        };
        tokio::join!(saving, writing);
        let ranges = read_backup(&*host.disk, &dir).unwrap().ranges;
        let view = load_backup(&*host.disk, &dir).unwrap().view();
        let has = |at: &KeyPoint| {
            let id = ranges.iter().find(|one| one.range.interval.contains(at)).unwrap().range.id;
            let query =
                RangeQuery::Object { at: at.clone(), bucket_epoch: Epoch(1), span: Span::Nothing };
            let answer = RangeReader::open(&*view, id).unwrap().unwrap().query(&query);
            matches!(answer, Ok(RangeAnswer::Object { .. }))
        };
        let saved: Vec<bool> = self.written.borrow().iter().map(has).collect();
        assert!(
            saved[acknowledged - 1] && saved.is_sorted_by(|earlier, later| earlier >= later),
            "{label}: {saved:?}"
        );
        println!(
            "{label}: {} ranges in {:?}, longest write {longest:?}",
            ranges.len() - 1,
            host.clock.now() - began
        );
        longest
    }
}

async fn back_up_under_faults(ranges: u64) {
    let mut cluster = Cluster::start(ranges, None).await;
    let (latency, jitter) = (Duration::from_millis(1), Duration::from_millis(1));
    cluster.fabric.set_weather(Weather { latency, jitter, ..Weather::default() });
    let chain = Chain::new(&cluster).await;
    assert!(chain.back_up("healthy").await < Duration::from_millis(200));

    let stalled = cluster.machines[1].life();
    let stall = async {
        sleep_ms(30).await;
        stalled.pause();
        sleep_ms(700).await;
        stalled.resume();
    };
    tokio::join!(chain.back_up("one node stalls"), stall);

    let Chain { buckets, written, backups, .. } = chain;
    cluster.machines[0].kill().await;
    Chain { cluster: &cluster, buckets, written, backups }.back_up("one node is killed").await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_outlasts_a_stall_and_elections() {
    Box::pin(back_up_under_faults(24)).await;
}

/// The delay makes the nodes take their views at different times, in some runs by more than a hold lasts.
#[tokio::test(start_paused = true)]
async fn a_late_node_does_not_break_the_cut() {
    let cluster = Cluster::start(8, None).await;
    let chain = Chain::new(&cluster).await;
    let (from, to) = (OPERATOR.into(), cluster.machines[1].hardware.address());
    let held_writes = async |start_ms, delay_ms| {
        let delay = async {
            sleep_ms(start_ms).await;
            cluster.fabric.set_passage(from, to, Passage::Held);
            sleep_ms(delay_ms).await;
            cluster.fabric.heal();
        };
        tokio::join!(chain.back_up("late node"), delay).0 > Duration::from_millis(50)
    };
    let mut start_ms = 10;
    while !held_writes(start_ms, 100).await {
        start_ms += 1;
        assert!(start_ms < 100, "no delay fell into a hold");
    }
    for start_ms in start_ms..start_ms + 3 {
        held_writes(start_ms, 700).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_older_protocol_is_used_only_while_a_leader_needs_it() {
    let proxy = Arc::<Proxy>::default();
    let cluster = Cluster::start(8, Some(&proxy)).await;
    let chain = Chain::new(&cluster).await;
    chain.back_up("upgraded").await;
    assert_eq!(proxy.total("Metadata/Cut"), 0);
    proxy.refused.lock().push((1, "Backup/", Code::Unimplemented));
    chain.back_up("mixed").await;
    assert!(proxy.total("Metadata/Cut") >= 9);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_misses_the_probe_takes_part() {
    let proxy = Arc::<Proxy>::default();
    let cluster = Cluster::start(8, Some(&proxy)).await;
    let chain = Chain::new(&cluster).await;
    proxy.refused.lock().push((1, "Metadata/Leaders", Code::Internal));
    chain.back_up("unknown leader").await;
}

mod deep {
    #[tokio::test(start_paused = true)]
    async fn a_backup_of_many_ranges_outlasts_a_stall_and_elections() {
        let ranges =
            std::env::var("ASHLAR_TEST_RANGES").map_or(200, |count| count.parse().unwrap());
        Box::pin(super::back_up_under_faults(ranges)).await;
    }
}
