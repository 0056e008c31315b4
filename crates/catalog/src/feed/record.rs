//! Writes the event of a change, in the same batch as the change.

use super::EventRow;
use crate::change::{Cause, Change, Edit};
use crate::row::Version;
use crate::step::Step;
use crate::{CatalogError, key};
use ashlar_types::feed::{Current, Event, EventKind, EventVersion, MIRROR_TIME};
use ashlar_types::{AttributeKind, DELIVERY_VERSIONS, Description, Versioning, encode};

/// More than any time takes. Part of apply: changing it needs a new apply version.
const MIRROR_TIME_BYTES_MAX: usize = 64;

impl Step<'_, '_> {
    /// Call it after the version rows are written.
    pub(crate) fn record_event(&mut self, change: &Change<'_>) -> Result<(), CatalogError> {
        // Without a source, `admit` has found that the bucket has no feed.
        let Some(source) = self.source.clone() else { return Ok(()) };
        let (Some(kind), Some(version)) = (kind_of(change), change.after.or(change.before)) else {
            return Ok(());
        };
        let at = change.at;
        let Some(known) = self.known_bucket(at.bucket)?.filter(|known| known.has_feed) else {
            return Ok(());
        };
        let feed = self.feed_row(at.bucket)?;
        let mut feed = feed.ok_or(CatalogError::Inconsistent("a change feed row is missing"))?;
        let versioning = known.row.versioning;
        let current = match change.after {
            Some(Version::Current(_)) => Current::Same,
            _ => self.txn.current(at)?.map_or(Current::Absent, |row| {
                Current::Other(describe(Version::Current(&row), versioning))
            }),
        };
        // An event takes a generation of its own, because an attribute change has none, and a reader may be at the latest.
        let (sequencer, version) = (self.next_generation(), describe(version, versioning));
        let mirror_time = change.after.and_then(mirror_time);
        let event =
            Event { sequencer, key: at.key.clone(), kind, source, version, current, mirror_time };
        let row = key::event(self.range, at.bucket, sequencer);
        let description = self.event_description(change)?;
        let value = encode(&EventRow { offset: feed.appended_bytes, event, description });
        feed.appended_bytes = feed.appended_bytes.saturating_add((row.len() + value.len()) as u64);
        self.txn.put_bytes(row, value);
        self.txn.put(key::feed(self.range, at.bucket), &feed);
        Ok(())
    }

    /// MinIO's messages have the metadata, and the object may be gone by the time of their delivery.
    fn event_description(&self, change: &Change<'_>) -> Result<Option<Description>, CatalogError> {
        let Some(object) = change.after.and_then(Version::object) else { return Ok(None) };
        let is_needed = self.head.apply_version >= DELIVERY_VERSIONS.ranges
            && self.txn.consumers(self.range, change.at.bucket)?.has_minio_rule();
        Ok(is_needed.then(|| object.description.clone()))
    }
}

/// `None` if clients cannot observe the change.
fn kind_of(change: &Change<'_>) -> Option<EventKind> {
    match change.cause {
        Cause::Put | Cause::Edit(Edit::Redescribe) => Some(EventKind::Written),
        Cause::CompleteUpload => Some(EventKind::Completed),
        Cause::Delete | Cause::DeleteVersion | Cause::Expiration => {
            Some(if change.after.is_some() { EventKind::Marked } else { EventKind::Removed })
        }
        Cause::Edit(Edit::Attribute | Edit::Transition) => {
            let [before, after] = [change.before?.object()?, change.after?.object()?];
            let differs = |kind: &AttributeKind| {
                !matches!(kind, AttributeKind::Stamps | AttributeKind::AclStamp)
                    && before.attributes.get(*kind) != after.attributes.get(*kind)
            };
            let kind = AttributeKind::ALL.iter().copied().find(differs)?;
            Some(match after.attributes.get(kind) {
                Some(_) => EventKind::AttributePut(kind),
                None => EventKind::AttributeDeleted(kind),
            })
        }
        Cause::Edit(Edit::Repair | Edit::ShardLoss | Edit::Recode) => None,
    }
}

fn mirror_time(version: Version<'_>) -> Option<String> {
    let mut metadata = version.object()?.description.metadata.iter();
    let (_, time) = metadata.find(|(name, _)| name == MIRROR_TIME)?;
    (time.len() <= MIRROR_TIME_BYTES_MAX).then(|| time.clone())
}

fn describe(version: Version<'_>, versioning: Versioning) -> EventVersion {
    EventVersion {
        name: (versioning != Versioning::Off).then(|| version.name()),
        foreign_id: version.foreign_id().cloned(),
        content: version.object().map(|row| (row.size, row.etag)),
    }
}
