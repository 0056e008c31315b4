//! Reads and compares the bucket's versions and settings.
//!
//! Content is downloaded through S3. Attributes come from the ranges, because S3 hides ACLs and locks under some settings.

use super::request::Request;
use super::session::Session;
use anyhow::{Context as _, Result, bail, ensure};
use ashlar_client::Client;
use ashlar_s3::history::AT_HEADER;
use ashlar_types::history::{Past, Point};
use ashlar_types::setting_history::{SettingId, SettingValue};
use ashlar_types::{
    Attributes, Bucket, BucketSetting, Generation, KeyPoint, ListVersions, ObjectAnswer, ObjectId,
    ObjectRecord, RangeQuery, SettingKind, Span, VersionEntry, VersionName, Versioning,
};
use futures::future::try_join_all;
use md5::{Digest as _, Md5};
use std::collections::BTreeMap;
use std::fmt::Debug;

pub(super) const OBJECT_LOCK: SettingId = SettingId::Stored(SettingKind::ObjectLock);
/// Small, so that pages end inside the versions of a key.
const PAGE_ENTRIES: u32 = 23;
const READS_AT_ONCE: usize = 8;
/// The cluster writes these itself. The tag order is compared as a part of the lifecycle rules.
const INTERNAL: [SettingKind; 4] = [
    SettingKind::History,
    SettingKind::InventoryRuns,
    SettingKind::QuotaPending,
    SettingKind::LifecycleTagOrder,
];

pub(super) type Versions = BTreeMap<(String, VersionName), Version>;
/// Only those that are set.
pub(super) type Settings = BTreeMap<SettingId, SettingValue>;

