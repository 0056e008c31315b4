//! The client side of the shard protocol: HTTP/1.1 requests that store shards on data nodes and
//! read them back.

use super::cell::Cell;
use crate::cluster::inner::Inner;
use ashlar_host::Clock;
use ashlar_types::{ClusterMap, DiskId, NodeId};
use ashlar_wire::shard::{
    BACKGROUND_HEADER, CRC_HEADER, ERROR_HEADER, ShardFacts, ShardPath, ShardRefusal, format_crc,
    parse_crc,
};
use ashlar_wire::{DialError, Multiplexer, ShardBody};
use axum::body::Body as ResponseBody;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, header};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

/// A shard read that takes longer is always hedged, and is recorded with this latency whenever it
/// ends.
pub(crate) const SLOW_MAX: Duration = Duration::from_secs(2);

/// The disk of a shard, with its node and address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Home {
    pub(crate) disk: DiskId,
    pub(crate) node: NodeId,
    pub(crate) address: String,
}

impl Home {
    pub(crate) fn of(map: &ClusterMap, disk: DiskId) -> Option<Self> {
        let node = map.node_of(disk)?;
        Some(Self { disk, node: node.id, address: node.address.clone() })
    }
}

/// Why a shard could not be stored or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ShardError {
    /// The data node refused the request.
    #[error("refused: {}", .0.word())]
    Refused(ShardRefusal),
    /// No connection could be made.
    #[error("{0}")]
    Unreachable(String),
    /// The connection failed or timed out, or the response was invalid.
    #[error("{0}")]
    Broken(String),
}

impl ShardError {
    /// Whether the shard is certainly absent or unreadable on that disk.
    pub fn is_certain(&self) -> bool {
        match self {
            Self::Refused(refusal) => matches!(
                refusal,
                ShardRefusal::NotFound | ShardRefusal::Corrupt | ShardRefusal::BadRange
            ),
            Self::Unreachable(_) | Self::Broken(_) => false,
        }
    }
}

/// Received buffers, in order.
pub(crate) type Frames = VecDeque<Bytes>;

/// Copies the frames into one buffer.
pub(crate) fn joined(frames: &Frames) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(frames.iter().map(Bytes::len).sum());
    frames.iter().for_each(|frame| bytes.extend_from_slice(frame));
    bytes
}

/// The time of a stream's last progress, for stall detection.
pub(crate) struct Progress {
    clock: Arc<dyn Clock>,
    moved_us: AtomicU64,
    /// See [`Progress::is_accepted`].
    is_accepted: AtomicBool,
    /// Notified on progress, when the queue may have space for another cell.
    queue_space: Arc<Notify>,
}

impl Progress {
    pub(crate) fn new(clock: Arc<dyn Clock>, queue_space: Arc<Notify>) -> Arc<Self> {
        let (moved_us, is_accepted) = (AtomicU64::new(0), AtomicBool::new(false));
        let progress = Self { clock, moved_us, is_accepted, queue_space };
        progress.moved();
        Arc::new(progress)
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.clock.now().0.as_micros()).unwrap_or(u64::MAX)
    }

    pub(crate) fn moved(&self) {
        self.moved_us.store(self.now_us(), Ordering::Relaxed);
        self.queue_space.notify_one();
    }

    fn accept(&self) {
        self.is_accepted.store(true, Ordering::Relaxed);
        self.moved();
    }

    /// Whether the data node has begun to read the body, which means that it has validated the
    /// headers and accepted the shard.
    pub(crate) fn is_accepted(&self) -> bool {
        self.is_accepted.load(Ordering::Relaxed)
    }

    /// The time since the last progress.
    pub(crate) fn idle(&self) -> Duration {
        let moved = self.moved_us.load(Ordering::Relaxed);
        Duration::from_micros(self.now_us().saturating_sub(moved))
    }
}

/// How the checksum of an uploaded shard is sent.
pub(crate) enum ShardCrc {
    /// In a header, because the body is already complete.
    InHead(u32),
    /// In the trailer of a streamed body. The `Progress` records when the data node accepts the
    /// shard.
    InTrailer(Arc<Progress>),
}

/// The shard's final checksum, set once the shard is complete.
pub(crate) type ShardEnd = Arc<OnceLock<u32>>;

/// The body of a shard that is still being encoded. Cells arrive through a bounded queue, and each
/// one that the connection takes counts as progress. When the queue closes, the shard ends with its
/// checksum in the trailer, possibly before its announced length.
pub(crate) struct CellBody {
    cells: mpsc::Receiver<Cell>,
    end: ShardEnd,
    progress: Arc<Progress>,
    /// The rest of the cell that is being sent.
    current: Cell,
    has_ended: bool,
}

