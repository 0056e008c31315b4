//! A connection that goes on reading for a moment after its last answer (C7).
//!
//! A refusal is often sent while the client is still sending: the bucket is not there, the gateway has no room. If the
//! connection were closed then, the kernel would answer what still comes with a reset, and many clients would report that, or
//! try again, instead of what they were told. So the gateway ends its own side, and reads what comes until the client has
//! closed the other one.

use ashlar_host::{Connection, Place};
use futures::future::BoxFuture;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How long it is read: most clients have sent a part by then, and have seen the answer.
const LINGER: Duration = Duration::from_secs(5);
const SCRATCH_BYTES: usize = 8 * 1024;

/// What is left of the body of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Rest {
    /// All of it was read.
    #[default]
    Nothing,
    /// Its client waits for `100 Continue`, which is sent when a body that has bytes is first read.
    Withheld,
    /// Its client may still be sending.
    Coming,
}

/// The [`Rest`] of the last request of a connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unread(Arc<AtomicU8>);

impl Unread {
    pub(crate) fn set(&self, rest: Rest) {
        self.0.store(rest as u8, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Rest {
        [Rest::Nothing, Rest::Withheld, Rest::Coming][usize::from(self.0.load(Ordering::Relaxed))]
    }
}

/// See the module.
pub(crate) struct Lingering {
    stream: Box<dyn Connection>,
    place: Place,
    unread: Unread,
    /// Since this side has ended.
    patience: Option<BoxFuture<'static, ()>>,
}

impl Lingering {
    pub(crate) fn new(stream: Box<dyn Connection>, place: Place, unread: Unread) -> Self {
        Self { stream, place, unread, patience: None }
    }
}

impl AsyncRead for Lingering {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Lingering {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.patience.is_none() {
            ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
        }
        while this.unread.get() == Rest::Coming {
            let patience = this.patience.get_or_insert_with(|| this.place.wait(LINGER));
            let mut scratch = [0; SCRATCH_BYTES];
            let mut rest = ReadBuf::new(&mut scratch);
            let has_ended = patience.as_mut().poll(cx).is_ready()
                || ready!(Pin::new(&mut this.stream).poll_read(cx, &mut rest)).is_err()
                || rest.filled().is_empty();
            if has_ended {
                this.unread.set(Rest::Nothing);
            }
        }
        Poll::Ready(Ok(()))
    }
}
