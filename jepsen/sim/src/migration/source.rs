//! A source in memory, with injected faults and a gate that holds a transfer.

use ashlar_flow::source::{
    Body, Entry, ListQuery, Listing, Marker, NULL_VERSION, Read, Source, SourceError,
};
use ashlar_types::lock::Retention;
use ashlar_types::{Etag, Tags, common_prefix};
use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::HeaderMap;
use md5::{Digest as _, Md5};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::Notify;

/// Small, so that histories and listings span pages.
const PAGE_ENTRIES: usize = 5;

#[derive(Clone, Default)]
pub(super) struct Version {
    pub(super) entry: Entry,
    pub(super) parts: Vec<Bytes>,
    pub(super) tags: Tags,
    pub(super) retention: Option<Retention>,
    pub(super) is_unlisted: bool,
    /// The answer to GET and HEAD.
    pub(super) error: Option<SourceError>,
}

/// The handling of a GET.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fault {
    /// It notifies `held`, and waits for `released`.
    Hold,
    Truncate,
    Flip(usize),
}

#[derive(Default)]
pub(super) struct State {
    /// Oldest first.
    pub(super) keys: BTreeMap<String, Vec<Version>>,
    pub(super) is_versioned: bool,
    pub(super) denies_locks: bool,
    /// One for each of the next GETs.
    pub(super) faults: VecDeque<Fault>,
    pub(super) gets: usize,
    pub(super) now_ms: u64,
}

impl State {
    /// Adds a version, or a delete marker if there are no parts.
    pub(super) fn put(&mut self, key: &str, parts: &[&str]) -> &mut Version {
        self.now_ms += 1;
        let mut entry = Entry::default();
        (entry.key, entry.modified_ms, entry.is_marker) =
            (key.into(), self.now_ms, parts.is_empty());
        entry.version = if self.is_versioned {
            format!("version-{:08}", self.now_ms)
        } else {
            NULL_VERSION.into()
        };
        entry.size = parts.concat().len() as u64;
        let etag = match parts {
            [whole] => Etag { md5: Md5::digest(whole).into(), parts: 0 },
            _ => {
                let digests: Vec<u8> = parts.iter().flat_map(Md5::digest).collect();
                Etag { md5: Md5::digest(digests).into(), parts: parts.len().try_into().unwrap() }
            }
        };
        entry.etag = etag.to_string();
        let versions = self.keys.entry(key.into()).or_default();
        versions.retain(|old| old.entry.version != entry.version);
        let parts = parts.iter().map(|part| Bytes::copy_from_slice(part.as_bytes())).collect();
        versions.push(Version { entry, parts, ..Version::default() });
        self.current(key)
    }

    pub(super) fn current(&mut self, key: &str) -> &mut Version {
        self.keys.get_mut(key).unwrap().last_mut().unwrap()
    }

    /// Like MinIO, it ignores a leading slash.
    fn find(&self, read: Read<'_>) -> Result<&Version, SourceError> {
        let mut versions = self.keys.get(read.key.trim_start_matches('/')).into_iter().flatten();
        match versions.rfind(|it| read.version.is_none_or(|id| id == it.entry.version)) {
            None => Err(SourceError::NotFound),
            Some(it) if it.entry.is_marker => Err(SourceError::DeleteMarker),
            Some(it) if read.if_match.is_some_and(|etag| etag != it.entry.etag) => {
                Err(SourceError::Changed)
            }
            Some(it) => Ok(it),
        }
    }

