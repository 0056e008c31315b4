//! The encrypted bodies of MinIO's admin API. The password is the secret key that signs the request.
//!
//! A body has a 32-byte salt, a scheme byte and an 8-byte nonce, followed by authenticated fragments.

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use std::num::NonZeroU32;

pub(crate) const HEADER_BYTES: usize = 41;
const SCHEME_OFFSET: usize = 32;
const FRAGMENT_BYTES: usize = 16 << 10;
const TAG_BYTES: usize = 16;
const ARGON2_AES: u8 = 0;
const ARGON2_CHACHA: u8 = 1;
const PBKDF2_AES: u8 = 2;
const ARGON2_KIB: u32 = 64 << 10;
const PBKDF2_ROUNDS: u32 = 8192;

/// Encrypts a non-empty body under the only scheme that all clients read. `header` must be random.
pub(crate) fn seal(
    password: &str,
    mut header: [u8; HEADER_BYTES],
    plain: &[u8],
) -> Option<Vec<u8>> {
    header[SCHEME_OFFSET] = ARGON2_AES;
    let (cipher, mut sealed) = (Cipher::new(password, &header)?, header.to_vec());
    for (nonce, aad, mut fragment) in cipher.fragments(plain, FRAGMENT_BYTES) {
        cipher.key.seal_in_place_append_tag(nonce, aad, &mut fragment).ok()?;
        sealed.extend(fragment);
    }
    Some(sealed)
}

/// Returns `None` if the password is wrong or the body is damaged or truncated.
pub(crate) fn open(password: &str, sealed: &[u8]) -> Option<Vec<u8>> {
    let (header, rest) = sealed.split_first_chunk().filter(|(_, rest)| !rest.is_empty())?;
    let (cipher, mut plain) = (Cipher::new(password, header)?, Vec::new());
    for (nonce, aad, mut fragment) in cipher.fragments(rest, FRAGMENT_BYTES + TAG_BYTES) {
        plain.extend_from_slice(cipher.key.open_in_place(nonce, aad, &mut fragment).ok()?);
    }
    Some(plain)
}

struct Cipher<'a> {
    key: LessSafeKey,
    nonce: &'a [u8],
    /// The tag of an empty fragment number 0, which every fragment authenticates.
    stream_tag: Vec<u8>,
}

impl<'a> Cipher<'a> {
    fn new(password: &str, header: &'a [u8; HEADER_BYTES]) -> Option<Self> {
        let (salt, nonce) = (&header[..SCHEME_OFFSET], &header[SCHEME_OFFSET + 1..]);
        let (scheme, mut key) = (header[SCHEME_OFFSET], [0; 32]);
        match scheme {
            ARGON2_AES | ARGON2_CHACHA => {
                let params = Params::new(ARGON2_KIB, 1, 4, None).ok()?;
                let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
                argon2.hash_password_into(password.as_bytes(), salt, &mut key).ok()?;
            }
            PBKDF2_AES => {
                let rounds = NonZeroU32::new(PBKDF2_ROUNDS)?;
                pbkdf2::derive(PBKDF2_HMAC_SHA256, rounds, salt, password.as_bytes(), &mut key);
            }
            _ => return None,
        }
        let algorithm = if scheme == ARGON2_CHACHA { &CHACHA20_POLY1305 } else { &AES_256_GCM };
        let key = LessSafeKey::new(UnboundKey::new(algorithm, &key).ok()?);
        let mut stream_tag = Vec::new();
        key.seal_in_place_append_tag(numbered(nonce, 0), Aad::empty(), &mut stream_tag).ok()?;
        Some(Self { key, nonce, stream_tag })
    }

    fn fragments(
        &self,
        bytes: &[u8],
        size: usize,
    ) -> impl Iterator<Item = (Nonce, Aad<Vec<u8>>, Vec<u8>)> {
        bytes.chunks(size).zip(1_u32..).map(move |(fragment, number)| {
            let is_last = number as usize * size >= bytes.len();
            let aad = [&[u8::from(is_last) << 7], &self.stream_tag[..]].concat();
            (numbered(self.nonce, number), Aad::from(aad), fragment.to_vec())
        })
    }
}

fn numbered(prefix: &[u8], number: u32) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(prefix);
    nonce[8..].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}
