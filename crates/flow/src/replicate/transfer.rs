//! What the transfers to both kinds of destination share: their results, and reading the source.

use super::handle::Replicator;
use super::peer::Peer;
use super::store::{Store, is_confidential};
use crate::site::state::Pairing;
use ashlar_gateway::migration::Importer;
use ashlar_outbound::Body;
use ashlar_s3::replica::Reader;
use ashlar_s3::storage::GetRequest;
use ashlar_s3::{Content, Failure, Found, Place};
use ashlar_types::encryption::Scheme;
use ashlar_types::notification::TargetName;
use ashlar_types::replication::{Destination, ItemState, Lane, QueueEntry, ReplicaVersion};
use ashlar_types::{BucketId, BucketName, ObjectKey, Span};
use bytes::{Bytes, BytesMut};
use futures::TryStreamExt as _;
use std::sync::Arc;
use std::time::Duration;

/// Larger objects are streamed one by one.
const SMALL_BYTES_MAX: u64 = 128 << 10;
pub(super) const PARTS_AT_ONCE: usize = 2;
/// A part is tried so often before its object counts as failed.
const PART_ATTEMPTS: u32 = 3;
const PART_RETRY_AFTER: Duration = Duration::from_secs(1);

/// Where the items of a stream come from and go to.
pub(super) struct Route {
    pub(super) replicator: Replicator,
    pub(super) importer: Importer,
    pub(super) bucket: BucketId,
    pub(super) name: BucketName,
    pub(super) target: TargetName,
    pub(super) destination: Destination,
}

/// Why an item was not transferred.
#[derive(Debug, Clone)]
pub(super) enum Error {
    /// The whole destination fails. The item keeps its place.
    Link(String),
    /// It was not tried, because the destination fails.
    Skipped,
    /// This item failed, for a reason that may pass.
    Failed(String),
    /// This item was refused.
    Refused(String),
}

pub(super) type Outcome = Result<(), Error>;

/// The version was deleted or replaced during its transfer.
pub(super) struct Gone;

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let text = format!("cannot read the object: {failure}");
        match failure {
            Failure::Body(error) if error.code.status().is_client_error() => Self::Refused(text),
            _ => Self::Failed(text),
        }
    }
}

pub(super) fn is_large(entry: &QueueEntry) -> bool {
    let ItemState::Version(version, _) = &entry.state else { return false };
    version.object.as_ref().is_some_and(|object| object.has_parts || object.size > SMALL_BYTES_MAX)
}

pub(super) fn key_of(entry: &QueueEntry) -> String {
    String::from_utf8_lossy(&entry.key).into_owned()
}

impl Route {
    /// The right to replace a target is not the right to read the buckets that replicate to it.
    pub(super) async fn store(&self) -> anyhow::Result<Arc<Store>> {
        let store = self.replicator.store(&self.target).await?;
        if self.destination.is_site() {
            let pairing = Pairing::of(&self.replicator.targets.auth().last_known())?;
            anyhow::ensure!(
                pairing.id() == self.destination.endpoint,
                "the bucket is not linked yet"
            );
            return Ok(store);
        }
        anyhow::ensure!(
            store.target.endpoint == self.destination.endpoint,
            "the URL of the target has changed; run `ashlar replication resync` to send the bucket there"
        );
        Ok(store)
    }

    /// Waits until the other site has the configuration under which the items were written.
    pub(super) async fn await_configuration(&self, store: &Arc<Store>) -> anyhow::Result<()> {
        let Replicator { gate, targets, .. } = &self.replicator;
        match gate.pass(targets.auth(), store, Some(&self.name)).await {
            // A deleted bucket is a conflict until its last deletes have arrived.
            Err(_) if self.is_deleted().await => gate.pass(targets.auth(), store, None).await,
            result => result,
        }
    }

    /// Whether the bucket that queued the items is gone.
    pub(super) async fn is_deleted(&self) -> bool {
        let found = self.replicator.client().bucket_now(&self.name).await;
        found.is_ok_and(|found| found.is_none_or(|bucket| bucket.row.bucket != self.bucket))
    }

