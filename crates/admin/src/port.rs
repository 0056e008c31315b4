//! The admin port's listener. With a certificate it accepts both HTTP and HTTPS, so that existing probes keep working.

use ashlar_host::{Connection, Greeted, Host, HttpPort, Listener, PaceLimits, Place, serve_http};
use axum::Router;
use futures::future::BoxFuture;
use http::uri::Scheme;
use hyper::body::Incoming;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt;

const PORT: HttpPort = HttpPort {
    name: "admin",
    connections_max: 512,
    handshake: Duration::from_secs(10),
    head: Duration::from_secs(10),
    buffer_bytes: 64 * 1024,
    writes: Some(PaceLimits {
        stall: Duration::from_secs(10),
        grace: Duration::from_secs(10),
        rate_min: 1024,
    }),
    drain: Duration::from_secs(1),
    http2: None,
};
/// The first byte of a TLS handshake. No HTTP method starts with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// Returns the current certificate.
pub type CurrentTls = Arc<dyn Fn() -> TlsAcceptor + Send + Sync>;

pub(crate) async fn serve(
    host: Host,
    listener: Box<dyn Listener>,
    router: Router,
    tls: Option<CurrentTls>,
) {
    let greet = move |stream, place: Place| -> BoxFuture<'static, _> {
        let (router, tls, peer) = (router.clone(), tls.clone(), place.peer());
        Box::pin(async move {
            let (stream, scheme) = negotiate(stream, tls).await?;
            let service =
                hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
                    if let Some(peer) = peer {
                        request.extensions_mut().insert(peer);
                    }
                    request.extensions_mut().insert(scheme.clone());
                    router.clone().oneshot(request)
                });
            Ok(Greeted { stream, service, life: None })
        })
    };
    serve_http(host, listener, PORT, greet).await;
}

async fn negotiate(
    stream: Box<dyn Connection>,
    tls: Option<CurrentTls>,
) -> io::Result<(Box<dyn Connection>, Scheme)> {
    let Some(tls) = tls else { return Ok((stream, Scheme::HTTP)) };
    let mut stream = BufReader::new(stream);
    Ok(match stream.fill_buf().await?.first() {
        Some(&TLS_HANDSHAKE) => (Box::new(tls().accept(stream).await?), Scheme::HTTPS),
        _ => (Box::new(stream), Scheme::HTTP),
    })
}
