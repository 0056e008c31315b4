//! Accounts. Their routes are open only to cluster administrators.

use super::actor::{Reply, actor, rejected};
use crate::api::services::{Services, failed};
use ashlar_admin::Call;
use ashlar_api::{ApiError, Empty, iam as api};
use ashlar_iam::accounts;
use ashlar_types::identity::{Account, AccountLimits};
use std::sync::Arc;

pub(super) async fn list(services: Arc<Services>, _: Call, _: Empty) -> Reply<api::Accounts> {
    let directory = services.auth.directory().await.map_err(failed)?;
    let mut accounts: Vec<_> = directory.accounts().cloned().map(view).collect();
    accounts.sort_by_cached_key(|account| account.name.to_ascii_lowercase());
    Ok(api::Accounts { accounts })
}

pub(super) async fn create(
    services: Arc<Services>,
    call: Call,
    request: api::CreateAccount,
) -> Reply<api::NewAccount> {
    let actor = actor(&services, &call, None, &request.name).await?;
    let mut account = Account { email: request.email, ..actor.auth.new_account(&request.name) };
    change_limits(&mut account.limits, &request.limits);
    let (key, secret) = actor.auth.new_access_key(&account.id, None).await.map_err(failed)?;
    actor.write(|tx| accounts::create(tx, &account, &key)).await.map_err(rejected)?;
    let secret_key = api::Secret(secret.expose().to_owned());
    Ok(api::NewAccount { account: view(account), access_key: key.id, secret_key })
}

pub(super) async fn update(
    services: Arc<Services>,
    call: Call,
    request: api::UpdateAccount,
) -> Reply<api::Account> {
    let actor = actor(&services, &call, None, &request.account).await?;
    let updated = actor.write(|tx| {
        let mut account = accounts::find(tx.directory(), &request.account)?.clone();
        account.disabled = request.disabled.unwrap_or(account.disabled);
        change_limits(&mut account.limits, &request.limits);
        accounts::update(tx, &account)?;
        Ok(view(account))
    });
    updated.await.map_err(rejected)
}

pub(super) async fn delete(
    services: Arc<Services>,
    call: Call,
    request: api::DeleteAccount,
) -> Reply<Empty> {
    let name = &request.account;
    let actor = actor(&services, &call, None, name).await?;
    let account =
        actor.read(|tx| accounts::find(tx.directory(), name).cloned()).await.map_err(rejected)?;
    let buckets = services.client.account_buckets(&account.id).await.map_err(failed)?;
    if let Some(bucket) = buckets.iter().find(|bucket| bucket.owner == account.id) {
        return Err(ApiError::conflict(format!(
            "the account {name:?} still owns the bucket {}; delete that first",
            bucket.name
        )));
    }
    actor.write(|tx| accounts::delete(tx, &account.id)).await.map_err(rejected)?;
    Ok(Empty {})
}

fn change_limits(limits: &mut AccountLimits, changes: &api::Limits) {
    for (limit, change) in [
        (&mut limits.requests_per_second, changes.requests_per_second),
        (&mut limits.upload_bytes_per_second, changes.upload_bytes_per_second),
        (&mut limits.download_bytes_per_second, changes.download_bytes_per_second),
    ] {
        *limit = change.or(*limit).filter(|&rate| rate > 0);
    }
}

fn view(account: Account) -> api::Account {
    let Account { id, name, canonical_id, email, disabled, limits, created_ms, .. } = account;
    let limits = api::Limits {
        requests_per_second: limits.requests_per_second,
        upload_bytes_per_second: limits.upload_bytes_per_second,
        download_bytes_per_second: limits.download_bytes_per_second,
    };
    api::Account { id, name, canonical_id, email, disabled, limits, created_ms }
}
