//! Account quotas: shows and changes them, and finds the accounts that are above them.

use crate::api::iam::actor::{Reply, rejected};
use crate::api::services::{Routes, Services, failed};
use crate::api::usage::selected_account;
use crate::api::usage_totals::Totals;
use ashlar_admin::Call;
use ashlar_api::iam::InAccount;
use ashlar_api::status::{Health, Problem};
use ashlar_api::{ApiError, Empty, quotas as api};
use ashlar_client::Failure;
use ashlar_iam::accounts;
use ashlar_types::account_quota::{AccountQuota, Resource, UNLIMITED};
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::GET_QUOTA, get);
    routes.add(&api::SET_QUOTA, set);
}

async fn get(services: Arc<Services>, call: Call, request: InAccount) -> Reply<api::AccountQuota> {
    let Services { auth, client, .. } = &*services;
    let id = selected_account(
        &*auth.directory().await.map_err(failed)?,
        &call,
        request.account.as_deref(),
    )?;
    let id = id.as_ref().unwrap_or(&call.caller.account.id);
    let mut used = client.account_storage(id).await.map_err(failed)?;
    used.extend(client.account_usage().await.map_err(failed)?.remove(id).unwrap_or_default());
    let (directory, mut quota) = (auth.last_known(), api::AccountQuota::default());
    used.insert(Resource::IdentityBytes, directory.identity_bytes(id));
    for &resource in Resource::ALL {
        let limit = Some(directory.limit(id, resource)).filter(|&limit| limit != UNLIMITED);
        quota.limits.insert(resource.name().to_owned(), limit);
        quota.used.insert(resource.name().to_owned(), used.get(&resource).copied().unwrap_or(0));
    }
    Ok(quota)
}

async fn set(services: Arc<Services>, call: Call, request: api::SetAccountQuota) -> Reply<Empty> {
    call.set_resource(format_args!("{:.64}", request.account));
    let reset = request.reset.iter().map(|name| resource(name)).collect::<Reply<Vec<_>>>()?;
    let limits = request
        .limits
        .iter()
        .map(|(name, limit)| Ok((resource(name)?, limit.unwrap_or(UNLIMITED))))
        .collect::<Reply<Vec<_>>>()?;
    let update = services.auth.update(|directory, changes| {
        let id = &accounts::find(directory, &request.account)?.id;
        let mut all = directory.get::<AccountQuota>(id).cloned().unwrap_or_default().limits;
        all.retain(|resource, _| !reset.contains(resource));
        all.extend(limits.iter().copied());
        changes.put(AccountQuota::new(id, all));
        Ok(Empty {})
    });
    update.await.map_err(rejected)
}

/// An account that is near or above its limit on stored bytes or objects.
pub(super) struct FullAccount {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) resource: Resource,
    pub(super) used: u64,
}

/// Whether 90% of a quota is used. Writes fail before all of it is.
pub(super) fn is_nearly_reached(used: u64, limit: u64) -> bool {
    used > 0 && used >= limit - limit / 10
}

/// A note for each limit that an account is above, and the accounts that are full.
pub(super) async fn exceeded(
    services: &Services,
    counted: &Totals,
) -> Result<(Vec<Problem>, Vec<FullAccount>), Failure> {
    let mut usage = services.client.account_usage().await?;
    for (account, held) in &counted.accounts {
        let stored = [(Resource::StoredBytes, held.used()), (Resource::Objects, held.objects)];
        usage.entry(account.clone()).or_default().extend(stored);
    }
    let (directory, mut notes, mut full) = (services.auth.last_known(), Vec::new(), Vec::new());
    for account in directory.accounts() {
        let mut used = usage.remove(&account.id).unwrap_or_default();
        used.insert(Resource::IdentityBytes, directory.identity_bytes(&account.id));
        for (resource, used) in used {
            let (name, limit) = (&account.name, directory.limit(&account.id, resource));
            let is_storage = matches!(resource, Resource::StoredBytes | Resource::Objects);
            if is_storage && is_nearly_reached(used, limit) {
                full.push(FullAccount {
                    id: account.id.clone(),
                    name: name.clone(),
                    resource,
                    used,
                });
            }
            let what = if is_storage { "objects in buckets without a history" } else { "some" };
            notes.extend((used > limit).then(|| Problem {
                severity: Health::Healthy,
                summary: format!("the account {name} is above its quota of {} ({used} of {limit}) and cannot add more", resource.name()),
                remedy: format!("raise the limit with `ashlar account quota {name}`, or have the account delete {what}"),
            }));
        }
    }
    Ok((notes, full))
}

fn resource(name: &str) -> Reply<Resource> {
    Resource::ALL.iter().copied().find(|resource| resource.name() == name).ok_or_else(|| {
        let known: Vec<_> = Resource::ALL.iter().map(|resource| resource.name()).collect();
        ApiError::invalid(format!("there is no resource \"{name:.64}\"; use {}", known.join(", ")))
    })
}
