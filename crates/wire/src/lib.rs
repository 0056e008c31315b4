//! Communication between nodes: messages, mutual TLS, the internal port and the dialer.
//!
//! gRPC (tonic) carries everything except shard bytes. Those are HTTP/1.1 bodies on the same port,
//! measured at a third of the CPU cost. Roles communicate only through this crate, and do not
//! depend on each other.

mod admission;
pub mod busy_disks;
pub mod devices;
mod dialer;
mod foreign;
mod local;
pub mod metadata_stream;
mod multiplex;
pub mod relay;
mod security;
mod server;
pub mod settled;
pub mod shard;
mod stream;
mod tunnel;

pub use admission::Admission;
pub use dialer::{Class, DialError, Dialer, ShardBody};
pub use foreign::wait_for_member;
pub use local::{LocalMetadata, LocalNode};
pub use multiplex::Multiplexer;
pub use security::lifetime::{CurrentCertificate, certificate_time};
pub use security::peer_key::PeerKey;
pub use security::trust::certificate_fingerprints;
pub use security::{
    Authority, Credentials, INTERNAL_NAME, JoinToken, KeyPem, Security, SecurityError,
    signing_request,
};
pub use server::{Gate, Port, RENEW_PATH, serve};

/// Request header of `Metadata.Query`: the newest range apply version that the caller supports.
/// Releases before version 7 neither send nor read it.
pub const APPLY_VERSION_HEADER: &str = "ashlar-apply-version";

/// The size limit of a metadata reply. Pages, inline objects and the cluster map exceed tonic's default of 4 MiB.
pub const METADATA_REPLY_BYTES_MAX: usize = 64 << 20;

/// The generated messages and services.
#[allow(
    missing_docs,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    unreachable_pub,
    reason = "generated"
)]
pub mod proto {
    tonic::include_proto!("ashlar.v1");
}
