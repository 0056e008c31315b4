//! Scenarios of slot moves that are interrupted by a write, a deletion, a restart or a disk loss.

use super::Queue;
use super::clock::{HandClock, until};
use super::fleet::{Fleet, PG, extent};
use crate::copy::{CopyError, Round};
use crate::gate::SlotPlace;
use crate::pace::Priority;
use ashlar_host::{Fault, Host, Monotonic, Operation, Trouble};
use ashlar_store::{ShardKey, ShardMeta};
use ashlar_types::*;
use ashlar_wire::shard::{CRC_HEADER, format_crc};
use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt;
use http::{Request, StatusCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tower::ServiceExt;

const SLOT: Slot = Slot(0);
/// A short one, and one of the large class that takes several reads.
const LENGTHS: [usize; 2] = [100, 600_000];

/// Asserts that a node has the moving slot's shards of these extents.
async fn assert_has(fleet: &Fleet, node: usize, counters: impl IntoIterator<Item = u64>) {
    for counter in counters {
        assert!(fleet.has(fleet.disks[node], counter, SLOT).await, "node {node} lacks {counter}");
    }
}

fn key(counter: u64) -> ShardKey {
    ShardKey { extent: extent(counter), slot: SLOT }
}

pub(super) fn meta(counter: u64, group: PgId, length: usize) -> ShardMeta {
    ShardMeta {
        key: key(counter),
        profile: Profile::RS_2_1,
        pg: group,
        pg_epoch: Epoch(1),
        bucket: BucketId(42),
        length: length as u64,
        created_ms: 1,
    }
}

fn count(fleet: &Fleet, node: usize) -> usize {
    fleet.store(fleet.disks[node]).list(None, usize::MAX).len()
}

#[tokio::test]
async fn d4_a_slot_is_copied_then_switched_then_dropped() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    for (counter, length) in (1..).zip(LENGTHS) {
        fleet.put_extent(counter, length).await;
    }
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    assert!(fleet.give_up(0, SLOT).await, "it is still the home");
    assert_has(&fleet, 0, [1, 2]).await;
    fleet.copy(step).await.unwrap();
    assert_eq!(fleet.group().homes[0], fleet.disks[3]);
    assert_has(&fleet, 3, [1, 2]).await;
    assert!(fleet.give_up(0, SLOT).await, "it does not know of the switch yet, and drops nothing");
    assert_has(&fleet, 0, [1, 2]).await;
    fleet.all_learn();
    assert!(fleet.give_up(0, SLOT).await);
    assert_eq!(count(&fleet, 0), 0);
    let late = fleet.copy(step).await.unwrap();
    assert_eq!(late, Round::Overtaken, "nothing is done twice");
    fleet.stop().await;
}

#[tokio::test]
async fn d2_a_write_under_the_old_epoch_whose_id_the_copier_has_passed_is_refused() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    let old = fleet.group();
    for counter in [10, 20] {
        fleet.put_extent(counter, 100).await;
    }
    let step = fleet.begin_move(SLOT, 3);
    // All nodes except the source have the new map.
    (1..4).for_each(|node| fleet.learns(node));
    let unheard = fleet.copy(step).await.unwrap_err();
    assert!(matches!(unheard, CopyError::NotListed(_)), "{unheard}");
    assert_eq!(
        fleet.put(&old, 5, SLOT, 100).await,
        StatusCode::OK,
        "the home does not know better"
    );
    fleet.learns(0);
    assert_eq!(fleet.put(&old, 6, SLOT, 100).await, StatusCode::CONFLICT, "now it does");
    assert_eq!(
        fleet.put(&fleet.group(), 7, SLOT, 100).await,
        StatusCode::OK,
        "this one goes to the target"
    );
    fleet.copy(step).await.unwrap();
    assert_has(&fleet, 3, [5, 7, 10, 20]).await;
    assert_eq!(fleet.put(&old, 1, SLOT, 100).await, StatusCode::CONFLICT, "an id that was passed");
    fleet.stop().await;
}

#[tokio::test]
async fn the_lists_wait_for_a_write_that_is_open_under_the_old_epoch() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    let old = fleet.group();
    let (length, counter) = (300_000, 3);
    let content = Fleet::cells(old.profile, counter, length).remove(0);
    let (go_on, held) = tokio::sync::oneshot::channel::<()>();
    let halves = [content.slice(..150_000), content.slice(150_000..)];
    let first = futures::stream::iter([Ok::<Bytes, std::io::Error>(halves[0].clone())]);
    let second = futures::stream::once(async move {
        held.await.unwrap();
        Ok(halves[1].clone())
    });
    let (_, uri) = fleet.request(&old, counter, SLOT, length);
    let request = Request::put(uri)
        .header("content-length", length)
        .header(CRC_HEADER, format_crc(crc32c::crc32c(&content)))
        .body(Body::from_stream(first.chain(second)))
        .unwrap();
    let gate = &fleet.nodes[0].gate;
    let opened = async {
        while gate.is_idle() {
            tokio::task::yield_now().await;
        }
        let step = fleet.begin_move(SLOT, 3);
        fleet.all_learn();
        step
    };
    let copied = async {
        let step = opened.await;
        let mut copying = std::pin::pin!(fleet.copy(step));
        // the write goes on only when the copier has waited for it
        let waited = fleet.nodes[0].host.clock.timeout(Duration::from_millis(50), &mut copying);
        assert!(waited.await.is_err(), "the home has not acknowledged: a write is open");
        go_on.send(()).unwrap();
        copying.await.unwrap()
    };
    let (written, copied) = futures::join!(fleet.nodes[0].router().oneshot(request), copied);
    assert_eq!(written.unwrap().status(), StatusCode::OK);
    assert_eq!(copied, Round::Switched);
    assert_has(&fleet, 3, [counter]).await;
    fleet.stop().await;
}

#[tokio::test]
async fn what_a_lost_home_had_is_computed_from_others() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    for (counter, length) in (1..).zip(LENGTHS) {
        fleet.put_extent(counter, length).await;
    }
    let old = fleet.group();
    fleet.lose(0);
    fleet.away.lock().unwrap().insert(0);
    let step = fleet.begin_move(SLOT, 3);
    fleet.learns(3);
    let unheard = fleet.copy(step).await.unwrap_err();
    assert!(matches!(unheard, CopyError::NotListed(_)), "one other must acknowledge: {unheard}");
    fleet.learns(1);
    // a gateway that reaches the lost disk, with an old map: one home refuses it, so it has too few shards
    assert_eq!(fleet.put(&old, 9, Slot(1), 100).await, StatusCode::CONFLICT);
    fleet.away.lock().unwrap().insert(2);
    let away = fleet.copy(step).await.unwrap_err();
    assert!(
        matches!(away, CopyError::NotCopied { left: 2, .. }),
        "too few can be read now: {away}"
    );
    fleet.away.lock().unwrap().remove(&2);
    fleet.copy(step).await.unwrap();
    assert_has(&fleet, 3, [1, 2]).await;
    fleet.all_learn();
    assert!(fleet.give_up(0, SLOT).await);
    assert_eq!(count(&fleet, 0), 2, "a lost disk is left as it is");
    fleet.stop().await;
}

