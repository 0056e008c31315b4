//! Marks the multipart uploads of a restore, so that a later worker can abort those that a crash left open.

use ashlar_client::{Client, Failure, ListUploads};
use ashlar_host::Host;
use ashlar_types::history::Restore;
use ashlar_types::{
    AbortUpload, Bucket, KeyPoint, PAGE_ENTRIES_MAX, RangeOp, Refusal, UploadEntry, UploadId,
};

/// The high half is the restore's id. The rest is random, because a range remembers the ids of completed uploads.
pub(super) fn new_upload_id(host: &Host, restore: u64) -> UploadId {
    UploadId((u128::from(restore) << 64) | u128::from(host.random.next_u64()))
}

/// Aborts the open uploads of `restore` in the bucket that it writes to.
pub(super) async fn abort_uploads(
    client: &Client,
    target: &Bucket,
    restore: &Restore,
) -> Result<(), Failure> {
    let (bucket, bucket_epoch) = (target.row.bucket, target.row.epoch);
    let mut list = ListUploads {
        bucket,
        bucket_epoch,
        prefix: restore
            .destination
            .as_ref()
            .map(|to| to.prefix.as_bytes().to_vec())
            .unwrap_or_default(),
        delimiter: None,
        after_key: Vec::new(),
        after_upload: None,
        limit: PAGE_ENTRIES_MAX,
    };
    // All are listed first, because an aborted upload no longer marks a position.
    let (mut own, mut has_more) = (Vec::new(), true);
    while has_more {
        let page = client.list_uploads(list.clone()).await?;
        has_more = page.more;
        for entry in page.entries {
            let UploadEntry::Upload { key, upload, .. } = entry else { continue };
            if upload.0 >> 64 == u128::from(restore.id) {
                own.push((KeyPoint::new(bucket, &key[..]), upload));
            }
            (list.after_key, list.after_upload) = (key, Some(upload));
        }
    }
    for (at, upload) in own {
        let abort = RangeOp::AbortUpload(AbortUpload { at: at.clone(), bucket_epoch, upload });
        match client.execute(None, &at, abort).await {
            Ok(_) | Err(Failure::Refused(Refusal::NoSuchUpload)) => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}
