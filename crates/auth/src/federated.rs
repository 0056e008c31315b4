//! Sessions of users who are known only to an identity provider.
//!
//! Their subject is a role id that no stored role can have, so earlier releases reject the token as revoked.

use crate::directory::Directory;
use ashlar_s3::access::{Caller, CallerKind};
use ashlar_types::identity::ManagedPolicy;

const PREFIX: &str = "federated";

impl Directory {
    /// The role id for a session that `provider` has authenticated, and that has `policies` in `account`.
    pub fn federated_role_id(account: &str, provider: &str, policies: &[&ManagedPolicy]) -> String {
        let ids = policies.iter().map(|policy| policy.id.as_str());
        [PREFIX, account, provider].into_iter().chain(ids).collect::<Vec<_>>().join(":")
    }

    /// The caller of such a session. `None` for any other id, and if one of the policies has been deleted, because it
    /// may have contained a `Deny`.
    pub fn federated_caller(&self, role_id: &str, name: &str) -> Option<Caller> {
        let mut parts = role_id.split(':');
        let (PREFIX, account, provider) = (parts.next()?, parts.next()?, parts.next()?) else {
            return None;
        };
        let policies =
            parts.map(|id| Some(self.parsed_policy(&self.get::<ManagedPolicy>(id)?.arn())));
        let arn = format!("arn:aws:sts::{account}:federated-user/{provider}/{name}");
        let kind = CallerKind::Session {
            role_id: provider.to_owned(),
            role_arn: arn.clone(),
            session_name: name.to_owned(),
            session_arn: arn,
        };
        Some(Caller {
            account: crate::callers::public_account(self.get(account)?),
            kind,
            policies: policies.collect::<Option<_>>()?,
            is_temporary: true,
            ..Caller::default()
        })
    }
}
