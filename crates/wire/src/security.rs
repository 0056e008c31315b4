//! Authentication on the internal port: mutual TLS under the cluster's own certificate authority.
//!
//! The authority signs one certificate per node. Its subject alternative names are
//! [`INTERNAL_NAME`], by which a node recognises a peer, and `node-<id>.ashlar.internal`, which
//! identifies the node. A joining node has no certificate yet. It verifies the authority by the
//! fingerprint in its [`JoinToken`], and may only join or renew a certificate.

pub(crate) mod lifetime;
pub(crate) mod peer_key;
pub(crate) mod trust;

use ashlar_tls::provider;
use lifetime::CurrentCertificate;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::Arc;

/// The name under which every node's certificate is issued.
pub const INTERNAL_NAME: &str = "ashlar.internal";

/// What went wrong with keys and certificates.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// A certificate or key could not be made or read.
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// Invalid PEM.
    #[error("PEM: {0}")]
    Pem(#[from] rustls_pki_types::pem::Error),
    /// TLS refused the material.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// The verifier could not be built.
    #[error("TLS verifier: {0}")]
    Verifier(String),
    /// Text that is not a join token.
    #[error("not a join token; create one with `ashlar token` on a cluster member")]
    BadToken,
}

/// A private key in PEM: never printed.
#[derive(Clone)]
pub struct KeyPem(String);

impl KeyPem {
    /// Wraps a key.
    pub fn new(pem: String) -> Self {
        Self(pem)
    }

    /// The key itself: to be written into a file of mode 0600, and nowhere else.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for KeyPem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyPem(…)")
    }
}

/// The cluster's own certificate authority.
pub struct Authority {
    certificate_pem: String,
    key: KeyPem,
    issuer: Issuer<'static, KeyPair>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority(…)")
    }
}

impl Authority {
    /// Generates a new authority.
    pub fn create() -> Result<Self, SecurityError> {
        Self::with_key(&generate_key()?)
    }

    fn with_key(key: &KeyPair) -> Result<Self, SecurityError> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "ashlar cluster authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let certificate_pem = params.self_signed(key)?.pem();
        Self::load(certificate_pem, KeyPem(key.serialize_pem()))
    }

    /// Loads a stored authority.
    pub fn load(certificate_pem: String, key: KeyPem) -> Result<Self, SecurityError> {
        let pair = KeyPair::try_from(&private_key(&key)?)?;
        let issuer = Issuer::from_ca_cert_pem(&certificate_pem, pair)?;
        Ok(Self { certificate_pem, key, issuer })
    }

    /// Its certificate, which every node has.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Its key, which metadata nodes have.
    pub fn key(&self) -> &KeyPem {
        &self.key
    }

    /// A certificate and a fresh key for a node.
    pub fn issue(&self, node: &str) -> Result<Credentials, SecurityError> {
        let key = generate_key()?;
        let certificate = node_params(node)?.signed_by(&key, &self.issuer)?;
        Ok(Credentials {
            authority_pem: self.certificate_pem.clone(),
            certificate_pem: certificate.pem(),
            key: KeyPem(key.serialize_pem()),
        })
    }

    /// Issues a certificate for the key of a signing request, ignoring the requested names.
    pub fn sign(&self, request_pem: &str, node: &str) -> Result<String, SecurityError> {
        let mut request = CertificateSigningRequestParams::from_pem(request_pem)?;
        request.params = node_params(node)?;
        Ok(request.signed_by(&self.issuer)?.pem())
    }

    /// The fingerprint that join tokens carry.
    pub fn fingerprint(&self) -> Result<[u8; 32], SecurityError> {
        fingerprint(&self.certificate_pem)
    }
}

/// rcgen's default is P-384, which makes every handshake slower.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn fingerprint(pem: &str) -> Result<[u8; 32], SecurityError> {
    Ok(Sha256::digest(CertificateDer::from_pem_slice(pem.as_bytes())?).into())
}

fn node_params(node: &str) -> Result<CertificateParams, SecurityError> {
    let mut params =
        CertificateParams::new(vec![INTERNAL_NAME.to_owned(), format!("{node}.{INTERNAL_NAME}")])?;
    params.distinguished_name.push(DnType::CommonName, node);
    Ok(params)
}

/// Generates a joining node's key and certificate signing request.
pub fn signing_request() -> Result<(KeyPem, String), SecurityError> {
    let key = generate_key()?;
    let request =
        CertificateParams::new(vec![INTERNAL_NAME.to_owned()])?.serialize_request(&key)?;
    Ok((KeyPem(key.serialize_pem()), request.pem()?))
}

/// A node's TLS credentials.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// The certificate of the issuing authority, followed by any others that the node trusts.
    pub authority_pem: String,
    /// The node's certificate.
    pub certificate_pem: String,
    /// The node's key.
    pub key: KeyPem,
}

/// How the internal port is protected.
#[derive(Clone)]
pub enum Security {
    /// Not at all: for loopback only.
    Plain,
    /// Mutual TLS.
    Mutual {
        /// For outgoing connections.
        client: Arc<ClientConfig>,
        /// For incoming connections.
        server: Arc<ServerConfig>,
    },
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Plain => "Plain",
            Self::Mutual { .. } => "Mutual",
        })
    }
}

/// Discards the parser's error, which can quote the key.
fn private_key(pem: &KeyPem) -> Result<PrivateKeyDer<'static>, SecurityError> {
    PrivateKeyDer::from_pem_slice(pem.reveal().as_bytes())
        .map_err(|_| rcgen::Error::CouldNotParseKeyPair.into())
}

