//! The actions of the Security Token Service.

use super::params::Params;
use super::xml::{Xml, date};
use crate::error::Result;
use crate::oidc::{Issuers, Token};
use crate::rules::Actor;
use crate::rules::sessions::{RoleRequest, Terms};
use crate::sign_on::SignOn;
use ashlar_auth::Session;
use ashlar_s3::access::{Caller, RequestRecord};
use std::sync::Arc;

const UNSUPPORTED: &[&str] = &[
    "Tags",
    "TransitiveTagKeys",
    "SerialNumber",
    "TokenCode",
    "SourceIdentity",
    "ProvidedContexts",
    "ProviderId",
];

#[derive(Clone, Copy)]
pub(super) enum StsAction {
    AssumeRole,
    AssumeRoleWithLdapIdentity,
    AssumeRoleWithWebIdentity,
    GetCallerIdentity,
    GetSessionToken,
}

impl StsAction {
    /// Whether a token or a password takes the place of the signature.
    pub(super) fn is_unsigned(self) -> bool {
        matches!(self, Self::AssumeRoleWithLdapIdentity | Self::AssumeRoleWithWebIdentity)
    }

    pub(super) async fn run(
        self,
        actor: &Actor,
        issuers: &Issuers,
        sign_on: &SignOn,
        params: &Params,
        record: &mut RequestRecord,
    ) -> Result<Xml> {
        params.refuse(UNSUPPORTED)?;
        let (caller, access_key) =
            (&actor.caller, record.access_key.as_deref().unwrap_or_default());
        match self {
            Self::AssumeRole => assume_role(actor, access_key, params).await,
            Self::AssumeRoleWithLdapIdentity => ldap_user(actor, sign_on, params, record).await,
            Self::AssumeRoleWithWebIdentity if has_no_role(params) => {
                oidc_user(actor, sign_on, params, record).await
            }
            Self::AssumeRoleWithWebIdentity => web_identity(actor, issuers, params, record).await,
            Self::GetCallerIdentity => Ok(Xml::new()
                .field("Arn", caller.arn())
                .field("UserId", caller.user_id())
                .field("Account", &caller.account.id)),
            Self::GetSessionToken => {
                params.refuse(&["Policy", "PolicyArns"])?;
                let seconds = params.parsed("DurationSeconds")?;
                issue(actor, actor.read(|tx| tx.session_token(access_key, seconds)).await?).await
            }
        }
    }
}

async fn assume_role(actor: &Actor, access_key: &str, params: &Params) -> Result<Xml> {
    if has_no_role(params)
        || actor.read(|tx| Ok(tx.is_example_role(params.text("RoleArn")?))).await?
    {
        let session = actor.read(|tx| tx.narrow_own_rights(access_key, &terms(params)?)).await?;
        return Ok(with_principal(issue(actor, session).await?, &actor.caller));
    }
    let (request, external_id) = (role_request(params)?, params.optional("ExternalId"));
    let (session, principal) = actor.read(|tx| tx.assume_role(&request, external_id)).await?;
    Ok(with_principal(issue(actor, session).await?, &principal))
}

async fn web_identity(
    actor: &Actor,
    issuers: &Issuers,
    params: &Params,
    record: &mut RequestRecord,
) -> Result<Xml> {
    let (request, token) = (role_request(params)?, Token::parse(params.text("WebIdentityToken")?)?);
    actor.read(|tx| tx.provider_for(request.arn, token.issuer()).map(drop)).await?;
    let identity = issuers.verify(&token).await?;
    record.resource = record
        .resource
        .take()
        .map(|role| format!("{role} Issuer={} Subject={}", identity.issuer(), identity.subject()));
    // The provider and the role may have changed while the keys were fetched.
    let (session, principal, audience) =
        actor.read(|tx| tx.assume_role_as(&request, &identity)).await?;
    let xml = with_principal(issue(actor, session).await?, &principal);
    record.caller = Some(Arc::new(principal));
    Ok(xml
        .field("SubjectFromWebIdentityToken", identity.subject())
        .field("Provider", identity.issuer())
        .field("Audience", audience))
}

async fn oidc_user(
    actor: &Actor,
    sign_on: &SignOn,
    params: &Params,
    record: &mut RequestRecord,
) -> Result<Xml> {
    let provider = sign_on.oidc()?;
    let identity = provider.verify(params.text("WebIdentityToken")?).await?;
    let session =
        sign_on.session(actor, &provider.user(&identity)?, terms(params)?, record).await?;
    Ok(issue(actor, session)
        .await?
        .field("SubjectFromWebIdentityToken", identity.subject())
        .field("Provider", identity.issuer()))
}

async fn ldap_user(
    actor: &Actor,
    sign_on: &SignOn,
    params: &Params,
    record: &mut RequestRecord,
) -> Result<Xml> {
    let (name, password) = (params.text("LDAPUsername")?, params.text("LDAPPassword")?);
    record.resource = Some(format!("ldap/{name:.256}"));
    let user = sign_on.ldap()?.authenticate(actor.origin.source, name, password).await?;
    issue(actor, sign_on.session(actor, &user, terms(params)?, record).await?).await
}

async fn issue(actor: &Actor, session: Session) -> Result<Xml> {
    let expiration = date(session.expires_ms);
    let issued = actor.auth.issue_session(session).await?;
    let credentials = Xml::new()
        .field("AccessKeyId", &issued.access_key)
        .field("SecretAccessKey", issued.secret_key.expose())
        .field("SessionToken", &issued.token)
        .field("Expiration", expiration);
    Ok(Xml::new().element("Credentials", credentials))
}

fn with_principal(xml: Xml, principal: &Caller) -> Xml {
    let user = Xml::new().field("Arn", principal.arn()).field("AssumedRoleId", principal.user_id());
    xml.element("AssumedRoleUser", user)
}

/// MinIO's users pass a placeholder to tools that insist on a role. An IAM ARN or a plain name may be a mistyped role,
/// and must not yield the caller's own permissions.
fn has_no_role(params: &Params) -> bool {
    let arn = params.optional("RoleArn").unwrap_or_default().to_ascii_lowercase();
    let is_bucket = arn.starts_with("arn:aws:s3:::") && !arn.contains(":role/");
    arn.is_empty() || is_bucket || (arn.starts_with("arn:") && !arn.starts_with("arn:aws"))
}

fn role_request(params: &Params) -> Result<RoleRequest<'_>> {
    Ok(RoleRequest {
        arn: params.text("RoleArn")?,
        session_name: params.text("RoleSessionName")?,
        terms: terms(params)?,
    })
}

fn terms(params: &Params) -> Result<Terms<'_>> {
    Ok(Terms {
        seconds: params.parsed("DurationSeconds")?,
        policy: params.optional("Policy"),
        policy_arns: params.list("PolicyArns", ".arn")?,
        is_for_cookie: false,
    })
}
