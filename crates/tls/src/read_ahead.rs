//! Read buffering below TLS. rustls reads 4 to 18 KiB at a time, which costs a system call or more for each record.

use ashlar_host::Connection;
use bytes::{Buf, BytesMut};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Eight full records with their overhead.
const BUFFER_BYTES: usize = 130 << 10;

/// A connection that reads ahead. It holds no buffer while it waits for data.
pub struct ReadAhead {
    stream: Box<dyn Connection>,
    buffer: BytesMut,
    /// The last read returned as much as the caller could take, so more is likely to follow.
    is_bulk: bool,
    /// Limits the number of buffers of several connections.
    limit: Option<Arc<Semaphore>>,
    permit: Option<OwnedSemaphorePermit>,
}

impl ReadAhead {
    /// Reads ahead whenever data arrives in bulk.
    pub fn new(stream: Box<dyn Connection>) -> Self {
        Self { stream, buffer: BytesMut::new(), is_bulk: false, limit: None, permit: None }
    }

    /// Reads ahead only while it gets a permit from `limit`.
    pub(crate) fn limited(stream: Box<dyn Connection>, limit: Arc<Semaphore>) -> Self {
        Self { limit: Some(limit), ..Self::new(stream) }
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, buffer, is_bulk, limit, permit } = self.get_mut();
        if buffer.is_empty() {
            let acquire = || limit.clone().map(Semaphore::try_acquire_owned).transpose();
            let Some(Ok(acquired)) = is_bulk.then(acquire) else {
                ready!(Pin::new(stream).poll_read(cx, out))?;
                *is_bulk = out.remaining() == 0;
                return Poll::Ready(Ok(()));
            };
            let mut fresh = BytesMut::with_capacity(BUFFER_BYTES);
            let count = ready!(tokio_util::io::poll_read_buf(Pin::new(stream), cx, &mut fresh))?;
            (*buffer, *permit, *is_bulk) = (fresh, acquired, count >= out.remaining());
        }
        let count = buffer.len().min(out.remaining());
        out.put_slice(&buffer[..count]);
        buffer.advance(count);
        if buffer.is_empty() {
            (*buffer, *permit) = (BytesMut::new(), None);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReadAhead {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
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

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn bytes_arrive_in_order_and_a_drained_connection_holds_no_buffer() {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let mut stream = ReadAhead::new(Box::new(near));
        for length in [1, 4096, 3, 4097, 3 * BUFFER_BYTES + 5, 10] {
            let sent: Vec<u8> = (0..=250).cycle().take(length).collect();
            far.write_all(&sent).await.unwrap();
            let (mut received, mut buffered) = (Vec::<u8>::new(), 0);
            while received.len() < length {
                let mut piece = [0; 4096];
                let count = stream.read(&mut piece).await.unwrap();
                received.extend(&piece[..count]);
                buffered = buffered.max(stream.buffer.len());
            }
            assert_eq!(received, sent);
            assert_eq!(buffered > 0, length > BUFFER_BYTES);
            assert_eq!(stream.buffer.capacity(), 0);
        }
        drop(far);
        assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
    }
}