impl CellBody {
    pub(crate) fn new(cells: mpsc::Receiver<Cell>, end: ShardEnd, progress: Arc<Progress>) -> Self {
        Self { cells, end, progress, current: Cell::default(), has_ended: false }
    }
}

impl Body for CellBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        if let Some(piece) = self.current.0.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        let Poll::Ready(cell) = self.cells.poll_recv(cx) else {
            return Poll::Pending;
        };
        let frame = match (cell, self.end.get().copied()) {
            (Some(cell), _) => {
                self.current = cell;
                Ok(Frame::data(self.current.0.pop_front().unwrap_or_default()))
            }
            (None, Some(crc)) => {
                self.has_ended = true;
                Ok(Frame::trailers(crc_trailer(crc)))
            }
            // Abort the connection, so that the data node cannot mistake a partial shard for a
            // whole one.
            (None, None) => Err(io::ErrorKind::ConnectionAborted.into()),
        };
        self.progress.moved();
        Poll::Ready(Some(frame))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}

fn crc_trailer(crc: u32) -> HeaderMap {
    let value = HeaderValue::try_from(format_crc(crc)).expect("digits are a header value");
    HeaderMap::from_iter([(HeaderName::from_static(CRC_HEADER), value)])
}

/// The purpose of a shard read. A data node throttles slot moves by the latency of client reads
/// only.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Reader {
    Client,
    /// A slot move or a shard repair.
    Background,
}

impl Inner {
    /// Sends a shard and waits until it is on stable storage. Returns the CRC of the bytes that the
    /// node received.
    pub(crate) fn put_shard<'a>(
        &'a self,
        home: &'a Home,
        path: ShardPath,
        facts: ShardFacts,
        crc: ShardCrc,
        body: ShardBody,
    ) -> BoxFuture<'a, Result<u32, ShardError>> {
        Box::pin(async move {
            let request = Request::builder()
                .method(Method::PUT)
                .uri(format!("{path}?{facts}"))
                .header(header::HOST, &home.address);
            let request = match &crc {
                ShardCrc::InHead(crc) => mark_if_small(request, facts.length)
                    .header(header::CONTENT_LENGTH, facts.length)
                    .header(CRC_HEADER, format_crc(*crc)),
                // The node sends `100 Continue` when it first reads the body. The body is sent
                // without waiting for that.
                ShardCrc::InTrailer(_) => request
                    .header(header::TRAILER, CRC_HEADER)
                    .header(header::EXPECT, "100-continue"),
            };
            let mut request =
                request.body(body).map_err(|error| ShardError::Broken(error.to_string()))?;
            if let ShardCrc::InTrailer(progress) = crc {
                request.extensions_mut().insert(progress.clone());
                hyper::ext::on_informational(&mut request, move |_| progress.accept());
            }
            let response = self.ask(home, request).await.inspect_err(|error| {
                if matches!(error, ShardError::Refused(ShardRefusal::Full)) {
                    self.health.filled(home.disk, facts.length);
                }
            })?;
            let crc = response.headers().get(CRC_HEADER).and_then(|value| value.to_str().ok());
            let crc = crc.and_then(|text| parse_crc(text).ok());
            drain(response).await;
            crc.ok_or_else(|| ShardError::Broken("the response has no checksum".to_owned()))
        })
    }

    /// Reads exactly `span` of a shard, verified by the data node. The wait is bounded.
    pub(crate) async fn get_shard(
        &self,
        home: &Home,
        path: ShardPath,
        span: Range<u64>,
        reader: Reader,
    ) -> Result<Frames, ShardError> {
        let (clock, asked) = (&self.host.clock, self.host.clock.now());
        let mut reading = pin!(async {
            match self.get_once(home, path, &span, reader).await {
                // The node may have just closed a pooled connection. A read is safe to repeat.
                Err(ShardError::Broken(_)) => self.get_once(home, path, &span, reader).await,
                other => other,
            }
        });
        let Ok(end) = clock.timeout(SLOW_MAX, &mut reading).await else {
            // Record the latency now, because the read may never finish.
            self.health.read_took(home.disk, SLOW_MAX);
            // A timeout is needed, because no reply comes if the disk hangs or the node loses
            // power. By the time it expires, the node itself reports such a disk as unresponsive.
            let end = clock.timeout(self.config.patience, reading).await;
            return end
                .unwrap_or_else(|late| Err(ShardError::Broken(format!("no response: {late}"))));
        };
        if end.is_ok() {
            self.health.read_took(home.disk, clock.now() - asked);
        }
        end
    }

    async fn get_once(
        &self,
        home: &Home,
        path: ShardPath,
        span: &Range<u64>,
        reader: Reader,
    ) -> Result<Frames, ShardError> {
        let (from, to) = (span.start, span.end);
        let request = range_request(home, path, span, reader)?;
        let mut body = self.ask(home, request).await?.into_body();
        let (mut frames, mut left) = (Frames::new(), to - from);
        while let Some(frame) = self.dialer.monitor(&home.address, body.frame()).await {
            let frame = frame.map_err(|error| ShardError::Broken(error.to_string()))?;
            let Ok(bytes) = frame.into_data() else {
                continue;
            };
            left = left.checked_sub(bytes.len() as u64).ok_or_else(|| {
                ShardError::Broken("the response is longer than the requested range".to_owned())
            })?;
            frames.push_back(bytes);
        }
        if left > 0 {
            return Err(ShardError::Broken(format!("{left} bytes are missing at the end")));
        }
        Ok(frames)
    }

    /// Sends a request. An error status is returned as the node's refusal.
    pub(super) async fn ask(
        &self,
        home: &Home,
        request: Request<ShardBody>,
    ) -> Result<Response<ResponseBody>, ShardError> {
        let answer = match self.dialer.local(&home.address) {
            Some(node) => Ok(Box::pin(node.shard(report_acceptance(request))).await),
            None if request.extensions().get::<Small>().is_some() => {
                let (head, body) = request.into_parts();
                let body =
                    body.collect().await.map_err(|error| ShardError::Broken(error.to_string()))?;
                let request = Request::from_parts(head, body.to_bytes());
                Box::pin(self.multiplexer.send(&home.address, request)).await
            }
            None => {
                let answer = self.dialer.http1(&home.address, request).await;
                answer.map(|response| response.map(ResponseBody::new))
            }
        };
        let response = match answer {
            Ok(response) => response,
            Err(DialError::Connect { source, .. }) => {
                self.health.refused(home.node);
                return Err(ShardError::Unreachable(source.to_string()));
            }
            Err(DialError::Broken { source, .. }) => {
                return Err(ShardError::Broken(source.to_string()));
            }
        };
        if response.status().is_success() {
            return Ok(response);
        }
        let word = response.headers().get(ERROR_HEADER).and_then(|value| value.to_str().ok());
        let refusal = word.and_then(|word| word.parse::<ShardRefusal>().ok());
        let status = response.status();
        drain(response).await;
        let Some(refusal) = refusal else {
            return Err(ShardError::Broken(format!("unexpected HTTP status {status}")));
        };
        match refusal {
            ShardRefusal::StaleEpoch | ShardRefusal::UnknownDisk => self.want_map(),
            ShardRefusal::NotWritable => self.health.unwritable(home.disk),
            // `put_shard` records `Full`, because it knows the shard's length.
            ShardRefusal::Full
            | ShardRefusal::Malformed
            | ShardRefusal::NotFound
            | ShardRefusal::Conflict
            | ShardRefusal::BadBody
            | ShardRefusal::Corrupt
            | ShardRefusal::BadRange
            | ShardRefusal::Io => {}
        }
        Err(ShardError::Refused(refusal))
    }
}

