//! The operations that apply and export set-up files.

use super::{Progress, SetUp, execute, export};
use crate::api::services::{Routes, Services};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::provision::{APPLY, Apply, EXPORT, Plan};
use std::sync::Arc;

pub(crate) fn add(routes: &mut Routes) {
    routes.add(&APPLY, apply);
    routes.add(&EXPORT, |services, _, _| async move { export::export(&services).await });
}

async fn apply(services: Arc<Services>, call: Call, request: Apply) -> Result<Plan, ApiError> {
    let set_up = SetUp::of_request(&request).map_err(ApiError::invalid)?;
    let mut progress = Progress::new(&services);
    progress.may_be_retry = true;
    let applying = execute::apply(&services, &call, &set_up, request.dry_run, &mut progress);
    let result = Box::pin(applying).await;
    let suffix = if request.dry_run { " (dry run)" } else { "" };
    call.set_resource(format_args!("{:.512}{suffix}", request.name));
    result?;
    let mut plan = Plan::default();
    plan.changes = progress.changes;
    Ok(plan)
}
