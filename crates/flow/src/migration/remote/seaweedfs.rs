//! Corrects the `null` versions in SeaweedFS's version listings.
//!
//! It lists a multipart object with an ETag computed from its chunks, and marks a `null` version as the latest even if a
//! newer version exists. Its object listings and HEAD responses are right.

use super::Remote;
use crate::migration::source::{
    Entry, ListQuery, Listing, NULL_VERSION, Read, Source, SourceError,
};
use http::{HeaderMap, Method};
use std::collections::BTreeSet;

pub(super) fn is_server(headers: &HeaderMap) -> bool {
    text(headers, "server").is_some_and(|server| server.starts_with("SeaweedFS"))
}

pub(super) async fn correct(
    source: &Remote,
    list: ListQuery<'_>,
    page: &mut Listing,
) -> Result<(), SourceError> {
    let is_null = |entry: &Entry| entry.version == NULL_VERSION && !entry.is_marker;
    if !page.entries.iter().any(is_null) {
        return Ok(());
    }
    let after = list.resume.map_or(list.after, |marker| &marker.key);
    let current = source.list_objects(ListQuery { after, resume: None, ..list }).await?.entries;
    let current: BTreeSet<_> = current.iter().map(|entry| (&entry.key, &entry.etag)).collect();
    let versioned: BTreeSet<String> =
        page.entries.iter().filter(|entry| !is_null(entry)).map(|it| it.key.clone()).collect();
    for entry in &mut page.entries {
        if !is_null(entry) {
            continue;
        }
        let read = Read { bucket: list.bucket, key: &entry.key, ..Read::default() };
        if entry.is_latest && (versioned.contains(&entry.key) || entry.key == after) {
            entry.is_latest = head(source, read).await?.is_some_and(|headers| {
                text(&headers, "x-amz-version-id").is_none_or(|id| id == NULL_VERSION)
            });
        }
        if entry.size > 0
            && !current.contains(&(&entry.key, &entry.etag))
            && let Some(headers) =
                head(source, Read { version: Some(NULL_VERSION), ..read }).await?
            && let Some(etag) = text(&headers, "etag")
        {
            entry.etag = etag.trim_matches('"').to_owned();
        }
    }
    Ok(())
}

/// `None` if this one object cannot be read, which its transfer will report.
async fn head(source: &Remote, read: Read<'_>) -> Result<Option<HeaderMap>, SourceError> {
    use SourceError::{DeleteMarker, InvalidName, NotFound, Refused};
    // `Source::head` may confirm the key with another version listing.
    match source.send(source.on_object(read, None).method(Method::HEAD)).await {
        Err(NotFound | DeleteMarker | InvalidName | Refused { status: 400 | 404, .. }) => Ok(None),
        result => result.map(|(headers, _)| Some(headers)),
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
