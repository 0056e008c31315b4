//! What the ranges store: repairs, splits, audits, and that exactly the unneeded content is freed (D2, D7).

use super::*;
use crate::history::{CONTENT_GENERATION, HiddenRow};
use crate::key::family;
use crate::tests::history::{erase, prune, state};
use crate::tests::merge::split;
use crate::tests::workload::delete_version;

impl Model {
    /// The extents of all versions, with their owners.
    fn referenced(&self) -> Vec<(ExtentOwner, Extent)> {
        let ranges = self.range.ranges();
        let entries = ranges.iter().flat_map(|of| self.range.inventory_of(of.id, None, 1000).0);
        let contents = entries.flat_map(|entry| match entry {
            InventoryEntry::Plain { content, .. } => vec![content],
            InventoryEntry::Composite { parts, .. } => parts,
            other => panic!("{other:?}"),
        });
        contents.map(|mut content| (content.owner, content.extents.remove(0))).collect()
    }

    /// Repairs one extent, and re-encodes another or reports the loss of its shard. Hidden ones are preferred.
    pub(super) fn maintain_extent(&mut self) {
        let missing = self.range.missing_entries();
        if let Some(MissingExtent { extent, owner }) = self.pick(&missing) {
            let (id, slots) = (self.range.range_at(owner.at()).id, extent.missing);
            assert_eq!(entry(&mut self.range, id, RangeOp::Repaired { extent, slots }), DONE);
        }
        let (live, mut all) = (checksums_of(objects_of([&self.present])), self.referenced());
        if all.iter().any(|(_, extent)| !live.contains(&extent.crc64)) && self.below(3) > 0 {
            all.retain(|(_, extent)| !live.contains(&extent.crc64));
            self.covered.insert("hidden repair");
        }
        let Some((owner, extent)) = self.pick(&all) else { return };
        if matches!(owner, ExtentOwner::Version { generation: CONTENT_GENERATION, .. }) {
            self.covered.insert("shared repair");
        }
        if extent.missing.is_empty() && self.below(2) == 0 {
            let op = MarkLost { owner, extent, slots: [Slot(0)].into_iter().collect() };
            assert_eq!(self.range.duty(RangeOp::MarkLost(Box::new(op))), DONE);
        } else {
            let copy = recoded(&extent, self.new_extent().id.counter, &[2]);
            self.send(recode(owner, extent, copy));
        }
    }

    pub(super) fn split(&mut self) {
        let key = self.pick(&SPLIT_KEYS).unwrap();
        let (parent, child) = (self.range.range_at(&at(key)), RangeId(self.fresh()));
        if parent.interval.start != at(key) {
            split(&mut self.range, parent.id, child, key);
            self.audit = Audit::default();
            self.covered.insert("split");
        }
    }

    pub(super) fn purge(&mut self) {
        let (selection, age_ms) = (self.selection(), self.below(4 * WINDOW_MS));
        let after_ms = (self.below(4) > 0).then_some(self.range.now_ms - age_ms);
        erase(&mut self.range, &Erasure::Purge(selection.clone(), after_ms));
        let selected = self
            .states
            .values_mut()
            .flatten()
            .filter(|(key, _)| selection.contains(key.as_bytes()));
        for (key, versions) in selected {
            let is_erased = |it: &mut Version| {
                !self.present[key].contains(it) && Some(self.times[&it.id()].content_ms) > after_ms
            };
            for erased in versions.extract_if(.., is_erased) {
                self.spared.extend(self.descriptions.get(&erased.id()).and(erased.object));
                self.covered.insert("purge");
            }
        }
    }

    /// Afterwards the range must hold exactly the contents that are needed.
    pub(super) fn prune(&mut self) {
        let now_ms = self.range.now_ms;
        let from_ms = self.window_start_ms().unwrap_or(now_ms);
        let mut retention = self.history.retention(now_ms, now_ms);
        (retention.from_ms, retention.from_cluster_ms) = (from_ms, from_ms);
        match retention.pinned.clone() {
            pinned if pinned.is_empty() => prune(&mut self.range, Some(&retention), None),
            pinned => erase(&mut self.range, &Erasure::Unneeded(retention, pinned)),
        }
        self.free_remaining_parts();

        // A version that was removed at the start of the window is kept.
        let snapshots = self.history.snapshots.iter().map(Snapshot::point);
        let points = snapshots.chain((from_ms - 1..now_ms).map(Point::Time));
        self.check_stored(objects_of(points.map(|point| self.state_at(point))));
        self.covered.extend((self.range.count(family::BLOCK) > 0).then_some("blocks"));
    }

