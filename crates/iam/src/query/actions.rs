//! The table of supported actions.

use super::params::Params;
use super::sts::StsAction;
use super::xml::Xml;
use super::{absent, account, policies, principals, providers, tags};
use crate::error::{Code, Result};
use crate::rules::Transaction;
use Handler::{Change, CreateKey, Read, Sts, Write};
use ashlar_types::identity::{Group, ManagedPolicy, OidcProvider, Role, User};

#[derive(Clone, Copy)]
pub(super) enum Handler {
    Read(fn(&Transaction<'_>, &Params) -> Result<Xml>),
    Write(fn(&mut Transaction<'_>, &Params) -> Result<Xml>),
    /// A write with an empty result.
    Change(fn(&mut Transaction<'_>, &Params) -> Result<()>),
    /// Seals a secret before its transaction begins.
    CreateKey,
    Sts(StsAction),
}

pub(super) fn find(params: &Params) -> Result<(&'static str, Handler)> {
    let action = params.text("Action")?;
    let found = ACTIONS.iter().find(|(name, _)| *name == action).copied();
    found.ok_or_else(|| {
        Code::InvalidAction.because(format_args!("the action {action:?} is not supported"))
    })
}

const ACTIONS: &[(&str, Handler)] = &[
    ("AddClientIDToOpenIDConnectProvider", Change(providers::add_client_id)),
    ("AddUserToGroup", Change(principals::add_member)),
    ("AssumeRole", Sts(StsAction::AssumeRole)),
    ("AssumeRoleWithLDAPIdentity", Sts(StsAction::AssumeRoleWithLdapIdentity)),
    ("AssumeRoleWithWebIdentity", Sts(StsAction::AssumeRoleWithWebIdentity)),
    ("AttachGroupPolicy", Change(policies::attach::<Group>)),
    ("AttachRolePolicy", Change(policies::attach::<Role>)),
    ("AttachUserPolicy", Change(policies::attach::<User>)),
    ("CreateAccessKey", CreateKey),
    ("CreateGroup", Write(principals::create_group)),
    ("CreateOpenIDConnectProvider", Write(providers::create)),
    ("CreatePolicy", Write(policies::create)),
    ("CreatePolicyVersion", Write(policies::create_version)),
    ("CreateRole", Write(principals::create_role)),
    ("CreateUser", Write(principals::create_user)),
    ("DeleteAccessKey", Change(principals::delete_key)),
    ("DeleteGroup", Change(principals::delete_group)),
    ("DeleteGroupPolicy", Change(policies::delete_inline::<Group>)),
    ("DeleteLoginProfile", Read(absent::login_profile)),
    ("DeleteOpenIDConnectProvider", Change(providers::delete)),
    ("DeletePolicy", Change(policies::delete)),
    ("DeletePolicyVersion", Change(policies::delete_version)),
    ("DeleteRole", Change(principals::delete_role)),
    ("DeleteRolePolicy", Change(policies::delete_inline::<Role>)),
    ("DeleteUser", Change(principals::delete_user)),
    ("DeleteUserPolicy", Change(policies::delete_inline::<User>)),
    ("DetachGroupPolicy", Change(policies::detach::<Group>)),
    ("DetachRolePolicy", Change(policies::detach::<Role>)),
    ("DetachUserPolicy", Change(policies::detach::<User>)),
    ("GetAccessKeyLastUsed", Read(principals::key_last_used)),
    ("GetAccountSummary", Read(account::summary)),
    ("GetCallerIdentity", Sts(StsAction::GetCallerIdentity)),
    ("GetGroup", Read(principals::get_group)),
    ("GetGroupPolicy", Read(policies::get_inline::<Group>)),
    ("GetLoginProfile", Read(absent::login_profile)),
    ("GetOpenIDConnectProvider", Read(providers::get)),
    ("GetPolicy", Read(policies::get)),
    ("GetPolicyVersion", Read(policies::get_version)),
    ("GetRole", Read(principals::get_role)),
    ("GetRolePolicy", Read(policies::get_inline::<Role>)),
    ("GetSessionToken", Sts(StsAction::GetSessionToken)),
    ("GetUser", Read(principals::get_user)),
    ("GetUserPolicy", Read(policies::get_inline::<User>)),
    ("ListAccessKeys", Read(principals::list_keys)),
    ("ListAccountAliases", Read(account::aliases)),
    ("ListAttachedGroupPolicies", Read(policies::list_attached::<Group>)),
    ("ListAttachedRolePolicies", Read(policies::list_attached::<Role>)),
    ("ListAttachedUserPolicies", Read(policies::list_attached::<User>)),
    ("ListEntitiesForPolicy", Read(policies::list_holders)),
    ("ListGroupPolicies", Read(policies::list_inline::<Group>)),
    ("ListGroups", Read(principals::list::<Group>)),
    ("ListGroupsForUser", Read(principals::groups_of_user)),
    ("ListInstanceProfilesForRole", Read(absent::instance_profiles)),
    ("ListMFADevices", Read(absent::credentials)),
    ("ListOpenIDConnectProviderTags", Read(tags::list::<OidcProvider>)),
    ("ListOpenIDConnectProviders", Read(providers::list)),
    ("ListPolicies", Read(policies::list)),
    ("ListPolicyTags", Read(tags::list::<ManagedPolicy>)),
    ("ListPolicyVersions", Read(policies::list_versions)),
    ("ListRolePolicies", Read(policies::list_inline::<Role>)),
    ("ListRoleTags", Read(tags::list::<Role>)),
    ("ListRoles", Read(principals::list::<Role>)),
    ("ListSSHPublicKeys", Read(absent::credentials)),
    ("ListServiceSpecificCredentials", Read(absent::credentials)),
    ("ListSigningCertificates", Read(absent::credentials)),
    ("ListUserPolicies", Read(policies::list_inline::<User>)),
    ("ListUserTags", Read(tags::list::<User>)),
    ("ListUsers", Read(principals::list::<User>)),
    ("ListVirtualMFADevices", Read(absent::virtual_devices)),
    ("PutGroupPolicy", Change(policies::put_inline::<Group>)),
    ("PutRolePolicy", Change(policies::put_inline::<Role>)),
    ("PutUserPolicy", Change(policies::put_inline::<User>)),
    ("RemoveClientIDFromOpenIDConnectProvider", Change(providers::remove_client_id)),
    ("RemoveUserFromGroup", Change(principals::remove_member)),
    ("SetDefaultPolicyVersion", Change(policies::set_default_version)),
    ("TagOpenIDConnectProvider", Change(tags::add::<OidcProvider>)),
    ("TagPolicy", Change(tags::add::<ManagedPolicy>)),
    ("TagRole", Change(tags::add::<Role>)),
    ("TagUser", Change(tags::add::<User>)),
    ("UntagOpenIDConnectProvider", Change(tags::remove::<OidcProvider>)),
    ("UntagPolicy", Change(tags::remove::<ManagedPolicy>)),
    ("UntagRole", Change(tags::remove::<Role>)),
    ("UntagUser", Change(tags::remove::<User>)),
    ("UpdateAccessKey", Change(principals::update_key)),
    ("UpdateAssumeRolePolicy", Change(principals::set_trust_policy)),
    ("UpdateGroup", Change(principals::rename::<Group>)),
    ("UpdateOpenIDConnectProviderThumbprint", Change(providers::set_thumbprints)),
    ("UpdateRole", Change(principals::update_role)),
    ("UpdateRoleDescription", Write(principals::describe_role)),
    ("UpdateUser", Change(principals::rename::<User>)),
];

/// The actions that `execute_form` runs.
#[cfg(test)]
pub(crate) fn local() -> impl Iterator<Item = &'static str> {
    ACTIONS
        .iter()
        .filter(|(_, handler)| !matches!(handler, CreateKey | Sts(_)))
        .map(|(name, _)| *name)
}
