//! The contents of all buckets and their snapshots, as an S3 client reads them.
//!
//! Every version is compared by its listing entry, its position, and its tags, locks and encryption. Only a sample of each large
//! bucket is downloaded, because a run compares several times.

use super::BUCKET;
use super::admin::{Admin, Gateway, retry, unless_status};
use anyhow::{Context as _, Result, bail};
use ashlar::identity::RootKey;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::history::GET_HISTORY;
use ashlar_flow::remote::Remote;
use ashlar_flow::source::{Entry, ListQuery, Read, Source as _};
use ashlar_outbound::{AddressGuard, Outbound};
use ashlar_s3::AccessRules;
use ashlar_sign::Credentials;
use ashlar_types::replication::Bookmark;
use ashlar_types::{Bucket, INLINE_BYTES_MAX};
use futures::TryStreamExt as _;
use md5::{Digest as _, Md5};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The sample of one bucket: objects with shards, and inline ones.
const SHARDED_READS_MAX: usize = 24;
const INLINE_READS_MAX: usize = 4;
const PAGE_ENTRIES: u32 = 1000;

/// A bucket, a key, and a version or position. The bucket's own row has an empty key.
type Name = (String, String, String);

#[derive(Clone, Default)]
pub(super) struct Contents {
    rows: BTreeMap<Name, String>,
    digests: BTreeMap<Name, [u8; 16]>,
    /// The keys that may differ at the next comparison. `None` stands for all keys of a bucket.
    changed: BTreeSet<(String, Option<String>)>,
}

impl Contents {
    pub(super) async fn read(admin: &Admin, root: &RootKey) -> Result<Self> {
        let mut all = Self::default();
        for bucket in buckets(admin).await?.into_iter().filter(|it| it.name.as_str() != BUCKET) {
            let name = bucket.name.to_string();
            all.extend(retry(|| admin.ask(|it| attributes(it, bucket.clone()))).await?);
            all.extend(Self::of_bucket(admin, root, &name).await?);
            let history = retry(|| async {
                unless_status(
                    404,
                    admin.call(GET_HISTORY, SelectBucket { bucket: name.clone() }).await,
                )
            });
            let snapshots = history.await?.unwrap_or_default().snapshots;
            for snapshot in snapshots.into_iter().filter_map(|it| it.s3_bucket) {
                all.extend(Self::of_bucket(admin, root, &snapshot).await?);
            }
        }
        Ok(all)
    }

    /// The versions of one bucket, without their attributes.
    pub(super) async fn of_bucket(admin: &Admin, root: &RootKey, bucket: &str) -> Result<Self> {
        let read = retry(|| {
            admin.ask(|it| {
                let (remote, bucket) = (connect(admin, it, root.clone()), bucket.to_owned());
                async move { versions(&remote?, &bucket).await }
            })
        });
        read.await.with_context(|| format!("cannot read the bucket {bucket}"))
    }

    pub(super) fn allow_change(&mut self, bucket: &str, key: Option<&str>) {
        self.changed.insert((bucket.to_owned(), key.map(str::to_owned)));
    }

    /// Fails if `now` differs by more than the allowed changes, and otherwise adopts it.
    pub(super) fn update(&mut self, now: Self) -> Result<()> {
        self.compare(&now, self.rows.keys().chain(now.rows.keys()))?;
        *self = now;
        Ok(())
    }

    /// Fails unless `now` still has every version.
    pub(super) fn check_kept_in(&self, now: &Self) -> Result<()> {
        self.compare(now, self.rows.keys())
    }

    fn compare<'a>(&self, now: &Self, names: impl Iterator<Item = &'a Name>) -> Result<()> {
        for name in names {
            let (old, new) = (self.rows.get(name), now.rows.get(name));
            let is_allowed = || {
                let keys = [None, Some(name.1.clone())];
                keys.into_iter().any(|key| self.changed.contains(&(name.0.clone(), key)))
            };
            let digests = self.digests.get(name).zip(now.digests.get(name));
            if old != new && !is_allowed() {
                bail!("{name:?} is {new:?} instead of {old:?}");
            }
            if old == new && digests.is_some_and(|(old, new)| old != new) {
                bail!("{name:?} has other bytes");
            }
        }
        Ok(())
    }

    fn extend(&mut self, other: Self) {
        self.rows.extend(other.rows);
        self.digests.extend(other.digests);
    }
}

