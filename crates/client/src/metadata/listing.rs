//! Lists the objects, versions or uploads of a bucket, filling each page from consecutive ranges.
//!
//! A page is not a snapshot: each range is read at a different moment (C4). The three kinds of
//! listing share one loop, and differ only in their query and continuation marker. Ranges that lie
//! entirely under an already returned common prefix are skipped, so the cost of a page depends on
//! its entries and not on the keys between them.

use crate::cluster::inner::Inner;
use crate::{Client, Failure};
use ashlar_types::history::{HistoryAnswer, HistoryQuery, Past};
use ashlar_types::{
    ApplyVersions, AttributeKind, Attributes, BucketId, Epoch, KeyPoint, ListEntry, ListObjects,
    ListVersions, ListWith, ListedPage, ListedRows, Page, PageWith, RangeAnswer, RangeQuery,
    UNDO_VERSIONS, UploadEntry, UploadId, VersionEntry, bug, common_prefix,
};

/// A request for a page of a bucket's open uploads: [`RangeQuery::ListUploads`] across all ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListUploads {
    /// The bucket.
    pub bucket: BucketId,
    /// The bucket's configuration epoch as the caller knows it.
    pub bucket_epoch: Epoch,
    /// List only keys with this prefix.
    pub prefix: Vec<u8>,
    /// Group keys into common prefixes that end at this delimiter.
    pub delimiter: Option<Vec<u8>>,
    /// Start after this key.
    pub after_key: Vec<u8>,
    /// If set, also list the uploads of `after_key` that follow this one.
    pub after_upload: Option<UploadId>,
    /// The maximum number of entries.
    pub limit: u32,
}

/// One kind of listing: its current position, and its query for the next range.
trait Listing {
    /// The type of the listed entries.
    type Entry;

    /// The bucket, the key prefix, and the key after which the listing continues.
    fn place(&self) -> (BucketId, &[u8], &[u8]);

    /// The delimiter that ends a common prefix.
    fn delimiter(&self) -> Option<&[u8]>;

    /// The maximum number of entries per page.
    fn limit(&self) -> u32;

    /// The query for at most `limit` entries from one range.
    fn query(&self, limit: u32) -> RangeQuery;

    /// The page in a response. `None` if the response has another type.
    fn page(answer: RangeAnswer) -> Option<PageWith<Self::Entry>>;

    /// The bucket epoch and the rows for a [`ListWith`] query.
    fn rows(&self) -> (Epoch, ListedRows);

    /// Moves the position past `last`.
    fn continue_after(&mut self, last: &Self::Entry);
}

impl Listing for ListObjects {
    type Entry = ListEntry;

    fn place(&self) -> (BucketId, &[u8], &[u8]) {
        (self.bucket, &self.prefix, &self.after)
    }

    fn delimiter(&self) -> Option<&[u8]> {
        self.delimiter.as_deref()
    }

    fn limit(&self) -> u32 {
        self.limit
    }

    fn query(&self, limit: u32) -> RangeQuery {
        RangeQuery::List(Self { limit, ..self.clone() })
    }

    fn page(answer: RangeAnswer) -> Option<PageWith<ListEntry>> {
        match answer {
            RangeAnswer::Page(page) => Some(page.with_empty_attributes()),
            RangeAnswer::Listed(ListedPage::Objects(page)) => Some(page),
            _ => None,
        }
    }

    fn rows(&self) -> (Epoch, ListedRows) {
        (self.bucket_epoch, ListedRows::Objects)
    }

    fn continue_after(&mut self, last: &ListEntry) {
        let (ListEntry::Key { key, .. } | ListEntry::CommonPrefix(key)) = last;
        self.after.clone_from(key);
    }
}

impl Listing for ListVersions {
    type Entry = VersionEntry;

    fn place(&self) -> (BucketId, &[u8], &[u8]) {
        (self.bucket, &self.prefix, &self.after)
    }

    fn delimiter(&self) -> Option<&[u8]> {
        self.delimiter.as_deref()
    }

    fn limit(&self) -> u32 {
        self.limit
    }

    fn query(&self, limit: u32) -> RangeQuery {
        RangeQuery::ListVersions(Self { limit, ..self.clone() })
    }

    fn page(answer: RangeAnswer) -> Option<PageWith<VersionEntry>> {
        match answer {
            RangeAnswer::Versions(page) => Some(page.with_empty_attributes()),
            RangeAnswer::Listed(ListedPage::Versions(page)) => Some(page),
            _ => None,
        }
    }

