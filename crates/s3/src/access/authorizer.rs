//! The authorisation of one request.
//!
//! [`Authorizer::admit`] runs before the handler, and again when the body has arrived. If a policy
//! or ACL makes the decision depend on the object, `admit` defers it until the handler has read the
//! record that it serves or changes.

use super::actions::{self, Subject};
use super::caller::{Caller, Question};
use super::charge::PendingCharge;
use super::decision::{ARN_PREFIX, explain, is_policy_action, needs_signature, object_permission};
use super::identities::{AccountRef, Identities};
use super::key_use::GENERATE;
use super::keys::{BodyKeys, RequestKeys};
use super::origin::Origin;
use super::signer::Signer;
use crate::protocol::condition;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::Request;
use crate::protocol::version::{ForeignIds, parse_version};
use crate::routing::Operation;
use crate::routing::copy_source::Source;
use crate::storage::bucket::BucketState;
use crate::storage::failure::done;
use crate::storage::grant::Grant;
use crate::storage::{Failure, RestrictRequest, Storage};
use ashlar_policy::{Budget, Decision};
use ashlar_types::access::Initiator;
use ashlar_types::encryption::KeyName;
use ashlar_types::{Attributes, BucketName, ForeignId, ObjectKey, VersionName, WriteCondition};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

/// For actions that do not concern a stored object.
static NO_OBJECT: LazyLock<Attributes> = LazyLock::new(Attributes::default);

/// What all requests of a service are authorised against.
#[derive(Clone)]
pub(crate) struct Authority {
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) identities: Arc<dyn Identities>,
    pub(crate) region: Arc<str>,
}

/// See the module.
pub(crate) struct Authorizer {
    pub(crate) request: Arc<Request>,
    pub(crate) operation: Operation,
    pub(crate) signer: Signer,
    pub(crate) origin: Origin,
    pub(crate) identities: Arc<dyn Identities>,
    pub(crate) grant: Arc<Grant>,
    pub(super) region: Arc<str>,
    pub(super) subject: Subject,
    pub(super) source: Option<Source>,
    /// Of the upload in the URL, once it has been read.
    pub(super) initiator: OnceLock<Option<Initiator>>,
    pub(super) storage: Arc<dyn Storage>,
    pub(crate) budget: Budget,
    pub(crate) foreign_ids: ForeignIds,
    /// The KMS key with which the request encrypts.
    pub(super) written_key: OnceLock<KeyName>,
    pub(super) pending_charge: Option<Box<PendingCharge>>,
    action: &'static str,
    version: Option<VersionName>,
    /// Replaces the caller and the buckets once the body has arrived.
    confirmed: OnceLock<(Arc<Caller>, Grant)>,
    is_deferred: AtomicBool,
    is_settled: AtomicBool,
}

/// One action to be decided.
#[derive(Clone, Copy)]
pub(crate) struct Check<'a> {
    pub(crate) action: &'a str,
    /// `None` if the bucket does not exist yet.
    pub(crate) bucket: Option<&'a BucketState>,
    pub(crate) key: Option<&'a ObjectKey>,
    pub(crate) version: Option<VersionName>,
    /// `None` if the object has not been read yet.
    pub(crate) object: Option<&'a Attributes>,
    pub(crate) body: Option<&'a BodyKeys>,
    /// Asks only whether some body or object could make the action allowed.
    pub(crate) is_preliminary: bool,
}

impl Authorizer {
    pub(crate) fn new(
        authority: &Authority,
        request: Arc<Request>,
        operation: Operation,
        signer: Signer,
        origin: Origin,
    ) -> S3Result<Self> {
        let Authority { storage, identities, region } = authority.clone();
        let (action, subject) = actions::required(operation, &request.method);
        let copies = matches!(operation, Operation::CopyObject | Operation::UploadPartCopy);
        let has_versions = subject == Subject::Object || operation == Operation::DeleteObject;
        let version = request.query.get("versionId").filter(|_| has_versions);
        let source = copies.then(|| Source::of(&request)).transpose()?;
        let foreign_ids = ForeignIds::default();
        foreign_ids.remember(version.and_then(ForeignId::new));
        foreign_ids.remember(source.as_ref().and_then(|source| source.foreign_id.clone()));
        Ok(Self {
            version: version.map(parse_version).transpose()?,
            source,
            foreign_ids,
            request,
            operation,
            signer,
            origin,
            identities,
            region,
            subject,
            storage,
            action,
            grant: Arc::default(),
            initiator: OnceLock::new(),
            confirmed: OnceLock::new(),
            budget: Budget::default(),
            written_key: OnceLock::new(),
            pending_charge: None,
            is_deferred: AtomicBool::new(false),
            is_settled: AtomicBool::new(false),
        })
    }

