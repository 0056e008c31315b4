//! Lists the open uploads that a bucket has in one range.

use ashlar_client::{Client, Failure, ListUploads};
use ashlar_types::{KeyPoint, Page, RangeAnswer, RangeQuery, UploadEntry};

/// A page from the range that begins at `start`. Unlike [`Client::list_uploads`], it asks no other range.
pub(super) async fn page_in_range(
    client: &Client,
    start: &KeyPoint,
    list: ListUploads,
) -> Result<Page<UploadEntry>, Failure> {
    let ListUploads { bucket, bucket_epoch, prefix, delimiter, after_key, after_upload, limit } =
        list;
    let at = KeyPoint::new(bucket, []).max(start.clone());
    let query = RangeQuery::ListUploads {
        bucket,
        bucket_epoch,
        prefix,
        delimiter,
        after_key,
        after_upload,
        limit,
    };
    match client.query(&at, query).await? {
        RangeAnswer::Uploads(page) => Ok(page),
        _ => Err(Failure::Unavailable {
            reason: "unexpected answer to a list of uploads".to_owned(),
        }),
    }
}
