//! The path that shard traffic takes to one peer, and the connections on it.

use ashlar_host::{Clock, Connection, Monotonic};
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// A route that has delivered bytes this recently works.
pub(super) const SILENT_AFTER: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct Route {
    /// `None` for the direct path.
    pub(super) relay: Option<String>,
    /// Cancelling it breaks the connections, so that their users retry on the next route.
    pub(super) failed: CancellationToken,
    last_received: Mutex<Option<Monotonic>>,
}

impl Route {
    pub(super) fn through(relay: String) -> Self {
        Self { relay: Some(relay), ..Self::default() }
    }

    /// Running requests finish on the relay, unless the direct path fails again first.
    pub(super) fn back_to_direct(&self) -> Self {
        Self { failed: self.failed.clone(), ..Self::default() }
    }

    pub(super) fn is_silent(&self, now: Monotonic) -> bool {
        self.last_received.lock().is_none_or(|last| now - last >= SILENT_AFTER)
    }

    /// Makes `stream` a connection of this route.
    pub(super) fn bind(
        self: &Arc<Self>,
        stream: Box<dyn Connection>,
        clock: Arc<dyn Clock>,
    ) -> Box<dyn Connection> {
        let failure = || Failure(Box::pin(self.failed.clone().cancelled_owned()));
        let (reading, writing) = (failure(), failure());
        Box::new(RoutedStream { stream, route: self.clone(), clock, reading, writing })
    }
}

struct RoutedStream {
    stream: Box<dyn Connection>,
    route: Arc<Route>,
    clock: Arc<dyn Clock>,
    /// Each direction has its own, because different tasks may wait on them.
    reading: Failure,
    writing: Failure,
}

struct Failure(Pin<Box<WaitForCancellationFutureOwned>>);

impl Failure {
    /// Ends a pending operation with an error when the route fails.
    fn interrupt<T>(
        &mut self,
        poll: Poll<io::Result<T>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            return poll;
        }
        self.0.as_mut().poll(cx).map(|()| Err(io::ErrorKind::HostUnreachable.into()))
    }
}

impl AsyncRead for RoutedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let poll = Pin::new(&mut self.stream).poll_read(cx, buf);
        if buf.filled().len() > before {
            *self.route.last_received.lock() = Some(self.clock.now());
        }
        self.reading.interrupt(poll, cx)
    }
}

impl AsyncWrite for RoutedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.writing.interrupt(poll, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.writing.interrupt(poll, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_flush(cx);
        self.writing.interrupt(poll, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.writing.interrupt(poll, cx)
    }
}
