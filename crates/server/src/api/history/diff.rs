//! Compares two states of a bucket.

use super::access::{failed, listable_bucket};
use super::input::{BAD_CURSOR, QUERIES_PER_PAGE, past, selection};
use super::views;
use crate::api::services::Services;
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::history::{Diff, Differences};
use ashlar_types::history::{Compare, Selection, Side};
use ashlar_types::{Bucket, KEY_BYTES_MAX};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) async fn diff(
    services: Arc<Services>,
    call: Call,
    request: Diff,
) -> Result<Differences, ApiError> {
    let selection = selection(request.prefix, request.key)?;
    let bucket = listable_bucket(&services, &call, &request.bucket, &selection).await?;
    let history = services.client.history(&bucket).await.map_err(failed)?;
    let side = |when: &str| past(&services, &history, when).map(Side::Past);
    let sides = [side(&request.from)?, request.to.as_deref().map_or(Ok(Side::Present), side)?];
    page(&services, &bucket, sides, selection, request.cursor.as_deref()).await
}

pub(super) async fn page(
    services: &Services,
    bucket: &Bucket,
    sides: [Side; 2],
    selection: Selection,
    cursor: Option<&str>,
) -> Result<Differences, ApiError> {
    let from =
        hex::decode(cursor.unwrap_or_default()).ok().filter(|key| key.len() <= 2 * KEY_BYTES_MAX);
    let from = from.ok_or_else(|| ApiError::invalid(BAD_CURSOR))?;
    let (mut next, mut page) = (Some(from), Differences::default());
    for _ in 0..QUERIES_PER_PAGE {
        let Some(from) = next.take_if(|_| page.differences.is_empty()) else { break };
        let compare = Compare::new(bucket.row.bucket, sides, selection.clone(), from);
        let found = services.client.compare_history(compare).await.map_err(failed)?;
        (next, page.differences) =
            (found.next, found.differences.iter().map(views::difference).collect());
    }
    page.cursor = next.map(hex::encode);
    Ok(page)
}

/// A mistyped key or prefix must not look like one that needs no restore. Returns the keys of a list that match nothing.
pub(super) async fn check_matches(
    services: &Services,
    bucket: &Bucket,
    sides: [Side; 2],
    selection: &Selection,
) -> Result<Vec<String>, ApiError> {
    let message = match selection {
        Selection::Keys(keys) => return unmatched(services, bucket, sides, keys.clone()).await,
        Selection::Prefix(prefix) if prefix.is_empty() => return Ok(Vec::new()),
        Selection::Prefix(prefix) => {
            format!("there is nothing to restore: no key starts with {prefix:?}")
        }
        Selection::Key(key) => {
            format!("there is nothing to restore: no object has the key {key:?}")
        }
    };
    for side in sides.into_iter().rev().filter(|side| *side != Side::Empty) {
        let found = page(services, bucket, [Side::Empty, side], selection.clone(), None).await?;
        if !found.differences.is_empty() || found.cursor.is_some() {
            return Ok(Vec::new());
        }
    }
    Err(ApiError::not_found(message))
}

async fn unmatched(
    services: &Services,
    bucket: &Bucket,
    [old, new]: [Side; 2],
    mut keys: Vec<String>,
) -> Result<Vec<String>, ApiError> {
    for side in [new, old] {
        let (mut next, mut found) =
            ((side != Side::Empty).then(Vec::new), BTreeSet::<Vec<u8>>::new());
        while let Some(from) = next {
            let compare = Compare::new(
                bucket.row.bucket,
                [Side::Empty, side],
                Selection::Keys(keys.clone()),
                from,
            );
            let page = services.client.compare_history(compare).await.map_err(failed)?;
            found.extend(page.differences.into_iter().map(|it| it.key));
            next = page.next;
        }
        keys.retain(|key| !found.contains(key.as_bytes()));
    }
    Ok(keys)
}
