//! AES-GCM from the library that is faster on this processor. Both produce the same bytes.

use aws_lc_rs::aead as aws_lc;
use ring::aead as ring_aead;

/// An implementation of AES-GCM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AesLibrary {
    /// Uses the vector AES instructions (VAES) only together with AVX-512.
    AwsLc,
    /// Uses VAES with AVX2, and has no AVX-512 code.
    Ring,
}

impl AesLibrary {
    /// `ring` if only it can use VAES on this processor, otherwise aws-lc.
    pub fn for_this_cpu() -> Self {
        #[cfg(target_arch = "x86_64")]
        {
            use std::arch::is_x86_feature_detected as has;
            let has_avx512 =
                has!("avx512f") && has!("avx512dq") && has!("avx512bw") && has!("avx512vl");
            if has!("vaes") && has!("vpclmulqdq") && has!("avx2") && !has_avx512 {
                return Self::Ring;
            }
        }
        Self::AwsLc
    }
}

/// An AES-GCM key. The caller must never seal two messages with the same nonce.
pub struct AesGcm(Cipher);

enum Cipher {
    AwsLc(aws_lc::LessSafeKey),
    Ring(Box<ring_aead::LessSafeKey>),
}

impl AesGcm {
    /// The length of the authentication tag.
    pub const TAG_BYTES: usize = 16;

    /// `None` unless the key has 16 or 32 bytes.
    pub fn new(library: AesLibrary, key: &[u8]) -> Option<Self> {
        let (of_aws_lc, of_ring) = match key.len() {
            16 => (&aws_lc::AES_128_GCM, &ring_aead::AES_128_GCM),
            32 => (&aws_lc::AES_256_GCM, &ring_aead::AES_256_GCM),
            _ => return None,
        };
        Some(Self(match library {
            AesLibrary::AwsLc => {
                let key = aws_lc::UnboundKey::new(of_aws_lc, key).ok()?;
                Cipher::AwsLc(aws_lc::LessSafeKey::new(key))
            }
            AesLibrary::Ring => {
                let key = ring_aead::UnboundKey::new(of_ring, key).ok()?;
                Cipher::Ring(Box::new(ring_aead::LessSafeKey::new(key)))
            }
        }))
    }

    /// Encrypts `message` in place and returns its tag, which also covers `associated`.
    ///
    /// # Panics
    /// If the message exceeds the limit of AES-GCM, about 64 GiB.
    #[must_use]
    pub fn seal(
        &self,
        nonce: [u8; 12],
        associated: &[u8],
        message: &mut [u8],
    ) -> [u8; Self::TAG_BYTES] {
        let tag: Option<[u8; Self::TAG_BYTES]> = match &self.0 {
            Cipher::AwsLc(key) => {
                let nonce = aws_lc::Nonce::assume_unique_for_key(nonce);
                key.seal_in_place_separate_tag(nonce, aws_lc::Aad::from(associated), message)
                    .ok()
                    .and_then(|tag| tag.as_ref().try_into().ok())
            }
            Cipher::Ring(key) => {
                let nonce = ring_aead::Nonce::assume_unique_for_key(nonce);
                key.seal_in_place_separate_tag(nonce, ring_aead::Aad::from(associated), message)
                    .ok()
                    .and_then(|tag| tag.as_ref().try_into().ok())
            }
        };
        tag.expect("the message is within the size limit of AES-GCM")
    }

    /// Decrypts a message that is followed by its tag, in place. `None` if authentication fails.
    #[must_use]
    pub fn open<'a>(
        &self,
        nonce: [u8; 12],
        associated: &[u8],
        sealed: &'a mut [u8],
    ) -> Option<&'a mut [u8]> {
        match &self.0 {
            Cipher::AwsLc(key) => {
                let nonce = aws_lc::Nonce::assume_unique_for_key(nonce);
                key.open_in_place(nonce, aws_lc::Aad::from(associated), sealed).ok()
            }
            Cipher::Ring(key) => {
                let nonce = ring_aead::Nonce::assume_unique_for_key(nonce);
                key.open_in_place(nonce, ring_aead::Aad::from(associated), sealed).ok()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AesLibrary::{AwsLc, Ring};
    use super::*;

    #[test]
    fn each_library_opens_what_the_other_sealed_and_nothing_altered() {
        for libraries in [[AwsLc, Ring], [Ring, AwsLc]] {
            for key in [&[1; 16][..], &[2; 32]] {
                let [sealer, opener] = libraries.map(|library| AesGcm::new(library, key).unwrap());
                let open = |nonce: u8, associated: &[u8], sealed: &[u8]| {
                    opener.open([nonce; 12], associated, &mut sealed.to_vec()).map(|it| it.to_vec())
                };
                for length in (0..600).chain([16_385, 65_504]) {
                    let plain: Vec<u8> = (0..=250).cycle().take(length).collect();
                    let mut sealed = plain.clone();
                    let tag = sealer.seal([3; 12], b"head", &mut sealed);
                    sealed.extend(tag);
                    assert_eq!(open(3, b"head", &sealed), Some(plain));
                    assert_eq!(open(4, b"head", &sealed), None);
                    assert_eq!(open(3, b"other", &sealed), None);
                    assert_eq!(open(3, b"head", &sealed[..length]), None);
                    sealed[length / 2] ^= 1;
                    assert_eq!(open(3, b"head", &sealed), None);
                }
            }
        }
    }
}
