//! Keeps an overwritten version from being served when the current one cannot be copied.
//!
//! A delete marker takes the place of the current version. It is removed only after that version has been
//! imported above it, because the migration may end between any two imports.

use super::context::Context;
use super::error::{EngineError, Result};
use super::transfer::Guard;
use super::versions::source_id;
use crate::migration::source::Entry;
use ashlar_types::ForeignId;
use ashlar_types::migration::{ImportAction, StoredVersion};

/// The id is a UUID, because older releases look it up at the source and MinIO refuses other formats.
const ID_PREFIX: &str = "00000000-0000-4000-8000-";

/// A source that was itself migrated lists its own placeholders, which are ordinary markers here.
pub(super) fn is_placeholder(version: &StoredVersion, source: &[Entry]) -> bool {
    let id = source_id(version);
    version.object.is_none()
        && id.starts_with(ID_PREFIX)
        && !source.iter().any(|entry| entry.version == id)
}

impl Context {
    /// Makes the key read as deleted. Returns the delete marker that already does so, if there is one.
    pub(super) async fn hide(&self, key: &str, guard: &mut Guard) -> Result<Option<StoredVersion>> {
        let (_, local) = self.engine.key_state(&self.bucket, key).await?;
        if local.mark.revision != guard.revision {
            return Err(EngineError::Conflict);
        }
        let newest = match local.versions.into_iter().next() {
            Some(version) if version.object.is_some() => version.name,
            marker => return Ok(marker),
        };
        let host = &self.engine.host;
        let action = if self.is_versioned() {
            let id = ForeignId::new(&format!("{ID_PREFIX}{:012x}", host.random.next_u64() >> 16));
            ImportAction::Marker { id, modified_ms: host.clock.wall_ms() }
        } else {
            ImportAction::Remove(newest)
        };
        self.advance(guard, action).await?;
        Ok(None)
    }
}
