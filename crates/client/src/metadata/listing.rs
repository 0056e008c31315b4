//! Lists of a bucket: pages that are gathered from range after range, over all that a prefix touches.
//!
//! A page is no snapshot: each range judges its keys when it is asked (C4). What differs between the lists is what a range
//! is asked, and behind what the next one goes on; the walk is the same. Ranges in which all keys are rolled up already are not
//! asked: a page costs its entries, and not what lies between them.

use crate::cluster::inner::Inner;
use crate::{Client, Failure};
use ashlar_types::history::{HistoryAnswer, HistoryQuery, Past};
use ashlar_types::{
    ApplyVersions, AttributeKind, Attributes, BucketId, Epoch, KeyPoint, ListEntry, ListObjects,
    ListVersions, ListWith, ListedPage, ListedRows, Page, PageWith, RangeAnswer, RangeQuery,
    UNDO_VERSIONS, UploadEntry, UploadId, VersionEntry, bug, common_prefix,
};

/// A page of the open uploads of a bucket: what [`RangeQuery::ListUploads`] asks, over all ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListUploads {
    /// The bucket.
    pub bucket: BucketId,
    /// The bucket's configuration epoch as the caller knows it.
    pub bucket_epoch: Epoch,
    /// Only keys that begin so.
    pub prefix: Vec<u8>,
    /// Roll up what follows the prefix to this delimiter.
    pub delimiter: Option<Vec<u8>>,
    /// Only behind this key.
    pub after_key: Vec<u8>,
    /// And of that very key only behind this upload.
    pub after_upload: Option<UploadId>,
    /// At most so many entries.
    pub limit: u32,
}

/// One kind of list: where it is, and what it asks of the range that comes next.
trait Listing {
    /// What it lists.
    type Entry;

    /// Its bucket, the prefix of its keys, and the key behind which it goes on.
    fn place(&self) -> (BucketId, &[u8], &[u8]);

    /// Where keys are rolled up.
    fn delimiter(&self) -> Option<&[u8]>;

    /// At most so many entries.
    fn limit(&self) -> u32;

    /// What a range is asked: at most so many entries.
    fn query(&self, limit: u32) -> RangeQuery;

    /// The entries in an answer; `None`: it answers something else.
    fn page(answer: RangeAnswer) -> Option<PageWith<Self::Entry>>;

    /// The bucket epoch and the rows for a [`ListWith`] query.
    fn rows(&self) -> (Epoch, ListedRows);

    /// It goes on behind this entry.
    fn go_on_behind(&mut self, last: &Self::Entry);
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

    fn go_on_behind(&mut self, last: &ListEntry) {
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

    fn go_on_behind(&mut self, last: &VersionEntry) {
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

    fn go_on_behind(&mut self, last: &UploadEntry) {
        (self.after_key, self.after_upload) = match last {
            UploadEntry::Upload { key, upload, .. } => (key.clone(), Some(*upload)),
            UploadEntry::CommonPrefix(prefix) => (prefix.clone(), None),
        };
    }
}

impl Client {
    /// A page of keys in byte order, over as many ranges as it takes (C4).
    pub async fn list(&self, list: ListObjects) -> Result<Page<ListEntry>, Failure> {
        self.0.gather(list, &[], None).await.map(Page::without_attributes)
    }

    /// A page of versions by key, then from the newest on, over as many ranges as it takes (C9).
    pub async fn list_versions(&self, list: ListVersions) -> Result<Page<VersionEntry>, Failure> {
        self.0.gather(list, &[], None).await.map(Page::without_attributes)
    }

    /// A page of open uploads by key, then by age, over as many ranges as it takes.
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

    /// Asks one range after the other until the page is full, or no range is left.
    async fn gather<L: Listing>(
        &self,
        mut list: L,
        kinds: &[AttributeKind],
        past: Option<Past>,
    ) -> Result<PageWith<L::Entry>, Failure> {
        let mut at = least_left(&list);
        let mut entries: Vec<(L::Entry, Attributes)> = Vec::new();
        loop {
            let room =
                list.limit().saturating_sub(u32::try_from(entries.len()).unwrap_or(u32::MAX));
            // when the page is full, one more tells whether it is the last one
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
                list.go_on_behind(last);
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

/// Before it nothing is left of the list. What lies under a common prefix that was given is passed over, however many ranges that
/// are.
fn least_left(list: &impl Listing) -> KeyPoint {
    let (bucket, prefix, after) = list.place();
    match common_prefix(after, prefix, list.delimiter()) {
        // no key has this byte, so that all with the prefix lie before it
        Some(given) => KeyPoint::new(bucket, [given, &[0xff]].concat()),
        None => KeyPoint::new(bucket, prefix.max(after)),
    }
}

/// Where the list goes on behind a range, if a key of it may lie there.
fn next_start(list: &impl Listing, end: Option<KeyPoint>) -> Option<KeyPoint> {
    let (bucket, prefix, _) = list.place();
    let next = end?.max(least_left(list));
    let may_hold = next.key[..] <= *prefix || next.key.starts_with(prefix);
    (next.bucket == bucket && may_hold).then_some(next)
}
