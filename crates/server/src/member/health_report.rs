//! Shares the root leader's health checks, so that other nodes need not probe every range and disk while nothing changes.
//!
//! The report is a header of the roster's reply. Earlier releases send none, and a node without a report checks everything itself.

use ashlar_client::Client;
use ashlar_host::Monotonic;
use ashlar_types::NodeId;
use ashlar_wire::proto::LookUpRequest;
use ashlar_wire::proto::roster_client::RosterClient;
use ashlar_wire::{Class, Dialer};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::MetadataMap;

const VALID_MS: &str = "ashlar-ranges-available-ms";
const DISKS: &str = "ashlar-disk-health";
/// Counted from the start of a check. Slightly longer than the interval between checks.
const VALID_FOR: Duration = Duration::from_millis(2500);

/// States that all ranges were available at the last check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HealthReport {
    pub(super) valid_for: Duration,
    /// The sender's [`Client::disk_health_digest`].
    pub(super) disks: u64,
}

impl HealthReport {
    /// `None` if `leader` is unreachable or has no valid report.
    pub(super) async fn fetch(client: &Client, dialer: &Dialer, leader: NodeId) -> Option<Self> {
        let channel = dialer.channel(&client.map().nodes.get(&leader)?.address, Class::Metadata);
        let reply = RosterClient::new(channel).look_up(LookUpRequest { node: 0 }).await.ok()?;
        Self::read(reply.metadata())
    }

    fn read(headers: &MetadataMap) -> Option<Self> {
        let number = |name: &str| headers.get(name)?.to_str().ok()?.parse::<u64>().ok();
        let valid_for = Duration::from_millis(number(VALID_MS)?).min(VALID_FOR);
        Some(Self { valid_for, disks: number(DISKS)? })
    }
}

/// The start and the disk digest of this node's last full check, if it succeeded.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastCheck(Arc<Mutex<Option<(Monotonic, u64)>>>);

impl LastCheck {
    pub(super) fn set(&self, check: Option<(Monotonic, u64)>) {
        *self.0.lock() = check;
    }

    pub(super) fn write_report(&self, headers: &mut MetadataMap, now: Monotonic) {
        let Some((began, disks)) = *self.0.lock() else { return };
        let left = VALID_FOR.saturating_sub(now - began);
        if let Ok(left_ms @ 1..) = u64::try_from(left.as_millis()) {
            headers.insert(VALID_MS, left_ms.into());
            headers.insert(DISKS, disks.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_expires_with_the_check_that_it_describes() {
        let (last, at) = (LastCheck::default(), |ms| Monotonic(Duration::from_millis(ms)));
        let report = |ms| {
            let mut headers = MetadataMap::new();
            last.write_report(&mut headers, at(ms));
            HealthReport::read(&headers)
        };
        assert_eq!(report(0), None);
        last.set(Some((at(1000), 7)));
        let valid_for = Duration::from_millis(500);
        assert_eq!(report(3000), Some(HealthReport { valid_for, disks: 7 }));
        assert_eq!(report(3500), None);
    }
}
