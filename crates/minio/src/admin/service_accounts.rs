//! `mc admin accesskey` and `mc admin user svcacct`.

use super::call::{Call, Reply, date, empty, is_enabled};
use super::documents::{as_submitted, to_stored};
use super::error::{Error, Result, unless_denied};
use super::names::check_case;
use ashlar_iam::Transaction;
use ashlar_s3::access::CallerKind;
use ashlar_types::identity::{AccessKey, EntityKind, KeyDetails, User};
use http::StatusCode;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// The body of a creation or, under the aliases, of a change. An empty text counts as absent.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fields {
    target_user: Option<String>,
    access_key: Option<String>,
    #[serde(alias = "newSecretKey")]
    secret_key: Option<String>,
    #[serde(alias = "newPolicy")]
    policy: Option<Box<RawValue>>,
    #[serde(alias = "newStatus")]
    status: Option<String>,
    #[serde(alias = "newName")]
    name: Option<String>,
    #[serde(alias = "newDescription")]
    description: Option<String>,
    #[serde(alias = "newExpiration")]
    expiration: Option<String>,
}

impl Fields {
    /// Validates the fields other than the credentials, and returns a function that applies them.
    fn change(&self) -> Result<impl Fn(&mut AccessKey, &mut KeyDetails)> {
        let active = given(self.status.as_deref()).map(is_enabled).transpose()?;
        let expires_ms = given(self.expiration.as_deref()).map(expiry).transpose()?;
        let policy = self.policy.as_ref().map(|raw| key_policy(raw.get())).transpose()?;
        Ok(move |key: &mut AccessKey, details: &mut KeyDetails| {
            key.active = active.unwrap_or(key.active);
            key.expires_ms = expires_ms.unwrap_or(key.expires_ms);
            if let Some(policy) = &policy {
                details.policy.clone_from(policy);
            }
            if let Some(name) = given(self.name.as_deref()) {
                name.clone_into(&mut details.name);
            }
            if let Some(description) = given(self.description.as_deref()) {
                description.clone_into(&mut details.description);
            }
        })
    }
}

pub(super) async fn create(call: &mut Call<'_>) -> Reply {
    let (fields, auth) = (call.sealed_body::<Fields>().await?, &call.shared.auth);
    let (new_id, new_secret) = (auth.new_id(EntityKind::AccessKey), auth.new_secret());
    let id = given(fields.access_key.as_deref()).unwrap_or(&new_id);
    let secret = given(fields.secret_key.as_deref()).unwrap_or_else(|| new_secret.expose());
    let user = given(fields.target_user.as_deref());
    call.audit("accessKey", id);
    call.audit("user", user.unwrap_or_default());
    let (mut key, mut details) = (call.new_key(id, secret).await?, KeyDetails::default());
    fields.change()?(&mut key, &mut details);
    let written = call.actor.write(|tx| {
        tx.add_service_account(owner(call, tx, user), &key, &details)?;
        user.map_or(Ok(()), |name| check_case::<User>(tx, name))
    });
    written.await?;
    let expiration = date(key.expires_ms.unwrap_or_default());
    let credentials = json!({"accessKey": id, "secretKey": secret, "expiration": expiration});
    call.sealed_reply(json!({"credentials": credentials})).await
}

