//! The cache of issuers' keys. `jepsen/clients/test_web_identity.py` tests the claims.

use super::internet::{ISSUER, Internet};
use crate::Code::{self, IDPCommunicationError, InvalidIdentityToken};
use crate::Token;
use crate::oidc::Issuers;
use ashlar_host::Host;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

struct Fixture {
    internet: Arc<Internet>,
    issuers: Issuers,
}

impl Fixture {
    async fn new(issuer: &str, jwks_uri: &str) -> Self {
        let internet = Internet::new().await;
        let discovery = json!({"issuer": issuer, "jwks_uri": jwks_uri});
        internet.publish("/.well-known/openid-configuration", 200, &discovery.to_string());
        Self { issuers: Issuers::new(Host::real().clock, internet.trusting_client()), internet }
    }

    /// Replaces the issuer's key, and returns a token that the new one has signed.
    fn rotate(&self) -> String {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let key = EncodingKey::from_ec_der(&key.serialize_der());
        let jwk = Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap();
        self.internet.publish("/keys", 200, &json!({"keys": [{"kty": "new"}, jwk]}).to_string());
        let claims = json!({"iss": ISSUER, "sub": "pod", "aud": "s3", "exp": 1e11});
        jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &key).unwrap()
    }

    /// The outcome, and the number of requests that it took.
    async fn verify_after(&self, seconds: u64, token: &str) -> (Result<(), Code>, usize) {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        let result =
            self.internet.serving(self.issuers.verify(&Token::parse(token).unwrap())).await;
        (
            result.map(drop).map_err(|error| error.code),
            self.internet.dialled.lock().drain(..).count(),
        )
    }
}

#[tokio::test(start_paused = true)]
async fn keys_are_cached_rotated_and_outlast_a_short_outage() {
    let fixture = Fixture::new(ISSUER, "https://id.test/keys").await;
    let first = fixture.rotate();
    assert_eq!(fixture.verify_after(0, &first).await, (Ok(()), 2));
    let second = fixture.rotate();
    assert_eq!(fixture.verify_after(1, &second).await, (Err(InvalidIdentityToken), 0));
    assert_eq!(fixture.verify_after(10, &first).await, (Ok(()), 0));
    assert_eq!(fixture.verify_after(0, &second).await, (Ok(()), 2));
    let third = fixture.rotate();
    assert_eq!(fixture.verify_after(301, &second).await, (Err(InvalidIdentityToken), 2));
    fixture.internet.publish("/keys", 500, "");
    assert_eq!(fixture.verify_after(3000, &third).await, (Ok(()), 2));
    assert_eq!(fixture.verify_after(601, &third).await, (Err(IDPCommunicationError), 2));
}

#[tokio::test(start_paused = true)]
async fn a_discovery_document_cannot_lead_elsewhere() {
    for (issuer, keys, code) in [
        ("https://other.test", "https://id.test/keys", InvalidIdentityToken),
        (ISSUER, "http://id.test/keys", InvalidIdentityToken),
        (ISSUER, "https://10.2.0.1/keys", IDPCommunicationError),
    ] {
        let fixture = Fixture::new(issuer, keys).await;
        assert_eq!(fixture.verify_after(0, &fixture.rotate()).await, (Err(code), 1));
    }
}
