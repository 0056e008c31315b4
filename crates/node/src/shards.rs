//! The HTTP interface for shards: PUT, and GET with ranges. Deletions go through `collect.rs`.
//!
//! A PUT enters the gate, is validated against the cluster map, and is committed only if its length
//! and CRC match the sender's (D1, R12).

use crate::DataNode;
use crate::gate::{OpenWrite, SlotPlace};
use crate::throttle::Awaited;
use ashlar_host::{Clock, Monotonic, PaceLimits};
use ashlar_store::{SMALL_SHARD_BYTES_END, ShardKey, ShardMeta, ShardReader, Store, StoreError};
use ashlar_types::{CELL_BYTES_MAX, EXTENT_BYTES_MAX, Epoch, Profile, bug};
use ashlar_wire::shard::{
    BACKGROUND_HEADER, BLOCK_CRCS_HEADER, BadShardRequest, CRC_HEADER, ERROR_HEADER, LENGTH_HEADER,
    SHARD_ROUTE, ShardFacts, ShardPath, ShardRefusal, format_block_crcs, format_crc, parse_crc,
};
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use http_body_util::BodyExt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A range up to this size is read at once, and a longer one is streamed.
const PIECE_BYTES: u64 = 256 * 1024;

/// The routes of a data node.
pub(crate) fn router(node: Arc<DataNode>) -> Router {
    Router::new().route(SHARD_ROUTE, axum::routing::get(get).put(put)).with_state(node)
}

/// A refusal and its message.
#[derive(Debug)]
struct Refused(ShardRefusal, String);

impl From<BadShardRequest> for Refused {
    fn from(bad: BadShardRequest) -> Self {
        Self(ShardRefusal::Malformed, bad.to_string())
    }
}

impl From<StoreError> for Refused {
    fn from(error: StoreError) -> Self {
        let refusal = match &error {
            StoreError::NotFound => ShardRefusal::NotFound,
            StoreError::Corrupt => ShardRefusal::Corrupt,
            StoreError::BadRange { .. } => ShardRefusal::BadRange,
            StoreError::Conflict => ShardRefusal::Conflict,
            StoreError::TooLong => ShardRefusal::BadBody,
            StoreError::Full => ShardRefusal::Full,
            StoreError::NotWritable | StoreError::Closed => ShardRefusal::NotWritable,
            // Includes `Busy`. If it were reported as not writable, the cluster would drain the
            // disk after a minute.
            _ => ShardRefusal::Io,
        };
        Self(refusal, error.to_string())
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        let Self(refusal, text) = self;
        metrics::counter!("ashlar_shard_refused_total", "reason" => refusal.word()).increment(1);
        let word = [(ERROR_HEADER, HeaderValue::from_static(refusal.word()))];
        (refusal.status(), word, format!("{text}\n")).into_response()
    }
}

async fn put(
    State(node): State<Arc<DataNode>>,
    request: Request<Body>,
) -> Result<Response, Refused> {
    let (head, body) = request.into_parts();
    let path: ShardPath = head.uri.path().parse()?;
    let facts: ShardFacts = head.uri.query().unwrap_or_default().parse()?;
    let store = store(&node, &path)?;
    let at = SlotPlace { disk: path.disk, group: facts.pg, slot: path.slot };
    // Until this write ends, the acknowledgement of a newer epoch waits for it.
    let open = Arc::new(node.gate.enter(at, facts.pg_epoch).await);
    validate(&node, at, &facts, &head.headers)?;
    open.accept();
    let expected = crc_of(&head.headers)?;
    let meta = ShardMeta {
        key: ShardKey { extent: path.extent, slot: path.slot },
        profile: facts.profile,
        pg: facts.pg,
        pg_epoch: facts.pg_epoch,
        bucket: facts.bucket,
        length: facts.length,
        created_ms: node.host.clock.wall_ms(),
    };
    let idle_timeout = stripe_timeout(facts.profile);
    let incoming = Incoming::new(node.host.clock.clone(), idle_timeout, body, expected, open);
    // The declared length decides the class, even if the shard ends early.
    let Stored { crc, length, came } = if facts.length < SMALL_SHARD_BYTES_END {
        put_small(&store, meta, incoming).await?
    } else {
        put_large(&store, meta, incoming).await?
    };
    node.waiting.took(Awaited::Write, node.host.clock.now() - came);
    metrics::counter!("ashlar_shard_requests_total", "operation" => "put").increment(1);
    metrics::counter!("ashlar_shard_bytes_total", "operation" => "put").increment(length);
    Ok((StatusCode::OK, [(CRC_HEADER, format_crc(crc))]).into_response())
}

