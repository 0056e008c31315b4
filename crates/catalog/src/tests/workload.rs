//! A seeded log that changes the versions of a few keys in every way that apply offers.
//!
//! `old_objects` pins its results, so a new operation may only be generated for the apply versions that have it.

use super::attributes::{retag, self_copy, tagged};
use super::deleted::delete_by;
use super::support::*;
use crate::key::{self, family};
use crate::row::{EXTENTS_PER_ROW, ObjectContent, VersionRow};
use crate::{AppliedEntry, Range};
use ashlar_types::lifecycle::{Action, LifecycleBatch, SCANNED_ATTRIBUTES, Scanned};
use ashlar_types::*;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(super) const SEEDS: u64 = 20;
pub(super) const ENTRIES: u64 = 300;

pub(super) struct Workload {
    pub(super) rows: Rows,
    range: Range,
    seed: u64,
    counter: u64,
    index: u64,
    epoch: Epoch,
}

impl Workload {
    pub(super) fn new(apply_version: u32, seed: u64) -> Self {
        let Replicas { range, rows, .. } = Replicas::applying_by(apply_version);
        Self { rows, range, seed, counter: 0, index: 1, epoch: EPOCH }
    }

    /// The operations of the next entry. All are chosen from the state before it, so some conflict.
    pub(super) fn next_ops(&mut self) -> Vec<RangeOp> {
        let mut ops = if self.index >= ENTRIES / 3 && self.index.is_multiple_of(20) {
            let versioning = self.pick(&[Versioning::On, Versioning::Suspended]).unwrap();
            vec![self.set_versioning(versioning)]
        } else {
            (0..=self.below(3)).flat_map(|_| self.request()).collect()
        };
        ops.retain(|op| op.apply_version() <= self.range.apply_version());
        ops
    }

    pub(super) fn set_versioning(&self, versioning: Versioning) -> RangeOp {
        RangeOp::SetBucket(BucketRow { versioning, ..bucket_row(self.epoch.next()) })
    }

    pub(super) fn apply(&mut self, ops: Vec<RangeOp>) -> AppliedEntry {
        let commands = ops.into_iter().map(|op| self.command(op)).collect();
        self.index += 1;
        let batch = Batch { epoch: descriptor().epoch, proposed_ms: self.index * 60_000, commands };
        let applied = self.range.apply(&self.rows, self.index, false, &batch).unwrap();
        self.rows.write(&applied.writes);
        applied
    }

    /// The versions of a key, newest first.
    pub(super) fn versions(&self, key: &str) -> Vec<VersionRow> {
        let under = |family| {
            let prefix = key::of_key(family, &at(key));
            self.rows.0.range(prefix.clone()..).take_while(move |(row, _)| row.starts_with(&prefix))
        };
        let current =
            under(family::CURRENT).map(|(_, row)| VersionRow::Object(decode(row).unwrap()));
        let older = under(family::VERSION).filter(|(row, _)| !key::is_null_pointer(row));
        current.chain(older.map(|(_, row)| VersionRow::read(row).unwrap())).collect()
    }

    fn command(&mut self, mut op: RangeOp) -> Command {
        if let RangeOp::SetBucket(row) = &op {
            self.epoch = row.epoch;
        }
        op.set_bucket_epoch(self.epoch);
        let (seq, base_index) = (self.unique(), self.index);
        Command {
            caller: Some(Caller { session: SESSION, seq, answered_below: seq, base_index }),
            op,
        }
    }

    fn request(&mut self) -> Vec<RangeOp> {
        let key = self.pick(&["a", "a\0", "b"]).unwrap();
        match self.below(20) {
            0..3 => vec![self.put(key)],
            3 => self.upload(key),
            4..6 => vec![RangeOp::Delete(delete_by(self.mark(), key, self.condition()))],
            _ => self.on_version(key).into_iter().collect(),
        }
    }

    fn put(&mut self, key: &str) -> RangeOp {
        // Without versioning, an overwrite may reuse the content id, and so the content's row keys.
        let reused = self.epoch == EPOCH && self.below(2) == 0;
        let object = ObjectId(if reused { 0 } else { self.unique().into() });
        let (mark, condition) = (self.mark(), self.condition());
        let op = Put { object, condition, token: token(mark), ..put(key, mark, self.content()) };
        RangeOp::put(op, if self.below(4) == 0 { tagged("put") } else { Attributes::default() })
    }

    fn upload(&mut self, key: &str) -> Vec<RangeOp> {
        let [upload, used, unused, object] = [(); 4].map(|()| u128::from(self.unique()));
        let content = self.content();
        let size = crate::content::length(&content).unwrap();
        let done = complete(key, upload, object, &[(1, size, used)]);
        vec![
            create_upload(key, upload),
            put_part(key, upload, 1, used, content),
            put_part(key, upload, 2, unused, self.content()),
            RangeOp::CompleteUpload(Box::new(CompleteUpload {
                condition: self.condition(),
                ..done
            })),
        ]
    }

