//! The names of events in S3 and in MinIO.

use ashlar_types::notification::{EventType, EventTypes};

/// MinIO's name, if it has the event, follows S3's.
const NAMES: &[(EventType, &str, Option<&str>)] = &[
    (EventType::Put, "s3:ObjectCreated:Put", Some("s3:ObjectCreated:Put")),
    (EventType::Post, "s3:ObjectCreated:Post", Some("s3:ObjectCreated:Post")),
    (EventType::Copy, "s3:ObjectCreated:Copy", Some("s3:ObjectCreated:Copy")),
    (
        EventType::Complete,
        "s3:ObjectCreated:CompleteMultipartUpload",
        Some("s3:ObjectCreated:CompleteMultipartUpload"),
    ),
    (EventType::Delete, "s3:ObjectRemoved:Delete", Some("s3:ObjectRemoved:Delete")),
    (
        EventType::DeleteMarker,
        "s3:ObjectRemoved:DeleteMarkerCreated",
        Some("s3:ObjectRemoved:DeleteMarkerCreated"),
    ),
    (EventType::Expiration, "s3:LifecycleExpiration:Delete", Some("s3:ObjectRemoved:Delete")),
    (
        EventType::ExpirationMarker,
        "s3:LifecycleExpiration:DeleteMarkerCreated",
        Some("s3:ObjectRemoved:DeleteMarkerCreated"),
    ),
    (EventType::Transition, "s3:LifecycleTransition", Some("s3:ObjectTransition:Complete")),
    (EventType::PutTags, "s3:ObjectTagging:Put", Some("s3:ObjectCreated:PutTagging")),
    (EventType::DeleteTags, "s3:ObjectTagging:Delete", Some("s3:ObjectCreated:DeleteTagging")),
    (EventType::Acl, "s3:ObjectAcl:Put", None),
    (EventType::Retention, "s3:ObjectRetention:Put", Some("s3:ObjectCreated:PutRetention")),
    (EventType::LegalHold, "s3:ObjectLegalHold:Put", Some("s3:ObjectCreated:PutLegalHold")),
];
const OTHER: &str = "s3:ObjectAttribute:Put";
/// Reads are not recorded.
pub(crate) const ACCESSED: &str = "s3:ObjectAccessed:";
/// Clients ask for these by default or together with others. They are accepted, and never occur.
const SILENT: &[&str] = &[
    "s3:BucketCreated",
    "s3:BucketRemoved",
    "s3:IntelligentTiering",
    ACCESSED,
    "s3:ObjectRestore:",
    "s3:ObjectTransition:",
    "s3:ReducedRedundancyLostObject",
    "s3:Replication:",
    "s3:Scanner:",
];

/// The name in the change feed and in S3's messages, which lacks the prefix `s3:`.
pub(crate) fn of_s3(kind: EventType) -> &'static str {
    let name = NAMES.iter().find(|row| row.0 == kind).map_or(OTHER, |row| row.1);
    name.trim_start_matches("s3:")
}

/// MinIO's name, or S3's for an event that MinIO lacks.
pub(crate) fn of_minio(kind: EventType) -> &'static str {
    NAMES.iter().find(|row| row.0 == kind).map_or(OTHER, |row| row.2.unwrap_or(row.1))
}

/// The events whose names in S3 or in MinIO match a name that may end with `*`.
fn matching(pattern: &str, is_minio: bool) -> Vec<EventType> {
    let matches = |name: &str| {
        pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start))
    };
    let rows = NAMES
        .iter()
        .filter(|row| if is_minio { row.2.is_some_and(matches) } else { matches(row.1) });
    rows.map(|row| row.0).collect()
}

/// The events that `patterns` select, or a message about an unknown one. A name of the other store is understood too.
pub(crate) fn select<'a>(
    patterns: impl IntoIterator<Item = &'a str>,
    is_minio: bool,
) -> Result<EventTypes, String> {
    let mut selected = Vec::new();
    for pattern in patterns {
        let own = matching(pattern, is_minio);
        let found = if own.is_empty() { matching(pattern, !is_minio) } else { own };
        if found.is_empty() && !SILENT.iter().any(|family| pattern.starts_with(family)) {
            return Err(format!(
                "unknown event {pattern:?}; use a name such as s3:ObjectCreated:*"
            ));
        }
        selected.extend(found);
    }
    Ok(selected.into_iter().collect())
}