/// An operator declares a second disk dead before the first is rebuilt.
#[tokio::test]
async fn l1_a_lost_slot_moves_without_what_nobody_can_compute_any_more() {
    let fleet = Fleet::start(Profile::RS_2_1, 5).await;
    fleet.put_extent(1, 100).await;
    fleet.lose(0);
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.put_extent(2, 100).await;
    fleet.lose(1);
    fleet.all_learn();
    fleet.away.lock().unwrap().insert(2);
    let unheard = fleet.copy(step).await.unwrap_err();
    assert!(matches!(unheard, CopyError::NotListed(_)), "nobody says what is lost: {unheard}");
    fleet.away.lock().unwrap().clear();
    fleet.copy(step).await.unwrap();
    assert_eq!(count(&fleet, 3), 1);

    // so the other slot can be rebuilt, and what can still be read survives a loss again
    fleet.all_learn();
    let other = fleet.begin_move(Slot(1), 4);
    fleet.all_learn();
    fleet.copy(other).await.unwrap();
    assert!(fleet.has(fleet.disks[4], 2, Slot(1)).await);
    assert_eq!(count(&fleet, 4), 1);
    assert_eq!(count(&fleet, 2), 2, "what is left of the other one is named, and stays");
    fleet.stop().await;
}

/// The slot has left a disk that has not deleted it yet. Then too many other disks are declared
/// dead.
#[tokio::test]
async fn d2_what_a_disk_has_left_of_a_slot_is_not_dropped_before_it_is_where_the_slot_is() {
    for profile in [Profile::RS_2_1, Profile::RS_1_1] {
        let (fleet, last) = (Fleet::start(profile, 6).await, usize::from(profile.width()) - 1);
        fleet.put_extent(1, 100).await;
        let away = fleet.begin_move(SLOT, 3);
        fleet.all_learn();
        fleet.copy(away).await.unwrap();
        fleet.lose(3);
        fleet.lose(last);
        let step = fleet.begin_move(SLOT, 4);
        fleet.all_learn();
        assert!(fleet.give_up(0, SLOT).await, "what it has is left as it is");
        fleet.copy(step).await.unwrap();
        fleet.all_learn();
        assert!(fleet.give_up(0, SLOT).await);
        assert_eq!(count(&fleet, 0), 0);
        assert_has(&fleet, 4, [1]).await;
        fleet.stop().await;
    }
}

/// The first slot is rebuilt empty, yet counts as complete when the next one moves.
#[tokio::test]
async fn d2_what_a_disk_has_left_of_a_slot_is_found_also_if_another_one_moves_first() {
    for profile in [Profile::RS_2_1, Profile::RS_1_1] {
        let (fleet, last) = (Fleet::start(profile, 6).await, profile.width() - 1);
        fleet.put_extent(1, 100).await;
        let away = fleet.begin_move(SLOT, 3);
        fleet.all_learn();
        fleet.copy(away).await.unwrap();
        fleet.lose(3);
        fleet.lose(usize::from(last));
        for (slot, to) in [(Slot(last), 5), (SLOT, 4)] {
            let step = fleet.begin_move(slot, to);
            fleet.all_learn();
            fleet.copy(step).await.unwrap();
        }
        assert_has(&fleet, 4, [1]).await;
        fleet.stop().await;
    }
}

/// The hung disk can list its shards, but every read would time out.
#[tokio::test]
async fn l1_a_slot_leaves_a_disk_that_hangs_without_waiting_for_each_of_its_shards() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    for counter in 1..=30 {
        fleet.put_extent(counter, 100).await;
    }
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    *fleet.hangs.lock().unwrap() = Some((0, 0));
    fleet.copy(step).await.unwrap();
    assert_has(&fleet, 3, 1..=30).await;
    let (_, asked) = fleet.hangs.lock().unwrap().unwrap();
    assert!((1..=4).contains(&asked), "it was asked for {asked} shards");
    fleet.stop().await;
}

/// Asks a node to collect a shard that its range confirms as garbage.
async fn collect(fleet: &Fleet, node: usize, counter: u64, slot: Slot) -> CollectOutcome {
    let shards = vec![ShardName { disk: fleet.disks[node], extent: extent(counter), slot }];
    let request = CollectShards { at: KeyPoint::new(BucketId(42), []), shards };
    let judge = Queue(Some(vec![extent(counter)]));
    fleet.nodes[node].collect(&judge, &request).await.unwrap()[0]
}

/// The collector has contacted all disks of an extent. One cannot delete its shard, which can no
/// longer be reconstructed.
#[tokio::test]
async fn l1_a_slot_does_not_wait_for_what_its_disk_can_neither_read_nor_delete() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    for counter in [1, 2] {
        fleet.put_extent(counter, 100).await;
    }
    fleet.spoil(0).await;
    *fleet.hangs.lock().unwrap() = Some((0, 0));
    assert_eq!(collect(&fleet, 0, 2, SLOT).await, CollectOutcome::Failed);
    for (node, slot) in [(1, Slot(1)), (2, Slot(2))] {
        assert_eq!(collect(&fleet, node, 2, slot).await, CollectOutcome::Gone);
    }
    let (disk, epoch, after) = (fleet.disks[0], fleet.group().epoch, None);
    let ask = ListShards { disk, group: PG, slot: SLOT, epoch, after, limit: 10 };
    let ShardsListed::Page { shards, .. } = fleet.nodes[0].list_shards(&ask).await else {
        panic!()
    };
    assert_eq!(shards.len(), 2, "the group is not empty: it must not be struck off");

    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(step).await.unwrap();
    assert_has(&fleet, 3, [1]).await;
    assert_eq!(count(&fleet, 3), 1);
    fleet.stop().await;
}

#[tokio::test]
async fn l1_a_slot_has_to_wait_until_something_of_it_comes() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    let (incoming, at) = (&fleet.nodes[3].incoming, |s| Monotonic(Duration::from_secs(s)));
    incoming.begin(step);
    assert!(!incoming.note_failed(step, at(100)));
    assert_eq!(incoming.waiting(step.to), [], "long shards may be on their way");
    assert!(incoming.note_failed(step, at(110)));
    assert_eq!(incoming.waiting(step.to), [PG]);
    assert_eq!(incoming.waiting(fleet.disks[0]), [], "it does not move there");
    fleet.nodes[3].copy_once(step, &fleet).await.unwrap();
    assert_eq!(incoming.waiting(step.to), []);
    incoming.end(step);
    fleet.stop().await;
}