    fn on_version(&mut self, key: &str) -> Option<RangeOp> {
        let versions = self.versions(key);
        let (newest, row) = (versions.first()?, self.pick(&versions)?);
        Some(match self.below(14) {
            0..3 => delete_version(key, row.name()),
            3 => self_copy(key, row.generation(), self.pick(&[None, Some(tagged("copy"))])?),
            4 => {
                let value = self.pick(&[None, Some("one"), Some("two")])?;
                RangeOp::ChangeAttribute(retag(key, Some(row.name()), value))
            }
            5 => lifecycle(key, Action::Expire(scanned(&row))),
            6 => {
                let newer = (newest.name(), scanned(newest).modified_ms);
                let keep = self.pick(&[0, 1])?;
                lifecycle(key, Action::ExpireNoncurrent { target: scanned(&row), newer, keep })
            }
            7 => lifecycle(key, Action::RemoveMarker(scanned(&row))),
            8 => lifecycle(key, Action::Transition(scanned(&row), "GLACIER".into())),
            _ => self.on_extent(key, &row)?,
        })
    }

    fn on_extent(&mut self, key: &str, row: &VersionRow) -> Option<RangeOp> {
        let VersionRow::Object(row) = row else { return None };
        let ObjectContent::Plain(content) = &row.content else { return None };
        let extent = self.pick(&content.extents)?;
        let (at, generation, object) = (at(key), row.generation, row.object);
        let owner = match self.epoch {
            EPOCH => ExtentOwner::Object { at, object },
            _ => ExtentOwner::Version { at, generation, object },
        };
        Some(match self.below(3) {
            0 => RangeOp::Repaired { slots: extent.missing, extent },
            1 => {
                let slots = [Slot(1)].into_iter().collect();
                RangeOp::MarkLost(Box::new(MarkLost { owner, extent, slots }))
            }
            _ => {
                let mut copy = recoded(&extent, self.unique(), &[0]);
                if self.has_compression() {
                    copy.cell_bytes = CELL_BYTES_MAX;
                    copy = self.sometimes_compressed(copy);
                }
                recode(owner, extent, copy)
            }
        })
    }

    fn content(&mut self) -> Content {
        let count = if self.below(30) == 0 { EXTENTS_PER_ROW as u64 + 2 } else { self.below(3) };
        let mut content = inline(self.pick(&["", "tail"]).unwrap());
        for _ in 0..count {
            let missing = self.pick(&[None, Some(2)]).unwrap();
            let plain = extent(self.unique(), 5, missing.as_slice());
            content.extents.push(self.sometimes_compressed(plain));
        }
        content
    }

    fn has_compression(&self) -> bool {
        self.range.apply_version() >= STORAGE_POLICY_VERSIONS.ranges
    }

    fn sometimes_compressed(&self, extent: Extent) -> Extent {
        if self.has_compression() && extent.id.counter.is_multiple_of(3) {
            compressed(extent, 2)
        } else {
            extent
        }
    }

    fn condition(&mut self) -> WriteCondition {
        match self.below(8) {
            0 => WriteCondition::Absent,
            1 => WriteCondition::Present,
            _ => WriteCondition::Always,
        }
    }

    /// There are few marks, so some requests are recognised as retries.
    fn mark(&mut self) -> u8 {
        self.pick(&[1, 2, 3]).unwrap()
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        let index = self.below(choices.len().max(1) as u64);
        choices.get(usize::try_from(index).unwrap()).cloned()
    }

    /// XXH3 is part of the stored format, so no dependency update changes this sequence.
    fn below(&mut self, bound: u64) -> u64 {
        xxh3_64_with_seed(&self.unique().to_be_bytes(), self.seed) % bound
    }

    fn unique(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }
}

pub(super) fn delete_version(key: &str, version: VersionName) -> RangeOp {
    RangeOp::DeleteVersion(DeleteVersion { at: at(key), bucket_epoch: EPOCH, version })
}

fn lifecycle(key: &str, action: Action) -> RangeOp {
    let actions = vec![(key.into(), action)];
    RangeOp::Lifecycle(LifecycleBatch { bucket: BUCKET, now_ms: 9, actions })
}

fn scanned(row: &VersionRow) -> Scanned {
    let (modified_ms, etag, attributes) = match row {
        VersionRow::Object(row) => (row.modified_ms, Some(row.etag), row.attributes.clone()),
        VersionRow::Marker(row) => (row.modified_ms, None, Attributes::default()),
    };
    let attributes = attributes.select(SCANNED_ATTRIBUTES);
    Scanned { version: row.name(), modified_ms, etag, attributes }
}
