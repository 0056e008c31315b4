//! Both sides of a stream, over mutual TLS on a network in memory.

use super::client::{IDLE_PERIOD, REOPEN_DELAY};
use super::server::EXECUTE_PATH;
use super::*;
use crate::proto::metadata_reply::Result as Body;
use crate::proto::{MetadataReply, MetadataRequest};
use crate::{APPLY_VERSION_HEADER, Authority, Dialer, Gate, LocalMetadata, Port, Security, relay};
use ashlar_host::{Host, MemoryNetwork, Shutdown, TaskHandle, TaskKind};
use ashlar_types::NodeId;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

const ADDRESS: &str = "node:1";
/// Calls to this range wait for `Node::resume`.
const STALLED: usize = 0;

/// Answers a call to range n with n bytes.
#[derive(Default)]
struct Node {
    resume: Shutdown,
    is_caller_removed: AtomicBool,
    streams: AtomicUsize,
    completed: AtomicUsize,
}

type Answer<'a> = BoxFuture<'a, Result<Response<MetadataReply>, Status>>;

impl LocalMetadata for Node {
    fn execute(&self, request: Request<MetadataRequest>) -> Answer<'_> {
        let range = usize::try_from(request.get_ref().range).unwrap();
        Box::pin(async move {
            if range == STALLED {
                self.resume.requested().await;
            }
            self.completed.fetch_add(1, Relaxed);
            Ok(Response::new(reply(range)))
        })
    }

    fn query(&self, request: Request<MetadataRequest>) -> Answer<'_> {
        assert!(request.metadata().contains_key(APPLY_VERSION_HEADER));
        self.execute(request)
    }
}

#[async_trait::async_trait]
impl Gate for Arc<Node> {
    async fn admits(&self, _: NodeId, path: &str) -> bool {
        self.streams.fetch_add(path.ends_with("/Calls").into(), Relaxed);
        path != EXECUTE_PATH || !self.is_caller_removed.load(Relaxed)
    }
}

fn request(range: usize) -> MetadataRequest {
    MetadataRequest { range: range as u64, ..MetadataRequest::default() }
}

fn reply(range: usize) -> MetadataReply {
    MetadataReply { result: Some(Body::Body(vec![7; range].into())), ..MetadataReply::default() }
}

struct Fixture {
    host: Host,
    node: Arc<Node>,
    port: TaskHandle,
    streams: MetadataStreams,
}

impl Fixture {
    async fn start(routes: fn(Routes, Arc<dyn LocalMetadata>) -> Routes) -> Self {
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let credentials = Authority::create().unwrap().issue("node-1").unwrap();
        let (security, node) = (Security::mutual(&credentials).unwrap(), Arc::<Node>::default());
        let streams = MetadataStreams::new(host.clone(), Dialer::new(host.clone(), &security));
        let router = routes(Routes::default(), node.clone()).into_axum_router();
        let listener = host.network.listen(ADDRESS).await.unwrap();
        let port =
            Port::new(security, router).with_gate(node.clone()).serve(host.clone(), listener);
        let port = host.tasks.spawn(TaskKind::Background("port"), Box::pin(port));
        let test = Self { host, node, port, streams };
        assert_eq!(test.execute(1).await, None, "the first call does not wait for the stream");
        test.settle().await;
        test
    }

    /// Time is paused, so this returns when no task can run.
    async fn settle(&self) {
        self.host.clock.sleep(Duration::from_millis(1)).await;
    }

    async fn execute(&self, range: usize) -> Option<MetadataReply> {
        self.streams.execute(ADDRESS, &request(range)).await.map(Result::unwrap)
    }

    async fn query(&self, range: usize) -> Option<MetadataReply> {
        self.streams.query(ADDRESS, &request(range)).await.map(Result::unwrap)
    }

    /// A command that the node has received and not answered.
    async fn stalled(&self) -> BoxFuture<'_, Option<Result<MetadataReply, Status>>> {
        let mut call = async { self.streams.execute(ADDRESS, &request(STALLED)).await }.boxed();
        assert!((&mut call).now_or_never().is_none());
        self.settle().await;
        call
    }
}

