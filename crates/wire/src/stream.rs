//! A connection of the internal port: plain or TLS, one type for both ends.

use ashlar_host::Connection;
use ashlar_tls::ReadAhead;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

/// Encrypted bytes that may wait for the socket: a whole cell with its HTTP framing, so that one system call sends it.
const SEND_BUFFER_BYTES: usize = ashlar_types::CELL_BYTES_MAX as usize + 4096;

/// Plain or TLS.
pub(crate) enum InternalStream {
    Plain(Box<dyn Connection>),
    Tls(Box<TlsStream<ReadAhead>>),
}

impl InternalStream {
    pub(crate) fn tls(mut stream: TlsStream<ReadAhead>) -> Self {
        match &mut stream {
            TlsStream::Client(tls) => tls.get_mut().1.set_buffer_limit(Some(SEND_BUFFER_BYTES)),
            TlsStream::Server(tls) => tls.get_mut().1.set_buffer_limit(Some(SEND_BUFFER_BYTES)),
        }
        Self::Tls(Box::new(stream))
    }

    /// The node that the other end's certificate names.
    pub(crate) fn peer_node(&self) -> Option<ashlar_types::NodeId> {
        let Self::Tls(stream) = self else { return None };
        crate::security::lifetime::node_of(stream.get_ref().1.peer_certificates()?.first()?)
    }

    /// Whether the other end has shown a certificate of the cluster (verified during the handshake). On a plain port
    /// there are none, and everybody on loopback is trusted.
    pub(crate) fn peer_is_member(&self) -> bool {
        match self {
            Self::Plain(_) => true,
            Self::Tls(stream) => stream.get_ref().1.peer_certificates().is_some(),
        }
    }
}

impl AsyncRead for InternalStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for InternalStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
