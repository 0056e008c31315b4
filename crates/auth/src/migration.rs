//! Updates of migration records.

use crate::Auth;
use ashlar_client::Failure;
use ashlar_types::RootRefusal;
use ashlar_types::identity::MigrationRecord;

impl Auth {
    /// Stores `record` under its next revision. Returns `false` if the stored revision differs from `record.revision`.
    /// A missing record has revision 0.
    pub async fn replace_migration(&self, record: MigrationRecord) -> Result<bool, Failure> {
        if record.state.len() > MigrationRecord::BYTES_MAX {
            return Err(Failure::Root(RootRefusal::IdentityLimit));
        }
        self.update(|directory, changes| {
            let stored = directory.get::<MigrationRecord>(&record.id);
            let is_current = stored.map_or(0, |stored| stored.revision) == record.revision;
            if is_current {
                changes.put(MigrationRecord { revision: record.revision + 1, ..record.clone() });
            }
            Ok(is_current)
        })
        .await
    }
}
