//! The engine's handle, and the state of its work on one bucket.

use super::error::{EngineError, Result, retry};
use crate::limiter::Limiter;
use crate::migration::source::{
    Entry, ListQuery, Listing, NULL_VERSION, Read, Source, SourceError,
};
use ashlar_client::Client;
use ashlar_gateway::migration::Importer;
use ashlar_host::Host;
use ashlar_s3::access::BucketSettings;
use ashlar_s3::import::ForeignObject;
use ashlar_types::migration::{KeyState, Mode};
use ashlar_types::{Bucket, BucketId, KeyPoint, Versioning};
use async_trait::async_trait;
use futures::TryFutureExt as _;
use futures::channel::oneshot;
use futures::future::Shared;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Finds the source of a bucket.
#[async_trait]
pub trait Origins: Send + Sync + 'static {
    /// Whether the bucket has a migration in any phase. Every S3 write and listing calls this.
    fn is_migrating(&self, bucket: &Bucket) -> bool;
    /// The source, or the reason why it cannot be used.
    async fn origin(&self, bucket: &Bucket) -> Result<Origin, String>;
    /// Durably records the properties that an import is about to lose.
    async fn record_losses(&self, _bucket: &Bucket, _losses: &[String]) -> Result<(), String> {
        Ok(())
    }
}

/// A bucket in another store.
#[derive(Clone)]
pub struct Origin {
    pub(super) source: Arc<dyn Source>,
    bucket: String,
}

impl Origin {
    /// The bucket of this name in `source`.
    pub fn new(source: Arc<dyn Source>, bucket: &str) -> Self {
        Self { source, bucket: bucket.to_owned() }
    }
}

/// The state of a key after the engine has worked on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It is up to date and, after the switch, settled.
    Done,
    /// It exists in neither store, and has no mark.
    Absent,
    /// A version cannot be copied.
    Unresolved,
}

pub(super) type Settling = Shared<oneshot::Receiver<Result<Outcome>>>;

/// The migration engine of a node. Cheap to clone.
#[derive(Clone)]
pub struct Engine {
    pub(super) host: Host,
    pub(super) client: Client,
    pub(super) importer: Importer,
    pub(super) origins: Arc<dyn Origins>,
    /// For transfers that a client waits for. It limits only memory.
    pub(super) demand_limiter: Limiter,
    /// The keys that are being settled for clients.
    pub(super) settling: Arc<Mutex<BTreeMap<(BucketId, String), Settling>>>,
}

impl Engine {
    /// An engine that writes through `importer`.
    pub fn new(host: &Host, client: Client, importer: Importer, origins: Arc<dyn Origins>) -> Self {
        let demand_limiter = Limiter::new(host, None, None);
        Self {
            host: host.clone(),
            client,
            importer,
            origins,
            demand_limiter,
            settling: Arc::default(),
        }
    }

    pub(super) async fn key_state(
        &self,
        bucket: &Bucket,
        key: &str,
    ) -> Result<(Option<Mode>, KeyState)> {
        Ok(Box::pin(self.client.migration_key(&KeyPoint::new(bucket.row.bucket, key))).await?)
    }

    pub(super) async fn context(&self, bucket: &Bucket, limiter: &Limiter) -> Result<Context> {
        Ok(Context {
            origin: self.origins.origin(bucket).await.map_err(EngineError::Origin)?,
            settings: self.importer.storage().bucket_settings(bucket).await?,
            engine: self.clone(),
            bucket: bucket.clone(),
            limiter: limiter.clone(),
        })
    }
}

/// A local bucket and its source.
pub(super) struct Context {
    pub(super) engine: Engine,
    pub(super) bucket: Bucket,
    pub(super) settings: Arc<BucketSettings>,
    pub(super) origin: Origin,
    pub(super) limiter: Limiter,
}

impl Context {
    pub(super) fn point(&self, key: &str) -> KeyPoint {
        KeyPoint::new(self.bucket.row.bucket, key)
    }

    pub(super) fn is_versioned(&self) -> bool {
        self.bucket.row.versioning != Versioning::Off
    }

    /// Stores without versioning may reject `versionId=null`, so it is sent only if needed.
    pub(super) fn read<'a>(&'a self, key: &'a str, version: Option<&'a str>) -> Read<'a> {
        let version = version.filter(|id| *id != NULL_VERSION || self.is_versioned());
        Read { bucket: &self.origin.bucket, key, version, ..Read::default() }
    }

    /// A read of the listed version. Only a current version without an id gets `If-Match`, which SeaweedFS
    /// always compares with the current version.
    pub(super) fn read_exactly<'a>(&'a self, entry: &'a Entry) -> Read<'a> {
        let can_change = entry.is_latest && entry.version == NULL_VERSION;
        let if_match = Some(entry.etag.as_str()).filter(|etag| can_change && !etag.is_empty());
        Read { if_match, ..self.read(&entry.key, Some(&entry.version)) }
    }

    pub(super) async fn head(&self, read: Read<'_>) -> Result<ForeignObject> {
        let head = || self.origin.source.head(read).map_err(EngineError::of_read);
        Ok(ForeignObject::parse(&retry(&self.engine.host, head).await?))
    }

    /// A page of the source's bucket. It may include keys outside the requested interval.
    pub(super) async fn list(&self, query: ListQuery<'_>, all_versions: bool) -> Result<Listing> {
        match self.list_exactly(query, all_versions).await {
            Err(EngineError::Source(SourceError::InvalidName)) => {}
            listing => return listing,
        }
        // MinIO refuses `a/.` as a prefix or marker, although keys such as `a/.b` follow it.
        let (prefix, after) = (before_dot_segment(query.prefix), before_dot_segment(query.after));
        let mut page =
            match self.list_exactly(ListQuery { prefix, after, ..query }, all_versions).await {
                Err(EngineError::Source(SourceError::InvalidName)) if !prefix.is_empty() => {
                    Listing::default()
                }
                page => page?,
            };
        let is_past =
            |name: &String| name.as_str() > query.prefix && !name.starts_with(query.prefix);
        if page.entries.iter().map(|entry| &entry.key).chain(&page.prefixes).any(is_past) {
            page.next = None;
        }
        Ok(page)
    }

    async fn list_exactly(&self, query: ListQuery<'_>, all_versions: bool) -> Result<Listing> {
        let (source, query) =
            (&self.origin.source, ListQuery { bucket: &self.origin.bucket, ..query });
        let list = || async {
            if all_versions {
                match source.list_versions(query).await {
                    Err(SourceError::NotImplemented) if !self.is_versioned() => {}
                    listing => return listing,
                }
            }
            source.list_objects(query).await
        };
        match retry(&self.engine.host, list).await {
            Ok(page) if page.next.is_some() && page.next.as_ref() == query.resume => {
                Err(SourceError::Invalid("the listing does not advance".to_owned()).into())
            }
            listing => listing,
        }
    }
}

/// The start of `name`, up to its first path segment that is `.` or `..`.
fn before_dot_segment(name: &str) -> &str {
    let mut start = 0;
    for segment in name.split(['/', '\\']) {
        if matches!(segment.trim(), "." | "..") {
            return &name[..start + segment.len() - segment.trim_start().len()];
        }
        start += segment.len() + 1;
    }
    name
}
