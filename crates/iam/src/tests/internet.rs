//! An in-memory network with a fake resolver. It records every connection and opens no socket.

use crate::{AddressGuard, Outbound};
use ashlar_host::{Connection, Host, Listener, MemoryNetwork, Network};
use async_trait::async_trait;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls_pki_types::PrivateKeyDer;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio_rustls::TlsAcceptor;

/// The server's name and address.
pub(super) const ISSUER: &str = "https://id.test";
pub(super) const SERVER: &str = "10.1.0.1:443";

pub(super) struct Internet {
    network: MemoryNetwork,
    listener: Box<dyn Listener>,
    tls: TlsAcceptor,
    pub(super) certificate: String,
    /// The IP addresses of every name.
    pub(super) addresses: Mutex<Vec<&'static str>>,
    pub(super) dialled: Mutex<Vec<String>>,
    pages: Mutex<BTreeMap<String, String>>,
}

impl Internet {
    pub(super) async fn new() -> Arc<Self> {
        let issued = rcgen::generate_simple_self_signed(["id.test".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![issued.cert.der().clone()], key);
        let network = MemoryNetwork::new(1 << 20);
        Arc::new(Self {
            listener: network.listen(SERVER).await.unwrap(),
            network,
            tls: Arc::new(config.unwrap()).into(),
            certificate: issued.cert.pem(),
            addresses: Mutex::new(vec!["10.1.0.1"]),
            dialled: Mutex::default(),
            pages: Mutex::default(),
        })
    }

    pub(super) fn client(self: &Arc<Self>, allowed: &[&str]) -> Outbound {
        let allowed = allowed.iter().map(|network| network.parse().unwrap()).collect();
        Outbound::new(
            Host::real().with_network(self.clone()),
            AddressGuard::new(allowed, vec![7400]),
        )
    }

    pub(super) fn trusting_client(self: &Arc<Self>) -> Outbound {
        self.client(&["10.1.0.0/16"]).trusting(self.certificate.as_bytes()).unwrap()
    }

    pub(super) fn publish(&self, path: &str, status: u16, body: &str) {
        let response = format!(
            "HTTP/1.1 {status} X\r\nlocation: /\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        self.pages.lock().insert(format!("GET {path} HTTP/1.1\r\n"), response);
    }

    /// Runs the server until `work` ends.
    pub(super) async fn serving<T>(&self, work: impl Future<Output = T>) -> T {
        let server = async {
            loop {
                drop(self.answer().await);
            }
        };
        tokio::select! {
            biased;
            value = Box::pin(work) => value,
            never = Box::pin(server) => never,
        }
    }

    async fn answer(&self) -> io::Result<()> {
        let mut stream = BufReader::new(self.tls.accept(self.listener.accept().await?.0).await?);
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        let response = self.pages.lock()[&line].clone();
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await
    }
}

#[async_trait]
impl Network for Internet {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        self.network.listen(address).await
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        self.dialled.lock().push(address.to_owned());
        self.network.connect(address).await
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let port = address.rsplit_once(':').unwrap().1.parse().unwrap();
        Ok(self
            .addresses
            .lock()
            .iter()
            .map(|ip| SocketAddr::new(ip.parse().unwrap(), port))
            .collect())
    }
}
