//! The limits of an account, and the enforcement of the one on identities.
//!
//! Identity transactions are serializable, so a check by the proposer is exact.

use crate::Directory;
use ashlar_policy::{Kind, Policy};
use ashlar_types::account_quota::{AccountQuota, Resource};
use ashlar_types::identity::{Entity, IdentityChange, Permissions};
use ashlar_types::{RootRefusal, encode};
use std::collections::BTreeMap;

/// Charged for the index entries of each entity.
const ENTITY_OVERHEAD_BYTES: u64 = 256;
/// Once all accounts together have this much, the default limit falls to [`GUARANTEED_BYTES`].
const CLUSTER_BYTES: u64 = 256 << 20;
const GUARANTEED_BYTES: u64 = 1 << 20;
/// Each user, group and role may have this much of policies that only deny, whatever the quota.
const DENY_BYTES: usize = 2048;

/// The size of the identities of each account.
#[derive(Clone, Default)]
pub(crate) struct IdentityBytes {
    accounts: BTreeMap<String, u64>,
    total: u64,
}

impl IdentityBytes {
    pub(crate) fn add(&mut self, entity: &Entity) {
        let Some(account) = account_of(entity) else { return };
        let bytes = size(entity);
        *self.accounts.entry(account.to_owned()).or_default() += bytes;
        self.total += bytes;
    }

    pub(crate) fn remove(&mut self, entity: &Entity) {
        let Some(used) = account_of(entity).and_then(|id| self.accounts.get_mut(id)) else {
            return;
        };
        let bytes = size(entity);
        *used -= bytes;
        self.total -= bytes;
    }
}

impl Directory {
    /// The limit that applies to an account now.
    pub fn limit(&self, account: &str, resource: Resource) -> u64 {
        match self.get::<AccountQuota>(account).and_then(|quota| quota.limits.get(&resource)) {
            Some(&limit) => limit,
            None if resource == Resource::IdentityBytes && self.bytes.total >= CLUSTER_BYTES => {
                GUARANTEED_BYTES
            }
            None => resource.default_limit(),
        }
    }

    /// An account's use of [`Resource::IdentityBytes`].
    pub fn identity_bytes(&self, account: &str) -> u64 {
        self.bytes.accounts.get(account).copied().unwrap_or(0)
    }

    /// Refuses changes that grow `account` beyond its limit. Revocations do not count as growth.
    pub(crate) fn check_quota(
        &self,
        account: &str,
        changes: &[IdentityChange],
    ) -> Result<(), RootRefusal> {
        let (mut removed, mut added) = (0, 0);
        for change in changes {
            let versions = match change {
                IdentityChange::Put(new) => [self.entity(&new.key()), Some(new)],
                IdentityChange::Delete(key) => [self.entity(key), None],
            };
            let [old, new] = versions.map(|one| one.filter(|one| account_of(one) == Some(account)));
            if !old.zip(new).is_some_and(|(old, new)| self.is_revocation(old, new.clone())) {
                removed += old.map_or(0, size);
                added += new.map_or(0, size);
            }
        }
        let resource = Resource::IdentityBytes;
        let limit = self.limit(account, resource);
        if added > removed && self.identity_bytes(account) + (added - removed) > limit {
            return Err(RootRefusal::AccountQuota { resource, limit });
        }
        Ok(())
    }

    /// Whether `new` differs from `old` only in fields that end access, and whose size is bounded.
    fn is_revocation(&self, old: &Entity, mut new: Entity) -> bool {
        match (old, &mut new) {
            (Entity::AccessKey(_), _) => return true,
            (Entity::User(old), Entity::User(new)) => {
                self.undo_denials(&old.permissions, &mut new.permissions);
            }
            (Entity::Group(old), Entity::Group(new)) => {
                self.undo_denials(&old.permissions, &mut new.permissions);
            }
            (Entity::Role(old), Entity::Role(new)) => {
                new.revoked_before_ms = old.revoked_before_ms;
                self.undo_denials(&old.permissions, &mut new.permissions);
            }
            _ => {}
        }
        *old == new
    }

    /// Resets `new` to `old` if it adds only denials, within [`DENY_BYTES`].
    fn undo_denials(&self, old: &Permissions, new: &mut Permissions) {
        let inline = new.inline.iter().map(|(name, text)| {
            let denies = Policy::parse_or_deny(text, Kind::Identity).only_denies();
            (name.len() + text.len(), denies, old.inline.get(name) == Some(text))
        });
        let attached = new.attached.iter().map(|arn| {
            (arn.len(), self.parsed_policy(arn).only_denies(), old.attached.contains(arn))
        });
        let mut deny_bytes = 0;
        for (bytes, denies, is_unchanged) in inline.chain(attached) {
            match (denies, is_unchanged) {
                (true, true) if bytes > DENY_BYTES => {}
                (true, _) => deny_bytes += bytes,
                (false, true) => {}
                (false, false) => return,
            }
        }
        if deny_bytes <= DENY_BYTES {
            new.clone_from(old);
        }
    }
}

/// The account that pays for an entity. Other kinds are the operator's, or are small and belong to one of these.
fn account_of(entity: &Entity) -> Option<&str> {
    Some(match entity {
        Entity::User(user) => &user.account,
        Entity::Group(group) => &group.account,
        Entity::Role(role) => &role.account,
        Entity::ManagedPolicy(policy) => &policy.account,
        Entity::AccessKey(key) => &key.account,
        Entity::OidcProvider(provider) => &provider.account,
        Entity::KeyDetails(key) => &key.account,
        Entity::NamedKey(key) => &key.account,
        Entity::Target(target) => &target.account,
        _ => return None,
    })
}

fn size(entity: &Entity) -> u64 {
    encode(entity).len() as u64 + ENTITY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::identity::{EntityKind, Role};

    fn role(account: &str, id: u32, bytes: usize) -> IdentityChange {
        let (id, trust_policy) = (format!("{account}{id}"), " ".repeat(bytes));
        IdentityChange::Put(
            Role { id, account: account.into(), trust_policy, ..Role::default() }.into(),
        )
    }

    #[test]
    fn a_full_cluster_leaves_each_account_its_guaranteed_space() {
        let mut directory = Directory::default();
        let fits = |directory: &Directory, account, bytes| {
            directory.check_quota(account, &[role(account, 999, bytes)]).is_ok()
        };
        directory.bytes.accounts.insert("a".into(), (32 << 20) - 4000);
        directory.apply(role("a", 0, 2000));
        assert!(fits(&directory, "a", 1000) && !fits(&directory, "a", 2000));
        directory.bytes.total = CLUSTER_BYTES;
        assert!(fits(&directory, "b", 1000) && !fits(&directory, "b", 1 << 20));
        assert_eq!(directory.check_quota("a", &[role("a", 0, 1000)]), Ok(()));
        directory.apply(IdentityChange::Delete((EntityKind::Role, "a0".into())));
        assert!(fits(&directory, "b", 1 << 20));
    }
}
