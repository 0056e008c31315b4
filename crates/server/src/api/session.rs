//! Identifies the caller.

use crate::api::services::{Routes, Services};
use ashlar_admin::Call;
use ashlar_api::session::{WHO_AM_I, WhoAmI};
use ashlar_api::{ApiError, Empty, action};
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&WHO_AM_I, who_am_i);
}

async fn who_am_i(services: Arc<Services>, call: Call, _: Empty) -> Result<WhoAmI, ApiError> {
    Ok(WhoAmI {
        arn: call.caller.arn().into_owned(),
        account: call.caller.account.id.clone(),
        can_view_cluster: call.authorize_cluster(action::VIEW_CLUSTER).is_ok(),
        node: services.config.name(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    })
}
