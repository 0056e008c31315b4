//! Plans policies, groups, users, access keys and KMS keys.
//!
//! Additions precede removals, so that a running application keeps its access and a replaced Deny never lapses. Inline
//! policies and groups, which tend to restrict, precede attached policies.

use super::{Action, Planner, is_same_policy};
use crate::api::provision::declaration::{Account, Holder, Key, KmsKey, Policy};
use crate::api::provision::syntax::At;
use ashlar_api::{encryption, groups, iam};
use ashlar_iam::Transaction;
use ashlar_types::Tags;
use ashlar_types::identity::{AccessKey, Group, IdentityChange, ManagedPolicy, Permissions, User};
use ashlar_types::keyring::{KeyRestriction, NamedKey};
use serde_json::json;
use std::collections::BTreeSet;

impl Planner<'_> {
    pub(super) fn identities(&mut self, account: &Account) {
        account.policies.iter().for_each(|policy| self.policy(policy));
        for group @ Holder { name, line, .. } in &account.groups {
            if self.state.directory.named::<Group>(self.account_id(), name).is_none() {
                let call = (groups::CREATE_GROUP.spec, json!({"name": name}));
                let create = |tx: &mut Transaction<'_>| tx.create_group(name, "/");
                self.change_identity(*line, format_args!("create group {name}"), call, create);
            }
            self.inline_policies::<Group>(group);
            self.attachments::<Group>(group);
        }
        for user @ Holder { name, line, .. } in &account.users {
            if self.state.directory.named::<User>(self.account_id(), name).is_none() {
                let call = (iam::CREATE_USER.spec, json!({"name": name}));
                let create = |tx: &mut Transaction<'_>| tx.create_user(name, "/", Tags::new());
                self.change_identity(*line, format_args!("create user {name}"), call, create);
            }
            self.inline_policies::<User>(user);
            self.memberships(user);
            self.attachments::<User>(user);
        }
        account.kms_keys.iter().for_each(|key| self.kms_key(key));
    }

    fn policy(&mut self, Policy { name, line, document }: &Policy) {
        let Some(document) = self.expand(*line, document) else { return };
        let stored = self.state.directory.named::<ManagedPolicy>(self.account_id(), name);
        let verb = match stored.and_then(|it| it.versions.get(&it.default_version)) {
            Some(version) if is_same_policy(&version.document, &document) => return,
            Some(_) => "update",
            None => "create",
        };
        let call = (iam::PUT_POLICY.spec, json!({"name": name, "document": document}));
        let put = |tx: &mut Transaction<'_>| tx.put_policy(name, &document);
        self.change_identity(*line, format_args!("{verb} policy {name}"), call, put);
    }

    fn permissions<T: ashlar_iam::Holder>(&self, declared: &Holder) -> Option<Permissions> {
        let stored = self.state.directory.named::<T>(self.account_id(), &declared.name);
        stored.map(T::permissions).cloned()
    }

    fn inline_policies<T: ashlar_iam::Holder>(&mut self, declared: &Holder) {
        let Some(Permissions { inline, .. }) = self.permissions::<T>(declared) else { return };
        let Some(At { line, value: policies }) = &declared.inline_policies else { return };
        for Policy { name, line, document } in policies {
            if let Some(document) = self.expand(*line, document)
                && !inline.get(name).is_some_and(|old| is_same_policy(old, &document))
            {
                self.inline_policy::<T>(*line, &declared.name, name, Some(&document));
            }
        }
        for name in inline.keys() {
            if !policies.iter().any(|policy| policy.name.eq_ignore_ascii_case(name)) {
                self.ordered(true, |it| it.inline_policy::<T>(*line, &declared.name, name, None));
            }
        }
    }

    fn attachments<T: ashlar_iam::Holder>(&mut self, declared: &Holder) {
        let Some(&At { line, value: ref names }) = declared.policies.as_ref() else { return };
        let Some(Permissions { attached, .. }) = self.permissions::<T>(declared) else { return };
        let holder = &declared.name;
        let mut wanted = BTreeSet::new();
        for name in names {
            let Some(name) = self.expand(line, name) else { continue };
            wanted.extend(self.rehearse(line, |tx| tx.unambiguous_policy_arn(&name)));
        }
        let added = wanted.difference(&attached).map(|arn| (arn, true));
        let removed = attached.difference(&wanted).map(|arn| (arn, false));
        for (arn, is_added) in added.chain(removed) {
            let (name, label) = (arn.rsplit('/').next().unwrap_or_default(), T::LABEL);
            let (spec, description) = match is_added {
                true => (iam::ATTACH_POLICY.spec, format!("attach policy {name} to")),
                false => (iam::DETACH_POLICY.spec, format!("detach policy {name} from")),
            };
            let call = (spec, json!({"policy": arn, label: holder}));
            let description = format!("{description} {label} {holder}");
            let set = |tx: &mut Transaction<'_>| tx.set_attached::<T>(holder, arn, is_added);
            self.ordered(!is_added, |it| it.change_identity(line, description, call, set));
        }
    }

    fn inline_policy<T: ashlar_iam::Holder>(
        &mut self,
        line: usize,
        holder: &str,
        name: &str,
        document: Option<&str>,
    ) {
        let (verb, label) = (if document.is_some() { "set" } else { "remove" }, T::LABEL);
        let body = json!({label: holder, "name": name, "document": document});
        let description = format!("{verb} inline policy {name} of {label} {holder}");
        self.change_identity(line, description, (iam::SET_INLINE_POLICY.spec, body), |tx| {
            match document {
                Some(document) => tx.put_inline::<T>(holder, name, document),
                None => tx.delete_inline::<T>(holder, name),
            }
        });
    }

    fn memberships(&mut self, Holder { name: user, groups, .. }: &Holder) {
        let (directory, account) = (&self.state.directory, self.account_id());
        let (Some(At { line, value: names }), Some(stored)) =
            (groups, directory.named::<User>(account, user))
        else {
            return;
        };
        let current = stored.groups.iter().filter_map(|id| directory.get::<Group>(id));
        let current = BTreeSet::from_iter(current.map(|group| group.name.clone()));
        let wanted = BTreeSet::from_iter(names.iter().map(|name| {
            directory.named::<Group>(account, name).map_or(name, |group| &group.name).clone()
        }));
        let added = wanted.difference(&current).map(|group| (group, true));
        let removed = current.difference(&wanted).map(|group| (group, false));
        for (group, is_added) in added.chain(removed) {
            let (spec, description) = match is_added {
                true => (groups::ADD_MEMBER.spec, format!("add user {user} to")),
                false => (groups::REMOVE_MEMBER.spec, format!("remove user {user} from")),
            };
            let call = (spec, json!({"group": group, "user": user}));
            let description = format!("{description} group {group}");
            let set = |tx: &mut Transaction<'_>| {
                if is_added { tx.add_member(group, user) } else { tx.remove_member(group, user) }
            };
            self.ordered(!is_added, |it| it.change_identity(*line, description, call, set));
        }
    }

    fn kms_key(&mut self, &KmsKey { ref name, line, restricted }: &KmsKey) {
        let body = json!({"account": self.account.0, "name": name});
        let id = NamedKey::id_of(self.account_id(), name);
        let stored = self.state.directory.get::<NamedKey>(&id);
        let is_restricted =
            stored.is_some_and(|key| self.state.directory.get::<KeyRestriction>(&key.id).is_some());
        if stored.is_none() {
            let key = NamedKey {
                id,
                account: self.account_id().to_owned(),
                name: name.clone(),
                versions: Vec::new(),
                disabled: false,
                created_ms: 0,
            };
            self.state.directory.apply(IdentityChange::Put(key.into()));
            let action = Action::Admin(encryption::CREATE_KMS_KEY.spec, body.clone());
            self.push(line, format_args!("create KMS key {name}"), action);
        }
        let (spec, verb) = match restricted.filter(|&wanted| wanted != is_restricted) {
            Some(true) => (encryption::RESTRICT_KMS_KEY.spec, "restrict"),
            Some(false) => (encryption::UNRESTRICT_KMS_KEY.spec, "unrestrict"),
            None => return,
        };
        self.push(line, format_args!("{verb} KMS key {name}"), Action::Admin(spec, body));
    }

    pub(super) fn keys(&mut self, account: &Account) {
        account.keys.iter().for_each(|key| self.key(None, key));
        for user in &account.users {
            user.keys.iter().for_each(|key| self.key(Some(&user.name), key));
        }
    }

    fn key(&mut self, user: Option<&str>, declared: &Key) {
        let (directory, account) = (&self.state.directory, self.account_id());
        let owner = match user.map(|name| directory.named::<User>(account, name)) {
            // The problem with the user has been reported.
            Some(None) => return,
            found => found.flatten().map(|user| &user.id),
        };
        let Key { id, line, .. } = declared;
        match directory.get::<AccessKey>(id).cloned() {
            Some(stored) if stored.account != account || stored.user.as_ref() != owner => {
                return self.refuse(*line, format_args!("the access key {id} has another owner"));
            }
            Some(stored) => self.replace_secret(user, declared, &stored),
            // A file must not become invalid by growing old.
            None if declared.expires_ms.flatten().is_some_and(|end| end <= self.state.now_ms) => {}
            // It would work until the next step has disabled it.
            None if declared.active == Some(false) => {}
            None => self.create_key(user, declared),
        }
        let Some(stored) = self.state.directory.get::<AccessKey>(id) else { return };
        let active = declared.active.filter(|&active| active != stored.active);
        let expires_ms = declared.expires_ms.filter(|&time| time != stored.expires_ms);
        let verb = match (active, expires_ms) {
            (None, None) => return,
            (None, Some(_)) => "change the expiry of",
            (Some(true), _) => "enable",
            (Some(false), _) => "disable",
        };
        let time = expires_ms.map(|time| time.unwrap_or(0));
        let call =
            (iam::UPDATE_KEY.spec, json!({"access_key": id, "active": active, "expires_ms": time}));
        self.change_identity(*line, format_args!("{verb} key {id}"), call, |tx| {
            tx.update_key(user, id, active, expires_ms)
        });
    }

    fn create_key(&mut self, user: Option<&str>, Key { id, line, secret, expires_ms, .. }: &Key) {
        let Some(secret) = self.note(secret.clone()) else { return };
        let key = AccessKey {
            id: id.clone(),
            account: self.account_id().to_owned(),
            active: true,
            expires_ms: expires_ms.flatten(),
            ..AccessKey::default()
        };
        let import = json!({"access_key": id, "secret_key": secret});
        let body = json!({"user": user, "expires_ms": key.expires_ms, "import": import});
        let owner = user.map_or_else(|| "the root".to_owned(), |name| format!("user {name}"));
        let description = format!("create key {id} for {owner}");
        self.change_identity(*line, description, (iam::CREATE_KEY.spec, body), |tx| {
            tx.add_key(user, &key)
        });
    }

    fn replace_secret(&mut self, user: Option<&str>, declared: &Key, stored: &AccessKey) {
        let Key { id, line, secret: Ok(secret), .. } = declared else { return };
        let replace = |tx: &mut Transaction<'_>| tx.replace_secret(user, stored);
        if self.state.secrets.get(id).is_some_and(|old| old.expose() == secret.0) {
            // Only a caller who may replace a secret may learn that a guess was right.
            self.rehearse(*line, replace);
            return;
        }
        let call = (iam::SET_KEY_SECRET.spec, json!({"access_key": id, "secret_key": secret}));
        self.change_identity(*line, format_args!("replace the secret of key {id}"), call, replace);
    }
}
