//! The stored formats of apply versions 13 and 15 (`docs/formats/catalog.md`).

use super::fixture::{Fixture, delete_key, tag};
use super::{
    command, configure, hidden_id, keeping, marked_restore, prune, recording, snapshot, write,
};
use crate::history::{Author, HiddenRow};
use crate::key::family;
use crate::row::{MarkerRow, ObjectRow, UsageRow, VersionRow, summary};
use crate::tests::attributes::{self_copy, tagged};
use crate::tests::feed::attributed;
use crate::tests::format::{hex, is_kept, unhex};
use crate::tests::version_bytes::object;
use ashlar_types::history::*;
use ashlar_types::*;

const STAMP: Stamp = Stamp::new(2, 3);

#[test]
fn stamped_objects_and_markers() {
    let fields = hex(&encode(&object(false))[1..]);
    let plain = ObjectRow { since: STAMP, ..object(true) };
    let content_since = Some(Stamp::new(1, 2));
    let (revision, attributes) = (6, tagged("v"));
    let full = ObjectRow { revision, attributes, content_since, has_id: false, ..plain.clone() };
    for (row, bytes) in [
        (plain, format!("04{fields}01020300")),
        (full, format!("05{fields}0006010001016b01760203010102")),
    ] {
        is_kept(&row, &bytes);
        assert_eq!(summary(&unhex(&bytes)).unwrap().size, 9);
    }
    let marker = MarkerRow {
        generation: Generation(4),
        modified_ms: 10,
        version: VersionName::Null,
        token: None,
        foreign_id: None,
        since: STAMP,
        author: None,
    };
    is_kept(&marker, "04040a0000000203");
    let bytes = unhex("01050607000204040a0000000203");
    let hidden = HiddenRow::read(&bytes).unwrap();
    assert_eq!(hidden.encode(), bytes);
    assert_eq!((hidden.removal.cluster_ms, hidden.row), (7, VersionRow::Marker(marker)));
    is_kept(&UsageRow::from([5, 4, 3, 2, 1, 0]), "030504030201");
    is_kept(&UsageRow::from([5, 4, 3, 2, 1, 6]), "04050403020106");
}

#[test]
fn bucket_row_and_hidden_rows() {
    let mut range = recording(Mode::All);
    write(&mut range, "k", 4);
    write(&mut range, "k", 5);
    prune(&mut range, Some(&keeping(&[], 0, 4)), None);
    snapshot(&mut range, 3);
    range.send(attributed(6, self_copy("k", Generation(2), None)));
    write(&mut range, "k", 7);
    let rows = [family::BUCKET, family::HIDDEN].into_iter().flat_map(|it| range.rows.of(it));
    let rows = Vec::from_iter(rows.map(|(key, value)| format!("{} {}", hex(key), hex(value))));
    let (key, id, etag) = ("6800000000000000076b0000", format!("{:032x}", 5), "05".repeat(16));
    let extent = "640501040280800405000005";
    let owner = format!("01040503{etag}000005040000000001{extent}0000000306010005");
    let description = format!("01040505{etag}000005020000000000000000000500");
    let expected = [
        "6200000000000000010000000000000007 06070100000000000001010203020405".to_owned(),
        format!("{key}fffffffffffffffb{id} 010307e80700{owner}"),
        format!("{key}fffffffffffffffd{id} 010306e80701{description}"),
    ];
    assert_eq!(rows, expected);
}

#[test]
fn commands_and_refusals() {
    let mut retention = keeping(&[3], 4, 5);
    (retention.from_ms, retention.from_cluster_ms) = (1, 2);
    for (op, bytes) in [
        (configure(5, Mode::Snapshots), "00070100000501"),
        (command(HistoryOp::Freeze(5)), "0105"),
        (command(HistoryOp::Release(5)), "0205"),
        (command(HistoryOp::Interrupt(5)), "0305"),
        (
            command(HistoryOp::Prune(Some(retention), vec![hidden_id("k", 6, 7)])),
            "040101020103040501016b0607",
        ),
    ] {
        assert_eq!(op.apply_version(), 13);
        is_kept(&Command { caller: None, op }, &format!("01002c07{bytes}"));
    }
    for (refusal, bytes) in [
        (Refusal::Frozen(5), "2705"),
        (Refusal::HasHistory, "28"),
        (Refusal::History(HistoryRefusal::Interrupted), "2903"),
    ] {
        let reply = CommandReply { index: 9, outcome: Outcome::Refused(refusal) };
        is_kept(&reply, &format!("010901{bytes}"));
    }
}

