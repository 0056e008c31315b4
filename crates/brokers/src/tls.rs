//! The TLS settings of all brokers.

use anyhow::{Context, Result, ensure};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// The certificate authorities that are trusted in addition to the system's.
pub(crate) struct Trust(RootCertStore);

impl Trust {
    pub(crate) fn new(ca_pem: Option<&str>) -> Result<Self> {
        const INVALID: &str =
            "the certificate authorities must be X.509 certificates in PEM format";
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(ca_pem.unwrap_or_default().as_bytes()) {
            roots.add(certificate.ok().context(INVALID)?).context(INVALID)?;
        }
        ensure!(ca_pem.is_none() || !roots.is_empty(), INVALID);
        Ok(Self(roots))
    }

    pub(crate) fn has_own_authorities(&self) -> bool {
        !self.0.is_empty()
    }

    /// Reads the system's certificates, which blocks.
    ///
    /// Every library must get this configuration. Their own would panic, because rustls is built with two providers.
    pub(crate) fn client_config(&self) -> Result<ClientConfig> {
        let mut roots = self.0.clone();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        Ok(ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth())
    }

    pub(crate) fn connector(&self) -> Result<TlsConnector> {
        Ok(Arc::new(self.client_config()?).into())
    }
}
