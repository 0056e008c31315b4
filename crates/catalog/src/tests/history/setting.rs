//! The rules of the history setting: its window, schedule and limits.

use crate::tests::root::{Roots, done};
use crate::tests::settings::create_bucket;
use ashlar_types::history::*;
use ashlar_types::*;

fn take(history: &mut History, origin: Origin, now_ms: u64) -> u64 {
    let number = history.begin_snapshot(&now_ms.to_string(), origin, now_ms).unwrap();
    history.snapshots.last_mut().unwrap().is_complete = true;
    number
}

fn scheduled(keep: usize) -> History {
    let mut history = History::default();
    history.schedule = Some(Schedule::new(100, keep));
    history
}

fn restore_from(history: &mut History, source: Point) {
    history.restore = Some(Box::new(Restore::new(1, source, Selection::Prefix(String::new()))));
}

#[test]
fn one_snapshot_is_due_in_each_interval() {
    assert!(!History::default().is_snapshot_due(150));
    let mut history = scheduled(2);
    take(&mut history, Origin::Manual, 140);
    assert!(history.is_snapshot_due(150));
    take(&mut history, Origin::Schedule, 150);
    assert_eq!([199, 200].map(|now_ms| history.is_snapshot_due(now_ms)), [false, true]);
}

#[test]
fn a_schedule_removes_only_its_oldest_snapshots_that_no_restore_reads() {
    let mut history = scheduled(2);
    take(&mut history, Origin::Manual, 50);
    for now_ms in [100, 200, 300, 400] {
        take(&mut history, Origin::Schedule, now_ms);
    }
    history.begin_snapshot("incomplete", Origin::Schedule, 500).unwrap();
    assert_eq!(history.obsolete_snapshots(500, 500), [200, 100]);
    restore_from(&mut history, Point::Snapshot(100));
    assert_eq!(history.obsolete_snapshots(500, 500), [200]);
    history.schedule = None;
    assert!(history.obsolete_snapshots(500, 500).is_empty());
    assert_eq!(history.obsolete_snapshots(60_501, 500), [500]);
}

#[test]
fn an_undo_snapshot_expires_by_both_clocks() {
    let mut history = History::default();
    take(&mut history, Origin::Restore { expires_ms: 9 }, 1);
    let obsolete = [(10, 9), (9, 10), (10, 10)]
        .map(|(now_ms, cluster_ms)| history.obsolete_snapshots(now_ms, cluster_ms).len());
    assert_eq!(obsolete, [0, 0, 1]);
}

#[test]
fn the_limit_reserves_what_the_schedule_keeps() {
    let mut history = scheduled(SNAPSHOTS_MAX - 1);
    take(&mut history, Origin::Manual, 1);
    take(&mut history, Origin::Schedule, 2);
    let refused = history.begin_snapshot("more", Origin::Manual, 3);
    assert_eq!(refused, Err(HistoryRefusal::TooManySnapshots));
}

#[test]
fn only_an_incomplete_snapshot_is_replaced_and_numbers_are_never_reused() {
    let mut history = History::default();
    assert_eq!(history.begin_snapshot("5", Origin::Manual, 9), Ok(9));
    assert_eq!(history.past(Point::Snapshot(9)), None);
    assert_eq!((take(&mut history, Origin::Manual, 5), history.snapshots.len()), (10, 1));
    assert_eq!(history.past(Point::Snapshot(10)).map(|past| past.removals), Some(1));
    let refused = history.begin_snapshot("5", Origin::Manual, 11);
    assert_eq!(refused, Err(HistoryRefusal::SnapshotExists("5".into())));
}

#[test]
fn a_longer_window_does_not_bring_back_times_that_had_left_it() {
    let mut history = History::default();
    history.set_keep(100, 1000);
    assert_eq!((history.mode(), history.window_start_ms(1050)), (Mode::All, None));
    history.since_ms = Some(1000);
    assert_eq!(
        [1050, 1500].map(|now_ms| history.window_start_ms(now_ms)),
        [Some(1000), Some(1400)]
    );
    history.set_keep(1000, 1500);
    assert_eq!(
        [1500, 2500].map(|now_ms| history.window_start_ms(now_ms)),
        [Some(1400), Some(1500)]
    );
}

#[test]
fn a_running_restore_keeps_its_time_beyond_the_window() {
    let mut history = History::default();
    history.set_keep(100, 0);
    restore_from(&mut history, Point::Time(500));
    assert_eq!(history.retention(1000, 1000).from_ms, 500);
    history.restore.as_mut().unwrap().progress.state = RestoreState::Finished;
    assert_eq!(history.retention(1000, 1000).from_ms, 900);
}

#[test]
fn the_root_lists_a_bucket_only_while_it_has_work() {
    let (mut roots, mut history) = (Roots::bootstrapped(), scheduled(2));
    take(&mut history, Origin::Schedule, 100);
    roots.send(create_bucket(5));
    assert_eq!(roots.send(super::set_history(BucketId(5), history)), done());
    let work = [199, 200].map(|now_ms| match roots.root.query(&RootQuery::HistoryWork(now_ms)) {
        RootAnswer::HistoryWork(work) => work.len(),
        other => panic!("{other:?}"),
    });
    assert_eq!(work, [0, 1]);
}
