//! The messages between a coordinator and the node that runs its batch. None is stored.

use ashlar_types::{DecodeError, Versioned, WorkKind, decode, encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A node drops a batch this long after the last reply that its coordinator has acknowledged.
pub(crate) const LEASE: Duration = Duration::from_secs(4);
/// How long a poll waits for the end of the batch.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// The batch starts only with the first poll, so an offer whose reply is lost has no effect.
    /// The reply is a time like `Status::sent_at`.
    Offer { id: u128, kind: WorkKind, batch: Vec<u8> },
    /// The reply is an `Option<Status>`, which is `None` if the node does not have the batch.
    Poll {
        id: u128,
        stop: bool,
        /// The number of nodes that share the job's rate limits.
        nodes: u64,
        /// The time in the previous reply. The lease counts from it, so a delay cannot extend the lease.
        acknowledged: Duration,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) struct Status {
    /// On the monotonic clock of the node that runs the batch.
    pub(super) sent_at: Duration,
    pub(super) progress: Vec<u8>,
    /// Set once the batch has ended. The progress is then final.
    pub(super) output: Option<Vec<u8>>,
}

#[derive(Serialize, Deserialize)]
struct Message<T>(T);

impl<T: Serialize + DeserializeOwned> Versioned for Message<T> {
    const NAME: &'static str = "batch message";
    /// Raise it when any batch, progress or output changes. Nodes of other versions then decline offers.
    const VERSION: u8 = 1;
}

pub(super) fn pack<T: Serialize + DeserializeOwned>(value: T) -> Vec<u8> {
    encode(&Message(value))
}

pub(super) fn unpack<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode::<Message<T>>(bytes).map(|message| message.0)
}
