//! The TLS settings of all brokers.

use anyhow::{Context, Result, ensure};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// The certificates of a connection.
pub(crate) struct Trust {
    /// Trusted in addition to the system's authorities.
    roots: RootCertStore,
    client_certificate: Option<Arc<CertifiedKey>>,
}

impl Trust {
    pub(crate) fn new(
        ca_pem: Option<&str>,
        client_certificate: Option<Arc<CertifiedKey>>,
    ) -> Result<Self> {
        const INVALID: &str =
            "the certificate authorities must be X.509 certificates in PEM format";
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(ca_pem.unwrap_or_default().as_bytes()) {
            roots.add(certificate.ok().context(INVALID)?).context(INVALID)?;
        }
        ensure!(ca_pem.is_none() || !roots.is_empty(), INVALID);
        Ok(Self { roots, client_certificate })
    }

    pub(crate) fn has_certificates(&self) -> bool {
        !self.roots.is_empty() || self.has_client_certificate()
    }

    pub(crate) fn has_client_certificate(&self) -> bool {
        self.client_certificate.is_some()
    }

    /// Reads the system's certificates, which blocks.
    ///
    /// Every library must get this configuration. Their own would panic, because rustls is built with two providers.
    pub(crate) fn client_config(&self) -> Result<ClientConfig> {
        let mut roots = self.roots.clone();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        Ok(match self.client_certificate.clone() {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        })
    }

    pub(crate) fn connector(&self) -> Result<TlsConnector> {
        Ok(Arc::new(self.client_config()?).into())
    }
}
