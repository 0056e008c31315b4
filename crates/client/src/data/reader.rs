//! Reads an object's content, piece by piece. Runs of whole stripes are streamed, and the rest is
//! fetched in windows. Compressed extents are read frame by frame.
//!
//! No byte is returned before its block's checksum has been verified. If an extent is read from
//! start to end, its CRC64 is also checked before the last stripe is returned. Only that check
//! detects a shard that was rebuilt incorrectly.

use super::frame_stream::{FrameStream, SharedTable};
use super::frames::{FRAME_BYTES, content_span, corrupt, frame_at};
use super::shard::{Frames, joined};
use super::stripe_stream::StripeStream;
use super::window::geometry;
use crate::cluster::inner::Inner;
use crate::state::open_reads::OpenRead;
use crate::{Client, Failure};
use ashlar_crc::crc64;
use ashlar_erasure::Geometry;
use ashlar_types::layout::Encoding;
use ashlar_types::{
    Extent, ExtentId, KeyPoint, ObjectId, ObjectRecord, Piece, RangeAnswer, RangeQuery, VersionId,
    VersionName,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// The size of a window, large enough to amortise a request. A window spans at least one stripe.
const WINDOW_BYTES: u64 = 1 << 20;
/// The number of windows fetched concurrently, for 3 MiB in total.
const WINDOWS_AHEAD: usize = 3;
/// The largest frame of a read with [`ReadAhead::Bytes`].
pub const SMALL_FRAME_BYTES: usize = 16 << 10;

/// How much an [`ObjectReader`] may buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadAhead {
    /// About 3 MiB, fetched concurrently and never copied.
    Full,
    /// One window of at most this size. It is copied into small frames, so that it pins no large network buffer.
    Bytes(u64),
}

/// A part of the content that is requested at once.
enum Window {
    Streamed(Box<StripeStream>),
    Compressed(Box<FrameStream>),
    Inline(Bytes),
    Stored { extent: Arc<Extent>, from: u64, to: u64 },
}

/// The next part of a window, and the rest of it.
type Fetched = Result<(Part, Option<Window>), Failure>;

/// Fetched bytes, with their extent and offsets unless they are inline.
#[derive(Default)]
struct Part {
    frames: Frames,
    extent: Option<(Arc<Extent>, u64, u64)>,
    /// For a decompressed frame that exceeds the read-ahead.
    memory: Option<[OwnedSemaphorePermit; 2]>,
}

impl Part {
    fn of(extent: Arc<Extent>, span: Range<u64>, frames: Frames) -> Self {
        Self { frames, extent: Some((extent, span.start, span.end)), memory: None }
    }

    /// Fits a decompressed frame to a read-ahead of `bytes_max`. It is kept whole if memory is spare, because a part that is
    /// dropped must be decompressed again. Returns whether it was shortened.
    fn limit(&mut self, inner: &Inner, bytes_max: u64) -> bool {
        let Some((extent, from, to)) = &mut self.extent else { return false };
        if extent.encoding() != Encoding::Zstd || *to - *from <= bytes_max {
            return false;
        }
        self.memory = inner.reserve_for_frame(FRAME_BYTES);
        if self.memory.is_none() {
            *to = *from + bytes_max;
            self.frames[0].truncate(usize::try_from(bytes_max).unwrap_or(usize::MAX));
        }
        self.memory.is_none()
    }
}

/// Identifies the content that is being read.
#[derive(Debug, Clone)]
pub struct ContentName {
    /// The object's key.
    pub at: KeyPoint,
    /// The object's id.
    pub object: ObjectId,
    /// The version, in a versioned bucket. It lets the read finish even if the key is overwritten.
    pub version: Option<VersionName>,
}

impl ContentName {
    /// The content of an object in a past state. The generation in the id lets a range find it without a search, also for a `null` version.
    pub fn past(at: KeyPoint, record: &ObjectRecord) -> Self {
        let id = VersionId::of_object(record.generation, record.object);
        Self { at, object: record.object, version: Some(VersionName::Id(id)) }
    }

    /// The query for the pieces in `from..to`.
    fn pieces(&self, from: u64, to: u64) -> RangeQuery {
        let (at, object) = (self.at.clone(), self.object);
        match self.version {
            None => RangeQuery::Pieces { at, object, from, to },
            Some(version) => RangeQuery::VersionPieces { at, version, object, from, to },
        }
    }
}

