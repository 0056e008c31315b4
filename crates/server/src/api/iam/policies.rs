//! Managed policies.

use super::actor::{Reply, actor, rejected};
use crate::api::services::Services;
use ashlar_admin::Call;
use ashlar_api::{ApiError, Empty, iam as api};
use ashlar_iam::{Holder, Result, Transaction};
use ashlar_policy::{Kind, Policy};
use ashlar_types::identity::{Group, ManagedPolicy, Role, User};
use std::sync::Arc;

pub(super) async fn list(
    services: Arc<Services>,
    call: Call,
    request: api::InAccount,
) -> Reply<api::Policies> {
    let actor = actor(&services, &call, request.account.as_deref(), "*").await?;
    let policies =
        actor.read(|tx| Ok(tx.policies()?.into_iter().map(|policy| view(tx, policy)).collect()));
    Ok(api::Policies { policies: policies.await.map_err(rejected)? })
}

pub(super) async fn get(
    services: Arc<Services>,
    call: Call,
    request: api::ByName,
) -> Reply<api::PolicyDocument> {
    let actor = actor(&services, &call, request.account.as_deref(), &request.name).await?;
    let found = actor.read(|tx| {
        let (policy, version) = tx.policy_version(&tx.policy_arn(&request.name), None)?;
        Ok(api::PolicyDocument { policy: view(tx, &policy), document: version.document })
    });
    found.await.map_err(rejected)
}

pub(super) async fn put(
    services: Arc<Services>,
    call: Call,
    request: api::PutPolicy,
) -> Reply<api::Policy> {
    let actor = actor(&services, &call, request.account.as_deref(), &request.name).await?;
    let stored = actor.write(|tx| {
        tx.put_policy(&request.name, &request.document).map(|policy| view(tx, &policy))
    });
    stored.await.map_err(rejected)
}

pub(super) async fn check(
    _: Arc<Services>,
    _: Call,
    request: api::CheckPolicy,
) -> Reply<api::PolicyWarnings> {
    let policy = Policy::parse(&request.document, Kind::Identity).map_err(ApiError::invalid)?;
    let mut reply = api::PolicyWarnings::default();
    reply.warnings.extend(policy.check(None).iter().map(ToString::to_string));
    Ok(reply)
}

pub(super) async fn delete(
    services: Arc<Services>,
    call: Call,
    request: api::ByName,
) -> Reply<Empty> {
    let actor = actor(&services, &call, request.account.as_deref(), &request.name).await?;
    actor.write(|tx| tx.purge_policy(&tx.policy_arn(&request.name))).await.map_err(rejected)?;
    Ok(Empty {})
}

pub(super) async fn set_attached<const ATTACH: bool>(
    services: Arc<Services>,
    call: Call,
    request: api::Attachment,
) -> Reply<Empty> {
    let (services, call, request) = (&services, &call, &request);
    match (&request.user, &request.group, &request.role) {
        (Some(name), None, None) => change::<User>(services, call, request, name, ATTACH).await,
        (None, Some(name), None) => change::<Group>(services, call, request, name, ATTACH).await,
        (None, None, Some(name)) => change::<Role>(services, call, request, name, ATTACH).await,
        _ => Err(ApiError::invalid("give exactly one of user, group and role")),
    }
}

async fn change<T: Holder>(
    services: &Services,
    call: &Call,
    request: &api::Attachment,
    name: &str,
    attach: bool,
) -> Reply<Empty> {
    let target = format!("{}/{name} policy/{}", T::LABEL, request.policy);
    let actor = actor(services, call, request.account.as_deref(), &target).await?;
    let changed = actor.write(|tx| -> Result<()> {
        if attach {
            tx.attach::<T>(name, &tx.unambiguous_policy_arn(&request.policy)?)
        } else {
            tx.detach::<T>(name, &tx.policy_arn(&request.policy))
        }
    });
    changed.await.map_err(rejected)?;
    Ok(Empty {})
}

pub(super) async fn set_inline(
    services: Arc<Services>,
    call: Call,
    request: api::SetInlinePolicy,
) -> Reply<Empty> {
    match (&request.user, &request.group) {
        (Some(name), None) => change_inline::<User>(&services, &call, &request, name).await,
        (None, Some(name)) => change_inline::<Group>(&services, &call, &request, name).await,
        _ => Err(ApiError::invalid("give exactly one of user and group")),
    }
}

async fn change_inline<T: Holder>(
    services: &Services,
    call: &Call,
    api::SetInlinePolicy { account, name, document, .. }: &api::SetInlinePolicy,
    holder: &str,
) -> Reply<Empty> {
    let target = format!("{}/{holder} policy/{name}", T::LABEL);
    let actor = actor(services, call, account.as_deref(), &target).await?;
    let changed = actor.write(|tx| match document {
        Some(document) => tx.put_inline::<T>(holder, name, document),
        None => tx.delete_inline::<T>(holder, name),
    });
    changed.await.map_err(rejected)?;
    Ok(Empty {})
}

pub(super) fn view(tx: &Transaction<'_>, policy: &ManagedPolicy) -> api::Policy {
    api::Policy {
        name: policy.name.clone(),
        arn: policy.arn(),
        built_in: policy.account != tx.account(),
        version: policy.default_version,
    }
}
