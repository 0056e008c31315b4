//! Decides who gets temporary credentials, and for how long.

use super::limits::{check_name, check_range, check_text, parse_policy};
use super::resource::{Resource, by_arn};
use super::transaction::{ConditionKeys, Transaction, resource_tags};
use crate::error::{Code, Error, Result, ensure};
use crate::oidc::WebIdentity;
use ashlar_auth::{Session, Subject};
use ashlar_policy::{Context, Kind, Policies, Principal, Request, evaluate};
use ashlar_s3::access::{Caller, CallerKind, Origin, Question};
use ashlar_types::identity::{AccessKey, Account, ManagedPolicy, OidcProvider, Role};
use std::borrow::Cow;

const HOUR: u32 = 3600;
const SECONDS_MIN: u32 = 900;
pub(super) const DEFAULT_SECONDS: u32 = HOUR;
pub(super) const ROLE_SECONDS_MAX: u32 = 12 * HOUR;
const POLICY_ARNS_MAX: usize = 10;
const ASSUME_ROLE: &str = "sts:AssumeRole";
const ASSUME_WITH_TOKEN: &str = "sts:AssumeRoleWithWebIdentity";

/// The requested duration and session policies.
#[derive(Debug, Default)]
pub(crate) struct Terms<'a> {
    pub(crate) seconds: Option<u32>,
    pub(crate) policy: Option<&'a str>,
    pub(crate) policy_arns: Vec<String>,
    /// Whether the token must fit in the console's cookie.
    pub(crate) is_for_cookie: bool,
}

#[derive(Debug)]
pub(crate) struct RoleRequest<'a> {
    pub(crate) arn: &'a str,
    pub(crate) session_name: &'a str,
    pub(crate) terms: Terms<'a>,
}

impl<'a> Transaction<'a> {
    pub(crate) fn assume_role(
        &self,
        request: &RoleRequest<'_>,
        external_id: Option<&str>,
    ) -> Result<(Session, Caller)> {
        let caller = self.caller;
        let denied = || not_trusted(&caller.arn(), ASSUME_ROLE, request);
        request.check()?;
        ensure!(
            !caller.has_key_policy(),
            AccessDenied,
            "a key that has its own policy cannot assume a role; omit RoleArn, or use another key"
        );
        external_id.map_or(Ok(()), |id| check_text("ExternalId", id, 2..=1224))?;
        let role = self.assumable(request.arn).ok_or_else(denied)?;
        let mut keys = request.keys(role);
        keys.extend(external_id.map(|id| ("sts:externalid".to_owned(), vec![id.to_owned()])));
        let trust = self.directory.trust_policy(role);
        let question = Question {
            resource_account: &role.account,
            resource_policy: Some(&trust),
            keys: &keys,
            ..caller.question(ASSUME_ROLE, request.arn, &self.origin)
        };
        if !caller.decide(&question).is_allowed() {
            return Err(denied());
        }
        let is_chained = matches!(caller.kind, CallerKind::Session { .. });
        let seconds_max = if is_chained { HOUR } else { role.max_session_seconds };
        let session =
            self.session(request.subject(role), &role.account, &request.terms, seconds_max)?;
        Ok((session, self.directory.role_caller(role, request.session_name)))
    }

    /// Whether both the account and the name are customary placeholders, and neither is in use.
    pub(crate) fn is_example_role(&self, arn: &str) -> bool {
        let parts = arn.strip_prefix("arn:aws:iam::").and_then(|rest| rest.split_once(":role/"));
        let Some((account @ ("" | "123456789012"), name @ ("dummy" | "unused"))) = parts else {
            return false;
        };
        let mut roles = self.directory.list::<Role>(self.account());
        self.directory.get::<Account>(account).is_none()
            && !roles.any(|role| role.name.eq_ignore_ascii_case(name))
    }

