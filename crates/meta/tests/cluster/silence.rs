//! Idle ranges, and connections that fail silently.

use super::*;
use ashlar_host::{Connection, Listener, Network, RealNetwork};
use async_trait::async_trait;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// One node's network cable. A cut silently drops all traffic. After a repair, only new connections
/// work, as if a switch had lost its state.
#[derive(Clone, Default)]
struct Cable(Arc<Counts>);

#[derive(Default)]
struct Counts {
    /// The number of cuts and repairs, which is odd while the cable is cut.
    times: AtomicU64,
    /// Bytes that the node has read.
    came: AtomicU64,
    /// When this many bytes have been read, that connection is reset, once. 0 disables this.
    breaks_at: AtomicU64,
}

impl Cable {
    fn times(&self) -> u64 {
        self.0.times.load(Ordering::Relaxed)
    }

    fn cut(&self) {
        assert_eq!(self.0.times.fetch_add(1, Ordering::Relaxed) % 2, 0, "it was whole");
    }

    fn mend(&self) {
        assert_eq!(self.0.times.fetch_add(1, Ordering::Relaxed) % 2, 1, "it was cut");
    }

    fn came(&self) -> u64 {
        self.0.came.load(Ordering::Relaxed)
    }

    /// Counts received bytes, and returns whether their connection must be reset.
    fn breaks_with(&self, bytes: usize) -> bool {
        let came = self.0.came.fetch_add(bytes as u64, Ordering::Relaxed) + bytes as u64;
        let at = self.0.breaks_at.load(Ordering::Relaxed);
        at > 0 && came >= at && self.0.breaks_at.swap(0, Ordering::Relaxed) > 0
    }

    fn strand(&self, stream: Box<dyn Connection>) -> Box<dyn Connection> {
        Box::new(Strand { cable: self.clone(), made: self.times(), stream })
    }
}

#[async_trait]
impl Network for Cable {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(Plug { cable: self.clone(), listener: RealNetwork.listen(address).await? }))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        if self.times() % 2 == 1 {
            return std::future::pending().await;
        }
        Ok(self.strand(RealNetwork.connect(address).await?))
    }
}

struct Plug {
    cable: Cable,
    listener: Box<dyn Listener>,
}

#[async_trait]
impl Listener for Plug {
    async fn accept(&self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        let (stream, from) = self.listener.accept().await?;
        Ok((self.cable.strand(stream), from))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// One connection.
struct Strand {
    cable: Cable,
    /// The number of cuts and repairs when it was opened.
    made: u64,
    stream: Box<dyn Connection>,
}

impl Strand {
    fn is_silent(&self) -> bool {
        self.made % 2 == 1 || self.cable.times() != self.made
    }
}

impl AsyncRead for Strand {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_silent() {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if self.cable.breaks_with(buffer.filled().len() - before) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        read
    }
}

impl AsyncWrite for Strand {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_silent() {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_silent() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// A connection is replaced when a heartbeat times out, once it is four seconds old; a new one may take two more.
/// The rest is for two loaded cores.
const HEARD_AGAIN: Duration = Duration::from_secs(9);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_connections_that_were_cut_without_a_word_are_given_up_and_the_peers_talk_again() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    let away = NodeId(3);
    // Moves leadership away, so that the node gets no requests while it is cut off.
    cluster.kill(away).await;
    cluster.put("without it", 1).await;
    let cable = Cable::default();
    cluster.host = cluster.host.clone().with_network(Arc::new(cable.clone()));
    cluster.boot(away).await;
    cluster.converge().await;

    cable.cut();
    cluster.put("meanwhile", 2).await;
    let applied = cluster.status(away, RANGE).applied;
    // Too short to be detected, so all old connections still look alive after the repair.
    cluster.host.clock.sleep(Duration::from_millis(500)).await;
    assert_eq!(cluster.status(away, RANGE).applied, applied, "it hears nothing");
    cable.mend();
    let mended = cluster.host.clock.now();
    cluster.converge().await;
    let took = cluster.host.clock.now() - mended;
    assert!(took < HEARD_AGAIN, "{took:?}");
    assert!(cluster.status(away, RANGE).applied > applied);
    cluster.put("after", 3).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_that_nobody_uses_keep_their_leaders() {
    let mut cluster = Cluster::start(3).await;
    let ranges = || (0..).map(RangeId).take(RANGES);
    let all_led = |cluster: &Cluster| ranges().all(|range| cluster.leader(range).is_some());
    cluster.wait("every range has a leader", all_led).await;
    cluster.wait("all members are known", Cluster::is_whole).await;
    let led = |cluster: &Cluster| -> Vec<_> {
        let status = ranges().map(|range| cluster.status(NodeId(1), range));
        status.map(|status| (status.term, status.leader)).collect()
    };
    let before = led(&cluster);
    cluster.host.clock.sleep(4 * timing().election_max).await;
    assert_eq!(led(&cluster), before);
    cluster.stop_all().await;
}

/// A put with inline content.
fn put_inline(number: u64) -> RangeOp {
    let RangeOp::Put(op) = put(&format!("k-{number}"), number) else { panic!("it is a put") };
    let tail = vec![7; INLINE_BYTES_MAX].into();
    let content = Content { extents: Vec::new(), tail };
    RangeOp::Put(Box::new(Put { content, ..*op }))
}

/// A bound on the received but unprocessed bytes lost with a connection: a stream's window, plus a
/// margin.
const UNTAKEN_MAX: u64 = 6 << 20;
const BREAKS_AT: u64 = 11 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_snapshot_that_was_cut_off_goes_on_where_it_was() {
    let mut cluster = Cluster::start_with(3, 64 << 10).await;
    cluster.open_bucket().await;
    let away = NodeId(3);
    cluster.kill(away).await;
    let snapshot = |cluster: &Cluster, node: NodeId| {
        let file = cluster.dir(node).join("snapshots").join("range-1.snapshot");
        cluster.host.disk.read(&file).map_or(0, |bytes| bytes.len() as u64)
    };
    // Write until every possible leader has a large enough snapshot and has purged the third node's
    // missing entries.
    let is_long = |cluster: &Cluster, node: NodeId| {
        cluster.status(node, RANGE).purged > Some(64) && snapshot(cluster, node) > BREAKS_AT * 5 / 4
    };
    let mut count = 0;
    while !cluster.nodes.keys().all(|&node| is_long(&cluster, node)) {
        let puts = (count..count + 100).map(|number| cluster.execute(put_inline(number)));
        for put in futures::future::join_all(puts).await {
            put.expect("the put is done");
        }
        count += 100;
        assert!(count < 20_000, "no snapshot is long enough");
    }

    let cable = Cable::default();
    cable.0.breaks_at.store(BREAKS_AT, Ordering::Relaxed);
    cluster.host = cluster.host.clone().with_network(Arc::new(cable.clone()));
    cluster.boot(away).await;
    cluster.converge().await;
    assert_eq!(cable.0.breaks_at.load(Ordering::Relaxed), 0, "it broke on the way");
    assert!(cluster.status(away, RANGE).snapshot.is_some());
    // The snapshot and the log together. A transfer that restarted would exceed this.
    let (came, whole) = (cable.came(), count * (INLINE_BYTES_MAX as u64 + 512));
    assert!(came < whole + UNTAKEN_MAX, "{came} bytes came for {whole}");
    cluster.stop_all().await;
}
