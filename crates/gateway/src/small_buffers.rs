//! Keeps hyper's buffers small on slow connections.
//!
//! hyper has one buffer limit for a whole port. Fast streams need 128 KiB, which is too much for thousands of slow ones.

use crate::admission::Admission;
use crate::download::holding;
use ashlar_client::SMALL_FRAME_BYTES;
use ashlar_host::{Clock, Connection, Meter};
use ashlar_s3::{BodyError, ResponseBody};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

/// hyper starts with an 8 KiB read buffer and doubles it whenever a read fills it.
const READ_BYTES_MIN: usize = 8 * 1024 - 1;

/// A response body that waits until a slow download's frame is written before it produces the next one.
pub(crate) struct Unqueued {
    body: ResponseBody,
    /// Closes when hyper drops the frame.
    written: Option<oneshot::Receiver<()>>,
}

impl Unqueued {
    pub(crate) fn new(body: ResponseBody) -> Self {
        Self { body, written: None }
    }

    fn track(&mut self, bytes: Bytes) -> Bytes {
        if bytes.len() > SMALL_FRAME_BYTES || self.body.is_end_stream() {
            return bytes;
        }
        let (guard, written) = oneshot::channel();
        self.written = Some(written);
        holding(bytes, guard)
    }
}

impl Body for Unqueued {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(written) = &mut self.written {
            let _closed = ready!(Pin::new(written).poll(cx));
            self.written = None;
        }
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        frame.map_ok(|frame| frame.map_data(|bytes| self.track(bytes)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A connection that reads at most an eighth of a second of data at a time while the gateway has many slow streams.
pub(crate) struct ShortReads {
    stream: Box<dyn Connection>,
    clock: Arc<dyn Clock>,
    admission: Arc<Admission>,
    received: Meter,
}

impl ShortReads {
    pub(crate) fn new(
        stream: Box<dyn Connection>,
        clock: Arc<dyn Clock>,
        admission: Arc<Admission>,
    ) -> Self {
        Self { stream, clock, admission, received: Meter::default() }
    }
}

impl AsyncRead for ShortReads {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (now, capacity) = (self.clock.now(), buf.remaining());
        let limit = usize::try_from(self.received.rate(now) / 8).unwrap_or(usize::MAX);
        let limit = limit.max(READ_BYTES_MIN);
        if limit < capacity && self.admission.has_many_slow_streams() {
            let mut short = ReadBuf::new(buf.initialize_unfilled_to(limit));
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut short))?;
            let bytes = short.filled().len();
            buf.advance(bytes);
        } else {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        }
        self.received.add(now, (capacity - buf.remaining()) as u64);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ShortReads {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
