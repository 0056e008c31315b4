//! Client certificates for mutual TLS.

use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::io;
use std::sync::Arc;

/// A certificate chain and its private key.
pub type ClientCertificate = Arc<CertifiedKey>;

/// Parses a chain, which starts with the client's own certificate, and its key. No error quotes the input.
pub fn client_certificate(chain_pem: &str, key_pem: &str) -> io::Result<ClientCertificate> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain_pem.as_bytes()).collect();
    let chain = chain.unwrap_or_default();
    let Some(own) = chain.first() else {
        return Err(io::Error::other("the client certificate must be in PEM format"));
    };
    let der = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).ok();
    let Some(key) = der.and_then(|der| any_supported_type(&der).ok()) else {
        return Err(io::Error::other(
            "the client key must be an unencrypted RSA (2048 bits or more), ECDSA or Ed25519 key in PEM format",
        ));
    };
    // `CertifiedKey::keys_match` would refuse version 1 certificates, which `openssl x509 -req` issues and servers accept.
    let is_pair = key.public_key().is_some_and(|public| {
        let public: &[u8] = public.as_ref();
        own.windows(public.len()).any(|bytes| bytes == public)
    });
    if !is_pair {
        return Err(io::Error::other(
            "the client key does not match the first certificate in the chain",
        ));
    }
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}
