//! Holds across apply versions and restores (O3).

use super::format::is_kept;
use super::root::Roots;
use ashlar_types::holds::{HoldOp, Holds, NAMED_MAX, check_name};
use ashlar_types::*;

fn from(generation: u64) -> Vec<KeptFrom> {
    vec![KeptFrom { at: KeyPoint::least(), generation: Generation(generation) }]
}

pub(super) fn add(name: Option<&str>, generation: u64) -> RootOp {
    let (name, freed_after) = (name.map(str::to_owned), from(generation));
    RootOp::Hold(HoldOp::Add { name, freed_after, now_ms: 9 })
}

fn upgraded(mut root: Roots) -> Roots {
    root.send(RootOp::RaiseApplyVersions { base: root.root.map().epoch, to: INCIDENT_VERSIONS });
    root
}

fn holds(root: &Roots) -> Holds {
    let RootAnswer::Holds(holds) = root.root.query(&RootQuery::Holds) else { panic!("no holds") };
    holds
}

fn names(holds: &Holds) -> Vec<&str> {
    holds.all().iter().map(|hold| hold.name.as_str()).collect()
}

fn release(root: &mut Roots, index: usize) {
    root.send(RootOp::Hold(HoldOp::Release(vec![holds(root).all()[index].id])));
}

fn is_held(root: &Roots, session: u64, freed: u64) -> bool {
    let held = holds(root).garbage(&Interval { start: KeyPoint::least(), end: None });
    held.contains(ExtentId { session: SessionId(session), counter: 0 }, Generation(freed))
}

#[test]
fn holds_of_an_older_release_are_listed_and_released_separately() {
    let mut root = Roots::bootstrapped();
    root.send(RootOp::KeepGarbage(from(7)));
    root.restore();
    assert_eq!(root.root.apply_versions().root, RESTORE_APPLY_VERSION);
    let (old, mut root) = (holds(&root), upgraded(root));
    assert_eq!(names(&holds(&root)), ["backup-0", "recovery-1"]);
    release(&mut root, 1);
    assert_eq!(names(&old.merge(&holds(&root))), ["backup-0"]);
    assert!(is_held(&root, 1, 8));
    release(&mut root, 0);
    assert!(!is_held(&root, 1, 8));
}

#[test]
fn a_recovery_holds_only_data_from_before_it() {
    let mut root = upgraded(Roots::bootstrapped());
    let floor = root.restore().session_floor().0;
    assert!(is_held(&root, floor - 1, 1) && !is_held(&root, floor, LOST + 1));
}

#[test]
fn failed_backups_are_bounded_and_keep_the_last_complete_one() {
    let mut root = upgraded(Roots::bootstrapped());
    for generation in 1..=20 {
        root.send(add(None, generation));
    }
    assert_eq!(holds(&root).all().len(), 8);
    assert!(is_held(&root, 1, 2));
    root.send(RootOp::KeepGarbage(from(20)));
    assert_eq!(names(&holds(&root)), ["backup-20"]);
    assert!(is_held(&root, 1, 21) && !is_held(&root, 1, 20));
}

#[test]
fn named_holds_are_limited_and_end_only_by_name() {
    let mut root = upgraded(Roots::bootstrapped());
    for number in 0..NAMED_MAX {
        root.send(add(Some(&number.to_string()), 1));
    }
    assert_eq!(root.send(add(Some("0"), 1)), RootOutcome::Refused(RootRefusal::HoldExists));
    assert_eq!(root.send(add(Some("x"), 1)), RootOutcome::Refused(RootRefusal::HoldLimit));
    root.send(RootOp::KeepGarbage(from(5)));
    root.send(RootOp::EndSparing);
    assert_eq!(holds(&root).all().len(), NAMED_MAX);
    assert_eq!(check_name("backup-2027-01-01"), Ok(()));
    for name in ["", "-x", "a b", "backup-1", "recovery-2", &"x".repeat(64)] {
        assert!(check_name(name).is_err(), "{name}");
    }
}

#[test]
fn a_merge_keeps_unknown_holds_and_drops_released_ones() {
    let mut lost = upgraded(Roots::bootstrapped());
    lost.send(add(Some("released"), 1));
    let mut restored = lost.clone();
    lost.send(add(Some("later"), 2));
    restored.restore();
    release(&mut restored, 0);
    for (one, other) in [(&lost, &restored), (&restored, &lost)] {
        assert_eq!(names(&holds(one).merge(&holds(other))), ["later", "recovery-1"]);
    }
}

#[test]
fn the_list_is_these_bytes() {
    let mut root = upgraded(Roots::bootstrapped());
    root.send(add(Some("n"), 1));
    root.restore();
    root.send(add(None, 2));
    is_kept(
        &holds(&root),
        "01038060016e01090080e08080808080080080e08080808080080a7265636f766572792d3102000080e0808080808008018080818080808008086261636b75702d3100090100000200000200806001808081808080800801",
    );
}
