//! S3 on the wire: from HTTP to a [`storage::Storage`] in the words of `ashlar-types`, and back.
//!
//! ```text
//! head ─ check size ─ parse ─ verify signature ─ route ─ authorise ─ handler ─ Storage
//! body ─────────── Upload: framing, hashes, trailers ──────────────────┘
//! ```
//!
//! What it leaves out: clusters, and everything else that it answers 501.

pub mod access;
pub mod access_log;
pub mod audit;
pub mod compat;
mod config;
pub mod documents;
mod event_names;
pub mod feed;
pub mod foreign;
mod handler;
pub mod history;
pub mod import;
pub mod notification;
mod pipeline;
mod protocol;
pub mod replica;
mod resources;
mod routing;
pub mod search;
mod signature;
pub mod storage;
pub mod time_text;

pub use compat::backend::{
    Backend, CompleteUpload, List, ListUploads, ListVersions, PutObject, Redescribe,
};
pub use compat::from_backend::service;
pub use config::{
    AccessRules, Credentials, DEFAULT_REGION, RandomSource, S3Config, SecretKey, SignatureRules,
    WallClock,
};
pub use handler::keep_alive::Timer;
pub use pipeline::{Delegation, Delivery, S3Service, Summary};
pub use protocol::domain::normalize_domain;
pub use protocol::error::{Code, S3Error, S3Result};
pub use protocol::request::{BodyError, RequestBody};
pub use protocol::response::ResponseBody;
pub use resources::lifecycle::parse_lifecycle;
pub use storage::keys::{KeyService, ObjectKeys};
pub use storage::upload::Upload;
pub use storage::{Content, Deleted, Failure, Found, Parts, Place, Share, Written};

/// The layout of inventory reports.
pub mod inventory {
    pub use crate::resources::inventory::{
        Column, Row, Value, ValueType, columns, folder, listed_kinds,
    };
}

/// A bounded reader for the XML documents of S3.
pub mod xml {
    pub use crate::protocol::xml::{Element, parse};
}
