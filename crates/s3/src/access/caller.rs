//! The authenticated sender of a request, with its policies.

use super::origin::Origin;
use ashlar_policy::{
    AclGrant, Context, Decision, Identity, Options, Policies, Policy, Principal, Request, evaluate,
};
use ashlar_types::identity::FIRST_ACCOUNT;
use ashlar_types::site;
use http::HeaderMap;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The condition keys that are derived from a caller's identity.
const PRINCIPAL_KEYS: [&str; 6] = [
    "aws:multifactorauthpresent",
    "aws:principalaccount",
    "aws:principalarn",
    "aws:principaltype",
    "aws:userid",
    "aws:username",
];

/// The entry of [`Caller::keys`] that marks a service account.
const SERVICE_ACCOUNT: &str = "ashlar:serviceaccount";
/// The entry that marks a login key.
const LOGIN: &str = "ashlar:login";
/// The user id of the other site. Generated ids have another form.
const OTHER_SITE: &str = "site";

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
    /// The policies that narrow temporary credentials or a service account.
    pub session_policies: Vec<Arc<Policy>>,
    /// Further condition keys, such as principal tags and token claims. They replace the keys derived from `kind`.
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

    /// The other site of a pair. It has no policies, and may only exchange replicas and configuration.
    pub fn other_site(account: Account) -> Self {
        let arn = site::PEER_ARN.to_owned();
        let kind = CallerKind::User { id: OTHER_SITE.into(), name: site::PEER.into(), arn };
        Self { account, kind, ..Self::default() }
    }

    /// Whether the request is signed with the key that the paired sites share.
    pub fn is_other_site(&self) -> bool {
        !self.is_temporary && matches!(&self.kind, CallerKind::User { id, .. } if id == OTHER_SITE)
    }

    /// An administrator who acts as the root of `account`, but remains subject to its own denials.
    #[must_use]
    pub fn acting_as_root(&self, account: Account) -> Self {
        let own = PRINCIPAL_KEYS
            .into_iter()
            .filter_map(|key| Some((key.to_owned(), vec![self.principal_key(key)?.into_owned()])));
        Self {
            policies: [&self.policies[..], &self.session_policies[..]].concat(),
            keys: own.chain(self.keys.clone()).collect(),
            is_temporary: self.is_key_session(),
            ..Self::root(account)
        }
    }

    /// A copy for one IAM, STS or admin request, with the global keys that [`Origin`] lacks.
    #[must_use]
    pub fn for_request(&self, headers: &HeaderMap, region: &str) -> Self {
        let mut caller = self.clone();
        caller.keys.insert("aws:requestedregion".to_owned(), vec![region.to_owned()]);
        for key in ["aws:referer", "aws:useragent"] {
            let value = super::keys::claimed(headers, key);
            caller.keys.extend(value.map(|value| (key.to_owned(), vec![value.into_owned()])));
        }
        caller
    }

    /// Whether the credentials are temporary and have no role. They must not obtain permanent ones.
    pub fn is_key_session(&self) -> bool {
        self.is_temporary && !matches!(self.kind, CallerKind::Session { .. })
    }

    /// The caller as one of its service accounts, which may be limited by a boundary policy.
    #[must_use]
    pub fn into_service_account(mut self, boundary: Option<Arc<Policy>>) -> Self {
        self.keys.insert(SERVICE_ACCOUNT.to_owned(), vec!["true".to_owned()]);
        self.session_policies.extend(boundary);
        self
    }

    /// The caller when it signs with its login key, whose id is the user's name.
    #[must_use]
    pub fn into_login(mut self) -> Self {
        self.keys.insert(LOGIN.to_owned(), vec!["true".to_owned()]);
        self
    }

    /// Whether the caller signs with its login key itself, and not with a session of it.
    pub fn is_login(&self) -> bool {
        !self.is_temporary && self.keys.contains_key(LOGIN)
    }

    /// Whether the key has a policy of its own. It must not obtain credentials that lack this policy.
    pub fn has_key_policy(&self) -> bool {
        self.session_policies.iter().any(|policy| policy.is_boundary())
    }

    /// Whether the caller is a root that signs with neither a session nor a service account.
    pub fn is_root_key(&self) -> bool {
        self.is_root() && !self.is_temporary && !self.keys.contains_key(SERVICE_ACCOUNT)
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

    /// The results of [`Policy::listing_prefixes`] for all policies that apply to a question about a bucket.
    pub fn listing_prefixes<'a>(
        &'a self,
        question: &'a Question<'a>,
    ) -> impl Iterator<Item = String> {
        let own = self.session_policies.iter().chain(&self.policies).map(|policy| &**policy);
        own.chain(question.resource_policy).flat_map(move |policy| {
            policy.listing_prefixes(question.resource, &Keys { caller: self, question })
        })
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

    fn principal_key(&self, key: &str) -> Option<Cow<'_, str>> {
        Some(match (key, &self.kind) {
            ("aws:userid", _) | ("aws:principalaccount", CallerKind::Anonymous) => self.user_id(),
            ("aws:username", CallerKind::User { name, .. }) => name.into(),
            ("aws:principalaccount", _) => (&self.account.id).into(),
            ("aws:principalarn", _) if !self.is_anonymous() => self.principal_arn(),
            ("aws:principaltype", CallerKind::Anonymous) => "Anonymous".into(),
            ("aws:principaltype", CallerKind::Root) => "Account".into(),
            ("aws:principaltype", CallerKind::User { .. }) => "User".into(),
            ("aws:principaltype", CallerKind::Session { .. }) => "AssumedRole".into(),
            ("aws:principalisawsservice" | "aws:viaawsservice", _) => "false".into(),
            ("aws:multifactorauthpresent", _) if self.is_temporary => "false".into(),
            _ => return None,
        })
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
        for source in [question.keys, question.origin, &caller.keys] {
            let values = source.values(key);
            if !values.is_empty() {
                return values;
            }
        }
        match key {
            "aws:resourceaccount" | "s3:resourceaccount" => vec![question.resource_account.into()],
            _ => caller.principal_key(key).into_iter().collect(),
        }
    }

    fn options(&self) -> Options<'_> {
        self.question.keys.options()
    }
}
