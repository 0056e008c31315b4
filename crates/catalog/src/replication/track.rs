//! Queues a change for the destinations of its bucket, in the same batch as the change.

use super::queue::Unsent;
use super::retention::last_bypass;
use crate::CatalogError;
use crate::change::{Cause, Change, Edit, Move};
use crate::row::{ObjectRow, Version};
use crate::step::Step;
use ashlar_types::feed::Source;
use ashlar_types::replication::{Item, Link, MUTABLE_ATTRIBUTES, Tombstone};
use ashlar_types::{AttributeKind, Generation, VersionName, bug};

/// What a change means for one destination.
#[derive(Clone, Copy)]
enum Effect {
    Queue(Unsent),
    /// The item no longer is what was queued, and its new state must not be sent.
    Withdraw,
    None,
}

impl Effect {
    fn queue_if(is_sent: bool, unsent: Unsent) -> Self {
        if is_sent { Self::Queue(unsent) } else { Self::Withdraw }
    }
}

impl Step<'_, '_> {
    /// Call it after the version rows are written.
    pub(crate) fn track_change(&mut self, change: &Change<'_>) -> Result<(), CatalogError> {
        let (at, version) = (change.at, change.after.or(change.before));
        let Some(version) = version.filter(|_| self.is_replicated) else { return Ok(()) };
        let is_new = change.after.is_some() && edited(change).is_none();
        if is_new && (version.item() == Item::Null || self.sender.is_some()) {
            self.remove_tombstone(at, version.item())?;
        }
        let Some(config) = self.txn.config(self.range, at.bucket)? else { return Ok(()) };
        let (time_ms, mut is_shared) = (self.change_time_ms(), self.sender.is_some());
        for link in &config.links {
            let item = if link.is_mirror() { Item::Null } else { version.item() };
            let effect = self.effect(link, change)?;
            if matches!(effect, Effect::None) {
                continue;
            }
            let mut queues = self.queues(at.bucket, link.destination.id)?;
            match effect {
                Effect::Queue(unsent) => {
                    queues.add(at, item, unsent, time_ms)?;
                    is_shared |= !link.is_mirror();
                }
                Effect::Withdraw | Effect::None => queues.remove(at, item)?,
            }
            queues.save();
        }
        let has_peers = !config.sources.is_empty() || !config.links.iter().all(Link::is_mirror);
        if change.after.is_none() && has_peers && !bug!("delete-without-tombstone") {
            let removed = version.object().filter(|_| self.replicates_all_attributes());
            let bypass = removed.and_then(|row| last_bypass(&row.attributes, time_ms));
            self.put_tombstone(at, tombstone_of(version, self.is_expiration()), bypass, is_shared)?;
        }
        Ok(())
    }

    fn is_expiration(&self) -> bool {
        self.is_remote_expiration || matches!(self.source, Some(Source::Lifecycle(_)))
    }

    fn effect(&self, link: &Link, change: &Change<'_>) -> Result<Effect, CatalogError> {
        if self.sender.is_some() && self.sender == link.destination.remote {
            return Ok(Effect::None);
        }
        let effect = match edited(change) {
            Some(rows) => of_edit(link, change, rows),
            None if link.is_mirror() => {
                let uncovers_marker =
                    change.after.is_none() && self.txn.version(change.at, None)?.is_some();
                on_mirror(link, change, uncovers_marker)
            }
            None => on_peer(link, change),
        };
        // As in S3, each bucket has its own lifecycle, so a rule here never removes data there.
        // A scan cannot tell who added a marker, so a peer gets all that destroy nothing.
        let is_marker =
            matches!(change.after, Some(Version::Marker(it)) if it.version != VersionName::Null);
        // The other site applies no rules itself.
        let is_shared = (is_marker && !link.is_mirror()) || link.destination.is_site();
        let is_local = self.is_expiration() && !is_shared;
        Ok(match effect {
            Effect::Queue(_)
                if is_local
                    && (link.is_mirror() || change.after.is_none())
                    && edited(change).is_none() =>
            {
                Effect::Withdraw
            }
            Effect::Queue(_) if is_local => Effect::None,
            other => other,
        })
    }
}

/// The row before and after a change of its attributes.
fn edited<'c>(change: &Change<'c>) -> Option<[&'c ObjectRow; 2]> {
    let is_edit = matches!(change.cause, Cause::Edit(edit) if edit != Edit::Redescribe);
    is_edit.then(|| Some([change.before?.object()?, change.after?.object()?]))?
}

fn of_edit(link: &Link, change: &Change<'_>, [before, after]: [&ObjectRow; 2]) -> Effect {
    let differs =
        |kind: &AttributeKind| before.attributes.get(*kind) != after.attributes.get(*kind);
    let is_relevant = if link.is_mirror() {
        differs(&AttributeKind::Tags) && matches!(change.after, Some(Version::Current(_)))
    } else {
        MUTABLE_ATTRIBUTES.iter().chain(&[AttributeKind::Stamps]).any(differs)
            || (link.destination.is_site() && differs(&AttributeKind::AclStamp))
    };
    let selects = |row: &ObjectRow| link.sends_object(&change.at.key, &row.attributes);
    match (is_relevant, selects(before), selects(after)) {
        (true, true, _) => Effect::Queue(Unsent::Attributes),
        (true, false, true) => Effect::Queue(Unsent::Content),
        _ => Effect::None,
    }
}

fn on_peer(link: &Link, change: &Change<'_>) -> Effect {
    let key = &change.at.key;
    match (change.after, change.before) {
        (Some(Version::Current(row) | Version::Noncurrent(row)), _) => {
            Effect::queue_if(link.sends_object(key, &row.attributes), Unsent::Content)
        }
        (Some(Version::Marker(row)), _) => {
            Effect::queue_if(link.sends_marker(key, row.version), Unsent::Content)
        }
        (None, Some(Version::Marker(row))) => {
            let unsent =
                if row.version == VersionName::Null { Unsent::Delete } else { Unsent::Marker };
            Effect::queue_if(link.sends_marker(key, row.version), unsent)
        }
        (None, _) => Effect::queue_if(link.sends_deletes(key), Unsent::Delete),
    }
}

/// A mirror follows the current object. An entry for a key without one deletes the key there.
fn on_mirror(link: &Link, change: &Change<'_>, uncovers_marker: bool) -> Effect {
    let key = &change.at.key;
    let selects = |row: &ObjectRow| link.sends_object(key, &row.attributes);
    let was_current = matches!(change.before, Some(Version::Current(_)));
    match (change.after, change.moved) {
        (Some(Version::Current(row)), _) | (None, Some(Move::Promoted(row))) => {
            Effect::queue_if(selects(row), Unsent::Content)
        }
        (Some(_), moved) if was_current || moved.is_some() => {
            Effect::queue_if(link.sends_markers(key), Unsent::Marker)
        }
        (None, _) if was_current && uncovers_marker && link.sends_markers(key) => {
            Effect::Queue(Unsent::Marker)
        }
        (None, _) if was_current => Effect::queue_if(link.sends_deletes(key), Unsent::Delete),
        _ => Effect::None,
    }
}

fn tombstone_of(version: Version<'_>, is_expiration: bool) -> Tombstone {
    let hold = |row: &ObjectRow| row.attributes.stamps().get(AttributeKind::LegalHold);
    let hold_position = version.object().map_or(Generation(0), hold);
    Tombstone { position: version.generation(), name: version.name(), hold_position, is_expiration }
}
