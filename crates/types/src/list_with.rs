//! Listings that return selected attributes with each entry.

use crate::{
    AttributeKind, Attributes, ListEntry, ListObjects, Page, UploadEntry, UploadId, VersionEntry,
    VersionName,
};
use serde::{Deserialize, Serialize};

/// See [`crate::RangeQuery::ListWith`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListWith {
    /// The keys to list.
    pub keys: ListObjects,
    /// What to list for each key.
    pub rows: ListedRows,
    /// The attributes to return.
    pub kinds: Vec<AttributeKind>,
}

/// What a listing returns, and where it resumes within the key [`ListObjects::after`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListedRows {
    /// Current objects.
    Objects,
    /// Versions and delete markers.
    Versions(Option<VersionName>),
    /// Open uploads.
    Uploads(Option<UploadId>),
}

/// A page with attributes. Common prefixes have none, and delete markers at most a foreign id.
pub type PageWith<T> = Page<(T, Attributes)>;

/// The answer to [`ListWith`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListedPage {
    /// Current objects.
    Objects(PageWith<ListEntry>),
    /// Versions and delete markers.
    Versions(PageWith<VersionEntry>),
    /// Open uploads.
    Uploads(PageWith<UploadEntry>),
}

impl ListedPage {
    /// The number of entries.
    pub fn entry_count(&self) -> usize {
        match self {
            Self::Objects(page) => page.entries.len(),
            Self::Versions(page) => page.entries.len(),
            Self::Uploads(page) => page.entries.len(),
        }
    }
}

impl<T> Page<T> {
    /// Converts each entry.
    pub fn map<U>(self, convert: impl FnMut(T) -> U) -> Page<U> {
        Page { entries: self.entries.into_iter().map(convert).collect(), more: self.more }
    }

    /// Pairs each entry with an empty attribute list.
    pub fn with_empty_attributes(self) -> PageWith<T> {
        self.map(|entry| (entry, Attributes::default()))
    }
}

impl<T> PageWith<T> {
    /// Drops the attributes.
    pub fn without_attributes(self) -> Page<T> {
        self.map(|(entry, _)| entry)
    }
}
