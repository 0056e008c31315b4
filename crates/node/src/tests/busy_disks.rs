//! Ping replies list the disks that are busy or stalled.

use super::Queue;
use super::clock::{HandClock, until};
use super::fleet::Fleet;
use crate::DataService;
use ashlar_host::{Fault, Operation, Trouble};
use ashlar_types::Profile;
use ashlar_wire::proto::PingRequest;
use ashlar_wire::proto::data_server::Data;
use std::sync::Arc;
use std::time::Duration;

#[tokio::test]
async fn a_disk_is_listed_as_busy_until_its_sync_is_overdue_and_then_as_stalled() {
    let clock = Arc::new(HandClock::default());
    let fleet = Fleet::start_by(clock.clone(), Profile::RS_2_1, 3).await;
    let service = DataService::new(fleet.nodes[0].clone(), Arc::new(Queue(None)));
    fleet.put_extent(1, 100_000).await;
    let (disk, mut reports) = (&fleet.faulty[0], Vec::new());
    let mut stalled = Vec::new();
    disk.add(Fault::always(Operation::Sync, Trouble::Hang));
    futures::join!(fleet.put_extent(2, 100_000), async {
        until(|| disk.hanging() > 0).await;
        for _ in 0..3 {
            let reply = service.ping(tonic::Request::new(PingRequest::default())).await.unwrap();
            reports.push(ashlar_wire::busy_disks::read(reply.metadata()));
            stalled.push(ashlar_wire::busy_disks::read_stalled(reply.metadata()));
            clock.advance(Duration::from_millis(110));
        }
        disk.heal();
    });
    assert_eq!(reports, [vec![], vec![fleet.disks[0]], vec![]]);
    assert_eq!(stalled, [vec![], vec![], vec![fleet.disks[0]]]);
    fleet.stop().await;
}
