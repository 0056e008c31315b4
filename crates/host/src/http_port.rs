//! The HTTP accept loop that all ports of a node use, each with its own limits.
//!
//! ```text
//! accept ─ connection slot ─ paced writes ─ greet (TLS, authentication) ─ HTTP until the peer closes, is too slow, or the node stops
//! ```
//! [`HttpPort`] sets the limits. The port's `greet` function identifies the peer and chooses its
//! service. hyper runs on the host's clock and tasks.
//!
//! At shutdown the port stops accepting, gives open requests [`HttpPort::drain`], and closes the
//! remaining connections before [`serve_http`] returns.

use crate::pace::{Pace, PaceLimits, PacedWrites, TooSlow};
use crate::places::{Place, Places};
use crate::{Clock, Connection, Host, Listener, Monotonic, Shutdown, TaskKind};
use futures::future::{BoxFuture, Either};
use hyper::body::{Body, Incoming};
use hyper::rt::{Executor, Sleep, Timer};
use hyper::service::Service;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use std::error::Error;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};

type Cause = Box<dyn Error + Send + Sync>;

/// The pause after a failed accept.
const REST: Duration = Duration::from_millis(10);

/// Header lines per request on a port without HTTP/2. Each entry of S3 user metadata is a line, and
/// hyper's default is 100. The internal port keeps that default, which needs no allocation.
const HEADERS_MAX: usize = 1024;

/// The limits of a port.
#[derive(Debug, Clone, Copy)]
pub struct HttpPort {
    /// What it is called in logs and metrics.
    pub name: &'static str,
    /// The most concurrent connections; a low limit on open files reduces it. At the limit, a new
    /// connection evicts one without an active request, or one that closes after its response if
    /// the port uses [`Place::ends_with_answer`]. Otherwise it waits.
    pub connections_max: u32,
    /// How long `greet` may take.
    pub handshake: Duration,
    /// The timeout for an HTTP/1.1 request head, which is also the idle timeout between requests.
    pub head: Duration,
    /// The buffer size of a connection. It bounds request heads, and the response data held for a
    /// slow reader.
    pub buffer_bytes: usize,
    /// The minimum pace at which peers must read responses.
    pub writes: Option<PaceLimits>,
    /// How long open requests get when the node stops.
    pub drain: Duration,
    /// HTTP/2 beside HTTP/1.1. Its answers have no `date`. Such a port also allows HTTP/1.1 upgrades.
    /// A port without HTTP/2 writes header names in title case.
    pub http2: Option<Http2>,
}

/// The HTTP/2 limits of a port.
#[derive(Debug, Clone, Copy)]
pub struct Http2 {
    /// Bytes that a stream may have under way.
    pub stream_window_bytes: u32,
    /// Bytes that all streams of a connection may have under way.
    pub connection_window_bytes: u32,
    /// The longest frame.
    pub frame_bytes: u32,
    /// Streams of a connection.
    pub streams_max: u32,
}

/// A peer after its handshake.
#[derive(Debug)]
pub struct Greeted<I, S> {
    /// The connection, decrypted.
    pub stream: I,
    /// The service that handles its requests.
    pub service: S,
    /// The maximum lifetime of the connection, for unauthenticated peers.
    pub life: Option<Duration>,
}

/// Serves until shutdown is requested, then briefly drains open requests. `greet` and its stream
/// use [`Place::wait`] to wait for a peer that has no active request.
pub async fn serve_http<G, I, S, B>(
    host: Host,
    listener: Box<dyn Listener>,
    port: HttpPort,
    greet: G,
) where
    G: Fn(Box<dyn Connection>, Place) -> BoxFuture<'static, io::Result<Greeted<I, S>>>,
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service<Request<Incoming>, Response = Response<B>, Future: Send, Error: Into<Cause>> + Send,
    S: 'static,
    S::Future: 'static,
    B: Body<Data: Send, Error: Into<Cause>> + Send + 'static,
{
    let share = host.network.descriptor_limit().map_or(u32::MAX, crate::descriptors::port_share);
    let places = Places::new(Arc::clone(&host.clock), port.connections_max.min(share));
    let cut = Shutdown::default();
    while let Some((place, stream)) = next(&host, &*listener, &places, &port).await {
        let greeting = greet(paced(&host, &port, &place, stream), place.clone());
        let serving = connection(host.clone(), port, place.clone(), greeting);
        let cut = cut.requested();
        let task = async move {
            tokio::select! {
                biased;
                () = serving => {}
                () = cut => count_cut(port.name, "drain"),
            }
            drop(place);
        };
        let _runs_on = host.tasks.spawn(TaskKind::Request(port.name), Box::pin(task));
    }
    // The kernel would keep accepting connections and later reset them. A client that misses that reset waits for its own timeout.
    drop(listener);
    if host.clock.timeout(port.drain, places.all_free()).await.is_err() {
        tracing::info!(
            port = port.name,
            "shutdown timeout reached; closing the remaining connections"
        );
        cut.request();
        places.all_free().await;
    }
}

