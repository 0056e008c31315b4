//! Previews, starts, shows and cancels a restore.

use super::access::{
    allows, authorize_listing, authorize_restore, failed, history_bucket, history_bucket_for_any,
};
use super::setting_access::authorize_settings;
use super::{diff, input, views};
use crate::api::services::{Routes, Services};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::history::{
    self as api, Differences, PlanRestore, RestoreInfo, RestoreReport, StartRestore,
};
use ashlar_client::{Failure, ListUploads};
use ashlar_flow::history::{
    ChangedSetting, RestorePlan, cancel_restore, changed_settings, restore_warnings,
    restore_with_settings,
};
use ashlar_s3::access::BucketState;
use ashlar_s3::history::{MANAGE, READ, RESTORE};
use ashlar_types::history::{Destination, History, Origin, Past, Selection, Side, Snapshot};
use ashlar_types::{Bucket, WorkKind};
use std::sync::Arc;

/// Either action shows a restore and its dry run.
const PREVIEW: [&str; 2] = [READ, RESTORE];
const OPEN_UPLOADS: &str = "open multipart uploads hold space and can overwrite restored objects; find them with `aws s3api list-multipart-uploads`, and abort the unwanted ones";

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::PLAN_RESTORE, plan);
    routes.add(&api::START_RESTORE, start);
    routes.add(&api::GET_RESTORE, get);
    routes.add(&api::CANCEL_RESTORE, |services, call, request| async move {
        let bucket = history_bucket(&services, &call, &request.bucket, RESTORE).await?.bucket;
        let restore =
            cancel_restore(&services.host, &services.client, &bucket).await.map_err(failed)?;
        restore.as_ref().map(views::restore).ok_or_else(|| never_restored(&bucket))
    });
}

async fn plan(
    services: Arc<Services>,
    call: Call,
    request: PlanRestore,
) -> Result<Differences, ApiError> {
    let wanted = Wanted::resolve(&services, &call, request.restore, &PREVIEW).await?;
    let (state, selection) = (&wanted.state, &wanted.plan.selection);
    match authorize_listing(&call, state, selection) {
        Err(_) if allows(&call, state, RESTORE) => {
            authorize_restore(&services, &call, state, wanted.source, &wanted.plan).await?;
        }
        other => other?,
    }
    let cursor = request.cursor.as_deref();
    let mut page =
        diff::page(&services, &state.bucket, wanted.sides(), selection.clone(), cursor).await?;
    if cursor.is_none() {
        page.report = Some(wanted.report(&services).await?.0);
    }
    Ok(page)
}

async fn start(
    services: Arc<Services>,
    call: Call,
    request: StartRestore,
) -> Result<RestoreInfo, ApiError> {
    let wanted = Wanted::resolve(&services, &call, request, &[RESTORE]).await?;
    authorize_restore(&services, &call, &wanted.state, wanted.source, &wanted.plan).await?;
    let (mut report, changed) = wanted.report(&services).await?;
    let with_settings = wanted.plan.settings;
    if with_settings {
        authorize_settings(&services, &call, &wanted.state, wanted.plan.source, &changed).await?;
    }
    let (bucket, mut plan) = (wanted.state.bucket, wanted.plan);
    plan.authorized_settings = Some(changed);
    call.set_resource(format!("{}@{}", bucket.name, plan.source_name));
    let starting = restore_with_settings(&services.auth, Some(&services.replicator), &bucket, plan);
    let started = Box::pin(starting).await.map_err(failed)?;
    if with_settings {
        report.settings = started.settings.iter().map(views::setting_outcome).collect();
        report.settings_undo = started.settings_undo.map(|snapshot| snapshot.name);
    }
    let mut info = views::restore(&started.restore);
    info.report = Some(report);
    Ok(info)
}

async fn get(
    services: Arc<Services>,
    call: Call,
    request: SelectBucket,
) -> Result<RestoreInfo, ApiError> {
    let bucket = history_bucket_for_any(&services, &call, &request.bucket, &PREVIEW).await?.bucket;
    let restore = services.client.history(&bucket).await.map_err(failed)?.restore;
    let mut info = views::restore(&*restore.ok_or_else(|| never_restored(&bucket))?);
    if matches!(&*info.state, "counting" | "running")
        && services.client.pauses().await.map_err(failed)?.hold(WorkKind::Restore, None)
    {
        info.error = Some("an operator has paused all restores".to_owned());
    }
    Ok(info)
}

/// A request whose names have been looked up. Its S3 actions are not authorised yet.
struct Wanted {
    state: BucketState,
    /// The bucket that gets the objects.
    target: Bucket,
    source: Past,
    plan: RestorePlan,
}

