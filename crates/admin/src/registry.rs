//! Pairs each operation with its handler, and converts between JSON and the handler's types.

use crate::Call;
use ashlar_api::{ApiError, Method, Operation, Spec};
use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// A running handler, which yields the response body.
pub(crate) type Reply = BoxFuture<'static, Result<Vec<u8>, ApiError>>;
type Handler<S> = Box<dyn Fn(Arc<S>, Call, &[u8]) -> Result<Reply, ApiError> + Send + Sync>;

/// The operations of the admin API, with handlers that share a state `S`.
pub struct Routes<S>(pub(crate) Vec<(Spec, Handler<S>)>);

impl<S> Default for Routes<S> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<S> Routes<S> {
    /// Adds an operation. Its handler runs after the check that the operation's scope demands.
    pub fn add<Q, R, F>(
        &mut self,
        operation: &Operation<Q, R>,
        handler: impl Fn(Arc<S>, Call, Q) -> F + Send + Sync + 'static,
    ) where
        Q: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R, ApiError>> + Send + 'static,
    {
        let method = operation.spec.method;
        let erased = move |state, call, input: &[u8]| -> Result<Reply, ApiError> {
            let request = match method {
                Method::Get => serde_urlencoded::from_bytes(input).map_err(malformed)?,
                Method::Post => serde_json::from_slice(input).map_err(malformed)?,
            };
            let response = Box::pin(handler(state, call, request));
            Ok(Box::pin(
                async move { serde_json::to_vec(&response.await?).map_err(ApiError::unknown) },
            ))
        };
        self.push(operation.spec, Box::new(erased));
    }

    /// The declarations, in the order in which they were added.
    pub fn specs(&self) -> Vec<Spec> {
        self.0.iter().map(|(spec, _)| *spec).collect()
    }

    fn push(&mut self, spec: Spec, handler: Handler<S>) {
        let is_taken =
            self.0.iter().any(|(other, _)| (other.method, other.path) == (spec.method, spec.path));
        assert!(!is_taken, "{} is declared twice", spec.path);
        self.0.push((spec, handler));
    }
}

pub(crate) fn malformed(error: impl std::fmt::Display) -> ApiError {
    ApiError::invalid(format!("malformed request: {error}; see /api/v1/openapi.json"))
}
