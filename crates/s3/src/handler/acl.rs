//! Bucket and object ACLs: the operations, and the ACL of a new bucket or object.
//!
//! An ACL that gives the bucket owner alone full control is the default and is not stored.

mod format;

use super::Handler;
use super::versions::not_read;
use crate::access::{Account, AccountRef, BodyKeys};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{Answer, empty};
use crate::protocol::version::set_version;
use crate::protocol::xml::Xml;
use crate::storage::SettingRequest;
use crate::storage::bucket::BucketSettings;
use crate::storage::failure::done;
use crate::storage::upload::Upload;
use ashlar_types::access::{Acl, Grantee, Ownership, Permission};
use ashlar_types::{
    Attribute, AttributeChange, AttributeKind, Attributes, BucketSetting, SettingChange,
    SettingKind, Span,
};
use http::StatusCode;

impl Handler<'_> {
    pub(crate) async fn bucket_acl(&self) -> S3Result<Answer> {
        done(self.storage.existing_bucket(self.bucket()?).await)?;
        let state = self.state()?;
        let private = Acl::private(state.account());
        Ok(self.render_acl(state.settings.acl().unwrap_or(&private)))
    }

    pub(crate) async fn object_acl(&self) -> S3Result<Answer> {
        let (state, version) = (self.state()?, self.version()?);
        let read = self.read(&self.place()?, version, Span::Nothing).await;
        let (found, attributes) = read.map_err(|failure| not_read(&failure, version))?;
        let private = Acl::private(state.account());
        let mut answer =
            self.render_acl(state.settings.object_acl(&attributes).unwrap_or(&private));
        set_version(&mut answer, found.version);
        Ok(answer)
    }

    pub(crate) async fn put_bucket_acl(&self, body: Upload) -> S3Result<Answer> {
        let (text, _share) = body.xml(self.storage).await?;
        let state = self.state()?;
        let acl = self.replacement(&text, state.account())?.map(BucketSetting::Acl);
        if state.settings.acls_enabled() {
            let change = acl.map_or(SettingChange::Delete(SettingKind::Acl), SettingChange::Put);
            done(self.storage.change_setting(SettingRequest::new(self.bucket()?, change)).await)?;
        }
        Ok(empty(StatusCode::OK))
    }

    pub(crate) async fn put_object_acl(&self, body: Upload) -> S3Result<Answer> {
        let (state, named) = (self.state()?, self.version()?);
        self.require_before_body().await.map_err(|failure| not_read(&failure, named))?;
        let (text, _share) = body.xml(self.storage).await?;
        let change = |object: &Attributes| {
            let acl = self.replacement(&text, self.owner_of(object))?.map(Attribute::Acl);
            Ok(acl.map_or(AttributeChange::Delete(AttributeKind::Acl), AttributeChange::Put))
        };
        let version = if state.settings.acls_enabled() {
            self.change_guarded(&BodyKeys::new(), change).await
        } else {
            let read = self.read(&self.place()?, named, Span::Nothing).await;
            read.and_then(|(found, object)| Ok(change(&object).map(|_| found.version)?))
        };
        let mut answer = empty(StatusCode::OK);
        set_version(&mut answer, version.map_err(|failure| not_read(&failure, named))?);
        Ok(answer)
    }

    /// The ACL to store for PutBucketAcl or PutObjectAcl.
    fn replacement(&self, body: &[u8], owner: &str) -> S3Result<Option<Acl>> {
        let state = self.state()?;
        self.check_acl_of_other_account()?;
        let in_headers = self.acl_in_headers(owner, state.account())?;
        let acl = match (in_headers, body.trim_ascii().is_empty()) {
            (Some(_), true) if self.ignores_acl(state.settings.ownership())? => return Ok(None),
            (Some(acl), true) => acl,
            (None, _) => self.acl_in_document(body, owner)?,
            (Some(_), false) => {
                let message = "specify the ACL in headers or in the body, but not in both";
                return Err(S3Error::new(Code::InvalidRequest, message));
            }
        };
        to_store(acl, state.account(), &state.settings)
    }

    /// The ACL to store with a new object. Anonymous uploads belong to the bucket owner.
    pub(crate) fn acl_of_new_object(&self) -> S3Result<Option<Acl>> {
        let state = self.state()?;
        if matches!(self.request.header("x-amz-acl")?, Some("private" | "bucket-owner-read")) {
            self.check_acl_of_other_account()?;
        }
        let goes_to_bucket_owner = match state.settings.ownership() {
            _ if self.caller.is_anonymous() => true,
            Ownership::BucketOwnerEnforced => true,
            Ownership::BucketOwnerPreferred => {
                self.request.header("x-amz-acl")? == Some("bucket-owner-full-control")
            }
            Ownership::ObjectWriter | Ownership::NoControls => false,
        };
        let owner = if goes_to_bucket_owner { state.account() } else { &self.caller.account.id };
        match self.acl_in_headers(owner, state.account())? {
            Some(_) if self.ignores_acl(state.settings.ownership())? => Ok(None),
            Some(acl) => to_store(acl, state.account(), &state.settings),
            None => Ok((owner != state.account()).then(|| Acl::private(owner))),
        }
    }

    /// Whether the request's canned ACL is accepted without effect.
    fn ignores_acl(&self, ownership: Ownership) -> S3Result<bool> {
        Ok(self.access_rules.ignore_public_read
            && ownership == Ownership::BucketOwnerEnforced
            && self.request.header("x-amz-acl")? == Some("public-read"))
    }

    /// With ACLs disabled, `private` from the owner's account describes what happens anyway. From
    /// another account it asks to keep the bucket owner out, which cannot be honoured.
    fn check_acl_of_other_account(&self) -> S3Result<()> {
        let state = self.state()?;
        let is_other = !self.caller.is_anonymous() && self.caller.account.id != state.account();
        if is_other && !state.settings.acls_enabled() {
            return Err(Code::AccessControlListNotSupported.into());
        }
        Ok(())
    }

    /// The ACL to store with a new bucket.
    pub(crate) fn acl_of_new_bucket(&self, ownership: Ownership) -> S3Result<Option<Acl>> {
        let owner = &self.caller.account.id;
        match self.acl_in_headers(owner, owner)?.filter(|acl| !is_default(acl, owner)) {
            Some(_) if self.ignores_acl(ownership)? => Ok(None),
            Some(_) if ownership == Ownership::BucketOwnerEnforced => {
                Err(Code::InvalidBucketAclWithObjectOwnership.into())
            }
            acl => Ok(acl),
        }
    }

    /// The id of the account that owns an object of the request's bucket.
    pub(crate) fn owner_of<'a>(&'a self, object: &'a Attributes) -> &'a str {
        let Ok(state) = self.state() else { return &self.caller.account.id };
        state.settings.object_acl(object).map_or_else(|| state.account(), |acl| &acl.owner)
    }

    /// Writes the `Owner` element for an object with these attributes.
    pub(crate) fn owner(&self, xml: &mut Xml, object: &Attributes) {
        xml.element("Owner", |xml| self.account_fields(xml, self.owner_of(object)));
    }

    /// Writes the `Initiator` element for an upload with these attributes.
    pub(crate) fn initiator(&self, xml: &mut Xml, upload: &Attributes) {
        xml.element("Initiator", |xml| match upload.get(AttributeKind::Initiator) {
            Some(Attribute::Initiator(initiator)) => {
                xml.text("ID", &initiator.id);
                xml.text("DisplayName", &initiator.name);
            }
            _ => self.account_fields(xml, self.owner_of(upload)),
        });
    }

    pub(crate) fn account_fields(&self, xml: &mut Xml, id: &str) {
        match self.authorizer.identities.account(AccountRef::Id(id)) {
            Some(Account { canonical_id, display_name, .. }) => {
                xml.text("ID", canonical_id);
                xml.text("DisplayName", display_name);
            }
            // The account has been deleted.
            None => xml.text("ID", id),
        }
    }
}

/// Checks an ACL against the bucket's settings. Returns `None` for the default ACL.
fn to_store(acl: Acl, bucket_owner: &str, settings: &BucketSettings) -> S3Result<Option<Acl>> {
    if is_default(&acl, bucket_owner) {
        return Ok(None);
    }
    if acl.is_public() && settings.public_access_block().block_public_acls {
        let message = "public ACLs are blocked by the bucket's BlockPublicAcls setting";
        return Err(S3Error::new(Code::AccessDenied, message));
    }
    if !settings.acls_enabled() {
        return Err(Code::AccessControlListNotSupported.into());
    }
    Ok(Some(acl))
}

fn is_default(acl: &Acl, bucket_owner: &str) -> bool {
    let full = (Grantee::Account(bucket_owner.to_owned()), Permission::FullControl);
    acl.owner == bucket_owner && !acl.grants.is_empty() && acl.grants.iter().all(|it| *it == full)
}
