//! Derives the changes of keys from the stamps and authors of their versions.

use super::entries::{Entries, Entry, Place};
use super::read::{EXAMINED_MAX, HistoryReader};
use super::rows::Role;
use crate::CatalogError;
use crate::key::{self, family};
use crate::row::VersionRow;
use ashlar_types::history::{Action, HiddenId, KeyChange, Log, LogPage, Stamp};
use ashlar_types::{KeyPoint, PAGE_ENTRIES_MAX};
use std::cmp::Reverse;

impl HistoryReader<'_, '_> {
    pub(crate) fn log(
        &self,
        Log { bucket, selection, times_ms, from, .. }: &Log,
    ) -> Result<LogPage, CatalogError> {
        let at = KeyPoint::new(*bucket, &from.key[..]);
        let mut entries = Entries::within(self.txn, |family| {
            let (start, end) = self.selected(family, *bucket, selection, &from.key);
            match family {
                family::VERSION => {
                    (start.max(key::version(&at, from.generation).into_bytes()), end)
                }
                family::HIDDEN => (start.max(key::hidden(&at, from.generation, from.id)), end),
                _ => (start, end),
            }
        });
        let (mut page, mut examined, mut newer) = (LogPage::default(), 0, None::<Entry>);
        let start = (&at, Reverse(from.generation), from.id);
        let is_selected = |change: &KeyChange| times_ms.contains(&change.time_ms);
        while let Some(entry) = entries.next()? {
            if entry.order() < start {
                continue;
            }
            // The removal of a page's first version is on the page before, which knows its successor.
            if entry.order() != start {
                let successor =
                    newer.filter(|it| it.at == entry.at).map(|it| it.row.as_older().since());
                page.changes.extend(removal(&entry, successor).filter(is_selected));
            }
            if examined >= EXAMINED_MAX || page.changes.len() >= PAGE_ENTRIES_MAX as usize {
                page.next = Some(HiddenId::new(entry.at.key, entry.row.generation(), entry.id));
                return Ok(page);
            }
            examined += 1;
            if !matches!(entry.role, Role::Content { .. }) {
                page.changes.extend(Some(commit(&entry)).filter(is_selected));
            }
            newer = Some(entry);
        }
        page.next = self.next_range(*bucket, selection, &from.key).map(HiddenId::start_of);
        Ok(page)
    }
}

fn commit(entry: &Entry) -> KeyChange {
    let (author, since, modified_ms, action) = match &entry.row {
        VersionRow::Object(row) => (&row.author, row.since, row.modified_ms, Action::Written),
        VersionRow::Marker(row) => (&row.author, row.since, row.modified_ms, Action::Marked),
    };
    let time_ms = if since == Stamp::default() { modified_ms } else { since.time_ms };
    let (action, principal) = author.as_ref().map_or((action, ""), |it| (it.action, &it.principal));
    change(entry, time_ms, action, principal)
}

/// `None` if the version exists, or if another has replaced it.
fn removal(entry: &Entry, successor: Option<Stamp>) -> Option<KeyChange> {
    let Place::Hidden(removal) = entry.place else { return None };
    let principal = match &entry.role {
        Role::Deleted(principal) => principal,
        Role::Unrecorded if !removal.is_description && successor != Some(removal.until) => "",
        _ => return None,
    };
    Some(change(entry, removal.until.time_ms, Action::Removed, principal))
}

fn change(entry: &Entry, time_ms: u64, action: Action, principal: &str) -> KeyChange {
    let mut change = KeyChange::new(entry.at.key.clone(), time_ms, action, entry.row.name());
    change.principal = (!principal.is_empty()).then(|| principal.to_owned());
    change.object = entry.row.as_older().object().map(|row| (row.size, row.etag));
    change
}
