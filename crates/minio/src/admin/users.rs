//! `mc admin user`.

use super::call::{Call, Reply, date, is_enabled, plain_reply};
use super::error::unless_denied;
use super::names::check_case;
use super::policies::attached_names;
use ashlar_iam::{Holder, Result, Transaction};
use ashlar_types::identity::User;
use http::Response;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PutUser {
    secret_key: String,
    status: String,
}

pub(super) async fn put(call: &Call<'_>) -> Reply {
    let (name, request) = (call.param("accessKey")?, call.sealed_body::<PutUser>().await?);
    let enable = is_enabled(&request.status)?;
    let key = call.new_key(name, &request.secret_key).await?;
    let written = call.actor.write(|tx| {
        tx.put_login(&key)?;
        let old = tx.directory().named::<User>(tx.account(), name);
        let was_enabled = old.is_none_or(|user| !tx.directory().is_disabled(&user.id));
        if enable == was_enabled { Ok(()) } else { tx.set_enabled::<User>(name, enable) }
    });
    written.await?;
    Ok(Response::default())
}

pub(super) async fn delete(call: &Call<'_>) -> Reply {
    let name = call.param("accessKey")?;
    call.actor.write(|tx| tx.purge_user(name).and_then(|()| check_case::<User>(tx, name))).await?;
    Ok(Response::default())
}

pub(super) async fn get(call: &Call<'_>) -> Reply {
    let name = call.param("accessKey")?;
    Ok(plain_reply(&call.actor.read(|tx| view(tx, &tx.open("GetUser", name)?)).await?))
}

pub(super) async fn list(call: &Call<'_>) -> Reply {
    let users = call.actor.read(|tx| {
        tx.list::<User>()?.into_iter().map(|user| Ok((&user.name, view(tx, user)?))).collect()
    });
    call.sealed_reply(users.await?).await
}

/// Enables or disables the user or group that `parameter` names.
pub(super) async fn set_status<T: Holder>(call: &Call<'_>, parameter: &str) -> Reply {
    let (name, enable) = (call.param(parameter)?, is_enabled(call.param("status")?)?);
    let written = call.actor.write(|tx| {
        tx.set_enabled::<T>(name, enable)?;
        check_case::<T>(tx, name)
    });
    written.await?;
    Ok(Response::default())
}

pub(super) fn status(tx: &Transaction<'_>, id: &str) -> &'static str {
    if tx.directory().is_disabled(id) { "disabled" } else { "enabled" }
}

fn view(tx: &Transaction<'_>, user: &User) -> Result<Value> {
    let groups = tx.open("ListGroupsForUser", &user.name).map(|user| tx.groups_of(&user));
    let groups: Vec<_> = unless_denied(tx, groups)?.iter().map(|group| &group.name).collect();
    Ok(json!({
        "status": status(tx, &user.id),
        "policyName": unless_denied(tx, attached_names::<User>(tx, &user.name))?.join(","),
        "memberOf": groups,
        "updatedAt": date(user.created_ms),
    }))
}
