//! Operations on buckets: list, create, find, locate and delete.

use super::Handler;
use crate::access::{BodyKeys, keys_of_tags};
use crate::foreign::{BUCKET_ID, WITH_BUCKET_IDS};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{Answer, document, empty, set};
use crate::protocol::time::iso;
use crate::protocol::xml::{self, Xml};
use crate::resources::permissions::parse_ownership;
use crate::resources::tagging;
use crate::storage::failure::done;
use crate::storage::upload::Upload;
use crate::storage::{CreateBucketRequest, Failure};
use ashlar_types::access::Ownership;
use ashlar_types::identity::account_of_owner;
use ashlar_types::{Bucket, BucketName, BucketSetting, SettingKind};
use http::StatusCode;

/// The region whose buckets say nothing of their location, and whose owner may create a bucket again.
const CLASSIC_REGION: &str = "us-east-1";
/// Most buckets of a page.
const BUCKETS_MAX: u64 = 10_000;

impl Handler<'_> {
    pub(crate) async fn list_buckets(&self) -> S3Result<Answer> {
        let query = &self.request.query;
        let prefix = query.get("prefix").unwrap_or_default();
        let after = query.get("continuation-token").filter(|token| !token.is_empty());
        let limit = self.request.number("max-buckets")?.unwrap_or(BUCKETS_MAX);
        if !(1..=BUCKETS_MAX).contains(&limit) {
            return Err(S3Error::new(
                Code::InvalidArgument,
                "max-buckets must be between 1 and 10000",
            ));
        }
        let own = done(self.storage.account_buckets(&self.caller.account.id).await)?;
        let mut buckets = self.listable(own)?;
        let region = query.get("bucket-region").filter(|region| !region.is_empty());
        if region.is_some_and(|region| region != self.config.region) {
            buckets.clear();
        }
        buckets.retain(|bucket| {
            let name = bucket.name.as_str();
            name.starts_with(prefix) && after.is_none_or(|after| name > after)
        });
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let more = buckets.len() > limit;
        buckets.truncate(limit);
        Ok(document("ListAllMyBucketsResult", |xml| {
            xml.element("Owner", |xml| self.account_fields(xml, &self.caller.account.id));
            xml.element("Buckets", |xml| {
                buckets.iter().for_each(|bucket| self.bucket_row(xml, bucket));
            });
            if !prefix.is_empty() {
                xml.text("Prefix", prefix);
            }
            if let Some(last) = buckets.last().filter(|_| more) {
                xml.text("ContinuationToken", last.name.as_str());
            }
        }))
    }

    fn bucket_row(&self, xml: &mut Xml, bucket: &Bucket) {
        xml.element("Bucket", |xml| {
            xml.text("Name", bucket.name.as_str());
            xml.text("CreationDate", iso(bucket.created_ms));
            xml.text("BucketRegion", &self.config.region);
            if self.request.headers.contains_key(WITH_BUCKET_IDS) {
                xml.text(BUCKET_ID, bucket.row.bucket.to_string());
            }
        });
    }

    pub(crate) async fn create_bucket(&self, body: Upload) -> S3Result<Answer> {
        let (text, _share) = body.xml(self.storage).await?;
        let mut configuration = xml::Element::default();
        if !text.trim_ascii().is_empty() {
            configuration = xml::parse(&text).map_err(|error| {
                let hint = "the request was read as CreateBucket; if the host name holds the bucket, add its domain to s3.domains";
                S3Error::new(error.code, format!("{} ({hint})", error.message))
            })?;
            self.check_location(&configuration)?;
        }
        let (name, settings) = (self.bucket()?, self.initial_settings(&configuration)?);
        Box::pin(self.check_unreserved(name)).await?;
        // Earlier releases store the configured name for the first account.
        let is_legacy = account_of_owner(&self.config.owner) == self.caller.account.id;
        let owner = if is_legacy { &self.config.owner } else { &self.caller.account.id };
        let request = CreateBucketRequest { bucket: name, owner, settings: settings.clone() };
        match self.storage.create_bucket(request).await {
            Err(Failure::BucketExists) => self.check_existing(&settings).await?,
            other => done(other)?,
        }
        let mut answer = empty(StatusCode::OK);
        set(&mut answer, "location", format!("/{name}"));
        Ok(answer)
    }

    /// A new bucket must not hide a past state of another one, not even between two snapshots.
    async fn check_unreserved(&self, name: &BucketName) -> S3Result<()> {
        let Some((base, _)) = crate::history::split_name(name) else { return Ok(()) };
        let has_history = match self.storage.bucket_setting(&base, SettingKind::History).await {
            Err(Failure::NoSuchBucket | Failure::BucketBusy) => false,
            other => done(other)?.is_some(),
        };
        if !has_history {
            return Ok(());
        }
        match self.storage.bucket(name).await {
            Err(Failure::NoSuchBucket) => {
                let message = format!("the name is reserved for the history of the bucket {base}");
                Err(S3Error::new(Code::InvalidBucketName, message))
            }
            existing => done(existing).map(drop),
        }
    }

    /// Authorises CreateBucket, and returns the settings that the bucket starts with.
    fn initial_settings(&self, configuration: &xml::Element) -> S3Result<Vec<BucketSetting>> {
        let tags = configuration.child("Tags").map(tagging::of_new_bucket).transpose()?.flatten();
        let mut keys: BodyKeys = tags
            .iter()
            .flat_map(|tags| keys_of_tags(tags, "aws:requesttag/", "aws:tagkeys"))
            .collect();
        let location = configuration.text("LocationConstraint");
        keys.insert("s3:locationconstraint".into(), location.into_iter().collect());
        let require = |action| self.require_with(action, &keys);
        require("s3:CreateBucket")?;

        let mut settings = Vec::new();
        let ownership = match self.request.header("x-amz-object-ownership")? {
            Some(name) => {
                require("s3:PutBucketOwnershipControls")?;
                parse_ownership(name, Code::InvalidArgument)?
            }
            None if self.access_rules.acls_in_new_buckets => Ownership::NoControls,
            None => Ownership::default(),
        };
        if ownership != Ownership::default() {
            settings.push(BucketSetting::Ownership(ownership));
        }
        if let Some(acl) = self.acl_of_new_bucket(ownership)? {
            require("s3:PutBucketAcl")?;
            settings.push(BucketSetting::Acl(acl));
        }
        if crate::resources::object_lock::flag(&self.request, "x-amz-bucket-object-lock-enabled")? {
            require("s3:PutBucketObjectLockConfiguration")?;
            require("s3:PutBucketVersioning")?;
            settings.push(BucketSetting::ObjectLock(None));
        }
        if let Some(tags) = tags {
            self.require_not_denied("s3:TagResource", &keys)?;
            require("s3:TagResource").or_else(|_| require("s3:PutBucketTagging"))?;
            settings.push(BucketSetting::Tags(tags));
        }
        Ok(settings)
    }

    /// In its first region S3 lets an owner create a bucket again. That changes nothing here, so it
    /// succeeds only if the bucket already has the requested settings.
    async fn check_existing(&self, requested: &[BucketSetting]) -> S3Result<()> {
        // The bucket may have been deleted since.
        let gone = |failure| match failure {
            Failure::NoSuchBucket => Failure::BucketBusy,
            other => other,
        };
        let bucket = done(self.storage.bucket(self.bucket()?).await.map_err(gone))?;
        if account_of_owner(&bucket.owner) != self.caller.account.id {
            return Err(Code::BucketAlreadyExists.into());
        }
        let settings = done(self.storage.bucket_settings(&bucket).await.map_err(gone))?;
        let sets_ownership = self.request.headers.contains_key("x-amz-object-ownership");
        let is_met = |one: &BucketSetting| {
            settings.get(one.kind()) == Some(one)
                || (one.kind() == SettingKind::Ownership && !sets_ownership)
        };
        if self.config.region == CLASSIC_REGION && requested.iter().all(is_met) {
            return Ok(());
        }
        Err(Code::BucketAlreadyOwnedByYou.into())
    }

    fn check_location(&self, root: &xml::Element) -> S3Result<()> {
        if root.name != "CreateBucketConfiguration" {
            return Err(Code::MalformedXML.into());
        }
        if let Some(other) = root.children.iter().find(|child| {
            !matches!(&*child.name, "LocationConstraint" | "Tags") && !child.is_empty()
        }) {
            return Err(S3Error::not_implemented(format!("CreateBucket with <{}>", other.name)));
        }
        match root.text("LocationConstraint") {
            Some(region)
                if self.strict_region && !region.is_empty() && region != self.config.region =>
            {
                let message =
                    format!("the buckets of this service are in '{}'", self.config.region);
                Err(S3Error::new(Code::InvalidLocationConstraint, message)
                    .fact("LocationConstraint", region))
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn head_bucket(&self) -> S3Result<Answer> {
        done(self.storage.existing_bucket(self.bucket()?).await)?;
        let mut answer = empty(StatusCode::OK);
        set(&mut answer, "x-amz-bucket-region", &self.config.region);
        Ok(answer)
    }

    pub(crate) async fn delete_bucket(&self) -> S3Result<Answer> {
        if self.state()?.settings.history().is_some() {
            let message = "the bucket keeps its history or has snapshots; remove both first, see `ashlar bucket history`";
            return Err(S3Error::new(Code::BucketNotEmpty, message));
        }
        match self.storage.delete_bucket(self.bucket()?).await {
            Err(Failure::BucketNotEmpty) if self.setting(SettingKind::History).is_some() => {
                let message = "the bucket is not empty; delete all objects and versions, and wait until its history is pruned";
                return Err(S3Error::new(Code::BucketNotEmpty, message));
            }
            other => done(other)?,
        }
        Ok(empty(StatusCode::NO_CONTENT))
    }

    pub(crate) async fn bucket_location(&self) -> S3Result<Answer> {
        done(self.storage.existing_bucket(self.bucket()?).await)?;
        let region = self.config.region.as_str();
        let shown = if region == CLASSIC_REGION { "" } else { region };
        Ok(document("LocationConstraint", |xml| xml.escaped(shown)))
    }
}
