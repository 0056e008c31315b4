//! Names are case-sensitive in MinIO, but not in IAM.

use ashlar_iam::{Code, Error, Named, Result, Transaction};

/// Fails if `name` finds an entity that has another spelling, which a script written for MinIO does
/// not mean to change. The error reveals that entity, so call this after the permission check.
pub(super) fn check_case<T: Named>(tx: &Transaction<'_>, name: &str) -> Result<()> {
    let found = tx.directory().named::<T>(tx.account(), name).map(T::name);
    let Some(other) = found.filter(|other| *other != name) else { return Ok(()) };
    let message = format!("{name:?} differs only in case from the {} {other:?}", T::LABEL);
    Err(Error { code: Code::EntityAlreadyExists, message })
}
