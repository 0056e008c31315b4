//! Adds, tests and removes targets, which are entities of the root with sealed secrets.

use super::answer_cache::AnswerCache;
use super::queue::Queue;
use super::sink::{Secrets, Sink};
use super::webhook::{Webhook, new_signing_secret};
use crate::error::api_error;
use crate::replicate::Store;
use anyhow::{Context, Result, anyhow, bail, ensure};
use ashlar_api::ApiError;
use ashlar_api::iam::Secret;
use ashlar_api::targets::{AddTarget, AddedTarget, Backlog};
use ashlar_auth::{Auth, Directory};
use ashlar_brokers::Message;
use ashlar_host::Host;
use ashlar_outbound::{ClientCertificate, Outbound};
use ashlar_types::DELIVERY_VERSIONS;
use ashlar_types::identity::{Account, EntityKind};
use ashlar_types::notification::{ConsumerStatus, Target, TargetName};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

const TARGETS_MAX: usize = 100;
/// For each of the URL, the topic and the password.
pub(crate) const TEXT_BYTES_MAX: usize = 4096;
pub(crate) const CA_BYTES_MAX: usize = 64 << 10;
const CLIENT_PEM_BYTES_MAX: usize = 16 << 10;
const ERROR_CHARS_MAX: usize = 500;

/// Creates the HTTP client of a target. The argument is [`Target::is_operator_target`].
pub type NewOutbound = Arc<dyn Fn(bool) -> Result<Outbound> + Send + Sync>;

/// A node's handle to the cluster's targets.
#[derive(Clone)]
pub struct Targets {
    auth: Auth,
    region: Arc<str>,
    new_outbound: NewOutbound,
    errors: Arc<Mutex<BTreeMap<TargetName, LastError>>>,
    /// The targets to which this node is delivering.
    pub(super) queues: Arc<Mutex<BTreeMap<TargetName, Arc<Queue>>>>,
    pub(super) consumers: Arc<AnswerCache<Vec<ConsumerStatus>>>,
}

/// A target that has passed all checks, and the one that it replaces.
struct Prepared {
    target: Target,
    secrets: Secrets,
    old: Option<Target>,
    added: AddedTarget,
}

#[derive(Clone)]
pub(crate) struct LastError {
    text: String,
    time_ms: u64,
    /// No attempt has succeeded since.
    pub(crate) is_current: bool,
}

impl LastError {
    pub(crate) fn new(text: &str, time_ms: u64, is_current: bool) -> Self {
        Self { text: printable(text), time_ms, is_current }
    }

    pub(crate) fn describe(self, backlog: &mut Backlog) {
        backlog.is_failing = self.is_current;
        (backlog.last_error, backlog.last_error_ms) = (Some(self.text), Some(self.time_ms));
    }
}

impl Targets {
    /// `region` appears in ARNs and messages.
    pub fn new(auth: Auth, region: &str, new_outbound: NewOutbound) -> Self {
        let (errors, queues) = (Arc::default(), Arc::default());
        Self {
            auth,
            region: region.into(),
            new_outbound,
            errors,
            queues,
            consumers: Arc::default(),
        }
    }

    /// Stores a target through the caller's `auth`. Only an operator's target may be a broker or have a private address.
    pub async fn add(
        &self,
        auth: &Auth,
        name: &TargetName,
        request: &AddTarget,
        is_operator: bool,
    ) -> Result<AddedTarget, ApiError> {
        let Prepared { target, secrets, old, added } =
            self.prepare(name, request, is_operator).await?;
        Box::pin(store(auth, target, &secrets, old)).await.map_err(api_error)?;
        Ok(added)
    }

    /// Makes the checks of [`Self::add`], and stores nothing.
    pub async fn check(
        &self,
        name: &TargetName,
        request: &AddTarget,
        is_operator: bool,
    ) -> Result<(), ApiError> {
        self.prepare(name, request, is_operator).await.map(drop)
    }

    /// The request that would add `target` again, with its secrets.
    pub async fn request_of(&self, target: &Target) -> Result<AddTarget, ApiError> {
        let secrets = self.open(target).await.map_err(api_error)?;
        let mut request = AddTarget::default();
        request.name.clone_from(&target.name);
        (request.topic, request.ca_pem) = (target.topic.clone(), target.ca_pem.clone());
        (request.url, request.password) = (Some(Secret(secrets.url)), secrets.password.map(Secret));
        (request.access_key, request.region) = (secrets.access_key, secrets.region);
        request.bandwidth_bytes_per_second = secrets.bandwidth;
        request.signing_secret = secrets.signing_secret.map(Secret);
        request.client_cert_pem = secrets.client_cert_pem;
        request.client_key_pem = secrets.client_key_pem.map(Secret);
        Ok(request)
    }

