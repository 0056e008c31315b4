//! Searches a bucket.

use crate::api::bucket_access::authorized_bucket;
use crate::api::history::{access, past_of};
use crate::api::services::{Routes, Services};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::search::{Matches, SEARCH, SearchObjects};
use ashlar_client::Failure;
use ashlar_policy::{Budget, Context, Options};
use ashlar_s3::access::explain;
use ashlar_s3::search::{MIGRATING, Scan, Search};
use ashlar_types::{Attributes, ObjectKey, Refusal};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&SEARCH, search);
}

/// Limits the work of all decisions in one request. It has no condition keys.
#[derive(Default)]
struct Limited(Budget);

impl Context for Limited {
    fn values(&self, _key: &str) -> Vec<Cow<'_, str>> {
        Vec::new()
    }

    fn options(&self) -> Options<'_> {
        let mut options = Options::default();
        options.budget = Some(&self.0);
        options
    }
}

async fn search(
    services: Arc<Services>,
    call: Call,
    SearchObjects { bucket, at, parameters, .. }: SearchObjects,
) -> Result<Matches, ApiError> {
    let key = |name| Some((format!("s3:{name}"), vec![parameters.get(name)?.clone()]));
    let keys: BTreeMap<_, _> = ["prefix", "max-keys"].into_iter().filter_map(key).collect();
    let state = authorized_bucket(&services, &call, &bucket, &[SEARCH.spec.action], &keys).await?;
    let search = Search::parse(&Vec::from_iter(parameters));
    let search = search.map_err(|error| ApiError::invalid(error.message))?;
    let past = match at {
        Some(when) => Some(past_of(&services, &call, &bucket, &when).await?),
        None => None,
    };
    let limited = Limited::default();
    let decide = |action: &str, key: &ObjectKey, object: &Attributes| {
        let (caller, key) = (&call.caller, Some(key.as_str()));
        let decision = explain(caller, &state, key, object, action, &call.origin, &limited);
        (!limited.0.is_spent()).then(|| decision.is_allowed())
    };
    let mut scan = Scan::new(search, &call.caller, &state, &decide);
    while let Some(query) = scan.query() {
        let page = services.client.search(query, past).await.map_err(|failure| match failure {
            Failure::Refused(Refusal::Unsettled) => ApiError::conflict(MIGRATING),
            other => access::failed(other),
        })?;
        scan.accept(page).map_err(|error| ApiError::denied(error.message))?;
    }
    let (results, mut reply) = (scan.finish(), Matches::default());
    reply.objects = results.objects.iter().map(|object| serde_json::json!(object)).collect();
    (reply.examined, reply.next_start_after) = (results.examined, results.next_start_after);
    Ok(reply)
}
