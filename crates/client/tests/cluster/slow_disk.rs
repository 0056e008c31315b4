//! Reads and writes while a disk is slow: how long they wait, and which disks they use. In paused
//! time, so that only the disks cause delays.

use crate::fake::{FakeCluster, Fault, LATE, disk};
use crate::{MIB, content_of, missing, pieces, read, the_key, write};
use ashlar_client::{Column, Failure};
use ashlar_host::{Clock, Host, MemoryNetwork, Monotonic};
use ashlar_types::{Content, ExtentOwner, MissingExtent, ObjectId, Profile, Slot, SlotSet};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(10);

/// Reads an object repeatedly, with pauses. Returns the longest latency.
async fn read_for(
    cluster: &FakeCluster,
    (content, bytes): &(Content, Bytes),
    span: Duration,
) -> Duration {
    let clock = &cluster.host.clock;
    let (began, mut slowest) = (clock.now(), Duration::ZERO);
    while clock.now() - began < span {
        let asked = clock.now();
        assert_eq!(read(cluster, content, 0, bytes.len()).await.unwrap(), *bytes);
        slowest = slowest.max(clock.now() - asked);
        clock.sleep(PAUSE).await;
    }
    slowest
}

/// An object of four equal cells, read often enough that the client knows the usual disk latency.
async fn known_object(cluster: &FakeCluster) -> (Content, Bytes) {
    let bytes = content_of(128 << 10);
    let (content, _ticket) = write(cluster, &bytes).await.unwrap();
    let object = (content, bytes);
    assert!(read_for(cluster, &object, Duration::from_secs(2)).await < PAUSE);
    object
}

/// Writes single-stripe objects repeatedly, with pauses. Returns the longest latency and the
/// profiles used.
async fn write_for(cluster: &FakeCluster, span: Duration) -> (Duration, BTreeSet<Profile>) {
    let (clock, bytes) = (&cluster.host.clock, content_of(70_000));
    let (began, mut slowest, mut codes) = (clock.now(), Duration::ZERO, BTreeSet::new());
    while clock.now() - began < span {
        let asked = clock.now();
        let (content, _ticket) = write(cluster, &bytes).await.unwrap();
        slowest = slowest.max(clock.now() - asked);
        assert_eq!(missing(&content), [0]);
        codes.insert(content.extents[0].profile);
        clock.sleep(PAUSE * 5).await;
    }
    (slowest, codes)
}

/// The cluster is only as wide as its profile, so every wide group contains the slow disk.
#[tokio::test(start_paused = true)]
async fn short_extents_go_around_a_slow_disk_whole_and_long_ones_wait_for_it() {
    let ping_every = Duration::from_millis(500);
    let cluster = FakeCluster::start_in_memory_as(|config| config.ping_every = ping_every).await;
    cluster.fault(2, Fault::LateWrites);
    write_for(&cluster, Duration::from_secs(5)).await;
    let (slowest, codes) = write_for(&cluster, Duration::from_secs(2)).await;
    assert!(slowest < LATE / 2, "{slowest:?}");
    assert_eq!(codes, BTreeSet::from([Profile::RS_1_2]));
    let (long, _ticket) = write(&cluster, &content_of(2 * MIB)).await.unwrap();
    assert_eq!((long.extents[0].profile, missing(&long)), (Profile::RS_4_2, vec![0]));

    cluster.with(|shared| shared.faults.clear());
    cluster.host.clock.sleep(Duration::from_secs(301)).await;
    let (slowest, codes) = write_for(&cluster, Duration::from_secs(2)).await;
    assert!(slowest < LATE / 2, "{slowest:?}");
    assert_eq!(codes, BTreeSet::from([Profile::RS_4_2]), "it is tried again");
}