/// A disk that is out of service yields an I/O error, because its content is unknown.
fn store(node: &DataNode, path: &ShardPath) -> Result<Store, Refused> {
    let disk = path.disk;
    node.store(disk).ok_or_else(|| match node.why_out(disk) {
        Some(why) => Refused(ShardRefusal::Io, format!("disk {disk} is out of service: {why}")),
        None => {
            Refused(ShardRefusal::UnknownDisk, format!("disk {disk} is not attached to this node"))
        }
    })
}

/// Validates a PUT before its body is read.
fn validate(
    node: &DataNode,
    at: SlotPlace,
    facts: &ShardFacts,
    headers: &HeaderMap,
) -> Result<(), Refused> {
    if node.map_epoch() == Epoch(0) {
        // Without a map, the node cannot know which epochs it acknowledged before the restart.
        let text = "this node has not received the cluster map yet".to_owned();
        return Err(Refused(ShardRefusal::StaleEpoch, text));
    }
    if let Some(known) = node.pg_epoch(facts.pg).filter(|&known| facts.pg_epoch < known)
        && !bug!("written-under-the-old-epoch")
    {
        let text = format!("{} is at {known}, not at {}", facts.pg, facts.pg_epoch);
        return Err(Refused(ShardRefusal::StaleEpoch, text));
    }
    if node.is_lost(at.disk) {
        // The disk is back but no longer read. The sender's map predates its death.
        let text = format!("disk {} is lost", at.disk);
        return Err(Refused(ShardRefusal::StaleEpoch, text));
    }
    if node.is_struck_off(facts.pg) {
        // The sender's map is stale, and no reader would find the shard.
        let text = format!("{} no longer exists", facts.pg);
        return Err(Refused(ShardRefusal::StaleEpoch, text));
    }
    if node.may_have_handed_on(at) {
        let text = "this node's restart is not yet recorded in the cluster map".to_owned();
        return Err(Refused(ShardRefusal::StaleEpoch, text));
    }
    if facts.length > EXTENT_BYTES_MAX {
        let text = format!("the shard exceeds the limit of {EXTENT_BYTES_MAX} bytes");
        return Err(Refused(ShardRefusal::Malformed, text));
    }
    let Some(announced) = headers.get(CONTENT_LENGTH) else { return Ok(()) };
    let announced: Option<u64> = announced.to_str().ok().and_then(|text| text.parse().ok());
    if announced == Some(facts.length) {
        return Ok(());
    }
    let text = "content-length and length do not agree".to_owned();
    Err(Refused(ShardRefusal::Malformed, text))
}

fn crc_of(headers: &HeaderMap) -> Result<Option<u32>, Refused> {
    let Some(value) = headers.get(CRC_HEADER) else { return Ok(None) };
    let text = value.to_str().map_err(|_| BadShardRequest { what: CRC_HEADER })?;
    Ok(Some(parse_crc(text)?))
}

/// The result of a PUT.
struct Stored {
    crc: u32,
    length: u64,
    /// When the last byte arrived. After that the sender waits only for the disk.
    came: Monotonic,
}

async fn put_small(
    store: &Store,
    meta: ShardMeta,
    mut incoming: Incoming,
) -> Result<Stored, Refused> {
    let mut content = Bytes::new();
    while let Some(piece) = incoming.next().await? {
        content = if content.is_empty() { piece } else { joined(&content, &piece) };
        if content.len() as u64 > meta.length {
            return Err(StoreError::TooLong.into());
        }
    }
    let (crc, length) = (ashlar_crc::crc32c(0, &content), content.len() as u64);
    incoming.check(meta.length, length, crc)?;
    let came = incoming.clock.now();
    let stored = store.put_small(meta, content).await;
    if stored.is_err() && !bug!("acknowledged-although-refused") {
        stored?;
    }
    Ok(Stored { crc, length, came })
}

