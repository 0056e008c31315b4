//! The released [`Backend`](crate::Backend) trait, and its adapters to and from [`Storage`](crate::storage::Storage).

pub(crate) mod backend;
pub(crate) mod from_backend;
mod to_backend;

pub use to_backend::to_backend;