/// The node answers pings, so the disk is not considered dead. Each write to it times out and then
/// lacks a shard.
#[tokio::test(start_paused = true)]
async fn short_extents_go_around_a_disk_that_acknowledges_nothing() {
    let ping_every = Duration::from_millis(500);
    let cluster = FakeCluster::start_in_memory_as(|config| config.ping_every = ping_every).await;
    cluster.fault(2, Fault::StallsWrites);
    let (bytes, mut short) = (content_of(70_000), 0);
    loop {
        let (content, _ticket) = write(&cluster, &bytes).await.unwrap();
        if missing(&content) == [0] {
            break;
        }
        assert_eq!(missing(&content), [1]);
        short += 1;
        assert!(short < 20, "it is still written to");
    }
    let (slowest, codes) = write_for(&cluster, Duration::from_secs(2)).await;
    assert!(slowest < LATE / 2, "{slowest:?}");
    assert_eq!(codes, BTreeSet::from([Profile::RS_1_2]));
}

/// This happens when the disks share a machine or a switch.
#[tokio::test(start_paused = true)]
async fn d1_after_all_homes_have_stood_still_the_last_one_to_go_on_is_not_given_up() {
    let cluster = FakeCluster::start_in_memory().await;
    let (clock, bytes) = (&cluster.host.clock, content_of(70_000));
    (1..=6).for_each(|node| cluster.fault(node, Fault::StallsWrites));
    let going_on = async {
        clock.sleep(Duration::from_secs(1)).await;
        cluster.with(|shared| shared.faults.retain(|(home, _)| *home == disk(6)));
        clock.sleep(LATE).await;
        cluster.with(|shared| shared.faults.clear());
    };
    let (written, ()) = futures::join!(write(&cluster, &bytes), going_on);
    assert_eq!(missing(&written.unwrap().0), [0]);
}

/// Only some slots wait: the others have been acknowledged, or their buffers have room.
#[tokio::test(start_paused = true)]
async fn a_pause_of_all_disks_costs_no_shard_and_no_rewrite() {
    for (length, waiting) in [(70_000, 1), (70_000, 2), (12 * MIB, 1), (12 * MIB, 2)] {
        let (cluster, bytes) = (FakeCluster::start_in_memory().await, content_of(length));
        (1..=6).for_each(|node| cluster.fault(node, Fault::ReportsStall));
        (1..=waiting).for_each(|node| cluster.fault(node, Fault::StallsWrites));
        let recovery = async {
            cluster.host.clock.sleep(Duration::from_millis(700)).await;
            cluster.with(|shared| shared.faults.clear());
        };
        let (written, ()) = futures::join!(write(&cluster, &bytes), recovery);
        assert_eq!(missing(&written.unwrap().0), [0], "{length} bytes, {waiting} waiting");
        assert_eq!(cluster.with(|shared| shared.begun.len()), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn l1_reports_of_stalls_delay_a_write_only_beyond_the_parity_and_for_under_a_second() {
    for (reporting, limit_ms) in [(1, 400), (2, 400), (6, 1000)] {
        let cluster = FakeCluster::start_in_memory().await;
        (1..=reporting).for_each(|node| cluster.fault(node, Fault::ReportsStall));
        cluster.fault(1, Fault::StallsWrites);
        let asked = cluster.host.clock.now();
        let (content, _ticket) = write(&cluster, &content_of(70_000)).await.unwrap();
        let took = cluster.host.clock.now() - asked;
        assert_eq!(missing(&content), [1]);
        assert!(took.as_millis() < limit_ms, "{reporting} reporting: {took:?}");
    }
}

/// The client's process or machine was paused, and it has yet to read the replies that arrived
/// meanwhile.
#[tokio::test(start_paused = true)]
async fn d1_a_client_that_has_stood_still_gives_up_no_home_for_that() {
    // The client's timeout is four seconds.
    for seconds in [1, 5] {
        let cluster = FakeCluster::start_in_memory().await;
        let bytes = content_of(70_000);
        cluster.fault(6, Fault::LateWrites);
        let standing_still = async {
            cluster.host.clock.sleep(LATE / 2).await;
            tokio::time::advance(Duration::from_secs(seconds)).await;
        };
        let (written, ()) = futures::join!(write(&cluster, &bytes), standing_still);
        assert_eq!(missing(&written.unwrap().0), [0], "{seconds} s");
    }
}

/// Every sleep ends late, as on an overloaded machine.
struct LateClock(Arc<dyn Clock>);

impl Clock for LateClock {
    fn now(&self) -> Monotonic {
        self.0.now()
    }

    fn wall_ms(&self) -> u64 {
        self.0.wall_ms()
    }

    fn sleep(&self, span: Duration) -> BoxFuture<'static, ()> {
        self.0.sleep(span.max(LATE * 3))
    }
}

/// The disk's node answers pings, and all other disks acknowledged their shards long ago.
#[tokio::test(start_paused = true)]
async fn l1_a_client_that_is_slow_itself_gives_up_a_home_that_acknowledges_nothing() {
    let mut host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 20)));
    host.clock = Arc::new(LateClock(host.clock.clone()));
    let patience = Duration::from_secs(10);
    let cluster = FakeCluster::start_on(host, &[], |config| config.patience = patience).await;
    cluster.fault(2, Fault::StallsWrites);
    let asked = cluster.host.clock.now();
    let (content, _ticket) = write(&cluster, &content_of(70_000)).await.unwrap();
    assert_eq!(missing(&content), [1]);
    let took = cluster.host.clock.now() - asked;
    assert!(took < patience / 2, "{took:?}");
}

