//! Key wrapping, sealed secrets and object encryption. The crate does no I/O, and callers supply all
//! randomness. `docs/formats/encryption.md` specifies the formats.

mod aes_gcm;
mod frames;
mod key;
mod key_file;

pub use aes_gcm::{AesGcm, AesLibrary};
pub use frames::{Decryptor, Encryptor, FrameError};
pub use key::{Key, Salt};
pub use key_file::KeyFileError;
