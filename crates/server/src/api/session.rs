//! Identifies the caller, and finds the folders that it may list.

use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::session::{LISTABLE_PREFIXES, PrefixQuery, WHO_AM_I, WhoAmI};
use ashlar_api::{ApiError, Empty, action};
use ashlar_s3::access::{BucketState, Question, explain};
use ashlar_types::{Attributes, BucketName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const LIST: &str = "s3:ListBucket";
/// Each candidate costs one policy decision.
const CANDIDATES_MAX: usize = 200;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&WHO_AM_I, who_am_i);
    routes.add(&LISTABLE_PREFIXES, listable_prefixes);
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

async fn listable_prefixes(
    services: Arc<Services>,
    Call { caller, origin, .. }: Call,
    query: PrefixQuery,
) -> Result<Vec<String>, ApiError> {
    let name = BucketName::parse(&query.bucket).map_err(ApiError::invalid)?;
    let auth = services.auth.for_caller(&caller);
    let Some(bucket) = auth.client().bucket_now(&name).await.map_err(failed)? else {
        return Ok(Vec::new());
    };
    let settings = auth.bucket_settings(&bucket).await.map_err(failed)?;
    let state = BucketState { bucket, settings };
    let candidates: BTreeSet<_> = {
        let (arn, resource_policy) = (format!("arn:aws:s3:::{name}"), state.settings.policy());
        let question = Question { resource_policy, ..caller.question(LIST, &arn, &origin) };
        caller.listing_prefixes(&question).take(CANDIDATES_MAX).collect()
    };
    let mut allowed = Vec::new();
    for prefix in candidates {
        let keys = [("s3:prefix", &*prefix), ("s3:delimiter", "/")];
        let keys =
            BTreeMap::from(keys.map(|(key, value)| (key.to_owned(), vec![value.to_owned()])));
        if explain(&caller, &state, None, &Attributes::default(), LIST, &origin, &keys).is_allowed()
        {
            allowed.push(prefix);
        }
        tokio::task::yield_now().await;
    }
    Ok(allowed)
}
