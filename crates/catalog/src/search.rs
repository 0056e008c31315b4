//! Filters the current objects of a range. A query examines a bounded number of rows, and decodes each only as far as needed.

use crate::CatalogError;
use crate::key;
use crate::list::{PAGE_BYTES_MAX, Walk};
use crate::row::{ObjectRow, size_and_time};
use ashlar_types::search::{Filter, QUERY_ROWS_MAX, SearchPage, SearchQuery};
use ashlar_types::{Attributes, KeyPoint, PAGE_ENTRIES_MAX, Summary, decode};
use std::ops::ControlFlow;

pub(crate) fn page(walk: &Walk<'_>, query: &SearchQuery) -> Result<SearchPage, CatalogError> {
    let rows_max = query.rows_max.clamp(1, QUERY_ROWS_MAX);
    let matches_max = query.matches_max.clamp(1, PAGE_ENTRIES_MAX) as usize;
    let (from, to) = walk.span(key::point(walk.family, query.bucket, &query.from));
    let (mut page, mut bytes, mut stopped) = (SearchPage::default(), 0, None);
    if to.as_ref().is_none_or(|to| from < *to) {
        walk.view.scan(&from, to.as_deref(), &mut |row, value| {
            let before = page.matches.len();
            let result = examine(&mut page, &query.filter, row, value);
            bytes += (page.matches.len() - before) * (row.len() + value.len());
            let is_full = page.matches.len() == matches_max || bytes >= PAGE_BYTES_MAX;
            if result.is_ok() && !is_full && page.examined < rows_max {
                return ControlFlow::Continue(());
            }
            stopped = Some(result);
            ControlFlow::Break(())
        })?;
    }
    page.next = match stopped.transpose()? {
        Some(()) => page.last_key.as_ref().map(|key| [key.as_bytes(), &[0]].concat()),
        None => next_range(walk.interval.end.as_ref(), query),
    };
    Ok(page)
}

fn examine(
    page: &mut SearchPage,
    filter: &Filter,
    row: &[u8],
    value: &[u8],
) -> Result<(), CatalogError> {
    let (key, _) =
        key::split(row).ok_or(CatalogError::Inconsistent("malformed key in a listed row"))?;
    let key = String::from_utf8(key)
        .map_err(|_| CatalogError::Inconsistent("the key of an object is not UTF-8"))?;
    if let Some((summary, attributes)) = matching(filter, &key, value)? {
        page.matches.push((key.clone(), summary, attributes));
    }
    (page.examined, page.last_key) = (page.examined + 1, Some(key));
    Ok(())
}

fn matching(
    filter: &Filter,
    key: &str,
    value: &[u8],
) -> Result<Option<(Summary, Attributes)>, CatalogError> {
    if !filter.matches_key(key) {
        return Ok(None);
    }
    let (size, modified_ms) = size_and_time(value)?;
    if !filter.matches_summary(size, modified_ms) {
        return Ok(None);
    }
    let mut row: ObjectRow = decode(value)?;
    if !filter.matches_details(row.listed_description(), row.attributes.tags()) {
        return Ok(None);
    }
    let attributes = row.take_with_description();
    Ok(Some((row.summary(), attributes)))
}

/// The first key of the next range, if the prefix continues there.
fn next_range(end: Option<&KeyPoint>, query: &SearchQuery) -> Option<Vec<u8>> {
    let end = end.filter(|end| end.bucket == query.bucket)?;
    end.key.starts_with(&query.prefix).then(|| end.key.clone())
}