    /// Finds the buckets and makes the first decision.
    pub(crate) async fn begin(&mut self) -> S3Result<()> {
        self.grant = Arc::new(done(self.find_buckets(false).await)?);
        let Err(denial) = self.admit().await else { return Ok(()) };
        // A cached name may refer to a deleted bucket. Unsigned requests are not worth the lookup.
        if self.caller().is_anonymous() {
            return Err(denial);
        }
        match self.find_buckets(true).await {
            Ok(grant) => self.grant = Arc::new(grant),
            Err(Failure::NoSuchBucket) => return Err(Code::NoSuchBucket.into()),
            Err(_) => return Err(denial),
        }
        self.initiator.take();
        self.admit().await
    }

    /// The storage, limited to the buckets of this request.
    pub(crate) fn restricted_storage(&self) -> S3Result<Box<dyn Storage>> {
        let caller = self.caller();
        let account = (!caller.is_anonymous()).then_some(caller.account.id.as_str());
        let requester = (!self.request.method.is_safe()).then(|| Arc::new(self.requester()));
        let (is_root, requester) = (caller.is_root(), requester.as_ref());
        let past = self.past_bucket()?.map(Arc::new);
        done(self.storage.restricted(RestrictRequest {
            grant: &self.grant,
            account,
            is_root,
            requester,
            past: past.as_ref(),
        }))
    }

    /// Like [`Self::confirm`], but repeatable, for a request that waits or streams. Returns the up-to-date authoriser.
    pub(crate) async fn check_again(&self, now_ms: u64) -> S3Result<Self> {
        let (storage, identities) = (Arc::clone(&self.storage), Arc::clone(&self.identities));
        let authority = Authority { storage, identities, region: Arc::clone(&self.region) };
        let (request, origin) = (Arc::clone(&self.request), Origin { now_ms, ..self.origin });
        let mut again =
            Self::new(&authority, request, self.operation, self.signer.clone(), origin)?;
        again.grant = Arc::clone(&self.grant);
        again.confirm().await.map(|()| again)
    }

    /// Decides again with the present keys, policies and settings.
    pub(crate) async fn confirm(&self) -> S3Result<()> {
        let caller = self.signer.resolve_again(&*self.identities).await?;
        let mut grant = Grant::clone(&self.grant);
        for state in grant.target.iter_mut().chain(&mut grant.source) {
            *state = done(BucketState::load(&*self.storage, state.bucket.clone()).await)?;
            done(self.grant.verify(&state.bucket, &*self.storage).await)?;
        }
        self.confirmed.get_or_init(|| (caller, grant));
        if let Some(key) = self.written_key.get() {
            self.require_key(GENERATE, key, false)?;
        }
        self.admit().await
    }

    async fn find_buckets(&self, fresh: bool) -> Result<Grant, Failure> {
        let name = self.request.bucket.as_ref().filter(|_| self.subject != Subject::Account);
        let Some(name) = name else { return Ok(Grant::default()) };
        // Only operations on objects and listings are frequent enough to need the cache.
        let is_rare = self.request.key.is_none() && !self.request.method.is_safe();
        let target = self.find_bucket(name, fresh || is_rare).await?;
        let source = match &self.source {
            Some(source) if source.place.bucket == *name => Some(target.clone()),
            Some(source) => Some(self.find_bucket(&source.place.bucket, fresh).await?),
            None => None,
        };
        Ok(Grant { target: Some(target), source })
    }

    async fn find_bucket(&self, name: &BucketName, fresh: bool) -> Result<BucketState, Failure> {
        let bucket = if self.operation == Operation::DeleteObjects {
            self.storage.existing_bucket(name).await
        } else {
            self.storage.find_bucket(name, fresh).await
        };
        let bucket = match bucket {
            Err(Failure::NoSuchBucket) => return Box::pin(self.find_recorded_bucket(name)).await,
            found => found?,
        };
        if !bucket.is_open() && self.operation == Operation::DeleteBucket {
            // Its settings can no longer be read. The owning account may finish the deletion.
            return Ok(BucketState { bucket, settings: Arc::default() });
        }
        BucketState::load(&*self.storage, bucket).await
    }

    /// A bucket that a setting names. The request has no other access to it.
    pub(crate) async fn other_bucket(&self, name: &BucketName) -> Result<BucketState, Failure> {
        BucketState::load(&*self.storage, self.storage.bucket(name).await?).await
    }

    /// The other site has authorised its writes under the same policies, and must be able to pass all of them on.
    pub(crate) fn is_site_transfer(&self) -> bool {
        matches!(self.operation, Operation::PutReplicas | Operation::ListReplicas)
            && self.caller().is_other_site()
    }

