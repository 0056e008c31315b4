//! Manages the master key and the named keys of SSE-KMS.

use crate::api::iam::actor::{Reply, actor};
use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::encryption::{
    self as api, KmsKey, KmsKeyAccess, KmsKeys, MasterKeyFile, MasterKeyStatus, RotateMasterKey,
};
use ashlar_api::iam::{ByName, InAccount, Secret};
use ashlar_api::{ApiError, Empty};
use ashlar_auth::KeyError;
use ashlar_crypto::Key;
use ashlar_types::keyring::{KeyRestriction, Keyring, NamedKey};
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::MASTER_KEY_STATUS, status);
    routes.add(&api::EXPORT_MASTER_KEY, export);
    routes.add(&api::CONFIRM_EXPORT, confirm_export);
    routes.add(&api::IMPORT_MASTER_KEY, import);
    routes.add(&api::ROTATE_MASTER_KEY, rotate);
    routes.add(&api::LIST_KMS_KEYS, list_keys);
    routes.add(&api::CREATE_KMS_KEY, create_key);
    routes.add(&api::ROTATE_KMS_KEY, rotate_key);
    routes.add(&api::DISABLE_KMS_KEY, set_disabled::<true>);
    routes.add(&api::ENABLE_KMS_KEY, set_disabled::<false>);
    routes.add(&api::GET_KMS_KEY_ACCESS, key_access);
    routes.add(&api::RESTRICT_KMS_KEY, set_restricted::<true>);
    routes.add(&api::UNRESTRICT_KMS_KEY, set_restricted::<false>);
}

async fn status(services: Arc<Services>, _: Call, _: Empty) -> Reply<MasterKeyStatus> {
    let missing = services.auth.missing_master_keys().await.map_err(failed)?;
    let directory = services.auth.last_known();
    Ok(MasterKeyStatus {
        fingerprint: directory.keyring().and_then(Keyring::master).map(str::to_owned),
        exported: directory.keyring().is_some_and(|keyring| keyring.exported),
        missing,
    })
}

async fn export(services: Arc<Services>, call: Call, _: Empty) -> Reply<MasterKeyFile> {
    require_root(&call)?;
    let key = services.auth.master_key().await.map_err(failed)?;
    call.set_resource(key.fingerprint());
    Ok(MasterKeyFile { key: Secret(key.to_text()) })
}

async fn confirm_export(
    services: Arc<Services>,
    call: Call,
    file: MasterKeyFile,
) -> Reply<MasterKeyStatus> {
    let fingerprint = received_key(&call, &file.key)?.fingerprint();
    services.auth.confirm_master_key_export(&fingerprint).await.map_err(rejected)?;
    status(services, call, Empty {}).await
}

async fn import(
    services: Arc<Services>,
    call: Call,
    file: MasterKeyFile,
) -> Reply<MasterKeyStatus> {
    let key = received_key(&call, &file.key)?;
    services.auth.import_master_key(&key).await.map_err(rejected)?;
    status(services, call, Empty {}).await
}

async fn rotate(
    services: Arc<Services>,
    call: Call,
    request: RotateMasterKey,
) -> Reply<MasterKeyStatus> {
    let key = received_key(&call, &request.key)?;
    services.auth.rotate_master_key(&key, request.allow_missing).await.map_err(rejected)?;
    status(services, call, Empty {}).await
}

async fn list_keys(services: Arc<Services>, call: Call, request: InAccount) -> Reply<KmsKeys> {
    let all = ByName { account: request.account, name: "*".to_owned() };
    let account = authorized_account(&services, &call, &all, "kms:ListKeys").await?;
    let directory = services.auth.directory().await.map_err(failed)?;
    let keys = directory.list(&account).map(|key| view(&services, key)).collect();
    Ok(KmsKeys { keys })
}

async fn create_key(services: Arc<Services>, call: Call, request: ByName) -> Reply<KmsKey> {
    let account = authorized_account(&services, &call, &request, "kms:CreateKey").await?;
    let key =
        services.auth.for_caller(&call.caller).create_named_key(&account, &request.name).await;
    Ok(view(&services, &key.map_err(rejected)?))
}

