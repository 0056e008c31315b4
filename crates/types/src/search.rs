//! A listing that the range filters. See `docs/internals/search.md`.

mod pattern;

pub use pattern::{Pattern, PatternError};

use crate::{Attributes, BucketId, Epoch, Summary};
use serde::{Deserialize, Serialize};

/// The most objects that one [`SearchQuery`] examines.
pub const QUERY_ROWS_MAX: u32 = 10_000;

/// The conditions that an object must all meet. The default matches every object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Filter {
    /// For the part of the key after its last slash.
    pub name: Option<Pattern>,
    /// For the whole key.
    pub path: Option<Pattern>,
    /// The smallest size.
    pub size_min: Option<u64>,
    /// The largest size.
    pub size_max: Option<u64>,
    /// Modified at or after this time.
    pub from_ms: Option<u64>,
    /// Modified before this time.
    pub before_ms: Option<u64>,
    /// For the content type, without its parameters.
    pub content_type: Option<Pattern>,
    /// User metadata that must exist, by its lower-case name.
    pub metadata: Vec<(String, Pattern)>,
    /// Tags that must exist.
    pub tags: Vec<(String, Pattern)>,
}

impl Filter {
    /// Checks the conditions on the key.
    pub fn matches_key(&self, key: &str) -> bool {
        // A folder's marker ends with a slash.
        let name = || key.strip_suffix('/').unwrap_or(key).rsplit('/').next().unwrap_or(key);
        self.name.as_ref().is_none_or(|pattern| pattern.matches(name()))
            && self.path.as_ref().is_none_or(|pattern| pattern.matches(key))
    }

    /// Checks the conditions on size and time.
    pub fn matches_summary(&self, size: u64, modified_ms: u64) -> bool {
        self.size_min.is_none_or(|least| size >= least)
            && self.size_max.is_none_or(|most| size <= most)
            && self.from_ms.is_none_or(|from_ms| modified_ms >= from_ms)
            && self.before_ms.is_none_or(|before_ms| modified_ms < before_ms)
    }

    /// Checks the conditions on the description and the tags. An object whose description is hidden meets none on that.
    pub fn matches_details(
        &self,
        description: Option<&crate::Description>,
        tags: Option<&crate::Tags>,
    ) -> bool {
        let has_type = |pattern: &Pattern| {
            description.is_some_and(|description| {
                let full = description.content_type();
                pattern.matches(full.split(';').next().unwrap_or(full).trim())
            })
        };
        let has_metadata = |(name, pattern): &(String, Pattern)| {
            let mut all = description.into_iter().flat_map(|description| &description.metadata);
            all.any(|(own, value)| own == name && pattern.matches(value))
        };
        let has_tag = |(name, pattern): &(String, Pattern)| {
            tags.and_then(|tags| tags.get(name)).is_some_and(|value| pattern.matches(value))
        };
        self.content_type.as_ref().is_none_or(has_type)
            && self.metadata.iter().all(has_metadata)
            && self.tags.iter().all(has_tag)
    }

    /// Only the conditions on what an ordinary listing shows.
    #[must_use]
    pub fn without_details(&self) -> Self {
        Self { content_type: None, metadata: Vec::new(), tags: Vec::new(), ..self.clone() }
    }
}

/// Examines the next current objects of one range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SearchQuery {
    /// The bucket.
    pub bucket: BucketId,
    /// Its configuration epoch as the caller knows it.
    pub bucket_epoch: Epoch,
    /// Only keys that start with this.
    pub prefix: Vec<u8>,
    /// The least key to examine.
    pub from: Vec<u8>,
    /// The most objects to examine, up to [`QUERY_ROWS_MAX`].
    pub rows_max: u32,
    /// The most objects to return, up to [`crate::PAGE_ENTRIES_MAX`].
    pub matches_max: u32,
    /// The conditions.
    pub filter: Filter,
}

impl SearchQuery {
    /// The first query for a prefix, with the highest limits.
    pub fn new(bucket: &crate::Bucket, prefix: &[u8], filter: Filter) -> Self {
        Self {
            bucket: bucket.row.bucket,
            bucket_epoch: bucket.row.epoch,
            prefix: prefix.to_vec(),
            from: prefix.to_vec(),
            rows_max: QUERY_ROWS_MAX,
            matches_max: crate::PAGE_ENTRIES_MAX,
            filter,
        }
    }
}

/// The answer to a [`SearchQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SearchPage {
    /// The matches in the order of their keys, with all attributes and the description.
    pub matches: Vec<(String, Summary, Attributes)>,
    /// The number of objects that were examined.
    pub examined: u32,
    /// The key of the last one.
    pub last_key: Option<String>,
    /// [`SearchQuery::from`] of the next query; `None` at the end of the prefix.
    pub next: Option<Vec<u8>>,
}