    async fn admit(&self) -> S3Result<()> {
        if self.is_site_transfer() {
            return Ok(());
        }
        self.past_bucket()?;
        let check = self.on_target();
        if self.source.is_some() && self.caller().is_anonymous() {
            return Err(S3Error::new(Code::AccessDenied, "a copy requires a signed request"));
        }
        self.check_owner("x-amz-expected-bucket-owner", check.bucket)?;
        match self.subject {
            Subject::Account | Subject::EachKey if self.is_stranger() => {
                return Err(self.denial(&check));
            }
            Subject::Account
                if self.operation == Operation::CreateBucket && !self.could_allow(&check) =>
            {
                return Err(self.denial(&check));
            }
            Subject::Account | Subject::EachKey => {}
            Subject::Control if !self.is_member() => return Err(self.denial(&check)),
            Subject::Control => {
                self.check_owner(crate::protocol::control::ACCOUNT_ID, check.bucket)?;
            }
            Subject::Path if self.operation.reads_feed() => {
                self.require(&check)?;
                for action in crate::feed::LISTINGS {
                    self.require_not_denied(&Check { action, ..check })?;
                }
            }
            Subject::Path => self.require(&check)?,
            Subject::Object => self.require_or_defer(&check)?,
            Subject::Upload => Box::pin(self.admit_to_upload()).await?,
        }
        // Comparing an ETag reveals the content, so S3 treats it as a read.
        let writes = matches!(
            self.operation,
            Operation::PutObject
                | Operation::CopyObject
                | Operation::CompleteMultipartUpload
                | Operation::DeleteObject
        );
        if writes
            && (matches!(condition::of_write(&self.request), Ok(WriteCondition::Matches(_)))
                || condition::excluded_etags(&self.request)?.is_some())
        {
            self.require(&Check { action: "s3:GetObject", ..check })?;
        }
        if is_policy_action(self.action) && !self.is_member() {
            let message = "only the account that owns a bucket can manage its policy";
            return Err(S3Error::new(Code::MethodNotAllowed, message));
        }
        if self.source.is_some() {
            let check = self.on_read();
            self.check_owner("x-amz-source-expected-bucket-owner", check.bucket)?;
            self.require_or_defer(&check)?;
        }
        Ok(())
    }

    fn require_or_defer(&self, check: &Check<'_>) -> S3Result<()> {
        let (decision, is_incomplete) = self.evaluate(&Check { object: None, ..*check });
        let decision = if is_incomplete {
            self.evaluate(&Check { is_preliminary: true, ..*check }).0
        } else {
            decision
        };
        let depends_on_acl = check.bucket.is_some_and(|bucket| bucket.settings.acls_enabled())
            && object_permission(check.action).is_some()
            && !decision.is_explicit_deny();
        if depends_on_acl || (is_incomplete && decision.is_allowed()) {
            self.is_deferred.store(true, Ordering::Relaxed);
        } else if !decision.is_allowed() {
            return Err(self.denial(check));
        }
        Ok(())
    }

    fn check_owner(&self, header: &str, bucket: Option<&BucketState>) -> S3Result<()> {
        let (Some(expected), Some(bucket)) = (self.request.header(header)?, bucket) else {
            return Ok(());
        };
        let by_canonical_id = self.identities.account(AccountRef::CanonicalId(expected));
        if by_canonical_id.as_ref().map_or(expected, |account| &account.id) == bucket.account() {
            return Ok(());
        }
        Err(S3Error::new(Code::AccessDenied, format!("the bucket owner does not match {header}")))
    }

    pub(super) fn caller(&self) -> &Caller {
        self.confirmed.get().map_or(&self.signer.caller, |(caller, _)| caller)
    }

    pub(crate) fn buckets(&self) -> &Grant {
        self.confirmed.get().map_or(&self.grant, |(_, grant)| grant)
    }

    /// Whether the caller belongs to the account that owns the bucket.
    pub(crate) fn is_member(&self) -> bool {
        self.buckets().target.as_ref().is_some_and(|it| it.account() == self.caller().account.id)
    }

    /// Whether the caller is outside the account, and no content of the body could be allowed.
    fn is_stranger(&self) -> bool {
        if self.buckets().target.is_none() {
            return self.caller().is_anonymous();
        }
        let could_allow = |action| self.could_allow(&Check { action, ..self.on_target() });
        !self.is_member()
            && !could_allow(self.action)
            && !could_allow(actions::for_version(self.action))
    }

    fn could_allow(&self, check: &Check<'_>) -> bool {
        self.allows(&Check { is_preliminary: true, ..*check })
    }

