//! Groups and their members.

use super::actor::{Reply, actor, rejected};
use super::policies;
use crate::api::services::{Routes, Services};
use ashlar_admin::Call;
use ashlar_api::iam::{ByName, InAccount};
use ashlar_api::{Empty, groups as api};
use ashlar_iam::{Result, Transaction};
use ashlar_types::identity::Group;
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_GROUPS, list);
    routes.add(&api::GET_GROUP, get);
    routes.add(&api::CREATE_GROUP, create);
    routes.add(&api::DELETE_GROUP, delete);
    routes.add(&api::ADD_MEMBER, set_member::<true>);
    routes.add(&api::REMOVE_MEMBER, set_member::<false>);
}

async fn list(services: Arc<Services>, call: Call, request: InAccount) -> Reply<Vec<api::Group>> {
    let actor = actor(&services, &call, request.account.as_deref(), "*").await?;
    let view = |group: &Group| view(&services, group);
    actor.read(|tx| Ok(tx.list()?.into_iter().map(view).collect())).await.map_err(rejected)
}

async fn get(services: Arc<Services>, call: Call, request: ByName) -> Reply<api::GroupDetails> {
    let actor = actor(&services, &call, request.account.as_deref(), &request.name).await?;
    actor.read(|tx| details(tx, &request.name)).await.map_err(rejected)
}

async fn create(services: Arc<Services>, call: Call, request: ByName) -> Reply<api::Group> {
    let actor = actor(&services, &call, request.account.as_deref(), &request.name).await?;
    actor
        .write(|tx| Ok(view(&services, &tx.create_group(&request.name, "/")?)))
        .await
        .map_err(rejected)
}

async fn delete(services: Arc<Services>, call: Call, request: ByName) -> Reply<Empty> {
    let actor = actor(&services, &call, request.account.as_deref(), &request.name).await?;
    actor.write(|tx| tx.delete_group(&request.name)).await.map_err(rejected)?;
    Ok(Empty {})
}

async fn set_member<const IS_MEMBER: bool>(
    services: Arc<Services>,
    call: Call,
    request: api::GroupMember,
) -> Reply<Empty> {
    let api::GroupMember { account, group, user, .. } = &request;
    let actor = actor(&services, &call, account.as_deref(), &format!("{group} {user}")).await?;
    let change = actor.write(|tx| match IS_MEMBER {
        true => tx.add_member(group, user),
        false => tx.remove_member(group, user),
    });
    change.await.map_err(rejected)?;
    Ok(Empty {})
}

fn details(tx: &Transaction<'_>, name: &str) -> Result<api::GroupDetails> {
    let mut details = api::GroupDetails::default();
    let members = tx.members(&tx.open("GetGroup", name)?);
    details.members.extend(members.into_iter().map(|user| user.name.clone()));
    let attached = tx.attached::<Group>(name)?;
    details.policies.extend(attached.into_iter().map(|policy| policies::view(tx, policy)));
    for policy in tx.inline_names::<Group>(name)? {
        let text = tx.inline::<Group>(name, &policy)?;
        details.inline_policies.insert(policy, text);
    }
    Ok(details)
}

fn view(services: &Services, group: &Group) -> api::Group {
    let mut view = api::Group::default();
    (view.name, view.arn, view.created_ms) = (group.name.clone(), group.arn(), group.created_ms);
    view.disabled = services.auth.last_known().is_disabled(&group.id);
    view
}
