//! Changes the replication setting of a bucket: contacts new destinations, and accepts new sources.

use super::handle::Replicator;
use super::store::{Store, StoreError};
use crate::site::state::Pairing;
use ashlar_client::Failure as ClientFailure;
use ashlar_gateway::replication::Linker;
use ashlar_outbound::Body;
use ashlar_s3::replica::{Offer, Response};
use ashlar_s3::{Code, Failure, S3Error};
use ashlar_types::identity::account_of_owner;
use ashlar_types::notification::TargetName;
use ashlar_types::replication::{
    Bookmark, Destination, LinkId, Replication, SOURCES_MAX, SourceBucket,
};
use ashlar_types::{Bucket, BucketId, RootRefusal, SettingKind, Versioning, encode};
use async_trait::async_trait;
use bytes::Bytes;
use http::Method;
use std::time::Duration;

const CONFLICTS_MAX: usize = 8;
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

#[async_trait]
impl Linker for Replicator {
    async fn set_rules(&self, bucket: &Bucket, wanted: Replication) -> Result<(), Failure> {
        self.change_rules(bucket, |_| Ok(wanted.clone())).await
    }

    /// With positions from the start, the bucket can be merged with one that the other site creates under the same name.
    async fn created(&self, bucket: &Bucket) {
        if Pairing::of(&self.targets.auth().last_known()).is_err() {
            return;
        }
        let update = self.update(bucket, |mut setting| async move {
            if setting.site == 0 {
                setting.site = self.new_site(0);
            }
            Ok(setting)
        });
        if let Err(failure) = Box::pin(update).await {
            tracing::warn!(bucket = %bucket.name, %failure, "cannot prepare a new bucket for the other site; its link will do so");
        }
    }

    async fn accept(
        &self,
        bucket: &Bucket,
        source: SourceBucket,
        site: u16,
    ) -> Result<(), Failure> {
        let source = &source;
        self.update(bucket, |mut setting| async move {
            if setting.has_source(source.bucket) {
                return Ok(setting);
            }
            if setting.sources.iter().filter(|it| !it.is_site()).count() >= SOURCES_MAX {
                return refuse(format!("a bucket accepts at most {SOURCES_MAX} sources"));
            }
            // Versions that were written independently have no common order.
            let is_related = setting.former_sources.contains(&source.bucket)
                || setting.destinations.iter().any(|it| it.remote == Some(source.bucket));
            let listing = self.client().replica_versions(bucket.row.bucket, Bookmark::default());
            if !is_related && !listing.await.map_err(failed)?.0.is_empty() {
                return refuse("the destination must be empty, or already replicate to the source");
            }
            if setting.site == 0 || setting.site == site {
                setting.site = self.new_site(site);
            }
            setting.former_sources.retain(|former| *former != source.bucket);
            setting.sources.push(source.clone());
            Ok(setting)
        })
        .await
    }
}

impl Replicator {
    /// Replaces the role and the rules by what `edit` makes of the stored setting, and contacts the new destinations.
    pub async fn change_rules(
        &self,
        bucket: &Bucket,
        edit: impl Fn(&Replication) -> Result<Replication, Failure> + Sync,
    ) -> Result<(), Failure> {
        let edit = &edit;
        self.update(bucket, |old| async move {
            let mut new = edit(&old)?;
            (new.revision, new.site, new.sources) = (old.revision, old.site, old.sources.clone());
            new.former_sources.clone_from(&old.former_sources);
            if new.site == 0 && !new.rules.is_empty() {
                new.site = self.new_site(0);
            }
            for wanted in std::mem::take(&mut new.destinations) {
                let destination = self.resolve(bucket, (&old, &new), wanted).await?;
                new.destinations.push(destination);
            }
            new.destinations.extend(old.destinations.iter().filter(|it| it.is_site()).cloned());
            Ok(new)
        })
        .await
    }

    /// Links the selected destinations again, and queues every version for them.
    pub async fn resync(
        &self,
        bucket: &Bucket,
        is_selected: impl Fn(&Destination) -> bool + Sync,
        is_by_root: bool,
    ) -> Result<(), Failure> {
        let is_selected = &is_selected;
        self.update(bucket, |mut setting| async move {
            for index in 0..setting.destinations.len() {
                let old = &setting.destinations[index];
                if is_selected(old) {
                    let (endpoint, remote) = match old.is_site() {
                        true => (old.endpoint.clone(), old.remote),
                        false => self.contact(bucket, &setting, old).await?,
                    };
                    let new = &mut setting.destinations[index];
                    // A mirror's queue has keys, and a cluster's has versions.
                    if remote.is_some() != new.remote.is_some() {
                        new.id = LinkId(self.host().random.next_u64());
                    }
                    new.is_by_root = is_by_root || (new.is_by_root && new.endpoint == endpoint);
                    (new.endpoint, new.remote) = (endpoint, remote);
                    new.resync_ms = self.host().clock.wall_ms().max(new.resync_ms + 1);
                }
            }
            Ok(setting)
        })
        .await
    }