impl Client {
    /// Streams the bytes `from..to` of an object, starting with `pieces` and querying further
    /// pieces as needed. Nothing is fetched until the stream is polled. `read` must have been
    /// opened before the query that returned `pieces`.
    pub fn reader(
        &self,
        read: OpenRead,
        content: ContentName,
        pieces: Vec<Piece>,
        from: u64,
        to: u64,
    ) -> impl Stream<Item = Result<Bytes, Failure>> + Send + 'static {
        let inner = self.0.clone();
        let memory = WINDOW_BYTES.saturating_mul(WINDOWS_AHEAD as u64).min(to.saturating_sub(from));
        let reader = self.object_reader(read, content, pieces, from, to);
        let reading = async move {
            let permit = inner.reserve(memory).await?;
            let next = |(mut reader, permit): (ObjectReader, _)| async move {
                Ok(reader.next(ReadAhead::Full).await?.map(|bytes| (bytes, (reader, permit))))
            };
            Ok::<_, Failure>(futures::stream::try_unfold((reader, permit), next))
        };
        futures::stream::once(reading).try_flatten().fuse()
    }

    /// Like [`Client::reader`], but the caller chooses the read-ahead and accounts for its memory.
    pub fn object_reader(
        &self,
        read: OpenRead,
        content: ContentName,
        pieces: Vec<Piece>,
        from: u64,
        to: u64,
    ) -> ObjectReader {
        let (inner, pieces) = (self.0.clone(), pieces.into());
        let plan = Plan { inner, read, content, pieces, next: from, to, table: None };
        plan.pin();
        ObjectReader {
            plan,
            position: from,
            fetches: VecDeque::new(),
            current: Part::default(),
            returned: 0,
            checked: WholeExtent::default(),
            checked_before: WholeExtent::default(),
        }
    }
}

/// Reads a range of an object with adjustable read-ahead.
pub struct ObjectReader {
    plan: Plan,
    /// The offset of the next byte to return.
    position: u64,
    fetches: VecDeque<BoxFuture<'static, Fetched>>,
    current: Part,
    /// The number of frames of `current` that were returned.
    returned: usize,
    /// The checksum state after and before `current`.
    checked: WholeExtent,
    checked_before: WholeExtent,
}

impl ObjectReader {
    /// The next bytes, or `None` at the end. After an error or a cancelled call, the next call retries at the same position.
    pub async fn next(&mut self, ahead: ReadAhead) -> Result<Option<Bytes>, Failure> {
        while !self.has_buffered() {
            if self.position >= self.plan.to {
                return Ok(None);
            }
            Box::pin(self.load(ahead)).await.inspect_err(|_| self.release())?;
        }
        let frame = self.current.frames[self.returned].clone();
        self.returned += 1;
        self.position += frame.len() as u64;
        if !self.has_buffered() {
            self.drop_current();
        }
        Ok(Some(frame))
    }

    /// Whether [`ObjectReader::next`] can return bytes without fetching.
    pub fn has_buffered(&self) -> bool {
        self.returned < self.current.frames.len()
    }

    /// Drops all buffered data. It is fetched again when it is needed.
    pub fn release(&mut self) {
        // The checksum must cover the bytes that are returned, not those that were dropped.
        self.checked = self.checked_before;
        if let Some((_, from, _)) = self.current.extent {
            self.checked.update(from, self.current.frames.range(..self.returned));
        }
        self.drop_current();
        self.fetches.clear();
        self.plan.next = self.position;
    }

    /// Like [`ObjectReader::release`], but only if the reader holds a decompressed frame beyond its read-ahead.
    pub fn release_frame(&mut self) {
        if self.current.memory.is_some() {
            self.release();
        }
    }

    fn drop_current(&mut self) {
        (self.current, self.returned, self.checked_before) = (Part::default(), 0, self.checked);
    }