#[tokio::test(start_paused = true)]
async fn calls_share_a_stream_and_wait_neither_for_a_timer_nor_for_a_stalled_range() {
    let test = Fixture::start(add_route).await;
    let (_stalled, began) = (test.stalled().await, test.host.clock.now());
    assert_eq!(test.execute(1).await, Some(reply(1)));
    let replies = join_all((1..100).map(|range| test.query(range))).await;
    assert!(replies.into_iter().eq((1..100).map(|range| Some(reply(range)))));
    assert_eq!((test.host.clock.now(), test.node.streams.load(Relaxed)), (began, 1));
}

#[tokio::test(start_paused = true)]
async fn c7_large_messages_are_declined_unless_a_command_was_executed() {
    let (test, large) = (Fixture::start(add_route).await, BODY_BYTES_MAX + 1);
    let command = MetadataRequest { body: vec![0; large].into(), ..request(1) };
    assert!(test.streams.execute(ADDRESS, &command).await.is_none());
    assert_eq!(test.node.completed.load(Relaxed), 0);
    assert_eq!(test.query(large).await, None);
    assert_eq!(test.execute(large).await, Some(reply(large)));
}

#[tokio::test(start_paused = true)]
async fn calls_beyond_the_limit_are_not_sent() {
    let test = Fixture::start(add_route).await;
    let mut calls = Vec::new();
    for _ in 0..CALLS_MAX {
        calls.push(test.stalled().await);
    }
    assert_eq!(test.execute(1).await, None);
    test.node.resume.request();
    assert!(join_all(calls).await.iter().all(|result| matches!(result, Some(Ok(_)))));
    assert_eq!(test.node.completed.load(Relaxed), CALLS_MAX);
}

#[tokio::test(start_paused = true)]
async fn removal_of_the_caller_affects_an_open_stream() {
    let test = Fixture::start(add_route).await;
    test.node.is_caller_removed.store(true, Relaxed);
    assert_eq!((test.execute(1).await, test.node.completed.load(Relaxed)), (None, 0));
    assert_eq!(test.query(1).await, Some(reply(1)));
}

#[tokio::test(start_paused = true)]
async fn c7_a_cancellation_fails_no_other_call() {
    let test = Fixture::start(add_route).await;
    let (cancelled, sent) = (test.stalled().await, test.stalled().await);
    let mut unsent = test.execute(1).boxed();
    assert!((&mut unsent).now_or_never().is_none());
    drop(cancelled);
    assert_eq!(unsent.await, None);
    test.settle().await;
    assert_eq!(test.node.completed.load(Relaxed), 0);
    test.node.resume.request();
    assert!(matches!(sent.await, Some(Ok(_))));
}

#[tokio::test(start_paused = true)]
async fn a_cancellation_reaches_the_server() {
    let test = Fixture::start(add_route).await;
    drop(test.stalled().await);
    test.settle().await;
    test.node.resume.request();
    test.settle().await;
    assert_eq!(test.node.completed.load(Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_calls_in_flight_and_no_longer() {
    let test = Fixture::start(add_route).await;
    let call = test.stalled().await;
    test.host.shutdown.request();
    test.settle().await;
    assert_eq!(test.execute(1).await, None);
    test.node.resume.request();
    assert!(matches!(call.await, Some(Ok(_))));
    test.settle().await;
    assert!(test.port.is_finished());
}

#[tokio::test(start_paused = true)]
async fn c7_a_lost_connection_leaves_the_outcome_unknown() {
    let test = Fixture::start(add_route).await;
    let call = test.stalled().await;
    test.host.shutdown.request();
    assert!(!relay::never_connected(&call.await.unwrap().unwrap_err()));
}

#[tokio::test(start_paused = true)]
async fn an_idle_stream_closes_and_opens_again_on_demand() {
    let test = Fixture::start(add_route).await;
    test.host.clock.sleep(IDLE_PERIOD).await;
    assert_eq!(test.execute(1).await, None);
    test.settle().await;
    assert_eq!((test.execute(1).await, test.node.streams.load(Relaxed)), (Some(reply(1)), 2));
}

#[tokio::test(start_paused = true)]
async fn an_earlier_release_is_asked_for_a_stream_only_after_a_pause() {
    let test = Fixture::start(|routes, _| routes).await;
    for (pause, attempts) in [(Duration::ZERO, 1), (REOPEN_DELAY, 2)] {
        test.host.clock.sleep(pause).await;
        assert_eq!(test.execute(1).await, None);
        test.settle().await;
        assert_eq!(test.node.streams.load(Relaxed), attempts);
    }
}
