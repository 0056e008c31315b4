//! Reads what one bucket of a pair holds.

use crate::invariants::c13::ask;
use crate::invariants::c14::call;
use crate::world::{World, within};
use ashlar_api::buckets::SelectBucket;
use ashlar_api::replication::{DestinationInfo, STATUS};
use ashlar_s3::{Backend, Failure, Place};
use ashlar_types::replication::{Bookmark, ReplicaVersion};
use ashlar_types::{
    Attribute, AttributeKind, Bucket, BucketName, Etag, Generation, ObjectKey, Span, VersionName,
};
use futures::TryStreamExt as _;
use md5::{Digest as _, Md5};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);

/// By key and position.
pub(crate) type Versions = BTreeMap<(String, Generation), Version>;

/// The state that both sides must agree on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Version {
    /// `None` in a mirror.
    pub(crate) name: Option<VersionName>,
    modified_ms: u64,
    /// The size and the ETag, unless it is a delete marker.
    pub(crate) object: Option<(u64, Option<Etag>)>,
    tags: Option<Attribute>,
    locks: [Option<Attribute>; 2],
}

/// A bucket in one of the sites.
#[derive(Clone)]
pub(crate) struct Side {
    pub(crate) world: World,
    pub(crate) bucket: BucketName,
}

impl Side {
    pub(crate) fn new(world: &World, bucket: &str) -> Self {
        Self { world: world.clone(), bucket: BucketName::parse(bucket).expect("a valid name") }
    }

    pub(crate) fn place(&self, key: &str) -> Place {
        Place { bucket: self.bucket.clone(), key: ObjectKey::parse(key).expect("a short key") }
    }

    /// The result of a request to a gateway, if it succeeds.
    pub(crate) async fn ask<T, F>(
        &self,
        gateway: usize,
        request: impl FnOnce(Arc<dyn Backend>) -> F,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let door = self.world.door(gateway)?;
        within(REQUEST_TIMEOUT, door.life.spawn(request(door.backend))).await?.ok()
    }

    pub(crate) async fn find(&self) -> Option<Bucket> {
        let name = self.bucket.clone();
        ask(&self.world, 0, |client| async move { client.bucket_now(&name).await }).await?.ok()?
    }

    pub(crate) async fn versions(&self) -> Option<Versions> {
        let all = self.replicas().await?.into_iter();
        Some(all.map(|(key, version)| ((key, version.position), summary(&version))).collect())
    }

    /// The keys and versions, with all replicated attributes.
    pub(crate) async fn replicas(&self) -> Option<Vec<(String, ReplicaVersion)>> {
        let (id, mut all) = (self.find().await?.row.bucket, Vec::new());
        let mut next = Some(Bookmark::default());
        while let Some(from) = next {
            let listing =
                ask(&self.world, 0, |it| async move { it.replica_versions(id, from).await });
            let (page, rest) = listing.await?.ok()?;
            for (key, version) in page {
                all.push((String::from_utf8(key).ok()?, version));
            }
            next = rest;
        }
        Some(all)
    }

    /// The current objects, with only what a mirror keeps of them.
    pub(crate) async fn current_objects(&self) -> Option<Versions> {
        let mut newest = Versions::new();
        for ((key, _), version) in self.versions().await? {
            let object = version.object.map(|(size, _)| (size, None));
            newest.insert(
                (key, Generation(0)),
                Version { name: None, modified_ms: 0, object, ..version },
            );
        }
        newest.retain(|_, version| version.object.is_some());
        Some(newest)
    }

    /// The MD5 digest of an object's content.
    pub(crate) async fn read(&self, key: &str, version: Option<VersionName>) -> Option<[u8; 16]> {
        let place = self.place(key);
        self.ask(0, move |backend| async move {
            let content = backend.get(&place, version, Span::All).await?.content;
            let add = |digest: Md5, piece| async move { Ok(digest.chain_update(piece)) };
            Ok(content.try_fold(Md5::new(), add).await?.finalize().into())
        })
        .await
    }

    /// The destinations that have yet to get something.
    pub(crate) async fn backlog(&self) -> Option<Vec<DestinationInfo>> {
        let request = SelectBucket { bucket: self.bucket.to_string() };
        let mut status =
            call(&self.world, |api| async move { api.call(&STATUS, &request).await }).await?;
        status.destinations.retain(|it| it.backlog.events > 0 || it.backlog.is_scanning);
        status.is_complete.then_some(status.destinations)
    }
}

fn summary(version: &ReplicaVersion) -> Version {
    Version {
        name: Some(version.name()),
        modified_ms: version.modified_ms,
        object: version.object.as_ref().map(|object| (object.size, Some(object.etag))),
        tags: version.attributes.get(AttributeKind::Tags).cloned(),
        locks: [AttributeKind::Retention, AttributeKind::LegalHold]
            .map(|kind| version.attributes.get(kind).cloned()),
    }
}

/// The first version that is not the same on both sides.
pub(crate) fn difference(own: &Versions, other: &Versions) -> Option<String> {
    let at = own.keys().chain(other.keys()).find(|at| own.get(*at) != other.get(*at))?;
    Some(format!("{at:?} is {:?} here and {:?} there", own.get(at), other.get(at)))
}
