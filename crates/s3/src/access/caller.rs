//! The authenticated sender of a request, with its policies.

use super::origin::Origin;
use ashlar_policy::{
    AclGrant, Context, Decision, Identity, Policies, Policy, Principal, Request, evaluate,
};
use ashlar_types::identity::FIRST_ACCOUNT;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The names of an account in the S3 API.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Account {
    /// Twelve digits.
    pub id: String,
    /// The id in ACLs and listings.
    pub canonical_id: String,
    /// The name in ACLs and listings.
    pub display_name: String,
}

impl Account {
    /// The account of the root key, with `owner` as its canonical id and name.
    pub fn first(owner: &str) -> Self {
        Self { id: FIRST_ACCOUNT.into(), canonical_id: owner.into(), display_name: owner.into() }
    }
}

/// The kind of principal that sent a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum CallerKind {
    /// The request is not signed.
    #[default]
    Anonymous,
    /// The account itself.
    Root,
    /// A user.
    User {
        /// The unique id.
        id: String,
        /// The user name.
        name: String,
        /// The user's ARN.
        arn: String,
    },
    /// A session of a role.
    Session {
        /// The unique id of the role.
        role_id: String,
        /// The role's ARN.
        role_arn: String,
        /// The name given when the role was assumed.
        session_name: String,
        /// The `assumed-role` ARN.
        session_arn: String,
    },
}

/// The sender of a request. The default is anonymous.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// The caller's account; empty if anonymous.
    pub account: Account,
    /// The principal within that account.
    pub kind: CallerKind,
    /// The policies of the user and its groups, or of the role.
    pub policies: Vec<Arc<Policy>>,
    /// The policies that narrow temporary credentials.
    pub session_policies: Vec<Arc<Policy>>,
    /// Further condition keys, such as principal tags and token claims.
    pub keys: BTreeMap<String, Vec<String>>,
    /// Whether the credentials were issued by STS.
    pub is_temporary: bool,
}

/// An action on a resource, to be decided for a [`Caller`].
#[derive(Clone, Copy)]
pub struct Question<'a> {
    /// For example `s3:GetObject`.
    pub action: &'a str,
    /// The resource's ARN.
    pub resource: &'a str,
    /// The account that owns the resource.
    pub resource_account: &'a str,
    /// The bucket policy or trust policy.
    pub resource_policy: Option<&'a Policy>,
    /// The effect of the resource's ACL.
    pub acl: AclGrant,
    /// Where and when the request arrived.
    pub origin: &'a Origin,
    /// Condition keys of the request. They take precedence over those of caller and origin.
    pub keys: &'a dyn Context,
}

impl Caller {
    /// The root of an account.
    pub fn root(account: Account) -> Self {
        Self { account, kind: CallerKind::Root, ..Self::default() }
    }

    /// The root of the first account, which administers the cluster.
    pub fn first_root() -> Self {
        Self::root(Account::first("ashlar"))
    }

    /// Whether the request is unsigned.
    pub fn is_anonymous(&self) -> bool {
        self.kind == CallerKind::Anonymous
    }

    /// Whether the caller is the root of its account.
    pub fn is_root(&self) -> bool {
        self.kind == CallerKind::Root
    }

    /// Whether the caller belongs to the account of the root key.
    pub fn is_first_account(&self) -> bool {
        self.account.id == FIRST_ACCOUNT
    }

