//! The server side of a connection from an untrusted client.
//!
//! Large buffers save system calls, but a port may have thousands of stalled connections. Each large buffer therefore needs a
//! permit, and a connection without one uses the small buffers of rustls.

use crate::ReadAhead;
use ashlar_host::Connection;
use rustls::server::Acceptor;
use rustls::{CipherSuite, CommonState, ServerConfig};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

/// The default of rustls.
const SMALL_SEND_BYTES: usize = 64 << 10;
/// A cell and the head of a response.
const LARGE_SEND_BYTES: usize = 272 << 10;

/// An accepted TLS connection.
pub struct ServerStream {
    stream: TlsStream<ReadAhead>,
    large_buffers: Arc<Semaphore>,
    send_permit: Option<OwnedSemaphorePermit>,
}

impl ServerStream {
    /// Performs the handshake. Each permit of `large_buffers` allows one buffer of up to 272 KiB.
    ///
    /// If the client's first choice is AES-256-GCM, the order of the server's suites applies. Otherwise the client's does, because
    /// it may lack AES instructions.
    pub async fn accept(
        stream: Box<dyn Connection>,
        mut config: Arc<ServerConfig>,
        large_buffers: Arc<Semaphore>,
    ) -> io::Result<Self> {
        let stream = ReadAhead::limited(stream, large_buffers.clone());
        let handshake = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let first_choice = handshake.client_hello().cipher_suites().first().copied();
        if first_choice == Some(CipherSuite::TLS13_AES_256_GCM_SHA384) {
            Arc::make_mut(&mut config).ignore_client_order = true;
        }
        Ok(Self { stream: handshake.into_stream(config).await?, large_buffers, send_permit: None })
    }

    /// What the handshake has negotiated.
    pub fn state(&self) -> &CommonState {
        self.stream.get_ref().1
    }

    fn release_if_sent(&mut self) {
        if !self.state().wants_write() {
            self.send_permit = None;
        }
    }
}

impl AsyncRead for ServerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, out)
    }
}

impl AsyncWrite for ServerStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let is_large = slices.iter().map(|slice| slice.len()).sum::<usize>() > SMALL_SEND_BYTES;
        if is_large && self.send_permit.is_none() {
            self.send_permit = self.large_buffers.clone().try_acquire_owned().ok();
        }
        let limit = if is_large && self.send_permit.is_some() {
            LARGE_SEND_BYTES
        } else {
            SMALL_SEND_BYTES
        };
        self.stream.get_mut().1.set_buffer_limit(Some(limit));
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.release_if_sent();
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.release_if_sent();
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
