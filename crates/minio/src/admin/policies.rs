//! `mc admin policy`.

use super::call::{Call, Reply, date, plain_reply};
use super::documents::{as_json, as_submitted, to_stored};
use super::error::{Error, unless_denied};
use super::names::check_case;
use ashlar_iam::{Holder, Result, Transaction};
use ashlar_types::identity::{Group, ManagedPolicy, User};
use http::{Response, StatusCode};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Association {
    policies: BTreeSet<String>,
    user: String,
    group: String,
}

pub(super) async fn put(call: &Call<'_>) -> Reply {
    let name = call.param("name")?;
    let document = to_stored(str::from_utf8(&call.body).map_err(Error::invalid)?)?;
    let written = call.actor.write(|tx| {
        let old = tx.directory().managed_policy(&tx.policy_arn(name));
        let new = tx.put_own_policy(name, &document)?;
        check_case::<ManagedPolicy>(tx, name)?;
        // Holders of a built-in policy would silently keep the old definition.
        let Some(built_in) = old.filter(|old| old.id != new.id) else { return Ok(()) };
        tx.check_detached::<User>(built_in)?;
        tx.check_detached::<Group>(built_in)
    });
    written.await?;
    Ok(Response::default())
}

pub(super) async fn delete(call: &Call<'_>) -> Reply {
    let name = call.param("name")?;
    let written = call.actor.write(|tx| {
        tx.purge_policy(&tx.policy_arn(name))?;
        check_case::<ManagedPolicy>(tx, name)
    });
    written.await?;
    Ok(Response::default())
}

pub(super) async fn get(call: &Call<'_>) -> Reply {
    let name = call.param("name")?;
    let (policy, version) =
        call.actor.read(|tx| tx.policy_version(&tx.policy_arn(name), None)).await?;
    let document = as_submitted(&version.document);
    Ok(plain_reply(&match call.optional("v") {
        None => document,
        Some(_) => json!({
            "PolicyName": policy.name,
            "Policy": document,
            "CreateDate": date(policy.created_ms),
            "UpdateDate": date(version.created_ms),
        }),
    }))
}

pub(super) async fn list(call: &Call<'_>) -> Reply {
    let documents = call.actor.read(|tx| {
        let mut documents = Map::new();
        for policy in tx.policies()? {
            let (_, version) = unless_denied(tx, tx.policy_version(&policy.arn(), None))?;
            documents.entry(&policy.name).or_insert_with(|| as_json(&version.document));
        }
        Ok(documents)
    });
    Ok(plain_reply(&documents.await?.into()))
}

/// Attaches or detaches policies.
pub(super) async fn associate(call: &mut Call<'_>, attach: bool) -> Reply {
    let Association { policies, user, group } = call.sealed_body().await?;
    if policies.is_empty() || user.is_empty() == group.is_empty() {
        return Err(Error::invalid("give at least one policy, and either a user or a group"));
    }
    let policies = Vec::from_iter(policies);
    let (kind, holder) = if group.is_empty() { ("user", &user) } else { ("group", &group) };
    call.audit(kind, holder);
    call.audit("policyName", &policies.join(","));
    let change = if group.is_empty() { change::<User> } else { change::<Group> };
    let changed = call.actor.write(|tx| change(tx, holder, &policies, attach)).await?;
    if changed.is_empty() {
        let code = "XMinioAdminPolicyChangeAlreadyApplied";
        return Err(Error::new(StatusCode::BAD_REQUEST, code, "the change is already in effect"));
    }
    let field = if attach { "policiesAttached" } else { "policiesDetached" };
    call.sealed_reply(json!({field: changed, "updatedAt": date(call.actor.origin.now_ms)})).await
}

/// Replaces all attached policies of a user or group.
pub(super) async fn replace(call: &Call<'_>) -> Reply {
    let (holder, names) = (call.param("userOrGroup")?, call.optional("policyName"));
    let is_group = call.optional("isGroup") == Some("true");
    let set = if is_group { set::<Group> } else { set::<User> };
    call.actor.write(|tx| set(tx, holder, names.unwrap_or_default())).await?;
    Ok(Response::default())
}