    /// The provider that the role's account has registered for an issuer.
    pub(crate) fn provider_for(&self, role_arn: &str, issuer: &str) -> Result<&'a OidcProvider> {
        let account = role_arn.split(':').nth(4).unwrap_or_default();
        let mut providers = self.directory.list::<OidcProvider>(account);
        providers.find(|provider| provider.url == issuer).ok_or_else(|| {
            Code::InvalidIdentityToken.because(format_args!(
                "the role's account has no OpenID Connect provider with the URL {issuer:?}"
            ))
        })
    }

    /// Also returns the audience that was accepted.
    pub(crate) fn assume_role_as(
        &self,
        request: &RoleRequest<'_>,
        identity: &WebIdentity,
    ) -> Result<(Session, Caller, String)> {
        let denied =
            || not_trusted(&format!("{:?}", identity.subject()), ASSUME_WITH_TOKEN, request);
        request.check()?;
        let provider = self.provider_for(request.arn, identity.issuer())?;
        let audience = identity.audience(&provider.client_ids)?;
        let role = self.assumable(request.arn).ok_or_else(denied)?;
        let (prefix, provider_arn) = (provider.name().to_ascii_lowercase(), provider.arn());
        // Only a few claims outlive this request, because the session token must fit in a header.
        let context = ConditionKeys::from([
            (format!("{prefix}:sub"), vec![identity.subject().to_owned()]),
            (format!("{prefix}:aud"), vec![audience.to_owned()]),
            ("aws:federatedprovider".to_owned(), vec![provider_arn.clone()]),
        ]);
        let mut keys = identity.claims(&prefix);
        keys.insert(format!("{prefix}:oaud"), identity.audiences());
        keys.extend(context.clone().into_iter().chain(request.keys(role)));
        keys.extend(self.caller.keys.clone());
        keys.insert("aws:resourceaccount".to_owned(), vec![role.account.clone()]);
        for key in ["aws:principalisawsservice", "aws:viaawsservice"] {
            keys.insert(key.to_owned(), vec!["false".to_owned()]);
        }
        let question = Request {
            principal: Principal::Federated(&provider_arn),
            action: ASSUME_WITH_TOKEN,
            resource: request.arn,
            resource_account: &role.account,
            context: &WithOrigin(&keys, &self.origin),
        };
        let trust = self.directory.trust_policy(role);
        if !evaluate(&question, &Policies { resource: Some(&trust), ..Policies::default() })
            .is_allowed()
        {
            return Err(denied());
        }
        let mut session = self.session(
            request.subject(role),
            &role.account,
            &request.terms,
            role.max_session_seconds,
        )?;
        session.context = context;
        Ok((session, self.directory.role_caller(role, request.session_name), audience.to_owned()))
    }

    /// `GetSessionToken`. As in AWS, it needs no permission and shortens a root's session to an hour.
    pub(crate) fn session_token(&self, access_key: &str, seconds: Option<u32>) -> Result<Session> {
        let seconds = seconds.unwrap_or(12 * HOUR);
        let seconds = Some(if self.caller.is_root() { seconds.min(HOUR) } else { seconds });
        self.key_session(access_key, &Terms { seconds, ..Terms::default() }, 36 * HOUR)
    }

    /// MinIO's `AssumeRole` without a role. It is allowed unless a policy denies it.
    pub(crate) fn narrow_own_rights(&self, access_key: &str, terms: &Terms<'_>) -> Result<Session> {
        let arn = self.caller.arn();
        let decision = self.caller.decide(&self.caller.question(ASSUME_ROLE, &arn, &self.origin));
        ensure!(
            !decision.is_explicit_deny(),
            AccessDenied,
            "{arn} is not authorized to perform {ASSUME_ROLE}"
        );
        self.key_session(access_key, terms, 7 * 24 * HOUR)
    }

    fn key_session(
        &self,
        access_key: &str,
        terms: &Terms<'_>,
        seconds_max: u32,
    ) -> Result<Session> {
        ensure!(
            !self.caller.is_temporary,
            AccessDenied,
            "temporary credentials cannot renew themselves; sign with an access key"
        );
        let subject = Subject::Key { access_key: access_key.to_owned() };
        let mut session = self.session(subject, self.account(), terms, seconds_max)?;
        let key_expiry = self.directory.get::<AccessKey>(access_key).and_then(|key| key.expires_ms);
        session.expires_ms = session.expires_ms.min(key_expiry.unwrap_or(u64::MAX));
        Ok(session)
    }

    fn assumable(&self, arn: &str) -> Option<&'a Role> {
        let role: &Role = by_arn(self.directory, arn)?;
        let account: &Account = self.directory.get(&role.account)?;
        (!account.disabled && !self.directory.is_paused()).then_some(role)
    }

    pub(super) fn session(
        &self,
        subject: Subject,
        account: &str,
        terms: &Terms<'_>,
        seconds_max: u32,
    ) -> Result<Session> {
        let seconds = terms.seconds.unwrap_or(DEFAULT_SECONDS);
        check_range("DurationSeconds", seconds, SECONDS_MIN..=seconds_max)?;
        let policy = terms.policy.map(|text| parse_policy(text, Kind::Session)).transpose()?;
        let policy_arns = terms.policy_arns.clone();
        ensure!(
            policy_arns.len() <= POLICY_ARNS_MAX,
            ValidationError,
            "a session takes at most {POLICY_ARNS_MAX} PolicyArns"
        );
        let bytes =
            terms.policy.map_or(0, str::len) + policy_arns.iter().map(String::len).sum::<usize>();
        let bytes_max = Kind::Session.max_bytes();
        ensure!(
            bytes <= bytes_max,
            PackedPolicyTooLarge,
            "Policy and PolicyArns have {bytes} bytes together; the limit is {bytes_max}"
        );
        for arn in &policy_arns {
            let exists = ManagedPolicy::find(self.directory, account, arn).is_some();
            ensure!(
                exists,
                MalformedPolicyDocument,
                "the policy {arn:?} does not exist in account {account}"
            );
        }
        Ok(Session {
            subject,
            policy: policy.map(|(_, text)| text),
            policy_arns,
            context: ConditionKeys::new(),
            expires_ms: self.origin.now_ms + u64::from(seconds) * 1000,
        })
    }
}

impl RoleRequest<'_> {
    fn check(&self) -> Result<()> {
        check_text("RoleArn", self.arn, 20..=2048)?;
        check_name("session", self.session_name, 2..=64)
    }

    fn keys(&self, role: &Role) -> ConditionKeys {
        let mut keys = resource_tags(role);
        keys.insert("sts:rolesessionname".to_owned(), vec![self.session_name.to_owned()]);
        keys
    }

    fn subject(&self, role: &Role) -> Subject {
        Subject::Role { id: role.id.clone(), session_name: self.session_name.to_owned() }
    }
}

/// The answer for a missing role too, so that strangers cannot discover roles.
fn not_trusted(who: &str, action: &str, request: &RoleRequest<'_>) -> Error {
    Code::AccessDenied.because(format_args!(
        "{who} is not authorized to perform {action} on {:?}; check the ARN and the role's trust policy, or pass arn:minio:iam:::role/unused for a session without a role",
        request.arn
    ))
}

struct WithOrigin<'a>(&'a ConditionKeys, &'a Origin);

impl Context for WithOrigin<'_> {
    fn values(&self, key: &str) -> Vec<Cow<'_, str>> {
        let values = self.1.values(key);
        if values.is_empty() { Context::values(self.0, key) } else { values }
    }
}
