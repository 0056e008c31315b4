//! Runs transactions against the cluster.

use super::transaction::Transaction;
use crate::error::{Code, Result};
use ashlar_auth::Auth;
use ashlar_s3::access::{Caller, Origin};
use ashlar_types::identity::IdentityChange;
use std::sync::Arc;

/// An authenticated caller with access to the cluster's identities.
pub struct Actor {
    /// The identity store.
    pub auth: Auth,
    /// Whose permissions apply.
    pub caller: Arc<Caller>,
    /// Where and when the request arrived.
    pub origin: Origin,
}

impl Actor {
    /// Runs `query` on this node's copy of the identities.
    pub async fn read<T>(&self, query: impl FnOnce(&Transaction<'_>) -> Result<T>) -> Result<T> {
        let directory = self.auth.directory().await?;
        query(&Transaction::new(&directory, &self.caller, self.origin, &|kind| {
            self.auth.new_id(kind)
        }))
    }

    /// Commits all changes that `plan` makes, or none. It may run several times.
    pub async fn write<T: Send>(
        &self,
        mut plan: impl FnMut(&mut Transaction<'_>) -> Result<T> + Send,
    ) -> Result<T> {
        let new_id = |kind| self.auth.new_id(kind);
        // Writes take turns across the cluster, so a caller without permission must not get one.
        if !self.caller.is_root_key() {
            let directory = self.auth.directory().await?;
            let trial = plan(&mut Transaction::new(&directory, &self.caller, self.origin, &new_id));
            if trial.as_ref().is_err_and(|error| error.code == Code::AccessDenied) {
                return trial;
            }
        }
        let mut has_changes = false;
        let update = self.auth.update(|directory, changes| {
            has_changes = false;
            let mut transaction = Transaction::new(directory, &self.caller, self.origin, &new_id);
            let result = plan(&mut transaction)?;
            for change in transaction.into_changes() {
                has_changes = true;
                match change {
                    IdentityChange::Put(entity) => changes.put(entity),
                    IdentityChange::Delete((kind, id)) => changes.delete(kind, &id),
                }
            }
            Ok(result)
        });
        let result: Result<T> = update.await;
        // The retry of a revocation finds nothing to do, and its caller relies on that answer (O4).
        let may_be_retry = match &result {
            Ok(_) => !has_changes,
            Err(error) => error.code == Code::NoSuchEntity,
        };
        if may_be_retry {
            Box::pin(self.auth.client().await_change(true)).await?;
        }
        result
    }
}
