//! Plans accounts, their limits and their quotas.

use super::{Action, Planner};
use crate::api::provision::declaration::{Account, LIMITS};
use crate::api::provision::syntax::At;
use ashlar_api::{iam, quotas};
use ashlar_iam::accounts;
use ashlar_types::account_quota::UNLIMITED;
use ashlar_types::identity::{self, AccessKey, FIRST_ACCOUNT};
use serde_json::{Map, json};

impl Planner<'_> {
    pub(super) fn create_account(&mut self, declared: &Account) {
        let Some(name) = &declared.name else { return };
        let email = declared.email.as_ref().map(|email| email.value.clone());
        match accounts::find(&self.state.directory, name) {
            Ok(found) if found.id == FIRST_ACCOUNT => {
                self.refuse(
                    declared.line,
                    "declare the first account at the top level of the file",
                );
            }
            Ok(found) => {
                if let Some(At { line, .. }) =
                    declared.email.as_ref().filter(|_| email != found.email)
                {
                    self.refuse(*line, "the email address of an account cannot be changed");
                }
            }
            Err(_) => {
                let body = json!({"name": name, "email": email});
                let (id, name) = (self.new_id(), name.clone());
                let account = identity::Account { id, name, email, ..Default::default() };
                let key = AccessKey::default();
                if self.rehearse(declared.line, |tx| accounts::create(tx, &account, &key)).is_some()
                {
                    let description = format!("create account {}", account.name);
                    self.push(declared.line, description, Action::CreateAccount(body));
                }
            }
        }
    }

    pub(super) fn update_account(&mut self, declared: &Account) {
        let directory = &self.state.directory;
        let Some(stored) = directory.get::<identity::Account>(self.account_id()).cloned() else {
            return;
        };
        let (account, update) = (&stored.name, iam::UPDATE_ACCOUNT.spec);
        if let Some(At { line, value }) = &declared.quota
            && value
                .iter()
                .any(|(&resource, &limit)| directory.limit(&stored.id, resource) != limit)
        {
            let limits = Map::from_iter(value.iter().map(|(resource, &limit)| {
                (resource.name().to_owned(), json!((limit != UNLIMITED).then_some(limit)))
            }));
            let body = json!({"account": account, "limits": limits});
            self.push(*line, "set the quota", Action::Admin(quotas::SET_QUOTA.spec, body));
        }
        if let Some(At { line, value }) = &declared.limits {
            let current = json!(stored.limits);
            let differs = |(key, limit): (&str, &Option<u64>)| {
                limit.is_some_and(|limit| limit != current[key].as_u64().unwrap_or(0))
            };
            if LIMITS.into_iter().zip(value).any(differs) {
                let limits = LIMITS.into_iter().zip(value).map(|(key, it)| (key.into(), json!(it)));
                let body = json!({"account": account, "limits": Map::from_iter(limits)});
                self.push(*line, "set the rate limits", Action::Admin(update, body));
            }
        }
        if let Some(&At { line, value }) = declared.disabled.as_ref()
            && value != stored.disabled
        {
            let description = if value { "disable access" } else { "enable access" };
            let body = json!({"account": account, "disabled": value});
            self.push(line, description, Action::Admin(update, body));
        }
    }
}