    fn rows(&self) -> (Epoch, ListedRows) {
        (self.bucket_epoch, ListedRows::Versions(self.after_version))
    }

    fn continue_after(&mut self, last: &VersionEntry) {
        (self.after, self.after_version) = match last {
            VersionEntry::Object { key, version, .. }
            | VersionEntry::Marker { key, version, .. } => (key.clone(), Some(*version)),
            VersionEntry::CommonPrefix(prefix) => (prefix.clone(), None),
        };
    }
}

impl Listing for ListUploads {
    type Entry = UploadEntry;

    fn place(&self) -> (BucketId, &[u8], &[u8]) {
        (self.bucket, &self.prefix, &self.after_key)
    }

    fn delimiter(&self) -> Option<&[u8]> {
        self.delimiter.as_deref()
    }

    fn limit(&self) -> u32 {
        self.limit
    }

    fn query(&self, limit: u32) -> RangeQuery {
        let Self { bucket, bucket_epoch, prefix, delimiter, after_key, after_upload, .. } =
            self.clone();
        RangeQuery::ListUploads {
            bucket,
            bucket_epoch,
            prefix,
            delimiter,
            after_key,
            after_upload,
            limit,
        }
    }

    fn page(answer: RangeAnswer) -> Option<PageWith<UploadEntry>> {
        match answer {
            RangeAnswer::Uploads(page) => Some(page.with_empty_attributes()),
            RangeAnswer::Listed(ListedPage::Uploads(page)) => Some(page),
            _ => None,
        }
    }

    fn rows(&self) -> (Epoch, ListedRows) {
        (self.bucket_epoch, ListedRows::Uploads(self.after_upload))
    }

    fn continue_after(&mut self, last: &UploadEntry) {
        (self.after_key, self.after_upload) = match last {
            UploadEntry::Upload { key, upload, .. } => (key.clone(), Some(*upload)),
            UploadEntry::CommonPrefix(prefix) => (prefix.clone(), None),
        };
    }
}

impl Client {
    /// A page of keys in byte order, read from as many ranges as needed (C4).
    pub async fn list(&self, list: ListObjects) -> Result<Page<ListEntry>, Failure> {
        self.0.gather(list, &[], None).await.map(Page::without_attributes)
    }

    /// A page of versions, ordered by key and then newest first, read from as many ranges as needed
    /// (C9).
    pub async fn list_versions(&self, list: ListVersions) -> Result<Page<VersionEntry>, Failure> {
        self.0.gather(list, &[], None).await.map(Page::without_attributes)
    }

    /// A page of open uploads, ordered by key and then by age, read from as many ranges as needed.
    pub async fn list_uploads(&self, list: ListUploads) -> Result<Page<UploadEntry>, Failure> {
        self.0.gather(list, &[], None).await.map(Page::without_attributes)
    }

    /// [`Client::list`], with each entry's attributes of these kinds.
    pub async fn list_with(
        &self,
        list: ListObjects,
        kinds: &[AttributeKind],
    ) -> Result<PageWith<ListEntry>, Failure> {
        self.0.gather(list, &self.0.kinds_in_use(kinds).await?, None).await
    }

    /// [`Client::list_versions`], with each entry's attributes of these kinds.
    pub async fn list_versions_with(
        &self,
        list: ListVersions,
        kinds: &[AttributeKind],
    ) -> Result<PageWith<VersionEntry>, Failure> {
        self.0.gather(list, &self.0.kinds_in_use(kinds).await?, None).await
    }

    /// A page of the objects that were current in a past state.
    pub async fn list_past(
        &self,
        list: ListObjects,
        kinds: &[AttributeKind],
        past: Past,
    ) -> Result<PageWith<ListEntry>, Failure> {
        self.0.gather(list, kinds, Some(past)).await
    }

    /// A page of the versions that existed in a past state.
    pub async fn list_past_versions(
        &self,
        list: ListVersions,
        kinds: &[AttributeKind],
        past: Past,
    ) -> Result<PageWith<VersionEntry>, Failure> {
        self.0.gather(list, kinds, Some(past)).await
    }

    /// [`Client::list_uploads`], with each entry's attributes of these kinds.
    pub async fn list_uploads_with(
        &self,
        list: ListUploads,
        kinds: &[AttributeKind],
    ) -> Result<PageWith<UploadEntry>, Failure> {
        self.0.gather(list, &self.0.kinds_in_use(kinds).await?, None).await
    }
}