    async fn prepare(
        &self,
        name: &TargetName,
        request: &AddTarget,
        is_operator: bool,
    ) -> Result<Prepared, ApiError> {
        let mut secrets = secrets_of(request).map_err(invalid)?;
        let directory = self.auth.directory().await.map_err(|failure| api_error(failure.into()))?;
        let old = directory.get::<Target>(&name.to_string()).cloned();
        check_replacement(old.as_ref(), request.replace, is_operator)?;
        if old.as_ref().is_some_and(|old| old.is_store() != secrets.access_key.is_some()) {
            return Err(ApiError::conflict(
                "only an S3 store can replace an S3 store; it needs an access key",
            ));
        }
        let mut added = AddedTarget::default();
        added.arn = name.arn(&self.region);
        if secrets.is_webhook() && secrets.signing_secret.is_none() {
            let kept = self.signing_secret_of(old.as_ref()).await.map_err(api_error)?;
            added.signing_secret = kept.is_none().then(|| Secret(new_signing_secret(self.host())));
            secrets.signing_secret =
                kept.or_else(|| added.signing_secret.clone().map(|secret| secret.0));
        }
        let target =
            self.checked(entity_of(name, request, is_operator), &secrets).await.map_err(invalid)?;
        Ok(Prepared { target, secrets, old, added })
    }

    /// Removes a target. The caller has checked whether it is in use.
    pub async fn remove(&self, name: &TargetName, is_operator: bool) -> Result<(), ApiError> {
        if name.name == ashlar_types::site::PEER {
            return Err(ApiError::conflict("this is the other site; see `ashlar site unpair`"));
        }
        let removal = self.auth.update(|directory, changes| {
            let target = find(directory, name)?;
            check_replacement(Some(target), true, is_operator)?;
            changes.delete(EntityKind::Target, &target.id);
            Ok(())
        });
        Box::pin(removal).await.map_err(api_error)
    }

    /// Sends S3's test event from this node, or checks that an S3 store accepts its key.
    pub async fn test(&self, name: &TargetName) -> Result<(), ApiError> {
        let failed =
            |error: &str| ApiError::conflict(format!("the test failed: {}", printable(error)));
        let target = self.current(name).await.map_err(api_error)?;
        if target.is_store() {
            let store = self.open_store(&target).await.map_err(api_error)?;
            return store.test().await.map_err(|error| failed(&error.to_string()));
        }
        let mut sink = None;
        let sink = self.current_sink(name, &mut sink).await.map_err(api_error)?;
        let (clock, random) = (&self.host().clock, self.host().random.next_u64());
        let (id, time_ms) = (format!("test-{random:016x}"), clock.wall_ms());
        let body = ashlar_s3::notification::test_message(time_ms).into();
        let message = Message { id, key: String::new(), time_ms, body };
        sink.send(&[message], clock.now()).await.error.map_or(Ok(()), |error| Err(failed(&error)))
    }

    pub(crate) fn auth(&self) -> &Auth {
        &self.auth
    }

    pub(crate) fn host(&self) -> &Host {
        self.auth.host()
    }

    pub(crate) fn region(&self) -> &str {
        &self.region
    }

    /// Whether any account has a target.
    pub(crate) fn exist(&self) -> bool {
        let directory = self.auth.last_known();
        directory.accounts().any(|account| directory.list::<Target>(&account.id).next().is_some())
    }

    /// Whether the root confirms that the target does not exist.
    pub(super) async fn is_removed(&self, name: &TargetName) -> bool {
        let is_absent =
            |directory: &Directory| !directory.is_paused() && find(directory, name).is_err();
        is_absent(&self.auth.last_known())
            && Box::pin(self.auth.update(|directory, _| anyhow::Ok(is_absent(directory))))
                .await
                .unwrap_or(false)
    }

    /// A target that may be used now.
    pub(crate) async fn current(&self, name: &TargetName) -> Result<Target> {
        let directory = self.auth.directory().await?;
        // A copy of a cluster that was restored for a test must not write to the real targets.
        ensure!(!directory.is_paused(), "targets wait for `ashlar cluster confirm-restore`");
        find(&directory, name).cloned()
    }