/// Counts a peer that was cut off, or not let in.
fn count_cut(port: &'static str, reason: &'static str) {
    metrics::counter!("ashlar_port_cut_total", "port" => port, "reason" => reason).increment(1);
}

/// Counts a peer that sent a request (`"body"`) or read a response (`"answer"`) too slowly.
pub fn count_too_slow(port: &'static str, what: &'static str, why: TooSlow) {
    let reason = match (what, why) {
        ("body", TooSlow::Stalled) => "stalled body",
        ("body", TooSlow::BelowRate) => "slow body",
        (_, TooSlow::Stalled) => "stalled answer",
        (_, TooSlow::BelowRate) => "slow answer",
    };
    count_cut(port, reason);
}

/// The next connection and its slot; `None` at shutdown.
async fn next(
    host: &Host,
    listener: &dyn Listener,
    places: &Places,
    port: &HttpPort,
) -> Option<(Place, Box<dyn Connection>)> {
    loop {
        // Accept first, so that no connection is evicted before a new one has arrived.
        let next = async {
            let (stream, peer) = listener.accept().await?;
            io::Result::Ok((places.take().await.with_peer(peer), stream))
        };
        let next = tokio::select! {
            biased;
            () = host.shutdown.requested() => return None,
            never = close_idle_on_shortage(host, places) => match never {},
            next = next => next,
        };
        match next {
            Ok(next) => return Some(next),
            // a connection that broke at once: the next one may be fine
            Err(error) => {
                tracing::warn!(port = port.name, %error, "a connection could not be accepted");
                host.clock.sleep(REST).await;
            }
        }
    }
}

async fn close_idle_on_shortage(host: &Host, places: &Places) -> std::convert::Infallible {
    loop {
        host.network.descriptor_shortage().await;
        places.close_idle();
    }
}

fn paced(
    host: &Host,
    port: &HttpPort,
    place: &Place,
    stream: Box<dyn Connection>,
) -> Box<dyn Connection> {
    let Some(limits) = port.writes else { return stream };
    let pace = Pace::new(Arc::clone(&host.clock), limits)
        .with_credit(host.network.unseen_bytes_max(), place.clone());
    let name = port.name;
    let cut = move |why| {
        tracing::debug!(port = name, %why, "closing a connection: the client reads too slowly");
        count_too_slow(name, "answer", why);
    };
    Box::new(PacedWrites { stream, pace, cut })
}

async fn connection<I, S, B>(
    host: Host,
    port: HttpPort,
    place: Place,
    greeting: BoxFuture<'static, io::Result<Greeted<I, S>>>,
) where
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service<Request<Incoming>, Response = Response<B>, Future: Send, Error: Into<Cause>> + Send,
    S: 'static,
    S::Future: 'static,
    B: Body<Data: Send, Error: Into<Cause>> + Send + 'static,
{
    let patience = place.wait(port.handshake);
    let greeted = tokio::select! {
        biased;
        greeted = greeting => greeted,
        () = patience => Err(io::ErrorKind::TimedOut.into()),
    };
    let Greeted { stream, service, life } = match greeted {
        Ok(greeted) => greeted,
        Err(error) => {
            tracing::debug!(port = port.name, %error, "a handshake failed");
            return count_late(&port, &place, "handshake");
        }
    };
    let http = http(&host, &port, &place, TokioIo::new(stream), service);
    match life {
        None => http.await,
        Some(life) => {
            if host.clock.timeout(life, http).await.is_err() {
                count_cut(port.name, "life");
            }
        }
    }
}

/// Counts a peer that timed out or was evicted.
fn count_late(port: &HttpPort, place: &Place, reason: &'static str) {
    count_cut(port.name, if place.is_needed() { "crowded" } else { reason });
}

