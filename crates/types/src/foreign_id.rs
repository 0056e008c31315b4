//! Version ids that another store assigned.

use crate::{Generation, VersionId, VersionName};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The top 16 bits of the generation in a hashed id. No range counts this far.
const HASHED: u64 = 0xfffe;

/// The id that an imported version had at its source. S3 clients know the version by this id only.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ForeignId(String);

impl ForeignId {
    /// `None` unless `text` has 16 to 256 ASCII letters, digits and characters of `+-./:=_~`.
    pub fn new(text: &str) -> Option<Self> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+-./:=_~".contains(&byte);
        ((16..=256).contains(&text.len()) && text.bytes().all(is_allowed))
            .then(|| Self(text.to_owned()))
    }

    /// The id as the source wrote it.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The fixed-size id in commands and row keys: the text itself if it has the form of our own ids, or else a hash.
    ///
    /// The text of a hashed id is hashed again. It would otherwise be a second name, which a policy's conditions miss.
    pub fn id(&self) -> VersionId {
        if let Ok(VersionName::Id(id)) = self.0.parse()
            && !id.is_hashed()
        {
            return id;
        }
        let digest = Sha256::digest(self.0.as_bytes());
        let word = |start: usize| u64::from_be_bytes(std::array::from_fn(|at| digest[start + at]));
        VersionId { generation: Generation((HASHED << 48) | (word(0) >> 16)), tag: word(8) }
    }

    /// The name of the imported version.
    pub fn name(&self) -> VersionName {
        VersionName::Id(self.id())
    }
}

impl VersionId {
    /// Whether it stands for a [`ForeignId`], which must be shown to clients in its place.
    pub fn is_hashed(self) -> bool {
        self.generation.0 >> 48 == HASHED
    }
}
