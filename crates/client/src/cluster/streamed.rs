//! Chooses the metadata calls that share a stream: those that object requests make.

use super::call::Verb;
use super::inner::Inner;
use ashlar_types::{RangeId, RangeQuery, decode};
use ashlar_wire::proto::{MetadataReply, MetadataRequest};

impl Inner {
    /// Sends the call on the shared stream. `None` means that it had no effect and must be sent as
    /// a separate RPC.
    pub(super) async fn send_streamed(
        &self,
        address: &str,
        verb: Verb,
        request: &MetadataRequest,
    ) -> Option<Result<MetadataReply, tonic::Status>> {
        match verb {
            // Polls of the root would keep streams open in an idle cluster.
            _ if RangeId(request.range) == RangeId::ROOT => None,
            Verb::Execute => self.streams.execute(address, request).await,
            Verb::Query if reads_one_object(&request.body) => {
                self.streams.query(address, request).await
            }
            Verb::Query => None,
        }
    }
}

/// The results of other reads are often too large for the stream, and would be computed twice.
fn reads_one_object(query: &[u8]) -> bool {
    matches!(
        decode(query),
        Ok(RangeQuery::Object { .. } | RangeQuery::ObjectSpan { .. } | RangeQuery::Version { .. })
    )
}