fn joined(first: &Bytes, second: &Bytes) -> Bytes {
    let mut both = BytesMut::with_capacity(first.len() + second.len());
    both.extend_from_slice(first);
    both.extend_from_slice(second);
    both.freeze()
}

async fn put_large(
    store: &Store,
    meta: ShardMeta,
    mut incoming: Incoming,
) -> Result<Stored, Refused> {
    // A sender that knows the checksum has all of the content.
    let mut writer = match incoming.expected {
        Some(_) => store.begin_whole(meta).await?,
        None => store.begin(meta).await?,
    };
    while let Some(piece) = incoming.next().await? {
        writer.write(piece).await?;
    }
    let came = incoming.clock.now();
    let (crc, length) = (writer.finish().await?, writer.received());
    incoming.check(meta.length, length, crc)?;
    let crc = match writer.commit().await {
        Err(StoreError::NotWritable) if bug!("written-is-committed") => crc,
        committed => committed?.crc,
    };
    Ok(Stored { crc, length, came })
}

/// The idle timeout within a cell. The gateway has the whole cell, so a pause means that it has
/// probably died. Meanwhile the partial cell holds one of the disk's shared frames.
const CELL_TIMEOUT: Duration = Duration::from_secs(30);

/// The idle timeout between cells, when the write holds a reservation but no frame. It allows for
/// the slowest client that a gateway serves to send a whole stripe.
fn stripe_timeout(profile: Profile) -> Duration {
    let client = PaceLimits::default();
    let stripe_bytes = u64::from(profile.data) * u64::from(CELL_BYTES_MAX);
    client.stall + client.grace + Duration::from_secs(stripe_bytes / client.rate_min)
}

/// The body of a PUT, and the checksum it came with.
struct Incoming {
    clock: Arc<dyn Clock>,
    /// See [`stripe_timeout`].
    stripe_timeout: Duration,
    body: Body,
    /// The bytes received.
    received: u64,
    expected: Option<u32>,
    in_trailer: bool,
    open: Arc<OpenWrite>,
}

impl Incoming {
    fn new(
        clock: Arc<dyn Clock>,
        stripe_timeout: Duration,
        body: Body,
        expected: Option<u32>,
        open: Arc<OpenWrite>,
    ) -> Self {
        Self { clock, stripe_timeout, body, received: 0, expected, in_trailer: false, open }
    }

    /// The current idle timeout.
    fn idle_timeout(&self) -> Duration {
        // With the checksum in the header, the sender has the whole shard and waits for no client.
        let is_whole = self.expected.is_some();
        let is_between_cells = self.received.is_multiple_of(u64::from(CELL_BYTES_MAX));
        if is_between_cells && !is_whole { self.stripe_timeout } else { CELL_TIMEOUT }
    }

    /// The next bytes, or `None` at the end. Fails on a timeout, or if a newer epoch aborts the
    /// write.
    async fn next(&mut self) -> Result<Option<Bytes>, Refused> {
        let idle_timeout = self.idle_timeout();
        let late = |_| {
            let seconds = idle_timeout.as_secs();
            Refused(ShardRefusal::BadBody, format!("no request data received for {seconds} s"))
        };
        loop {
            let came = tokio::select! {
                biased;
                came = self.clock.timeout(idle_timeout, self.body.frame()) => came,
                () = self.open.broken_off() => {
                    let text = "the placement group's epoch changed during the write".to_owned();
                    return Err(Refused(ShardRefusal::StaleEpoch, text));
                }
            };
            let Some(frame) = came.map_err(late)? else { return Ok(None) };
            let frame = frame.map_err(|error| {
                Refused(ShardRefusal::BadBody, format!("cannot read the request body: {error}"))
            })?;
            match frame.into_data() {
                Ok(data) if data.is_empty() => {}
                Ok(data) => {
                    self.received += data.len() as u64;
                    return Ok(Some(data));
                }
                Err(frame) => {
                    if let Some(crc) = frame.trailers_ref().map(crc_of).transpose()?.flatten() {
                        self.expected = Some(crc);
                        self.in_trailer = true;
                    }
                }
            }
        }
    }