impl Security {
    /// Mutual TLS with these credentials.
    pub fn mutual(credentials: &Credentials) -> Result<Self, SecurityError> {
        Ok(Self::renewable(credentials)?.0)
    }

    /// Like [`Security::mutual`], with a handle to replace the certificate.
    pub fn renewable(
        credentials: &Credentials,
    ) -> Result<(Self, Arc<CurrentCertificate>), SecurityError> {
        let current = Arc::new(CurrentCertificate::new(credentials)?);
        let server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(current.trust.clone())
            .with_cert_resolver(current.clone());
        let client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(current.trust.clone())
            .with_client_cert_resolver(current.clone());
        Ok((Self::Mutual { client: Arc::new(client), server: Arc::new(server) }, current))
    }

    pub(crate) fn client(&self) -> Option<Arc<ClientConfig>> {
        match self {
            Self::Plain => None,
            Self::Mutual { client, .. } => Some(client.clone()),
        }
    }

    /// The TLS configuration of a joining node. It has no client certificate, and pins the
    /// authority by fingerprint.
    pub fn joining(fingerprint: [u8; 32]) -> Result<Arc<ClientConfig>, SecurityError> {
        let verifier = Arc::new(FingerprintVerifier { fingerprint, provider: provider() });
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        Ok(Arc::new(config))
    }
}

/// Accepts a server whose chain ends in the authority with this fingerprint, and whose own certificate it signed.
#[derive(Debug)]
struct FingerprintVerifier {
    fingerprint: [u8; 32],
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for FingerprintVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let known =
            |der: &&CertificateDer<'_>| <[u8; 32]>::from(Sha256::digest(der)) == self.fingerprint;
        let authority = intermediates.iter().find(known).ok_or_else(|| {
            rustls::Error::General(
                "the member's certificate authority does not match the join token; use a token from that cluster".to_owned(),
            )
        })?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone())
                .build()
                .map_err(|error| rustls::Error::General(error.to_string()))?;
        verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// A one-time token: a secret, and the fingerprint by which the joining node knows the cluster's authority.
#[derive(Clone)]
pub struct JoinToken {
    /// Sixteen random bytes: the root keeps only their SHA-256.
    pub secret: [u8; 16],
    /// SHA-256 of the authority's certificate; zeroes where the internal port is plain.
    pub fingerprint: [u8; 32],
}

impl JoinToken {
    /// The hash that the root stores.
    pub fn hash(&self) -> [u8; 32] {
        Sha256::digest(self.secret).into()
    }

    /// The text that an operator carries over.
    pub fn reveal(&self) -> String {
        format!("ashlar-join-{}{}", hex::encode(self.secret), hex::encode(self.fingerprint))
    }

    /// Reads what [`JoinToken::reveal`] wrote.
    pub fn parse(text: &str) -> Result<Self, SecurityError> {
        let digits = text.trim().strip_prefix("ashlar-join-").ok_or(SecurityError::BadToken)?;
        let mut bytes = [0; 48];
        hex::decode_to_slice(digits, &mut bytes).map_err(|_| SecurityError::BadToken)?;
        let (mut secret, mut fingerprint) = ([0; 16], [0; 32]);
        secret.copy_from_slice(&bytes[..16]);
        fingerprint.copy_from_slice(&bytes[16..]);
        Ok(Self { secret, fingerprint })
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinToken(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_read_back_and_are_not_printed() {
        let token = JoinToken { secret: [7; 16], fingerprint: [9; 32] };
        let back = JoinToken::parse(&token.reveal()).expect("well formed");
        assert_eq!((back.secret, back.fingerprint), (token.secret, token.fingerprint));
        assert!(JoinToken::parse("ashlar-join-00").is_err());
        assert_eq!(format!("{token:?}"), "JoinToken(…)");
    }

    #[test]
    fn all_keys_of_a_cluster_are_on_p256() {
        let authority = Authority::create().expect("creates");
        let issued = authority.issue("node-1").expect("issues").key;
        let (requested, _) = signing_request().expect("requests");
        for key in [authority.key(), &issued, &requested] {
            let key = KeyPair::from_pem(key.reveal()).expect("parses");
            assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        }
    }

    #[test]
    fn the_error_for_a_damaged_key_does_not_quote_it() {
        let authority = Authority::create().expect("creates");
        let credentials = authority.issue("node-1").expect("issues");
        let intact = credentials.key.reveal();
        let one_line = intact.replace('\n', " ");
        let broken_header = intact.replacen("-----\n", "\n", 1);
        for key in [one_line, broken_header].map(KeyPem::new) {
            let of_authority = Authority::load(authority.certificate_pem.clone(), key.clone());
            let of_node = Security::mutual(&Credentials { key, ..credentials.clone() });
            for error in [of_authority.err(), of_node.err()] {
                assert_eq!(format!("{error:?}"), "Some(Certificate(CouldNotParseKeyPair))");
            }
        }
    }

    #[test]
    fn an_authority_signs_requests_and_reloads() {
        let authority = Authority::create().expect("creates");
        let (key, request) = signing_request().expect("requests");
        let certificate_pem = authority.sign(&request, "node-7").expect("signs");
        let authority_pem = authority.certificate_pem().to_owned();
        Security::mutual(&Credentials { authority_pem, certificate_pem, key })
            .expect("is accepted");
        let again =
            Authority::load(authority.certificate_pem().to_owned(), authority.key().clone())
                .expect("loads");
        assert_eq!(again.fingerprint().expect("hashes"), authority.fingerprint().expect("hashes"));
        assert!(!format!("{:?}", authority.issue("node-1").expect("issues")).contains("PRIVATE"));
    }
}
