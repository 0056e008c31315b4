//! The lease and the rate share of a batch, in virtual time.

use super::protocol::{LEASE, Request, Status, pack, unpack};
use super::{BatchServer, Execution};
use crate::limiter::Limiter;
use ashlar_host::{Host, Shutdown};
use ashlar_types::WorkKind;
use futures::FutureExt as _;
use std::time::Duration;

const BYTES_PER_SECOND: u64 = 100;

/// Offers a batch that transfers single bytes until it is stopped. The limiter counts them.
async fn offer(host: &Host) -> (BatchServer, Limiter, Duration) {
    let server = BatchServer::new(host);
    let limiter = Limiter::new(host, Some(BYTES_PER_SECOND), None);
    let shared = limiter.clone();
    server.register(WorkKind::Migration, move |length: u64, stop: Shutdown| {
        let (limiter, polled) = (shared.clone(), shared.clone());
        let work = async move {
            while !stop.is_requested() {
                drop(limiter.admit_transfer(length).await);
                limiter.add_bytes(length);
            }
        };
        Execution::new(work.boxed(), move |nodes| polled.share_among(nodes))
    });
    let request = pack(Request::Offer { id: 1, kind: WorkKind::Migration, batch: pack(1_u64) });
    let accepted = unpack::<Duration>(&server.serve(&request).await.unwrap()).unwrap();
    (server, limiter, accepted)
}

async fn poll(
    server: &BatchServer,
    stop: bool,
    nodes: u64,
    acknowledged: Duration,
) -> Option<Status> {
    let request = pack(Request::Poll { id: 1, stop, nodes, acknowledged });
    unpack(&server.serve(&request).await.unwrap()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_delayed_poll_does_not_extend_the_lease() {
    let host = Host::real();
    let (server, limiter, accepted) = offer(&host).await;
    host.clock.sleep(LEASE / 2).await;
    assert_eq!(limiter.bytes(), 0, "an offer starts nothing");
    assert!(poll(&server, false, 1, accepted).await.is_some());
    host.clock.sleep(LEASE / 2).await;
    let transferred = limiter.bytes();
    assert!(transferred > 0);
    assert!(poll(&server, false, 1, accepted).await.is_none());
    host.clock.sleep(LEASE).await;
    assert_eq!(limiter.bytes(), transferred);
}

#[tokio::test(start_paused = true)]
async fn a_polled_batch_uses_its_share_of_the_rate_until_it_is_stopped() {
    for nodes in [1, 10] {
        let host = Host::real();
        let (server, limiter, mut sent_at) = offer(&host).await;
        let end = sent_at + 3 * LEASE;
        while sent_at < end {
            sent_at = poll(&server, false, nodes, sent_at).await.unwrap().sent_at;
        }
        let (share, transferred) =
            (3 * LEASE.as_secs() * BYTES_PER_SECOND / nodes, limiter.bytes());
        assert!(transferred.abs_diff(share) <= share / 20, "{transferred} instead of {share}");
        // The second poll stands for a lost reply.
        for _ in 0..2 {
            assert!(poll(&server, true, nodes, sent_at).await.unwrap().output.is_some());
        }
    }
}