#[tokio::test]
async fn what_nobody_can_bring_stops_a_move_only_while_somebody_may_come_back() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    // given up by its writer: one shard of three
    assert_eq!(fleet.put(&fleet.group(), 2, Slot(1), 100).await, StatusCode::OK);
    fleet.lose(0);
    let step = fleet.begin_move(SLOT, 3);
    (1..4).filter(|node| *node != 2).for_each(|node| fleet.learns(node));
    let open = fleet.copy(step).await.unwrap_err();
    assert!(
        matches!(open, CopyError::NotCopied { left: 1, .. }),
        "a write may be open at node 2: {open}"
    );
    fleet.learns(2);
    fleet.copy(step).await.unwrap();
    assert_has(&fleet, 3, [1]).await;
    assert_eq!(count(&fleet, 3), 1);
    fleet.stop().await;
}

#[tokio::test]
async fn c6_what_was_collected_while_it_moved_is_not_left_behind() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    for counter in [1, 2] {
        fleet.put_extent(counter, 100).await;
    }
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    let target = &fleet.nodes[3];
    target.incoming.begin(step);
    // the collector asks the target first: it has no such shard yet, and reports that
    let store = fleet.store(fleet.disks[3]);
    target.incoming.deleted(&store, &[key(2)]);
    assert!(!store.delete(key(2)).await.unwrap());
    target.copy_once(step, &fleet).await.unwrap();
    target.incoming.end(step);
    assert_eq!(fleet.group().homes[0], fleet.disks[3]);
    assert_eq!(count(&fleet, 3), 1, "only what was not collected");
    fleet.stop().await;
}

#[tokio::test]
async fn c6_what_was_collected_between_its_reading_and_its_writing_is_not_left_behind() {
    for length in LENGTHS {
        let fleet = Fleet::start(Profile::RS_2_1, 4).await;
        for counter in [1, 2] {
            fleet.put_extent(counter, length).await;
        }
        let step = fleet.begin_move(SLOT, 3);
        fleet.all_learn();
        let (target, store) = (fleet.nodes[3].clone(), fleet.store(fleet.disks[3]));
        fleet.on_read(move |read| {
            if read == extent(2) {
                target.incoming.deleted(&store, &[key(2)]);
            }
        });
        fleet.copy(step).await.unwrap();
        assert_has(&fleet, 3, [1]).await;
        assert_eq!(count(&fleet, 3), 1, "only what was not collected");
        fleet.stop().await;
    }
}

#[tokio::test]
async fn only_deletions_that_may_concern_a_move_are_noted_and_not_for_ever() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let step = fleet.begin_move(SLOT, 3);
    let (target, store) = (&fleet.nodes[3], fleet.store(fleet.disks[3]));
    store.put_small(meta(7, PgId(2), 10), Bytes::from_static(&[7; 10])).await.unwrap();
    target.incoming.begin(step);
    target.incoming.deleted(&store, &[key(7)]);
    assert_eq!(target.incoming.noted(step), 0, "it is of another group");
    target.incoming.deleted(&store, &[key(1), key(8)]);
    assert_eq!(target.incoming.noted(step), 2, "of whatever group these are");
    fleet.all_learn();
    target.copy_once(step, &fleet).await.unwrap();
    assert_eq!(target.incoming.noted(step), 1, "no list names the other one");
    assert_eq!(count(&fleet, 3), 1, "that of the other group");
    target.incoming.end(step);
    fleet.stop().await;
}

#[tokio::test]
async fn d5_a_copy_that_is_known_to_be_damaged_is_brought_again() {
    for length in LENGTHS {
        let fleet = Fleet::start(Profile::RS_2_1, 4).await;
        fleet.put_extent(1, length).await;
        let step = fleet.begin_move(SLOT, 3);
        fleet.all_learn();
        assert_eq!(fleet.put(&fleet.group(), 1, SLOT, length).await, StatusCode::OK);
        fleet.rot(3, 1, SLOT, length / 2).await;
        fleet.copy(step).await.unwrap();
        assert_has(&fleet, 3, [1]).await;
        fleet.stop().await;
    }
}

#[tokio::test]
async fn d2_a_damaged_shard_that_the_slot_has_moved_without_is_not_dropped() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    for (counter, length) in (1..).zip(LENGTHS) {
        fleet.put_extent(counter, length).await;
    }
    fleet.lose(2);
    fleet.all_learn();
    // nobody can compute it now: one other is left
    fleet.rot(0, 2, SLOT, 70_000).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(step).await.unwrap();
    assert_has(&fleet, 3, [1]).await;
    assert_eq!(count(&fleet, 3), 1);
    fleet.all_learn();
    assert!(fleet.give_up(0, SLOT).await);
    assert_eq!(count(&fleet, 0), 1);
    let rest = fleet.store(fleet.disks[0]).read(key(2), 0, 65_536).await;
    assert!(rest.is_ok(), "all but one block can still be read: {rest:?}");
    fleet.stop().await;
}

/// Each block can be reconstructed, but not a range of several.
#[tokio::test]
async fn d4_a_slot_does_not_move_without_what_is_damaged_in_other_blocks_elsewhere() {
    let fleet = Fleet::start(Profile::RS_2_1, 5).await;
    fleet.put_extent(1, LENGTHS[1]).await;
    fleet.rot(0, 1, SLOT, 10).await;
    fleet.rot(1, 1, Slot(1), 70_000).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(step).await.unwrap();
    assert_has(&fleet, 3, [1]).await;

    // The same holds for a redirect.
    fleet.all_learn();
    let step = fleet.begin_move(SLOT, 4);
    fleet.all_learn();
    fleet.put_extent(2, LENGTHS[1]).await;
    fleet.rot(4, 2, SLOT, 10).await;
    fleet.rot(1, 2, Slot(1), 70_000).await;
    fleet.spoil(4).await;
    *fleet.other.lock().unwrap() = Some(0);
    assert_eq!(fleet.nodes[4].hand_on(step, &fleet).await, Ok(fleet.disks[0]));
    assert_has(&fleet, 0, [2]).await;
    fleet.stop().await;
}

