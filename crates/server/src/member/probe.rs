//! The client side of the roster service.

use ashlar_host::Host;
use ashlar_types::NodeId;
use ashlar_wire::proto::roster_client::RosterClient;
use ashlar_wire::proto::{LookUpReply, LookUpRequest};
use ashlar_wire::{Class, Dialer};
use std::time::Duration;
use tonic::Status;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks the member at `address` about `node`.
pub(crate) async fn look_up(
    host: &Host,
    dialer: &Dialer,
    address: &str,
    node: NodeId,
) -> Result<LookUpReply, Status> {
    let mut member = RosterClient::new(dialer.channel(address, Class::Metadata));
    let reply =
        host.clock.timeout(PROBE_TIMEOUT, member.look_up(LookUpRequest { node: node.0 })).await;
    Ok(reply.map_err(|elapsed| Status::deadline_exceeded(elapsed.to_string()))??.into_inner())
}
