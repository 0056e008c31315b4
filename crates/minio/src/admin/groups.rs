//! `mc admin group`.

use super::call::{Call, Reply, date, parse, plain_reply};
use super::error::{Error, unless_denied};
use super::names::check_case;
use super::policies::attached_names;
use super::users::status;
use ashlar_iam::{Result, Transaction};
use ashlar_types::identity::{Group, User};
use ashlar_types::journal::CHANGES_MAX;
use http::Response;
use serde::Deserialize;
use serde_json::json;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct UpdateMembers {
    group: String,
    members: Option<Vec<String>>,
    #[serde(default)]
    is_remove: bool,
}

/// Adding members creates the group if necessary. Removing none deletes it.
pub(super) async fn update(call: &mut Call<'_>) -> Reply {
    let UpdateMembers { group, members, is_remove } = parse(&call.body)?;
    let members = members.unwrap_or_default();
    call.audit("group", &group);
    call.audit(if is_remove { "remove" } else { "add" }, &members.join(","));
    if members.len() >= CHANGES_MAX {
        return Err(Error::invalid(format!("give fewer than {CHANGES_MAX} members at a time")));
    }
    let change = |tx: &mut Transaction<'_>| match is_remove {
        true if members.is_empty() => delete(tx, &group),
        true => members.iter().try_for_each(|user| tx.remove_member(&group, user)),
        false => {
            if tx.directory().named::<Group>(tx.account(), &group).is_none() {
                tx.create_group(&group, "/")?;
            }
            tx.open::<Group>("AddUserToGroup", &group)?;
            members.iter().try_for_each(|user| tx.add_member(&group, user))
        }
    };
    let written = call.actor.write(|tx| {
        change(tx)?;
        members.iter().try_for_each(|user| check_case::<User>(tx, user))?;
        check_case::<Group>(tx, &group)
    });
    written.await?;
    Ok(Response::default())
}

pub(super) async fn get(call: &Call<'_>) -> Reply {
    let name = call.param("group")?;
    let view = call.actor.read(|tx| {
        let group: Group = tx.open("GetGroup", name)?;
        let members: Vec<_> = tx.members(&group).iter().map(|user| &user.name).collect();
        Ok(json!({
            "name": group.name,
            "status": status(tx, &group.id),
            "members": members,
            "policy": unless_denied(tx, attached_names::<Group>(tx, name))?.join(","),
            "updatedAt": date(group.created_ms),
        }))
    });
    Ok(plain_reply(&view.await?))
}

pub(super) async fn list(call: &Call<'_>) -> Reply {
    let names =
        call.actor.read(|tx| Ok(tx.list::<Group>()?.iter().map(|group| &*group.name).collect()));
    Ok(plain_reply(&names.await?))
}

fn delete(tx: &mut Transaction<'_>, name: &str) -> Result<()> {
    for arn in tx.open::<Group>("DeleteGroup", name)?.permissions.attached {
        tx.detach::<Group>(name, &arn)?;
    }
    tx.delete_group(name)
}
