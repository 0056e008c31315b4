//! The text form of a master key, used on nodes and in exports.

use crate::Key;
use zeroize::Zeroizing;

const PREFIX: &str = "ashlar-master-key-v1:";

/// Why a text is not a master key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileError {
    /// It is something else.
    #[error("not a master key: expected one line that begins with '{PREFIX}'")]
    Format,
    /// It was truncated or altered.
    #[error("the master key does not match its fingerprint: use another copy")]
    Damaged,
}

impl Key {
    /// One line with the fingerprint and the key.
    pub fn to_text(&self) -> String {
        format!("{PREFIX}{}:{}\n", self.fingerprint(), *Zeroizing::new(hex::encode(self.expose())))
    }

    /// Parses [`Key::to_text`]. Ignores surrounding white space and a byte order mark.
    pub fn from_text(text: &[u8]) -> Result<Self, KeyFileError> {
        let text = std::str::from_utf8(text).map_err(|_| KeyFileError::Format)?;
        let line = text.trim_start_matches('\u{feff}').trim();
        let fields = line.strip_prefix(PREFIX).ok_or(KeyFileError::Format)?;
        let (fingerprint, digits) = fields.split_once(':').ok_or(KeyFileError::Damaged)?;
        let mut key = Self(Zeroizing::default());
        hex::decode_to_slice(digits, &mut *key.0).map_err(|_| KeyFileError::Damaged)?;
        if key.fingerprint() == fingerprint { Ok(key) } else { Err(KeyFileError::Damaged) }
    }
}
