//! Access keys.

use super::actor::{Reply, actor, rejected};
use super::users;
use crate::api::services::Services;
use ashlar_admin::Call;
use ashlar_api::{ApiError, Empty, iam as api};
use ashlar_iam::{Actor, BucketGrant, Code, Result, Transaction, check_key_pair};
use ashlar_s3::SecretKey;
use ashlar_types::identity::{AccessKey, User};
use std::sync::Arc;

/// The name of the inline policy that restricts a key to its buckets.
const GRANT_POLICY: &str = "bucket-access";
const BUCKETS_MAX: usize = 32;

pub(super) async fn list(
    services: Arc<Services>,
    call: Call,
    request: api::ListKeys,
) -> Reply<api::Keys> {
    let actor =
        actor(&services, &call, request.account.as_deref(), request.user.as_deref().unwrap_or("*"))
            .await?;
    let keys = actor.read(|tx| {
        let keys = match &request.user {
            Some(user) => tx.keys(Some(user))?,
            None => tx.visible_keys()?,
        };
        Ok(keys.into_iter().map(|key| view(tx, &call, key)).collect())
    });
    Ok(api::Keys { keys: keys.await.map_err(rejected)? })
}

pub(super) async fn create(
    services: Arc<Services>,
    call: Call,
    request: api::CreateKey,
) -> Reply<api::NewKey> {
    let user = request.user.as_deref();
    let actor =
        actor(&services, &call, request.account.as_deref(), user.unwrap_or_default()).await?;
    if request.buckets.len() > BUCKETS_MAX {
        return Err(ApiError::invalid(format!(
            "a key takes at most {BUCKETS_MAX} buckets; write a policy for more"
        )));
    }
    let grant = BucketGrant { places: &request.buckets, read: request.read, write: request.write };
    let is_restricted = grant.read || grant.write || !grant.places.is_empty();
    let document = is_restricted.then(|| grant.document()).transpose().map_err(rejected)?;
    let (mut key, secret_key) = seal(&actor, request.import.as_ref()).await.map_err(rejected)?;
    key.expires_ms = request.expires_ms;
    let missing_buckets = missing_buckets(&services, grant).await.map_err(rejected)?;
    let created = actor.write(|tx| {
        if is_restricted || !request.policies.is_empty() {
            create_owner(tx, user.unwrap_or_default(), &request.policies, document.as_deref())?;
        }
        let added = tx.add_key(user, &key);
        let (key, user) =
            hint(added, Code::NoSuchEntity, "give a bucket or a policy to create it with the key")?;
        Ok(api::Key { user: user.map(|user| user.name), ..view(tx, &call, &key) })
    });
    let key = created.await.map_err(rejected)?;
    call.set_resource(format_args!(
        "{}:{} {}",
        actor.caller.account.id,
        key.user.as_deref().unwrap_or_default(),
        key.access_key
    ));
    Ok(api::NewKey { key, secret_key, missing_buckets })
}

pub(super) async fn update(
    services: Arc<Services>,
    call: Call,
    request: api::UpdateKey,
) -> Reply<api::Key> {
    let id = &request.access_key;
    let actor = actor(&services, &call, request.account.as_deref(), id).await?;
    let expires_ms = request.expires_ms.map(|time| (time > 0).then_some(time));
    let updated = actor.write(|tx| {
        let key = tx.update_key(tx.key_user(id), id, request.active, expires_ms)?;
        Ok(view(tx, &call, &key))
    });
    updated.await.map_err(rejected)
}

pub(super) async fn set_secret(
    services: Arc<Services>,
    call: Call,
    api::SetKeySecret { account, access_key, secret_key, .. }: api::SetKeySecret,
) -> Reply<Empty> {
    let actor = actor(&services, &call, account.as_deref(), &access_key).await?;
    let (key, _) =
        seal(&actor, Some(&api::KeyPair { access_key, secret_key })).await.map_err(rejected)?;
    actor.write(|tx| tx.replace_secret(tx.key_user(&key.id), &key)).await.map_err(rejected)?;
    Ok(Empty {})
}

pub(super) async fn delete(
    services: Arc<Services>,
    call: Call,
    request: api::DeleteKey,
) -> Reply<Empty> {
    let id = &request.access_key;
    let actor = actor(&services, &call, request.account.as_deref(), id).await?;
    actor.write(|tx| tx.delete_key(tx.key_user(id), id)).await.map_err(rejected)?;
    Ok(Empty {})
}

pub(super) async fn revoke_sessions(
    services: Arc<Services>,
    call: Call,
    request: api::ByName,
) -> Reply<Empty> {
    let actor = actor(&services, &call, request.account.as_deref(), &request.name).await?;
    actor.write(|tx| tx.revoke_sessions(&request.name)).await.map_err(rejected)?;
    Ok(Empty {})
}

/// The user must be new: the key would also have every permission of an existing one.
fn create_owner(
    tx: &mut Transaction<'_>,
    name: &str,
    policies: &[String],
    grant: Option<&str>,
) -> Result<()> {
    let remedy = "choose another name, or omit the permissions to add a key to that user";
    hint(users::create_with(tx, name, policies), Code::EntityAlreadyExists, remedy)?;
    grant.map_or(Ok(()), |document| tx.put_inline::<User>(name, GRANT_POLICY, document))
}

fn hint<T>(mut result: Result<T>, code: Code, remedy: &str) -> Result<T> {
    if let Err(error) = &mut result
        && error.code == code
    {
        error.message.extend(["; ", remedy]);
    }
    result
}

async fn seal(
    actor: &Actor,
    import: Option<&api::KeyPair>,
) -> Result<(AccessKey, Option<api::Secret>)> {
    let account = &actor.caller.account.id;
    let Some(api::KeyPair { access_key, secret_key: api::Secret(secret) }) = import else {
        let (key, secret) = actor.auth.new_access_key(account, None).await?;
        return Ok((key, Some(api::Secret(secret.expose().to_owned()))));
    };
    check_key_pair(access_key, secret)?;
    Ok((
        actor.auth.import_access_key(account, None, access_key, &SecretKey::new(secret)).await?,
        None,
    ))
}

async fn missing_buckets(services: &Services, grant: BucketGrant<'_>) -> Result<Vec<String>> {
    let mut missing = Vec::new();
    for (name, _) in grant.buckets()? {
        if services.client.bucket(&name).await?.is_none() {
            missing.push(name.to_string());
        }
    }
    Ok(missing)
}

fn view(tx: &Transaction<'_>, call: &Call, key: &AccessKey) -> api::Key {
    api::Key {
        access_key: key.id.clone(),
        user: tx.key_user(&key.id).map(str::to_owned),
        active: key.active,
        expired: key.expires_ms.is_some_and(|expiry| expiry <= call.origin.now_ms),
        created_ms: key.created_ms,
        expires_ms: key.expires_ms,
        last_used_ms: tx.last_used_ms(&key.id).ok().flatten(),
    }
}
