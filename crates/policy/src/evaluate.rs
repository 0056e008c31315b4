//! Combines all policies that apply to a request into one decision.

use crate::document::Policy;
use crate::principal::Named;
use crate::request::{Principal, Request};
use crate::scope::Scope;
use crate::statement::Kind;
use std::fmt;
use std::sync::Arc;

/// Replaces the `Sid` of the statement at which the budget ran out.
const LIMIT_SID: &str = "EvaluationLimitExceeded";

/// Everything that can allow or deny a request.
#[derive(Debug, Clone, Copy, Default)]
pub struct Policies<'a> {
    /// The policies of the user and its groups, or of the role.
    pub identity: &'a [Arc<Policy>],
    /// The policies of temporary credentials. An empty list does not restrict.
    pub session: &'a [Arc<Policy>],
    /// The bucket policy or trust policy.
    pub resource: Option<&'a Policy>,
    /// The effect of the resource's ACL.
    pub acl: AclGrant,
}

/// To whom an ACL grants the requested action.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum AclGrant {
    /// Not to the caller.
    #[default]
    None,
    /// To the caller's account.
    Account,
    /// To a predefined group that includes the caller.
    Public,
}

/// Identifies a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatementRef<'a> {
    /// The kind of its policy.
    pub kind: Kind,
    /// The name of its policy, which may be empty.
    pub policy: &'a str,
    /// Its position, counted from 1.
    pub number: usize,
    /// Its `Sid`.
    pub sid: Option<&'a str>,
}

/// The result of an evaluation, with its reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Decision<'a> {
    /// A statement allows the request.
    Allowed(StatementRef<'a>),
    /// The caller is the root of the account that owns the resource.
    AllowedAsOwner,
    /// An ACL allows the request.
    AllowedByAcl,
    /// A statement denies the request.
    Denied(StatementRef<'a>),
    /// A policy of this kind must allow the request, and none does.
    NotAllowed(Kind),
}

impl<'a> Decision<'a> {
    /// Whether the request may proceed.
    pub fn is_allowed(&self) -> bool {
        matches!(self, Self::Allowed(_) | Self::AllowedAsOwner | Self::AllowedByAcl)
    }

    /// Whether a `Deny` statement applies.
    pub fn is_explicit_deny(&self) -> bool {
        matches!(self, Self::Denied(_))
    }

    /// The deciding statement.
    pub fn statement(&self) -> Option<StatementRef<'a>> {
        match self {
            Self::Allowed(statement) | Self::Denied(statement) => Some(*statement),
            _ => None,
        }
    }
}

/// Decides a request in AWS's order of evaluation. A spent [`crate::Budget`] counts as a `Deny`.
pub fn evaluate<'a>(request: &Request<'_>, policies: &Policies<'a>) -> Decision<'a> {
    let action = request.action.to_ascii_lowercase();
    decide(&Request { action: &action, ..*request }, policies).unwrap_or_else(|denial| denial)
}

fn decide<'a>(
    request: &Request<'_>,
    policies: &Policies<'a>,
) -> Result<Decision<'a>, Decision<'a>> {
    let scope = &Scope::new(request.context);
    let identity = scan(request, scope, policies.identity.iter().map(Arc::as_ref))?;
    let session_allows = session_allows(request, scope, policies.session)?;
    let resource = match (scan(request, scope, policies.resource)?, policies.acl) {
        (None | Some((Named::Account, _)), AclGrant::Public) => {
            Some((Named::Caller, Decision::AllowedByAcl))
        }
        (None, AclGrant::Account) => Some((Named::Account, Decision::AllowedByAcl)),
        (grant, _) => grant,
    };
    let resource_kind = policies.resource.map_or(Kind::Bucket, |policy| policy.kind);
    let resource = resource.ok_or(Decision::NotAllowed(resource_kind));
    let Principal::Aws(caller) = request.principal else { return Ok(resource?.1) };
    let identity = match identity {
        _ if caller.is_root => Ok(Decision::AllowedAsOwner),
        Some((_, decision)) => Ok(decision),
        None => Err(Decision::NotAllowed(Kind::Identity)),
    };
    let is_own_account = caller.account == request.resource_account;
    let decision = match resource {
        Ok((Named::Session, decision)) if is_own_account => return Ok(decision),
        Ok((Named::Caller, decision)) if is_own_account => decision,
        _ if is_own_account && resource_kind != Kind::Trust => identity?,
        _ => identity.and(resource)?.1,
    };
    if !session_allows {
        return Err(Decision::NotAllowed(Kind::Session));
    }
    Ok(decision)
}

/// Every boundary must allow the request, and so must one of the other policies, if there are any.
fn session_allows<'a>(
    request: &Request<'_>,
    scope: &Scope<'_>,
    policies: &'a [Arc<Policy>],
) -> Result<bool, Decision<'a>> {
    let (mut boundaries, mut others) = (true, None);
    for policy in policies {
        let allows = scan(request, scope, [&**policy])?.is_some();
        if policy.is_boundary() {
            boundaries &= allows;
        } else {
            *others.get_or_insert(false) |= allows;
        }
    }
    Ok(boundaries && others.unwrap_or(true))
}

/// The `Allow` that names the caller most closely, or the first `Deny` as an error.
fn scan<'a>(
    request: &Request<'_>,
    scope: &Scope<'_>,
    policies: impl IntoIterator<Item = &'a Policy>,
) -> Result<Option<(Named, Decision<'a>)>, Decision<'a>> {
    let mut best = None;
    for policy in policies {
        for (index, statement) in policy.statements.iter().enumerate() {
            let named = statement.applies(request, scope);
            let sid = statement.sid.as_deref();
            let found =
                StatementRef { kind: policy.kind, policy: &policy.name, number: index + 1, sid };
            if !scope.spend(1) {
                return Err(Decision::Denied(StatementRef { sid: Some(LIMIT_SID), ..found }));
            }
            let Some(named) = named else { continue };
            if !statement.allows {
                return Err(Decision::Denied(found));
            }
            if best.is_none_or(|(closest, _)| named > closest) {
                best = Some((named, Decision::Allowed(found)));
            }
        }
    }
    Ok(best)
}

impl fmt::Display for StatementRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "statement {}", self.number)?;
        if let Some(sid) = self.sid {
            write!(f, " ({sid:?})")?;
        }
        write!(f, " of the {}", self.kind)?;
        if self.policy.is_empty() { Ok(()) } else { write!(f, " {:?}", self.policy) }
    }
}

impl fmt::Display for Decision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Allowed(statement) => write!(f, "allowed by {statement}"),
            Self::AllowedAsOwner => {
                f.write_str("allowed because the caller is the root of the owning account")
            }
            Self::AllowedByAcl => f.write_str("allowed by an ACL"),
            Self::Denied(statement) => write!(f, "denied by {statement}"),
            Self::NotAllowed(kind) => write!(f, "denied because no {kind} allows the request"),
        }
    }
}