    /// Verifies the length and CRC. The body may be shorter than declared only if a trailer gives
    /// its CRC, as for an extent that was sealed early.
    fn check(&self, announced: u64, came: u64, crc: u32) -> Result<(), Refused> {
        if came != announced && !self.in_trailer {
            let text = format!("received {came} bytes, expected {announced}");
            return Err(Refused(ShardRefusal::BadBody, text));
        }
        match self.expected {
            Some(expected) if expected != crc => {
                let (expected, crc) = (format_crc(expected), format_crc(crc));
                let text = format!("the body has crc {crc} instead of {expected}");
                Err(Refused(ShardRefusal::BadBody, text))
            }
            Some(_) | None => Ok(()),
        }
    }
}

async fn get(
    State(node): State<Arc<DataNode>>,
    request: Request<Body>,
) -> Result<Response, Refused> {
    let path: ShardPath = request.uri().path().parse()?;
    let store = store(&node, &path)?;
    let key = ShardKey { extent: path.extent, slot: path.slot };
    let length = store.lookup(key).await?.ok_or(StoreError::NotFound)?.length;
    let range = match request.headers().get(RANGE) {
        Some(range) => Some(parse_range(range, length)?),
        None => None,
    };
    let wanted = range.clone().unwrap_or(0..length);
    let asked = node.host.clock.now();
    let mut response = if wanted.end - wanted.start <= PIECE_BYTES {
        Response::new(store.read(key, wanted.start, wanted.end - wanted.start).await?.into())
    } else {
        let caller_verifies = request.headers().contains_key(BLOCK_CRCS_HEADER);
        Box::pin(streamed(store.reader(key, wanted.clone()).await?, caller_verifies)).await?
    };
    if request.headers().contains_key(BACKGROUND_HEADER) {
        node.pace.note_move();
    } else {
        node.waiting.took(Awaited::Read, node.host.clock.now() - asked);
    }
    metrics::counter!("ashlar_shard_requests_total", "operation" => "get").increment(1);
    metrics::counter!("ashlar_shard_bytes_total", "operation" => "get")
        .increment(wanted.end - wanted.start);
    let headers = response.headers_mut();
    headers.insert(LENGTH_HEADER, HeaderValue::from(length));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(wanted.end - wanted.start));
    if range.is_some() {
        let text = format!("bytes {}-{}/{length}", wanted.start, wanted.end - 1);
        let value = HeaderValue::try_from(text).expect("numbers are a header value");
        headers.insert(CONTENT_RANGE, value);
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    Ok(response)
}

/// Sends pieces as the receiver takes them. A failure in the first one is a refusal, and a later one closes the connection.
async fn streamed(mut reader: ShardReader, caller_verifies: bool) -> Result<Response, StoreError> {
    let crcs = if caller_verifies { reader.skip_verification().await? } else { None };
    let first = reader.next().await?;
    let rest = stream::try_unfold(reader, |mut reader| async move {
        Ok::<_, StoreError>(reader.next().await?.map(|piece| (piece, reader)))
    });
    let mut response = Response::new(Body::from_stream(stream::iter(first.map(Ok)).chain(rest)));
    if let Some(crcs) = crcs {
        response.headers_mut().insert(BLOCK_CRCS_HEADER, format_block_crcs(&crcs));
    }
    Ok(response)
}

/// Parses `bytes=a-b` or `bytes=a-`, and clamps the end to the shard's length.
fn parse_range(value: &HeaderValue, length: u64) -> Result<Range<u64>, Refused> {
    let bad = || Refused::from(BadShardRequest { what: "range" });
    let text = value.to_str().ok().and_then(|text| text.strip_prefix("bytes=")).ok_or_else(bad)?;
    let (start, last) = text.split_once('-').ok_or_else(bad)?;
    let start: u64 = start.parse().map_err(|_| bad())?;
    let end = match last {
        "" => length,
        last => last.parse::<u64>().map_err(|_| bad())?.saturating_add(1).min(length),
    };
    if start >= end {
        return Err(StoreError::BadRange { length }.into());
    }
    Ok(start..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn l1_a_disk_that_has_too_much_to_write_is_not_said_to_take_no_writes() {
        let Refused(refusal, _) = StoreError::Busy.into();
        assert_eq!(refusal, ShardRefusal::Io);
    }
}