    /// The ARN of the root, user or session, or `anonymous`.
    pub fn arn(&self) -> Cow<'_, str> {
        match &self.kind {
            CallerKind::Anonymous => "anonymous".into(),
            CallerKind::Root => format!("arn:aws:iam::{}:root", self.account.id).into(),
            CallerKind::User { arn, .. } | CallerKind::Session { session_arn: arn, .. } => {
                arn.into()
            }
        }
    }

    /// The value of `aws:userid`.
    pub fn user_id(&self) -> Cow<'_, str> {
        match &self.kind {
            CallerKind::Anonymous => "anonymous".into(),
            CallerKind::Root => (&self.account.id).into(),
            CallerKind::User { id, .. } => id.into(),
            CallerKind::Session { role_id, session_name, .. } => {
                format!("{role_id}:{session_name}").into()
            }
        }
    }

    /// Whether the caller's own policies allow an action on a resource of its own account.
    pub fn allows(&self, action: &str, resource: &str, origin: &Origin) -> bool {
        self.decide(&self.question(action, resource, origin)).is_allowed()
    }

    /// A question about a resource of the caller's account that has no policy or ACL.
    pub fn question<'a>(
        &'a self,
        action: &'a str,
        resource: &'a str,
        origin: &'a Origin,
    ) -> Question<'a> {
        let (resource_account, acl) = (self.account.id.as_str(), AclGrant::None);
        Question {
            action,
            resource,
            resource_account,
            resource_policy: None,
            acl,
            origin,
            keys: &(),
        }
    }

    /// Evaluates the caller's policies together with those of the resource.
    pub fn decide<'a>(&'a self, question: &Question<'a>) -> Decision<'a> {
        self.decide_under(question.resource_policy, question)
    }

    /// Like [`Self::decide`] with `policy` as the resource policy. The result outlives `question`.
    pub(super) fn decide_under<'a>(
        &'a self,
        policy: Option<&'a Policy>,
        question: &Question<'_>,
    ) -> Decision<'a> {
        let Question { action, resource, resource_account, acl, .. } = *question;
        let arn = self.principal_arn();
        let (principal, context) = (self.principal(&arn), &Keys { caller: self, question });
        let (identity, session) = (&self.policies[..], &self.session_policies[..]);
        evaluate(
            &Request { principal, action, resource, resource_account, context },
            &Policies { identity, session, resource: policy, acl },
        )
    }

    fn principal_arn(&self) -> Cow<'_, str> {
        match &self.kind {
            CallerKind::Session { role_arn, .. } => role_arn.into(),
            _ => self.arn(),
        }
    }

    fn principal<'a>(&'a self, arn: &'a str) -> Principal<'a> {
        let Account { id: account, canonical_id, .. } = &self.account;
        let (id, session_arn) = match &self.kind {
            CallerKind::Anonymous => return Principal::Anonymous,
            CallerKind::Root => (account, None),
            CallerKind::User { id, .. } => (id, None),
            CallerKind::Session { role_id, session_arn, .. } => (role_id, Some(&session_arn[..])),
        };
        let is_root = self.is_root();
        Principal::Aws(Identity { account, canonical_id, is_root, arn, id, session_arn })
    }
}

/// All condition keys of a question.
struct Keys<'a> {
    caller: &'a Caller,
    question: &'a Question<'a>,
}

impl Context for Keys<'_> {
    fn values(&self, key: &str) -> Vec<Cow<'_, str>> {
        let Self { caller, question } = *self;
        let of_request = question.keys.values(key);
        if !of_request.is_empty() {
            return of_request;
        }
        let value = match (key, &caller.kind) {
            ("aws:userid", _) | ("aws:principalaccount", CallerKind::Anonymous) => caller.user_id(),
            ("aws:username", CallerKind::User { name, .. }) => name.into(),
            ("aws:principalaccount", _) => (&caller.account.id).into(),
            ("aws:principalarn", _) if !caller.is_anonymous() => caller.principal_arn(),
            ("aws:principaltype", CallerKind::Anonymous) => "Anonymous".into(),
            ("aws:principaltype", CallerKind::Root) => "Account".into(),
            ("aws:principaltype", CallerKind::User { .. }) => "User".into(),
            ("aws:principaltype", CallerKind::Session { .. }) => "AssumedRole".into(),
            ("aws:principalisawsservice" | "aws:viaawsservice", _) => "false".into(),
            ("aws:multifactorauthpresent", _) if caller.is_temporary => "false".into(),
            ("aws:resourceaccount" | "s3:resourceaccount", _) => question.resource_account.into(),
            _ => {
                let of_origin = question.origin.values(key);
                return if of_origin.is_empty() {
                    Context::values(&caller.keys, key)
                } else {
                    of_origin
                };
            }
        };
        vec![value]
    }
}
