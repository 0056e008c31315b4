//! Replication between buckets that have a history.

use super::site::{START_MS, Site, message};
use super::{DONE, pair, set};
use crate::tests::attributes::tags;
use crate::tests::history::{changes, configure, prune, restore_command};
use crate::tests::support::*;
use crate::tests::workload::delete_version;
use ashlar_types::history::{Log, Mode, Past, Point, Selection};
use ashlar_types::replication::Lane;
use ashlar_types::*;

const START: Point = Point::Time(START_MS);

/// Two buckets that both had the returned version at [`START`].
fn recording_pair(versioning: Versioning) -> ([Site; 2], VersionName) {
    let [mut from, mut to] = pair(versioning).map(|mut site| {
        site.range.duty(RangeOp::RaiseApplyVersion { version: UNDO_VERSIONS.ranges });
        assert_eq!(site.range.duty(configure(1, Mode::All)), DONE);
        site
    });
    let version = from.put("k");
    from.drain_to(&mut to);
    (from.clock_ms, to.clock_ms) = (START_MS + 1, START_MS + 1);
    ([from, to], version)
}

fn assert_original(site: &Site, point: Option<Point>) {
    let query = RangeQuery::Object { at: at("k"), bucket_epoch: EPOCH.next(), span: Span::All };
    let query = query.at(BUCKET, point.map(|point| Past::new(point, 0)));
    let ObjectAnswer { pieces, attributes, .. } = site.range.query(&query).into_object().unwrap();
    assert_eq!(pieces, [Piece::Inline { offset: 0, bytes: "text".into() }]);
    assert_eq!((attributes.tags(), attributes.storage_class()), (None, STANDARD_CLASS));
}

#[test]
fn c17_merged_attributes_and_tombstones_leave_the_past_unchanged() {
    let ([mut from, mut to], version) = recording_pair(Versioning::On);
    from.send(set(version, Attribute::Tags(tags("v"))));
    from.send(set(version, Attribute::StorageClass("GLACIER".into())));
    let repeated = message(1, &from.queue(Lane::Waiting)[0]);
    from.drain_to(&mut to);
    assert_eq!(to.send(repeated), DONE);
    assert_eq!((to.versions(), to.range.usage()), (from.versions(), (3, 4)));
    from.send(delete_version("k", version));
    from.drain_to(&mut to);
    assert_original(&to, Some(START));
    let log = changes(&to.range, Log::new(BUCKET, Selection::Key("k".into())));
    assert_eq!(
        Vec::from_iter(log.iter().map(|it| it.principal.as_deref())),
        [Some("replication"); 4]
    );
    prune(&mut to.range, None, None);
    assert_eq!(to.range.usage(), (0, 0));
}

#[test]
fn c15_a_restored_replica_is_sent_back_as_a_new_version_with_its_content() {
    for versioning in [Versioning::Off, Versioning::On, Versioning::Suspended] {
        let ([mut from, mut to], version) = recording_pair(versioning);
        for op in [set(version, Attribute::Tags(tags("v"))), delete("k", WriteCondition::Always)] {
            from.send(op);
            from.drain_to(&mut to);
        }
        let op = restore_command(&to.range, [Point::Time(to.clock_ms), START]);
        assert_eq!(to.send(RangeOp::RestoreKey(op)), DONE);
        assert_eq!(to.drain_to(&mut from), 1);
        assert_eq!(from.versions(), to.versions());
        assert_eq!([from.range.usage().1, to.range.usage().1], [8, 4]);
        for mut site in [from, to] {
            prune(&mut site.range, None, None);
            assert_original(&site, None);
        }
    }
}
