//! Disks fail while an extent is being written. Every extent that ends up referenced is durable,
//! and all others are abandoned.

use crate::fake::{BUCKET, FakeCluster, Fault, disk};
use crate::{MIB, content_of, execute, read};
use ashlar_client::{Failure, ObjectWriter, Ticket};
use ashlar_erasure::Geometry;
use ashlar_host::{Connection, Host, Listener, MemoryNetwork, Network};
use ashlar_types::*;
use async_trait::async_trait;
use bytes::Bytes;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// A node, the number of shard bytes after which it fails, and its fault.
type Fall = (u64, usize, Fault);

async fn write(cluster: &FakeCluster, bytes: &Bytes) -> Result<(Content, Ticket), Failure> {
    let mut writer = cluster.client.writer(BUCKET, Some(bytes.len() as u64)).await?;
    let mut rest = bytes.clone();
    while !rest.is_empty() {
        // The part size divides no stripe, so failures are noticed in the middle of a part.
        let part = rest.split_to(rest.len().min(300_007));
        writer.write(part).await?;
        // Send slowly, or everything would be in socket buffers before a failure is noticed.
        cluster.host.clock.sleep(Duration::from_millis(1)).await;
    }
    writer.finish().await
}

fn let_fall(cluster: &FakeCluster, falls: &[Fall]) {
    cluster.with(|shared| {
        let falls = falls.iter().map(|&(node, bytes, fault)| (disk(node), (bytes, fault)));
        shared.fails_after = falls.collect();
    });
}

/// Brings all nodes back with their stored shards.
fn raise_all(cluster: &FakeCluster) {
    cluster.with(|shared| {
        shared.faults.clear();
        shared.fails_after.clear();
    });
}

/// D1: at least `acks_min` distinct disks have a whole shard of each referenced extent.
fn assert_named_is_safe(cluster: &FakeCluster, content: &Content) {
    cluster.with(|shared| {
        for extent in &content.extents {
            let geometry = Geometry::new(extent.profile, extent.cell_bytes, extent.length);
            let homes = &shared.map.groups[&extent.pg].homes;
            let there: Vec<Slot> =
                extent.profile.slots().filter(|slot| !extent.missing.contains(*slot)).collect();
            let home = |slot: &Slot| homes[usize::from(slot.0)];
            let disks: BTreeSet<DiskId> = there.iter().map(home).collect();
            assert!(disks.len() >= usize::from(extent.profile.acks_min()), "{extent:?}");
            for slot in there {
                assert!(shared.shards.contains_key(&(home(&slot), extent.id, slot)), "{extent:?}");
            }
            // A partial shard in a missing slot would block its repair.
            for ((_, id, slot), shard) in &shared.shards {
                let is_whole = shard.len() as u64 == geometry.shard_bytes();
                assert!(*id != extent.id || is_whole, "{extent:?} {slot}: {}", shard.len());
            }
        }
    });
}

/// D2 and D3: every extent that was begun is either referenced or abandoned, never both.
async fn assert_the_rest_is_abandoned(cluster: &FakeCluster, named: &[Extent]) {
    let named: BTreeSet<ExtentId> = named.iter().map(|extent| extent.id).collect();
    let all_abandoned = async {
        loop {
            let abandoned: BTreeSet<ExtentId> = cluster.abandoned(0).await.into_iter().collect();
            assert!(named.is_disjoint(&abandoned), "{named:?} {abandoned:?}");
            let begun = cluster.with(|shared| shared.begun.clone());
            if begun.iter().all(|id| named.contains(id) || abandoned.contains(id)) {
                return;
            }
            cluster.host.clock.sleep(Duration::from_millis(5)).await;
        }
    };
    let abandoned = cluster.host.clock.timeout(Duration::from_secs(10), all_abandoned).await;
    abandoned.expect("everything that is not named is abandoned");
}

/// Writes `bytes` and checks the invariants. Returns the referenced extents and the number begun.
async fn judged(cluster: &FakeCluster, bytes: &Bytes) -> Result<(Vec<Extent>, usize), Failure> {
    match write(cluster, bytes).await {
        Ok((content, ticket)) => Ok(named(cluster, bytes, content, ticket).await),
        Err(failure) => {
            assert!(matches!(failure, Failure::Unavailable { .. }), "{failure:?}");
            assert_the_rest_is_abandoned(cluster, &[]).await;
            Err(failure)
        }
    }
}