    /// Stops accepting replicas, except from the other site.
    pub async fn forget_sources(&self, bucket: &Bucket) -> Result<(), Failure> {
        self.update(bucket, |mut setting| async move {
            let removed = setting.sources.extract_if(.., |it| !it.is_site());
            setting.former_sources.splice(..0, removed.map(|it| it.bucket));
            setting.former_sources.truncate(SOURCES_MAX);
            Ok(setting)
        })
        .await
    }

    /// Returns to the role, rules and sources of a past setting. The link to the other site stays.
    pub(crate) async fn restore(&self, bucket: &Bucket, past: &Replication) -> Result<(), Failure> {
        // The first round contacts nobody, so that unwanted rules end even if a past destination is down.
        for adds_links in [false, true] {
            self.update(bucket, |old| self.restored(bucket, old, past, adds_links)).await?;
        }
        Ok(())
    }

    async fn restored(
        &self,
        bucket: &Bucket,
        old: Replication,
        past: &Replication,
        adds_links: bool,
    ) -> Result<Replication, Failure> {
        let mut new = past.clone();
        (new.revision, new.site) = (old.revision, old.site);
        new.sources.extend(old.sources.iter().filter(|it| it.is_site()).cloned());
        new.former_sources = former_sources(&old, &new);
        new.rules.retain(|rule| adds_links || old.destinations.iter().any(|it| rule.names(it)));
        for wanted in std::mem::take(&mut new.destinations) {
            if new.rules.iter().any(|rule| rule.names(&wanted)) {
                let mut linked = self.resolve(bucket, (&old, &new), wanted.clone()).await?;
                linked.is_by_root = wanted.is_by_root && linked.endpoint == wanted.endpoint;
                new.destinations.push(linked);
            }
        }
        new.destinations.extend(old.destinations.into_iter().filter(Destination::is_site));
        Ok(new)
    }

    pub(super) async fn update<F: Future<Output = Result<Replication, Failure>>>(
        &self,
        bucket: &Bucket,
        change: impl Fn(Replication) -> F,
    ) -> Result<(), Failure> {
        let client = self.client();
        for _ in 0..CONFLICTS_MAX {
            let old = client.replication(bucket).await.map_err(failed)?;
            let new = Box::pin(change(old.clone())).await?;
            check(&new)?;
            if new == old && old.revision == 0 {
                return Ok(());
            }
            // An earlier attempt may have stored the setting and not reached every range.
            if new == old {
                return Box::pin(client.configure_replication(bucket, &old)).await.map_err(failed);
            }
            if Box::pin(client.replace_replication(bucket, &old, new)).await.map_err(failed)? {
                return Ok(());
            }
        }
        Err(Failure::Unavailable("other requests keep changing the replication setting".to_owned()))
    }

    /// A known destination keeps its queue and is not contacted, so that its rules can change while it is down.
    async fn resolve(
        &self,
        bucket: &Bucket,
        (old, new): (&Replication, &Replication),
        mut wanted: Destination,
    ) -> Result<Destination, Failure> {
        let is_same =
            |it: &&Destination| (&it.target, &it.bucket) == (&wanted.target, &wanted.bucket);
        match old.destinations.iter().find(is_same) {
            Some(known) => {
                (wanted.id, wanted.remote, wanted.resync_ms) =
                    (known.id, known.remote, known.resync_ms);
                wanted.endpoint.clone_from(&known.endpoint);
                if old.link(known).rules == new.link(known).rules {
                    wanted.is_by_root = known.is_by_root;
                }
            }
            None => {
                wanted.id = LinkId(self.host().random.next_u64());
                (wanted.endpoint, wanted.remote) = self.contact(bucket, new, &wanted).await?;
                // The bucket may have been a destination before, and have deleted replicas since.
                wanted.resync_ms = self.host().clock.wall_ms();
            }
        }
        Ok(wanted)
    }

