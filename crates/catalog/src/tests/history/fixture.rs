//! A bucket with a window, for tests of the key `k`.

use super::{DONE, configure, restore_command};
use crate::tests::attributes::{retag, tags};
use crate::tests::feed::attributed;
use crate::tests::support::*;
use ashlar_types::history::*;
use ashlar_types::*;

/// The bucket's epoch.
pub(super) const LATEST: Epoch = Epoch(2);

pub(super) struct Fixture {
    pub(super) range: Replicas,
}

impl Fixture {
    pub(super) fn new(versioning: Versioning) -> Self {
        let mut fixture = Self::before_upgrade(versioning);
        fixture.upgrade();
        fixture
    }

    pub(super) fn before_upgrade(versioning: Versioning) -> Self {
        let mut range = Replicas::applying_by(UNDO_VERSIONS.ranges - 1);
        assert_eq!(range.duty(configure(1, Mode::All)), DONE);
        range.duty(RangeOp::SetBucket(BucketRow { versioning, ..bucket_row(LATEST) }));
        Self { range }
    }

    pub(super) fn upgrade(&mut self) {
        let version = UNDO_VERSIONS.ranges;
        assert_eq!(self.range.duty(RangeOp::RaiseApplyVersion { version }), DONE);
    }

    pub(super) fn try_send(&mut self, time_ms: u64, op: RangeOp) -> Outcome {
        self.range.send(request(time_ms, op).op)
    }

    pub(super) fn send(&mut self, time_ms: u64, op: RangeOp) -> Applied {
        match self.try_send(time_ms, op) {
            Outcome::Applied(applied) => applied,
            Outcome::Refused(refusal) => panic!("{refusal:?}"),
        }
    }

    /// Writes five bytes, whose time, content id and extent are all `mark`.
    pub(super) fn put(&mut self, mark: u8) -> VersionName {
        let counter = u64::from(mark);
        let applied = self.send(counter, put_op("k", mark, extents(counter..counter + 1, 5)));
        applied.into_write().unwrap().version.unwrap_or(VersionName::Null)
    }

    pub(super) fn restore(&mut self, time_ms: u64, source_ms: u64) {
        let op = restore_command(&self.range, [time_ms, source_ms].map(Point::Time));
        self.send(time_ms, RangeOp::RestoreKey(op));
    }

    pub(super) fn read(
        &self,
        version: Option<VersionName>,
        point: Option<Point>,
    ) -> Option<ObjectAnswer> {
        self.range.query(&get(version, point)).into_object()
    }

    pub(super) fn current(&self) -> ObjectAnswer {
        self.read(None, None).unwrap()
    }
}

pub(super) fn request(time_ms: u64, mut op: RangeOp) -> Command {
    op.set_bucket_epoch(LATEST);
    Command { caller: None, op: attributed(time_ms, op) }
}

pub(super) fn get(version: Option<VersionName>, point: Option<Point>) -> RangeQuery {
    let query = RangeQuery::Version { at: at("k"), bucket_epoch: LATEST, version, span: Span::All };
    query.at(BUCKET, point.map(|point| Past::new(point, u64::MAX)))
}

pub(super) fn set(version: Option<VersionName>, attribute: Attribute) -> RangeOp {
    let change = AttributeChange::Put(attribute);
    RangeOp::ChangeAttribute(Box::new(ChangeAttribute { change, ..*retag("k", version, None) }))
}

pub(super) fn tag(value: &str) -> RangeOp {
    set(None, Attribute::Tags(tags(value)))
}

pub(super) fn delete_key() -> RangeOp {
    delete("k", WriteCondition::Always)
}
