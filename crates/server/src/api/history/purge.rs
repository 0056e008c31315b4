//! Erases overwritten and deleted versions from a bucket's history.

use super::access::{failed, history_bucket};
use super::input::{self, Cursor, QUERIES_PER_PAGE};
use crate::api::services::{Routes, Services};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::history::{self as api, Purge, PurgePage, Purged, PurgedPage};
use ashlar_s3::access::authorize_purge;
use ashlar_s3::history::MANAGE;
use ashlar_s3::time_text;
use ashlar_types::history::{HiddenId, History, HistoryRefusal, Origin, PrunablePage, Selection};
use ashlar_types::{Bucket, ListVersions, VersionEntry, Versioning};
use std::sync::Arc;

/// A snapshot can have writes that are dated after its request, because it takes time and clocks differ.
const SNAPSHOT_MARGIN_MS: u64 = 60_000;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::PURGE, purge_key);
    routes.add(&api::PURGE_PAGE, |services, call, request| async move {
        Box::pin(purge(&services, &call, &request, QUERIES_PER_PAGE)).await
    });
}

/// Erases all versions of one key in one request.
async fn purge_key(
    services: Arc<Services>,
    call: Call,
    request: Purge,
) -> Result<Purged, ApiError> {
    let (mut all, mut purged) = (PurgePage::default(), Purged::default());
    (all.bucket, all.key) = (request.bucket, Some(request.key));
    let page = Box::pin(purge(&services, &call, &all, usize::MAX)).await?;
    (purged.versions, purged.has_versions) = (page.versions, page.has_versions);
    Ok(purged)
}

async fn purge(
    services: &Services,
    call: &Call,
    request: &PurgePage,
    queries_max: usize,
) -> Result<PurgedPage, ApiError> {
    let purger = Purger::authorize(services, call, request).await?;
    let mut next = Some(Cursor::parse(request.cursor.as_deref(), &purger.selection)?.from);
    let history = services.client.history(&purger.bucket).await.map_err(failed)?;
    let mut page = PurgedPage::default();
    if let Some(key) = &request.key {
        page.has_versions = has_versions(services, &purger.bucket, key.as_bytes()).await?;
    }
    page.is_unversioned = purger.bucket.row.versioning == Versioning::Off;
    page.snapshots = affected_snapshots(&history, purger.after_ms);
    for _ in 0..queries_max {
        let Some(from) = next.take() else { break };
        let found = match purger.step(services, from).await {
            Err(error) if page.versions > 0 && !request.dry_run => {
                return Err(partly_erased(&error));
            }
            other => other?,
        };
        page.versions += found.versions.len() as u64;
        next = found.next;
    }
    page.cursor = next.map(|from| Cursor::at(from).encode());
    Ok(page)
}

struct Purger {
    bucket: Bucket,
    selection: Selection,
    after_ms: Option<u64>,
    is_dry_run: bool,
}

impl Purger {
    async fn authorize(
        services: &Services,
        call: &Call,
        request: &PurgePage,
    ) -> Result<Self, ApiError> {
        let bucket = history_bucket(services, call, &request.bucket, MANAGE).await?.bucket;
        // An unset variable must not select the whole history (O5).
        if matches!(
            (request.prefix.as_deref(), &request.key, &request.after),
            (Some(""), _, _) | (None, None, None)
        ) {
            return Err(ApiError::invalid(
                "a purge needs a key, a prefix or a time, and none may be empty",
            ));
        }
        let selection = input::selection(request.prefix.clone(), request.key.clone())?;
        let after_ms = request.after.as_deref().map(parse_time_ms).transpose()?;
        let wildcard = if request.key.is_some() { "" } else { "*" };
        let note = if request.dry_run { " (dry run)" } else { "" };
        call.set_resource(format!(
            "{}/{}{wildcard}{note}",
            bucket.name,
            selection.texts().concat()
        ));
        authorize_purge(&call.caller, &bucket.name, &selection, &call.origin)
            .map_err(|error| ApiError::denied(error.message))?;
        Ok(Self { bucket, selection, after_ms, is_dry_run: request.dry_run })
    }

    async fn step(&self, services: &Services, from: HiddenId) -> Result<PrunablePage, ApiError> {
        let (client, id) = (&services.client, self.bucket.row.bucket);
        let page = client
            .purgeable(id, &self.selection, self.after_ms, Some(from))
            .await
            .map_err(failed)?;
        if self.is_dry_run {
            return Ok(page);
        }
        // The restore would take an erased key for absent, and delete it.
        if client.history(&self.bucket).await.map_err(failed)?.running_restore().is_some() {
            return Err(ApiError::conflict(HistoryRefusal::RestoreRunning));
        }
        client
            .purge_versions(id, &page.versions)
            .await
            .map_err(|failure| partly_erased(&failed(failure)))?;
        Ok(page)
    }
}

fn partly_erased(error: &ApiError) -> ApiError {
    ApiError::unknown(format!("some versions may have been erased; repeat the purge: {error}"))
}

fn parse_time_ms(text: &str) -> Result<u64, ApiError> {
    let time = time_text::parse(text, None)
        .map_err(|error| ApiError::invalid(format!("`after` {error}")))?;
    u64::try_from(time.as_millisecond()).map_err(|_| ApiError::invalid("`after` is before 1970"))
}

fn affected_snapshots(history: &History, after_ms: Option<u64>) -> Vec<String> {
    let mut affected = Vec::from_iter(history.complete());
    affected.retain(|it| match it.origin {
        Origin::Pinned { time_ms } => Some(time_ms) > after_ms,
        _ => Some(it.created_ms.saturating_add(SNAPSHOT_MARGIN_MS)) > after_ms,
    });
    affected.sort_by_key(|it| matches!(it.origin, Origin::Schedule | Origin::Restore { .. }));
    affected.iter().map(|it| it.name.clone()).collect()
}

async fn has_versions(services: &Services, bucket: &Bucket, key: &[u8]) -> Result<bool, ApiError> {
    let list = ListVersions {
        bucket: bucket.row.bucket,
        bucket_epoch: bucket.row.epoch,
        prefix: key.to_vec(),
        delimiter: None,
        after: Vec::new(),
        after_version: None,
        limit: 1,
    };
    let first = services.client.list_versions(list).await.map_err(failed)?.entries.pop();
    Ok(
        matches!(first, Some(VersionEntry::Object { key: found, .. } | VersionEntry::Marker { key: found, .. }) if found == key),
    )
}
