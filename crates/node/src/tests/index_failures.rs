//! A disk whose on-disk index cannot be read. One test covers all cases, because filling the index takes seconds.

use super::Queue;
use super::clock::{HandClock, until};
use super::fleet::{Fleet, PG, extent};
use super::moves::meta;
use crate::copy::CopyError;
use crate::{DataService, DiskCondition};
use ashlar_host::{Clock, Fault, Host, Operation, Trouble};
use ashlar_types::{DiskAnswer, DiskQuery, PgId, Profile, Slot, SlotMove};
use ashlar_wire::proto::PingRequest;
use ashlar_wire::proto::data_server::Data;
use ashlar_wire::shard::{ERROR_HEADER, ShardPath, ShardRefusal};
use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt;
use http::Request;
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt;

/// Node 0 has its index on disk and none of it cached. Node 3 is a spare.
async fn start(clock: Arc<HandClock>) -> Fleet {
    let mut fleet = Fleet::start_by(clock, Profile::RS_2_1, 4).await;
    fleet.put_extent(1, 100).await;
    let store = fleet.store(fleet.disks[0]);
    let put = |counter| store.put_small(meta(counter, PgId(99), 1), Bytes::from_static(b"x"));
    let puts = futures::stream::iter(2..66_000).map(put).buffer_unordered(512);
    puts.for_each(|result| async { result.unwrap() }).await;
    drop(store);
    fleet.restart(0).await;
    fleet
}

async fn is_out(fleet: &Fleet) -> bool {
    let service = DataService::new(fleet.nodes[0].clone(), Arc::new(Queue(None)));
    let reply = service.ping(tonic::Request::new(PingRequest::default())).await;
    reply.unwrap().get_ref().disks[0].out
}

async fn assert_drain_waits(fleet: &Fleet, drain: SlotMove) {
    let error = fleet.copy(drain).await.unwrap_err();
    assert!(matches!(error, CopyError::NotListed(_)), "{error}");
    assert!(is_out(fleet).await);
    let (disk, node) = (fleet.disks[0], &fleet.nodes[0]);
    let shards = vec![(extent(1), Slot(0))];
    let query = DiskQuery::Holds { disk, pg: PG, pg_epoch: drain.epoch, shards };
    assert_eq!(node.inventory(&query), DiskAnswer::UnknownDisk);
    assert_ne!(node.disk_reports()[0].condition, DiskCondition::Serving);
}

async fn reads_fail(fleet: &Fleet, clock: &HandClock, drain: SlotMove) {
    fleet.faulty[0].add(Fault::always(Operation::Read, Trouble::Device).on("/run-"));
    let path = ShardPath { disk: fleet.disks[0], extent: extent(1), slot: Slot(0) };
    let get = Request::get(path.to_string()).body(Body::empty()).unwrap();
    let response = fleet.nodes[0].router().oneshot(get).await.unwrap();
    assert_eq!(response.headers()[ERROR_HEADER], ShardRefusal::Io.word());
    // The root declares a disk dead only if it is out without interruption. Retries of the drain ensure that.
    for _ in 0..4 {
        assert_drain_waits(fleet, drain).await;
        clock.advance(Duration::from_secs(40));
        assert!(is_out(fleet).await);
    }
    fleet.faulty[0].heal();
    let (store, healed) = (fleet.store(fleet.disks[0]), clock.now());
    while store.is_index_unavailable() {
        // The disk is out for a minute after a failed read, and a background read may still fail within that minute.
        assert!(clock.now() - healed < Duration::from_secs(120), "the disk does not return");
        clock.advance(Duration::from_secs(1));
        // Reads take real time, during which the manual clock must not run on.
        let answered = Box::pin(until(|| !store.is_silent()));
        Host::real().clock.timeout(Duration::from_secs(60), answered).await.unwrap();
    }
    assert!(!is_out(fleet).await);
}

async fn reads_hang(fleet: &Fleet, clock: &HandClock, drain: SlotMove) {
    let disk = &fleet.faulty[0];
    disk.add(Fault::always(Operation::Read, Trouble::Hang).on("/run-"));
    futures::join!(assert_drain_waits(fleet, drain), async {
        until(|| disk.hanging() > 0).await;
        clock.advance(Duration::from_secs(11));
    });
    assert_drain_waits(fleet, drain).await;
    assert_eq!(disk.hanging(), 1, "a retry must not block another thread");
}

#[tokio::test]
async fn d2_a_disk_with_a_failed_index_is_out_until_it_recovers_or_is_rebuilt() {
    let clock = Arc::new(HandClock::default());
    let fleet = start(clock.clone()).await;
    assert!(!is_out(&fleet).await);
    let drain = fleet.begin_move(Slot(0), 3);
    fleet.all_learn();
    reads_fail(&fleet, &clock, drain).await;
    let hang = Box::pin(reads_hang(&fleet, &clock, drain));
    let ended = Host::real().clock.timeout(Duration::from_secs(60), hang).await;
    ended.expect("a listing must not wait for the hung index");
    fleet.lose(0);
    fleet.all_learn();
    fleet.copy(drain).await.unwrap();
    assert!(fleet.has(drain.to, 1, Slot(0)).await);
    fleet.faulty[0].heal();
    fleet.stop().await;
}
