//! Finds and calls the node that should run a batch of a bulk job.

use crate::cluster::call::{Attempt, Target, Verb};
use crate::{Client, Failure};
use ashlar_types::{KeyPoint, RangeQuery, encode};
use ashlar_wire::proto::BatchMessage;
use ashlar_wire::proto::batches_client::BatchesClient;
use ashlar_wire::{Class, METADATA_REPLY_BYTES_MAX};
use bytes::Bytes;
use std::time::Duration;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The range that holds a key.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RangeLocation {
    /// The address of its leader. `None` if that is this node, or is reachable only through a relay.
    pub leader: Option<String>,
    /// The first key of the next range. `None` if the range holds the rest of the bucket.
    pub end: Option<Vec<u8>>,
}

impl Client {
    /// Locates the range of `at` by reading from it.
    pub async fn locate_range(&self, at: &KeyPoint) -> Result<RangeLocation, Failure> {
        let body = Bytes::from(encode(&RangeQuery::Usage { bucket: at.bucket }));
        let mut attempt = Attempt::new(&self.0);
        let answered = self.0.call(Target::At(at), Verb::Query, body, &mut attempt).await;
        let answered = answered.map_err(|reason| Failure::unavailable(reason.to_string()))?;
        let end = answered.range.and_then(|range| range.interval.end.clone());
        let own = self.0.node_address(self.0.config.node);
        Ok(RangeLocation {
            leader: attempt.answered_by.filter(|address| Some(address) != own.as_ref()),
            end: end.filter(|end| end.bucket == at.bucket).map(|end| end.key),
        })
    }

    /// Calls the `Batches` service of a node.
    pub async fn batch_call(&self, address: &str, body: Vec<u8>) -> Result<Bytes, String> {
        let mut node = BatchesClient::new(self.0.dialer.channel(address, Class::Metadata))
            .max_decoding_message_size(METADATA_REPLY_BYTES_MAX);
        let call = Box::pin(node.exchange(BatchMessage { body: body.into() }));
        let response = self.0.host.clock.timeout(CALL_TIMEOUT, call).await;
        match response.map_err(|late| late.to_string())? {
            Ok(reply) => Ok(reply.into_inner().body),
            Err(status) => Err(status.to_string()),
        }
    }
}
