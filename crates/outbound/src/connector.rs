//! Opens connections. It resolves the host once, checks every address and dials a checked one, so a second DNS answer
//! cannot redirect a request.

use crate::certificate::ClientCertificate;
use crate::error::{OutboundError, timed_out};
use crate::guard::AddressGuard;
use ashlar_host::{Connection, Host};
use futures::future::select_ok;
use http::Uri;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::ServerName;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;

/// Covers name resolution and the TLS handshake.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The head start that each address of a host has over the next.
const STAGGER: Duration = Duration::from_millis(250);
const ADDRESSES_MAX: u32 = 8;

/// Requests with the same origin may share a connection.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Origin {
    is_tls: bool,
    name: String,
    port: u16,
}

impl Origin {
    pub(crate) fn plain(name: &str, port: u16) -> Self {
        Self { is_tls: false, name: name.to_owned(), port }
    }

    pub(crate) fn of(uri: &Uri) -> Option<Self> {
        let (is_tls, default_port) = match uri.scheme_str()? {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return None,
        };
        let authority = uri.authority().filter(|authority| !authority.as_str().contains('@'))?;
        let name = authority.host().to_owned();
        let port = if authority.as_str() == name { default_port } else { authority.port_u16()? };
        Some(Self { is_tls, name, port })
    }
}

pub(crate) struct Connector {
    host: Host,
    guard: Option<AddressGuard>,
    pub(crate) roots: RootCertStore,
    pub(crate) trusts_system: bool,
    pub(crate) certificate: Option<ClientCertificate>,
    tls: OnceCell<TlsConnector>,
}

impl Connector {
    pub(crate) fn new(host: Host, guard: Option<AddressGuard>) -> Self {
        Self {
            host,
            guard,
            roots: RootCertStore::empty(),
            trusts_system: true,
            certificate: None,
            tls: OnceCell::new(),
        }
    }

    pub(crate) async fn connect(
        &self,
        origin: &Origin,
    ) -> Result<Box<dyn Connection>, OutboundError> {
        match self.host.clock.timeout(TIMEOUT, Box::pin(self.open(origin))).await {
            Ok(Err(OutboundError::Io(error))) => Err(OutboundError::Connect(error)),
            Ok(result) => result,
            Err(_) => Err(OutboundError::Connect(timed_out())),
        }
    }

    /// Fails if the guard objects to a present address of the origin.
    pub(crate) async fn check(&self, origin: &Origin) -> Result<(), OutboundError> {
        let target = format!("{}:{}", origin.name, origin.port);
        let resolved = self.host.clock.timeout(TIMEOUT, self.host.network.resolve(&target)).await;
        match (&self.guard, resolved) {
            (Some(guard), Ok(Ok(addresses))) => check(guard, &addresses, origin.is_tls),
            _ => Ok(()),
        }
    }

    async fn open(&self, origin: &Origin) -> Result<Box<dyn Connection>, OutboundError> {
        let &Origin { is_tls, ref name, port } = origin;
        let (network, target) = (&self.host.network, format!("{name}:{port}"));
        let stream = match &self.guard {
            Some(guard) => {
                let addresses = network.resolve(&target).await?;
                check(guard, &addresses, is_tls)?;
                self.dial(addresses).await?
            }
            None => network.connect(&target).await?,
        };
        if !is_tls {
            return Ok(stream);
        }
        Ok(self.encrypt(name, stream).await?)
    }

    pub(crate) async fn encrypt(
        &self,
        name: &str,
        stream: Box<dyn Connection>,
    ) -> io::Result<Box<dyn Connection>> {
        let name = ServerName::try_from(name.trim_matches(['[', ']']).to_owned())
            .map_err(io::Error::other)?;
        let connector = self.tls.get_or_try_init(|| self.tls_connector()).await?;
        Ok(Box::new(connector.connect(name, stream).await?))
    }

    async fn dial(&self, addresses: Vec<SocketAddr>) -> io::Result<Box<dyn Connection>> {
        if addresses.is_empty() {
            return Err(io::Error::other("the host has no address"));
        }
        let attempts = (0..ADDRESSES_MAX).zip(addresses).map(|(position, address)| {
            Box::pin(async move {
                self.host.clock.sleep(STAGGER * position).await;
                self.host.network.connect(&address.to_string()).await
            })
        });
        Ok(select_ok(attempts).await?.0)
    }

    async fn tls_connector(&self) -> io::Result<TlsConnector> {
        let mut roots = self.roots.clone();
        if self.trusts_system {
            let system = self.host.tasks.run_blocking(rustls_native_certs::load_native_certs).await;
            roots.add_parsable_certificates(system.certs);
        }
        let builder = ClientConfig::builder_with_provider(
            rustls::crypto::aws_lc_rs::default_provider().into(),
        )
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots);
        let config = match self.certificate.clone() {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };
        Ok(Arc::new(config).into())
    }
}

fn check(
    guard: &AddressGuard,
    addresses: &[SocketAddr],
    is_tls: bool,
) -> Result<(), OutboundError> {
    addresses.iter().try_for_each(|&address| match guard.objection(address, is_tls) {
        Some(reason) => Err(OutboundError::Refused(address, reason)),
        None => Ok(()),
    })
}
