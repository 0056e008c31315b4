//! Released items that were replaced: mainly the [`Backend`](crate::Backend) trait, with adapters to and from
//! [`Storage`](crate::storage::Storage).

pub(crate) mod backend;
pub(crate) mod from_backend;
pub(crate) mod time;
mod to_backend;

pub use to_backend::to_backend;