/// Commits the written content and checks the invariants. Returns its extents and the number begun.
async fn named(
    cluster: &FakeCluster,
    bytes: &Bytes,
    content: Content,
    ticket: Ticket,
) -> (Vec<Extent>, usize) {
    assert_named_is_safe(cluster, &content);
    execute(cluster, Some(ticket), content.clone()).await.unwrap();
    assert_the_rest_is_abandoned(cluster, &content.extents).await;
    raise_all(cluster);
    assert!(read(cluster, &content, 0, bytes.len()).await.unwrap() == *bytes);
    let begun = cluster.with(|shared| shared.begun.len());
    (content.extents, begun)
}

/// Writes the `rest` of `bytes` and commits. Returns the extent sizes in MiB and the number begun.
async fn go_on(
    cluster: &FakeCluster,
    mut writer: ObjectWriter,
    mut rest: Bytes,
    bytes: &Bytes,
) -> (Vec<u64>, usize) {
    while !rest.is_empty() {
        writer.write(rest.split_to(rest.len().min(300_007))).await.unwrap();
    }
    let (content, ticket) = writer.finish().await.unwrap();
    let (extents, begun) = named(cluster, bytes, content, ticket).await;
    (extents.iter().map(|extent| extent.length >> 20).collect(), begun)
}

#[tokio::test]
async fn an_extent_that_loses_two_homes_is_sealed_and_its_content_goes_elsewhere() {
    for fault in [Fault::Dead, Fault::Silent] {
        let cluster = FakeCluster::start(&[]).await;
        let_fall(&cluster, &[(2, 2 * MIB, fault), (5, 2 * MIB, fault)]);
        let (named, begun) = judged(&cluster, &content_of(60 * MIB + 12_345)).await.unwrap();
        assert!(named.iter().all(|extent| extent.profile == Profile::RS_1_2), "four homes live");
        assert_eq!(begun, named.len() + 1, "only the first has failed");
        // Socket buffers may absorb everything sent to a silent disk, so its failure may be noticed
        // only at the end.
        if fault == Fault::Dead {
            let sealed = named[0].length;
            let in_the_middle = sealed.is_multiple_of(1 << 20) && sealed < 60 << 20;
            assert!(in_the_middle && named.len() == 2, "{sealed}");
        }
    }
}

#[tokio::test]
async fn an_extent_that_loses_one_home_goes_on_and_one_that_loses_a_second_later_is_sealed() {
    let cluster = FakeCluster::start(&[]).await;
    let_fall(&cluster, &[(6, MIB, Fault::Dead)]);
    let (named, begun) = judged(&cluster, &content_of(20 * MIB)).await.unwrap();
    assert_eq!((named.len(), named[0].missing.count(), begun), (1, 1, 1));
    let cluster = FakeCluster::start(&[]).await;
    let_fall(&cluster, &[(6, MIB, Fault::Dead), (1, 3 * MIB, Fault::Silent)]);
    let (named, begun) = judged(&cluster, &content_of(60 * MIB)).await.unwrap();
    assert_eq!(begun, named.len() + 1, "only the first has failed");
    assert!(named[0].length >= 12 << 20, "the first went on without the one: {}", named[0].length);
}

#[tokio::test]
async fn below_k_shards_a_write_is_surely_not_applied() {
    let lost = [vec![1, 2, 3], vec![2, 3, 5, 6], vec![1, 2, 3, 4, 5, 6]];
    for nodes in lost {
        let cluster = FakeCluster::start(&[]).await;
        let falls: Vec<Fall> = nodes.iter().map(|&node| (node, MIB, Fault::Dead)).collect();
        let_fall(&cluster, &falls);
        let end = judged(&cluster, &content_of(20 * MIB)).await;
        assert!(matches!(end, Err(Failure::Unavailable { .. })), "{end:?}");
        assert_eq!(cluster.with(|shared| shared.applied.len()), 1, "nothing but the abandoning");
    }
}

/// During a drain the map changes ten times a second, and a gateway learns of it later than the
/// data nodes.
#[tokio::test]
async fn l1_a_long_write_that_all_homes_refuse_at_first_begins_again_elsewhere() {
    for refused in [1, 2] {
        let cluster = FakeCluster::start(&[]).await;
        cluster.with(|shared| shared.refused_extents = refused);
        let (named, begun) = judged(&cluster, &content_of(20 * MIB + 5)).await.unwrap();
        assert_eq!((named.len(), begun), (1, refused + 1));
    }
}

