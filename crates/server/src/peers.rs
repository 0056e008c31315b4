//! Forms and joins a cluster from a list of peers and a shared secret. See `docs/internals/deployment.md`.

mod decision;
pub(crate) mod formation;
pub(crate) mod protocol;
pub(crate) mod replacement;
pub(crate) mod service;
pub(crate) mod startup;
