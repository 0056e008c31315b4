//! A cursor over the references in a key interval. It is independent of the ranges that hold the keys.

use anyhow::ensure;
use ashlar_client::{Client, Failure, InventoryPage};
use ashlar_types::{
    Extent, Interval, InventoryEntry, InventoryPosition, KeyPoint, ObjectId, RangeDescriptor,
    RangeId, UploadId,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// Followed by `Parts`.
    Objects,
    Parts,
    /// The queues of the ranges that start in the interval.
    Garbage,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) keys: Interval,
    stage: Stage,
    /// This stage has visited all smaller keys. The next page comes from the range that holds this one.
    at: KeyPoint,
    after: InventoryPosition,
}

pub(super) struct Page {
    pub(super) entries: Vec<InventoryEntry>,
    pub(super) next: Option<Cursor>,
    /// Whether it is the last page of a garbage queue.
    pub(super) ends_range: bool,
}

impl Page {
    /// Whether the parts of its last object continue on the next page.
    pub(super) fn ends_inside_object(&self) -> bool {
        matches!(self.entries.last(), Some(InventoryEntry::Composite { last: false, .. }))
    }
}

impl Cursor {
    /// One cursor per range. Fails unless they cover every key.
    pub(super) fn partition(
        mut ranges: Vec<RangeDescriptor>,
        stage: Stage,
    ) -> anyhow::Result<BTreeMap<RangeId, Self>> {
        ranges.sort_by(|left, right| left.interval.start.cmp(&right.interval.start));
        let (mut cursors, mut next) = (BTreeMap::new(), Some(KeyPoint::least()));
        for RangeDescriptor { id, interval, .. } in ranges {
            let start = interval.start.clone();
            ensure!(next.as_ref() == Some(&start), "the range directory has a gap before {id}");
            next.clone_from(&interval.end);
            cursors.insert(id, Self::before(interval, stage, start));
        }
        ensure!(next.is_none(), "the range directory is incomplete");
        Ok(cursors)
    }

    /// A cursor at the first object of `keys`.
    pub(super) fn over(keys: Interval) -> Self {
        let start = keys.start.clone();
        Self::before(keys, Stage::Objects, start)
    }

    pub(super) fn is_at_objects(&self) -> bool {
        self.stage == Stage::Objects
    }

    fn before(keys: Interval, stage: Stage, at: KeyPoint) -> Self {
        // Parts are numbered from 1, so these positions precede everything under the key.
        let after = match stage {
            Stage::Objects => {
                InventoryPosition::ObjectPart { at: at.clone(), object: ObjectId(0), number: 0 }
            }
            Stage::Parts => {
                InventoryPosition::Part { at: at.clone(), upload: UploadId(0), number: 0 }
            }
            Stage::Garbage => InventoryPosition::Parts,
        };
        Self { keys, stage, at, after }
    }

    pub(super) async fn read(self, client: &Client, limit: u32) -> Result<Page, Failure> {
        let InventoryPage { range, mut entries, next } =
            client.inventory(&self.at, Some(self.after.clone()), limit).await?;
        let end = range.interval.end.clone();
        if self.stage == Stage::Garbage && range.interval.start != self.at {
            return Ok(Page { entries: Vec::new(), next: self.skip_to(end), ends_range: false });
        }
        // After a merge, the range extends into the keys of another cursor.
        entries.retain(|entry| key(entry).is_none_or(|key| self.keys.contains(key)));
        let Some(after) = next else {
            return Ok(Page { entries, next: self.skip_to(end), ends_range: true });
        };
        let next = match &after {
            InventoryPosition::Objects | InventoryPosition::Parts => self.skip_to(end),
            InventoryPosition::Garbage(_) => Some(Self { after, ..self }),
            InventoryPosition::Object(at)
            | InventoryPosition::ObjectPart { at, .. }
            | InventoryPosition::Version { at, .. }
            | InventoryPosition::VersionPart { at, .. }
            | InventoryPosition::Part { at, .. } => match self.keys.contains(at) {
                true => Some(Self { at: at.clone(), after, ..self }),
                false => self.skip_to(None),
            },
        };
        Ok(Page { entries, next, ends_range: false })
    }

    /// Continues at `at`, or with the next stage if that is beyond the interval.
    fn skip_to(self, at: Option<KeyPoint>) -> Option<Self> {
        let (stage, at) = match at.filter(|at| self.keys.contains(at)) {
            Some(at) => (self.stage, at),
            None if self.stage == Stage::Objects => (Stage::Parts, self.keys.start.clone()),
            None => return None,
        };
        Some(Self::before(self.keys, stage, at))
    }
}

fn key(entry: &InventoryEntry) -> Option<&KeyPoint> {
    match entry {
        InventoryEntry::Plain { content, .. } | InventoryEntry::Part { content, .. } => {
            Some(content.owner.at())
        }
        InventoryEntry::Composite { at, .. } => Some(at),
        InventoryEntry::Garbage(_) => None,
    }
}

/// All extents of an entry.
pub(super) fn extents(entry: &InventoryEntry) -> Vec<&Extent> {
    match entry {
        InventoryEntry::Plain { content, .. } | InventoryEntry::Part { content, .. } => {
            content.extents.iter().collect()
        }
        InventoryEntry::Composite { parts, .. } => {
            parts.iter().flat_map(|part| &part.extents).collect()
        }
        InventoryEntry::Garbage(extent) => vec![extent],
    }
}
