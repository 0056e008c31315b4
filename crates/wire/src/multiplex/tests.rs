use super::connection::{IDLE_TIMEOUT, SILENCE_MAX};
use super::frame::{Frame, FrameReader, Message, write_frames};
use super::{BODY_BYTES_MAX, Multiplexer, REQUESTS_MAX};
use crate::{Authority, DialError, Dialer, Gate, Port, Security};
use ashlar_host::{Host, MemoryNetwork, TaskHandle, TaskKind};
use ashlar_types::NodeId;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Path, State};
use bytes::Bytes;
use futures::future::{join, join_all};
use http::{Request, Response};
use hyper_util::rt::TokioIo;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::AsyncWrite;
use tokio::sync::{mpsc, watch};

const PEER: &str = "peer:1";

struct Membership(Arc<AtomicBool>);

#[async_trait::async_trait]
impl Gate for Membership {
    async fn admits(&self, _: NodeId, _: &str) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

struct Pair {
    host: Host,
    multiplexer: Multiplexer,
    server: TaskHandle,
    is_member: Arc<AtomicBool>,
    /// Requests for the disk `hung` wait for a change.
    hung: watch::Sender<()>,
}

async fn echo(
    State(hung): State<watch::Sender<()>>,
    Path(disk): Path<String>,
    body: Bytes,
) -> Bytes {
    match disk.as_str() {
        "hung" => hung.subscribe().changed().await.unwrap(),
        "large" => return vec![0; BODY_BYTES_MAX + 1].into(),
        _ => {}
    }
    body
}

fn host() -> Host {
    Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 16)))
}

fn put(disk: &str, body: impl Into<Bytes>) -> Request<Bytes> {
    Request::put(format!("/shard/v1/{disk}")).header("host", PEER).body(body.into()).unwrap()
}

/// Only hyper adds a date.
fn is_pooled(response: &Response<Body>) -> bool {
    response.headers().contains_key("date")
}

impl Pair {
    async fn connect() -> Self {
        let (host, authority) = (host(), Authority::create().unwrap());
        let security = |node| Security::mutual(&authority.issue(node).unwrap()).unwrap();
        let (is_member, hung) = (Arc::new(AtomicBool::new(true)), watch::Sender::new(()));
        let router = Router::new().route("/shard/v1/{disk}", axum::routing::put(echo));
        let port = Port::new(security("node-1"), router.with_state(hung.clone()))
            .with_gate(Membership(is_member.clone()));
        let serving = port.serve(host.clone(), host.network.listen(PEER).await.unwrap());
        let server = host.tasks.spawn(TaskKind::Background("server"), Box::pin(serving));
        let dialer = Dialer::new(host.clone(), &security("node-2"));
        let multiplexer = Multiplexer::new(host.clone(), dialer);
        let pair = Self { host, multiplexer, server, is_member, hung };
        pair.open().await;
        pair
    }

    async fn open(&self) {
        for _ in 0..2 {
            assert!(is_pooled(&self.send("good").await));
        }
        self.settle().await;
        assert!(!is_pooled(&self.send("good").await));
    }

    /// The paused clock advances only when all tasks are blocked.
    async fn settle(&self) {
        self.host.clock.sleep(Duration::from_millis(1)).await;
    }

