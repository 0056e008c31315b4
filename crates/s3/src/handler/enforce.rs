//! The checks that handlers make after a request has been admitted.

use super::Handler;
use crate::access::authorizer::Check;
use crate::access::keys::{self, BodyKeys};
use crate::access::uploads::{USER_ID, names};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::RequestBody;
use crate::routing::Operation;
use crate::storage::bucket::BucketState;
use crate::storage::{AttributeRequest, Content, Failure, Found, GetRequest, Place};
use ashlar_policy::Decision;
use ashlar_types::access::{Acl, Grantee, Initiator, Permission};
use ashlar_types::identity::account_of_owner;
use ashlar_types::{
    Attribute, AttributeChange, AttributeKind, Attributes, Bucket, BucketSetting, ObjectKey,
    SettingKind, Span, VersionName,
};
use futures::{Stream, StreamExt as _, stream};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use std::sync::Arc;

/// How often a guarded change is tried while the object keeps changing.
const TRIES_MAX: usize = 8;

/// Attributes that need their own actions to be read or written together with an object.
const PROTECTED: &[(AttributeKind, &str, &str)] = &[
    (AttributeKind::Tags, "s3:GetObjectTagging", "s3:PutObjectTagging"),
    (AttributeKind::Retention, "s3:GetObjectRetention", "s3:PutObjectRetention"),
    (AttributeKind::LegalHold, "s3:GetObjectLegalHold", "s3:PutObjectLegalHold"),
];