/// Without parameters, lists the holders of every attached policy.
pub(super) async fn entities(call: &Call<'_>) -> Reply {
    let [users, groups, policies] = ["user", "group", "policy"].map(|name| call.all(name));
    let view = call.actor.read(|tx| {
        let mut selected = Vec::new();
        if users.is_empty() && groups.is_empty() || !policies.is_empty() {
            selected = tx.policies()?;
            selected.retain(|policy| policies.is_empty() || policies.contains(&*policy.name));
        }
        let users: Result<Value> = users.iter().map(|name| user_mapping(tx, name)).collect();
        let groups: Result<Value> = groups.iter().map(|name| group_mapping(tx, name)).collect();
        Ok(json!({
            "timestamp": date(call.actor.origin.now_ms),
            "userMappings": users?,
            "groupMappings": groups?,
            "policyMappings": policy_mappings(tx, &selected)?,
        }))
    });
    call.sealed_reply(view.await?).await
}

pub(super) fn attached_names<T: Holder>(tx: &Transaction<'_>, holder: &str) -> Result<Vec<String>> {
    Ok(tx.attached::<T>(holder)?.iter().map(|policy| policy.name.clone()).collect())
}

/// Returns the names of the policies whose state changed.
fn change<T: Holder>(
    tx: &mut Transaction<'_>,
    holder: &str,
    names: &[String],
    attach: bool,
) -> Result<Vec<String>> {
    let (attached, mut changed) = (attached_arns::<T>(tx, holder), Vec::new());
    for name in names {
        // The attached policy may be a built-in one that the account has since redefined.
        let present = attached.iter().find(|arn| arn.rsplit('/').next() == Some(name));
        let arn = present.cloned().unwrap_or_else(|| tx.policy_arn(name));
        if tx.set_attached::<T>(holder, &arn, attach)? {
            changed.push(name.clone());
        }
        check_case::<ManagedPolicy>(tx, name)?;
    }
    check_case::<T>(tx, holder)?;
    Ok(changed)
}

fn set<T: Holder>(tx: &mut Transaction<'_>, holder: &str, names: &str) -> Result<()> {
    let mut names = names.split(',').map(str::trim).filter(|name| !name.is_empty());
    let wanted: BTreeSet<_> = names.clone().map(|name| tx.policy_arn(name)).collect();
    if wanted.is_empty() {
        tx.open::<T>(&format!("Detach{}Policy", T::NOUN), holder)?;
    }
    for arn in attached_arns::<T>(tx, holder).difference(&wanted) {
        tx.detach::<T>(holder, arn)?;
    }
    wanted.iter().try_for_each(|arn| tx.attach::<T>(holder, arn))?;
    names.try_for_each(|name| check_case::<ManagedPolicy>(tx, name))?;
    check_case::<T>(tx, holder)
}

/// Checks no permission.
fn attached_arns<T: Holder>(tx: &Transaction<'_>, holder: &str) -> BTreeSet<String> {
    let found = tx.directory().named::<T>(tx.account(), holder);
    found.map(|holder| holder.permissions().attached.clone()).unwrap_or_default()
}

fn user_mapping(tx: &Transaction<'_>, name: &str) -> Result<Value> {
    let groups = tx.groups_of(&tx.open("ListGroupsForUser", name)?);
    let groups: Result<Value> = groups.iter().map(|group| group_mapping(tx, &group.name)).collect();
    let policies = attached_names::<User>(tx, name)?;
    Ok(json!({"user": name, "policies": policies, "memberOfMappings": groups?}))
}

fn group_mapping(tx: &Transaction<'_>, name: &str) -> Result<Value> {
    Ok(json!({"group": name, "policies": attached_names::<Group>(tx, name)?}))
}

fn policy_mappings(tx: &Transaction<'_>, policies: &[&ManagedPolicy]) -> Result<Vec<Value>> {
    let (users, groups, mut mappings) = (holders::<User>(tx), holders::<Group>(tx), Vec::new());
    for policy in policies {
        let arn = policy.arn();
        tx.open::<ManagedPolicy>("ListEntitiesForPolicy", &arn)?;
        let (users, groups) = (users.get(&*arn), groups.get(&*arn));
        if users.or(groups).is_some() {
            mappings.push(json!({"policy": policy.name, "users": users, "groups": groups}));
        }
    }
    Ok(mappings)
}

/// The names of users or groups, by the ARN of each attached policy.
fn holders<'a, T: Holder>(tx: &Transaction<'a>) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for holder in tx.directory().list::<T>(tx.account()) {
        for arn in &holder.permissions().attached {
            names.entry(arn.as_str()).or_default().push(holder.name());
        }
    }
    names
}
