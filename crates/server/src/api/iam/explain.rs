//! Decides a hypothetical request with the code that decides real ones.

use super::actor::{Reply, actor, rejected};
use crate::api::services::{Services, failed};
use ashlar_admin::Call;
use ashlar_api::{ApiError, iam as api};
use ashlar_client::Failure;
use ashlar_iam::{Actor, Result, Transaction, accounts};
use ashlar_policy::Decision;
use ashlar_s3::access::{self, BucketState, Caller, Origin, Question};
use ashlar_types::identity::Role;
use ashlar_types::{
    Attributes, Bucket, BucketName, KeyPoint, QueryRefusal, RangeQuery, Span, Versioning,
};
use std::sync::Arc;

const SIMULATE: &str = "SimulatePrincipalPolicy";
const S3_ARN: &str = "arn:aws:s3:::";
const INPUT_BYTES_MAX: usize = 16 << 10;

pub(super) async fn explain(
    services: Arc<Services>,
    call: Call,
    request: api::Explain,
) -> Reply<api::Explanation> {
    let actor = actor(&services, &call, request.account.as_deref(), &request.resource).await?;
    check(&request)?;
    let (sender, obstacle) =
        actor.read(|tx| sender(tx, &request, call.origin.now_ms)).await.map_err(rejected)?;
    let sender = sender.for_request(&http::HeaderMap::new(), &services.config.s3.region);
    let resource = resource_arn(&request.resource);
    let (action, keys) = (&request.action, &request.context);
    // The hypothetical request does not come from the administrator's address.
    let origin = Origin { source: None, is_secure: true, ..call.origin };
    let path = resource.strip_prefix(S3_ARN).unwrap_or_default();
    let (name, key) = path.split_once('/').unwrap_or((path, ""));
    let mut explanation = if let Some(bucket) = bucket(&actor, &call, name, action).await? {
        let key = Some(key).filter(|key| !key.is_empty());
        let object = attributes(&services, &bucket.bucket, key).await.map_err(failed)?;
        view(
            &sender,
            &resource,
            access::explain(&sender, &bucket, key, &object, action, &origin, keys),
        )
    } else if action.eq_ignore_ascii_case("sts:AssumeRole") {
        let (role, trust) = trust(&services, &call, &resource).await?;
        let question = Question {
            keys,
            resource_account: &role.account,
            resource_policy: Some(&trust),
            ..sender.question(action, &resource, &origin)
        };
        view(&sender, &resource, sender.decide(&question))
    } else {
        view(
            &sender,
            &resource,
            sender.decide(&Question { keys, ..sender.question(action, &resource, &origin) }),
        )
    };
    if let Some(obstacle) = obstacle {
        (explanation.allowed, explanation.statement) = (false, None);
        explanation.reason = format!("denied because {obstacle}");
    }
    Ok(explanation)
}

fn check(request: &api::Explain) -> Reply<()> {
    let named = [&request.user, &request.role, &request.access_key].into_iter().flatten().count();
    if named + usize::from(request.anonymous) != 1 {
        return Err(ApiError::invalid("give exactly one of user, role, access_key and anonymous"));
    }
    let texts = request.context.iter().flat_map(|(key, values)| values.iter().chain([key]));
    if texts.chain([&request.action, &request.resource]).map(|text| text.len() + 1).sum::<usize>()
        > INPUT_BYTES_MAX
    {
        return Err(ApiError::invalid(format!(
            "the action, resource and context exceed {INPUT_BYTES_MAX} bytes"
        )));
    }
    if !request.action.contains(':') || request.action.contains(['*', '?']) {
        return Err(ApiError::invalid("give one action with its service, such as s3:GetObject"));
    }
    Ok(())
}

fn resource_arn(resource: &str) -> String {
    if resource == "*" || resource.starts_with("arn:") {
        return resource.to_owned();
    }
    [S3_ARN, resource.strip_prefix("s3://").unwrap_or(resource)].concat()
}