#[tokio::test]
async fn a_disk_that_takes_no_writes_is_neither_filled_nor_asked_to_delete() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    for counter in 1..=12 {
        fleet.put_extent(counter, 100).await;
    }
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.store(fleet.disks[3]).close().await;
    let reads = Arc::new(AtomicUsize::new(0));
    let seen = reads.clone();
    fleet.on_read(move |_| _ = seen.fetch_add(1, Ordering::Relaxed));
    let refused = fleet.copy(step).await.unwrap_err();
    assert!(matches!(refused, CopyError::NotCopied { left: 12, .. }), "{refused}");
    assert!(reads.load(Ordering::Relaxed) <= 4, "nothing more is read for nothing");
    fleet.stop().await;

    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(step).await.unwrap();
    fleet.all_learn();
    fleet.store(fleet.disks[0]).close().await;
    assert!(!fleet.give_up(0, SLOT).await, "later");
    assert_eq!(count(&fleet, 0), 1);
    fleet.stop().await;
}

#[tokio::test]
async fn d4_a_slot_of_many_shards_is_dropped_a_part_at_a_time() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(step).await.unwrap();
    let store = fleet.store(fleet.disks[0]);
    let put = |counter, group| {
        let bytes = Bytes::from_static(&[1; 10]);
        store.put_small(meta(counter, group, 10), bytes)
    };
    let puts = (0..2_100).map(|counter| put(counter, if counter == 1_500 { PgId(2) } else { PG }));
    for put in futures::future::join_all(puts).await {
        put.unwrap();
    }
    fleet.all_learn();
    assert!(fleet.give_up(0, SLOT).await);
    assert_eq!(count(&fleet, 0), 1, "that of the other group");
    fleet.stop().await;
}

#[tokio::test]
async fn a_pause_stops_a_copy_between_two_shards_and_nothing_is_copied_twice() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    for counter in 1..=12 {
        fleet.put_extent(counter, 100).await;
    }
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    let (kind, all) = (WorkKind::Rebalance, false);
    let pauses = Pauses(vec![Pause { kind, since_ms: 1, until_ms: None, all }]);
    let (target, reads) = (fleet.nodes[3].clone(), Arc::new(AtomicUsize::new(0)));
    let seen = reads.clone();
    fleet.on_read(move |_| {
        if seen.fetch_add(1, Ordering::Relaxed) == 0 {
            target.set_pauses(pauses.clone());
        }
    });
    let stopped = fleet.copy(step).await.unwrap_err();
    assert!(matches!(stopped, CopyError::NotCopied { left: 8.., .. }), "{stopped}");
    assert!(fleet.group().moving.is_some(), "it has not switched");
    assert_eq!(fleet.nodes[3].moves_to_here(&fleet.map()), [], "and is not begun anew");

    fleet.nodes[3].set_pauses(Pauses::default());
    fleet.copy(step).await.unwrap();
    assert_has(&fleet, 3, 1..=12).await;
    assert_eq!(reads.load(Ordering::Relaxed), 12);
    fleet.stop().await;
}

#[tokio::test]
async fn a_map_that_is_here_already_is_not_asked_for_again() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.hears_switches.store(true, Ordering::Relaxed);
    let target = &fleet.nodes[3];
    target.admit();
    let moved = async {
        while fleet.group().moving.is_some() || !target.incoming_moves().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        () = target.take_in(&fleet) => unreachable!("it goes on"),
        () = moved => {}
    }
    assert!(!target.wants_map());
    fleet.stop().await;
}

/// L1: otherwise each node with a waiting move would request the map from the root about thirty
/// times a second.
#[tokio::test]
async fn l1_a_slot_that_waits_asks_nobody_for_a_map_that_there_is_not() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.away.lock().unwrap().insert(0);
    let target = &fleet.nodes[3];
    target.admit();
    let waits = async {
        while target.incoming.delays().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        () = target.take_in(&fleet) => unreachable!("it goes on"),
        () = waits => {}
    }
    assert!(!target.wants_map());
    fleet.stop().await;
}

/// The process may be a clone of the target's node, with other disks.
#[tokio::test]
async fn d4_a_start_that_the_root_has_not_taken_yet_takes_in_no_slot() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    let target = &fleet.nodes[3];
    let mut taking = Box::pin(target.take_in(&fleet));
    assert!(futures::poll!(&mut taking).is_pending());
    assert_eq!(target.incoming_moves(), []);
    target.admit();
    assert!(futures::poll!(&mut taking).is_pending());
    assert_eq!(target.incoming_moves().len(), 1);
    drop(taking);
    fleet.stop().await;
}

#[tokio::test]
async fn d2_a_slot_that_has_come_back_is_not_dropped_by_an_old_map() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let away = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(away).await.unwrap();
    // this is what node 0 knows from now on: the slot is gone
    fleet.learns(0);
    fleet.begin_move(SLOT, 0);
    let back = fleet.group();
    assert_eq!(fleet.put(&back, 2, SLOT, 100).await, StatusCode::OK);
    assert!(!fleet.give_up(0, SLOT).await, "somebody knows more");
    assert_has(&fleet, 0, [1, 2]).await;
    fleet.stop().await;
}

#[tokio::test]
async fn d2_a_slot_that_comes_back_waits_until_the_last_of_it_has_been_dropped() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let away = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(away).await.unwrap();
    fleet.all_learn();
    let at = SlotPlace { disk: fleet.disks[0], group: PG, slot: SLOT };
    let dropping = fleet.nodes[0].gate.close(at, fleet.group().epoch).unwrap();
    let back = fleet.begin_move(SLOT, 0);
    fleet.all_learn();
    let mut copying = Box::pin(fleet.copy(back));
    for _ in 0..1000 {
        assert!(futures::poll!(&mut copying).is_pending(), "what it finds here may go at once");
        tokio::task::yield_now().await;
    }
    assert!(fleet.store(fleet.disks[0]).delete(key(1)).await.unwrap());
    drop(dropping);
    copying.await.unwrap();
    assert_has(&fleet, 0, [1]).await;
    assert!(fleet.nodes[0].gate.close(at, away.epoch).is_none(), "it knows that the slot is back");
    fleet.stop().await;
}

/// How much the source node learns before the slot returns.
#[derive(Debug, Clone, Copy)]
enum Hears {
    Nothing,
    Of,
    /// It has also restarted since.
    AfterAStart,
}

