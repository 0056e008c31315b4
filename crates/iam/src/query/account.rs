//! Actions on the account as a whole.

use super::params::Params;
use super::xml::Xml;
use crate::error::Result;
use crate::rules::{Resource, Transaction, limits};
use ashlar_policy::Kind;
use ashlar_types::identity::{Account, Group, ManagedPolicy, OidcProvider, Role, User};

pub(super) fn summary(tx: &Transaction<'_>, _: &Params) -> Result<Xml> {
    tx.require("GetAccountSummary", "*")?;
    let entries = [
        ("Users", tx.all::<User>().count()),
        ("UsersQuota", User::QUOTA),
        ("Groups", tx.all::<Group>().count()),
        ("GroupsQuota", Group::QUOTA),
        ("Roles", tx.all::<Role>().count()),
        ("RolesQuota", Role::QUOTA),
        ("Policies", tx.all::<ManagedPolicy>().count()),
        ("PoliciesQuota", ManagedPolicy::QUOTA),
        ("Providers", tx.all::<OidcProvider>().count()),
        ("AccessKeysPerUserQuota", limits::KEYS_PER_USER),
        ("GroupsPerUserQuota", limits::GROUPS_PER_USER),
        ("AttachedPoliciesPerUserQuota", limits::ATTACHED_POLICIES),
        ("AttachedPoliciesPerGroupQuota", limits::ATTACHED_POLICIES),
        ("AttachedPoliciesPerRoleQuota", limits::ATTACHED_POLICIES),
        ("UserPolicySizeQuota", limits::INLINE_POLICY_BYTES),
        ("GroupPolicySizeQuota", limits::INLINE_POLICY_BYTES),
        ("RolePolicySizeQuota", limits::INLINE_POLICY_BYTES),
        ("PolicySizeQuota", Kind::Identity.max_bytes()),
        ("VersionsPerPolicyQuota", limits::POLICY_VERSIONS),
    ];
    let map = entries.into_iter().fold(Xml::new(), |map, (key, value)| {
        map.element("entry", Xml::new().field("key", key).field("value", value))
    });
    Ok(Xml::new().element("SummaryMap", map))
}

pub(super) fn aliases(tx: &Transaction<'_>, _: &Params) -> Result<Xml> {
    tx.require("ListAccountAliases", "*")?;
    let name = tx.directory.get::<Account>(tx.account()).map(|account| Xml::text(&account.name));
    Ok(Xml::new().list("AccountAliases", name).marker(None))
}
