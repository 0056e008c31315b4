//! Access control: who makes a request, and whether it is allowed.
//!
//! `docs/internals/authorization.md` describes the order of the checks.

mod actions;
pub(crate) mod authorizer;
mod buffered;
mod caller;
mod charge;
mod decision;
mod hooks;
mod identities;
pub(crate) mod key_use;
pub(crate) mod keys;
#[cfg(test)]
mod manual;
mod origin;
mod past;
pub(crate) mod prefixes;
mod purge;
pub(crate) mod replication;
mod requester;
mod restore;
mod signer;
pub(crate) mod token;
pub(crate) mod uploads;

pub use crate::storage::bucket::{BucketSettings, BucketState};
pub use crate::storage::grant::Grant;
pub use buffered::authenticate;
pub use caller::{Account, Caller, CallerKind, Question};
pub use decision::explain;
pub use hooks::{PathApi, QueryApi, RequestRecord, Scheduler, Throttle, limit_rate};
pub use identities::{AccountRef, Identities, StaticIdentities};
pub use origin::{Origin, Region, TlsVersion};
pub use past::allows_history;
pub use prefixes::authorize_transform;
pub use purge::authorize_purge;
pub use restore::authorize_restore;

pub(crate) use authorizer::{Authority, Authorizer, Check};
pub(crate) use hooks::schedule;
pub(crate) use key_use::{DECRYPT, GENERATE};
pub(crate) use keys::{BodyKeys, of_tags as keys_of_tags};
pub(crate) use signer::Signer;
