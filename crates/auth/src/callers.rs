//! Turns stored identities into the callers that requests are authorised as.

use crate::Directory;
use ashlar_policy::{Kind, Policy};
use ashlar_s3::access::{self, Caller, CallerKind};
use ashlar_types::Tags;
use ashlar_types::identity::{Account, EntityKind, KeyDetails, Role, User};
use std::sync::Arc;

const DISABLED_GROUP: &str = r#"{"Statement":{"Effect":"Deny","Action":"*","Resource":"*"}}"#;

impl Directory {
    /// The root of an account.
    pub fn root_caller(&self, account: &Account) -> Caller {
        Caller::root(public_account(account))
    }

    /// A user, with the policies of its groups.
    pub fn user_caller(&self, user: &User) -> Caller {
        let mut policies = self.policies_of(EntityKind::User, &user.id);
        policies.extend(user.groups.iter().flat_map(|id| self.policies_of(EntityKind::Group, id)));
        if user.groups.iter().any(|id| self.is_disabled(id)) {
            let denial = Policy::parse_or_deny(DISABLED_GROUP, Kind::Identity);
            policies.push(Arc::new(denial.named("member of a disabled group")));
        }
        let kind =
            CallerKind::User { id: user.id.clone(), name: user.name.clone(), arn: user.arn() };
        Caller { kind, policies, ..self.member(&user.account, &user.tags) }
    }

    /// The owner of an access key when it signs with that key.
    pub fn key_caller(&self, owner: Caller, key_id: &str) -> Caller {
        if self.get::<KeyDetails>(key_id).is_some() {
            owner.into_service_account(self.policies_of(EntityKind::KeyDetails, key_id).pop())
        } else if matches!(&owner.kind, CallerKind::User { name, .. } if name == key_id) {
            owner.into_login()
        } else {
            owner
        }
    }

    /// A session of a role, without session policies.
    pub fn role_caller(&self, role: &Role, session_name: &str) -> Caller {
        let kind = CallerKind::Session {
            role_id: role.id.clone(),
            role_arn: role.arn(),
            session_name: session_name.to_owned(),
            session_arn: format!(
                "arn:aws:sts::{}:assumed-role/{}/{session_name}",
                role.account, role.name
            ),
        };
        let policies = self.policies_of(EntityKind::Role, &role.id);
        Caller { kind, policies, is_temporary: true, ..self.member(&role.account, &role.tags) }
    }

    fn member(&self, account: &str, tags: &Tags) -> Caller {
        let keys = tags
            .iter()
            .map(|(key, value)| (format!("aws:principaltag/{key}"), vec![value.clone()]));
        Caller {
            account: self.get(account).map(public_account).unwrap_or_default(),
            keys: keys.collect(),
            ..Caller::default()
        }
    }
}

pub(crate) fn public_account(account: &Account) -> access::Account {
    access::Account {
        id: account.id.clone(),
        canonical_id: account.canonical_id.clone(),
        display_name: account.display_name.clone(),
    }
}