/// The sender, and the reason why it would not be authenticated, if there is one.
fn sender(
    tx: &Transaction<'_>,
    request: &api::Explain,
    now_ms: u64,
) -> Result<(Caller, Option<&'static str>)> {
    let directory = tx.directory();
    let account = accounts::find(directory, tx.account())?;
    let key = request
        .access_key
        .as_deref()
        .map(|id| tx.key(SIMULATE, tx.key_user(id), id))
        .transpose()?;
    let user = request.user.as_deref().or_else(|| tx.key_user(&key?.id));
    let sender = match (user, &request.role, key) {
        (Some(user), ..) => directory.user_caller(&tx.open(SIMULATE, user)?),
        (_, Some(role), _) => directory.role_caller(&tx.open(SIMULATE, role)?, "explain"),
        (.., Some(_)) => directory.root_caller(account),
        _ => return tx.require(SIMULATE, "*").map(|()| (Caller::default(), None)),
    };
    let sender = match key {
        Some(key) => directory.key_caller(sender, &key.id),
        None => sender,
    };
    let obstacle = match key {
        _ if account.disabled => Some("the account is disabled"),
        _ if directory.is_disabled(&sender.user_id()) => Some("the user is disabled"),
        Some(key) if !key.active => Some("the access key is disabled"),
        Some(key) if key.expires_ms.is_some_and(|end| end <= now_ms) => {
            Some("the access key has expired")
        }
        _ => None,
    };
    Ok((sender, obstacle))
}

/// The bucket whose policy applies. The explanation quotes that policy, so the caller must be able to read it.
async fn bucket(
    actor: &Actor,
    call: &Call,
    name: &str,
    action: &str,
) -> Reply<Option<BucketState>> {
    if matches!(name, "" | "*") || action.eq_ignore_ascii_case("s3:CreateBucket") {
        return Ok(None);
    }
    let name = BucketName::parse(name).map_err(ApiError::invalid)?;
    let Some(bucket) = actor.auth.client().bucket_now(&name).await.map_err(failed)? else {
        return Err(ApiError::not_found(format!("the bucket {name} does not exist")));
    };
    let settings = actor.auth.bucket_settings(&bucket).await.map_err(failed)?;
    let state = BucketState { bucket, settings };
    let caller = &actor.caller;
    let reading = access::explain(
        caller,
        &state,
        None,
        &Attributes::default(),
        "s3:GetBucketPolicy",
        &call.origin,
        &(),
    );
    let may_read = state.account() == caller.account.id
        && ((caller.is_root() && !caller.has_key_policy()) || reading.is_allowed());
    if !may_read && call.authorize_cluster(api::MANAGE_ACCOUNTS).is_err() {
        return Err(ApiError::denied(format!(
            "explaining access to {name} requires s3:GetBucketPolicy in the account that owns it"
        )));
    }
    Ok(Some(state))
}

/// A role and its trust policy, if the caller may read them.
async fn trust(
    services: &Services,
    call: &Call,
    arn: &str,
) -> Reply<(Role, ashlar_policy::Policy)> {
    let owner = actor(services, call, arn.split(':').nth(4), arn).await?;
    let found = owner.read(|tx| {
        let role = tx.open("GetRole", arn.rsplit('/').next().unwrap_or_default())?;
        let trust = tx.directory().trust_policy(&role);
        Ok((role, trust))
    });
    let (role, trust) = found.await.map_err(rejected)?;
    if role.arn() != arn {
        return Err(ApiError::not_found(format!("the role's ARN is {}", role.arn())));
    }
    Ok((role, trust))
}

/// The tags and ACL of the current version; none if there is no such object.
async fn attributes(
    services: &Services,
    bucket: &Bucket,
    key: Option<&str>,
) -> std::result::Result<Attributes, Failure> {
    let Some(key) = key else { return Ok(Attributes::default()) };
    let point = KeyPoint::new(bucket.row.bucket, key);
    let (at, bucket_epoch, span) = (point.clone(), bucket.row.epoch, Span::Nothing);
    let query = match bucket.row.versioning {
        Versioning::Off => RangeQuery::Object { at, bucket_epoch, span },
        Versioning::On | Versioning::Suspended => {
            RangeQuery::Version { at, bucket_epoch, version: None, span }
        }
    };
    match services.client.query(&point, query).await {
        Err(Failure::Query(QueryRefusal::NoSuchKey | QueryRefusal::DeleteMarker { .. })) => {
            Ok(Attributes::default())
        }
        answer => Ok(answer?.into_object().map(|object| object.attributes).unwrap_or_default()),
    }
}

fn view(sender: &Caller, resource: &str, decision: Decision<'_>) -> api::Explanation {
    api::Explanation {
        allowed: decision.is_allowed(),
        principal: sender.arn().into_owned(),
        resource: resource.to_owned(),
        reason: decision.to_string(),
        statement: decision.statement().map(|statement| api::Statement {
            kind: statement.kind.to_string(),
            policy: statement.policy.to_owned(),
            number: statement.number,
            sid: statement.sid.map(str::to_owned),
        }),
    }
}