    /// The operation's own action on the bucket or key in the URL.
    pub(crate) fn on_target(&self) -> Check<'_> {
        Check {
            action: self.action,
            bucket: self.buckets().target.as_ref(),
            key: self.request.key.as_ref(),
            version: self.version,
            object: Some(&NO_OBJECT),
            body: None,
            is_preliminary: false,
        }
    }

    /// The action on the object that the operation reads: the source of a copy, or else the target.
    pub(crate) fn on_read(&self) -> Check<'_> {
        let Some(Source { place, version, .. }) = &self.source else { return self.on_target() };
        let (bucket, key) = (self.buckets().source.as_ref(), Some(&place.key));
        Check { action: "s3:GetObject", bucket, key, version: *version, ..self.on_target() }
    }

    /// Whether the decision depends on the stored object.
    pub(crate) fn is_deferred(&self) -> bool {
        self.is_deferred.load(Ordering::Relaxed)
    }

    /// Makes a deferred decision.
    pub(crate) fn settle(&self, object: &Attributes, body: Option<&BodyKeys>) -> S3Result<()> {
        if self.is_deferred() {
            self.require(&Check { object: Some(object), body, ..self.on_read() })?;
        }
        if self.operation == Operation::GetObjectAttributes {
            let (action, object) = ("s3:GetObjectAttributes", Some(object));
            self.require_not_denied(&Check { action, object, ..self.on_read() })?;
        }
        self.is_settled.store(true, Ordering::Relaxed);
        self.charge_pending()
    }

    /// Withholds the response of a handler that never made a deferred decision.
    pub(crate) fn finish(&self) -> Result<(), Failure> {
        // DeleteObjects has deleted nothing in this case.
        if let Some(Err(refusal)) = self.pending_charge.as_ref().and_then(|it| it.result.get()) {
            return Err(refusal.clone().into());
        }
        if self.is_deferred() && !self.is_settled.load(Ordering::Relaxed) {
            return Err(Failure::Internal("the handler did not authorise its object".into()));
        }
        Ok(())
    }

    pub(crate) fn require(&self, check: &Check<'_>) -> S3Result<()> {
        if self.allows(check) { Ok(()) } else { Err(self.denial(check)) }
    }

    /// For an action that needs no `Allow` of its own.
    pub(crate) fn require_not_denied(&self, check: &Check<'_>) -> S3Result<()> {
        if self.evaluate(check).0.is_explicit_deny() { Err(self.denial(check)) } else { Ok(()) }
    }

    pub(crate) fn allows(&self, check: &Check<'_>) -> bool {
        self.evaluate(check).0.is_allowed()
    }

    /// The decision, and whether it used a condition key whose value is not known yet.
    pub(crate) fn evaluate<'a>(&'a self, check: &Check<'a>) -> (Decision<'a>, bool) {
        let keys = RequestKeys::new(self, check);
        let (caller, action) = (self.caller(), check.effective_action());
        let decision = if let Some(bucket) = check.bucket {
            let any_key = (check.is_preliminary && self.subject == Subject::EachKey).then_some("");
            let key = check.key.map(ObjectKey::as_str).or(any_key);
            let object = check.object.unwrap_or(&NO_OBJECT);
            explain(caller, bucket, key, object, action, &self.origin, &keys)
        } else {
            let resource = self.resource(check);
            let question = caller.question(action, &resource, &self.origin);
            caller.decide_under(None, &Question { keys: &keys, ..question })
        };
        (decision, keys.is_incomplete.get())
    }

    /// The message repeats only what the caller sent, so that it reveals nothing about the object.
    /// Terraform matches on its wording, which is S3's.
    pub(crate) fn denial(&self, check: &Check<'_>) -> S3Error {
        let (caller, action) = (self.caller(), check.effective_action());
        let who = if caller.is_anonymous() { "an unsigned request".into() } else { caller.arn() };
        let resource = self.resource(check);
        let is_on_object = check.key.is_some() || self.subject == Subject::EachKey;
        let cause = if self.budget.is_spent() {
            "; the policies exceed the evaluation limit for this request"
        } else if caller.is_anonymous() && needs_signature(action, is_on_object) {
            "; this action always requires a signature"
        } else {
            ""
        };
        let message = format!(
            "access denied: {who} is not authorized to perform: {action} on resource: {resource}{cause}"
        );
        S3Error::new(Code::AccessDenied, message)
    }

    pub(super) fn resource(&self, check: &Check<'_>) -> String {
        let bucket = check.bucket.map(|state| &state.bucket.name).or(self.request.bucket.as_ref());
        let key = check.key.map(|key| format!("/{}", key.as_str())).unwrap_or_default();
        format!("{ARN_PREFIX}{}{key}", bucket.map_or("*", BucketName::as_str))
    }
}

impl Check<'_> {
    fn effective_action(&self) -> &str {
        if self.version.is_some() { actions::for_version(self.action) } else { self.action }
    }
}