#[tokio::test]
async fn d3_what_was_deleted_while_a_slot_was_away_does_not_come_back_with_it() {
    for hears in [Hears::Nothing, Hears::Of, Hears::AfterAStart] {
        let fleet = Fleet::start(Profile::RS_2_1, 4).await;
        for counter in [1, 2] {
            fleet.put_extent(counter, 100).await;
        }
        let away = fleet.begin_move(SLOT, 3);
        fleet.all_learn();
        fleet.copy(away).await.unwrap();
        // the collector asks the homes of now, and the range forgets the extent
        let group = fleet.group();
        for (slot, home) in group.profile.slots().zip(&group.homes) {
            let key = ShardKey { extent: extent(2), slot };
            assert!(fleet.store(*home).delete(key).await.unwrap());
        }
        match hears {
            Hears::Nothing => {}
            Hears::Of => fleet.learns(0),
            Hears::AfterAStart => {
                fleet.nodes[0].forget_map();
                fleet.learns(0);
                assert_eq!(fleet.nodes[0].slots_gone(&fleet.map()).await.len(), 1);
            }
        }
        assert_eq!(count(&fleet, 0), 2, "it has not given the slot up yet");
        let back = fleet.begin_move(SLOT, 0);
        fleet.all_learn();
        // a writer may be faster than the copy
        assert_eq!(fleet.put(&fleet.group(), 3, SLOT, 100).await, StatusCode::OK);
        fleet.copy(back).await.unwrap();
        assert_has(&fleet, 0, [1, 3]).await;
        assert_eq!(count(&fleet, 0), 2, "{hears:?}: what nothing names has come back");
        fleet.stop().await;
    }
}

#[tokio::test]
async fn d3_what_a_slot_has_left_behind_goes_also_when_its_group_is_struck_off() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let away = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(away).await.unwrap();
    fleet.learns(0);
    // garbage collection asks the homes, and then none of them has anything
    let group = fleet.group();
    for (slot, home) in group.profile.slots().zip(&group.homes) {
        let key = ShardKey { extent: extent(1), slot };
        assert!(fleet.store(*home).delete(key).await.unwrap());
    }
    fleet.strike_off();
    fleet.all_learn();
    assert_eq!(count(&fleet, 0), 1, "it has not given the slot up yet");
    assert_eq!(fleet.nodes[0].slots_gone(&fleet.map()).await.len(), 1);
    assert!(fleet.give_up(0, SLOT).await);
    assert_eq!(count(&fleet, 0), 0);
    fleet.stop().await;
}

#[tokio::test]
async fn d4_a_slot_that_is_back_is_not_taken_for_gone_because_a_disk_took_long_to_look() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let away = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(away).await.unwrap();
    fleet.nodes[0].forget_map();
    fleet.learns(0);
    let gone = fleet.map();
    let back = fleet.begin_move(SLOT, 0);
    fleet.all_learn();
    // This process knows of no departure, so the old shards count as part of the slot.
    fleet.copy(back).await.unwrap();
    fleet.nodes[0].slots_gone(&gone).await;
    // else a copy that does not know yet that it has ended would drop that first
    let at = SlotPlace { disk: fleet.disks[0], group: PG, slot: SLOT };
    assert_eq!(fleet.nodes[0].departures.of(at), None);
    fleet.stop().await;
}

#[tokio::test]
async fn d2_what_is_left_where_a_slot_comes_back_stays_if_its_home_is_lost() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let away = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(away).await.unwrap();
    fleet.all_learn();
    // too few others are left to compute it
    fleet.rot(1, 1, Slot(1), 50).await;
    fleet.lose(3);
    let back = fleet.begin_move(SLOT, 0);
    fleet.all_learn();
    fleet.copy(back).await.unwrap();
    assert_has(&fleet, 0, [1]).await;
    fleet.stop().await;
}

/// D3: departed slots are listed again only when the map changes, and the other move may end while
/// the disk is still deleting other slots.
#[tokio::test]
async fn d3_what_stays_because_another_slot_moves_is_not_taken_for_given_up() {
    let fleet = Fleet::start(Profile::RS_2_1, 5).await;
    fleet.put_extent(1, 100).await;
    let away = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(away).await.unwrap();
    let other = fleet.begin_move(Slot(1), 4);
    fleet.all_learn();
    assert!(!fleet.give_up_if_released(0, SLOT).await, "nobody would look at it again");
    assert_eq!(count(&fleet, 0), 1);
    fleet.copy(other).await.unwrap();
    fleet.all_learn();
    assert!(fleet.give_up_if_released(0, SLOT).await);
    assert_eq!(count(&fleet, 0), 0);
    fleet.stop().await;
}

/// Both slots moved after the backup, so the restored map assigns them to disks that have deleted
/// them. Once the group's epoch passes that of the shards, the only copies look like leftovers.
#[tokio::test]
async fn d2_the_only_copies_stay_where_data_had_moved_since_a_backup_until_they_are_released() {
    let fleet = Fleet::start(Profile::RS_1_1, 4).await;
    fleet.put_extent(1, 100).await;
    let saved = fleet.group();
    for (from, to) in [(0, 2), (1, 3)] {
        let slot = Slot(u8::try_from(from).unwrap());
        let step = fleet.begin_move(slot, to);
        fleet.all_learn();
        fleet.copy(step).await.unwrap();
        fleet.all_learn();
        assert!(fleet.give_up_if_released(from, slot).await);
        assert_eq!(count(&fleet, from), 0);
    }
    fleet.go_on_from(saved, 9);
    for (node, slot) in [(2, Slot(0)), (3, Slot(1))] {
        assert_eq!(fleet.nodes[node].slots_gone(&fleet.map()).await.len(), 1);
        assert!(!fleet.give_up_if_released(node, slot).await);
        assert!(fleet.has(fleet.disks[node], 1, slot).await);
    }
    let back = fleet.begin_move(Slot(0), 2);
    fleet.all_learn();
    fleet.copy(back).await.unwrap();
    fleet.all_learn();
    assert!(fleet.has(fleet.disks[2], 1, Slot(0)).await, "its home lists nothing");

    fleet.spares.store(false, Ordering::Relaxed);
    assert!(fleet.give_up_if_released(3, Slot(1)).await);
    assert_eq!((count(&fleet, 2), count(&fleet, 3)), (1, 0));
    fleet.stop().await;
}

/// The slot returns before its old copy is deleted. The shards on its assigned disk may be corrupt.
#[tokio::test]
async fn d4_what_a_slot_has_left_behind_is_dropped_only_if_its_home_has_it_no_more() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    for counter in [1, 2] {
        fleet.put_extent(counter, 100).await;
    }
    let away = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(away).await.unwrap();
    fleet.all_learn();
    // too few others are left to compute it
    fleet.rot(3, 1, SLOT, 50).await;
    fleet.rot(1, 1, Slot(1), 50).await;
    // and this one has rotted where the slot comes back
    fleet.rot_unseen(0, 2, SLOT, 50);
    let back = fleet.begin_move(SLOT, 0);
    fleet.all_learn();
    fleet.copy(back).await.unwrap();
    assert_has(&fleet, 0, [1, 2]).await;
    fleet.stop().await;
}

