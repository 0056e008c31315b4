//! Keeps the earlier state of a version whose attributes or description change.

use super::entries::Entry;
use super::restore::STATE_ATTRIBUTES;
use super::rows::{Role, needed_since};
use crate::CatalogError;
use crate::merged::Found;
use crate::row::{ObjectContent, ObjectRow, StoredContent, Version, VersionRow};
use crate::step::Step;
use ashlar_types::history::Action;
use ashlar_types::{KeyPoint, bug};

impl Step<'_, '_> {
    /// Hides `before` if the history needs it, and stamps `after`, which the caller then stores in its place.
    pub(crate) fn record_edit(
        &mut self,
        at: &KeyPoint,
        before: &ObjectRow,
        after: &mut ObjectRow,
        is_current: bool,
    ) -> Result<(), CatalogError> {
        let differs = |kind: &_| before.attributes.get(*kind) != after.attributes.get(*kind);
        let is_self_copy = before.generation != after.generation;
        let action = match STATE_ATTRIBUTES.into_iter().find(differs) {
            _ if is_self_copy && !self.shares_content() => {
                return self.hide_description(at, before, after);
            }
            _ if is_self_copy => Action::Written,
            Some(kind) if self.shares_content() && !bug!("attributes-have-no-history") => {
                Action::Edited(kind)
            }
            _ => return Ok(()),
        };
        if self.keeps(needed_since(Version::Current(before))) {
            let row = VersionRow::Object(before.clone());
            let kept = self.share(&Entry::live(Found { at: at.clone(), is_current, row }))?;
            self.refer(at, &kept, (0, 1))?;
            self.put_hidden(at, Version::Noncurrent(&kept), Role::Replaced, false)?;
            (after.content, after.is_shared) = (kept.content, true);
        }
        if self.is_recording() {
            (after.since, after.content_since, after.author) =
                (self.history_stamp(), None, self.author(action));
        }
        if after.is_shared && before.attributes.storage_class() != after.attributes.storage_class()
            // A rule for noncurrent versions must not change how the current object is stored.
            && (is_current || self.txn.current(at)?.is_none_or(|row| row.object != after.object))
        {
            self.follow_class(at, after)?;
        }
        Ok(())
    }

    /// Before apply version 15, a copy onto itself hides only the description, and the new version owns the content.
    fn hide_description(
        &mut self,
        at: &KeyPoint,
        before: &ObjectRow,
        after: &mut ObjectRow,
    ) -> Result<(), CatalogError> {
        if self.is_recording() {
            after.content_since = Some(needed_since(Version::Current(before)));
            after.since = self.history_stamp();
        }
        if !self.keeps(before.since) {
            return Ok(());
        }
        let content = ObjectContent::Plain(StoredContent::default());
        let row = ObjectRow { content, content_since: None, ..before.clone() };
        self.put_hidden(at, Version::Noncurrent(&row), Role::Unrecorded, true)
    }
}
