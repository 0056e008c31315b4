//! Requests that this process makes for a caller whom it has authenticated on another port.

use super::Call;
use crate::access::{Caller, Origin, RequestRecord, Signer};
use crate::protocol::request::Request;
use crate::signature::payload::Framing;

/// A request extension that takes the place of a signature. The request is authorised and logged like any other.
///
/// Extensions do not travel over the network, so no client can supply one.
#[derive(Debug, Clone)]
pub struct Delegation {
    caller: Caller,
    origin: Origin,
    access_key: Option<String>,
}

impl Delegation {
    /// `origin` and `access_key` are those of the request that authenticated `caller`.
    pub fn new(caller: Caller, origin: Origin, access_key: Option<String>) -> Self {
        Self { caller, origin, access_key }
    }

    pub(super) fn into_call(self, request: Request, record: &mut RequestRecord) -> Call {
        let Self { caller, origin, access_key } = self;
        (record.access_key, record.source) = (access_key, origin.source);
        let (framing, signer) = (Framing::Plain { sha256: None }, Signer::internal(caller));
        Call { request, framing, signer, scope: None, origin }
    }
}
