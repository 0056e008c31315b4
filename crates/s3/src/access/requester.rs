//! Describes a request for the change feed.

use super::authorizer::Authorizer;
use crate::routing::Operation;
use ashlar_types::feed::{Method, Requester};
use http::header::USER_AGENT;

const AGENT_BYTES_MAX: usize = 512;

impl Authorizer {
    /// The storage adds the time.
    pub(super) fn requester(&self) -> Requester {
        let mut requester = Requester::default();
        requester.method = match self.operation {
            Operation::CopyObject => Method::Copy,
            _ if self.request.is_form => Method::Post,
            _ => Method::Put,
        };
        requester.principal = self.caller().arn().into_owned();
        (requester.address, requester.request_id) = (self.origin.source, self.request.id);
        let agent = self.request.headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok());
        let agent =
            agent.filter(|agent| agent.len() <= AGENT_BYTES_MAX && agent.contains("mc-mirror"));
        requester.mirror_agent = agent.map(str::to_owned);
        requester
    }
}
