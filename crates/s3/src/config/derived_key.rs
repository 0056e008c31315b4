//! Signature Version 4 keys. Deriving one takes more hashing than verifying a request, so each secret caches its latest.

use crate::protocol::sha256::to_hex;
use aws_lc_rs::hmac::{self, HMAC_SHA256, Key};
use parking_lot::RwLock;
use std::sync::Arc;

/// The scope comes from an unverified request, so its length is limited in the cache.
const CACHED_FIELD_BYTES_MAX: usize = 64;

/// The key for one date, region and service.
pub(crate) struct DerivedKey {
    scope: [String; 3],
    key: Key,
}

impl DerivedKey {
    fn new(secret: &str, scope: [&str; 3]) -> Self {
        let mut key = Key::new(HMAC_SHA256, format!("AWS4{secret}").as_bytes());
        for field in scope.into_iter().chain(["aws4_request"]) {
            key = Key::new(HMAC_SHA256, hmac::sign(&key, field.as_bytes()).as_ref());
        }
        Self { scope: scope.map(str::to_owned), key }
    }

    /// The signature of `text`, in hexadecimal.
    pub(crate) fn sign(&self, text: &str) -> String {
        to_hex(hmac::sign(&self.key, text.as_bytes()).as_ref())
    }
}

/// The latest key that was derived from one secret.
#[derive(Default)]
pub(crate) struct KeyCache(RwLock<Option<Arc<DerivedKey>>>);

impl KeyCache {
    /// `secret` must be the same in every call.
    pub(crate) fn get(&self, secret: &str, scope: [&str; 3]) -> Arc<DerivedKey> {
        if let Some(key) = self.0.read().as_ref().filter(|key| key.scope == scope) {
            return Arc::clone(key);
        }
        let key = Arc::new(DerivedKey::new(secret, scope));
        if scope.iter().all(|field| field.len() <= CACHED_FIELD_BYTES_MAX) {
            *self.0.write() = Some(Arc::clone(&key));
        }
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_reused_only_for_the_same_scope() {
        let (cache, scope) = (KeyCache::default(), ["20260101", "us-east-1", "s3"]);
        for field in 0..3 {
            let key = cache.get("secret", scope);
            let mut other = scope;
            other[field] = "other";
            cache.get("secret", ["20260101", &"long".repeat(100), "s3"]);
            assert!(Arc::ptr_eq(&key, &cache.get("secret", scope)));
            let signature = cache.get("secret", other).sign("text");
            assert_eq!(signature, DerivedKey::new("secret", other).sign("text"));
            assert_ne!(signature, key.sign("text"));
        }
    }
}
