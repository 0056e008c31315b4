//! Reads the site entity, which the root stores while this cluster is paired with another site.

use crate::{Client, Failure};
use ashlar_types::identity::{EntityKind, Stored as _};
use ashlar_types::journal::{JournalAnswer, JournalQuery};
use ashlar_types::site::Site;
use ashlar_types::{ApplyVersions, REPLICATION_VERSIONS};

const VERSIONS: ApplyVersions =
    ApplyVersions { root: REPLICATION_VERSIONS.root, ..ApplyVersions::FIRST };

impl Client {
    /// Reads the current site entity from the root.
    pub async fn site(&self) -> Result<Option<Site>, Failure> {
        if !self.0.uses_versions(VERSIONS).await? {
            return Ok(None);
        }
        match self.journal(JournalQuery::Entities(Some((EntityKind::Site, String::new())))).await? {
            JournalAnswer::Entities { entities, .. } => {
                Ok(entities.first().and_then(Site::of).cloned())
            }
            _ => Err(Failure::other_answer("the site entity")),
        }
    }
}
