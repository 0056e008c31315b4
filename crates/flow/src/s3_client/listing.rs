//! A page of ListObjectVersions or ListObjectsV2.

/// The id of a version that was written while versioning was off or suspended.
pub const NULL_VERSION: &str = "null";

/// A position in a listing, exactly as the source returned it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Marker {
    /// `NextKeyMarker` or `NextContinuationToken`.
    pub key: String,
    /// `NextVersionIdMarker`.
    pub version: Option<String>,
}

/// A page of a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// Versions and delete markers.
    pub entries: Vec<Entry>,
    /// Common prefixes.
    pub prefixes: Vec<String>,
    /// Set if the page is truncated.
    pub next: Option<Marker>,
}

/// A version or delete marker in a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The version id; [`NULL_VERSION`] if it has none.
    pub version: String,
    /// Whether it is the key's current version.
    pub is_latest: bool,
    /// Whether it is a delete marker.
    pub is_marker: bool,
    /// The modification time, in milliseconds since 1970.
    pub modified_ms: u64,
    /// The entity tag, without quotes; empty for a delete marker.
    pub etag: String,
    /// The length in bytes.
    pub size: u64,
}