impl Handler<'_> {
    /// The bucket in the URL, with its settings.
    pub(crate) fn state(&self) -> S3Result<&BucketState> {
        self.authorizer.buckets().target.as_ref().ok_or_else(|| Code::NoSuchBucket.into())
    }

    /// A setting of that bucket.
    pub(crate) fn setting(&self, kind: SettingKind) -> Option<&BucketSetting> {
        self.state().ok()?.settings.get(kind)
    }

    /// Requires a further action on the bucket or key in the URL.
    pub(crate) fn require_with(&self, action: &str, body: &BodyKeys) -> S3Result<()> {
        self.authorizer.require(&Check { action, body: Some(body), ..self.authorizer.on_target() })
    }

    /// Requires an action on a key or version in the request's bucket.
    pub(crate) fn require_on(
        &self,
        key: &ObjectKey,
        version: Option<VersionName>,
        action: &str,
    ) -> S3Result<()> {
        let check = Check { action, key: Some(key), version, ..self.authorizer.on_target() };
        self.authorizer.require(&check)?;
        self.authorizer.charge_pending()
    }

    /// Fails if a statement denies a further action on the bucket or key in the URL.
    pub(crate) fn require_not_denied(&self, action: &str, body: &BodyKeys) -> S3Result<()> {
        self.authorizer.require_not_denied(&Check {
            action,
            body: Some(body),
            ..self.authorizer.on_target()
        })
    }

    /// Makes a deferred decision before the body is read. It is made again for the change itself.
    pub(crate) async fn require_before_body(&self) -> Result<(), Failure> {
        if self.authorizer.is_deferred() && !self.authorizer.is_member() {
            let inspected = self.storage.inspect(&self.place()?, self.version()?).await;
            self.authorizer.settle(&inspected.map_err(|it| self.conceal(it))?.0, None)?;
        }
        Ok(())
    }

    /// Authorises a read against the record that it returned. A failure passes only if the caller
    /// may know its cause.
    pub(crate) async fn served(
        &self,
        place: &Place,
        version: Option<VersionName>,
        result: Result<(Found, Attributes), Failure>,
    ) -> Result<(Found, Attributes), Failure> {
        match &result {
            Ok((_, attributes)) => {
                self.authorizer.foreign_ids.remember(attributes.foreign_id().cloned());
                self.authorizer.settle(attributes, None)?;
            }
            Err(Failure::SpanOutside { .. }) if self.authorizer.is_deferred() => {
                // The object may have been replaced: report only the size of the one that is authorised.
                let read = self.storage.get(GetRequest::new(place, version, Span::Nothing)).await;
                let (found, attributes) = read.map_err(|it| self.conceal(it))?;
                self.authorizer.settle(&attributes, None)?;
                return Err(Failure::SpanOutside { size: found.record.size });
            }
            Err(failure) if self.authorizer.is_deferred() && !is_absence(failure) => {
                let inspected = self.storage.inspect(place, version).await;
                self.authorizer.settle(&inspected.map_err(|it| self.conceal(it))?.0, None)?;
            }
            Err(_) => {}
        }
        result.map_err(|failure| self.conceal(failure))
    }

    /// Only a caller who may list a key learns that it does not exist.
    fn conceal(&self, failure: Failure) -> Failure {
        if !is_absence(&failure) {
            return failure;
        }
        let read = self.authorizer.on_read();
        let prefix = read.key.iter().map(|key| key.as_str().to_owned()).collect();
        let body = BodyKeys::from([("s3:prefix".to_owned(), prefix)]);
        let list = Check { action: "s3:ListBucket", key: None, body: Some(&body), ..read };
        let shown =
            match (self.authorizer.allows(&list), self.authorizer.allows(&read), read.version) {
                (true, true, _) => failure,
                // Without the id of a delete marker.
                (true, false, None) => Failure::NoSuchKey,
                _ => return self.authorizer.denial(&read).into(),
            };
        self.authorizer.charge_pending().map_or_else(Failure::from, |()| shown)
    }

    /// Removes the attributes that the caller may not see in the headers of an object.
    pub(crate) fn visible(&self, mut attributes: Attributes) -> Attributes {
        // Tags go last, because the other decisions may depend on them.
        for &(kind, action, _) in PROTECTED.iter().rev() {
            let check = Check { action, object: Some(&attributes), ..self.authorizer.on_read() };
            if attributes.get(kind).is_some() && !self.authorizer.allows(&check) {
                attributes.change(AttributeChange::Delete(kind));
            }
        }
        attributes
    }

    /// Authorises the attributes of a new object, and adds its owner and ACL.
    pub(crate) fn owned(&self, mut attributes: Attributes) -> S3Result<Attributes> {
        self.lock_new_object(&mut attributes)?;
        for &(kind, _, action) in PROTECTED {
            let Some(attribute) = attributes.get(kind) else { continue };
            let body = keys::of_attribute(Some(attribute), self.origin.now_ms);
            let check = Check { action, body: Some(&body), ..self.authorizer.on_target() };
            let is_implied = kind == AttributeKind::Tags
                && self.is_public_write()
                && !self.authorizer.evaluate(&check).0.is_explicit_deny();
            if !is_implied {
                self.authorizer.require(&check)?;
            }
            if self.operation == Operation::CopyObject {
                // Copied values were not known when the request was admitted.
                self.require_with("s3:PutObject", &body)?;
            }
        }
        if let Some(acl) = self.acl_of_new_object()? {
            self.require_sharing(&acl)?;
            attributes.change(AttributeChange::Put(Attribute::Acl(acl)));
        }
        Ok(attributes)
    }

    /// In S3 an anonymous writer owns its object, so a public WRITE grant includes the first ACL and tags.
    fn is_public_write(&self) -> bool {
        self.caller.is_anonymous()
            && self.authorizer.evaluate(&self.authorizer.on_target()).0 == Decision::AllowedByAcl
    }

    /// Many clients always send `private` or `bucket-owner-full-control`, so only grants to a third
    /// party need `s3:PutObjectAcl`.
    fn require_sharing(&self, acl: &Acl) -> S3Result<()> {
        let owners = [acl.owner.as_str(), self.state()?.account()];
        let is_owner = |to: &Grantee| matches!(to, Grantee::Account(id) if owners.contains(&&**id));
        if acl.grants.iter().all(|(grantee, _)| is_owner(grantee)) {
            return Ok(());
        }
        let mut initial = Acl::private(&acl.owner);
        if self.is_public_write() {
            initial.grants.push((Grantee::AllUsers, Permission::WriteAcp));
        }
        let object = Attributes::from_iter([Attribute::Acl(initial)]);
        let (action, object) = ("s3:PutObjectAcl", Some(&object));
        self.authorizer.require(&Check { action, object, ..self.authorizer.on_target() })
    }

    /// Requires permission to read the tags that a copy takes from its source.
    pub(crate) fn require_copied_tags(&self, source: &Attributes) -> S3Result<()> {
        if source.get(AttributeKind::Tags).is_none()
            || !crate::resources::tagging::is_copied(&self.request)?
        {
            return Ok(());
        }
        let (action, object) = ("s3:GetObjectTagging", Some(source));
        self.authorizer.require(&Check { action, object, ..self.authorizer.on_read() })
    }

    /// Changes an attribute of the object in the URL.
    pub(crate) async fn change_attribute(
        &self,
        change: AttributeChange,
    ) -> Result<Option<VersionName>, Failure> {
        if self.authorizer.is_deferred() || change.kind() == AttributeKind::Retention {
            let body = keys::of_attribute(change.value(), self.origin.now_ms);
            return self.change_guarded(&body, |_| Ok(change.clone())).await;
        }
        let place = self.place()?;
        let request = AttributeRequest::new(&place, self.version()?, change);
        self.storage.change_attribute(request).await.map_err(|failure| self.conceal(failure))
    }

    /// Reads the object, authorises the request against it, and changes it if it is still the same.
    pub(crate) async fn change_guarded(
        &self,
        body: &BodyKeys,
        change: impl Fn(&Attributes) -> S3Result<AttributeChange>,
    ) -> Result<Option<VersionName>, Failure> {
        let (place, version) = (self.place()?, self.version()?);
        for _ in 0..TRIES_MAX {
            let inspected = self.storage.inspect(&place, version).await;
            let (attributes, guard) = inspected.map_err(|failure| self.conceal(failure))?;
            self.authorizer.settle(&attributes, Some(body))?;
            let change = change(&attributes)?;
            let is_retention = change.kind() == AttributeKind::Retention;
            let lock = is_retention.then(|| self.lock_options(&place.key, version)).transpose()?;
            let request =
                AttributeRequest { place: &place, version, change, guard: Some(guard), lock };
            match self.storage.change_attribute(request).await {
                Err(Failure::Changed) => {}
                other => return other.map_err(|failure| self.conceal(failure)),
            }
        }
        Err(Failure::Changed)
    }

    /// The buckets of the caller's account. As in MinIO, a caller without `s3:ListAllMyBuckets`
    /// sees those that its own policies let it list or locate.
    pub(crate) fn listable(&self, mut buckets: Vec<Bucket>) -> S3Result<Vec<Bucket>> {
        buckets.retain(|bucket| account_of_owner(&bucket.owner) == self.caller.account.id);
        let all = self.authorizer.on_target();
        let (decision, _) = self.authorizer.evaluate(&all);
        if decision.is_allowed() {
            return Ok(buckets);
        }
        buckets.retain(|bucket| {
            let state = BucketState { bucket: bucket.clone(), settings: Arc::default() };
            let allows =
                |action| self.authorizer.allows(&Check { action, bucket: Some(&state), ..all });
            allows("s3:ListBucket") || allows("s3:GetBucketLocation")
        });
        if buckets.is_empty() || decision.is_explicit_deny() || self.authorizer.budget.is_spent() {
            return Err(self.authorizer.denial(&all));
        }
        Ok(buckets)
    }

    /// A body that fails at its end if the request is no longer authorised. Nothing has been
    /// proposed at that point, so the denial is definite.
    pub(crate) fn confirmed_body(&self, body: RequestBody) -> RequestBody {
        StreamBody::new(BodyStream::new(body).chain(self.confirmation())).boxed_unsync()
    }

    /// The same for the bytes of a copy.
    pub(crate) fn confirmed_content(&self, content: Content) -> Content {
        content.chain(self.confirmation()).boxed()
    }

    fn confirmation<T, E: From<S3Error>>(&self) -> impl Stream<Item = Result<T, E>> + use<T, E> {
        let authorizer = Arc::clone(&self.authorizer);
        stream::once(async move { authorizer.confirm().await })
            .flat_map(|result| stream::iter(result.err()))
            .map(|error| Err(error.into()))
    }

    /// Adds the initiator to the attributes of a new upload. The owner's root needs none in a bucket
    /// without a policy, so its uploads also work before an upgrade has finished.
    pub(crate) fn initiated(&self, mut attributes: Attributes) -> Attributes {
        let has_policy = self.state().is_ok_and(|state| state.settings.policy().is_some());
        if has_policy || !self.caller.is_root() || !self.authorizer.is_member() {
            let (id, name) = names(self.caller);
            let mut headers = keys::options(&self.request);
            headers.insert(USER_ID.into(), self.caller.user_id().into_owned());
            let initiator = Initiator { id: id.to_owned(), name: name.to_owned(), headers };
            attributes.change(AttributeChange::Put(Attribute::Initiator(initiator)));
        }
        attributes
    }
}

fn is_absence(failure: &Failure) -> bool {
    matches!(failure, Failure::NoSuchKey | Failure::NoSuchVersion | Failure::DeleteMarker { .. })
}
