//! Stands in front of each node's internal port, to count, delay and refuse calls.

use ashlar_api::metadata::RELEASE_SNAPSHOT;
use ashlar_api::{ApiError, PREFIX};
use ashlar_host::Host;
use ashlar_wire::{Class, Dialer, Security};
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tonic::{Code, Status};
use tower::ServiceExt;

pub(crate) const SCAN: &str = "AuditWork/Scan";

#[derive(Default)]
pub(crate) struct Proxy {
    /// A node, the start of a method name, and the response.
    pub(crate) refused: Mutex<Vec<(usize, &'static str, Code)>>,
    /// Prefixes of the admin operations that the nodes appear to lack. `/` removes the whole API.
    pub(crate) missing_operations: Mutex<Vec<&'static str>>,
    /// Each audit batch takes a permit, until this is closed.
    gate: Mutex<Option<Arc<Semaphore>>>,
    forwarded: Mutex<BTreeMap<(usize, String), usize>>,
}

impl Proxy {
    pub(crate) fn gate_scans(&self, permits: usize) -> Arc<Semaphore> {
        self.gate.lock().insert(Arc::new(Semaphore::new(permits))).clone()
    }

    /// The calls of `method` that each node has received.
    pub(crate) fn calls(&self, method: &str) -> BTreeMap<usize, usize> {
        let forwarded = self.forwarded.lock();
        forwarded
            .iter()
            .filter(|(key, _)| key.1 == method)
            .map(|(key, &count)| (key.0, count))
            .collect()
    }

    pub(crate) fn total(&self, method: &str) -> usize {
        self.calls(method).values().sum()
    }

    pub(crate) async fn serve(self: Arc<Self>, host: Host, node: usize, from: String, to: String) {
        let dialer = Dialer::new(host.clone(), &Security::Plain);
        let handle = move |request: Request| async move {
            let response = self.forward(&dialer, node, &to, request).await;
            response.unwrap_or_else(|code| {
                let mut response: Response = Status::new(code, "refused by the proxy").into_http();
                if code == Code::Unavailable {
                    *response.status_mut() = http::StatusCode::SERVICE_UNAVAILABLE;
                }
                response
            })
        };
        let listener = host.network.listen(&from).await.unwrap();
        ashlar_wire::serve(host, listener, Security::Plain, axum::Router::new().fallback(handle))
            .await;
    }

    async fn forward(
        &self,
        dialer: &Dialer,
        node: usize,
        to: &str,
        request: Request,
    ) -> Result<Response, Code> {
        let operation = request.uri().path().strip_prefix(PREFIX).unwrap_or_default();
        let missing =
            self.missing_operations.lock().iter().copied().find(|path| operation.starts_with(path));
        // The node implements this RPC by calling its own admin API.
        let is_own_call =
            operation == RELEASE_SNAPSHOT.spec.path && self.total("Operator/EndSparing") > 0;
        match missing.filter(|_| !is_own_call) {
            Some("/") => return Err(Code::Unimplemented),
            Some(path) => {
                let error = axum::Json(ApiError::new(404, "NoSuchOperation", path));
                return Ok((http::StatusCode::NOT_FOUND, error).into_response());
            }
            None => {}
        }
        let Some(method) = request.uri().path().strip_prefix("/ashlar.v1.").map(str::to_owned)
        else {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map_err(|_| Code::Unavailable)?.to_bytes();
            let body = http_body_util::Full::new(body).map_err(|never| match never {}).boxed();
            let response = dialer.http1(to, Request::from_parts(head, body)).await;
            return Ok(response.map_err(|_| Code::Unavailable)?.map(Body::new));
        };
        if let Some(rule) =
            self.refused.lock().iter().find(|rule| rule.0 == node && method.starts_with(rule.1))
        {
            return Err(rule.2);
        }
        let gate = self.gate.lock().clone().filter(|_| method == SCAN);
        if let Some(gate) = gate
            && let Ok(permit) = gate.acquire_owned().await
        {
            permit.forget();
        }
        *self.forwarded.lock().entry((node, method)).or_default() += 1;
        let response =
            dialer.channel(to, Class::Metadata).oneshot(request.map(tonic::body::Body::new)).await;
        Ok(response.map_err(|_| Code::Unavailable)?.map(Body::new))
    }
}