impl Inner {
    /// Omits the kinds that await an upgrade: no object has them, and old nodes cannot decode them.
    async fn kinds_in_use(&self, kinds: &[AttributeKind]) -> Result<Vec<AttributeKind>, Failure> {
        let mut kinds = kinds.to_vec();
        while let Some(ranges) = kinds.iter().map(|kind| kind.apply_version()).max()
            && !self.uses_versions(ApplyVersions { ranges, ..ApplyVersions::FIRST }).await?
        {
            kinds.retain(|kind| kind.apply_version() < ranges);
        }
        Ok(kinds)
    }

    /// The answer of the range that holds `at`, and the end of the keys that it covers.
    async fn list_from(
        &self,
        at: &KeyPoint,
        query: RangeQuery,
        past: Option<Past>,
    ) -> Result<(RangeAnswer, Option<KeyPoint>), Failure> {
        let query = match past {
            Some(past) if self.uses_versions(UNDO_VERSIONS).await? => {
                RangeQuery::History(HistoryQuery::List(at.clone(), past, Box::new(query)))
            }
            _ => query.at(at.bucket, past),
        };
        Ok(match self.query(at, query).await? {
            (RangeAnswer::History(HistoryAnswer::Listed(answer, end)), _) => (*answer, end),
            (answer, range) => (answer, range.interval.end.clone()),
        })
    }

    /// Queries consecutive ranges until the page is full or no range is left.
    async fn gather<L: Listing>(
        &self,
        mut list: L,
        kinds: &[AttributeKind],
        past: Option<Past>,
    ) -> Result<PageWith<L::Entry>, Failure> {
        let mut at = resume_key(&list);
        let mut entries: Vec<(L::Entry, Attributes)> = Vec::new();
        loop {
            let room =
                list.limit().saturating_sub(u32::try_from(entries.len()).unwrap_or(u32::MAX));
            // If the page is already full, request one more entry to learn whether it is the last
            // page.
            let query = query(&list, room.max(1), kinds);
            let (answer, end) = match self.list_from(&at, query, past).await {
                Err(_) if !entries.is_empty() && bug!("list-ends-at-a-silent-range") => {
                    return Ok(Page { entries, more: false });
                }
                answered => answered?,
            };
            let page = L::page(answer).ok_or_else(|| Failure::other_answer("a page of a list"))?;
            if room == 0 && !page.entries.is_empty() {
                return Ok(Page { entries, more: true });
            }
            entries.extend(page.entries);
            if page.more {
                return Ok(Page { entries, more: true });
            }
            if let Some((last, _)) = entries.last() {
                list.continue_after(last);
            }
            let next = next_start(&list, end).filter(|_| !bug!("list-ends-with-its-range"));
            let Some(next) = next else {
                return Ok(Page { entries, more: false });
            };
            at = next;
        }
    }
}

/// The query for one range, in the form that earlier releases support if `kinds` is empty.
fn query(list: &impl Listing, limit: u32, kinds: &[AttributeKind]) -> RangeQuery {
    if kinds.is_empty() {
        return list.query(limit);
    }
    let ((bucket, prefix, after), (bucket_epoch, rows)) = (list.place(), list.rows());
    let (prefix, after) = (prefix.to_vec(), after.to_vec());
    let delimiter = list.delimiter().map(<[u8]>::to_vec);
    let keys = ListObjects { bucket, bucket_epoch, prefix, delimiter, after, limit };
    RangeQuery::ListWith(Box::new(ListWith { keys, rows, kinds: kinds.to_vec() }))
}

/// The lowest key that the listing can still return. This skips all keys under an already returned
/// common prefix, however many ranges they span.
fn resume_key(list: &impl Listing) -> KeyPoint {
    let (bucket, prefix, after) = list.place();
    match common_prefix(after, prefix, list.delimiter()) {
        // No key contains the byte 0xff, so all keys with this prefix sort before it.
        Some(given) => KeyPoint::new(bucket, [given, &[0xff]].concat()),
        None => KeyPoint::new(bucket, prefix.max(after)),
    }
}

/// The key at which to continue after a range that ends at `end`. `None` if no later key can match.
fn next_start(list: &impl Listing, end: Option<KeyPoint>) -> Option<KeyPoint> {
    let (bucket, prefix, _) = list.place();
    let next = end?.max(resume_key(list));
    let may_hold = next.key[..] <= *prefix || next.key.starts_with(prefix);
    (next.bucket == bucket && may_hold).then_some(next)
}
