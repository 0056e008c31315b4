//! Shared types: ids, epochs, keys, sizes, records, operations and the cluster map.
//!
//! Nothing here does I/O, reads a clock or needs a runtime. Every type that is stored or sent
//! implements [`Versioned`] (or is part of one that does): its encoding begins with its version,
//! and every version ever written stays decodable (`docs/formats/`).
//!
//! Row keys are defined in the crate `catalog`, placement in `placement`, and S3's names in `s3`.

pub mod access;
pub mod access_log;
pub mod account_quota;
mod attributes;
mod audit;
pub mod bucket_inventory;
mod cluster;
mod codec;
mod collect;
mod content;
pub mod cursor;
pub mod devices;
pub mod encryption;
pub mod feed;
mod foreign_id;
pub mod history;
pub mod holds;
mod id;
pub mod identity;
pub mod journal;
mod kept;
mod key;
pub mod keyring;
pub mod layout;
pub mod lifecycle;
mod list_with;
mod listing;
pub mod lock;
mod merge;
pub mod metering;
pub mod migration;
pub mod notification;
mod object_version;
mod op;
mod outcome;
mod profile;
mod query;
mod quota;
mod record;
mod removal;
mod replicas;
pub mod replication;
mod root;
pub mod search;
pub mod seeded;
pub mod setting_history;
mod settings;
pub mod site;
mod split;
mod storage_class;
pub mod storage_policy;
mod subject;
pub mod summary;
pub mod topology;
mod verify;
mod versions;
mod web;
mod work;

pub use attributes::*;
pub use audit::*;
pub use cluster::*;
pub use codec::{DecodeError, Versioned, decode, encode};
pub use collect::*;
pub use content::*;
pub use foreign_id::ForeignId;
pub use id::*;
pub use kept::*;
pub use key::*;
pub use list_with::*;
pub use listing::*;
pub use merge::*;
pub use object_version::*;
pub use op::*;
pub use outcome::*;
pub use profile::*;
pub use query::*;
pub use quota::*;
pub use record::*;
pub use removal::Removal;
pub use replicas::*;
pub use root::*;
pub use settings::*;
pub use split::*;
pub use storage_class::*;
pub use subject::*;
pub use verify::*;
pub use versions::*;
pub use web::*;
pub use work::*;