/// The sender is slow, and the disks' replies are not polled meanwhile.
#[tokio::test(start_paused = true)]
async fn l1_a_long_write_whose_homes_accept_its_beginning_and_break_off_begins_again_elsewhere() {
    let cluster = FakeCluster::start_in_memory().await;
    let bytes = content_of(20 * MIB);
    let mut writer = cluster.client.writer(BUCKET, Some(bytes.len() as u64)).await.unwrap();
    let_fall(&cluster, &[1, 2, 3].map(|node| (node, 1, Fault::RefusesWrites)));
    writer.write(bytes.slice(..MIB)).await.unwrap();
    cluster.host.clock.sleep(Duration::from_secs(1)).await;
    raise_all(&cluster);
    assert_eq!(go_on(&cluster, writer, bytes.slice(MIB..), &bytes).await, (vec![20], 2));
}

fn begin_moves(map: &mut ClusterMap) {
    map.groups.values_mut().for_each(|group| group.epoch = Epoch(2));
}

/// The disks accept the extent before they learn of the newer epoch, which this client already
/// knows.
#[tokio::test(start_paused = true)]
async fn l1_a_long_write_whose_homes_accept_its_beginning_under_an_older_epoch_begins_anew() {
    let cluster = FakeCluster::start_in_memory().await;
    let bytes = content_of(20 * MIB);
    let mut writer = cluster.client.writer(BUCKET, Some(bytes.len() as u64)).await.unwrap();
    (1..=6).for_each(|node| cluster.fault(node, Fault::StallsWrites));
    let beginning_moves = async {
        cluster.change_map(begin_moves).await;
        raise_all(&cluster);
    };
    // The writer waits at its second stripe until the disks have accepted the extent.
    let (begun, ()) = futures::join!(writer.write(bytes.slice(..2 * MIB)), beginning_moves);
    begun.unwrap();
    cluster.with(|shared| shared.broken_below = Epoch(2));
    assert_eq!(go_on(&cluster, writer, bytes.slice(2 * MIB..), &bytes).await, (vec![20], 2));
}

/// A slot that begins to move waits for the writes that are open, but not for long.
#[tokio::test(start_paused = true)]
async fn l1_a_long_write_ends_its_extent_before_a_move_breaks_it_off() {
    let bytes = content_of(20 * MIB);
    // The epoch changes before the first whole stripe, after several, or before the last byte.
    let stories =
        [(300_007, vec![20], 1), (4 * MIB + 300_007, vec![4, 16], 2), (20 * MIB - 1, vec![20], 1)];
    for (before, stored, begun) in stories {
        let cluster = FakeCluster::start_in_memory().await;
        let mut writer = cluster.client.writer(BUCKET, Some(bytes.len() as u64)).await.unwrap();
        let mut rest = bytes.clone();
        // The disks have accepted the extent by the time the second part arrives.
        for part in [before / 2, before - before / 2] {
            writer.write(rest.split_to(part)).await.unwrap();
            // Longer than the stall timeout.
            cluster.host.clock.sleep(Duration::from_secs(5)).await;
        }
        cluster.change_map(begin_moves).await;
        writer.write(rest.split_to(1)).await.unwrap();
        cluster.with(|shared| shared.broken_below = Epoch(2));
        assert_eq!(go_on(&cluster, writer, rest, &bytes).await, (stored, begun));
    }
}

#[tokio::test(start_paused = true)]
async fn s5_of_a_long_write_only_the_beginning_is_taken_before_its_homes_accept_it() {
    let cluster = FakeCluster::start_in_memory().await;
    (1..=6).for_each(|node| cluster.fault(node, Fault::StallsWrites));
    let mut writer = cluster.client.writer(BUCKET, Some(20 << 20)).await.unwrap();
    let (part, mut taken) = (content_of(100_000), 0);
    let second = Duration::from_secs(1);
    while let Ok(end) = cluster.host.clock.timeout(second, writer.write(part.clone())).await {
        end.unwrap();
        taken += part.len();
    }
    assert!((MIB..=2 * MIB).contains(&taken), "{taken}");
}

/// Making a connection takes several steps, as with TLS.
struct FarNetwork(MemoryNetwork);

#[async_trait]
impl Network for FarNetwork {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        self.0.listen(address).await
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        tokio::task::yield_now().await;
        tokio::task::yield_now().await;
        self.0.connect(address).await
    }
}