/// L1: otherwise the move would be redirected, as if the disk refused writes.
#[tokio::test]
async fn l1_a_slot_comes_back_also_where_its_disk_cannot_read_all_that_it_has_left() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let away = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.copy(away).await.unwrap();
    fleet.all_learn();
    let back = fleet.begin_move(SLOT, 0);
    fleet.all_learn();
    fleet.faulty[0].add(Fault::once(Operation::Read, Trouble::Device, 0).on("/seg/"));
    fleet.copy(back).await.unwrap();
    assert_eq!(fleet.faulty[0].struck(), 1);
    assert_has(&fleet, 0, [1]).await;
    assert!(fleet.store(fleet.disks[0]).damaged_shards().is_empty(), "it was brought again");
    fleet.stop().await;
}

#[tokio::test]
async fn r12_a_node_that_has_started_anew_takes_no_write_before_it_knows_the_map() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    let map = fleet.nodes[0].map();
    fleet.nodes[0].forget_map();
    assert_eq!(fleet.put(&fleet.group(), 1, SLOT, 100).await, StatusCode::CONFLICT);
    fleet.nodes[0].set_map(map);
    assert_eq!(fleet.put(&fleet.group(), 1, SLOT, 100).await, StatusCode::OK);
    assert_eq!(fleet.group().id, PG);
    fleet.stop().await;
}

/// All disks of a group were offline and declared dead. A gateway with a stale map must not get an
/// acknowledgement from them.
#[tokio::test]
async fn d1_a_disk_that_was_given_up_takes_no_write_when_it_is_back() {
    let fleet = Fleet::start(Profile::RS_1_2, 4).await;
    let old = fleet.group();
    (0..3).for_each(|node| fleet.lose(node));
    fleet.all_learn();
    for slot in old.profile.slots() {
        assert_eq!(fleet.put(&old, 1, slot, 100).await, StatusCode::CONFLICT);
    }
    fleet.stop().await;
}

/// Shards written since the move began exist only on the target.
#[tokio::test]
async fn d4_a_disk_that_takes_nothing_more_hands_on_what_it_has_before_the_slot_goes_elsewhere() {
    let fleet = Fleet::start(Profile::RS_2_1, 5).await;
    for (counter, length) in (1..).zip(LENGTHS) {
        fleet.put_extent(counter, length).await;
    }
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    for (counter, length) in (3..).zip(LENGTHS) {
        fleet.put_extent(counter, length).await;
    }
    let old = fleet.group();
    fleet.spoil(3).await;
    let refused = fleet.copy(step).await.unwrap_err();
    assert!(matches!(refused, CopyError::NotCopied { is_refused: true, .. }), "{refused}");

    let target = &fleet.nodes[3];
    target.hand_on(step, &fleet).await.expect_err("there is no other disk");
    *fleet.other.lock().unwrap() = Some(4);
    fleet.away.lock().unwrap().insert(4);
    target.hand_on(step, &fleet).await.expect_err("the other disk does not answer");
    assert_eq!(fleet.group(), old, "so it still moves here");
    fleet.away.lock().unwrap().clear();
    assert_eq!(target.hand_on(step, &fleet).await, Ok(fleet.disks[4]));
    assert_has(&fleet, 4, [3, 4]).await;
    assert_eq!(
        fleet.put(&old, 5, SLOT, 100).await,
        StatusCode::CONFLICT,
        "it is no place any more"
    );

    fleet.all_learn();
    let on = SlotMove { epoch: step.epoch.next(), to: fleet.disks[4], ..step };
    fleet.copy(on).await.unwrap();
    assert_eq!(fleet.group().homes[0], fleet.disks[4]);
    assert_has(&fleet, 4, 1..=4).await;
    fleet.stop().await;
}

#[tokio::test]
async fn d4_a_slot_that_goes_back_home_brings_what_has_come_meanwhile() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.put_extent(2, 100).await;
    fleet.spoil(3).await;
    *fleet.other.lock().unwrap() = Some(0);
    assert_eq!(fleet.nodes[3].hand_on(step, &fleet).await, Ok(fleet.disks[0]));
    let group = fleet.group();
    assert_eq!((group.homes[0], group.moving), (fleet.disks[0], None));
    fleet.all_learn();
    assert!(fleet.give_up(0, SLOT).await);
    assert_has(&fleet, 0, [1, 2]).await;
    fleet.stop().await;
}

/// Clients of the new target have priority until writes wait for the slot.
#[tokio::test]
async fn l1_what_is_handed_on_is_urgent_only_while_the_slot_takes_no_writes() {
    let fleet = Fleet::start(Profile::RS_2_1, 5).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.put_extent(1, 100).await;
    *fleet.other.lock().unwrap() = Some(4);
    *fleet.late.lock().unwrap() = Some(2);
    assert_eq!(fleet.nodes[3].hand_on(step, &fleet).await, Ok(fleet.disks[4]));
    assert_eq!(*fleet.handed.lock().unwrap(), [(1, false), (2, true)]);
    assert_has(&fleet, 4, [1, 2]).await;
    fleet.stop().await;
}

/// An earlier incarnation may have requested a redirect that the root has not yet decided.
#[tokio::test]
async fn d4_a_start_that_the_root_has_not_taken_yet_takes_no_write_for_a_slot_that_moves_to_it() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    let incarnation = fleet.nodes[3].config.incarnation;
    fleet.boot(incarnation - 1);
    fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    let group = fleet.group();
    assert_eq!(fleet.put(&group, 1, SLOT, 100).await, StatusCode::CONFLICT);
    assert_eq!(fleet.put(&group, 1, Slot(1), 100).await, StatusCode::OK, "a home takes them");
    fleet.boot(incarnation);
    fleet.all_learn();
    assert_eq!(fleet.put(&group, 1, SLOT, 100).await, StatusCode::OK);
    fleet.stop().await;
}

/// The root eventually forgets its replies, and evaluates a retried command as new.
#[tokio::test]
async fn d4_a_disk_takes_no_write_for_a_slot_that_the_root_has_sent_elsewhere_and_forgotten() {
    let fleet = Fleet::start(Profile::RS_2_1, 5).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    let old = fleet.group();
    fleet.turn_move(SlotMove { to: fleet.disks[4], ..step });
    assert_takes_no_write_again(&fleet, step, &old).await;
    fleet.stop().await;
}

/// By the time of the retry, the group may have been emptied and removed.
#[tokio::test]
async fn c7_a_group_that_has_ended_leaves_open_whether_its_slot_was_sent_elsewhere() {
    let fleet = Fleet::start(Profile::RS_2_1, 5).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    let old = fleet.group();
    fleet.strike_off();
    assert_takes_no_write_again(&fleet, step, &old).await;
    fleet.stop().await;
}

