//! Mutual TLS between holders of the cluster secret, for nodes that have no certificate yet.
//!
//! The secret determines the key of a second certificate authority, so each holder can issue itself a certificate that
//! the others accept. The secret itself is never sent, and the cluster's own authority does not depend on it.

use super::{Authority, Security, SecurityError};
use aws_lc_rs::pbkdf2;
use rcgen::KeyPair;
use std::num::NonZeroU32;

/// The TLS server name that selects this authority on the internal port.
pub(crate) const PEERS_NAME: &str = "peers.ashlar.internal";
/// Anyone who can connect sees a signature and can test guesses offline, so guesses are made expensive.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(100_000).expect("not zero");
const SALT: &[u8] = b"ashlar cluster secret 1";
/// What precedes the seed in an Ed25519 private key (RFC 8410, section 7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// TLS credentials derived from the cluster secret.
#[derive(Debug, Clone)]
pub struct PeerKey(pub(crate) Security);

impl PeerKey {
    /// Derives the credentials. Deliberately slow.
    pub fn derive(secret: &str) -> Result<Self, SecurityError> {
        let mut seed = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, SALT, secret.as_bytes(), &mut seed);
        let authority = Authority::with_key(&KeyPair::try_from([PKCS8_PREFIX, &seed].concat())?)?;
        Security::mutual(&authority.issue("peers")?).map(Self)
    }
}
