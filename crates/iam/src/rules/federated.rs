//! Gives sessions to users whom an identity provider has authenticated.

use super::accounts;
use super::sessions::{DEFAULT_SECONDS, Terms};
use super::transaction::{ConditionKeys, Transaction};
use crate::error::{Code, Result, ensure};
use ashlar_auth::{Directory, Session, Subject};
use ashlar_policy::partial::{COVERED_POLICIES, PARTIAL_KEYS, fingerprints};
use ashlar_policy::{Kind, Policy, decisive_values};
use ashlar_s3::access::Caller;
use ashlar_types::identity::ManagedPolicy;
use std::collections::BTreeSet;
use std::sync::Arc;

// These limits keep the session token small enough for a header.
const POLICIES_MAX: usize = 30;
const NAME_BYTES_MAX: usize = 255;
const KEY_BYTES_MAX: usize = 3072;
/// The room for condition keys in the console's cookie.
const COOKIE_KEY_BYTES: usize = 1024;

/// MinIO's built-in policies, which `mc` and migrations replace with policies of the account.
const REPLACEABLE: [&str; 5] =
    ["consoleAdmin", "diagnostics", "readonly", "readwrite", "writeonly"];

/// An authenticated user of an identity provider.
#[derive(Debug)]
pub struct FederatedUser {
    pub(crate) provider: &'static str,
    /// The name or id of the provider's account.
    pub(crate) account: String,
    pub(crate) name: String,
    pub(crate) policies: BTreeSet<String>,
    /// A claim may also list names that are meant for other applications.
    pub(crate) ignores_unknown_policies: bool,
    pub(crate) keys: ConditionKeys,
    /// These can be large, so a session may omit those that its policies do not use.
    pub(crate) optional_keys: ConditionKeys,
}

impl<'a> Transaction<'a> {
    pub(crate) fn federated_session(
        &self,
        user: &FederatedUser,
        mut terms: Terms<'_>,
        seconds_max: u32,
    ) -> Result<(Session, Caller)> {
        user.check()?;
        ensure!(
            !self.directory.is_paused(),
            ServiceUnavailable,
            "access is paused after a restore"
        );
        let unusable = || {
            Code::AccessDenied.because(format_args!(
                "the provider's account {:?} is disabled or does not exist",
                user.account
            ))
        };
        let account = accounts::find(self.directory, &user.account).ok();
        let account = &account.filter(|account| !account.disabled).ok_or_else(unusable)?.id;
        let policies = self.federated_policies(account, user)?;
        let id = Directory::federated_role_id(account, user.provider, &policies);
        let caller = self.directory.federated_caller(&id, &user.name).ok_or_else(unusable)?;
        let subject = Subject::Role { id, session_name: user.name.clone() };
        terms.seconds = Some(terms.seconds.unwrap_or(DEFAULT_SECONDS).min(seconds_max));
        let mut session = self.session(subject, account, &terms, seconds_max)?;
        let mut applicable = caller.policies.clone();
        applicable.extend(terms.policy_arns.iter().map(|arn| self.directory.parsed_policy(arn)));
        let inline = session.policy.as_deref();
        applicable.extend(inline.map(|text| Arc::new(Policy::parse_or_deny(text, Kind::Session))));
        let room = if terms.is_for_cookie { COOKIE_KEY_BYTES } else { KEY_BYTES_MAX };
        session.context.extend(user.keys_for(&applicable, room)?);
        Ok((session, caller))
    }

    fn federated_policies(
        &self,
        account: &str,
        user: &FederatedUser,
    ) -> Result<Vec<&'a ManagedPolicy>> {
        let mut policies = Vec::new();
        for name in &user.policies {
            let named = |owner| self.directory.named::<ManagedPolicy>(owner, name);
            // Anyone who can create policies could have redefined a built-in name.
            ensure!(
                named(account).is_none()
                    || named("aws").is_none()
                    || REPLACEABLE.iter().any(|known| known.eq_ignore_ascii_case(name)),
                AccessDenied,
                "{name:?} names both a built-in policy and one of account {account}; ask an administrator"
            );
            let policy =
                named(account).or_else(|| named("aws")).filter(|policy| policy.name == *name);
            ensure!(
                policy.is_some() || user.ignores_unknown_policies,
                AccessDenied,
                "the sign-on settings name the policy {name:?}, which does not exist in account {account}"
            );
            policies.extend(policy);
        }
        let (name, count) = (&user.name, policies.len());
        ensure!(
            count > 0,
            AccessDenied,
            "no policy is assigned to the user {name:?}; ask an administrator"
        );
        ensure!(
            count <= POLICIES_MAX,
            AccessDenied,
            "the user {name:?} has {count} policies; the limit is {POLICIES_MAX}"
        );
        Ok(policies)
    }
}

impl FederatedUser {
    fn keys_for(&self, policies: &[Arc<Policy>], room: usize) -> Result<ConditionKeys> {
        let mut keys = self.optional_keys.clone();
        keys.retain(|key, _| policies.iter().any(|policy| policy.uses_key(key)));
        keys.extend(self.keys.clone());
        if size(&keys) > room {
            let all = keys.clone();
            for (key, values) in &mut keys {
                if let Some(decisive) = decisive_values(policies, key, &all) {
                    *values = decisive;
                }
            }
        }
        let bytes = size(&keys);
        ensure!(
            bytes <= KEY_BYTES_MAX,
            AccessDenied,
            "the user's claims or groups have {bytes} bytes; the limit is {KEY_BYTES_MAX}"
        );
        // Bucket policies and later edits can use the other keys.
        let mut optional: Vec<_> = self.optional_keys.iter().collect();
        optional.sort_by_key(|&entry| entry_size(entry));
        let (mut spare, mut partial) = ((room / 2).saturating_sub(bytes), Vec::new());
        for (key, values) in optional {
            if !keys.contains_key(key)
                && let Some(left) = spare.checked_sub(entry_size((key, values)))
            {
                spare = left;
                keys.insert(key.clone(), values.clone());
            } else if keys.get(key).map_or(0, Vec::len) < values.len() {
                partial.push(key.clone());
            }
        }
        if partial.iter().any(|key| keys.contains_key(key)) {
            keys.insert(COVERED_POLICIES.to_owned(), fingerprints(policies));
        }
        if !partial.is_empty() {
            keys.insert(PARTIAL_KEYS.to_owned(), partial);
        }
        Ok(keys)
    }

    fn check(&self) -> Result<()> {
        ensure!(
            (1..=NAME_BYTES_MAX).contains(&self.name.len())
                && !self.name.contains(char::is_control),
            AccessDenied,
            "the user's name must have 1 to {NAME_BYTES_MAX} bytes and no control characters"
        );
        Ok(())
    }
}

fn size(keys: &ConditionKeys) -> usize {
    keys.iter().map(entry_size).sum()
}

fn entry_size((key, values): (&String, &Vec<String>)) -> usize {
    values.iter().chain([key]).map(|text| text.len() + 1).sum()
}