    fn check_stored(&self, mut needed: BTreeSet<Object>) {
        let referenced = Vec::from_iter(self.referenced().into_iter().map(|(_, extent)| extent));
        let checksums = BTreeSet::from_iter(referenced.iter().map(|extent| extent.crc64));
        needed
            .extend(self.spared.iter().filter(|it| checksums.contains(&it.checksums[0])).cloned());
        let bytes_of = |objects: &BTreeSet<Object>| objects.iter().map(|it| it.size).sum::<u64>();
        let live = self.present.values().flatten().count() as u64;
        let rows =
            self.range.rows.of(family::HIDDEN).map(|(_, it)| HiddenRow::read(it).unwrap().row);
        let hidden = rows.filter(|row| row.generation() != CONTENT_GENERATION).count() as u64;
        let hidden_bytes = bytes_of(&needed) - bytes_of(&objects_of([&self.present]));
        assert_eq!(self.range.usage(), (live + hidden, bytes_of(&needed)), "seed {}", self.seed);
        let starts = self.range.ranges().into_iter().map(|of| of.interval.start.key);
        let states = starts.filter_map(|key| state(&self.range, &key));
        let told = states.fold((0, 0), |sum, it| (sum.0 + it.versions, sum.1 + it.bytes));
        assert_eq!(told, (hidden, hidden_bytes));

        assert_eq!(checksums, checksums_of(needed));
        let mut all = self.range.garbage();
        all.extend(referenced.iter().map(|extent| extent.id.counter));
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter(self.extents.clone()), "each extent is in one place");
    }

    /// An entry frees only a few parts, and leaves the rest to later ones.
    fn free_remaining_parts(&mut self) {
        let is_due = |range: &crate::Range| range.next_expiry_ms() <= range.time_ms();
        while is_due(&self.range.range) || self.range.children.iter().any(is_due) {
            self.range.duty(RangeOp::ReportHash);
        }
    }

    pub(super) fn audit_page(&mut self) {
        use InventoryPosition::{Garbage, Objects, Part, Parts};
        let (ranges, after) = (self.range.ranges(), self.audit.after.take());
        let is_past_objects = matches!(after, Some(Objects | Part { .. } | Parts | Garbage(_)));
        let limit = if is_past_objects { 1000 } else { 1 };
        let (entries, next) = self.range.inventory_of(ranges[self.audit.range].id, after, limit);
        for extent in entries.iter().flat_map(extents_in) {
            self.audit.unseen.remove(&extent.id.counter);
        }
        self.audit.range += usize::from(next.is_none());
        self.audit.after = next;
        if self.audit.range == ranges.len() {
            assert_eq!(self.audit.unseen, BTreeSet::new(), "seed {}", self.seed);
            self.audit = Audit { unseen: self.extents.clone(), ..Audit::default() };
            self.covered.insert("audit");
        }
    }

    pub(super) fn check_nothing_is_left(mut self) {
        self.range.now_ms += 1;
        self.history.remove_snapshots(|_| true);
        self.history.set_keep(0, self.range.now_ms);
        self.install();
        self.prune();
        assert_eq!(self.range.usage().0, self.present.values().flatten().count() as u64);
        self.change_versioning();
        for (key, versions) in self.present.clone() {
            versions.iter().for_each(|version| drop(self.send(delete_version(key, version.name))));
        }
        self.free_remaining_parts();
        // The results of completed uploads expire later.
        let rows = self.range.rows_of_objects() - self.range.count(family::UPLOAD_STATE);
        assert_eq!((rows, self.range.usage(), self.range.missing()), (0, (0, 0), vec![]));
        assert_eq!(BTreeSet::from_iter(self.range.garbage()), self.extents);
    }
}

fn objects_of<'a>(states: impl IntoIterator<Item = &'a State>) -> BTreeSet<Object> {
    let versions = states.into_iter().flat_map(State::values).flatten();
    versions.filter_map(|version| version.object.clone()).collect()
}

fn checksums_of(objects: BTreeSet<Object>) -> BTreeSet<u64> {
    objects.into_iter().flat_map(|object| object.checksums).collect()
}
