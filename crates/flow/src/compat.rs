//! Released paths of items that are now defined elsewhere.

pub use crate::migration::{engine, identities, job, remote, source};
