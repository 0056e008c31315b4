//! Detects nodes of another cluster on the internal port.
//!
//! They keep connecting if this address belongs to one of their members. The usual cause is that the member was started
//! with an empty directory.

use crate::INTERNAL_NAME;
use ashlar_host::{Clock, Connection, Listener, Monotonic};
use futures::StreamExt;
use parking_lot::Mutex;
use rustls::server::Acceptor;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::LazyConfigAcceptor;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const CONCURRENT_HANDSHAKES: usize = 64;

/// Waits until a node of any cluster begins a TLS handshake on `listener`, and returns its address. Other connections,
/// such as health checks, are ignored. The caller sets the deadline.
pub async fn wait_for_member(listener: &dyn Listener) -> Option<IpAddr> {
    let accepted =
        futures::stream::unfold((), |()| async { Some((listener.accept().await.ok()?, ())) });
    let members = accepted
        .map(|(stream, peer)| async move { asks_for_node(stream).await.then(|| peer.ip()) })
        .buffer_unordered(CONCURRENT_HANDSHAKES)
        .filter_map(std::future::ready);
    std::pin::pin!(members).next().await
}

async fn asks_for_node(stream: Box<dyn Connection>) -> bool {
    let handshake = LazyConfigAcceptor::new(Acceptor::default(), stream).await;
    handshake.is_ok_and(|handshake| handshake.client_hello().server_name() == Some(INTERNAL_NAME))
}

/// Counts failed handshakes, and warns at a limited rate of those that failed on a certificate.
pub(crate) struct HandshakeFailures {
    clock: Arc<dyn Clock>,
    last_warning: Mutex<Option<Monotonic>>,
}

impl HandshakeFailures {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, last_warning: Mutex::default() }
    }

    pub(crate) fn report(&self, error: &io::Error) {
        metrics::counter!("ashlar_internal_refused_total", "reason" => "handshake").increment(1);
        if is_certificate_mismatch(error) && self.is_warning_due() {
            tracing::warn!(
                %error,
                "nodes of another cluster are connecting to the internal port; if this node was a member of that \
                 cluster and was started with an empty directory, stop it and mount its original disk"
            );
        } else {
            tracing::debug!(%error, "TLS handshake failed on the internal port");
        }
    }

    fn is_warning_due(&self) -> bool {
        let mut last = self.last_warning.lock();
        let now = self.clock.now();
        let is_due = last.is_none_or(|last| now - last >= WARNING_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

/// All authorities have the same name, so a peer reports a foreign one as a bad signature (`DecryptError`).
pub(crate) fn is_certificate_mismatch(error: &io::Error) -> bool {
    use rustls::AlertDescription::{BadCertificate, DecryptError, UnknownCA};
    use rustls::CertificateError::{ExpiredContext, NotValidYetContext};
    use rustls::Error::{AlertReceived, InvalidCertificate};
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(InvalidCertificate(why)) => {
            !matches!(why, ExpiredContext { .. } | NotValidYetContext { .. })
        }
        other => matches!(other, Some(AlertReceived(BadCertificate | DecryptError | UnknownCA))),
    }
}