/// Asserts that writes stay refused after the root has rejected a redirect as stale.
async fn assert_takes_no_write_again(fleet: &Fleet, step: SlotMove, old: &PlacementGroup) {
    *fleet.other.lock().unwrap() = Some(4);
    let target = &fleet.nodes[3];
    let mut handing = std::pin::pin!(target.hand_on(step, fleet));
    let waited = target.host.clock.timeout(Duration::from_millis(50), &mut handing);
    assert!(waited.await.is_err(), "it has not heard yet what the root knows");
    let late = async {
        fleet.learns(3);
        fleet.put(old, 1, SLOT, 100).await
    };
    let (handed, late) = futures::join!(handing, late);
    handed.expect_err("the group has changed");
    assert_eq!(late, StatusCode::CONFLICT);
}

#[tokio::test]
async fn d4_what_a_disk_cannot_read_of_a_slot_that_it_sends_back_home_is_computed() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    for (counter, length) in (1..).zip(LENGTHS) {
        fleet.put_extent(counter, length).await;
        fleet.rot(3, counter, SLOT, 50).await;
    }
    fleet.spoil(3).await;
    *fleet.other.lock().unwrap() = Some(0);
    fleet.away.lock().unwrap().insert(1);
    let target = &fleet.nodes[3];
    target.hand_on(step, &fleet).await.expect_err("one of those does not answer that are needed");
    assert_eq!(fleet.group().target(SLOT), Some(fleet.disks[3]));
    fleet.away.lock().unwrap().clear();
    assert_eq!(target.hand_on(step, &fleet).await, Ok(fleet.disks[0]));
    assert_has(&fleet, 0, [1, 2]).await;
    fleet.stop().await;
}

/// L1: otherwise the move could not end, and would block the rebuild of a lost disk.
#[tokio::test]
async fn l1_a_slot_goes_back_home_also_if_what_only_its_home_can_read_was_copied_already() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    assert_eq!(fleet.put(&fleet.group(), 1, SLOT, 100).await, StatusCode::OK, "as a copy does");
    fleet.rot(3, 1, SLOT, 50).await;
    fleet.spoil(3).await;
    fleet.lose(1);
    *fleet.other.lock().unwrap() = Some(0);
    assert_eq!(fleet.nodes[3].hand_on(step, &fleet).await, Ok(fleet.disks[0]));
    assert_has(&fleet, 0, [1]).await;
    fleet.stop().await;
}

#[tokio::test]
async fn l1_a_slot_is_sent_on_without_what_its_disk_can_neither_read_nor_delete() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    for counter in [1, 2] {
        fleet.put_extent(counter, 100).await;
    }
    fleet.rot(3, 2, SLOT, 50).await;
    fleet.spoil(3).await;
    *fleet.other.lock().unwrap() = Some(0);
    for (node, slot) in [(1, Slot(1)), (2, Slot(2))] {
        assert_eq!(collect(&fleet, node, 2, slot).await, CollectOutcome::Gone);
    }
    let target = &fleet.nodes[3];
    target.hand_on(step, &fleet).await.expect_err("its range may need it");
    assert_eq!(collect(&fleet, 3, 2, SLOT).await, CollectOutcome::Failed);
    assert_eq!(target.hand_on(step, &fleet).await, Ok(fleet.disks[0]));
    assert_has(&fleet, 0, [1]).await;
    assert_eq!(count(&fleet, 0), 1);
    fleet.stop().await;
}

/// L1: an abandoned write can leave shards that cannot be reconstructed. They must not block the
/// move, and with it the rebuild of other slots.
#[tokio::test]
async fn l1_a_slot_goes_to_another_disk_without_what_is_damaged_and_cannot_be_computed() {
    let fleet = Fleet::start(Profile::RS_2_1, 5).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.put_extent(1, 100).await;
    assert_eq!(fleet.put(&fleet.group(), 2, SLOT, 100).await, StatusCode::OK);
    fleet.rot(3, 2, SLOT, 50).await;
    fleet.spoil(3).await;
    *fleet.other.lock().unwrap() = Some(4);
    let target = &fleet.nodes[3];
    fleet.away.lock().unwrap().insert(1);
    target.hand_on(step, &fleet).await.expect_err("who does not answer may have a part of it");
    fleet.away.lock().unwrap().clear();
    assert_eq!(target.hand_on(step, &fleet).await, Ok(fleet.disks[4]));
    assert_has(&fleet, 4, [1]).await;
    assert_eq!(count(&fleet, 4), 1);
    assert!(fleet.store(fleet.disks[3]).contains(key(2)), "what is left of it stays");
    fleet.stop().await;
}

/// L1: on a hung target, writes never end and reads never return.
#[tokio::test]
async fn l1_a_slot_goes_to_another_disk_also_if_the_one_to_which_it_moves_hangs() {
    let clock = Arc::new(HandClock::default());
    let fleet = Fleet::start_by(clock.clone(), Profile::RS_2_1, 5).await;
    fleet.put_extent(1, 100).await;
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.put_extent(2, 100).await;
    let (target, disk) = (&fleet.nodes[3], &fleet.faulty[3]);
    for operation in [Operation::Read, Operation::Write, Operation::Sync] {
        disk.add(Fault::always(operation, Trouble::Hang));
    }
    *fleet.other.lock().unwrap() = Some(4);
    target.admit();
    let sent_on = async {
        until(|| disk.hanging() > 0).await;
        clock.advance_until(|| !target.incoming.delays().is_empty()).await;
        clock.advance(Duration::from_secs(30));
        until(|| fleet.group().target(SLOT) == Some(fleet.disks[4])).await;
    };
    let moving = async {
        tokio::select! {
            biased;
            () = target.take_in(&fleet) => unreachable!("it goes on"),
            () = sent_on => {}
        }
    };
    let ended = Host::real().clock.timeout(Duration::from_secs(40), moving).await;
    assert!(ended.is_ok(), "it still moves there");
    fleet.all_learn();
    let on = SlotMove { epoch: step.epoch.next(), to: fleet.disks[4], ..step };
    fleet.copy(on).await.unwrap();
    assert_has(&fleet, 4, [1, 2]).await;
    disk.heal();
    fleet.stop().await;
}