pub(super) async fn buckets(admin: &Admin) -> Result<Vec<Bucket>> {
    retry(|| admin.ask(|it| async move { Ok(it.backend.buckets().await?) })).await
}

/// The client runs on the gateway's machine, so that a wrong clock does not invalidate its signatures.
fn connect(admin: &Admin, gateway: Gateway, root: RootKey) -> Result<Remote> {
    let address = admin.world.addresses()[gateway.index];
    let allowed = Vec::from_iter(AccessRules::parse_proxy(&format!("{address}/32")));
    let outbound = Outbound::new(gateway.host, AddressGuard::new(allowed, Vec::new()));
    let RootKey { access_key, secret_key } = root;
    let credentials = Credentials { access_key, secret_key, region: "us-east-1".to_owned() };
    Ok(Remote::new(Arc::new(outbound), &format!("http://{address}:9000"), credentials)?)
}

async fn attributes(gateway: Gateway, bucket: Bucket) -> Result<Contents> {
    let (mut contents, name) = (Contents::default(), bucket.name.to_string());
    let (_, settings) = gateway.client.bucket_settings_at(&bucket).await?;
    let kinds = Vec::from_iter(settings.iter().map(|setting| setting.kind()));
    let row = format!("{:?} {kinds:?}", bucket.row.versioning);
    contents.rows.insert((name.clone(), String::new(), String::new()), row);
    let mut next = Some(Bookmark::default());
    while let Some(from) = next {
        let (page, rest) = gateway.client.replica_versions(bucket.row.bucket, from).await?;
        for (key, version) in page {
            let name = (name.clone(), String::from_utf8(key)?, format!("{:?}", version.position));
            contents.rows.insert(name, format!("{:?}", version.attributes));
        }
        next = rest;
    }
    Ok(contents)
}

async fn versions(remote: &Remote, bucket: &str) -> Result<Contents> {
    let (mut contents, mut entries) = (Contents::default(), list(remote, bucket).await?);
    // The sample stays nearly the same when a few versions come or go.
    entries.sort_by(|one, other| one.etag.cmp(&other.etag));
    let mut reads_left = [INLINE_READS_MAX, SHARDED_READS_MAX];
    for Entry { key, version, is_marker, modified_ms, etag, size, .. } in entries {
        let name = (bucket.to_owned(), key, version);
        let left = &mut reads_left[usize::from(size > INLINE_BYTES_MAX as u64)];
        if !is_marker && *left > 0 {
            *left -= 1;
            let digest = digest(remote, &name).await.with_context(|| format!("{name:?}"))?;
            contents.digests.insert(name.clone(), digest);
        }
        contents.rows.insert(name, format!("{size} bytes, ETag {etag}, modified at {modified_ms}"));
    }
    Ok(contents)
}

async fn list(remote: &Remote, bucket: &str) -> Result<Vec<Entry>> {
    let (mut entries, mut next) = (Vec::new(), None);
    loop {
        let mut query = ListQuery::default();
        (query.bucket, query.limit, query.resume) = (bucket, PAGE_ENTRIES, next.as_ref());
        let page = remote.list_versions(query).await?;
        entries.extend(page.entries);
        next = page.next;
        if next.is_none() {
            return Ok(entries);
        }
    }
}

async fn digest(remote: &Remote, (bucket, key, version): &Name) -> Result<[u8; 16]> {
    let mut read = Read::default();
    (read.bucket, read.key, read.version) = (bucket.as_str(), key.as_str(), Some(version.as_str()));
    let (mut body, mut digest) = (remote.get(read).await?.1, Md5::new());
    while let Some(piece) = body.try_next().await? {
        digest.update(piece);
    }
    Ok(digest.finalize().into())
}
