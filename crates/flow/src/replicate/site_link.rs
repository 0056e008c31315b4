//! Links a bucket to its copy in the other site. Each site changes its own side, so nothing is contacted here.

use super::handle::Replicator;
use anyhow::Result;
use ashlar_api::ApiError;
use ashlar_s3::Failure;
use ashlar_types::replication::{Destination, LinkId, Replication, SourceBucket};
use ashlar_types::site::PEER;
use ashlar_types::{Bucket, BucketId, BucketName};

/// The bucket in the other site.
#[derive(Clone, Copy)]
pub(crate) struct SiteLink<'a> {
    pub(crate) pairing: &'a str,
    pub(crate) peer: BucketId,
    pub(crate) peer_site: u16,
}

impl SiteLink<'_> {
    /// The link of an earlier pairing does not count.
    pub(crate) fn destination_in<'s>(
        setting: &'s Replication,
        pairing: &str,
    ) -> Option<&'s Destination> {
        setting.destinations.iter().find(|it| it.is_site() && it.endpoint == pairing)
    }
}

impl Replicator {
    pub(crate) fn add_site_link(
        &self,
        setting: &mut Replication,
        name: &BucketName,
        link: SiteLink<'_>,
    ) {
        if setting.site == 0 || setting.site == link.peer_site {
            setting.site = self.new_site(link.peer_site);
        }
        let old = SiteLink::destination_in(setting, link.pairing).and_then(|it| it.remote);
        if old == Some(link.peer) {
            return;
        }
        // The previous bucket may have been deleted before it could send its last deletes.
        let sites = setting.sources.extract_if(.., |it| it.is_site());
        let previous = sites.filter(|it| it.bucket != link.peer).last();
        setting.sources.extend(previous);
        setting.sources.push(SourceBucket { bucket: link.peer, name: PEER.to_owned() });
        let mut new = Destination::default();
        (new.id, new.resync_ms) =
            (LinkId(self.host().random.next_u64()), self.host().clock.wall_ms());
        (new.target, new.bucket) = (PEER.to_owned(), name.to_string());
        (new.endpoint, new.remote, new.is_by_root) =
            (link.pairing.to_owned(), Some(link.peer), true);
        setting.destinations.retain(|it| !it.is_site());
        setting.destinations.push(new);
    }

    pub(crate) async fn link_site(&self, bucket: &Bucket, link: SiteLink<'_>) -> Result<()> {
        self.edit(bucket, |setting| self.add_site_link(setting, &bucket.name, link)).await
    }

    /// Discards the backlog. With `keeps_sources`, the other site's last deletes are still accepted.
    pub(crate) async fn unlink_site(&self, bucket: &Bucket, keeps_sources: bool) -> Result<()> {
        self.edit(bucket, |setting| {
            setting.destinations.retain(|it| !it.is_site());
            setting.sources.retain(|it| keeps_sources || !it.is_site());
        })
        .await
    }

    pub(crate) async fn resync_site(&self, bucket: &Bucket) -> Result<()> {
        let now_ms = self.host().clock.wall_ms();
        self.edit(bucket, |setting| {
            for destination in setting.destinations.iter_mut().filter(|it| it.is_site()) {
                destination.resync_ms = now_ms.max(destination.resync_ms + 1);
            }
        })
        .await
    }

    async fn edit(&self, bucket: &Bucket, change: impl Fn(&mut Replication) + Sync) -> Result<()> {
        let update = self.update(bucket, |mut setting| {
            change(&mut setting);
            std::future::ready(Ok(setting))
        });
        Box::pin(update).await.map_err(|failure| match failure {
            Failure::Unknown(reason) => ApiError::unknown(reason).into(),
            other => other.into(),
        })
    }
}
