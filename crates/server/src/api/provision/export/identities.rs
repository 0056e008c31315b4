//! Exports policies, groups, users and keys. Whatever a copy would give more rights than the original has is left out.

use super::{Exporter, table};
use ashlar_iam::{Holder, Named};
use ashlar_types::identity::{
    AccessKey, Group, KeyDetails, ManagedPolicy, OidcProvider, Role, User,
};
use ashlar_types::keyring::{KeyRestriction, NamedKey};
use toml::Value;

/// The owner of the built-in policies.
const BUILT_IN: &str = "aws";

impl Exporter<'_> {
    pub(super) fn identities(&mut self) {
        let (directory, account) = (&self.state.directory, self.account.id.as_str());
        for policy in directory.list::<ManagedPolicy>(account) {
            self.entity("policies", policy);
            let version = policy.versions.get(&policy.default_version);
            self.set("document", version.map(|version| self.portable(&version.document)));
            if policy.description.is_some() {
                self.omit(format_args!("the description of the policy {}", policy.name));
            }
        }
        directory.list::<Group>(account).for_each(|group| self.holder("groups", group));
        for user in directory.list::<User>(account) {
            self.holder("users", user);
            if !directory.is_disabled(&user.id) {
                let groups = user.groups.iter().filter_map(|id| directory.get::<Group>(id));
                self.set("groups", sorted(groups.map(|group| group.name.clone())));
                let keys = self.keys(Some(user));
                self.set("keys", keys);
            }
        }
        for key in directory.list::<NamedKey>(account) {
            self.section("kms_keys", &key.name);
            self.set("restricted", directory.get::<KeyRestriction>(&key.id).map(|_| true));
            if key.disabled {
                self.omit(format_args!("that the KMS key {} is disabled", key.name));
            }
        }
        for role in directory.list::<Role>(account) {
            self.omit(format_args!("the role {}", role.name));
        }
        for provider in directory.list::<OidcProvider>(account) {
            self.omit(format_args!("the OIDC provider {}", provider.url));
        }
    }

    fn entity<T: Named>(&mut self, kind: &str, entity: &T) {
        self.section(kind, entity.name());
        if entity.path() != "/" || entity.tags().is_some_and(|tags| !tags.is_empty()) {
            self.omit(format_args!("the path and tags of the {} {}", T::LABEL, entity.name()));
        }
    }

    fn holder<T: Holder>(&mut self, kind: &str, holder: &T) {
        self.entity(kind, holder);
        if self.state.directory.is_disabled(holder.id()) {
            return self.omit(format_args!(
                "that the {} {} is disabled, and all access that it has",
                T::LABEL,
                holder.name()
            ));
        }
        let permissions = holder.permissions();
        self.set("policies", sorted(permissions.attached.iter().map(|arn| self.policy_name(arn))));
        let inline = permissions.inline.iter();
        let inline = inline.map(|(name, text)| (name.clone(), self.portable(text).into()));
        self.set_table("inline_policies", inline.collect());
    }

    /// The ARN if the account has a policy with the name of a built-in one.
    fn policy_name(&self, arn: &str) -> String {
        let directory = &self.state.directory;
        let is_unique = |policy: &&ManagedPolicy| {
            let owners = [&self.account.id, BUILT_IN].into_iter();
            owners.filter_map(|it| directory.named::<ManagedPolicy>(it, &policy.name)).count() == 1
        };
        let found = directory.managed_policy(arn).filter(is_unique);
        found.map_or_else(|| self.portable(arn), |policy| policy.name.clone())
    }

    /// The keys of a user, or of the account's root.
    pub(super) fn keys(&mut self, user: Option<&User>) -> Option<Vec<Value>> {
        let keys = self.state.directory.keys_of(&self.account.id, user.map(|it| it.id.as_str()));
        let keys = Vec::from_iter(keys.filter_map(|key| self.key(key)));
        (!keys.is_empty()).then_some(keys)
    }

    fn key(&mut self, key @ AccessKey { id, .. }: &AccessKey) -> Option<Value> {
        if self.state.directory.get::<KeyDetails>(id).is_some() {
            self.omit(format_args!("the service account {id}"));
            return None;
        }
        if key.expires_ms.is_some_and(|time| time <= self.state.now_ms) {
            self.omit(format_args!("the expired key {id}"));
            return None;
        }
        let expiry =
            key.expires_ms.and_then(|ms| jiff::Timestamp::from_millisecond(ms.cast_signed()).ok());
        Some(table([
            ("access_key", Some(id.as_str().into())),
            ("secret_key", Some(self.secret(&["key", id]))),
            ("active", (!key.active).then_some(false.into())),
            ("expires", expiry.map(|time| time.to_string().into())),
        ]))
    }
}

fn sorted(names: impl Iterator<Item = String>) -> Option<Vec<String>> {
    let mut names = Vec::from_iter(names);
    names.sort();
    (!names.is_empty()).then_some(names)
}
