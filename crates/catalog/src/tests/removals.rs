//! Scheduled removals. `Roots` reloads the root from its rows after every entry.

use super::format::is_kept;
use super::root::{Roots, boot, disk, done};
use ashlar_types::*;

const DISK: Removal = Removal::Disk(DiskId(1));
const NODE: Removal = Removal::Node(NodeId(1));

fn set(root: &mut Roots, state: DiskState) {
    assert_eq!(root.send(RootOp::SetDiskState { disk: DiskId(1), state }), done());
}

fn assert_scheduled(root: &Roots, expected: &[Removal]) {
    assert_eq!(root.root.query(&RootQuery::Removals), RootAnswer::Removals(expected.to_vec()));
}

fn both_scheduled() -> Roots {
    let mut root = Roots::bootstrapped();
    root.send(boot(1, vec![disk(1, 1)]));
    for removal in [DISK, NODE] {
        assert_ne!(root.send(RootOp::ScheduleRemoval(removal)), done(), "the disk is in service");
    }
    set(&mut root, DiskState::Draining);
    for removal in [DISK, NODE, DISK] {
        assert_eq!(root.send(RootOp::ScheduleRemoval(removal)), done());
    }
    assert_scheduled(&root, &[DISK, NODE]);
    root
}

#[test]
fn cancelling_a_drain_cancels_the_removal() {
    let mut root = both_scheduled();
    set(&mut root, DiskState::Healthy);
    set(&mut root, DiskState::Draining);
    assert_scheduled(&root, &[]);

    let mut root = both_scheduled();
    root.send(RootOp::DrainReplicas { node: NodeId(1), drain: false });
    assert_scheduled(&root, &[DISK]);
}

#[test]
fn a_removal_lasts_until_the_disk_is_removed() {
    let mut root = both_scheduled();
    set(&mut root, DiskState::Dead);
    assert_scheduled(&root, &[DISK, NODE]);
    set(&mut root, DiskState::Removed);
    assert_eq!(root.send(RootOp::ScheduleRemoval(DISK)), done());
    assert_scheduled(&root, &[NODE]);
}

#[test]
fn a_disk_that_returns_during_its_removal_is_drained() {
    let mut root = both_scheduled();
    let revive =
        |root: &Roots| RootOp::ReviveDisks { base: root.root.map().epoch, disks: vec![DiskId(1)] };
    set(&mut root, DiskState::Dead);
    let first = revive(&root);
    assert_eq!(root.send(first.clone()), done());
    assert_eq!(root.root.map().disks[&DiskId(1)].state, DiskState::Draining);
    assert_scheduled(&root, &[DISK, NODE]);
    set(&mut root, DiskState::Dead);
    assert_ne!(root.send(first), done(), "a late request");
    set(&mut root, DiskState::Removed);
    assert_ne!(root.send(revive(&root)), done());
}

#[test]
fn a_restore_cancels_removals() {
    let mut root = both_scheduled();
    root.restore();
    assert_scheduled(&root, &[]);
}

#[test]
fn bytes_of_removals() {
    is_kept(&DISK, "010001");
    is_kept(&RootCommand { nonce: 7, op: RootOp::ScheduleRemoval(NODE) }, "0107290101");
    is_kept(&RootQuery::Removals, "0112");
    is_kept(&RootAnswer::Removals(vec![NODE]), "0112010101");
}

#[test]
fn bytes_of_returning_disks_and_mount_points() {
    let (node, paths) = (NodeId(3), vec!["/a".to_owned()]);
    let revive = RootOp::ReviveDisks { base: Epoch(6), disks: vec![DiskId(5)] };
    is_kept(&RootCommand { nonce: 7, op: revive }, "010732060105");
    is_kept(&RootQuery::MountPoints(node), "011b03");
    is_kept(&RootAnswer::MountPoints(paths.clone()), "011b01022f61");
    is_kept(
        &RootCommand { nonce: 7, op: RootOp::SetMountPoints { node, paths } },
        "0107330301022f61",
    );
}