/// Writes objects while all disks are paused.
async fn write_at_a_standstill(
    cluster: &FakeCluster,
    count: usize,
    span: Duration,
) -> Vec<Content> {
    let bytes = content_of(70_000);
    (1..=6).for_each(|node| cluster.fault(node, Fault::StallsWrites));
    let going_on = async {
        cluster.host.clock.sleep(span).await;
        cluster.with(|shared| shared.faults.clear());
    };
    let writes = join_all((0..count).map(|_| write(cluster, &bytes)));
    let (written, ()) = futures::join!(writes, going_on);
    written.into_iter().map(|written| written.unwrap().0).collect()
}

/// A cluster whose disks are known to take three seconds. The client's timeout is four.
async fn known_to_take_long() -> FakeCluster {
    let cluster = FakeCluster::start_in_memory().await;
    write_at_a_standstill(&cluster, 20, Duration::from_secs(3)).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn l1_a_home_that_acknowledges_nothing_is_waited_for_no_longer_than_a_verb_may_take() {
    let cluster = known_to_take_long().await;
    let clock = &cluster.host.clock;
    cluster.fault(2, Fault::StallsWrites);
    let asked = clock.now();
    let (content, _ticket) = write(&cluster, &content_of(70_000)).await.unwrap();
    assert_eq!(missing(&content), [1]);
    let took = clock.now() - asked;
    assert!(took < Duration::from_secs(5), "{took:?}");
}

/// The disks are overloaded. Giving up would rewrite extents elsewhere and add to the load.
#[tokio::test(start_paused = true)]
async fn l1_disks_that_all_take_long_are_waited_for_where_that_is_usual() {
    let cluster = known_to_take_long().await;
    let written = write_at_a_standstill(&cluster, 1, Duration::from_secs(6)).await;
    assert_eq!((missing(&written[0]), written[0].extents[0].profile), (vec![0], Profile::RS_4_2));
}

#[tokio::test(start_paused = true)]
async fn short_extents_wait_for_a_slow_disk_where_copies_would_fill_the_others() {
    let cluster = FakeCluster::start_in_memory().await;
    (1..=6).for_each(|node| cluster.fault(node, Fault::IsRatherFull));
    cluster.fault(2, Fault::LateWrites);
    let (_, codes) = write_for(&cluster, Duration::from_secs(7)).await;
    assert_eq!(codes, BTreeSet::from([Profile::RS_4_2]));
}

/// Hedges are limited. A disk whose reads are all overtaken, and so never measured, would use them
/// up.
#[tokio::test(start_paused = true)]
async fn a_disk_that_is_always_overtaken_is_found_to_be_slow_before_anybody_waits_for_it() {
    let cluster = FakeCluster::start_in_memory().await;
    let object = known_object(&cluster).await;
    cluster.fault(2, Fault::LateReads);
    let slowest = read_for(&cluster, &object, Duration::from_secs(5)).await;
    assert!(slowest < LATE / 2, "{slowest:?}");
}

#[tokio::test(start_paused = true)]
async fn reads_go_around_a_slow_disk_until_it_has_recovered() {
    let cluster = FakeCluster::start_in_memory().await;
    let object = known_object(&cluster).await;
    cluster.fault(2, Fault::LateReads);
    read_for(&cluster, &object, Duration::from_secs(1)).await;
    let slowest = read_for(&cluster, &object, Duration::from_secs(4)).await;
    assert!(slowest < PAUSE, "nobody waits to see whether it has recovered: {slowest:?}");

    cluster.with(|shared| shared.faults.clear());
    read_for(&cluster, &object, Duration::from_secs(2)).await;
    cluster.with(|shared| shared.gets.clear());
    read_for(&cluster, &object, Duration::from_secs(1)).await;
    cluster.with(|shared| assert_eq!(shared.gets[&disk(2)], shared.gets[&disk(1)]));
}

/// The node answers pings, so the disk is not considered dead.
#[tokio::test(start_paused = true)]
async fn a_disk_that_answers_no_read_is_found_to_be_slow_too() {
    let cluster = FakeCluster::start_in_memory().await;
    let object = known_object(&cluster).await;
    cluster.fault(2, Fault::StallsReads);
    read_for(&cluster, &object, Duration::from_secs(5)).await;
    let slowest = read_for(&cluster, &object, Duration::from_secs(4)).await;
    assert!(slowest < PAUSE, "{slowest:?}");
}

#[tokio::test(start_paused = true)]
async fn a_stalled_shard_is_replaced_promptly_when_the_hedge_budget_is_spent() {
    let cluster = FakeCluster::start_in_memory_as(|config| config.hedge_percent_max = 0).await;
    let object = known_object(&cluster).await;
    cluster.fault(2, Fault::StallsReads);
    let slowest = read_for(&cluster, &object, Duration::from_secs(5)).await;
    assert!((300..500).contains(&slowest.as_millis()), "{slowest:?}");
}

/// All disks of a node may be slow, or two nodes.
#[tokio::test(start_paused = true)]
async fn parity_is_not_asked_of_another_slow_disk() {
    let cluster = FakeCluster::start_in_memory().await;
    let object = known_object(&cluster).await;
    cluster.fault(2, Fault::LateReads);
    cluster.fault(5, Fault::LateReads);
    read_for(&cluster, &object, Duration::from_secs(5)).await;
    let slowest = read_for(&cluster, &object, Duration::from_secs(4)).await;
    assert!(slowest < PAUSE, "{slowest:?}");
}

/// The parity disk has not been read before, so it is not known to be slow.
#[tokio::test(start_paused = true)]
async fn parity_that_does_not_come_is_replaced_like_any_other_shard() {
    let cluster = FakeCluster::start_in_memory().await;
    let object = known_object(&cluster).await;
    cluster.with(|shared| shared.shards.retain(|(home, ..), _| *home != disk(2)));
    cluster.fault(5, Fault::StallsReads);
    let slowest = read_for(&cluster, &object, PAUSE).await;
    assert!(slowest < LATE / 2, "{slowest:?}");
}

/// Data that the client has not consumed must not count as disk latency.
#[tokio::test(start_paused = true)]
async fn a_client_that_takes_its_time_makes_no_disk_look_slow() {
    let cluster = FakeCluster::start_in_memory().await;
    let (clock, bytes) = (&cluster.host.clock, content_of(32 * MIB));
    let (content, _ticket) = write(&cluster, &bytes).await.unwrap();
    let (all, length) = (pieces(&content), bytes.len() as u64);
    let reader = cluster.client.reader(cluster.client.open_read(), the_key(), all, 0, length);
    let mut reader = reader.boxed();
    while let Some(part) = reader.next().await {
        part.unwrap();
        clock.sleep(LATE).await;
    }
    cluster.fault(2, Fault::StallsReads);
    let asked = clock.now();
    assert_eq!(read(&cluster, &content, 0, MIB).await.unwrap(), bytes[..MIB]);
    let took = clock.now() - asked;
    assert!(took < LATE / 2, "another disk is asked as soon as ever: {took:?}");
}

/// One lost column from each of six consecutive extents, with its expected bytes.
async fn lost_columns(cluster: &FakeCluster) -> Vec<(Column, Bytes)> {
    let (slot, mut lost) = (Slot(5), Vec::new());
    for _ in 0..6 {
        let (content, _ticket) = write(cluster, &content_of(200_000)).await.unwrap();
        let extent = &content.extents[0];
        let column = Column { extent: extent.id, slot, pg: extent.pg, profile: extent.profile };
        let bytes = cluster.with(|shared| shared.shards.remove(&(disk(6), extent.id, slot)));
        lost.push((column, bytes.unwrap()));
    }
    lost
}

/// The disk's node still answers pings, or has only just lost power.
#[tokio::test(start_paused = true)]
async fn l1_what_a_lost_disk_had_is_computed_without_one_that_answers_nothing() {
    let cluster = FakeCluster::start_in_memory().await;
    let lost = lost_columns(&cluster).await;
    cluster.fault(2, Fault::StallsReads);
    for (column, bytes) in &lost {
        let asked = cluster.host.clock.now();
        let computed = cluster.client.column(*column, 0..bytes.len() as u64);
        let computed = cluster.host.clock.timeout(Duration::from_secs(60), computed).await;
        assert_eq!(computed.expect("another one stands in for it").unwrap(), bytes);
        assert!(cluster.host.clock.now() - asked < Duration::from_secs(3));
    }
}

#[tokio::test(start_paused = true)]
async fn l1_who_waits_for_disks_that_answer_nothing_hears_that_it_is_not_known_what_they_have() {
    let cluster = FakeCluster::start_in_memory().await;
    let (column, bytes) = lost_columns(&cluster).await.remove(0);
    [2, 4].into_iter().for_each(|node| cluster.fault(node, Fault::StallsReads));
    let patience = Duration::from_secs(60);
    let computed = cluster.client.column(column, 0..bytes.len() as u64);
    let failure = cluster.host.clock.timeout(patience, computed).await.expect("it ends");
    let failure = failure.unwrap_err();
    assert_eq!((failure.found, failure.unknown), (3, 2), "{failure}");
    let copied = cluster.client.shard_bytes(disk(2), column.extent, Slot(1), 0..10);
    let failure = cluster.host.clock.timeout(patience, copied).await.expect("it ends");
    assert!(!failure.unwrap_err().is_certain());
}

/// Otherwise the disks of the first k slots would do all the work.
#[tokio::test(start_paused = true)]
async fn what_a_lost_disk_had_is_read_from_all_others_and_not_from_a_slow_one() {
    let cluster = FakeCluster::start_in_memory().await;
    let lost = lost_columns(&cluster).await;
    let compute_all = async || {
        cluster.with(|shared| shared.gets.clear());
        for (column, bytes) in &lost {
            let computed = cluster.client.column(*column, 0..bytes.len() as u64).await;
            assert_eq!(computed.unwrap(), bytes);
        }
        cluster.with(|shared| shared.gets.keys().copied().collect::<Vec<_>>())
    };
    assert_eq!(compute_all().await, [1, 2, 3, 4, 5].map(disk));
    let object = known_object(&cluster).await;
    cluster.fault(2, Fault::LateReads);
    read_for(&cluster, &object, Duration::from_secs(5)).await;
    assert_eq!(compute_all().await, [1, 3, 4, 5].map(disk));
}

/// An extent that lacks the shard that the third disk refused.
async fn short_extent(cluster: &FakeCluster) -> MissingExtent {
    cluster.fault(3, Fault::RefusesWrites);
    let (content, _ticket) = write(cluster, &content_of(200_000)).await.unwrap();
    assert_eq!(missing(&content), [1]);
    let owner = ExtentOwner::Object { at: the_key().at, object: ObjectId(1) };
    MissingExtent { extent: content.extents[0].clone(), owner }
}

/// Waits for the first pings.
async fn hear(cluster: &FakeCluster) {
    cluster.host.clock.sleep(Duration::from_secs(1)).await;
}

/// The disk hangs, or its node loses power after receiving the shard.
#[tokio::test(start_paused = true)]
async fn l1_a_repair_ends_also_where_a_home_takes_a_shard_and_never_answers() {
    let cluster = FakeCluster::start_in_memory().await;
    let short = short_extent(&cluster).await;
    cluster.with(|shared| {
        shared.faults.clear();
        shared.begun.clear();
    });
    cluster.fault(3, Fault::StallsWrites);
    hear(&cluster).await;
    let rebuilt = cluster.client.rebuild(&short);
    let rebuilt = cluster.host.clock.timeout(Duration::from_secs(60), rebuilt).await;
    assert_eq!(rebuilt.expect("it ends").unwrap(), SlotSet::EMPTY);
    assert!(cluster.with(|shared| shared.begun.contains(&short.extent.id)), "it was sent");
    cluster.with(|shared| shared.faults.clear());
    assert!(cluster.client.rebuild(&short).await.unwrap().contains(Slot(2)));
}

/// Two shards are missing, and the first disk hangs before it has received all of its shard.
#[tokio::test(start_paused = true)]
async fn l1_a_home_that_takes_no_more_of_a_shard_keeps_no_other_from_getting_its_own() {
    let cluster = FakeCluster::start_in_memory().await;
    // The shards are too large for a connection's buffers.
    let (content, _ticket) = write(&cluster, &content_of(20 * MIB)).await.unwrap();
    let mut extent = content.extents[0].clone();
    extent.missing = [2, 4].into_iter().map(Slot).collect();
    cluster.fault(3, Fault::StallsWrites);
    let owner = ExtentOwner::Object { at: the_key().at, object: ObjectId(1) };
    let short = MissingExtent { extent, owner };
    let rebuilt = cluster.client.rebuild(&short);
    let rebuilt = cluster.host.clock.timeout(Duration::from_secs(60), rebuilt).await;
    let second: SlotSet = [Slot(4)].into_iter().collect();
    assert_eq!(rebuilt.expect("it ends").unwrap(), second);
}

#[tokio::test(start_paused = true)]
async fn repairs_come_to_a_disk_no_faster_than_slots_may_move_there() {
    // Half a shard per second, either as configured or because of throttling.
    for rates in [(25_000, 0), (1 << 30, 25_000)] {
        let cluster = FakeCluster::start_in_memory().await;
        let short = [short_extent(&cluster).await, short_extent(&cluster).await];
        cluster.with(|shared| {
            shared.faults.clear();
            (shared.move_bytes_per_second, shared.work_bytes_per_second) = rates;
        });
        hear(&cluster).await;
        let began = cluster.host.clock.now();
        for short in &short {
            assert!(cluster.client.rebuild(short).await.unwrap().contains(Slot(2)));
        }
        let took = cluster.host.clock.now() - began;
        assert!((2..3).contains(&took.as_secs()), "{rates:?}: {took:?}");
    }
}

/// A permanently lost extent is retried in every round.
#[tokio::test(start_paused = true)]
async fn l1_a_repair_that_cannot_read_its_extent_keeps_no_other_waiting() {
    let cluster = FakeCluster::start_in_memory().await;
    let [lost, short] = [short_extent(&cluster).await, short_extent(&cluster).await];
    cluster.with(|shared| {
        shared.faults.clear();
        shared.shards.retain(|(_, extent, _), _| *extent != lost.extent.id);
        // A twentieth of a shard per second.
        shared.move_bytes_per_second = 2_500;
    });
    hear(&cluster).await;
    let began = cluster.host.clock.now();
    let rebuilt = cluster.client.rebuild(&lost).await;
    assert!(matches!(rebuilt, Err(Failure::Lost { .. })), "{rebuilt:?}");
    assert!(cluster.client.rebuild(&short).await.unwrap().contains(Slot(2)));
    let took = cluster.host.clock.now() - began;
    assert!(took < Duration::from_secs(5), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn an_extent_without_redundancy_is_repaired_without_a_rate_limit() {
    let cluster = FakeCluster::start_in_memory().await;
    let degraded = [short_extent(&cluster).await, short_extent(&cluster).await];
    cluster.with(|shared| {
        shared.faults.clear();
        shared.move_bytes_per_second = 2_500;
    });
    hear(&cluster).await;
    let began = cluster.host.clock.now();
    for mut entry in degraded {
        entry.extent.missing = [2, 4].into_iter().map(Slot).collect();
        assert_eq!(cluster.client.rebuild(&entry).await.unwrap(), entry.extent.missing);
    }
    assert!(cluster.host.clock.now() - began < Duration::from_secs(1));
}