#[derive(Clone)]
pub(super) struct State {
    pub(super) versions: Versions,
    pub(super) settings: Settings,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Version {
    entry: VersionEntry,
    /// `None` for a delete marker.
    pub(super) object: Option<Object>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Object {
    record: ObjectRecord,
    attributes: Attributes,
    digest: [u8; 16],
}

/// A past state, and its name in S3 requests.
#[derive(Clone)]
pub(super) struct When {
    pub(super) point: Point,
    pub(super) name: String,
}

pub(super) async fn read_settings(session: &Session) -> Result<Settings> {
    let reading = session.ask(|it, bucket| async move {
        let (_, rows) = it.client.bucket_settings_at(&bucket).await?;
        Ok(settings_of(bucket.row.versioning, &rows))
    });
    reading.await.context("cannot read the settings")
}

/// Reads the present unless `when` is given.
pub(super) async fn read_versions(session: &Session, when: Option<&When>) -> Result<Versions> {
    let point = when.map(|when| when.point);
    let listing = session.ask(move |it, bucket| async move {
        let removals = it.client.history(&bucket).await?.removals;
        let past = point.map(|point| Past::new(point, removals));
        Ok((Box::pin(list(&it.client, &bucket, past)).await?, past))
    });
    let (entries, past) = listing.await.context("cannot list the versions")?;
    let mut versions = Versions::new();
    for chunk in entries.chunks(READS_AT_ONCE) {
        let objects =
            try_join_all(chunk.iter().map(|it| read_object(session, it, when, past))).await?;
        for (entry, object) in chunk.iter().zip(objects) {
            let earlier =
                versions.insert(name_of(entry)?, Version { entry: entry.clone(), object });
            ensure!(earlier.is_none(), "{entry:?} is listed twice");
        }
    }
    Ok(versions)
}

/// Fails at the first difference.
pub(super) fn compare<K: Ord + Debug, V: PartialEq + Debug>(
    found: &BTreeMap<K, V>,
    wanted: &BTreeMap<K, V>,
) -> Result<()> {
    for name in found.keys().chain(wanted.keys()) {
        let (found, wanted) = (found.get(name), wanted.get(name));
        ensure!(found == wanted, "{name:?} is {found:?} instead of {wanted:?}");
    }
    Ok(())
}

/// The current objects, without the fields that identify a version or a write.
pub(super) fn current_objects(versions: &Versions) -> BTreeMap<String, Object> {
    let mut objects = BTreeMap::new();
    for ((key, _), version) in versions {
        if matches!(version.entry, VersionEntry::Object { latest: true, .. })
            && let Some(mut object) = version.object.clone()
        {
            let record = &mut object.record;
            (record.object, record.generation) = (ObjectId(0), Generation(0));
            (record.modified_ms, record.token) = (0, None);
            objects.insert(key.clone(), object);
        }
    }
    objects
}

/// Content that several versions of a key share counts once.
pub(super) fn content_bytes(versions: &Versions) -> u64 {
    let mut sizes = BTreeMap::new();
    for ((key, _), version) in versions {
        if let Some(Object { record, .. }) = &version.object {
            sizes.insert((key, record.object.0), record.size);
        }
    }
    sizes.values().sum()
}

/// It does not use [`SettingId::recorded`], so that a setting without a history is noticed.
fn settings_of(versioning: Versioning, rows: &[BucketSetting]) -> Settings {
    let row = |kind: SettingKind| rows.iter().find(|row| row.kind() == kind).cloned();
    let kinds = rows.iter().map(BucketSetting::kind).filter(|kind| !INTERNAL.contains(kind));
    let ids = kinds.map(SettingId::Stored).chain([SettingId::Versioning]);
    let values = ids.map(|id| (id, SettingValue::of(id, versioning, row)));
    values.filter(|(_, value)| *value != SettingValue::Absent).collect()
}

async fn list(client: &Client, bucket: &Bucket, past: Option<Past>) -> Result<Vec<VersionEntry>> {
    let mut entries: Vec<VersionEntry> = Vec::new();
    loop {
        let (after, after_version) = entries.last().map(name_of).transpose()?.unzip();
        let query = ListVersions {
            bucket: bucket.row.bucket,
            bucket_epoch: bucket.row.epoch,
            prefix: Vec::new(),
            delimiter: None,
            after: after.unwrap_or_default().into_bytes(),
            after_version,
            limit: PAGE_ENTRIES,
        };
        let page = match past {
            Some(past) => client.list_past_versions(query, &[], past).await?.without_attributes(),
            None => client.list_versions(query).await?,
        };
        entries.extend(page.entries);
        if !page.more {
            return Ok(entries);
        }
    }
}

fn name_of(entry: &VersionEntry) -> Result<(String, VersionName)> {
    match entry {
        VersionEntry::Object { key, version, .. } | VersionEntry::Marker { key, version, .. } => {
            Ok((String::from_utf8(key.clone())?, *version))
        }
        VersionEntry::CommonPrefix(_) => bail!("a listing without a delimiter has a common prefix"),
    }
}

async fn read_object(
    session: &Session,
    entry: &VersionEntry,
    when: Option<&When>,
    past: Option<Past>,
) -> Result<Option<Object>> {
    let VersionEntry::Object { latest, .. } = *entry else { return Ok(None) };
    let (key, version) = name_of(entry)?;
    let version = (!latest).then_some(version);
    let mut request = Request::new("GET", &key).version(version).by_root();
    if let Some(when) = when {
        request = request.header(AT_HEADER, &when.name);
    }
    let digest = Md5::digest(session.download(request).await?).into();
    let reading = session.ask(move |it, bucket| async move {
        let at = KeyPoint::new(bucket.row.bucket, key.as_bytes());
        let query = RangeQuery::ObjectSpan {
            at: at.clone(),
            bucket_epoch: bucket.row.epoch,
            is_versioned: !latest,
            version,
            span: Span::All,
        };
        let answer = it.client.query(&at, query.at(at.bucket, past)).await?;
        answer.into_object().context("the answer is not an object")
    });
    let ObjectAnswer { record, attributes, .. } =
        reading.await.with_context(|| format!("cannot read {entry:?}"))?;
    Ok(Some(Object { record: *record, attributes, digest }))
}
