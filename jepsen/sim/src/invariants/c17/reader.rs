//! Lists and reads a snapshot with signed requests to a gateway's S3 port, on the simulated network.

use super::model::{MARKER, Values, version_name};
use super::writer::value_of;
use super::{BUCKET, PURGED_KEY};
use crate::machines::Process;
use crate::s3_port::root_credentials;
use crate::world::{World, within};
use ashlar_flow::remote::Remote;
use ashlar_flow::source::{Entry, ListQuery, Read, Source as _, SourceError};
use ashlar_outbound::{AddressGuard, Outbound};
use ashlar_s3::AccessRules;
use futures::TryStreamExt as _;
use futures::future::try_join_all;
use md5::{Digest as _, Md5};
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(25);
/// Small, so that pages end inside ranges and inside the versions of a key.
const PAGE_ENTRIES: u32 = 11;
const SAMPLED_VERSIONS: usize = 40;
const READS_AT_ONCE: usize = 8;

/// Everything that a snapshot shows, except for [`PURGED_KEY`].
pub(super) struct Contents {
    objects: Vec<Entry>,
    versions: Vec<Entry>,
    pub(super) values: Values,
    pub(super) has_purged_key: bool,
}

/// Why a snapshot was not read.
#[derive(Debug)]
pub(super) enum ReadError {
    /// A fault can explain it.
    Failed(String),
    /// The responses contradict each other or the writes.
    Wrong(String),
}

impl From<SourceError> for ReadError {
    fn from(error: SourceError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Contents {
    /// Describes the first difference from an earlier read.
    pub(super) fn difference(&self, earlier: &Self) -> Option<String> {
        let entries = |it: &Self| [&it.objects[..], &it.versions[..]].concat();
        let (now, then) = (entries(self), entries(earlier));
        let at = (0..now.len().max(then.len())).find(|&at| now.get(at) != then.get(at));
        match at {
            Some(at) => Some(format!("it lists {:?} instead of {:?}", now.get(at), then.get(at))),
            None => (self.values != earlier.values).then(|| "an object has other bytes".to_owned()),
        }
    }
}

pub(super) async fn read(world: &World, gateway: usize, name: &str) -> Result<Contents, ReadError> {
    let bucket = format!("{BUCKET}--at--{name}");
    through(world, gateway, |remote| async move { read_all(&remote, &bucket).await }).await
}

/// All versions of any bucket, with the MD5 digests of evenly spaced ones.
pub(super) async fn sample(
    world: &World,
    bucket: String,
) -> Result<Vec<(Entry, Option<[u8; 16]>)>, ReadError> {
    through(world, 0, |remote| async move {
        let mut versions: Vec<_> =
            list(&remote, &bucket, true).await?.into_iter().map(|it| (it, None)).collect();
        let step = 1 + versions.len() / SAMPLED_VERSIONS;
        for (entry, digest) in versions.iter_mut().step_by(step) {
            if !entry.is_marker {
                *digest = Some(Md5::digest(content(&remote, &bucket, entry).await?).into());
            }
        }
        Ok(versions)
    })
    .await
}

/// The client runs on the gateway's machine, so that a wrong clock does not invalidate its signatures.
async fn through<T, F>(
    world: &World,
    gateway: usize,
    requests: impl FnOnce(Remote) -> F,
) -> Result<T, ReadError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ReadError>> + Send + 'static,
{
    let no_answer = || ReadError::Failed(format!("node-{} does not answer", gateway + 1));
    let Process { host, life, .. } = world.process(gateway).ok_or_else(no_answer)?;
    let address = world.addresses()[gateway];
    let allowed = AccessRules::parse_proxy(&format!("{address}/32"));
    let outbound = Outbound::new(host, AddressGuard::new(Vec::from_iter(allowed), Vec::new()));
    let remote =
        Remote::new(Arc::new(outbound), &format!("http://{address}:9000"), root_credentials())?;
    let reading = life.spawn(requests(remote));
    within(TIMEOUT, reading).await.ok_or_else(no_answer)?
}

async fn read_all(remote: &Remote, bucket: &str) -> Result<Contents, ReadError> {
    let (mut objects, mut versions) =
        (list(remote, bucket, false).await?, list(remote, bucket, true).await?);
    let has_purged_key = objects.iter().chain(&versions).any(|it| it.key == PURGED_KEY);
    for entries in [&mut objects, &mut versions] {
        entries.retain(|it| it.key != PURGED_KEY);
    }
    let current = versions.iter().filter(|it| it.is_latest && !it.is_marker);
    if !current.map(|it| (&it.key, &it.etag)).eq(objects.iter().map(|it| (&it.key, &it.etag))) {
        return Err(ReadError::Wrong(format!(
            "it lists {objects:?}, but as versions {versions:?}"
        )));
    }
    let mut values = Values::new();
    for entries in versions.chunks(READS_AT_ONCE) {
        let found = try_join_all(entries.iter().map(|entry| get(remote, bucket, entry))).await?;
        for (entry, value) in entries.iter().zip(found) {
            values.insert(version_name(&entry.key, &entry.version), value);
            if entry.is_latest && !entry.is_marker {
                values.insert(entry.key.clone(), value);
            }
        }
    }
    Ok(Contents { objects, versions, values, has_purged_key })
}

async fn list(remote: &Remote, bucket: &str, all_versions: bool) -> Result<Vec<Entry>, ReadError> {
    let (mut entries, mut next) = (Vec::new(), None);
    loop {
        let mut query = ListQuery::default();
        (query.bucket, query.limit, query.resume) = (bucket, PAGE_ENTRIES, next.as_ref());
        let page =
            if all_versions { remote.list_versions(query) } else { remote.list_objects(query) };
        let page = page.await?;
        entries.extend(page.entries);
        next = page.next;
        if next.is_none() {
            return Ok(entries);
        }
    }
}

async fn get(remote: &Remote, bucket: &str, entry: &Entry) -> Result<u64, ReadError> {
    if entry.is_marker {
        return Ok(MARKER);
    }
    let bytes = content(remote, bucket, entry).await?;
    let value = value_of(&bytes).filter(|_| bytes.len() as u64 == entry.size);
    value.ok_or_else(|| ReadError::Wrong(format!("{entry:?} has the bytes of no write")))
}

async fn content(remote: &Remote, bucket: &str, entry: &Entry) -> Result<Vec<u8>, ReadError> {
    let mut read = Read::default();
    (read.bucket, read.key, read.if_match) = (bucket, &entry.key, Some(&*entry.etag));
    read.version = (!entry.is_latest).then_some(&entry.version);
    let (_, body) = remote.get(read).await.map_err(|error| match error {
        SourceError::NotFound | SourceError::DeleteMarker | SourceError::Changed => {
            ReadError::Wrong(format!("it lists {entry:?}, but {error}"))
        }
        _ => ReadError::Failed(format!("{}: {error}", entry.key)),
    })?;
    Ok(body.try_collect::<Vec<_>>().await?.concat())
}