pub(super) async fn update(call: &Call<'_>) -> Reply {
    let (id, fields) = (call.param("accessKey")?, call.sealed_body::<Fields>().await?);
    let change = fields.change()?;
    let replacement = match given(fields.secret_key.as_deref()) {
        Some(secret) => Some(call.new_key(id, secret).await?),
        None => None,
    };
    let written = call.actor.write(|tx| {
        tx.update_service_account(id, |key, details| {
            change(key, details);
            if let Some(new) = &replacement {
                key.sealed_secret.clone_from(&new.sealed_secret);
            }
        })
    });
    written.await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn delete(call: &Call<'_>) -> Reply {
    let id = call.param("accessKey")?;
    call.actor.write(|tx| tx.delete_service_account(id)).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(super) async fn get(call: &Call<'_>) -> Reply {
    let id = call.optional("accessKey").unwrap_or_else(|| call.signer());
    let found = call.actor.read(|tx| {
        let (key, details) = tx.service_account("ListAccessKeys", id)?;
        let mut view = view(call, tx, key, details);
        let policy = details.policy.as_deref().map(|text| as_submitted(text).to_string());
        view["policy"] = policy.unwrap_or_default().into();
        view["expiration"] = key.expires_ms.map(date).into();
        view["userType"] = "Service Account".into();
        view["userProvider"] = "builtin".into();
        Ok(view)
    });
    call.sealed_reply(found.await?).await
}

pub(super) async fn list(call: &Call<'_>) -> Reply {
    let accounts = call.actor.read(|tx| views(call, tx, call.optional("user"))).await?;
    call.sealed_reply(json!({"accounts": accounts})).await
}

/// Sessions are not stored, so none are listed.
pub(super) async fn list_by_user(call: &Call<'_>) -> Reply {
    let kind = call.optional("listType").unwrap_or("all");
    let listed = call.actor.read(|tx| {
        let mut users = call.all("users");
        if users.is_empty() {
            users.extend(own_name(call, tx));
        }
        if call.optional("all") == Some("true") {
            // `mc` asks for all users by default, also when the caller may see only itself.
            let all = unless_denied(tx, tx.list::<User>())?;
            users.extend(all.into_iter().map(|user| user.name.as_str()));
        }
        let mut listed = json!({});
        for user in users {
            let keys = views(call, tx, Some(user))?;
            if kind == "users-only" {
                listed[user] = json!({});
            } else if kind == "all" || (kind == "svcacc-only" && !keys.is_empty()) {
                listed[user] = json!({"serviceAccounts": keys});
            }
        }
        Ok(listed)
    });
    call.sealed_reply(listed.await?).await
}

fn views(
    call: &Call<'_>,
    tx: &Transaction<'_>,
    user: Option<&str>,
) -> ashlar_iam::Result<Vec<Value>> {
    let owned = tx.service_accounts(owner(call, tx, user))?;
    Ok(owned.into_iter().map(|(key, details)| view(call, tx, key, details)).collect())
}

fn view(call: &Call<'_>, tx: &Transaction<'_>, key: &AccessKey, details: &KeyDetails) -> Value {
    json!({
        "accessKey": key.id,
        "parentUser": tx.key_user(&key.id).or_else(|| own_name(call, tx)),
        "accountStatus": if key.active { "on" } else { "off" },
        "impliedPolicy": details.policy.is_none(),
        "name": details.name,
        "description": details.description,
        "expiration": date(key.expires_ms.unwrap_or_default()),
    })
}

/// The caller's user name. That of a root is the id of its key.
fn own_name<'a>(call: &'a Call<'_>, tx: &Transaction<'a>) -> Option<&'a str> {
    let caller = &call.actor.caller;
    match &caller.kind {
        CallerKind::User { name, .. } => Some(name),
        CallerKind::Root if caller.is_first_account() => {
            tx.directory().root_key_ids(call.actor.origin.now_ms).last()
        }
        CallerKind::Root => Some(call.signer()),
        _ => None,
    }
}

/// `None` is the caller. A user takes precedence over a root of the same name.
fn owner<'a>(call: &Call<'_>, tx: &Transaction<'_>, user: Option<&'a str>) -> Option<&'a str> {
    let exists = |name| tx.directory().named::<User>(tx.account(), name).is_some();
    user.filter(|&name| exists(name) || own_name(call, tx) != Some(name))
}

fn given(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

/// Clients write "never" as the start of the year 1 or 1970.
fn expiry(text: &str) -> Result<Option<u64>> {
    let invalid = |_| Error::invalid("the expiration must be a time such as 2030-01-31T00:00:00Z");
    let time: jiff::Timestamp = text.parse().map_err(invalid)?;
    Ok(u64::try_from(time.as_millisecond()).ok().filter(|&ms| ms > 0))
}

/// A document whose fields are all empty stands for no policy.
fn key_policy(text: &str) -> Result<Option<String>> {
    let is_blank = |value: &Value| value.is_null() || value == "" || *value == json!([]);
    match serde_json::from_str(text) {
        Ok(Value::Object(fields)) if fields.values().all(is_blank) => Ok(None),
        _ => to_stored(text).map(Some),
    }
}