/// A GET for a non-empty span of a shard.
pub(super) fn range_request(
    home: &Home,
    path: ShardPath,
    span: &Range<u64>,
    reader: Reader,
) -> Result<Request<ShardBody>, ShardError> {
    let request = match reader {
        Reader::Client => mark_if_small(Request::builder(), span.end - span.start),
        Reader::Background => Request::builder().header(BACKGROUND_HEADER, "1"),
    };
    request
        .method(Method::GET)
        .uri(path.to_string())
        .header(header::HOST, &home.address)
        .header(header::RANGE, format!("bytes={}-{}", span.start, span.end - 1))
        .body(empty())
        .map_err(|error| ShardError::Broken(error.to_string()))
}

/// Marks a request for the [`Multiplexer`]: its body is complete, and it transfers few bytes.
#[derive(Clone)]
struct Small;

fn mark_if_small(request: http::request::Builder, bytes: u64) -> http::request::Builder {
    if bytes <= Multiplexer::BODY_BYTES_MAX { request.extension(Small) } else { request }
}

/// Replaces `100 Continue` for a local shard: the node has accepted it when it first reads the body.
fn report_acceptance(mut request: Request<ShardBody>) -> Request<ShardBody> {
    let Some(progress) = request.extensions_mut().remove::<Arc<Progress>>() else { return request };
    let accept = move |frame| {
        progress.accept();
        frame
    };
    request.map(|body| body.map_frame(accept).boxed())
}

/// Reads a response to its end, so that its connection can be reused.
async fn drain(response: Response<ResponseBody>) {
    let mut body = response.into_body();
    while let Some(Ok(_)) = body.frame().await {}
}

fn empty() -> ShardBody {
    http_body_util::Empty::new().map_err(|never| match never {}).boxed()
}