    pub(crate) async fn open_store(&self, target: &Target) -> Result<Store> {
        self.new_store(target.clone(), &self.open(target).await?)
    }

    pub(crate) async fn open_webhook(&self, target: &Target) -> Result<Webhook> {
        let sink = self.sink(target.clone(), &self.open(target).await?)?;
        sink.into_webhook().context("the target is not a webhook")
    }

    pub(crate) fn new_store(&self, target: Target, secrets: &Secrets) -> Result<Store> {
        let outbound = self.outbound(&target, secrets)?;
        Store::new(self.host(), target, secrets, outbound)
    }

    /// The sink in `cached`, which is replaced if the target has changed.
    pub(super) async fn current_sink<'s>(
        &self,
        name: &TargetName,
        cached: &'s mut Option<Sink>,
    ) -> Result<&'s mut Sink> {
        let old = cached.take();
        let target = &self.current(name).await?;
        let sink = match old.filter(|sink| sink.target.sealed_secrets == target.sealed_secrets) {
            Some(sink) => sink,
            None => self.sink(target.clone(), &self.open(target).await?)?,
        };
        Ok(cached.insert(sink))
    }

    /// Records the result of the latest attempt to deliver.
    pub(super) fn set_error(&self, name: &TargetName, error: Option<&str>) {
        let mut errors = self.errors.lock();
        let was_failing = errors.get(name).is_some_and(|last| last.is_current);
        if let Some(text) = error.map(printable) {
            if !was_failing {
                tracing::warn!(target = %name, error = text, "cannot deliver notifications; retrying");
            }
            let time_ms = self.host().clock.wall_ms();
            errors.insert(name.clone(), LastError { text, time_ms, is_current: true });
        } else if let Some(last) = errors.get_mut(name) {
            last.is_current = false;
        }
    }

    pub(super) fn last_error(&self, name: &TargetName) -> Option<LastError> {
        self.errors.lock().get(name).cloned()
    }

    /// Forgets the errors of removed targets, unless `is_in_use`.
    pub(super) fn forget_errors(&self, is_in_use: impl Fn(&TargetName) -> bool) {
        let directory = self.auth.last_known();
        self.errors.lock().retain(|name, _| is_in_use(name) || find(&directory, name).is_ok());
    }

    /// Validates a new target and its address, and sets its kind and endpoint.
    async fn checked(&self, target: Target, secrets: &Secrets) -> Result<Target> {
        if secrets.access_key.is_none() {
            let sink = self.sink(target, secrets)?;
            return sink.check_address().await.map(|()| sink.target);
        }
        let store = self.new_store(target, secrets)?;
        store.check_address().await.map(|()| store.target)
    }

    fn sink(&self, target: Target, secrets: &Secrets) -> Result<Sink> {
        let outbound = self.outbound(&target, secrets)?;
        Sink::new(self.host(), target, secrets, outbound)
    }

    fn outbound(&self, target: &Target, secrets: &Secrets) -> Result<Outbound> {
        let outbound = (self.new_outbound)(target.is_operator_target)?;
        Ok(match client_certificate(secrets)? {
            Some(certificate) => outbound.with_client_certificate(certificate),
            None => outbound,
        })
    }

    async fn signing_secret_of(&self, target: Option<&Target>) -> Result<Option<String>> {
        match target {
            Some(target) => Ok(self.open(target).await?.signing_secret),
            None => Ok(None),
        }
    }

    async fn open(&self, target: &Target) -> Result<Secrets> {
        let plain = self.auth.open(&binding(target), &target.sealed_secrets).await?;
        let secrets = plain.and_then(|plain| serde_json::from_slice(&plain).ok());
        secrets.context("the target's secrets cannot be decrypted; remove it and add it again")
    }
}

/// Fails unless the stored target is still `old`, or already this one.
async fn store(
    auth: &Auth,
    mut target: Target,
    secrets: &Secrets,
    old: Option<Target>,
) -> Result<()> {
    if secrets.client_cert_pem.is_some() {
        // An older node would connect without the certificate.
        auth.client().await_versions(DELIVERY_VERSIONS).await?;
    }
    target.sealed_secrets = auth.seal(&binding(&target), &serde_json::to_vec(secrets)?).await?;
    let update = auth.update(|directory, changes| {
        let stored = directory.get::<Target>(&target.id);
        ensure!(
            stored == old.as_ref() || stored == Some(&target),
            "the target was changed at the same time; try again"
        );
        ensure!(directory.get::<Account>(&target.account).is_some(), "the account was deleted");
        ensure!(
            stored.is_some() || directory.list::<Target>(&target.account).count() < TARGETS_MAX,
            "an account has at most {TARGETS_MAX} targets"
        );
        changes.put(target.clone());
        Ok(())
    });
    update.await
}

