//! Previews lifecycle rules with the scan that the background job uses.

use crate::api::bucket_access::authorized_bucket;
use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::lifecycle::{DRY_RUN, DryRun, DryRunResult, DueAction};
use ashlar_control::buckets::lifecycle::{Planned, Scan};
use ashlar_types::lifecycle::Action;
use ashlar_types::{Interval, KeyPoint, Versioning};
use std::sync::Arc;

const LISTED_MAX: usize = 1000;
const SCANNED_MAX: u64 = 2_000_000;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&DRY_RUN, dry_run);
}

async fn dry_run(
    services: Arc<Services>,
    call: Call,
    request: DryRun,
) -> Result<DryRunResult, ApiError> {
    let actions = ["s3:GetLifecycleConfiguration", "s3:ListBucketVersions"];
    let bucket = authorized_bucket(&services, &call, &request.bucket, &actions, &()).await?.bucket;
    let mut lifecycle = match &request.configuration {
        Some(xml) => ashlar_s3::parse_lifecycle(xml.as_bytes()).map_err(ApiError::invalid)?,
        None => services.client.lifecycle(&bucket).await.map_err(failed)?.ok_or_else(|| {
            ApiError::not_found(format!(
                "the bucket {} has no lifecycle rules: pass some with --file",
                bucket.name
            ))
        })?,
    };
    if let Some(id) = &request.rule {
        lifecycle.rules.retain(|rule| rule.id == *id);
        let rule = lifecycle.rules.first_mut();
        rule.ok_or_else(|| ApiError::not_found(format!("there is no rule with the ID {id:?}")))?
            .enabled = true;
    }
    let now_ms =
        call.origin.now_ms.saturating_add(lifecycle.day_ms.saturating_mul(request.in_days.into()));
    let keys = Interval { start: KeyPoint::least(), end: None };
    let mut scan = Scan::new(&services.client, &bucket, &keys, &lifecycle, now_ms);
    let mut result = DryRunResult::default();
    while !result.truncated
        && let Some(page) = scan.next_page(true).await.map_err(failed)?
    {
        for planned in page {
            let due = describe(planned, bucket.row.versioning);
            *result.totals.entry(due.action.clone()).or_default() += 1;
            result.bytes += due.size;
            if result.actions.len() < LISTED_MAX {
                result.actions.push(due);
            }
        }
        (result.scanned, result.truncated) = (scan.visited, scan.visited >= SCANNED_MAX);
    }
    Ok(result)
}

fn describe(Planned { key, size, rule, action }: Planned, versioning: Versioning) -> DueAction {
    let (action, id) = match action {
        Action::Expire(target) if versioning == Versioning::On => {
            ("add delete marker".to_owned(), target.version.to_string())
        }
        Action::Expire(target) => ("delete".to_owned(), target.version.to_string()),
        Action::ExpireNoncurrent { target, .. } => {
            ("delete version".to_owned(), target.version.to_string())
        }
        Action::RemoveMarker(target) => {
            ("remove delete marker".to_owned(), target.version.to_string())
        }
        Action::Transition(target, class) => {
            (format!("move to {class}"), target.version.to_string())
        }
        Action::AbortUpload(upload) => ("abort upload".to_owned(), upload.to_string()),
    };
    DueAction { action, key: String::from_utf8_lossy(&key).into_owned(), id, size, rule }
}