    async fn load(&mut self, ahead: ReadAhead) -> Result<(), Failure> {
        let inner = self.plan.inner.clone();
        let windows = if ahead == ReadAhead::Full { WINDOWS_AHEAD } else { 1 };
        self.plan.forget_before(self.position);
        while self.fetches.len() < windows && self.plan.next < self.plan.to {
            let is_first = self.fetches.is_empty();
            // A stream uses all of the read-ahead until it is nearly done.
            if !is_first
                && self.plan.next - self.position > WINDOW_BYTES * self.fetches.len() as u64
            {
                break;
            }
            match self.plan.next_window(ahead).await {
                Ok(window) if is_first => {
                    self.fetches.push_back(fetch(inner.clone(), window).boxed());
                }
                Ok(window) => self.fetches.push_back(fetch_in_task(&inner, window).boxed()),
                Err(failure) => {
                    self.fetches.push_back(std::future::ready(Err(failure)).boxed());
                    break;
                }
            }
        }
        let part = self.fetches.front_mut().expect("unreturned bytes are being fetched").await;
        self.fetches.pop_front();
        self.plan.read.check_age(inner.host.clock.now())?;
        let (mut part, rest) = part?;
        let is_cut = matches!(ahead, ReadAhead::Bytes(bytes) if part.limit(&inner, bytes.max(1)));
        self.checked.check(&part)?;
        match rest {
            Some(rest) if ahead == ReadAhead::Full => {
                self.fetches.push_front(fetch(inner, rest).boxed());
            }
            None if !is_cut => {}
            _ => {
                self.fetches.clear();
                self.plan.next =
                    self.position + part.frames.iter().map(Bytes::len).sum::<usize>() as u64;
            }
        }
        if ahead != ReadAhead::Full {
            let bytes = joined(&part.frames);
            part.frames = bytes.chunks(SMALL_FRAME_BYTES).map(Bytes::copy_from_slice).collect();
        }
        self.current = part;
        Ok(())
    }
}

impl std::fmt::Debug for ObjectReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ObjectReader").field("position", &self.position).finish_non_exhaustive()
    }
}

async fn fetch(inner: Arc<Inner>, window: Window) -> Fetched {
    match window {
        Window::Inline(bytes) => Ok((Part { frames: [bytes].into(), ..Part::default() }, None)),
        Window::Stored { extent, from, to } => {
            let frames = inner.read_window(&extent, from, to).await?;
            Ok((Part::of(extent, from..to, frames), None))
        }
        Window::Streamed(mut stream) => {
            let (span, frames) = stream.next_stripe().await?;
            let part = Part::of(stream.extent.clone(), span, frames);
            Ok((part, (!stream.has_ended()).then_some(Window::Streamed(stream))))
        }
        Window::Compressed(mut stream) => {
            let (span, bytes) = stream.next_frame().await?;
            let part = Part::of(stream.extent.clone(), span, [bytes].into());
            Ok((part, (!stream.has_ended()).then_some(Window::Compressed(stream))))
        }
    }
}

/// Like `fetch`, in a separate task. Otherwise a slow client would leave the fetch unpolled, the
/// delay would be attributed to the disks, and their reads would be hedged.
fn fetch_in_task(inner: &Arc<Inner>, window: Window) -> impl Future<Output = Fetched> + use<> {
    let part = inner.run_in_task("window", fetch(inner.clone(), window));
    let broken_off = |_| Err(Failure::unavailable("the read was cancelled"));
    part.map(move |part| part.unwrap_or_else(broken_off))
}

/// Divides the rest of the requested range into windows.
struct Plan {
    inner: Arc<Inner>,
    read: OpenRead,
    content: ContentName,
    pieces: VecDeque<Piece>,
    next: u64,
    to: u64,
    /// Of the last compressed extent.
    table: Option<(ExtentId, SharedTable)>,
}

impl Plan {
    fn pin(&self) {
        let extents = self.pieces.iter().filter_map(|piece| match piece {
            Piece::Extent { extent, .. } => Some(extent.id),
            Piece::Inline { .. } => None,
        });
        self.read.pin(extents.collect());
    }

    fn forget_before(&mut self, position: u64) {
        while self.pieces.front().is_some_and(|piece| piece_end(piece) <= position) {
            self.pieces.pop_front();
        }
    }

