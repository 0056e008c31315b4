//! SHA-256 from AWS-LC, whose assembly is also fast on CPUs without SHA instructions.

use aws_lc_rs::digest::{Context, SHA256};

pub(crate) struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Sha256 {
    pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> [u8; 32] {
        Self::default().chain_update(bytes).finalize()
    }

    pub(crate) fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    pub(crate) fn chain_update(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.update(bytes);
        self
    }

    pub(crate) fn finalize(self) -> [u8; 32] {
        self.0.finish().as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
    }
}

/// A digest or an HMAC in hexadecimal. `hex::encode` is several times slower.
pub(crate) fn to_hex(digest: &[u8]) -> String {
    let mut text = vec![0; 2 * digest.len()];
    hex::encode_to_slice(digest, &mut text).expect("the buffer has two digits for each byte");
    String::from_utf8(text).expect("the digits are ASCII")
}
