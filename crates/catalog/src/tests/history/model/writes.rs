//! The changes that clients, lifecycle rules and restores make.

use super::*;
use crate::tests::attributes::{retag, tags};
use crate::tests::history::{CONFLICT, differences};
use crate::tests::workload::delete_version;
use ashlar_types::lifecycle::{Action, LifecycleBatch, SCANNED_ATTRIBUTES, Scanned};

impl Model {
    /// Follows a write or a delete without a version id.
    fn add(&mut self, key: &'static str, name: VersionName, object: Option<Object>) {
        let versions = self.present.entry(key).or_default();
        versions.retain(|version| version.name != name);
        if object.is_some() || self.row.versioning != Versioning::Off {
            versions.insert(0, Version::new(name, self.range.now_ms, object));
            self.stamp((self.range.now_ms, 0), Times::default());
        }
    }

    /// A range that records nothing leaves the times as they were `before`.
    fn stamp(&mut self, id: (u64, u64), before: Times) {
        let now = Times { state_ms: self.range.now_ms, content_ms: self.range.now_ms };
        self.times.insert(id, if self.installed == Mode::Off { before } else { now });
    }

    fn version_mut(&mut self, key: &str, name: VersionName) -> &mut Version {
        self.present.get_mut(key).unwrap().iter_mut().find(|it| it.name == name).unwrap()
    }

    fn write(&mut self, key: &'static str, op: RangeOp, object: Object) {
        let version = self.send(op).into_write().unwrap().version;
        self.add(key, version.unwrap_or(VersionName::Null), Some(object));
    }

    pub(super) fn put(&mut self, key: &'static str) {
        let (id, extent) = (self.fresh(), self.new_extent());
        let object = Object { id, size: EXTENT_BYTES + TAIL_BYTES, checksums: vec![extent.crc64] };
        let content = Content { extents: vec![extent], tail: id.to_le_bytes().to_vec().into() };
        let op = Put {
            object: ObjectId(id.into()),
            modified_ms: self.range.now_ms,
            etag: etag_of(id),
            ..put(key, 0, content)
        };
        self.write(key, RangeOp::Put(Box::new(op)), object);
    }

    pub(super) fn multipart(&mut self, key: &'static str) {
        let (id, mut checksums) = (self.fresh(), Vec::new());
        self.send(create_upload(key, id.into()));
        let parts = [1, 2].map(|number| {
            let (part, extent) = (self.fresh().into(), self.new_extent());
            checksums.push(extent.crc64);
            let content = Content { extents: vec![extent], ..Content::default() };
            self.send(put_part(key, id.into(), number, part, content));
            (number, EXTENT_BYTES, part)
        });
        let op = CompleteUpload {
            modified_ms: self.range.now_ms,
            etag: etag_of(id),
            ..complete(key, id.into(), id.into(), &parts)
        };
        let object = Object { id, size: 2 * EXTENT_BYTES, checksums };
        self.write(key, RangeOp::CompleteUpload(Box::new(op)), object);
    }

    pub(super) fn self_copy(&mut self, key: &'static str) {
        let Some(old) = current(&self.present, key).cloned() else { return };
        let record = self.read(key, None, None).into_object().unwrap().record;
        let metadata = vec![("time".into(), self.range.now_ms.to_string())];
        let op = Redescribe {
            at: at(key),
            bucket_epoch: EPOCH,
            condition: WriteCondition::Always,
            generation: record.generation,
            modified_ms: self.range.now_ms,
            description: Description { headers: Vec::new(), metadata },
            checksums: Vec::new(),
            token: None,
        };
        let new = Version {
            modified_ms: op.modified_ms,
            description: op.description.clone(),
            ..old.clone()
        };
        self.send(RangeOp::Redescribe(Box::new(op)));
        let before = self.times[&old.id()];
        self.stamp(new.id(), before);
        if !self.shares_content() {
            self.times.get_mut(&new.id()).unwrap().content_ms = before.content_ms;
            self.times.insert(old.id(), Times { content_ms: before.state_ms, ..before });
            self.descriptions.insert(old.id());
        }
        *self.version_mut(key, old.name) = new;
        self.covered.insert("self-copy");
    }

    pub(super) fn edit(&mut self, key: &'static str) {
        let mut objects = self.present.entry(key).or_default().clone();
        objects.retain(|version| version.object.is_some());
        let Some(old) = self.pick(&objects) else { return };
        let text = self.below(3).to_string();
        let attributes = [
            Attribute::Tags(tags(&text)),
            Attribute::Acl(access::Acl::private(&text)),
            Attribute::StorageClass("GLACIER".into()),
        ];
        let change = match self.pick(&attributes).unwrap() {
            same if old.attributes.get(same.kind()) == Some(&same) => {
                AttributeChange::Delete(same.kind())
            }
            other => AttributeChange::Put(other),
        };
        let is_current = current(&self.present, key) == Some(&old);
        self.covered.insert(if is_current { "edit" } else { "noncurrent edit" });
        let mut new = Version { revision: old.revision + 1, ..old.clone() };
        new.attributes.change(change.clone());
        let op = ChangeAttribute { change, ..*retag(key, Some(old.name), None) };
        self.send(RangeOp::ChangeAttribute(Box::new(op)));
        self.stamp(new.id(), self.times[&old.id()]);
        *self.version_mut(key, old.name) = new;
    }

