//! One request on its way to the backend: what all handlers share, and which one is called.

mod acl;
mod buckets;
mod changes;
mod control;
mod copy;
mod destinations;
mod encryption;
mod enforce;
pub(crate) mod keep_alive;
mod lifecycle;
mod listen;
mod lists;
mod multipart;
mod object_attributes;
mod object_lock;
mod objects;
mod permissions;
mod precondition;
mod replicas;
mod replication;
mod search;
mod stored;
mod transform;
mod versions;

use crate::access::token::token_of;
use crate::access::{Authorizer, Caller, Origin, RequestRecord, Throttle};
use crate::config::{AccessRules, S3Config, WallClock};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{Request, RequestBody};
use crate::protocol::response::Answer;
use crate::resources::encryption::headers::ResponseHeaders;
use crate::routing::Operation;
use crate::signature::payload::Framing;
use crate::storage::upload::Upload;
use crate::storage::{Place, Storage};
use ashlar_types::{BucketName, RequestToken};
use std::sync::Arc;

/// See the module.
pub(crate) struct Handler<'a> {
    pub(crate) storage: &'a dyn Storage,
    pub(crate) config: &'a S3Config,
    /// Whether regions other than the configured one are rejected.
    pub(crate) strict_region: bool,
    pub(crate) access_rules: &'a AccessRules,
    pub(crate) request: Arc<Request>,
    pub(crate) caller: &'a Caller,
    pub(crate) origin: Origin,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) record: &'a RequestRecord,
    pub(crate) operation: Operation,
    pub(crate) encryption_headers: ResponseHeaders,
    pub(crate) lifecycle_day_ms: u64,
    pub(crate) clock: &'a WallClock,
    pub(crate) timer: Option<&'a keep_alive::Timer>,
    pub(crate) throttle: Option<&'a dyn Throttle>,
}

impl Handler<'_> {
    /// Does what is asked.
    pub(crate) async fn handle(&self, body: RequestBody, framing: Framing) -> S3Result<Answer> {
        let upload = || Upload::of(&self.request, self.confirmed_body(body), framing);
        match self.operation {
            Operation::ListBuckets => self.list_buckets().await,
            Operation::CreateBucket => self.create_bucket(upload()?).await,
            Operation::HeadBucket => self.head_bucket().await,
            Operation::DeleteBucket => self.delete_bucket().await,
            Operation::GetBucketLocation => self.bucket_location().await,
            Operation::GetBucketVersioning => self.bucket_versioning().await,
            Operation::PutBucketVersioning => self.set_bucket_versioning(upload()?).await,
            Operation::GetBucketAcl => self.bucket_acl().await,
            Operation::GetBucketSetting(setting) => self.bucket_setting(setting).await,
            Operation::GetBucketPolicyStatus => self.policy_status(),
            Operation::PutBucketAcl => self.put_bucket_acl(upload()?).await,
            Operation::PutObjectAcl => self.put_object_acl(upload()?).await,
            Operation::ListObjects => self.list_objects().await,
            Operation::ListObjectsV2 => self.list_objects_v2().await,
            Operation::ListObjectVersions => self.list_versions().await,
            Operation::ListMultipartUploads => self.list_uploads().await,
            Operation::SearchObjects => Box::pin(self.search()).await,
            Operation::Inventory(_) => Box::pin(self.inventory(upload)).await,
            Operation::GetTransformedObject => Box::pin(self.get_transformed()).await,
            Operation::ListBucketChanges => Box::pin(self.list_changes(upload)).await,
            Operation::ListenBucketNotification => Box::pin(self.listen()).await,
            Operation::ListReplicas => Box::pin(self.list_replicas()).await,
            Operation::LinkReplicationSource => Box::pin(self.link_source(upload()?)).await,
            Operation::PutReplicas => Box::pin(self.put_replicas(upload()?)).await,
            Operation::DeleteObjects => self.delete_objects(upload()?).await,
            Operation::PutObject => self.put_object(upload()?).await,
            Operation::CopyObject => self.with_expiration(self.copy_object().await?).await,
            Operation::GetObject | Operation::HeadObject => self.get_object().await,
            Operation::GetObjectAttributes => self.object_attributes().await,
            Operation::DeleteObject => self.delete_object().await,
            Operation::StoredSetting(_, resource) => self.stored_setting(resource, upload).await,
            Operation::StoredAttribute(_, resource) => {
                self.stored_attribute(resource, upload).await
            }
            Operation::GetObjectAcl => self.object_acl().await,
            Operation::CreateMultipartUpload => self.create_upload().await,
            Operation::UploadPart => self.upload_part(upload()?).await,
            Operation::UploadPartCopy => self.upload_part_copy().await,
            Operation::CompleteMultipartUpload => {
                self.with_expiration(self.complete_upload(upload()?).await?).await
            }
            Operation::AbortMultipartUpload => self.abort_upload().await,
            Operation::ListParts => self.list_parts().await,
            Operation::ListTagsForResource => self.list_resource_tags().await,
            Operation::TagResource => self.tag_resource(upload()?).await,
            Operation::UntagResource => self.untag_resource().await,
        }
    }

    /// The bucket of an operation that has one.
    pub(crate) fn bucket(&self) -> S3Result<&BucketName> {
        self.request.bucket.as_ref().ok_or_else(|| Code::InvalidBucketName.into())
    }

    /// The object of an operation that has one.
    pub(crate) fn place(&self) -> S3Result<Place> {
        let key = self.request.key.clone();
        let key =
            key.ok_or_else(|| S3Error::new(Code::InvalidRequest, "an object key is required"))?;
        Ok(Place { bucket: self.bucket()?.clone(), key })
    }

    /// What makes a retry of this very call recognisable (C7): the SDK's invocation id, which its own retries keep.
    pub(crate) fn token(&self) -> Option<RequestToken> {
        token_of(&self.authorizer)
    }
}
