//! Carries a connection between two nodes through a third one.
//!
//! The caller upgrades an HTTP/1.1 request that names the target. The relay then copies bytes in both directions, so TLS and
//! authentication stay end to end. It connects only to cluster members, and always directly.

use ashlar_host::{Connection, Host, TaskKind};
use axum::Router;
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use bytes::Bytes;
use http::{StatusCode, header};
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;

const PATH: &str = "/tunnel/v1";
const PROTOCOL: &str = "ashlar-tunnel";
const TARGET_HEADER: &str = "x-ashlar-target";
pub(crate) const TUNNELS_MAX: usize = 1024;
/// For each direction of a tunnel.
const BUFFER_BYTES: usize = 32 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A tunnel is closed after a whole period without traffic, because a node that loses power closes nothing.
pub(crate) const IDLE_PERIOD: Duration = Duration::from_secs(60);

/// Returns the addresses of the other cluster members.
pub(crate) type Members = Arc<dyn Fn() -> Vec<String> + Send + Sync>;

/// Turns a new connection to a relay into a connection to `target`.
pub(crate) async fn open(
    relay: impl Connection + 'static,
    target: &str,
) -> io::Result<Box<dyn Connection>> {
    let request = http::Request::get(PATH)
        .header(header::HOST, crate::INTERNAL_NAME)
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, PROTOCOL)
        .header(TARGET_HEADER, target)
        .body(Empty::<Bytes>::new())
        .map_err(io::Error::other)?;
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(relay)).await.map_err(io::Error::other)?;
    let upgrade = async {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => {
                hyper::upgrade::on(response).await.map_err(io::Error::other)
            }
            status => Err(io::Error::other(format!("the relay responded with {status}"))),
        }
    };
    let drive = async { connection.with_upgrades().await.map_err(io::Error::other) };
    let (upgraded, ()) = futures::future::try_join(upgrade, drive).await?;
    Ok(Box::new(TokioIo::new(upgraded)))
}

#[derive(Clone)]
struct Relay {
    host: Host,
    members: Members,
    tunnels: Arc<Semaphore>,
}

/// The relay's side. The internal port authenticates the callers.
pub(crate) fn router(host: Host, members: Members) -> Router {
    let relay = Relay { host, members, tunnels: Arc::new(Semaphore::new(TUNNELS_MAX)) };
    Router::new().route(PATH, axum::routing::get(accept)).with_state(relay)
}

async fn accept(
    State(Relay { host, members, tunnels }): State<Relay>,
    request: Request,
) -> Result<impl IntoResponse, StatusCode> {
    let (mut head, _) = request.into_parts();
    let upgrade = head.extensions.remove::<OnUpgrade>().ok_or(StatusCode::BAD_REQUEST)?;
    let target = head.headers.get(TARGET_HEADER).ok_or(StatusCode::BAD_REQUEST)?;
    let address = members().into_iter().find(|member| target == member.as_str());
    let address = address.ok_or_else(|| count("not a member", StatusCode::FORBIDDEN))?;
    let permit = tunnels.try_acquire_owned();
    let permit = permit.map_err(|_| count("limit", StatusCode::SERVICE_UNAVAILABLE))?;
    let connected = host.clock.timeout(CONNECT_TIMEOUT, host.network.connect(&address)).await;
    let Ok(Ok(target)) = connected else {
        return Err(count("unreachable", StatusCode::BAD_GATEWAY));
    };
    let tasks = host.tasks.clone();
    let tunnel = async move {
        if let Err(error) = forward(&host, upgrade, target).await {
            tracing::debug!(address, %error, "a relayed connection ended");
        }
        drop(permit);
    };
    drop(tasks.spawn(TaskKind::Request("tunnel"), Box::pin(tunnel)));
    let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, PROTOCOL)];
    Ok((count("opened", StatusCode::SWITCHING_PROTOCOLS), headers))
}

fn count(outcome: &'static str, status: StatusCode) -> StatusCode {
    metrics::counter!("ashlar_relay_connections_total", "outcome" => outcome).increment(1);
    status
}

async fn forward(host: &Host, caller: OnUpgrade, target: Box<dyn Connection>) -> io::Result<()> {
    let is_active = AtomicBool::new(true);
    let copying = async {
        let caller = TokioIo::new(caller.await.map_err(io::Error::other)?);
        let (from_caller, to_caller) = tokio::io::split(caller);
        let (from_target, to_target) = tokio::io::split(target);
        tokio::select! {
            biased;
            result = copy(from_target, to_caller, &is_active) => result,
            result = copy(from_caller, to_target, &is_active) => result,
        }
    };
    let idle = async {
        while is_active.swap(false, Ordering::Relaxed) {
            host.clock.sleep(IDLE_PERIOD).await;
        }
    };
    tokio::select! {
        biased;
        () = host.shutdown.requested() => Ok(()),
        () = idle => Err(io::ErrorKind::TimedOut.into()),
        result = copying => result,
    }
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    is_active: &AtomicBool,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while from.read_buf(&mut buffer).await? > 0 {
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
        is_active.store(true, Ordering::Relaxed);
    }
    to.shutdown().await
}
