//! A [`Network`] whose ports close when their run is revoked, even if every thread of its runtime is stuck.

use super::state::{Revocable, Run};
use ashlar_host::{Connection, Listener, Network};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Poll;

type Accepted = io::Result<(Box<dyn Connection>, SocketAddr)>;

pub(super) struct FencedNetwork {
    pub(super) inner: Arc<dyn Network>,
    pub(super) run: Run,
}

/// Supports one caller of `accept` at a time.
struct FencedListener {
    address: SocketAddr,
    incoming: Revocable<BoxStream<'static, Accepted>>,
}

#[tonic::async_trait]
impl Network for FencedNetwork {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let listener = self.inner.listen(address).await?;
        let address = listener.local_addr()?;
        let incoming = stream::unfold(listener, |listener| async move {
            let accepted = listener.accept().await;
            Some((accepted, listener))
        });
        Ok(Box::new(FencedListener {
            address,
            incoming: self.run.hold(PathBuf::new(), incoming.boxed()),
        }))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        self.inner.connect(address).await
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        self.inner.resolve(address).await
    }

    fn descriptor_limit(&self) -> Option<u64> {
        self.inner.descriptor_limit()
    }

    async fn descriptor_shortage(&self) {
        self.inner.descriptor_shortage().await;
    }

    fn unseen_bytes_max(&self) -> u64 {
        self.inner.unseen_bytes_max()
    }

    fn lanes(&self) -> NonZeroU8 {
        self.inner.lanes()
    }
}

#[tonic::async_trait]
impl Listener for FencedListener {
    async fn accept(&self) -> Accepted {
        let next = std::future::poll_fn(|context| {
            self.incoming
                .lock()
                .as_mut()
                .map_or(Poll::Ready(None), |incoming| incoming.poll_next_unpin(context))
        });
        next.await.ok_or(io::ErrorKind::NotConnected)?
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}
