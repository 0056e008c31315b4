//! Lists the versions and then the open uploads of a bucket, a page at a time.

use super::plan::{Planned, Planner};
use crate::buckets::uploads::page_in_range;
use crate::worker::expiry::ExpiryTime;
use ashlar_client::{Client, Failure, ListUploads};
use ashlar_types::lifecycle::{Lifecycle, SCANNED_ATTRIBUTES, Scanned};
use ashlar_types::{
    Bucket, Generation, Interval, KeyPoint, ListVersions, UploadEntry, VersionEntry, VersionId,
    VersionName,
};

const PAGE_ENTRIES: u32 = 1000;

/// A read-only scan for due actions.
pub struct Scan<'a> {
    client: &'a Client,
    keys: &'a Interval,
    planner: Planner<'a>,
    versions: Option<ListVersions>,
    uploads: Option<ListUploads>,
    is_one_range: bool,
    /// The number of versions seen so far.
    pub visited: u64,
}

impl<'a> Scan<'a> {
    /// Scans the part of `bucket` in `keys`. The range with the bucket's first key scans all uploads.
    pub fn new(
        client: &'a Client,
        bucket: &Bucket,
        keys: &'a Interval,
        lifecycle: &'a Lifecycle,
        now_ms: u64,
    ) -> Self {
        let mut scan = Self::in_range(client, bucket, keys, lifecycle, ExpiryTime::at(now_ms));
        scan.uploads.take_if(|list| keys.start.bucket == list.bucket && !keys.start.key.is_empty());
        Self { is_one_range: false, ..scan }
    }

    /// Scans `keys`, which lie in one range, and the uploads of that range.
    pub(super) fn in_range(
        client: &'a Client,
        bucket: &Bucket,
        keys: &'a Interval,
        lifecycle: &'a Lifecycle,
        time: ExpiryTime,
    ) -> Self {
        let (bucket, bucket_epoch, limit) = (bucket.row.bucket, bucket.row.epoch, PAGE_ENTRIES);
        let after = if keys.start.bucket == bucket { keys.start.key.clone() } else { Vec::new() };
        // Newer than any version, so that the first key is included.
        let newest = VersionName::Id(VersionId { generation: Generation(u64::MAX), tag: 0 });
        let after_version = (!after.is_empty()).then_some(newest);
        let prefix = common_prefix(lifecycle);
        let uploads = prefix.clone().map(|prefix| ListUploads {
            bucket,
            bucket_epoch,
            prefix,
            delimiter: None,
            after_key: Vec::new(),
            after_upload: None,
            limit,
        });
        let versions = prefix.map(|prefix| ListVersions {
            bucket,
            bucket_epoch,
            prefix,
            delimiter: None,
            after,
            after_version,
            limit,
        });
        Self {
            client,
            keys,
            planner: Planner::new(lifecycle, time),
            versions,
            uploads,
            is_one_range: true,
            visited: 0,
        }
    }

    /// The actions of the next page; `None` at the end. `is_dry_run`: they will not be applied.
    pub async fn next_page(&mut self, is_dry_run: bool) -> Result<Option<Vec<Planned>>, Failure> {
        if let Some(list) = self.versions.take() {
            self.versions = self.scan_versions(list).await?;
            if self.versions.is_none() {
                self.planner.end_of_versions();
            }
        } else if let Some(list) = self.uploads.take() {
            self.uploads = self.scan_uploads(list, is_dry_run).await?;
        } else {
            return Ok(None);
        }
        Ok(Some(std::mem::take(&mut self.planner.due)))
    }

    /// The earliest due time of everything that a complete scan has seen.
    pub(super) fn next_due_ms(&self) -> u64 {
        self.planner.next_due_ms
    }

    /// The key at which a new scan would continue this one; `None` after the last version.
    pub(super) fn position(&self) -> Option<KeyPoint> {
        self.versions.as_ref().map(|list| KeyPoint::new(list.bucket, &list.after[..]))
    }

    async fn scan_versions(
        &mut self,
        mut list: ListVersions,
    ) -> Result<Option<ListVersions>, Failure> {
        let page = self.client.list_versions_with(list.clone(), SCANNED_ATTRIBUTES).await?;
        for (entry, attributes) in page.entries {
            let (key, version, latest, modified_ms, etag, size) = match entry {
                VersionEntry::Object { key, version, latest, summary } => {
                    (key, version, latest, summary.modified_ms, Some(summary.etag), summary.size)
                }
                VersionEntry::Marker { key, version, latest, modified_ms } => {
                    (key, version, latest, modified_ms, None, 0)
                }
                VersionEntry::CommonPrefix(_) => continue,
            };
            if !self.keys.contains(&KeyPoint::new(list.bucket, &key[..])) {
                return Ok(None);
            }
            list.after.clone_from(&key);
            list.after_version = Some(version);
            self.visited += 1;
            self.planner.version(
                key,
                size,
                latest,
                Scanned { version, modified_ms, etag, attributes },
            );
        }
        Ok(page.more.then_some(list))
    }

    async fn scan_uploads(
        &mut self,
        mut list: ListUploads,
        is_dry_run: bool,
    ) -> Result<Option<ListUploads>, Failure> {
        let page = match self.is_one_range {
            true => page_in_range(self.client, &self.keys.start, list.clone()).await?,
            false => self.client.list_uploads(list.clone()).await?,
        };
        for entry in page.entries {
            let UploadEntry::Upload { key, upload, record } = entry else { continue };
            // A listing can only continue after an upload that still exists.
            let stays = !self.planner.upload(&key, upload, record.created_ms) || is_dry_run;
            (list.after_key, list.after_upload) = (key, stays.then_some(upload));
        }
        Ok(page.more.then_some(list))
    }
}

/// The prefix that all enabled rules share; `None` if there is no such rule.
fn common_prefix(lifecycle: &Lifecycle) -> Option<Vec<u8>> {
    let enabled = lifecycle.rules.iter().filter(|rule| rule.enabled);
    let prefixes = enabled.map(|rule| rule.filter.prefix.as_deref().unwrap_or_default().as_bytes());
    prefixes
        .reduce(|left, right| &left[..left.iter().zip(right).take_while(|(a, b)| a == b).count()])
        .map(<[u8]>::to_vec)
}
