//! Users, groups and roles.

use super::limits::{
    self, GROUPS_PER_USER, check_count, check_name, check_path, check_range, parse_policy,
};
use super::resource::Holder;
use super::sessions::{DEFAULT_SECONDS, ROLE_SECONDS_MAX};
use super::transaction::{Transaction, resource_tags};
use crate::error::{Code, Result, ensure, missing};
use ashlar_policy::Kind;
use ashlar_types::Tags;
use ashlar_types::identity::{Disabled, Group, Permissions, Role, User};

impl<'a> Transaction<'a> {
    /// Creates a user without permissions.
    pub fn create_user(&mut self, name: &str, path: &str, tags: Tags) -> Result<User> {
        let mut user: User = self.draft(name, path, &tags)?;
        user.tags = tags;
        self.save(user.clone());
        Ok(user)
    }

    /// Deletes a user that has no keys, policies or groups.
    pub fn delete_user(&mut self, name: &str) -> Result<()> {
        let user: User = self.open("DeleteUser", name)?;
        let has_keys = self.directory.keys_of(self.account(), Some(&user.id)).next().is_some();
        ensure!(!has_keys, DeleteConflict, "the user {name:?} has access keys; delete them first");
        ensure!(
            user.groups.is_empty(),
            DeleteConflict,
            "the user {name:?} belongs to groups; remove it from them first"
        );
        self.remove_holder(&user)
    }

    /// Deletes a user with its keys, policies and memberships. Each step needs its own permission.
    pub fn purge_user(&mut self, name: &str) -> Result<()> {
        let user: User = self.open("DeleteUser", name)?;
        for key in self.directory.keys_of(self.account(), Some(&user.id)) {
            self.delete_key(Some(name), &key.id)?;
        }
        for policy in user.permissions.inline.keys() {
            self.delete_inline::<User>(name, policy)?;
        }
        for arn in &user.permissions.attached {
            self.detach::<User>(name, arn)?;
        }
        for group in self.groups_of(&user) {
            self.remove_member(&group.name, name)?;
        }
        self.remove::<User>(&user.id);
        self.remove_if_present::<Disabled>(&user.id);
        Ok(())
    }

    /// Enables or disables a user or group.
    pub fn set_enabled<T: Holder>(&mut self, name: &str, is_enabled: bool) -> Result<()> {
        ensure!(T::NOUN != "Role", InvalidInput, "a role cannot be disabled; revoke its sessions");
        let verb = if is_enabled { "Enable" } else { "Disable" };
        let holder: T = self.open(&format!("{verb}{}", T::NOUN), name)?;
        if is_enabled {
            self.remove_if_present::<Disabled>(holder.id());
        } else {
            self.save(Disabled::new(holder.id()));
        }
        Ok(())
    }

    /// Changes a name or path. The caller needs the permission for both the old and the new ARN.
    pub(crate) fn rename<T: Holder>(
        &mut self,
        name: &str,
        new_name: Option<&str>,
        new_path: Option<&str>,
    ) -> Result<()> {
        let action = format!("Update{}", T::NOUN);
        let old: T = self.open(&action, name)?;
        let mut new = old.clone();
        new.rename(new_name.unwrap_or_else(|| old.name()), new_path.unwrap_or_else(|| old.path()));
        check_name(T::LABEL, new.name(), 1..=T::NAME_MAX)?;
        check_path(new.path())?;
        self.require_with(&action, &new.arn(), &resource_tags(&new))?;
        self.check_unique(&new)?;
        self.save(new);
        Ok(())
    }

    /// Creates a group without members or permissions.
    pub fn create_group(&mut self, name: &str, path: &str) -> Result<Group> {
        let group: Group = self.draft(name, path, &Tags::new())?;
        self.save(group.clone());
        Ok(group)
    }

    /// Deletes a group that has no members or policies.
    pub fn delete_group(&mut self, name: &str) -> Result<()> {
        let group: Group = self.open("DeleteGroup", name)?;
        ensure!(
            self.members(&group).is_empty(),
            DeleteConflict,
            "the group {name:?} has members; remove them first"
        );
        self.remove_holder(&group)
    }

    /// Adds a user to a group.
    pub fn add_member(&mut self, group: &str, user: &str) -> Result<()> {
        let (group, mut user) = self.membership("AddUserToGroup", group, user)?;
        user.groups.insert(group.id);
        check_count("groups per user", user.groups.len(), GROUPS_PER_USER)?;
        self.save(user);
        Ok(())
    }