#[tokio::test]
async fn l1_a_slot_is_sent_on_only_where_all_of_it_finds_room() {
    let fleet = Fleet::start(Profile::RS_2_1, 5).await;
    for (counter, length) in (1..).zip(LENGTHS) {
        fleet.put_extent(counter, length).await;
    }
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    fleet.spoil(3).await;
    let target = &fleet.nodes[3];
    target.incoming.begin(step);
    target.copy_once(step, &fleet).await.unwrap_err();
    *fleet.other.lock().unwrap() = Some(4);
    let slot_bytes = LENGTHS.iter().sum::<usize>() as u64;
    fleet.room.store(slot_bytes - 1, Ordering::Relaxed);
    target.hand_on(step, &fleet).await.expect_err("it would fill that disk up too");
    fleet.room.store(slot_bytes, Ordering::Relaxed);
    assert_eq!(target.hand_on(step, &fleet).await, Ok(fleet.disks[4]));
    fleet.stop().await;
}

/// The slot must leave its disk, but does not fit on the only other one.
#[tokio::test]
async fn l1_a_slot_for_which_no_disk_has_room_is_not_copied_to_and_fro_for_ever() {
    let fleet = Fleet::start(Profile::RS_2_1, 4).await;
    *fleet.other.lock().unwrap() = Some(0);
    for time in 0..5 {
        let step = fleet.begin_move(SLOT, 3);
        fleet.all_learn();
        let handed = fleet.nodes[3].hand_on(step, &fleet).await;
        assert_eq!(handed.is_ok(), time < 4, "{time}: {handed:?}");
    }
    fleet.stop().await;
}

#[tokio::test]
async fn the_priority_of_a_move_follows_the_redundancy_of_its_group() {
    let fleet = Fleet::start(Profile::RS_1_2, 5).await;
    let priority = || Priority::of(&fleet.map(), &fleet.group());
    fleet.begin_move(Slot(0), 3);
    fleet.lose(4);
    assert_eq!(priority(), Priority::Yielding);
    fleet.lose(1);
    assert_eq!(priority(), Priority::Urgent);
    fleet.lose(2);
    assert_eq!(priority(), Priority::Critical);
}

#[tokio::test]
async fn shards_are_read_in_disk_order_if_the_source_reports_it() {
    for (is_lost, is_old) in [(false, false), (true, false), (false, true)] {
        let fleet = Fleet::start(Profile::RS_1_1, 3).await;
        let mut order: Vec<u64> = (0..50).map(|number| number * 17 % 50).collect();
        for &counter in &order {
            fleet.put_extent(counter, 100).await;
        }
        if is_lost {
            fleet.lose(0);
        }
        if is_old {
            fleet.is_old.store(true, Ordering::Relaxed);
            order.sort_unstable();
        }
        let step = fleet.begin_move(SLOT, 2);
        fleet.all_learn();
        fleet.copy(step).await.unwrap();
        assert_eq!(*fleet.requested.lock().unwrap(), order);
        assert_has(&fleet, 2, order).await;
        fleet.stop().await;
    }
}

#[tokio::test]
async fn d4_shards_at_the_limits_of_a_band_and_of_the_read_ahead_are_copied() {
    let fleet = Fleet::start(Profile::RS_1_0, 2).await;
    for (counter, length) in (1..).zip([64 << 10, 256 << 10, 1 << 20, (1 << 20) + 64]) {
        fleet.put_extent(counter, length).await;
    }
    let step = fleet.begin_move(SLOT, 1);
    fleet.all_learn();
    fleet.copy(step).await.unwrap();
    assert_has(&fleet, 1, 1..=4).await;
    fleet.stop().await;
}

#[tokio::test]
async fn l1_a_rebuild_waits_for_a_second_failed_disk_only_if_that_has_the_last_copy() {
    let fleet = Fleet::start(Profile::RS_1_2, 4).await;
    fleet.put_extent(1, 100).await;
    fleet.lose(0);
    let step = fleet.begin_move(SLOT, 3);
    fleet.all_learn();
    let waits = async || matches!(fleet.copy(step).await, Err(CopyError::NotListed(_)));
    fleet.away.lock().unwrap().insert(1);
    assert!(waits().await, "an unreachable disk may still accept writes");
    fleet.nodes[1].put_out(fleet.disks[1], "failed").await;
    fleet.degraded.lock().unwrap().push((extent(2), [Slot(2)].into_iter().collect()));
    assert!(waits().await, "only the failed disk has extent 2");
    fleet.degraded.lock().unwrap().clear();
    assert_eq!(fleet.copy(step).await.unwrap(), Round::Switched);
    assert_has(&fleet, 3, [1]).await;
    fleet.stop().await;
}

/// Nothing reports the partial extent as unreferenced, as under a recovery hold.
#[tokio::test]
async fn l1_a_rebuild_waits_for_a_partial_extent_only_if_returning_disks_could_complete_it() {
    for shards in 1..=3 {
        let fleet = Fleet::start(Profile::RS_4_2, 7).await;
        fleet.put_extent(1, 100).await;
        for slot in (2..2 + shards).map(Slot) {
            assert_eq!(fleet.put(&fleet.group(), 2, slot, 100).await, StatusCode::OK);
        }
        fleet.lose(0);
        let step = fleet.begin_move(SLOT, 6);
        fleet.all_learn();
        fleet.away.lock().unwrap().insert(1);
        let offline = fleet.copy(step).await.unwrap_err();
        assert!(matches!(offline, CopyError::NotCopied { left: 1, .. }), "{offline}");

        fleet.nodes[1].put_out(fleet.disks[1], "failed").await;
        let round = fleet.copy(step).await;
        if shards == 1 {
            assert_eq!(round.unwrap(), Round::Switched);
        } else {
            let why = round.unwrap_err().to_string();
            assert!(why.contains(&format!("failed disk {}", fleet.disks[1])), "{why}");
        }
        assert_has(&fleet, 6, [1]).await;
        assert!(fleet.has(fleet.disks[2], 2, Slot(2)).await, "nothing is deleted");
        fleet.stop().await;
    }
}

#[tokio::test]
async fn l1_a_move_from_a_failed_disk_delays_a_rebuild_only_with_three_copies() {
    for profile in [Profile::RS_4_2, Profile::RS_1_2] {
        let fleet = Fleet::start(profile, 7).await;
        fleet.put_extent(1, 100).await;
        let step = fleet.begin_move(SLOT, 6);
        fleet.all_learn();
        fleet.nodes[0].put_out(fleet.disks[0], "failed").await;
        let waits = async || matches!(fleet.copy(step).await, Err(CopyError::NotListed(_)));
        assert!(waits().await, "no rebuild is pending, and the disk may return");
        fleet.lose(1);
        fleet.all_learn();
        if profile == Profile::RS_1_2 {
            assert!(waits().await, "the failed disk may have the last copy of a write");
        } else {
            assert_eq!(fleet.copy(step).await.unwrap(), Round::Switched);
            assert_has(&fleet, 6, [1]).await;
        }
        fleet.stop().await;
    }
}
