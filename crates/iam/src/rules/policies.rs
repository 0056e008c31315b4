//! Managed policies and their versions.

use super::limits::{self, POLICY_VERSIONS, check_count, parse_policy};
use super::resource::{BUILT_IN, Holder};
use super::transaction::{ConditionKeys, Transaction};
use crate::error::{Result, ensure, missing};
use ashlar_policy::Kind;
use ashlar_types::Tags;
use ashlar_types::identity::{Group, ManagedPolicy, PolicyVersion, Role, User};
use std::collections::BTreeMap;

/// These became built in after release 0.2, so scripts may use the names for policies of their own.
const UNRESERVED: [&str; 2] = ["consoleAdmin", "diagnostics"];

fn is_unreserved(name: &str) -> bool {
    UNRESERVED.iter().any(|known| known.eq_ignore_ascii_case(name))
}

impl<'a> Transaction<'a> {
    /// The account's policies, followed by the built-in ones.
    pub fn policies(&self) -> Result<Vec<&'a ManagedPolicy>> {
        self.require("ListPolicies", &self.arn_of::<ManagedPolicy>(""))?;
        Ok(self.all().chain(self.directory.list(BUILT_IN)).collect())
    }

    /// Resolves a name or ARN. The account's own policy takes precedence over a built-in one.
    pub fn policy_arn(&self, name: &str) -> String {
        if name.starts_with("arn:") {
            return name.to_owned();
        }
        let found = [self.account(), BUILT_IN]
            .into_iter()
            .find_map(|account| self.directory.named(account, name));
        found.map_or_else(|| self.arn_of::<ManagedPolicy>(name), ManagedPolicy::arn)
    }

    /// Resolves the name or ARN of a policy that is to be attached. A name that is both the account's
    /// and built in is refused: anyone who can create policies could have redefined it.
    pub fn unambiguous_policy_arn(&self, name: &str) -> Result<String> {
        let exists = |account| self.directory.named::<ManagedPolicy>(account, name).is_some();
        ensure!(
            is_unreserved(name) || !(exists(self.account()) && exists(BUILT_IN)),
            InvalidInput,
            "{name:?} names both a built-in policy and one of this account; give its ARN"
        );
        Ok(self.policy_arn(name))
    }

    /// Creates a policy, or gives it a new default version. The oldest unused version makes room.
    pub fn put_policy(&mut self, name: &str, document: &str) -> Result<ManagedPolicy> {
        let arn = self.policy_arn(name);
        let found = self.find::<ManagedPolicy>(&arn);
        if found.is_none_or(|policy| policy.account == BUILT_IN && is_unreserved(name)) {
            return self.create_policy(name, "/", Tags::new(), document, None);
        }
        let mut policy = self.edit_policy("CreatePolicyVersion", &arn)?;
        if policy.versions.len() >= POLICY_VERSIONS {
            self.edit_policy("DeletePolicyVersion", &arn)?;
            let oldest =
                policy.versions.keys().copied().find(|&number| number != policy.default_version);
            policy.versions.retain(|&number, _| Some(number) != oldest);
        }
        self.save_version(policy, document, true)
    }

    /// Like [`Self::put_policy`], but a built-in name yields a policy of the account with that name.
    pub fn put_own_policy(&mut self, name: &str, document: &str) -> Result<ManagedPolicy> {
        match self.directory.named::<ManagedPolicy>(self.account(), name) {
            Some(_) => self.put_policy(name, document),
            None => self.create_policy(name, "/", Tags::new(), document, None),
        }
    }

    /// Deletes a policy that is not attached, with all its versions.
    pub fn purge_policy(&mut self, arn: &str) -> Result<()> {
        let policy = self.edit_policy("DeletePolicy", arn)?;
        if policy.versions.len() > 1 {
            self.edit_policy("DeletePolicyVersion", arn)?;
        }
        self.check_detached::<User>(&policy)?;
        self.check_detached::<Group>(&policy)?;
        self.check_detached::<Role>(&policy)?;
        self.remove::<ManagedPolicy>(&policy.id);
        Ok(())
    }

    pub(crate) fn create_policy(
        &mut self,
        name: &str,
        path: &str,
        tags: Tags,
        document: &str,
        description: Option<&str>,
    ) -> Result<ManagedPolicy> {
        let mut policy: ManagedPolicy = self.draft(name, path, &tags)?;
        (policy.tags, policy.description) = (tags, limits::description(description)?);
        self.save_version(policy, document, true)
    }

    pub(crate) fn delete_policy(&mut self, arn: &str) -> Result<()> {
        let policy = self.edit_policy("DeletePolicy", arn)?;
        ensure!(
            policy.versions.len() <= 1,
            DeleteConflict,
            "the policy {arn:?} has several versions; delete all but the default first"
        );
        self.purge_policy(arn)
    }

    pub(crate) fn create_version(
        &mut self,
        arn: &str,
        document: &str,
        is_default: bool,
    ) -> Result<ManagedPolicy> {
        let policy = self.edit_policy("CreatePolicyVersion", arn)?;
        self.save_version(policy, document, is_default)
    }

    /// A policy and one of its versions, by default the one in effect.
    pub fn policy_version(
        &self,
        arn: &str,
        number: Option<u32>,
    ) -> Result<(ManagedPolicy, PolicyVersion)> {
        let policy: ManagedPolicy = self.open("GetPolicyVersion", arn)?;
        let version = version(&policy, number.unwrap_or(policy.default_version))?.clone();
        Ok((policy, version))
    }

    pub(crate) fn set_default_version(&mut self, arn: &str, number: u32) -> Result<()> {
        let policy = self.edit_policy("SetDefaultPolicyVersion", arn)?;
        version(&policy, number)?;
        self.save(ManagedPolicy { default_version: number, ..policy });
        Ok(())
    }

    pub(crate) fn delete_version(&mut self, arn: &str, number: u32) -> Result<()> {
        let mut policy = self.edit_policy("DeletePolicyVersion", arn)?;
        version(&policy, number)?;
        ensure!(
            number != policy.default_version,
            DeleteConflict,
            "v{number} is the default version of {arn:?}; choose another default first"
        );
        policy.versions.remove(&number);
        self.save(policy);
        Ok(())
    }

    /// The number of attachments in this account, by policy ARN.
    pub(crate) fn attachment_counts(&self) -> BTreeMap<&'a str, usize> {
        let users = self.all().map(User::permissions);
        let all = users
            .chain(self.all().map(Group::permissions))
            .chain(self.all().map(Role::permissions));
        let mut counts = BTreeMap::new();
        for arn in all.flat_map(|permissions| &permissions.attached) {
            *counts.entry(arn.as_str()).or_default() += 1;
        }
        counts
    }

    pub(crate) fn holders<T: Holder>(&self, policy: &ManagedPolicy) -> Vec<&'a T> {
        let arn = policy.arn();
        self.all::<T>().filter(|holder| holder.permissions().attached.contains(&arn)).collect()
    }

    /// Fails if the policy is attached to a holder of this type. It checks no permission.
    pub fn check_detached<T: Holder>(&self, policy: &ManagedPolicy) -> Result<()> {
        let holders = self.holders::<T>(policy);
        ensure!(
            holders.is_empty(),
            DeleteConflict,
            "the policy {:?} is attached to the {} {:?}; detach it first",
            policy.name,
            T::LABEL,
            holders[0].name()
        );
        Ok(())
    }

    fn edit_policy(&self, action: &str, arn: &str) -> Result<ManagedPolicy> {
        self.edit(action, arn, ConditionKeys::new())
    }

    fn save_version(
        &mut self,
        mut policy: ManagedPolicy,
        document: &str,
        is_default: bool,
    ) -> Result<ManagedPolicy> {
        let (_, document) = parse_policy(document, Kind::Identity)?;
        check_count("versions per policy", policy.versions.len() + 1, POLICY_VERSIONS)?;
        policy.last_version += 1;
        policy.versions.insert(
            policy.last_version,
            PolicyVersion { document, created_ms: self.origin.now_ms },
        );
        if is_default {
            policy.default_version = policy.last_version;
        }
        self.save(policy.clone());
        Ok(policy)
    }
}

fn version(policy: &ManagedPolicy, number: u32) -> Result<&PolicyVersion> {
    policy.versions.get(&number).ok_or_else(|| missing("policy version", &format!("v{number}")))
}