    /// Removes a user from a group.
    pub fn remove_member(&mut self, group: &str, user: &str) -> Result<()> {
        let (group, mut user) = self.membership("RemoveUserFromGroup", group, user)?;
        user.groups.remove(&group.id);
        self.save(user);
        Ok(())
    }

    /// The members of a group that was opened for `GetGroup`.
    pub fn members(&self, group: &Group) -> Vec<&'a User> {
        self.all::<User>().filter(|user| user.groups.contains(&group.id)).collect()
    }

    /// The groups of a user that was opened for `ListGroupsForUser`.
    pub fn groups_of(&self, user: &User) -> Vec<&'a Group> {
        self.all::<Group>().filter(|group| user.groups.contains(&group.id)).collect()
    }

    pub(crate) fn create_role(
        &mut self,
        name: &str,
        path: &str,
        tags: Tags,
        trust_policy: &str,
        description: Option<&str>,
        max_seconds: Option<u32>,
    ) -> Result<Role> {
        let mut role: Role = self.draft(name, path, &tags)?;
        role.tags = tags;
        configure(&mut role, description, max_seconds.or(Some(DEFAULT_SECONDS)))?;
        self.trust(&mut role, trust_policy)?;
        self.save(role.clone());
        Ok(role)
    }

    /// `action` is `UpdateRole` or `UpdateRoleDescription`.
    pub(crate) fn update_role(
        &mut self,
        action: &str,
        name: &str,
        description: Option<&str>,
        max_seconds: Option<u32>,
    ) -> Result<Role> {
        let mut role = self.open(action, name)?;
        configure(&mut role, description, max_seconds)?;
        self.save(role.clone());
        Ok(role)
    }

    pub(crate) fn set_trust_policy(&mut self, name: &str, document: &str) -> Result<()> {
        let mut role = self.open("UpdateAssumeRolePolicy", name)?;
        self.trust(&mut role, document)?;
        self.save(role);
        Ok(())
    }

    /// Ends all present sessions of a role. It needs `PutRolePolicy`, by which AWS does the same.
    pub fn revoke_sessions(&mut self, name: &str) -> Result<()> {
        let role: Role = self.open("PutRolePolicy", name)?;
        let revoked_before_ms = role.revoked_before_ms.max(self.origin.now_ms) + 1;
        self.save(Role { revoked_before_ms, ..role });
        Ok(())
    }

    pub(crate) fn delete_role(&mut self, name: &str) -> Result<()> {
        let role: Role = self.open("DeleteRole", name)?;
        self.remove_holder(&role)
    }

    fn membership(&self, action: &str, group: &str, user: &str) -> Result<(Group, User)> {
        let group = self.open(action, group)?;
        Ok((group, self.find(user).cloned().ok_or_else(|| missing("user", user))?))
    }

    /// Stores the present id of each trusted user and role, so that a later namesake is not trusted.
    fn trust(&self, role: &mut Role, document: &str) -> Result<()> {
        let (policy, text) = parse_policy(document, Kind::Trust)?;
        policy.validate(None).map_err(|error| Code::MalformedPolicyDocument.because(error))?;
        role.trust_policy = text;
        role.trusted_ids.clear();
        for arn in policy.principal_arns().chain(policy.session_arns()) {
            let Some(id) = self.directory.principal_id(arn) else {
                // Terraform recognises this capitalised phrase.
                let message = format!("Invalid principal in policy: {arn:?} does not exist");
                return Err(Code::MalformedPolicyDocument.because(message));
            };
            role.trusted_ids.insert(arn.to_owned(), id.to_owned());
        }
        Ok(())
    }

    fn remove_holder<T: Holder>(&mut self, holder: &T) -> Result<()> {
        ensure!(
            *holder.permissions() == Permissions::default(),
            DeleteConflict,
            "the {} {:?} has policies; delete or detach them first",
            T::LABEL,
            holder.name()
        );
        self.remove::<T>(holder.id());
        self.remove_if_present::<Disabled>(holder.id());
        Ok(())
    }
}

fn configure(role: &mut Role, description: Option<&str>, max_seconds: Option<u32>) -> Result<()> {
    if description.is_some() {
        role.description = limits::description(description)?;
    }
    if let Some(seconds) = max_seconds {
        role.max_session_seconds =
            check_range("MaxSessionDuration", seconds, DEFAULT_SECONDS..=ROLE_SECONDS_MAX)?;
    }
    Ok(())
}
