//! An authenticated admin request: its parameters, its body and its response.

use super::cluster::Cluster;
use super::error::{Error, Result};
use crate::sealed;
use ashlar_auth::Auth;
use ashlar_host::KeyedSemaphore;
use ashlar_iam::{Actor, check_key_pair};
use ashlar_s3::access::{
    Account, AccountRef, Caller, Identities, Origin, RequestRecord, authenticate, limit_rate,
};
use ashlar_s3::{Code, S3Error, S3Result, SecretKey};
use ashlar_types::identity::AccessKey;
use async_trait::async_trait;
use bytes::Bytes;
use http::request::Parts;
use http::{Response, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// Each key derivation takes 64 MiB.
const DERIVATIONS_MAX: usize = 2;
/// The parameters that the audit log records.
const TARGETS: [&str; 8] =
    ["accessKey", "user", "group", "userOrGroup", "name", "policyName", "bucket", "status"];

pub(super) type Reply = Result<Response<Bytes>>;

/// The state that all requests share.
pub(super) struct Shared {
    pub(super) auth: Auth,
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) region: String,
    derivations: Arc<Semaphore>,
    /// Limits an account's places in the queue for `derivations`.
    accounts: KeyedSemaphore,
}

impl Shared {
    pub(super) fn new(auth: Auth, cluster: Arc<dyn Cluster>, region: &str) -> Self {
        let derivations = Arc::new(Semaphore::new(DERIVATIONS_MAX));
        let accounts = KeyedSemaphore::new(DERIVATIONS_MAX);
        Self { auth, cluster, region: region.to_owned(), derivations, accounts }
    }
}

pub(super) struct Call<'a> {
    pub(super) shared: &'a Shared,
    pub(super) actor: Actor,
    pub(super) body: Bytes,
    query: Vec<(String, String)>,
    secret: SecretKey,
    record: &'a mut RequestRecord,
}

impl<'a> Call<'a> {
    pub(super) async fn authenticate(
        shared: &'a Shared,
        parts: &Parts,
        body: Bytes,
        origin: Origin,
        record: &'a mut RequestRecord,
    ) -> Result<Self> {
        let keys = SecretKeeper(&shared.auth, OnceLock::new());
        let caller = authenticate(&keys, parts, &body, &["s3"], origin.now_ms, record).await?;
        let Some((caller, secret)) = caller.zip(keys.1.into_inner()) else {
            return Err(Error::denied("the request must be signed with Signature Version 4"));
        };
        limit_rate(parts, &caller)?;
        let caller = Arc::new(caller.for_request(&parts.headers, &shared.region));
        let actor = Actor { auth: shared.auth.for_caller(&caller), caller, origin };
        let query = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
        let query = query.into_owned().collect();
        let mut call = Self { shared, actor, body, query, secret, record };
        for name in TARGETS {
            if let Some(value) = call.optional(name).map(str::to_owned) {
                call.audit(name, &value);
            }
        }
        Ok(call)
    }

    /// Adds a target of the request to the audit log.
    pub(super) fn audit(&mut self, name: &str, value: &str) {
        let earlier = self.record.resource.take().map_or_else(String::new, |text| text + " ");
        self.record.resource = Some(format!("{earlier}{name}={value:.256}"));
    }

    /// The id of the key that signed the request.
    pub(super) fn signer(&self) -> &str {
        self.record.access_key.as_deref().unwrap_or_default()
    }

    /// The distinct, non-empty values of a query parameter.
    pub(super) fn all(&self, name: &str) -> std::collections::BTreeSet<&str> {
        let named = self.query.iter().filter(|(key, value)| key == name && !value.is_empty());
        named.map(|(_, value)| value.as_str()).collect()
    }

    pub(super) fn optional(&self, name: &str) -> Option<&str> {
        self.all(name).pop_first()
    }

    pub(super) fn param(&self, name: &str) -> Result<&str> {
        self.optional(name)
            .ok_or_else(|| Error::invalid(format!("the parameter {name} is missing")))
    }

    /// A key of the caller's account with this id and secret. It is not stored yet.
    pub(super) async fn new_key(&self, id: &str, secret: &str) -> Result<AccessKey> {
        check_key_pair(id, secret)?;
        let Actor { auth, caller, .. } = &self.actor;
        Ok(auth.import_access_key(&caller.account.id, None, id, &SecretKey::new(secret)).await?)
    }

    pub(super) async fn sealed_body<T: DeserializeOwned>(&self) -> Result<T> {
        let body = self.body.clone();
        let plain = self.with_secret(move |secret| sealed::open(secret, &body)).await;
        let message = "the body is damaged, or not encrypted with the caller's secret key";
        parse(&plain.ok_or_else(|| Error::invalid(message))?)
    }

    pub(super) async fn sealed_reply(&self, value: Value) -> Reply {
        let random = Arc::clone(&self.shared.auth.host().random);
        let sealing = self.with_secret(move |secret| {
            let mut header = [0; sealed::HEADER_BYTES];
            random.fill(&mut header);
            sealed::seal(secret, header, value.to_string().as_bytes())
        });
        let failed = || S3Error::new(Code::InternalError, "the response cannot be encrypted");
        Ok(Response::new(sealing.await.ok_or_else(failed)?.into()))
    }

    async fn with_secret(
        &self,
        work: impl FnOnce(&str) -> Option<Vec<u8>> + Send + 'static,
    ) -> Option<Vec<u8>> {
        let Shared { auth, derivations, accounts, .. } = self.shared;
        let _place = accounts.of(&self.actor.caller.account.id).acquire_owned().await;
        let (permit, secret) = (Arc::clone(derivations).acquire_owned().await, self.secret.clone());
        let work = move || {
            // The work continues if the client disconnects.
            let _permit = permit;
            work(secret.expose())
        };
        auth.host().tasks.run_blocking(work).await
    }
}

/// The error gives only a position, because the body may contain secrets.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    serde_json::from_slice(body).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        Error::invalid(format!("the body is not the expected JSON (line {line}, column {column})"))
    })
}

pub(super) fn is_enabled(status: &str) -> Result<bool> {
    match status {
        "enabled" | "on" => Ok(true),
        "disabled" | "off" => Ok(false),
        _ => Err(Error::invalid("the status must be enabled or disabled")),
    }
}

pub(super) fn date(ms: u64) -> String {
    jiff::Timestamp::from_second((ms / 1000).cast_signed()).unwrap_or_default().to_string()
}

pub(super) fn plain_reply(value: &Value) -> Response<Bytes> {
    Response::new(value.to_string().into())
}

pub(super) fn empty(status: StatusCode) -> Response<Bytes> {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

/// Keeps the secret with which the signature is verified.
struct SecretKeeper<'a>(&'a Auth, OnceLock<SecretKey>);

#[async_trait]
impl Identities for SecretKeeper<'_> {
    async fn resolve(&self, id: &str, token: Option<&str>) -> S3Result<(SecretKey, Arc<Caller>)> {
        let (secret, caller) = self.0.resolve(id, token).await?;
        Ok((self.1.get_or_init(|| secret).clone(), caller))
    }

    fn used(&self, access_key: &str, service: &str) {
        self.0.used(access_key, service);
    }

    fn account(&self, by: AccountRef<'_>) -> Option<Account> {
        self.0.account(by)
    }
}
