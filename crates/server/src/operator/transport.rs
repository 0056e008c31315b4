//! Carries admin API calls to an internal port, where a node's certificate stands for the root user.

use ashlar_api::{ApiError, Port, SendError, Transport, read_response};
use ashlar_host::Host;
use ashlar_wire::{Class, DialError, Dialer, INTERNAL_NAME};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{CONNECTION, HOST};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use std::io::ErrorKind;
use std::path::PathBuf;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt;

/// Uses the channel that nodes share, which gives up on a silent peer within seconds.
#[derive(Debug)]
pub(super) struct PeerTransport {
    pub(super) dialer: Dialer,
    pub(super) address: String,
    /// Whether the calls are steps of a node's own work, which the audit log omits.
    pub(super) is_step: bool,
}

impl Transport for PeerTransport {
    fn send(
        &self,
        mut request: Request<Bytes>,
    ) -> BoxFuture<'_, Result<Response<Bytes>, ApiError>> {
        if self.is_step {
            request.headers_mut().insert(ashlar_admin::STEP_HEADER, HeaderValue::from_static("1"));
        }
        Box::pin(async move {
            let channel = self.dialer.channel(&self.address, Class::Metadata);
            let request = request.map(|body| Body::new(Full::new(body)));
            let response = channel.clone().oneshot(request).await;
            let response = response.map_err(|error| {
                let status = Status::from_error(error.into());
                ApiError::unknown(format!(
                    "no response from {}: {}",
                    self.address,
                    status.message()
                ))
            })?;
            let response = read_response(response).await;
            // Keep-alive pings need it until here.
            drop(channel);
            response
        })
    }
}

/// The port of a node on this machine. It uses HTTP/1.1, which has no pings that a busy node could miss.
#[derive(Debug)]
pub(super) struct LocalPort {
    pub(super) host: Host,
    pub(super) dialer: Dialer,
    pub(super) address: String,
    /// A file that the node locks before it opens its port.
    pub(super) lock: PathBuf,
}

impl Port for LocalPort {
    fn attempt(
        &self,
        mut request: Request<Bytes>,
    ) -> BoxFuture<'_, Result<Response<Bytes>, SendError>> {
        request.headers_mut().insert(HOST, HeaderValue::from_static(INTERNAL_NAME));
        // On a reused connection, a restart would leave it unknown whether the request arrived.
        request.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        let request = request.map(|body| Full::new(body).map_err(|never| match never {}).boxed());
        Box::pin(async move {
            let response = self.dialer.http1(&self.address, request).await;
            let response = response.map_err(|error| send_error(&error))?;
            read_response(response).await.map_err(SendError::Interrupted)
        })
    }

    fn is_running(&self) -> BoxFuture<'_, bool> {
        let (disk, lock) = (self.host.disk.clone(), self.lock.clone());
        // A node that starts during this probe retries the lock.
        Box::pin(self.host.tasks.run_blocking(move || {
            disk.exists(&lock)
                && disk.lock(&lock).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        }))
    }
}

fn send_error(error: &DialError) -> SendError {
    let DialError::Connect { source, .. } = error else {
        return SendError::Interrupted(ApiError::unknown(error));
    };
    let remedy = match source.kind() {
        ErrorKind::ConnectionRefused => "check that the node is running",
        _ => "see the node's log",
    };
    SendError::NotSent(source.kind(), ApiError::unavailable(format!("{error}; {remedy}")))
}