fn secrets_of(request: &AddTarget) -> Result<Secrets> {
    ensure!(
        TargetName::is_valid(&request.name),
        "the name of a target has 1 to 64 letters, digits, hyphens and underscores"
    );
    let text = |secret: &Option<Secret>| secret.clone().map(|secret| secret.0);
    let url = text(&request.url).context("a target needs a URL")?;
    let (password, signing_secret) = (text(&request.password), text(&request.signing_secret));
    let (client_cert_pem, client_key_pem) =
        (request.client_cert_pem.clone(), text(&request.client_key_pem));
    for (what, value, limit) in [
        ("URL", Some(&url), TEXT_BYTES_MAX),
        ("topic", request.topic.as_ref(), TEXT_BYTES_MAX),
        ("password", password.as_ref(), TEXT_BYTES_MAX),
        ("access key", request.access_key.as_ref(), TEXT_BYTES_MAX),
        ("region", request.region.as_ref(), TEXT_BYTES_MAX),
        ("CA file", request.ca_pem.as_ref(), CA_BYTES_MAX),
        ("client certificate", client_cert_pem.as_ref(), CLIENT_PEM_BYTES_MAX),
        ("client key", client_key_pem.as_ref(), CLIENT_PEM_BYTES_MAX),
    ] {
        if value.is_some_and(|value| !(1..=limit).contains(&value.len())) {
            bail!("the {what} must have 1 to {limit} bytes");
        }
    }
    let (access_key, region) = (request.access_key.clone(), request.region.clone());
    let bandwidth = request.bandwidth_bytes_per_second;
    Ok(Secrets {
        url: url.trim().to_owned(),
        password,
        signing_secret,
        access_key,
        region,
        bandwidth,
        client_cert_pem,
        client_key_pem,
    })
}

pub(super) fn client_certificate(secrets: &Secrets) -> Result<Option<ClientCertificate>> {
    let (chain, key) = match (&secrets.client_cert_pem, &secrets.client_key_pem) {
        (Some(chain), Some(key)) => (chain, key),
        (None, None) => return Ok(None),
        _ => bail!("a client certificate and its key must be given together"),
    };
    ensure!(
        !secrets.url.to_ascii_lowercase().starts_with("http://"),
        "a client certificate was given, but the URL does not use TLS: use `https://`"
    );
    Ok(Some(ashlar_outbound::client_certificate(chain, key)?))
}

fn entity_of(name: &TargetName, request: &AddTarget, is_operator: bool) -> Target {
    let mut target = Target::default();
    (target.id, target.account, target.name) =
        (name.to_string(), name.account.clone(), name.name.clone());
    (target.topic, target.ca_pem) = (request.topic.clone(), request.ca_pem.clone());
    target.is_operator_target = is_operator;
    target
}

fn check_replacement(
    old: Option<&Target>,
    is_wanted: bool,
    is_operator: bool,
) -> Result<(), ApiError> {
    match old {
        Some(_) if !is_wanted => {
            Err(ApiError::conflict("the target exists; pass --replace to change it"))
        }
        Some(old) if old.is_operator_target && !is_operator => Err(ApiError::denied(
            "the cluster's operator added this target, and only the operator can change it",
        )),
        _ => Ok(()),
    }
}

fn find<'d>(directory: &'d Directory, name: &TargetName) -> Result<&'d Target> {
    directory.get(&name.to_string()).ok_or_else(|| {
        anyhow!(ApiError::not_found(format!(
            "the target {:?} does not exist; see `ashlar target ls`",
            name.name
        )))
    })
}

pub(crate) fn binding(target: &Target) -> String {
    format!("notification target {}", target.id)
}

/// An error may quote the target's response.
pub(crate) fn printable(error: &str) -> String {
    error
        .chars()
        .take(ERROR_CHARS_MAX)
        .map(|one| if one.is_control() { ' ' } else { one })
        .collect()
}

#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
fn invalid(error: anyhow::Error) -> ApiError {
    ApiError::invalid(format!("{error:#}"))
}