    /// An earlier undo point stands for a restore that clients have overtaken.
    pub(super) fn restore(&mut self) {
        let snapshots = Vec::from_iter(self.history.snapshots.iter().map(Snapshot::point));
        let sources = self.pick(&[snapshots, self.points()]).unwrap();
        let Some(source) = self.pick(&sources) else { return };
        let (number, earlier) = (self.range.now_ms, self.pick(&self.points()).unwrap());
        self.take_snapshot(Origin::Manual);
        let points = [if self.below(3) == 0 { earlier } else { Point::Snapshot(number) }, source];
        let sides = points.map(|point| Side::Past(self.past(point)));
        for difference in differences(&self.range, sides, &Selection::Prefix(String::new())) {
            self.tick();
            let key = KEYS.into_iter().find(|key| key.as_bytes() == difference.key).unwrap();
            let op = RestoreKey::new(&self.row, points, &difference);
            for _repeated in 0..2 {
                self.restore_key(key, &op);
            }
            self.audit_page();
        }
        self.history.remove_snapshots(|snapshot| snapshot.number == number);
    }

    fn restore_key(&mut self, key: &'static str, op: &RestoreKey) {
        let states = [&self.present, self.state_at(op.undo), self.state_at(op.source)];
        let [now, old, new] = states.map(|state| current(state, key).cloned());
        let before = self.range.usage();
        let outcome = self.try_send(RangeOp::RestoreKey(Box::new(op.clone())));
        let (after, seed) = (self.range.usage(), self.seed);
        if now.as_ref().map(Version::state) == new.as_ref().map(Version::state) {
            assert_eq!((outcome, after), (DONE, before), "seed {seed}");
        } else if now != old {
            assert_eq!((outcome, after), (CONFLICT, before), "seed {seed}");
            self.covered.insert("conflict");
        } else {
            assert_eq!((outcome, after.1), (DONE, before.1), "seed {seed}");
            self.add_restored(key, new);
        }
    }

    fn add_restored(&mut self, key: &'static str, source: Option<Version>) {
        let name = self.newest_name(key);
        assert_eq!(name != VersionName::Null, self.row.versioning == Versioning::On);
        self.add(key, name, source.as_ref().and_then(|it| it.object.clone()));
        let Some(source) = source else {
            self.covered.insert("restored absence");
            return;
        };
        let has_parts = source.object.as_ref().is_some_and(|it| it.checksums.len() > 1);
        self.covered.extend(has_parts.then_some("restored parts"));
        self.covered.extend(self.descriptions.get(&source.id()).map(|_| "restored description"));
        self.covered.insert(match self.row.versioning {
            Versioning::Off => "restore Off",
            Versioning::On => "restore On",
            Versioning::Suspended => "restore Suspended",
        });
        let restored = self.version_mut(key, name);
        (restored.description, restored.attributes) = (source.description, source.attributes);
    }

    fn newest_name(&self, key: &str) -> VersionName {
        match self.read(key, None, None) {
            RangeAnswer::Refused(QueryRefusal::DeleteMarker { version, .. }) => version,
            other => other.into_object().and_then(|it| it.version).unwrap_or(VersionName::Null),
        }
    }

    pub(super) fn delete(&mut self, key: &'static str) {
        let RangeOp::Delete(op) = delete(key, WriteCondition::Always) else { panic!("no delete") };
        match self.send(RangeOp::Delete(Delete { deleted_ms: self.range.now_ms, ..op })) {
            Applied::Marked { version } => self.add(key, version, None),
            _ => self.add(key, VersionName::Null, None),
        }
    }

    pub(super) fn delete_version(&mut self, key: &'static str) {
        let versions = self.present.entry(key).or_default().clone();
        let Some(version) = self.pick(&versions) else { return };
        self.send(delete_version(key, version.name));
        self.present.entry(key).or_default().retain(|other| *other != version);
    }

    pub(super) fn expire(&mut self, key: &'static str) {
        let Some(old) = current(&self.present, key).cloned() else { return };
        let scanned = Scanned {
            version: old.name,
            modified_ms: old.modified_ms,
            etag: old.object.map(|object| etag_of(object.id)),
            attributes: old.attributes.select(SCANNED_ATTRIBUTES),
        };
        let (now_ms, actions) = (self.range.now_ms, vec![(key.into(), Action::Expire(scanned))]);
        self.range.duty(RangeOp::Lifecycle(LifecycleBatch { bucket: BUCKET, now_ms, actions }));
        self.add(key, self.newest_name(key), None);
        self.covered.insert("expiry");
    }

    pub(super) fn change_versioning(&mut self) {
        self.row.versioning = self.pick(&[Versioning::On, Versioning::Suspended]).unwrap();
        self.row.epoch = self.row.epoch.next();
        assert_eq!(self.range.duty(RangeOp::SetBucket(self.row.clone())), DONE);
    }
}

fn etag_of(id: u64) -> Etag {
    Etag { md5: u128::from(id).to_le_bytes(), parts: 0 }
}
