//! The frames of a multiplexed connection. Integers are little-endian.
//!
//! | Bytes | Content |
//! |---|---|
//! | 8 | Request id |
//! | 4 | Length of the head |
//! | 4 | Length of the body |
//! | | Head, in postcard: method, URI and headers, or status and headers |
//! | | Body |

use super::{BODY_BYTES_MAX, REQUESTS_MAX};
use axum::body::Body;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use std::io::{self, IoSlice};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

const PREFIX_BYTES: usize = 16;
const HEAD_BYTES_MAX: usize = 4096;
const FRAME_BYTES_MAX: usize = PREFIX_BYTES + HEAD_BYTES_MAX + BODY_BYTES_MAX;

type Headers<'a> = Vec<(&'a str, &'a [u8])>;

/// A request or a response. An empty response means that the request must be sent through the pool.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Message {
    head: Bytes,
    body: Bytes,
}

impl Message {
    /// `None` if the request is too large.
    pub(super) fn from_request(request: &Request<Bytes>) -> Option<Self> {
        let uri = request.uri().path_and_query()?.as_str();
        let head = (request.method().as_str(), uri, list_headers(request.headers()));
        Self::new(&head, request.body().clone())
    }

    /// `None` if the body is too large or breaks off.
    pub(super) async fn from_response(response: Response<Body>) -> Option<Self> {
        let (head, body) = response.into_parts();
        let body = axum::body::to_bytes(body, BODY_BYTES_MAX).await.ok()?;
        Self::new(&(head.status.as_u16(), list_headers(&head.headers)), body)
    }

    fn new(head: &impl serde::Serialize, body: Bytes) -> Option<Self> {
        let head = Bytes::copy_from_slice(postcard::to_slice(head, &mut [0; HEAD_BYTES_MAX]).ok()?);
        (body.len() <= BODY_BYTES_MAX).then_some(Self { head, body })
    }

    pub(super) fn into_request(self) -> Option<Request<Body>> {
        let (method, uri, headers): (&str, &str, Headers<'_>) =
            postcard::from_bytes(&self.head).ok()?;
        let mut request = Request::builder().method(method).uri(uri);
        *request.headers_mut()? = parse_headers(headers)?;
        request.body(Body::from(self.body)).ok()
    }

    pub(super) fn into_response(self) -> Option<Response<Body>> {
        let (status, headers): (u16, Headers<'_>) = postcard::from_bytes(&self.head).ok()?;
        let mut response = Response::builder().status(status);
        *response.headers_mut()? = parse_headers(headers)?;
        response.body(Body::from(self.body)).ok()
    }
}

fn list_headers(headers: &HeaderMap) -> Headers<'_> {
    headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect()
}

fn parse_headers(headers: Headers<'_>) -> Option<HeaderMap> {
    let parse = |(name, value): (&str, &[u8])| {
        HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value).ok())
    };
    headers.into_iter().map(parse).collect()
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) id: u64,
    pub(super) message: Message,
}

pub(super) struct FrameReader<R> {
    stream: R,
    buffer: BytesMut,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(stream: R) -> Self {
        Self { stream, buffer: BytesMut::new() }
    }

    /// The next frame. The end of the stream is an error. Not cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<Frame> {
        if self.buffer.is_empty() {
            self.buffer.reserve(FRAME_BYTES_MAX);
        }
        self.fill(PREFIX_BYTES).await?;
        let id = self.buffer.get_u64_le();
        let head_bytes = self.buffer.get_u32_le() as usize;
        let body_bytes = self.buffer.get_u32_le() as usize;
        if head_bytes > HEAD_BYTES_MAX || body_bytes > BODY_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the frame is too large"));
        }
        self.fill(head_bytes + body_bytes).await?;
        let mut body = self.buffer.split_to(head_bytes + body_bytes).freeze();
        if body.len() < BODY_BYTES_MAX / 4 {
            // A short frame must not keep the whole buffer allocated.
            body = Bytes::copy_from_slice(&body);
        }
        Ok(Frame { id, message: Message { head: body.split_to(head_bytes), body } })
    }

    async fn fill(&mut self, length: usize) -> io::Result<()> {
        while self.buffer.len() < length {
            self.buffer.reserve(length - self.buffer.len());
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }
}

/// Writes frames until the queue closes. All that are ready go out in one write.
pub(super) async fn write_frames(
    mut stream: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<Frame>,
) -> io::Result<()> {
    let (frames_total, writes_total) = (
        metrics::counter!("ashlar_multiplex_frames_total"),
        metrics::counter!("ashlar_multiplex_writes_total"),
    );
    let (mut batch, mut prefixes) = (Vec::new(), Vec::<u8>::new());
    while let Some(first) = queue.recv().await {
        // Tasks that can run now may add their frames. An idle runtime returns at once.
        tokio::task::yield_now().await;
        batch.push(first);
        batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(REQUESTS_MAX));
        for Frame { id, message } in &batch {
            prefixes.put_u64_le(*id);
            for part in [&message.head, &message.body] {
                prefixes.put_u32_le(u32::try_from(part.len()).expect("a message is bounded"));
            }
        }
        let mut slices = Vec::with_capacity(3 * batch.len());
        for (Frame { message, .. }, prefix) in batch.iter().zip(prefixes.chunks(PREFIX_BYTES)) {
            slices.extend([prefix, &message.head[..], &message.body[..]].map(IoSlice::new));
        }
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            match stream.write_vectored(rest).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => IoSlice::advance_slices(&mut rest, written),
            }
        }
        stream.flush().await?;
        frames_total.increment(batch.len() as u64);
        writes_total.increment(1);
        batch.clear();
        prefixes.clear();
    }
    Ok(())
}
