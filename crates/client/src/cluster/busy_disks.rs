//! Learns from data nodes which disks are busy: saturated, but making progress.
//!
//! To a single request, a long queue looks like a hung disk. Replacing its shard would cost redundancy and add load. Every ping
//! reply lists the node's busy and stalled disks, and requests that wait cause additional pings.

use super::inner::Inner;
use ashlar_host::Monotonic;
use ashlar_types::{DiskId, NodeId};
use ashlar_wire::proto::data_client::DataClient;
use ashlar_wire::proto::{PingReply, PingRequest};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The least time between two additional pings of a node.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_millis(75);
/// A little longer than the interval of the regular pings.
const VALID_FOR: Duration = Duration::from_millis(600);
/// A stall can end at any moment, so its report expires after a few refresh intervals.
const STALL_VALID_FOR: Duration = Duration::from_millis(250);
/// A longer wait is not attributed to load: the request's connection may have failed silently.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The last report of each node.
#[derive(Debug, Default)]
pub(crate) struct BusyDisks(Mutex<BTreeMap<NodeId, Report>>);

#[derive(Debug, Default)]
struct Report {
    disks: Vec<DiskId>,
    stalled: Vec<DiskId>,
    received: Monotonic,
    next_refresh: Monotonic,
}

impl BusyDisks {
    pub(crate) fn record(&self, reply: &tonic::Response<PingReply>, now: Monotonic) {
        let disks = ashlar_wire::busy_disks::read(reply.metadata());
        let stalled = ashlar_wire::busy_disks::read_stalled(reply.metadata());
        let report = Report { disks, stalled, received: now, next_refresh: now + REFRESH_INTERVAL };
        self.0.lock().insert(NodeId(reply.get_ref().node), report);
    }

    /// Returns `false` if the report is fresh or a refresh is running.
    fn begin_refresh(&self, node: NodeId, now: Monotonic) -> bool {
        let mut reports = self.0.lock();
        let report = reports.entry(node).or_default();
        let is_due = now >= report.next_refresh;
        if is_due {
            report.next_refresh = now + VALID_FOR;
        }
        is_due
    }
}

impl Inner {
    /// The time of the node's last report, if that explains why a request has `waited` for `disk`.
    pub(crate) fn reported_busy(&self, disk: DiskId, waited: Duration) -> Option<Monotonic> {
        let (node, now) = (self.map.load().disks.get(&disk)?.node, self.host.clock.now());
        let reports = self.busy_disks.0.lock();
        let report = reports.get(&node).filter(|report| report.disks.contains(&disk))?;
        (waited < WAIT_MAX && now < report.received + VALID_FOR).then_some(report.received)
    }

    /// Whether the node of `disk` has just reported that the disk completes no work.
    pub(crate) fn is_reported_stalled(&self, disk: DiskId) -> bool {
        let (map, now) = (self.map.load(), self.host.clock.now());
        let reports = self.busy_disks.0.lock();
        let report = map.disks.get(&disk).and_then(|known| reports.get(&known.node));
        report.is_some_and(|report| {
            now < report.received + STALL_VALID_FOR && report.stalled.contains(&disk)
        })
    }

    /// Whether all `disks` are busy. Keeps the reports fresh while they are.
    pub(crate) fn are_busy(
        self: &Arc<Self>,
        mut disks: impl Iterator<Item = DiskId>,
        waited: Duration,
    ) -> bool {
        disks.all(|disk| {
            self.reported_busy(disk, waited).inspect(|_| self.refresh_busy(disk)).is_some()
        })
    }

    /// Asks the node of `disk` for a new report, in the background.
    pub(crate) fn refresh_busy(self: &Arc<Self>, disk: DiskId) {
        let (map, now) = (self.map.load(), self.host.clock.now());
        let node = map.node_of(disk).filter(|node| self.busy_disks.begin_refresh(node.id, now));
        let Some(node) = node else { return };
        let peer = node.id.0.to_string();
        metrics::counter!("ashlar_rpc_sent_total", "peer" => peer, "service" => "data")
            .increment(1);
        let mut client = DataClient::new(self.dialer.ping_channel(&node.address));
        let (inner, request) = (self.clone(), PingRequest { map_epoch: map.epoch.0 });
        self.spawn("refresh busy disks", async move {
            let clock = &inner.host.clock;
            if let Ok(Ok(reply)) = clock.timeout(VALID_FOR, client.ping(request)).await {
                inner.busy_disks.record(&reply, clock.now());
            }
        });
    }
}
