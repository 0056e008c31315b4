//! How a caller asks a follower to relay a metadata call to a leader that the caller cannot reach.
//!
//! The request lists the unreachable addresses in a header, which older releases ignore. A relayed result has the leader's
//! address in `MetadataReply.leader_address`.

use std::error::Error;
use tonic::metadata::MetadataMap;

const HEADER: &str = "ashlar-unreachable";
/// Keeps the header well below the limit on header size.
const ADDRESSES_MAX: usize = 16;

/// Asks for a relay if the leader is at one of these addresses.
pub fn request(headers: &mut MetadataMap, unreachable: &[String]) {
    for value in unreachable.iter().take(ADDRESSES_MAX).filter_map(|address| address.parse().ok()) {
        headers.append(HEADER, value);
    }
}

/// Whether the caller asks for a relay to `leader`.
pub fn is_requested(headers: &MetadataMap, leader: &str) -> bool {
    headers.get_all(HEADER).iter().any(|address| address == leader)
}

/// Whether no connection was made, so that nobody can have received the request.
pub fn never_connected(status: &tonic::Status) -> bool {
    let mut error: Option<&(dyn Error + 'static)> = status.source();
    while let Some(cause) = error {
        if cause.is::<tonic::ConnectError>() {
            return true;
        }
        error = cause.source();
    }
    false
}
