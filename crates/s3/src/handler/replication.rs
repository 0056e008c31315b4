//! Checks replication rules, links a source to a bucket, and lists the bucket for that source.

use super::Handler;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::Answer;
use crate::replica::{
    Fingerprint, Offer, Response, SITE_PARAMETER, SiteFingerprint, authorize_rule,
};
use crate::storage::failure::done;
use crate::storage::upload::Upload;
use ashlar_types::replication::{Bookmark, ReplicaRefusal, Replication};
use ashlar_types::{
    BucketId, BucketName, BucketSetting, Generation, KEY_BYTES_MAX, SettingKind, Versioning, decode,
};

impl Handler<'_> {
    fn replication(&self) -> Option<&Replication> {
        match self.setting(SettingKind::Replication)? {
            BucketSetting::Replication(setting) => Some(setting),
            _ => None,
        }
    }

    /// Authorises the rules that are new.
    pub(crate) fn checked_replication(
        &self,
        mut setting: Box<Replication>,
    ) -> S3Result<BucketSetting> {
        let stored = self.replication().map_or(&[][..], |stored| &stored.rules);
        for rule in setting.rules.iter().filter(|rule| !stored.contains(rule)) {
            authorize_rule(self.caller, self.state()?, rule, &self.origin, &self.config.region)?;
        }
        setting.destinations.iter_mut().for_each(|one| one.is_by_root = self.caller.is_root());
        Ok(BucketSetting::Replication(setting))
    }

    /// The bucket that the request names as its sender, which must have been linked.
    pub(super) fn linked_source(&self) -> S3Result<BucketId> {
        let id = self.request.number("source")?.map(BucketId);
        let mut sources = self.replication().into_iter().flat_map(|setting| &setting.sources);
        let is_linked =
            sources.any(|it| Some(it.bucket) == id && it.is_site() == self.caller.is_other_site());
        id.filter(|_| is_linked && !self.caller.is_anonymous()).ok_or_else(|| {
            S3Error::new(Code::InvalidBucketState, ReplicaRefusal::NotLinked.to_string())
        })
    }

    /// Whether the bucket also replicates to this source.
    pub(super) fn replicates_back(&self, source: BucketId) -> bool {
        let mut destinations = self.replication().into_iter().flat_map(|it| &it.destinations);
        destinations.any(|it| it.remote == Some(source))
    }

    pub(crate) async fn link_source(&self, body: Upload) -> S3Result<Answer> {
        let refused = |message: &str| Err(S3Error::new(Code::InvalidBucketState, message));
        let offer = decode::<Offer>(&body.xml(self.storage).await?.0).ok();
        let offer = offer.filter(|offer| BucketName::parse(&offer.source.name).is_ok());
        let offer =
            offer.ok_or_else(|| S3Error::new(Code::InvalidRequest, "the offer is malformed"))?;
        let row = done(self.storage.bucket(self.bucket()?).await)?.row;
        if offer.source.bucket == row.bucket {
            return refused("a bucket cannot replicate to itself");
        }
        if offer.is_versioned != (row.versioning != Versioning::Off) {
            return refused("versioning must be enabled on both buckets or on neither");
        }
        if offer.has_lock && !self.has_object_lock() {
            return refused("the source has object lock, so the destination needs it too");
        }
        done(self.storage.accept_source(self.bucket()?, offer.source, offer.site).await)?;
        Ok(Response::Bucket(row.bucket).into_answer())
    }

    pub(crate) async fn list_replicas(&self) -> S3Result<Answer> {
        let query = &self.request.query;
        let is_for_site = query.has(SITE_PARAMETER) && self.caller.is_other_site();
        let Some(from) = query.get("from") else {
            if is_for_site {
                return Ok(Response::SiteVersions(Vec::new(), None).into_answer());
            }
            return Ok(Response::Bucket(self.state()?.bucket.row.bucket).into_answer());
        };
        self.linked_source()?;
        // A policy may allow the listing because of these, so they must not be ignored.
        let is_narrowed = ["prefix", "delimiter", "max-keys"].iter().any(|name| query.has(name));
        let key =
            hex::decode(from).ok().filter(|key| key.len() <= 2 * KEY_BYTES_MAX && !is_narrowed);
        let key =
            key.ok_or_else(|| S3Error::new(Code::InvalidArgument, "the query is not valid"))?;
        let from = Bookmark { key, older_than: self.request.number("older-than")?.map(Generation) };
        let (page, next) = done(self.storage.list_replicas(self.bucket()?, from).await)?;
        if is_for_site {
            let page = page
                .into_iter()
                .map(|(key, it)| (Fingerprint::of(key, &it), SiteFingerprint::of(&it)));
            return Ok(Response::SiteVersions(page.collect(), next).into_answer());
        }
        let page = page.into_iter().map(|(key, version)| Fingerprint::of(key, &version));
        Ok(Response::Versions(page.collect(), next).into_answer())
    }
}