async fn http<I, S, B>(host: &Host, port: &HttpPort, place: &Place, io: TokioIo<I>, service: S)
where
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service<Request<Incoming>, Response = Response<B>, Future: Send, Error: Into<Cause>> + Send,
    S: 'static,
    S::Future: 'static,
    B: Body<Data: Send, Error: Into<Cause>> + Send + 'static,
{
    let timer = HostTimer::new(Arc::clone(&host.clock), place.clone());
    let builder = builder(host, port, timer.clone());
    // hyper runs no timer on an HTTP/2 connection without requests.
    let first_request = Shutdown::default();
    let requested = first_request.requested();
    let unused = async {
        if port.http2.is_some() {
            tokio::select! {
                biased;
                () = requested => {}
                () = place.wait(port.head) => return,
            }
        }
        std::future::pending::<()>().await;
    };
    let service = hyper::service::service_fn(move |request| {
        first_request.request();
        timer.end_wait();
        service.call(request)
    });
    // With upgrades, hyper-util ignores `http1_only`.
    let connection = match port.http2 {
        Some(_) => Either::Left(builder.serve_connection_with_upgrades(io, service)),
        None => Either::Right(builder.serve_connection(io, service)),
    };
    tokio::pin!(connection);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = unused => return count_late(port, place, "head"),
        () = host.shutdown.requested() => {
            match connection.as_mut().as_pin_mut() {
                Either::Left(connection) => connection.graceful_shutdown(),
                Either::Right(connection) => connection.graceful_shutdown(),
            }
            connection.await
        }
    };
    if let Err(error) = ended {
        let is_late = error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_timeout);
        if is_late {
            count_late(port, place, "head");
        }
        tracing::debug!(port = port.name, %error, "a connection ended");
    }
}

/// After a pause, a node reads all calls that its peers have sent and cancelled meanwhile, several for each range. By default,
/// h2 closes the connection at 20. Unauthenticated peers can connect too, so a limit remains.
const RESET_STREAMS_MAX: usize = 8192;

fn builder(host: &Host, port: &HttpPort, timer: HostTimer) -> auto::Builder<HostExecutor> {
    let mut builder = auto::Builder::new(HostExecutor { host: host.clone(), port: port.name });
    builder
        .http1()
        .timer(timer.clone())
        .header_read_timeout(port.head)
        .max_buf_size(port.buffer_bytes);
    let Some(http2) = port.http2 else {
        builder.http1().max_headers(HEADERS_MAX).title_case_headers(true);
        return builder.http1_only();
    };
    builder
        .http2()
        .timer(timer)
        // hyper reads the real clock for this header, and its HPACK length varies, which would make
        // simulations nondeterministic.
        .auto_date_header(false)
        .initial_stream_window_size(http2.stream_window_bytes)
        .initial_connection_window_size(http2.connection_window_bytes)
        .max_frame_size(http2.frame_bytes)
        .max_pending_accept_reset_streams(RESET_STREAMS_MAX)
        .max_local_error_reset_streams(RESET_STREAMS_MAX)
        .max_concurrent_streams(http2.streams_max);
    builder
}

/// Runs what HTTP/2 spawns as tasks of the host.
#[derive(Clone)]
struct HostExecutor {
    host: Host,
    port: &'static str,
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for HostExecutor {
    fn execute(&self, task: F) {
        let _stream = self.host.tasks.spawn(TaskKind::Request(self.port), Box::pin(task));
    }
}

/// Adapts the host's clock to hyper, which uses standard `Instant`s. hyper's timer runs from the
/// end of one response until the next request head is complete.
#[derive(Clone)]
struct HostTimer {
    place: Place,
    clock: Arc<dyn Clock>,
    /// The same moment on both clocks.
    origin: (Instant, Monotonic),
    wait: HostSleep,
}

impl HostTimer {
    fn new(clock: Arc<dyn Clock>, place: Place) -> Self {
        let origin = (Instant::now(), clock.now());
        Self { place, clock, origin, wait: HostSleep::default() }
    }

    /// hyper keeps its sleep during a request, which would leave the peer listed as idle.
    fn end_wait(&self) {
        *self.wait.0.lock() = None;
    }
}

impl Timer for HostTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        *self.wait.0.lock() = Some(self.place.wait(duration));
        Box::pin(self.wait.clone())
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }

    fn now(&self) -> Instant {
        self.origin.0 + (self.clock.now() - self.origin.1)
    }
}

/// The connection's current wait for a request head. hyper needs no other sleep without HTTP/2 keep-alive pings.
#[derive(Clone, Default)]
struct HostSleep(Arc<Mutex<Option<BoxFuture<'static, ()>>>>);

impl Future for HostSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.lock().as_mut().map_or(Poll::Pending, |wait| wait.as_mut().poll(cx))
    }
}

impl Sleep for HostSleep {}
