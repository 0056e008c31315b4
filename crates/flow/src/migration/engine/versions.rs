//! Finds the versions that a key has at the source.

use super::context::Context;
use super::error::{EngineError, Result};
use crate::migration::source::{Entry, ListQuery, NULL_VERSION, SourceError};
use ashlar_s3::import::ForeignObject;
use ashlar_types::bug;
use ashlar_types::migration::StoredVersion;
use md5::{Digest as _, Md5};

pub(super) const PAGE_ENTRIES: u32 = 1000;

/// What the source shows of a key.
pub(super) struct SourceVersions {
    /// Ordered from oldest to newest.
    pub(super) entries: Vec<Entry>,
    /// If not, only the current version is known.
    pub(super) is_listed: bool,
}

impl SourceVersions {
    /// Orders the entries of one key in a listing.
    pub(super) fn listed(mut entries: Vec<Entry>) -> Self {
        entries.reverse();
        // Some stores list delete markers separately. Otherwise the order is more exact than the times.
        if entries.chunk_by(|left, right| left.is_marker == right.is_marker).count() == 2 {
            entries.sort_by_key(|entry| entry.modified_ms);
        }
        entries.sort_by_key(|entry| entry.is_latest);
        let mut seen = std::collections::BTreeSet::new();
        entries.retain(|entry| seen.insert(entry.version.clone()));
        Self { entries, is_listed: true }
    }

    /// The value that a settled key's mark stores. It is 0 for an absent key.
    pub(super) fn digest(&self) -> u64 {
        let digest = |Entry { version, etag, size, modified_ms, .. }: &Entry| {
            let md5 = Md5::digest(format!("{version} {etag} {size} {modified_ms}"));
            u64::from_le_bytes(std::array::from_fn(|index| md5[index]))
        };
        self.entries.iter().map(digest).fold(0, u64::wrapping_add)
    }
}

impl Context {
    pub(super) async fn source_versions(&self, key: &str) -> Result<SourceVersions> {
        let entries = self.listed(key).await?;
        if !entries.is_empty() {
            return Ok(SourceVersions::listed(entries));
        }
        Ok(SourceVersions { entries: Vec::from_iter(self.unlisted(key).await?), is_listed: false })
    }

    /// Requests full pages, because SeaweedFS may fill a short one with longer keys.
    async fn listed(&self, key: &str) -> Result<Vec<Entry>> {
        let first = ListQuery { prefix: key, limit: PAGE_ENTRIES, ..ListQuery::default() };
        let (mut entries, mut resume) = (Vec::new(), None);
        loop {
            let page = self.list(ListQuery { resume: resume.as_ref(), ..first }, true).await?;
            let is_past = page.entries.iter().any(|entry| entry.key.as_str() > key);
            entries.extend(page.entries.into_iter().filter(|entry| entry.key == key));
            resume = page.next;
            if is_past || resume.is_none() {
                return Ok(entries);
            }
        }
    }

    async fn is_below_object(&self, key: &str) -> Result<bool> {
        for (end, _) in key.trim_end_matches('/').match_indices('/') {
            if !self.listed(&key[..end]).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The current version of a key that listings omit, as MinIO's omit `a/b` while `a` exists.
    async fn unlisted(&self, key: &str) -> Result<Option<Entry>> {
        if may_be_alias(key) {
            return Ok(None);
        }
        match self.head(self.read(key, None)).await {
            Ok(object) if may_be_path(key, &object) && !self.is_below_object(key).await? => {
                Ok(None)
            }
            Ok(object) => Ok(Some(Entry { is_latest: true, ..entry_of(key, object)? })),
            Err(EngineError::Source(
                SourceError::NotFound | SourceError::DeleteMarker | SourceError::InvalidName,
            )) => Ok(None),
            Err(_) if bug!("source-error-counts-as-absent") => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Asks for a local version that the listing lacks. `None` means that the source answered 404.
    pub(super) async fn confirm(&self, key: &str, local: &StoredVersion) -> Result<Option<Entry>> {
        let version = source_id(local).to_owned();
        match self.head(self.read(key, Some(&version))).await {
            Ok(object) => Ok(Some(Entry { version, ..entry_of(key, object)? })),
            Err(EngineError::Source(SourceError::NotFound)) => Ok(None),
            Err(EngineError::Source(SourceError::DeleteMarker)) => {
                let (key, modified_ms) = (key.to_owned(), local.modified_ms);
                let marker =
                    Entry { key, version, modified_ms, is_marker: true, ..Entry::default() };
                Ok(local.object.is_none().then_some(marker))
            }
            Err(error) => Err(error),
        }
    }
}

/// The id that a local version has at the source.
pub(super) fn source_id(version: &StoredVersion) -> &str {
    version.attributes.foreign_id().map_or(NULL_VERSION, |id| id.as_str())
}

fn entry_of(key: &str, object: ForeignObject) -> Result<Entry> {
    let no_length = || SourceError::Invalid("a response has no Content-Length".to_owned());
    Ok(Entry {
        key: key.to_owned(),
        version: object.version.unwrap_or_else(|| NULL_VERSION.to_owned()),
        modified_ms: object.modified_ms,
        etag: object.etag,
        size: object.length.ok_or_else(no_length)?,
        ..Entry::default()
    })
}

/// Whether a store that treats keys as paths might answer with another key's object.
fn may_be_alias(key: &str) -> bool {
    let mut segments = key.strip_suffix('/').unwrap_or(key).split('/');
    segments.any(str::is_empty)
        || key.split(['/', '\\']).any(|segment| matches!(segment.trim(), "." | ".."))
        || key.ends_with("__XLDIR__")
}

/// SeaweedFS answers for directories as if they were objects, and reads a backslash as a slash.
fn may_be_path(key: &str, object: &ForeignObject) -> bool {
    let has_id = object.version.as_ref().is_some_and(|id| id != NULL_VERSION);
    (object.length == Some(0) && !has_id) || key.ends_with('/') || key.contains('\\')
}
