//! The `Principal` element.

use crate::error::{ParseError, Parsed};
use crate::json::Json;
use crate::request::Principal;

pub(crate) const KINDS: [&str; 4] = ["AWS", "CanonicalUser", "Federated", "Service"];

#[derive(Debug, Clone)]
pub(crate) enum Grantee {
    Everyone,
    Account(String),
    CanonicalUser(String),
    /// A user or role.
    Entity(String, Binding),
    /// A session, bound to its role.
    Session(String, Binding),
    Federated(String),
    /// An AWS service. Only the writers of access logs and inventories have such a name in place of an ARN.
    Service(String),
}

/// Ties an ARN to the user or role that had it when the policy was stored.
#[derive(Debug, Clone)]
pub(crate) enum Binding {
    ByName,
    Id(String),
    /// For denials, which follow a renamed user and also apply to a later one of the same name.
    IdOrName(String),
    Nobody,
}

/// How closely a statement names the caller, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Named {
    Account,
    Caller,
    Session,
}

impl Grantee {
    pub(crate) fn parse_all(json: &Json) -> Parsed<Vec<Self>> {
        if json.text() == Ok("*") {
            return Ok(vec![Self::Everyone]);
        }
        if !json.object().is_ok_and(|fields| !fields.is_empty()) {
            return Err(ParseError::new(r#"expected "*" or an object such as {"AWS": "ARN"}"#));
        }
        let mut grantees = Vec::new();
        for (kind, names) in json.fields(&KINDS)? {
            grantees.extend(names.each(|name| match kind.as_str() {
                "AWS" => Self::aws(name),
                "CanonicalUser" => Ok(Self::CanonicalUser(name.to_owned())),
                "Federated" => Ok(Self::Federated(name.to_owned())),
                _ => Ok(Self::Service(name.to_owned())),
            })?);
        }
        Ok(grantees)
    }

    fn aws(name: &str) -> Parsed<Self> {
        match name.splitn(6, ':').collect::<Vec<_>>()[..] {
            ["*"] => Ok(Self::Everyone),
            _ if name.contains(['*', '?']) => Err(ParseError::new(format!(
                "{name:?} has a wildcard; use a condition on aws:PrincipalArn"
            ))),
            [id] if id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_digit()) => {
                Ok(Self::Account(id.to_owned()))
            }
            ["arn", _, "iam", "", account, "root"] => Ok(Self::Account(account.to_owned())),
            ["arn", _, "iam", "", _, path]
                if path.starts_with("user/") || path.starts_with("role/") =>
            {
                Ok(Self::Entity(name.to_owned(), Binding::ByName))
            }
            ["arn", _, "sts" | "iam", "", _, path]
                if path.starts_with("assumed-role/") || path.starts_with("federated-user/") =>
            {
                Ok(Self::Session(name.to_owned(), Binding::ByName))
            }
            _ => Err(ParseError::new(format!(
                "{name:?} is not an account id or the ARN of an account, user, role or session"
            ))),
        }
    }

    pub(crate) fn names(&self, principal: &Principal<'_>) -> Option<Named> {
        let caller = match (self, principal) {
            (Self::Everyone, Principal::Anonymous | Principal::Aws(_)) => {
                return Some(Named::Caller);
            }
            (Self::Federated(arn), Principal::Federated(provider)) => {
                return (arn == provider).then_some(Named::Caller);
            }
            (_, Principal::Aws(caller)) => caller,
            _ => return None,
        };
        let account = if caller.is_root { Named::Caller } else { Named::Account };
        match self {
            Self::Account(id) if id == caller.account => Some(account),
            Self::CanonicalUser(id) if id == caller.canonical_id => Some(account),
            Self::Entity(arn, Binding::ByName | Binding::IdOrName(_)) if arn == caller.arn => {
                Some(Named::Caller)
            }
            Self::Entity(_, Binding::Id(id) | Binding::IdOrName(id)) if id == caller.id => {
                Some(Named::Caller)
            }
            Self::Service(name) if name == caller.arn && !name.starts_with("arn:") => {
                Some(Named::Caller)
            }
            Self::Session(_, Binding::Id(role)) if role != caller.id => None,
            Self::Session(arn, _) if caller.session_arn == Some(arn) => Some(Named::Session),
            _ => None,
        }
    }
}
