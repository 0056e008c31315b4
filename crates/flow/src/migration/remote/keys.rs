//! Corrects stores that do not treat keys as opaque text.

use super::invalid;
use crate::migration::source::{ListQuery, Listing, Read, Source, SourceError};
use http::HeaderMap;
use http::header::{CONTENT_TYPE, ETAG, SERVER};

const REPLACEMENT: char = char::REPLACEMENT_CHARACTER;

pub(super) fn is_from_minio(headers: &HeaderMap) -> bool {
    headers.get(SERVER).is_some_and(|name| name.as_bytes().starts_with(b"MinIO"))
}

/// Fails if a successful response belongs to another key or to a directory.
///
/// MinIO serves `a` for `/a`, and SeaweedFS also for `b/../a`. Importing the object under the
/// requested key would disclose it to callers who may read only that key.
pub(super) async fn confirm(
    source: &dyn Source,
    read: Read<'_>,
    headers: &HeaderMap,
) -> Result<(), SourceError> {
    let Read { bucket, key, .. } = read;
    let is_ambiguous = if is_from_minio(headers) {
        key.starts_with('/')
    } else {
        key.contains('\\')
            || key.split('/').any(|segment| matches!(segment, "" | "." | ".."))
            || headers.get(ETAG).is_some_and(|etag| etag == r#""""#)
            || headers.get(CONTENT_TYPE).is_some_and(|kind| kind == "httpd/unix-directory")
    };
    if !is_ambiguous {
        return Ok(());
    }
    let query = ListQuery { bucket, prefix: key, limit: 1, ..ListQuery::default() };
    let page = source.list_versions(query).await?;
    match page.entries.first() {
        Some(entry) if entry.key == key => Ok(()),
        None if page.next.is_some() => Err(invalid(format!("cannot confirm that {key:?} exists"))),
        _ => Err(SourceError::NotFound),
    }
}

/// SeaweedFS replaces control characters in listings of versions. Finds the real keys by ListObjectsV2.
pub(super) async fn restore(
    source: &dyn Source,
    query: ListQuery<'_>,
    page: &mut Listing,
) -> Result<(), SourceError> {
    let keys = page.entries.iter_mut().map(|entry| &mut entry.key);
    let marker = page.next.as_mut().map(|marker| &mut marker.key);
    for key in keys.chain(&mut page.prefixes).chain(marker) {
        let Some((intact, _)) = key.split_once(REPLACEMENT) else { continue };
        let prefix = intact.max(query.prefix);
        let found = source
            .list_objects(ListQuery { prefix, after: "", resume: None, limit: 1000, ..query })
            .await?;
        let names = found.entries.into_iter().map(|entry| entry.key).chain(found.prefixes);
        let names: Vec<_> =
            names.filter(|name| name.chars().map(as_listed).eq(key.chars())).collect();
        let [name] = &names[..] else {
            return Err(invalid(format!(
                "the source cannot list the key {key:?} exactly; rename it and delete its versions there"
            )));
        };
        key.clone_from(name);
    }
    Ok(())
}

fn as_listed(letter: char) -> char {
    match letter {
        '\t' | '\n' | '\r' => letter,
        '\0'..' ' | '\u{fffe}' | '\u{ffff}' => REPLACEMENT,
        _ => letter,
    }
}
