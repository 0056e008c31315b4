//! Lists of objects, versions and uploads.

use super::Store;
use super::buckets::TRIES_MAX;
use crate::cluster::Cluster;
use crate::failure::{is_stale_bucket, translate};
use ashlar_s3::search::MIGRATING;
use ashlar_s3::storage::ListRequest;
use ashlar_s3::{Code, Failure, S3Error};
use ashlar_types::search::{SearchPage, SearchQuery};
use ashlar_types::{
    Bucket, BucketName, ListEntry, ListObjects, PageWith, Refusal, UploadEntry, VersionEntry,
    VersionName, Versioning,
};

impl<C: Cluster> Store<C> {
    pub(super) async fn scan_objects(
        &self,
        request: ListRequest<'_>,
    ) -> Result<PageWith<ListEntry>, Failure> {
        let (mut bucket, past) =
            (self.bucket_seen(request.bucket).await?, self.past_of(request.bucket));
        for _ in 1..TRIES_MAX {
            match self.cluster.list(list_query(&bucket, &request), request.kinds, past).await {
                Err(failure) if is_stale_bucket(&failure) => {
                    bucket = self.bucket_now(request.bucket).await?;
                }
                other => return other.map_err(translate),
            }
        }
        Err(Failure::BucketBusy)
    }

    pub(super) async fn scan_versions(
        &self,
        request: ListRequest<'_>,
    ) -> Result<PageWith<VersionEntry>, Failure> {
        let name = request.bucket;
        let mut bucket = self.bucket_seen(name).await?;
        for _ in 1..TRIES_MAX {
            match self.page_of_versions(&bucket, &request).await {
                Err(failure) if is_stale_bucket(&failure) => bucket = self.bucket_now(name).await?,
                other => match self.turned_meanwhile(&bucket).await {
                    Some(turned) => bucket = turned,
                    None => return other.map_err(translate),
                },
            }
        }
        Err(Failure::BucketBusy)
    }

    pub(super) async fn scan_uploads(
        &self,
        request: ListRequest<'_>,
    ) -> Result<PageWith<UploadEntry>, Failure> {
        let mut bucket = self.bucket_seen(request.bucket).await?;
        for _ in 1..TRIES_MAX {
            let query = ashlar_client::ListUploads {
                bucket: bucket.row.bucket,
                bucket_epoch: bucket.row.epoch,
                prefix: request.prefix.into(),
                delimiter: request.delimiter.map(Vec::from),
                after_key: request.after.to_vec(),
                after_upload: request.after_upload,
                limit: request.limit,
            };
            match self.cluster.list_uploads(query, request.kinds).await {
                Err(failure) if is_stale_bucket(&failure) => {
                    bucket = self.bucket_now(request.bucket).await?;
                }
                other => return other.map_err(translate),
            }
        }
        Err(Failure::BucketBusy)
    }

    pub(super) async fn search_page(
        &self,
        name: &BucketName,
        mut query: SearchQuery,
    ) -> Result<SearchPage, Failure> {
        let _turn = crate::fairness::ticket::take_turn().await;
        let mut bucket = self.bucket_seen(name).await?;
        for _ in 1..TRIES_MAX {
            (query.bucket, query.bucket_epoch) = (bucket.row.bucket, bucket.row.epoch);
            match self.cluster.search(query.clone(), self.past_of(name)).await {
                Err(failure) if is_stale_bucket(&failure) => bucket = self.bucket_now(name).await?,
                Err(ashlar_client::Failure::Refused(Refusal::Unsettled)) => {
                    return Err(S3Error::new(Code::InvalidBucketState, MIGRATING).into());
                }
                other => return other.map_err(translate),
            }
        }
        Err(Failure::BucketBusy)
    }

    /// A page of versions of the bucket as it is thought to be.
    async fn page_of_versions(
        &self,
        bucket: &Bucket,
        list: &ListRequest<'_>,
    ) -> Result<PageWith<VersionEntry>, ashlar_client::Failure> {
        let (keys, past) = (list_query(bucket, list), self.past_of(list.bucket));
        if bucket.row.versioning == Versioning::Off {
            let page = self.cluster.list(keys, list.kinds, past).await?;
            return Ok(page.map(|(entry, attributes)| (as_version(entry), attributes)));
        }
        let ListObjects { bucket, bucket_epoch, prefix, delimiter, after, limit } = keys;
        let query = ashlar_types::ListVersions {
            bucket,
            bucket_epoch,
            prefix,
            delimiter,
            after,
            after_version: list.after_version,
            limit,
        };
        self.cluster.list_versions(query, list.kinds, past).await
    }
}

fn list_query(bucket: &Bucket, list: &ListRequest<'_>) -> ListObjects {
    ListObjects {
        bucket: bucket.row.bucket,
        bucket_epoch: bucket.row.epoch,
        prefix: list.prefix.into(),
        delimiter: list.delimiter.map(Vec::from),
        after: list.after.to_vec(),
        limit: list.limit,
    }
}

/// The one version of a key in a bucket that never kept any.
fn as_version(entry: ListEntry) -> VersionEntry {
    match entry {
        ListEntry::Key { key, summary } => {
            VersionEntry::Object { key, version: VersionName::Null, latest: true, summary }
        }
        ListEntry::CommonPrefix(prefix) => VersionEntry::CommonPrefix(prefix),
    }
}
