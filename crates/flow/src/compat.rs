//! Released paths of items that are now defined elsewhere.

pub use crate::migration::{engine, identities, remote, source};

/// The released path of [`crate::migration::job`] and [`crate::api_error`].
pub mod job {
    pub use crate::error::api_error;
    pub use crate::migration::job::{MigrationWorker, Migrations, Sources};
}