    async fn send(&self, disk: &str) -> Response<Body> {
        self.multiplexer.send(PEER, put(disk, "x")).await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn each_request_gets_its_own_response_without_delay() {
    let pair = &Pair::connect().await;
    let began = pair.host.clock.now();
    let check = |length: usize| async move {
        let body: Bytes = (0..=250_u8).cycle().skip(length).take(length).collect();
        let response = pair.multiplexer.send(PEER, put("good", body.clone())).await.unwrap();
        assert_eq!(is_pooled(&response), length > BODY_BYTES_MAX);
        assert_eq!(to_bytes(response.into_body(), usize::MAX).await.unwrap(), body);
    };
    check(9000).await;
    join_all([0, 65_536, 1, BODY_BYTES_MAX, 70_000, BODY_BYTES_MAX + 1, 5].map(check)).await;
    assert!(is_pooled(&pair.send("large").await));
    assert_eq!(pair.host.clock.now(), began);
}

#[tokio::test(start_paused = true)]
async fn a_hung_disk_does_not_delay_the_others() {
    let pair = Pair::connect().await;
    for count in [1, REQUESTS_MAX - 1, REQUESTS_MAX + 1] {
        let other = async {
            pair.settle().await;
            assert_eq!(pair.hung.receiver_count(), count);
            let began = pair.host.clock.now();
            assert_eq!(is_pooled(&pair.send("good").await), count >= REQUESTS_MAX);
            assert_eq!(pair.host.clock.now(), began);
            pair.hung.send_replace(());
        };
        join(join_all((0..count).map(|_| pair.send("hung"))), other).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_is_avoided_until_it_responds() {
    let pair = Pair::connect().await;
    let other = async {
        pair.host.clock.sleep(SILENCE_MAX).await;
        assert!(is_pooled(&pair.send("good").await));
        pair.hung.send_replace(());
    };
    join(pair.send("hung"), other).await;
    assert!(!is_pooled(&pair.send("good").await));
}

#[tokio::test(start_paused = true)]
async fn cancelled_requests_end_at_the_peer_and_spare_the_others() {
    let pair = Pair::connect().await;
    let mut requests = vec![Box::pin(pair.send("hung")), Box::pin(pair.send("hung"))];
    while !requests.is_empty() {
        assert!(pair.host.clock.timeout(SILENCE_MAX, join_all(&mut requests)).await.is_err());
        assert_eq!(pair.hung.receiver_count(), 2);
        requests.pop();
    }
    pair.settle().await;
    assert_eq!(pair.hung.receiver_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_not_reused() {
    let pair = Pair::connect().await;
    pair.host.clock.sleep(IDLE_TIMEOUT * 3).await;
    pair.open().await;
}

#[tokio::test(start_paused = true)]
async fn s4_a_removed_node_is_refused_on_its_open_connection() {
    let pair = Pair::connect().await;
    pair.is_member.store(false, Ordering::Relaxed);
    let response = pair.send("good").await;
    assert_eq!((response.status().as_u16(), is_pooled(&response)), (403, false));
}

#[tokio::test(start_paused = true)]
async fn shutdown_finishes_running_requests_and_the_others_are_resent() {
    let pair = Pair::connect().await;
    let stop = async {
        pair.settle().await;
        pair.host.shutdown.request();
        let release = async {
            pair.settle().await;
            assert!(!pair.server.is_finished());
            pair.hung.send_replace(());
        };
        join(pair.multiplexer.send(PEER, put("good", "x")), release).await.0
    };
    let (running, late) = join(pair.send("hung"), stop).await;
    assert_eq!(running.status(), 200);
    assert!(matches!(late, Err(DialError::Connect { .. })));
    assert!(pair.server.join().await);
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_does_not_upgrade_gets_ordinary_requests() {
    let host = host();
    let (listener, tasks) = (host.network.listen(PEER).await.unwrap(), host.tasks.clone());
    let (seen, mut paths) = mpsc::channel(100);
    let service = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
        seen.try_send(request.uri().path().to_owned()).unwrap();
        std::future::ready(Ok::<_, io::Error>(Response::new(String::new())))
    });
    let accept = async move {
        while let Ok((stream, _)) = listener.accept().await {
            let serving = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service.clone());
            let serving = futures::FutureExt::map(serving, drop);
            drop(tasks.spawn(TaskKind::Request("old"), Box::pin(serving)));
        }
    };
    let multiplexer = Multiplexer::new(host.clone(), Dialer::new(host.clone(), &Security::Plain));
    let send = async {
        for _ in 0..10 {
            assert!(is_pooled(&multiplexer.send(PEER, put("good", "")).await.unwrap()));
            host.clock.sleep(SILENCE_MAX).await;
        }
    };
    futures::future::select(Box::pin(accept), Box::pin(send)).await;
    let (upgrades, others): (Vec<_>, Vec<_>) =
        std::iter::from_fn(|| paths.try_recv().ok()).partition(|path| path == super::PATH);
    assert_eq!((upgrades.len(), others.len()), (1, 10));
}

/// Records each write.
struct Writes(Vec<Vec<u8>>);

impl AsyncWrite for Writes {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.push(slices.iter().flat_map(|slice| slice.to_vec()).collect());
        Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

const FRAME: &[u8] =
    b"\x07\0\0\0\0\0\0\0\x1d\0\0\0\x01\0\0\0\x03PUT\x0b/shard/v1/d\x01\x04host\x06peer:1x";

#[tokio::test]
async fn ready_frames_share_one_write_and_keep_their_format() {
    let frame = || Frame { id: 7, message: Message::from_request(&put("d", "x")).unwrap() };
    let ((frames, queue), mut writes) = (mpsc::channel(10), Writes(Vec::new()));
    (0..10).for_each(move |_| frames.try_send(frame()).unwrap());
    write_frames(&mut writes, queue).await.unwrap();
    assert_eq!(writes.0, [FRAME.repeat(10)]);
    assert_eq!(FrameReader::new(FRAME).next().await.unwrap(), frame());
}

#[tokio::test]
async fn s5_truncated_and_oversized_frames_are_errors() {
    let error = async |bytes: &[u8]| FrameReader::new(bytes).next().await.unwrap_err().kind();
    for length in 0..FRAME.len() {
        assert_eq!(error(&FRAME[..length]).await, io::ErrorKind::UnexpectedEof);
    }
    for high_byte in [11, 15] {
        let mut frame = FRAME.to_vec();
        frame[high_byte] = 1;
        assert_eq!(error(&frame).await, io::ErrorKind::InvalidData);
    }
}
