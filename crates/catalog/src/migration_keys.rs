//! Reads the marks and versions that a migration compares with its source.

use crate::CatalogError;
use crate::key::{self, family};
use crate::merged::Versions;
use crate::row::VersionRow;
use crate::txn::Txn;
use ashlar_types::migration::{KeyPage, KeyState, MigrationAnswer, Mode, StoredVersion};
use ashlar_types::{AttributeKind, Generation, Interval, KeyPoint, decode};
use std::collections::BTreeMap;

/// The most marks, and the most versions, that one page reads.
const PAGE_ROWS: usize = if cfg!(test) { 3 } else { 1000 };
const KINDS: [AttributeKind; 5] = [
    AttributeKind::Tags,
    AttributeKind::StorageClass,
    AttributeKind::Retention,
    AttributeKind::LegalHold,
    AttributeKind::ForeignId,
];

/// Answers [`ashlar_types::migration::MigrationQuery::Keys`].
pub(crate) fn page(
    txn: &Txn<'_>,
    range: &Interval,
    mode: Option<Mode>,
    (from, older_than): (&KeyPoint, Option<Generation>),
    to: Option<&[u8]>,
) -> Result<MigrationAnswer, CatalogError> {
    let bucket = from.bucket;
    let span = |family, next: Option<&[u8]>| {
        let end = next.or(to).map(|end| key::point(family, bucket, end));
        let end = end.or_else(|| key::successor(&key::point(family, bucket, &[])));
        (key::point(family, bucket, &from.key), end)
    };
    let is_before_end =
        |end: &&KeyPoint| end.bucket == bucket && to.is_none_or(|to| *end.key < *to);
    let mut next = range.end.as_ref().filter(is_before_end).map(|end| end.key.clone());

    let mut keys = BTreeMap::new();
    let (start, end) = span(family::MARK, next.as_deref());
    for (row, value) in txn.rows(&start, end.as_deref(), PAGE_ROWS + 1)? {
        let key = key::point_of(&row)?.0.key;
        if keys.len() == PAGE_ROWS {
            next = Some(key);
        } else {
            keys.insert(key.clone(), KeyState { key, mark: decode(&value)?, versions: Vec::new() });
        }
    }

    let [currents, olders] = [family::CURRENT, family::VERSION].map(|of| span(of, next.as_deref()));
    let mut versions = match older_than {
        None => Versions::new(txn, currents, olders),
        Some(generation) => {
            let start = [&key::version(from, generation)[..], &[0]].concat();
            Versions::new(txn, currents, (start, olders.1)).behind(from.clone(), generation)
        }
    };
    let (mut count, mut unfinished) = (0, None);
    while let Some(found) = versions.next()? {
        let (generation, key) = (found.generation(), found.at.key);
        let unmarked = |key: &Vec<u8>| KeyState { key: key.clone(), ..KeyState::default() };
        let state = keys.entry(key).or_insert_with_key(unmarked);
        let is_wanted = state.mark.settled.is_none();
        if is_wanted {
            state.versions.push(stored_version(found.row));
        }
        count += 1;
        if count == PAGE_ROWS {
            let after = [&state.key[..], &[0]].concat();
            keys.retain(|key, _| *key < after);
            next = Some(after).filter(|after| to.is_none_or(|to| **after < *to));
            unfinished = is_wanted.then_some(generation);
            break;
        }
    }
    Ok(MigrationAnswer::Keys(
        KeyPage { mode, keys: keys.into_values().collect(), next },
        unfinished,
    ))
}

fn stored_version(row: VersionRow) -> StoredVersion {
    let name = row.name();
    let (modified_ms, attributes, object) = match row {
        VersionRow::Marker(marker) => (marker.modified_ms, marker.attributes(), None),
        VersionRow::Object(mut row) => {
            (row.modified_ms, std::mem::take(&mut row.attributes), Some(row.summary()))
        }
    };
    StoredVersion { name, modified_ms, object, attributes: attributes.select(&KINDS) }
}