    /// One outcome for each entry.
    pub(super) async fn send_small(
        &self,
        store: &Store,
        lane: Lane,
        entries: &[QueueEntry],
    ) -> Vec<Outcome> {
        match self.destination.remote {
            Some(_) => match Peer::new(self, store, entries).await {
                Ok(peer) => peer.send_small(entries).await,
                Err(error) => {
                    let errors = std::iter::once(error).chain(std::iter::repeat(Error::Skipped));
                    errors.take(entries.len()).map(Err).collect()
                }
            },
            None => super::mirror::Mirror { route: self, store, lane }.send_small(entries).await,
        }
    }

    pub(super) async fn send_large(
        &self,
        store: &Store,
        lane: Lane,
        entry: &QueueEntry,
    ) -> Outcome {
        match self.destination.remote {
            Some(_) => {
                Peer::new(self, store, std::slice::from_ref(entry)).await?.send_large(entry).await
            }
            None => super::mirror::Mirror { route: self, store, lane }.send(entry).await,
        }
    }

    /// Reads a span of a version. With [`Span::Nothing`], the record lists all parts.
    ///
    /// `None` if the version is gone. Its entry has then changed too, so it may be acknowledged.
    pub(super) async fn open(
        &self,
        key: &str,
        version: &ReplicaVersion,
        span: Span,
    ) -> Result<Option<Found>, Error> {
        let is_decrypted =
            version.attributes.encryption().is_some_and(|it| it.scheme != Scheme::Customer);
        // The URLs of the sites were checked when they were paired.
        let is_site = self.destination.is_site();
        if is_decrypted && !is_site && !is_confidential(&self.destination.endpoint) {
            return Err(Error::Refused(
                "an encrypted object needs a target with an https URL".to_owned(),
            ));
        }
        let key = ObjectKey::parse(key).map_err(|error| Error::Refused(error.to_string()))?;
        let place = Place { bucket: self.name.clone(), key };
        let name = self.destination.remote.map(|_| version.name());
        let mut request = GetRequest::new(&place, name, span);
        request.all_parts = span == Span::Nothing;
        let (storage, account) =
            (self.importer.storage(), (!is_site).then_some(&*self.target.account));
        let reader = Reader { storage, account, is_by_root: self.destination.is_by_root };
        match Box::pin(reader.get(request)).await {
            Ok(found) => {
                // The name may now be that of another account's bucket.
                let is_own = storage.bucket(&self.name).await?.row.bucket == self.bucket;
                Ok(Some(found)
                    .filter(|found| is_own && found.record.generation == version.position))
            }
            Err(Failure::NoSuchKey | Failure::NoSuchVersion | Failure::DeleteMarker { .. }) => {
                Ok(None)
            }
            Err(failure) => Err(failure.into()),
        }
    }

    /// Repeats the transfer of one part, so that a short fault does not waste the others.
    pub(super) async fn with_retries<T, F: Future<Output = Result<T, Error>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, Error> {
        for _ in 1..PART_ATTEMPTS {
            match attempt().await {
                Err(Error::Link(_) | Error::Failed(_)) => {
                    self.replicator.host().clock.sleep(PART_RETRY_AFTER).await;
                }
                other => return other,
            }
        }
        attempt().await
    }
}

impl Store {
    /// Waits for memory and for a time slot of the bandwidth limit. Hold the result during the transfer.
    pub(super) async fn admit(&self, length: u64) -> impl Send + use<'_> {
        let permit = self.limiter.admit_transfer(length).await;
        metrics::counter!("ashlar_replication_bytes_total").increment(length);
        permit
    }

    /// The body of an admitted transfer.
    pub(super) fn paced(&self, length: u64, content: Content) -> Body {
        Body::stream(length, self.limiter.pace(content).map_err(std::io::Error::other))
    }
}

pub(super) async fn collect(content: Content) -> Result<Bytes, Error> {
    Ok(content.try_collect::<BytesMut>().await?.freeze())
}