async fn rotate_key(services: Arc<Services>, call: Call, request: ByName) -> Reply<KmsKey> {
    let account = authorized_account(&services, &call, &request, "kms:RotateKeyOnDemand").await?;
    let key =
        services.auth.for_caller(&call.caller).rotate_named_key(&account, &request.name).await;
    Ok(view(&services, &key.map_err(rejected)?))
}

async fn set_disabled<const DISABLED: bool>(
    services: Arc<Services>,
    call: Call,
    request: ByName,
) -> Reply<KmsKey> {
    let action = if DISABLED { "kms:DisableKey" } else { "kms:EnableKey" };
    let account = authorized_account(&services, &call, &request, action).await?;
    let key = services
        .auth
        .for_caller(&call.caller)
        .set_named_key_disabled(&account, &request.name, DISABLED)
        .await;
    Ok(view(&services, &key.map_err(rejected)?))
}

async fn key_access(services: Arc<Services>, call: Call, request: ByName) -> Reply<KmsKeyAccess> {
    let account = authorized_account(&services, &call, &request, "kms:GetKeyPolicy").await?;
    let directory = services.auth.directory().await.map_err(failed)?;
    let key = directory.get::<NamedKey>(&NamedKey::id_of(&account, &request.name));
    let key =
        key.ok_or_else(|| ApiError::not_found("the key does not exist; see `ashlar kms ls`"))?;
    Ok(access_view(directory.get::<KeyRestriction>(&key.id).is_some()))
}

async fn set_restricted<const RESTRICTED: bool>(
    services: Arc<Services>,
    call: Call,
    request: ByName,
) -> Reply<KmsKeyAccess> {
    let account = authorized_account(&services, &call, &request, "kms:PutKeyPolicy").await?;
    let auth = services.auth.for_caller(&call.caller);
    auth.set_named_key_restricted(&account, &request.name, RESTRICTED).await.map_err(rejected)?;
    Ok(access_view(RESTRICTED))
}

/// The id of the key's account, if the caller may perform `action` on the key.
async fn authorized_account(
    services: &Services,
    call: &Call,
    key: &ByName,
    action: &str,
) -> Reply<String> {
    let mut acting = call.clone();
    acting.caller = actor(services, call, key.account.as_deref(), &key.name).await?.caller;
    let account = acting.caller.account.id.clone();
    acting.authorize(action, &arn(services, &account, &key.name))?;
    Ok(account)
}

/// Together with a backup, the master key reveals every secret, so any other caller would gain rights.
fn require_root(call: &Call) -> Reply<()> {
    if !call.caller.is_root_key() {
        return Err(ApiError::denied(
            "only the root can handle the master key: sign with the root key, or use --member",
        ));
    }
    if !call.is_secure {
        return Err(ApiError::invalid(
            "the master key needs an encrypted connection: use HTTPS or --member",
        ));
    }
    Ok(())
}

fn received_key(call: &Call, Secret(text): &Secret) -> Reply<Key> {
    require_root(call)?;
    let key = Key::from_text(text.as_bytes()).map_err(ApiError::invalid)?;
    call.set_resource(key.fingerprint());
    Ok(key)
}

fn view(services: &Services, key: &NamedKey) -> KmsKey {
    KmsKey {
        name: key.name.clone(),
        arn: arn(services, &key.account, &key.name),
        versions: key.versions.len(),
        disabled: key.disabled,
        created_ms: key.created_ms,
    }
}

fn access_view(require_allow: bool) -> KmsKeyAccess {
    let mut access = KmsKeyAccess::default();
    access.require_allow = require_allow;
    access
}

fn arn(services: &Services, account: &str, name: &str) -> String {
    format!("arn:aws:kms:{}:{account}:key/{name}", services.config.s3.region)
}

fn rejected(error: KeyError) -> ApiError {
    match error {
        KeyError::Refused(reason) => ApiError::conflict(reason),
        KeyError::Cluster(failure) => failed(failure),
    }
}
