//! The aws-lc provider of rustls, with our own AES-GCM record protection for TLS 1.3, which uses `ring` where that is faster and
//! copies in small pieces.
//!
//! Only the cipher is replaced. rustls still derives keys and nonces, counts records and updates keys.

use ashlar_crypto::{AesGcm, AesLibrary};
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, MessageDecrypter, MessageEncrypter,
    Nonce, OutboundOpaqueMessage, OutboundPlainMessage, PrefixedPayload, Tls13AeadAlgorithm,
    UnsupportedOperationError, make_tls13_aad,
};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::{
    CipherSuite, ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion,
    SupportedCipherSuite, Tls13CipherSuite,
};
use std::sync::{Arc, LazyLock};

/// glibc makes longer copies with `rep movsb`. On AMD Zen that is up to ten times slower if the offsets within their pages differ by a few
/// bytes, as those of a page-aligned buffer and of the content after a record header do.
const COPY_BYTES_MAX: usize = 2048;

type Suites = LazyLock<[Tls13CipherSuite; 2]>;

static AWS_LC_SUITES: Suites =
    LazyLock::new(|| gcm_suites(&const { Gcm::both(AesLibrary::AwsLc) }));
static RING_SUITES: Suites = LazyLock::new(|| gcm_suites(&const { Gcm::both(AesLibrary::Ring) }));

/// The provider for this processor. Its first suite is AES-128-GCM.
pub fn provider() -> Arc<CryptoProvider> {
    provider_of(AesLibrary::for_this_cpu())
}

pub(crate) fn provider_of(library: AesLibrary) -> Arc<CryptoProvider> {
    let mut provider = default_provider();
    let suites = &mut provider.cipher_suites;
    let replacements = if library == AesLibrary::Ring { &RING_SUITES } else { &AWS_LC_SUITES };
    for suite in suites.iter_mut() {
        let replacement = replacements.iter().find(|ours| ours.common.suite == suite.suite());
        *suite = replacement.map_or(*suite, SupportedCipherSuite::Tls13);
    }
    // It has ten rounds instead of AES-256's fourteen, and is as strong as P-256 and X25519.
    suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

fn gcm_suites([aes_128, aes_256]: &'static [Gcm; 2]) -> [Tls13CipherSuite; 2] {
    [
        replace_cipher(cipher_suite::TLS13_AES_128_GCM_SHA256, aes_128),
        replace_cipher(cipher_suite::TLS13_AES_256_GCM_SHA384, aes_256),
    ]
}

fn replace_cipher(suite: SupportedCipherSuite, cipher: &'static Gcm) -> Tls13CipherSuite {
    let suite = suite.tls13().expect("the caller names a TLS 1.3 suite");
    Tls13CipherSuite { common: CipherSuiteCommon { ..suite.common }, aead_alg: cipher, ..*suite }
}

struct Gcm {
    library: AesLibrary,
    key_bytes: usize,
}

impl Gcm {
    /// AES-128 and AES-256.
    const fn both(library: AesLibrary) -> [Self; 2] {
        [Self { library, key_bytes: 16 }, Self { library, key_bytes: 32 }]
    }
}

impl Tls13AeadAlgorithm for Gcm {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        Box::new(TrafficKey::new(self.library, &key, iv))
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        Box::new(TrafficKey::new(self.library, &key, iv))
    }

    fn key_len(&self) -> usize {
        self.key_bytes
    }

    fn extract_keys(
        &self,
        _: AeadKey,
        _: Iv,
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Err(UnsupportedOperationError)
    }
}

/// Protects the records of one direction (RFC 8446, section 5.2).
struct TrafficKey {
    cipher: AesGcm,
    iv: Iv,
}

impl TrafficKey {
    fn new(library: AesLibrary, key: &AeadKey, iv: Iv) -> Self {
        let cipher = AesGcm::new(library, key.as_ref());
        Self { cipher: cipher.expect("rustls derives a key of `key_len` bytes"), iv }
    }
}

impl MessageEncrypter for TrafficKey {
    fn encrypt(
        &mut self,
        record: OutboundPlainMessage<'_>,
        sequence: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let length = self.encrypted_payload_len(record.payload.len());
        let mut sealed = PrefixedPayload::with_capacity(length);
        let mut rest = record.payload;
        while !rest.is_empty() {
            let (piece, following) = rest.split_at(COPY_BYTES_MAX);
            sealed.extend_from_chunks(&piece);
            rest = following;
        }
        sealed.extend_from_slice(&[u8::from(record.typ)]);
        let Nonce(nonce) = Nonce::new(&self.iv, sequence);
        let tag = self.cipher.seal(nonce, &make_tls13_aad(length), sealed.as_mut());
        sealed.extend_from_slice(&tag);
        // The outer type and version are constants in TLS 1.3.
        Ok(OutboundOpaqueMessage::new(
            ContentType::ApplicationData,
            ProtocolVersion::TLSv1_2,
            sealed,
        ))
    }

    fn encrypted_payload_len(&self, plain_bytes: usize) -> usize {
        plain_bytes + 1 + AesGcm::TAG_BYTES
    }
}

impl MessageDecrypter for TrafficKey {
    fn decrypt<'a>(
        &mut self,
        mut record: InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let Nonce(nonce) = Nonce::new(&self.iv, sequence);
        let header = make_tls13_aad(record.payload.len());
        let opened = self.cipher.open(nonce, &header, &mut record.payload);
        let length = opened.ok_or(Error::DecryptError)?.len();
        record.payload.truncate(length);
        record.into_tls13_unpadded_message()
    }
}
