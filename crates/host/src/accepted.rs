//! An accepted TCP connection, whose kernel send queue follows the speed of the peer.
//!
//! By default Linux queues up to 4 MiB for each socket and wakes the writer only after a third of that has drained. A slow reader
//! would pin that memory and appear stalled. `TCP_NOTSENT_LOWAT` limits only the data that is not in flight yet, so unlike
//! `SO_SNDBUF` it does not limit throughput over long distances.

use crate::{Clock as _, Meter, RealClock};
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

const UNSENT_BYTES_MIN: u32 = 32 << 10;
/// Detects a vanished peer after one minute.
const KEEP_ALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);

pub(crate) struct Accepted {
    stream: TcpStream,
    clock: RealClock,
    written: Meter,
    unsent_bytes_max: u32,
}

impl Accepted {
    pub(crate) fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&KEEP_ALIVE)?;
        let (clock, written) = (RealClock::default(), Meter::default());
        let mut accepted = Self { stream, clock, written, unsent_bytes_max: 0 };
        accepted.record(0);
        Ok(accepted)
    }

    /// Lets the kernel queue up to a second of data. Powers of two keep system calls rare.
    fn record(&mut self, bytes: usize) {
        let now = self.clock.now();
        self.written.add(now, bytes as u64);
        let rate = self.written.rate(now).clamp(UNSENT_BYTES_MIN.into(), 1 << 30);
        let limit = 1 << rate.ilog2();
        if std::mem::replace(&mut self.unsent_bytes_max, limit) != limit
            && let Err(error) =
                crate::platform::limit_unsent_bytes(&SockRef::from(&self.stream), limit)
        {
            tracing::debug!(%error, "cannot limit the send queue of a connection");
        }
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Accepted {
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
        let bytes = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices))?;
        self.record(bytes);
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn keep_alive_is_on_and_the_send_queue_follows_the_rate() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut accepted = Accepted::new(listener.accept().await.unwrap().0).unwrap();
        assert!(SockRef::from(&accepted.stream).keepalive().unwrap());
        let mut queue_after = |bytes| {
            accepted.record(bytes);
            SockRef::from(&accepted.stream).tcp_notsent_lowat().unwrap()
        };
        assert_eq!(queue_after(0), UNSENT_BYTES_MIN);
        assert_eq!(queue_after(40 << 20), 4 << 20);
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert_eq!(queue_after(1), UNSENT_BYTES_MIN);
    }
}