    fn respond(&self, read: Read<'_>) -> Result<(HeaderMap, Vec<u8>), SourceError> {
        let Version { entry, parts, error, tags, .. } = self.find(read)?;
        error.clone().map_or(Ok(()), Err)?;
        let offset = |count: u16| parts[..count.into()].iter().map(Bytes::len).sum();
        let (from, to): (usize, usize) = match (read.part, read.range) {
            (Some(number), _) => (offset(number - 1), offset(number)),
            (_, Some((first, last))) => (first.try_into().unwrap(), (last + 1).try_into().unwrap()),
            _ => (0, entry.size.try_into().unwrap()),
        };
        let headers = [
            ("etag", entry.etag.clone()),
            ("x-amz-version-id", entry.version.clone()),
            ("x-amz-tagging-count", tags.len().to_string()),
            ("content-length", (to - from).to_string()),
            ("content-range", format!("bytes {from}-{}/{}", to - 1, entry.size)),
        ];
        let headers = headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        Ok((HeaderMap::from_iter(headers), parts.concat()[from..to].to_vec()))
    }

    fn list(&self, query: ListQuery<'_>, all_versions: bool) -> Listing {
        let mut rows = Vec::new();
        for (key, versions) in self.keys.iter().filter(|(key, _)| key.starts_with(query.prefix)) {
            let delimiter = query.delimiter.map(str::as_bytes);
            let prefix = common_prefix(key.as_bytes(), query.prefix.as_bytes(), delimiter);
            for (age, version) in versions.iter().rev().enumerate() {
                let mut entry = version.entry.clone();
                entry.is_latest = age == 0;
                if !all_versions {
                    entry.version = NULL_VERSION.into();
                }
                if !version.is_unlisted && (all_versions || (entry.is_latest && !entry.is_marker)) {
                    rows.push(
                        prefix.map_or((key.as_str(), Some(entry)), |it| (&key[..it.len()], None)),
                    );
                }
            }
        }
        rows.dedup();
        rows.retain(|(name, _)| *name > query.after);
        let start = query.resume.map_or(0, |marker| marker.key.parse().unwrap());
        let end = start + PAGE_ENTRIES.min(query.limit as usize);
        let (mut listing, mut next) = (Listing::default(), Marker::default());
        next.key = end.to_string();
        listing.next = (end < rows.len()).then_some(next);
        for (name, entry) in rows.into_iter().take(end).skip(start) {
            match entry {
                Some(entry) => listing.entries.push(entry),
                None => listing.prefixes.push(name.into()),
            }
        }
        listing
    }
}

#[derive(Default)]
pub(super) struct MemorySource {
    state: Mutex<State>,
    pub(super) held: Notify,
    pub(super) released: Notify,
}

impl MemorySource {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[async_trait]
impl Source for MemorySource {
    async fn list_versions(&self, list: ListQuery<'_>) -> Result<Listing, SourceError> {
        Ok(self.state().list(list, true))
    }

    async fn list_objects(&self, list: ListQuery<'_>) -> Result<Listing, SourceError> {
        Ok(self.state().list(list, false))
    }

    async fn head(&self, read: Read<'_>) -> Result<HeaderMap, SourceError> {
        Ok(self.state().respond(read)?.0)
    }

    async fn get(&self, read: Read<'_>) -> Result<(HeaderMap, Body), SourceError> {
        let fault = self.state().faults.pop_front();
        if fault == Some(Fault::Hold) {
            self.held.notify_one();
            self.released.notified().await;
        }
        let (headers, mut body) = self.state().respond(read)?;
        self.state().gets += 1;
        match fault {
            Some(Fault::Truncate) => body.truncate(body.len() / 2),
            Some(Fault::Flip(index)) => body[index] ^= 1,
            Some(Fault::Hold) | None => {}
        }
        Ok((headers, stream::iter([Ok(body.into())]).boxed()))
    }

    async fn tags(&self, read: Read<'_>) -> Result<Tags, SourceError> {
        Ok(self.state().find(read)?.tags.clone())
    }

    async fn retention(&self, read: Read<'_>) -> Result<Option<Retention>, SourceError> {
        if self.state().denies_locks {
            return Err(SourceError::Denied("GetObjectRetention".into()));
        }
        Ok(self.state().find(read)?.retention)
    }

    async fn legal_hold(&self, _read: Read<'_>) -> Result<Option<bool>, SourceError> {
        Ok(None)
    }
}