#[tokio::test(start_paused = true)]
async fn l1_a_client_that_takes_its_time_loses_no_home() {
    let network = Arc::new(FarNetwork(MemoryNetwork::new(1 << 20)));
    let cluster = FakeCluster::start_on(Host::real().with_network(network), &[], |_| {}).await;
    let mut writer = cluster.client.writer(BUCKET, Some(4 << 20)).await.unwrap();
    for _ in 0..4 {
        writer.write(content_of(MIB)).await.unwrap();
        // Longer than the connect and stall timeouts.
        cluster.host.clock.sleep(Duration::from_secs(5)).await;
    }
    let (content, _ticket) = writer.finish().await.unwrap();
    let stored: Vec<_> = content.extents.iter().map(|e| (e.profile, e.missing)).collect();
    assert_eq!(stored, [(Profile::RS_4_2, SlotSet::EMPTY)]);
}

#[tokio::test]
async fn a_whole_extent_with_too_few_acknowledgements_is_read_back_and_written_elsewhere() {
    let cluster = FakeCluster::start(&[]).await;
    cluster.fault(1, Fault::StoresLess);
    cluster.fault(4, Fault::StoresOtherBytes);
    let (named, begun) = judged(&cluster, &content_of(6 * MIB + 5)).await.unwrap();
    assert_eq!((named.len(), named[0].profile, begun), (1, Profile::RS_1_2, 2));
    assert_eq!(named[0].missing.count(), 1, "one of the three homes is no good for it either");
}

/// Writes while nodes 1 and 4 die, and another disk in the group of extent `which` then refuses.
/// Groups are chosen by id only, so an identical earlier write reveals that group.
async fn one_more_falls(length: usize, first: usize, which: usize, more: usize) -> (usize, usize) {
    let two = [(1, first, Fault::Dead), (4, first, Fault::Dead)];
    let cluster = FakeCluster::start(&[]).await;
    let_fall(&cluster, &two);
    let (named, _) = judged(&cluster, &content_of(length)).await.unwrap();
    let third = if named[which].pg == PgId(2) { 2 } else { 5 };
    let cluster = FakeCluster::start(&[]).await;
    let_fall(&cluster, &[two[0], two[1], (third, more, Fault::RefusesWrites)]);
    let (named, begun) = judged(&cluster, &content_of(length)).await.unwrap();
    (named.len(), begun)
}

#[tokio::test]
async fn a_copy_that_fails_is_made_again_elsewhere() {
    let (named, begun) = one_more_falls(22 * MIB, 3 * MIB, 0, 9 * MIB).await;
    assert_eq!(begun, named + 2, "the first and its first copy have failed");
}

#[tokio::test]
async fn a_second_failure_in_the_rest_is_survived() {
    let (named, begun) = one_more_falls(40 * MIB, MIB, 1, 25 * MIB).await;
    assert_eq!(begun, named + 2, "the first has failed, and the rest");
}

#[tokio::test]
async fn whatever_falls_whenever_what_is_named_is_safe_and_the_rest_abandoned() {
    let mut runner = TestRunner::deterministic();
    let fall = || (1_u64..=6, 0_usize..5 * MIB, proptest::bool::weighted(0.3));
    let story = (6 * MIB..40 * MIB, proptest::collection::vec(fall(), 1..4), 0_u64..2000);
    let (mut whole, mut sealed, mut cut) = (0, 0, 0);
    for _ in 0..16 {
        let (length, falls, cut_after_ms) = story.new_tree(&mut runner).unwrap().current();
        let cluster = FakeCluster::start(&[]).await;
        let fault = |silent| if silent { Fault::Silent } else { Fault::Dead };
        let falls: Vec<Fall> =
            falls.into_iter().map(|(node, bytes, silent)| (node, bytes, fault(silent))).collect();
        let_fall(&cluster, &falls);
        let bytes = content_of(length);
        // A third of the clients disconnect in the middle.
        if cut_after_ms % 3 == 0 {
            let patience = Duration::from_millis(cut_after_ms / 4);
            let end = cluster.host.clock.timeout(patience, write(&cluster, &bytes)).await;
            cut += usize::from(end.is_err());
            drop(end);
            assert_the_rest_is_abandoned(&cluster, &[]).await;
            continue;
        }
        let end = judged(&cluster, &bytes).await;
        let lost = falls.iter().map(|(node, ..)| node).collect::<BTreeSet<_>>().len();
        assert!(end.is_ok() || lost > 2, "two may fall at any time: {falls:?} {end:?}");
        match end {
            Ok((named, _)) if named.len() > 1 => sealed += 1,
            Ok(_) => whole += 1,
            Err(_) => {}
        }
    }
    assert!(whole > 0 && sealed > 0 && cut > 0, "{whole} {sealed} {cut}");
}