    async fn next_window(&mut self, ahead: ReadAhead) -> Result<Window, Failure> {
        let bytes_max = match ahead {
            ReadAhead::Full => u64::MAX,
            ReadAhead::Bytes(bytes) => bytes.max(1),
        };
        loop {
            let Some(piece) = self.pieces.iter().find(|piece| piece_end(piece) > self.next) else {
                Box::pin(self.ask_for_more()).await?;
                continue;
            };
            let (start, end) = (piece.offset(), piece_end(piece));
            if start > self.next {
                return Err(Failure::protocol("the object's extent list has a gap"));
            }
            let end = end.min(self.to);
            let window = match piece {
                Piece::Inline { bytes, .. } => {
                    let within = |at: u64| usize::try_from(at - start).unwrap_or(usize::MAX);
                    let window = Window::Inline(bytes.slice(within(self.next)..within(end)));
                    self.next = end;
                    window
                }
                Piece::Extent { extent, .. } if extent.encoding() == Encoding::Zstd => {
                    let (from, mut to) = (self.next - start, end - start);
                    if ahead != ReadAhead::Full {
                        to = to.min(content_span(extent, frame_at(from)).end);
                    }
                    self.next = start + to;
                    self.table.take_if(|(id, _)| *id != extent.id);
                    let (_, table) = self.table.get_or_insert_with(|| (extent.id, Arc::default()));
                    let (inner, extent) = (self.inner.clone(), Arc::new(extent.clone()));
                    let stream = FrameStream::new(inner, extent, table.clone(), from..to);
                    Window::Compressed(Box::new(stream))
                }
                Piece::Extent { extent, .. } => {
                    let extent = Arc::new(extent.clone());
                    let from = self.next - start;
                    let geometry = geometry(&extent)?;
                    if let Some(stripes) = streamed_stripes(&geometry, from, end - start)
                        .filter(|_| ahead == ReadAhead::Full)
                    {
                        self.next = end.min(start + stripes.end * geometry.stripe_bytes());
                        let stream =
                            StripeStream::new(self.inner.clone(), extent, geometry, stripes);
                        return Ok(Window::Streamed(Box::new(stream)));
                    }
                    // Aligned windows touch the fewest checksum blocks.
                    let aligned = (from / bytes_max + 1).saturating_mul(bytes_max);
                    let to = window_end(&extent, from).min(aligned).min(end - start);
                    self.next = start + to;
                    Window::Stored { extent, from, to }
                }
            };
            return Ok(window);
        }
    }

    async fn ask_for_more(&mut self) -> Result<(), Failure> {
        let (from, to) = (self.next, self.to);
        let query = self.content.pieces(from, to);
        // Protects the extents of the answer until they are pinned.
        let _lookup = self.inner.reads.open(self.inner.host.clock.now());
        let (answer, _) = self.inner.query(&self.content.at, query).await?;
        match answer {
            RangeAnswer::Pieces(pieces) if pieces.iter().any(|piece| piece_end(piece) > from) => {
                self.pieces.extend(pieces);
                self.pin();
                Ok(())
            }
            RangeAnswer::Pieces(_) => {
                Err(Failure::protocol("the object's extent list is shorter than the object"))
            }
            _ => Err(Failure::other_answer("an extent list")),
        }
    }
}

fn piece_end(piece: &Piece) -> u64 {
    piece.offset().saturating_add(piece.length())
}

/// The whole stripes with which `from..to` begins, if they are enough for a stream.
fn streamed_stripes(geometry: &Geometry, from: u64, to: u64) -> Option<Range<u64>> {
    let stripe = geometry.stripe_bytes();
    let first = from.checked_div(stripe).filter(|_| from.is_multiple_of(stripe))?;
    let end = if to == geometry.length() { geometry.stripes() } else { to / stripe };
    (end - first > 1).then_some(first..end)
}

/// Windows end at stripe boundaries, so that no cell is requested twice. An invalid cell size is
/// rejected when the window is read.
fn window_end(extent: &Extent, from: u64) -> u64 {
    let stripe = (u64::from(extent.stored_cell_bytes()) * u64::from(extent.profile.data)).max(1);
    let window = (WINDOW_BYTES / stripe).max(1) * stripe;
    (from / window + 1) * window
}

/// Computes the CRC64 of an extent while it is read contiguously from its first byte.
#[derive(Default, Clone, Copy)]
struct WholeExtent {
    digest: Option<u64>,
    next: u64,
}

impl WholeExtent {
    fn update<'a>(&mut self, from: u64, frames: impl Iterator<Item = &'a Bytes>) {
        if from == 0 {
            (self.digest, self.next) = (Some(0), 0);
        } else if from != self.next {
            self.digest = None;
        }
        let Some(digest) = &mut self.digest else { return };
        for frame in frames {
            *digest = crc64(*digest, frame);
            self.next += frame.len() as u64;
        }
    }

    fn check(&mut self, part: &Part) -> Result<(), Failure> {
        let Some((extent, from, to)) = &part.extent else { return Ok(()) };
        self.update(*from, part.frames.iter());
        if *to == extent.length && self.digest.is_some_and(|crc| crc != extent.crc64) {
            return Err(corrupt(extent));
        }
        Ok(())
    }
}
