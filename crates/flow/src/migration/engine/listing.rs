//! Compares a page that a client lists with the same page at the source, and settles the differences.

use super::context::Context;
use super::versions::PAGE_ENTRIES;
use crate::migration::source::{Entry, ListQuery};
use ashlar_s3::Failure;
use ashlar_s3::storage::ListRequest;
use ashlar_types::{Etag, ForeignId, ListEntry, Summary, VersionEntry, VersionName, common_prefix};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::{BTreeMap, BTreeSet};

const CONCURRENT_NAMES: usize = 32;

/// The time of a version and, unless it is a delete marker, its size and ETag.
type Facts = (u64, Option<(u64, Option<Etag>)>);

/// A page from either store.
#[derive(Default)]
struct Page {
    /// Keys with their versions, and common prefixes without any.
    names: BTreeMap<String, BTreeMap<VersionName, Facts>>,
    is_truncated: bool,
}

impl Page {
    fn end(&self) -> Option<&String> {
        self.names.keys().next_back().filter(|_| self.is_truncated)
    }

    fn add(&mut self, name: &[u8], version: Option<(VersionName, Facts)>) {
        self.names.entry(String::from_utf8_lossy(name).into_owned()).or_default().extend(version);
    }
}

pub(super) struct Lister {
    pub(super) context: Context,
    pub(super) all_versions: bool,
}

impl Lister {
    /// Returns the last name that was compared, or `None` if both listings have ended.
    pub(super) async fn compare(
        &self,
        mut list: ListRequest<'_>,
    ) -> Result<Option<String>, Failure> {
        if list.after_version.take().is_some() {
            self.settle_key(&String::from_utf8_lossy(list.after)).await?;
        }
        // One more entry shows whether the client's page is the last.
        list.limit = list.limit.saturating_add(1).min(PAGE_ENTRIES);
        let (source, local) = (self.source_page(list).await?, self.local_page(list).await?);
        let (names, end) = union(&source, &local);
        let mut work = Vec::new();
        for name in names {
            let delimiter = list.delimiter.map(str::as_bytes);
            let is_prefix =
                common_prefix(name.as_bytes(), list.prefix.as_bytes(), delimiter).is_some();
            let is_partial = self.all_versions && !is_prefix && Some(name) == end;
            if is_partial || source.names.get(name) != local.names.get(name) {
                work.push(async move {
                    if is_prefix {
                        Box::pin(self.settle_prefix(name)).await
                    } else {
                        self.settle_key(name).await
                    }
                });
            }
        }
        stream::iter(work).buffer_unordered(CONCURRENT_NAMES).try_collect::<()>().await?;
        Ok(end.cloned())
    }

    /// A key that cannot be copied does not fail the listing. The passes report it.
    async fn settle_key(&self, key: &str) -> Result<(), Failure> {
        Box::pin(self.context.engine.settle(&self.context.bucket, key, false)).await.map(drop)
    }

    /// Settles the keys under a common prefix, in growing batches, until one of them exists.
    async fn settle_prefix(&self, prefix: &str) -> Result<(), Failure> {
        let mut first = ListRequest::new(&self.context.bucket.name, 1);
        first.prefix = prefix;
        let (mut after, mut limit) = (String::new(), 2);
        loop {
            let mut list = first;
            (list.after, list.limit) = (after.as_bytes(), limit);
            let (source, local) = (self.source_page(list).await?, self.local_page(list).await?);
            let (keys, end) = union(&source, &local);
            for key in keys {
                self.settle_key(key).await?;
                if self.local_page(first).await?.names.keys().any(|existing| existing <= key) {
                    return Ok(());
                }
            }
            let Some(end) = end else { return Ok(()) };
            (after, limit) = (end.clone(), (limit * 8).min(PAGE_ENTRIES));
        }
    }

    async fn source_page(&self, list: ListRequest<'_>) -> Result<Page, Failure> {
        let ListRequest { prefix, delimiter, limit, .. } = list;
        let start = String::from_utf8_lossy(list.after);
        let (mut page, mut resume) = (Page::default(), None);
        // MinIO rejects a marker that lies outside the prefix.
        let after = match &*start {
            inside if inside.starts_with(prefix) => inside,
            before if before < prefix => "",
            _ => return Ok(page),
        };
        loop {
            let query = ListQuery {
                prefix,
                delimiter,
                after,
                limit,
                resume: resume.as_ref(),
                ..ListQuery::default()
            };
            let listing = self.context.list(query, self.all_versions).await?;
            for Entry { key, version, modified_ms, size, etag, is_marker, .. } in listing.entries {
                let name = ForeignId::new(&version).map_or(VersionName::Null, |id| id.name());
                let content = (!is_marker).then(|| (size, etag.parse().ok()));
                page.add(key.as_bytes(), Some((name, (modified_ms, content))));
            }
            listing.prefixes.iter().for_each(|prefix| page.add(prefix.as_bytes(), None));
            page.names.retain(|name, _| name.as_str() > after && name.starts_with(prefix));
            resume = listing.next;
            if resume.is_none() || !page.names.is_empty() {
                return Ok(Page { is_truncated: resume.is_some(), ..page });
            }
        }
    }

    async fn local_page(&self, mut list: ListRequest<'_>) -> Result<Page, Failure> {
        let (storage, mut page) = (self.context.engine.importer.storage(), Page::default());
        let facts = |object: &Summary| (object.modified_ms, Some((object.size, Some(object.etag))));
        list.kinds = &[];
        if !self.all_versions {
            let listed = storage.list(list).await?;
            for (entry, _) in &listed.entries {
                match entry {
                    ListEntry::Key { key, summary } => {
                        page.add(key, Some((VersionName::Null, facts(summary))));
                    }
                    ListEntry::CommonPrefix(prefix) => page.add(prefix, None),
                }
            }
            return Ok(Page { is_truncated: listed.more, ..page });
        }
        let listed = storage.list_versions(list).await?;
        for (entry, _) in &listed.entries {
            match entry {
                VersionEntry::Object { key, version, summary, .. } => {
                    page.add(key, Some((*version, facts(summary))));
                }
                VersionEntry::Marker { key, version, modified_ms, .. } => {
                    page.add(key, Some((*version, (*modified_ms, None))));
                }
                VersionEntry::CommonPrefix(prefix) => page.add(prefix, None),
            }
        }
        Ok(Page { is_truncated: listed.more, ..page })
    }
}

/// The names in the interval that both pages cover, and the end of that interval.
fn union<'a>(source: &'a Page, local: &'a Page) -> (BTreeSet<&'a String>, Option<&'a String>) {
    let end = source.end().into_iter().chain(local.end()).min();
    let names = source.names.keys().chain(local.names.keys());
    (names.filter(|name| end.is_none_or(|end| *name <= end)).collect(), end)
}