#[test]
fn setting() {
    let mut history = History::default();
    history.begin_snapshot("s", Origin::Restore { expires_ms: 9 }, 8).unwrap();
    (history.revision, history.installed, history.removals) = (2, 1, 5);
    (history.keep_ms, history.since_ms) = (3, Some(4));
    (history.snapshots[0].number, history.snapshots[0].is_complete) = (7, true);
    history.schedule = Some(Schedule::new(10, 11));
    let mut progress = RestoreProgress::default();
    (progress.state, progress.next_key) = (RestoreState::Running, b"n".to_vec());
    (progress.total_keys, progress.total_bytes) = (1, 2);
    (progress.written, progress.written_bytes, progress.deleted) = (3, 4, 5);
    (progress.conflicts, progress.failed) = (6, 7);
    (progress.problems, progress.error) = (vec![("k".into(), "r".into())], Some("e".into()));
    let name = BucketName::parse("abc").unwrap();
    let mut restore = Restore::new(12, Point::Time(13), Selection::Key("k".into()));
    restore.destination = Some(Destination::new(name, BucketId(14), "p".into()));
    (restore.source_name, restore.undo) = ("t".into(), Some(history.snapshots[0].clone()));
    (restore.principal, restore.started_ms, restore.progress) = ("a".into(), 15, progress);
    history.restore = Some(Box::new(restore));
    let (snapshot, progress) = ("01730708020901", "01016e0102030405060701016b0172010165");
    let restore = format!("0c010d017401016b01036162630e017001{snapshot}01610f00{progress}");
    let bytes = format!("01110201030104080501{snapshot}010a0b01{restore}");
    is_kept(&BucketSetting::History(Box::new(history)), &bytes);
}

#[test]
fn objects_and_markers_with_authors() {
    let fields = hex(&encode(&object(false))[1..]);
    is_kept(
        &ObjectRow { is_shared: true, ..object(false) },
        &format!("06{fields}0000000000000001"),
    );
    for (action, bytes) in [
        (Action::Written, "00"),
        (Action::Marked, "01"),
        (Action::Removed, "02"),
        (Action::Edited(AttributeKind::Acl), "0301"),
        (Action::Restored, "04"),
    ] {
        let author = Some(Box::new(Author { principal: "a".into(), action }));
        let row = ObjectRow { since: STAMP, author: author.clone(), ..object(true) };
        is_kept(&row, &format!("06{fields}010000020300010161{bytes}00"));
        assert_eq!(summary(&encode(&row)).unwrap().size, 9);
        let marker = MarkerRow { author, ..decode(&unhex("04040a0000000203")).unwrap() };
        is_kept(&marker, &format!("05040a0000000203010161{bytes}"));
    }
}

#[test]
fn shared_content_roles_and_blocks() {
    let mut bucket = Fixture::new(Versioning::Off);
    bucket.put(5);
    bucket.send(6, tag("v"));
    bucket.send(7, delete_key());
    let (key, etag, ann) = ("00000000000000076b0000", "05".repeat(16), "03616e6e");
    let (version, shared) = ("fffffffffffffffe", format!("01060505{etag}0000050100000000000000"));
    let [deleted, replaced] =
        [4_u128, 2].map(|generation| format!("{version}{:032x}", !generation));
    let content = format!("01010505{etag}0000050000000000016405010402808004050000050000");
    let expected = [
        format!("65{key}68{} 0118{deleted}030000010007", "ff".repeat(25)),
        format!(
            "68{key}{deleted} 020007e8070002{ann}{shared}0001010001016b017600060001{ann}030001"
        ),
        format!("68{key}{replaced} 020006e8070001{shared}00000000050001{ann}0001"),
        format!("68{key}ffffffffffffffff{:032x} 0200000000030002{content}", 5),
    ];
    assert_eq!(history_rows(&bucket), expected);

    let mut bucket = Fixture::new(Versioning::On);
    bucket.put(5);
    bucket.send(6, delete_key());
    let block = format!("65{key}76{} 0108fffffffffffffffd02000500", "ff".repeat(25));
    assert_eq!(history_rows(&bucket), [block]);
}

fn history_rows(bucket: &Fixture) -> Vec<String> {
    let rows = [family::BLOCK, family::HIDDEN].into_iter().flat_map(|it| bucket.range.rows.of(it));
    rows.map(|(key, value)| format!("{} {}", hex(key), hex(value))).collect()
}

#[test]
fn restores_pins_and_lifecycle_actions() {
    let batch = lifecycle::LifecycleBatch { bucket: BucketId(7), now_ms: 4, actions: Vec::new() };
    let restore = format!("2d07016b010009000106010504{}000400", "04".repeat(16));
    for (op, bytes) in [
        (marked_restore(6, [None, Some(4)]), &restore[..]),
        (command(HistoryOp::Pin { time_ms: 3, removals: 4 }), "2c07050304"),
        (command(HistoryOp::Lifecycle(3, batch)), "2c070603070400"),
    ] {
        assert_eq!(op.apply_version(), 15);
        is_kept(&Command { caller: None, op }, &format!("0100{bytes}"));
    }
    is_kept(&CommandReply { index: 9, outcome: super::ERASED }, "0109012905");
    let mut history = History::default();
    history.since_ms = Some(1);
    history.begin_snapshot("s", Origin::Pinned { time_ms: 2 }, 8).unwrap();
    assert_eq!(postcard::to_vec(&history.snapshots[0].point()).unwrap(), [2, 8, 2]);
    is_kept(&BucketSetting::History(Box::new(history)), "01110000000101080101017308080302000000");
}
