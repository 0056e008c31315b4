//! Imports MinIO's users, groups, service accounts and policies into the first account.
//!
//! Each identity is committed together with a record of its state at the source and here. A later
//! import therefore applies only what changed at the source, and keeps what was created, changed or
//! deleted here.

mod convert;
mod merge;
mod outcome;

pub(crate) use merge::subject;
pub(crate) use outcome::Change;
pub use outcome::{Finding, ImportError, Outcome};

use crate::migration::remote::Remote;
use ashlar_auth::Auth;
use ashlar_minio::archive::Archive;
use merge::Merge;

/// Reports what [`import`] would do. It changes nothing.
pub async fn plan(auth: &Auth, source: &Remote) -> Result<Outcome, ImportError> {
    Box::pin(run(auth, source, source.endpoint(), true)).await
}

/// Imports the source's identities, and removes imported ones that it no longer has. It can be
/// repeated after an error or an interruption.
pub async fn import(auth: &Auth, source: &Remote) -> Result<Outcome, ImportError> {
    Box::pin(run(auth, source, source.endpoint(), false)).await
}

/// `origin` is the URL under which the records of this source are kept.
pub(crate) async fn run(
    auth: &Auth,
    source: &Remote,
    origin: &str,
    is_dry_run: bool,
) -> Result<Outcome, ImportError> {
    // The identities here are read first, so that an older archive cannot replace a newer import.
    let mut merge = Merge::begin(auth, origin, is_dry_run).await?;
    let archive = Archive::read(&source.export_iam().await?)?;
    convert::all(&archive, source.access_key(), &mut merge).await?;
    Ok(merge.finish().await?)
}