    /// Links the destination if it is in an ashlar cluster, and returns its endpoint and its id there.
    async fn contact(
        &self,
        bucket: &Bucket,
        setting: &Replication,
        to: &Destination,
    ) -> Result<(String, Option<BucketId>), Failure> {
        let invalid = |problem: String| {
            let message = format!(
                "cannot replicate to {}/{}: {}",
                to.target,
                to.bucket,
                crate::notify::printable(&problem)
            );
            Failure::from(S3Error::new(Code::InvalidRequest, message))
        };
        let target = TargetName::new(account_of_owner(&bucket.owner), &to.target);
        let store = self.store(&target).await.map_err(|error| invalid(format!("{error:#}")))?;
        let offer = Offer {
            source: SourceBucket { bucket: bucket.row.bucket, name: bucket.name.to_string() },
            site: setting.site,
            is_versioned: bucket.row.versioning != Versioning::Off,
            has_lock: self
                .client()
                .bucket_setting(bucket, SettingKind::ObjectLock)
                .await
                .map_err(failed)?
                .is_some(),
        };
        let linking = Box::pin(link(&store, setting, to, &offer));
        match self.host().clock.timeout(CONTACT_TIMEOUT, linking).await {
            Ok(Ok(Ok(remote))) => Ok((store.target.endpoint.clone(), remote)),
            Ok(Ok(Err(refusal))) => Err(refusal),
            Ok(Err(error)) => Err(invalid(error.to_string())),
            Err(_) => Err(invalid(format!(
                "the target did not answer within {} s",
                CONTACT_TIMEOUT.as_secs()
            ))),
        }
    }

    pub(super) fn new_site(&self, taken: u16) -> u16 {
        let random = || self.host().random.next_u64().to_be_bytes();
        let mut sites =
            std::iter::repeat_with(random).map(|[high, low, ..]| u16::from_be_bytes([high, low]));
        sites.find(|site| *site != 0 && *site != taken).expect("the iterator never ends")
    }
}

/// The inner error is a refusal by this side, before the destination has changed.
async fn link(
    store: &Store,
    setting: &Replication,
    to: &Destination,
    offer: &Offer,
) -> Result<Result<Option<BucketId>, Failure>, StoreError> {
    // Only a GET is harmless to a store that ignores the parameter.
    let described =
        store.call_peer(Method::GET, &to.bucket, &[("max-keys", "1")], Body::default()).await?;
    let Some(Response::Bucket(remote)) = described else { return Ok(Ok(None)) };
    let mut linked = to.clone();
    linked.remote = Some(remote);
    if let Err(refusal) = check_two_way(setting, &linked) {
        return Ok(Err(refusal));
    }
    match store.call_peer(Method::PUT, &to.bucket, &[], Bytes::from(encode(offer)).into()).await? {
        Some(Response::Bucket(remote)) => Ok(Ok(Some(remote))),
        _ => {
            Err(StoreError::Interrupted("the response is not that of an ashlar cluster".to_owned()))
        }
    }
}

/// The sources that `old` has or had, and `new` lacks.
fn former_sources(old: &Replication, new: &Replication) -> Vec<BucketId> {
    let all = old.sources.iter().map(|it| it.bucket).chain(old.former_sources.iter().copied());
    all.filter(|&bucket| !new.has_source(bucket)).take(SOURCES_MAX).collect()
}

fn check(setting: &Replication) -> Result<(), Failure> {
    setting.destinations.iter().try_for_each(|destination| check_two_way(setting, destination))
}

/// A side that kept a deleted version would send it back.
fn check_two_way(setting: &Replication, destination: &Destination) -> Result<(), Failure> {
    let link = setting.link(destination);
    if link.is_two_way && !link.rules.iter().all(|rule| rule.sends_markers && rule.sends_deletes) {
        return refuse(
            "buckets that replicate both ways must also replicate delete markers and deletes, in every rule on both sides; add --deletes, or end two-way replication with `ashlar replication rm BUCKET --sources`",
        );
    }
    Ok(())
}

fn refuse<T>(message: impl Into<String>) -> Result<T, Failure> {
    Err(S3Error::new(Code::InvalidBucketState, message).into())
}

fn failed(failure: ClientFailure) -> Failure {
    match failure {
        ClientFailure::Unknown { reason } => Failure::Unknown(reason),
        ClientFailure::Root(RootRefusal::NoSuchBucket) => Failure::NoSuchBucket,
        ClientFailure::Root(quota @ RootRefusal::AccountQuota { .. }) => {
            S3Error::new(Code::QuotaExceeded, quota.to_string()).into()
        }
        other => Failure::Unavailable(other.to_string()),
    }
}
