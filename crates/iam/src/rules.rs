//! The rules for reading and changing identities, shared by the query API and the admin API.

pub mod accounts;
mod actor;
mod federated;
mod grant;
mod keys;
pub(crate) mod limits;
mod permissions;
mod policies;
mod principals;
mod providers;
mod resource;
mod service_accounts;
pub(crate) mod sessions;
mod transaction;

pub use actor::Actor;
pub use federated::FederatedUser;
pub use grant::BucketGrant;
pub use limits::{check_key_pair, check_name};
pub use resource::{Holder, Named, Resource, Tagged};
pub use transaction::Transaction;
