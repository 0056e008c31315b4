//! An in-memory network for tests, which works under tokio's paused time.
//!
//! An address is any text, and port 0 allocates a port. Each direction buffers at most
//! `buffer_bytes`, so that a test can control when a stalled reader blocks the writer.

use crate::network::{Connection, Listener, Network};
use async_trait::async_trait;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

/// Connections that wait to be accepted.
const BACKLOG: usize = 128;

/// See the module.
#[derive(Debug)]
pub struct MemoryNetwork {
    buffer_bytes: usize,
    listeners: Mutex<BTreeMap<String, mpsc::Sender<DuplexStream>>>,
}

impl MemoryNetwork {
    /// A network without listeners.
    pub fn new(buffer_bytes: usize) -> Self {
        Self { buffer_bytes, listeners: Mutex::default() }
    }

    fn listeners(
        &self,
    ) -> parking_lot::MutexGuard<'_, BTreeMap<String, mpsc::Sender<DuplexStream>>> {
        self.listeners.lock()
    }
}

#[async_trait]
impl Network for MemoryNetwork {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let (arrivals, accepted) = mpsc::channel(BACKLOG);
        let mut listeners = self.listeners();
        let port = u16::try_from(listeners.len() + 1).map_err(io::Error::other)?;
        let at = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let address = if address.ends_with(":0") { at.to_string() } else { address.to_owned() };
        listeners.insert(address, arrivals);
        Ok(Box::new(MemoryListener { at, accepted: tokio::sync::Mutex::new(accepted) }))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let listener = self.listeners().get(address).cloned().ok_or_else(refused)?;
        let (near, far) = tokio::io::duplex(self.buffer_bytes);
        listener.send(far).await.map_err(|_closed| refused())?;
        Ok(Box::new(near))
    }
}

struct MemoryListener {
    at: SocketAddr,
    accepted: tokio::sync::Mutex<mpsc::Receiver<DuplexStream>>,
}

#[async_trait]
impl Listener for MemoryListener {
    async fn accept(&self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        match self.accepted.lock().await.recv().await {
            Some(stream) => Ok((Box::new(stream), self.at)),
            // The network was dropped, so no connection can arrive.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.at)
    }
}
