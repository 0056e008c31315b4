//! A 256-bit key. It is only ever used as input to HKDF-SHA256, with one label per purpose.

use crate::{AesGcm, AesLibrary};
use aws_lc_rs::hkdf;
use zeroize::Zeroizing;

/// Random bytes that make a derived key unique. A salt must be used for one message only.
pub type Salt = [u8; 16];

/// A secret key. It is erased when dropped, and `Debug` omits it.
#[derive(Clone)]
pub struct Key(pub(crate) Zeroizing<[u8; 32]>);

impl Key {
    /// A key whose bytes come from `fill`.
    pub fn generate(fill: impl FnOnce(&mut [u8])) -> Self {
        let mut bytes = Zeroizing::new([0; 32]);
        fill(&mut *bytes);
        Self(bytes)
    }

    /// `None` unless there are exactly 32 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(|bytes| Self(Zeroizing::new(bytes)))
    }

    /// The secret bytes.
    pub fn expose(&self) -> &[u8] {
        &*self.0
    }

    /// 32 hexadecimal digits that identify the key without revealing it.
    pub fn fingerprint(&self) -> String {
        hex::encode(&self.derive(&[], "fingerprint", &[]).0[..16])
    }

    /// A keyed hash of `message`.
    pub fn digest(&self, message: &[u8]) -> [u8; 16] {
        let derived = self.derive(&[], "digest", message);
        std::array::from_fn(|index| derived.0[index])
    }

    /// Encrypts `plain` so that it opens only with this key and the same `binding`.
    pub fn seal(&self, salt: Salt, binding: &str, plain: &[u8]) -> Vec<u8> {
        let mut sealed = [&salt, plain].concat();
        let tag = self.sealing_cipher(&salt).seal(
            ZERO_NONCE,
            binding.as_bytes(),
            &mut sealed[salt.len()..],
        );
        sealed.extend(tag);
        sealed
    }

    /// `None` if `sealed` is damaged, or belongs to another key or binding.
    pub fn open(&self, binding: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (salt, rest) = sealed.split_first_chunk()?;
        let mut bytes = rest.to_vec();
        let cipher = self.sealing_cipher(salt);
        let length = cipher.open(ZERO_NONCE, binding.as_bytes(), &mut bytes)?.len();
        bytes.truncate(length);
        Some(bytes)
    }

    /// Like [`Key::open`], for a sealed key.
    pub fn open_key(&self, binding: &str, sealed: &[u8]) -> Option<Self> {
        Self::from_bytes(&Zeroizing::new(self.open(binding, sealed)?))
    }

    pub(crate) fn cipher(
        &self,
        library: AesLibrary,
        salt: &Salt,
        label: &str,
        detail: &[u8],
    ) -> AesGcm {
        AesGcm::new(library, self.derive(salt, label, detail).expose())
            .expect("the key has 32 bytes")
    }

    /// Secrets are too short for speed to matter, and only aws-lc erases its keys.
    fn sealing_cipher(&self, salt: &Salt) -> AesGcm {
        self.cipher(AesLibrary::AwsLc, salt, "seal", &[])
    }

    fn derive(&self, salt: &[u8], label: &str, detail: &[u8]) -> Self {
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(self.expose());
        let info = [b"ashlar ", label.as_bytes(), b"\0", detail];
        Self::generate(|bytes| {
            let output = extracted.expand(&info, hkdf::HKDF_SHA256);
            output.and_then(|output| output.fill(bytes)).expect("SHA-256 yields 32 bytes");
        })
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Key").finish_non_exhaustive()
    }
}

/// Each salt gives a new key, so a constant nonce is never reused.
const ZERO_NONCE: [u8; 12] = [0; 12];
