//! Applies and exports set-up files.

use crate::api::services::{Routes, Services};
use crate::provision::{self, SetUp};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::provision::{APPLY, Apply, EXPORT, Plan};
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&APPLY, apply);
    routes.add(&EXPORT, |services, _, _| async move { provision::export(&services).await });
}

async fn apply(services: Arc<Services>, call: Call, request: Apply) -> Result<Plan, ApiError> {
    let set_up = SetUp::of_request(&request).map_err(ApiError::invalid)?;
    let result = Box::pin(provision::apply(&services, &call, &set_up, request.dry_run)).await;
    let suffix = if request.dry_run { " (dry run)" } else { "" };
    call.set_resource(format_args!("{:.512}{suffix}", request.name));
    let mut plan = Plan::default();
    plan.changes = result?;
    Ok(plan)
}