impl Wanted {
    /// The caller needs one of `actions` on each bucket, so a destination is in the account whose keys encrypt the copies.
    async fn resolve(
        services: &Services,
        call: &Call,
        request: StartRestore,
        actions: &[&str],
    ) -> Result<Self, ApiError> {
        let state = history_bucket_for_any(services, call, &request.bucket, actions).await?;
        let selection = selection(&request)?;
        let (mut target, mut destination) = (state.bucket.clone(), None);
        if let Some(text) = request.to.as_deref() {
            let text = text.strip_prefix("s3://").unwrap_or(text);
            let (name, prefix) = text.split_once('/').unwrap_or((text, ""));
            target = history_bucket_for_any(services, call, name, actions).await?.bucket;
            let prefix = input::check_prefix(prefix.to_owned())?;
            destination = Some(Destination::new(target.name.clone(), target.row.bucket, prefix));
            call.set_resource(&state.bucket.name);
        }
        let history = services.client.history(&state.bucket).await.map_err(failed)?;
        let source = input::past(services, &history, &request.at)?;
        let (name, principal) =
            (views::point(source.point, request.at), call.caller.arn().into_owned());
        let mut plan = RestorePlan::new(source.point, name, selection, principal);
        (plan.destination, plan.settings) = (destination, request.settings);
        plan.undo = request.undo.map(|name| undo_snapshot(&history, &name)).transpose()?;
        plan.may_remove_snapshots = allows(call, &state, MANAGE);
        Ok(Self { state, target, source, plan })
    }

    fn sides(&self) -> [Side; 2] {
        let old = if self.plan.destination.is_some() { Side::Empty } else { Side::Present };
        [old, Side::Past(self.source)]
    }

    async fn report(
        &self,
        services: &Services,
    ) -> Result<(RestoreReport, Vec<ChangedSetting>), ApiError> {
        let (bucket, plan, mut report) = (&self.state.bucket, &self.plan, RestoreReport::default());
        report.unmatched_keys =
            diff::check_matches(services, bucket, self.sides(), &plan.selection).await?;
        report.warnings = self.warnings(services).await.map_err(failed)?;
        let changed = match plan.destination {
            None => changed_settings(&services.auth, bucket, plan.source).await.map_err(failed)?,
            Some(_) => Vec::new(),
        };
        report.settings = changed.iter().map(views::setting).collect();
        Ok((report, changed))
    }

    async fn warnings(&self, services: &Services) -> Result<Vec<String>, Failure> {
        let plan = &self.plan;
        let prefix = plan.destination.as_ref().map_or("", |to| &to.prefix);
        let written = match &plan.selection {
            Selection::Prefix(start) => Selection::Prefix(format!("{prefix}{start}")),
            keys => {
                Selection::Keys(keys.texts().iter().map(|key| format!("{prefix}{key}")).collect())
            }
        };
        let mut warnings =
            restore_warnings(&services.client, &self.target, plan.source, &written, plan.settings)
                .await?;
        if self.has_open_uploads(services).await? {
            warnings.push(OPEN_UPLOADS.to_owned());
        }
        Ok(warnings)
    }

    /// Whether a restore in place of a prefix leaves uploads under it.
    async fn has_open_uploads(&self, services: &Services) -> Result<bool, Failure> {
        let (Selection::Prefix(prefix), None) = (&self.plan.selection, &self.plan.destination)
        else {
            return Ok(false);
        };
        let list = ListUploads {
            bucket: self.target.row.bucket,
            bucket_epoch: self.target.row.epoch,
            prefix: prefix.clone().into_bytes(),
            delimiter: None,
            after_key: Vec::new(),
            after_upload: None,
            limit: 1,
        };
        Ok(!services.client.list_uploads(list).await?.entries.is_empty())
    }
}

/// The selected keys, if the request's options can be combined.
fn selection(request: &StartRestore) -> Result<Selection, ApiError> {
    let StartRestore { prefix, key, keys, to, settings, undo, .. } = request;
    if *settings && to.is_some() {
        return Err(ApiError::invalid("settings can only be restored in place"));
    }
    if undo.is_some() && (keys.is_none() || to.is_some() || *settings) {
        return Err(ApiError::invalid("`undo` needs `keys`, and excludes `to` and `settings`"));
    }
    match keys {
        None => input::selection(prefix.clone(), key.clone()),
        Some(keys) if prefix.is_none() && key.is_none() => input::key_list(keys.clone()),
        Some(_) => Err(ApiError::invalid("a list of keys excludes a prefix and a key")),
    }
}

fn undo_snapshot(history: &History, name: &str) -> Result<Snapshot, ApiError> {
    let found =
        history.snapshot(name).ok().filter(|it| matches!(it.origin, Origin::Restore { .. }));
    found.cloned().ok_or_else(|| {
        ApiError::invalid("`undo` must name the undo snapshot of an earlier restore")
    })
}

fn never_restored(bucket: &Bucket) -> ApiError {
    ApiError::not_found(format!("no restore of the bucket {} was started", bucket.name))
}
