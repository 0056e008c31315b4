//! Sockets: TCP in production, with TCP_NODELAY on each (without it a keep-alive answer waits 40 ms for an ACK).

use crate::accepted::Accepted;
use crate::descriptors;
use async_trait::async_trait;
use socket2::SockRef;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU8;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Connections that may wait to be accepted; the kernel caps this at `net.core.somaxconn`.
const BACKLOG: i32 = 4096;
const CORES_PER_LANE: usize = 8;
/// A Linux receiver reopens its window once a sixteenth of its buffer is free. This covers buffers of up to 16 MiB.
const UNSEEN_BYTES_MAX: u64 = 1 << 20;

/// A connection: bytes in both directions.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Accepts connections.
#[async_trait]
pub trait Listener: Send + Sync {
    /// The next connection, and who it comes from.
    async fn accept(&self) -> io::Result<(Box<dyn Connection>, SocketAddr)>;
    /// Where it listens: with port 0 asked for, the port that was given.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// Makes connections and listeners.
#[async_trait]
pub trait Network: Send + Sync {
    /// Listens on `address` (host:port).
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>>;
    /// Connects to `address` (host:port). The caller sets the deadline.
    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>>;
    /// The socket addresses of `address` (host:port). By default only IP addresses resolve.
    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![address.parse().map_err(io::Error::other)?])
    }
    /// The number of file descriptors that connections share with files, if they use any.
    fn descriptor_limit(&self) -> Option<u64> {
        None
    }
    /// Completes when descriptors run short and idle connections should be closed.
    async fn descriptor_shortage(&self) {
        std::future::pending::<()>().await;
    }
    /// How much a peer may read from its own buffers before the sender sees any progress.
    fn unseen_bytes_max(&self) -> u64 {
        0
    }
    /// How many connections should share the requests to one peer. A single connection cannot use more than one core.
    fn lanes(&self) -> NonZeroU8 {
        NonZeroU8::MIN
    }
}

/// TCP.
#[derive(Debug, Clone, Copy)]
pub struct RealNetwork;

#[async_trait]
impl Network for RealNetwork {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let listener = TcpListener::bind(address).await?;
        SockRef::from(&listener).listen(BACKLOG)?;
        Ok(Box::new(RealListener(listener)))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "the host has no address");
        for peer in tokio::net::lookup_host(address).await? {
            match connect(peer).await {
                Ok(stream) => return Ok(Box::new(stream)),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(tokio::net::lookup_host(address).await?.collect())
    }

    fn descriptor_limit(&self) -> Option<u64> {
        Some(descriptors::limit())
    }

    async fn descriptor_shortage(&self) {
        descriptors::shortage().await;
    }

    fn unseen_bytes_max(&self) -> u64 {
        UNSEEN_BYTES_MAX
    }

    fn lanes(&self) -> NonZeroU8 {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let lanes = u8::try_from(cores / CORES_PER_LANE).unwrap_or(u8::MAX);
        NonZeroU8::new(lanes).unwrap_or(NonZeroU8::MIN)
    }
}

/// Connects as soon as a descriptor is free that is not reserved for files.
async fn connect(peer: SocketAddr) -> io::Result<TcpStream> {
    let socket = loop {
        match if peer.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() } {
            Ok(socket) if descriptors::may_connect(&socket) => break socket,
            Err(error) if !descriptors::is_exhausted(&error) => return Err(error),
            Ok(_) | Err(_) => {}
        }
        descriptors::reclaim().await;
    };
    socket.set_nodelay(true)?;
    socket.connect(peer).await
}

/// Waits until `stream` can move to a descriptor that is not reserved for files.
async fn leave_reserve(stream: TcpStream) -> io::Result<TcpStream> {
    if descriptors::may_serve(&stream) {
        return Ok(stream);
    }
    loop {
        descriptors::reclaim().await;
        if let Some(lower) = SockRef::from(&stream).try_clone().ok().filter(descriptors::may_serve)
        {
            return TcpStream::from_std(lower.into());
        }
    }
}

struct RealListener(TcpListener);

#[async_trait]
impl Listener for RealListener {
    async fn accept(&self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        let (stream, peer) = loop {
            match self.0.accept().await {
                Err(error) if descriptors::is_exhausted(&error) => descriptors::reclaim().await,
                accepted => break accepted?,
            }
        };
        Ok((Box::new(Accepted::new(leave_reserve(stream).await?)?), peer))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}
