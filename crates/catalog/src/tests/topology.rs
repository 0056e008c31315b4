//! Topology updates. [`Roots`] also runs [`check`] after every entry of every other test.

use super::root::{Roots, disk, done};
use crate::Root;
use ashlar_types::topology::{Topology, TopologyUpdate};
use ashlar_types::*;

fn update(root: &Root, copy: &Topology) -> Option<TopologyUpdate> {
    match decode(&encode(&root.query(&RootQuery::Topology(copy.state)))).unwrap() {
        RootAnswer::Topology(update) => Some(*update),
        RootAnswer::NotBootstrapped => None,
        other => panic!("{other:?}"),
    }
}

/// Updates `copy`, and checks the result against the root's full answers.
pub(super) fn check(root: &Root, copy: &Topology) -> Topology {
    let Some(update) = update(root, copy) else { return copy.clone() };
    let copy = copy.updated(update);
    assert_eq!(&copy.map, root.map());
    assert_eq!(RootAnswer::Replicas((*copy.directory).clone()), root.query(&RootQuery::Replicas));
    assert_eq!(RootAnswer::Pauses(copy.pauses.clone()), root.query(&RootQuery::Pauses));
    copy
}

fn with_disk(id: u128) -> (Roots, Topology) {
    let mut roots = Roots::bootstrapped();
    assert_eq!(roots.send(RootOp::AddDisk(disk(id, 1))), done());
    let copy = check(&roots.root, &Topology::default());
    (roots, copy)
}

#[test]
fn only_changed_entries_are_sent() {
    let (mut roots, copy) = with_disk(1);
    roots.send(RootOp::AdvanceTime { now_ms: 5 });
    let sent = update(&roots.root, &copy).unwrap();
    assert_eq!((sent.is_reset, sent.map, sent.directory), (false, None, None));

    roots.send(RootOp::DrainReplicas { node: NodeId(1), drain: true });
    let sent = update(&roots.root, &copy).unwrap();
    assert_eq!((sent.map, sent.directory.unwrap().ranges.len()), (None, 1));

    roots.send(RootOp::AddDisk(disk(2, 1)));
    let map = update(&roots.root, &copy).unwrap().map.unwrap();
    assert_eq!((map.nodes, map.disks), (vec![], vec![(DiskId(2), Some(disk(2, 1)))]));
}

#[test]
fn a_restarted_root_resets_only_outdated_copies() {
    let (mut roots, old) = with_disk(1);
    roots.send(RootOp::AddDisk(disk(2, 1)));
    let restarted = Root::load(&roots.rows).unwrap().unwrap();
    assert!(update(&restarted, &old).unwrap().is_reset);
    assert!(!update(&restarted, &check(&roots.root, &old)).unwrap().is_reset);
}

/// As after two restores from one backup.
#[test]
fn a_different_map_with_the_same_epoch_is_replaced() {
    let ((roots, own), (_, other)) = (with_disk(1), with_disk(2));
    assert_eq!(own.map.epoch, other.map.epoch);
    assert_eq!(check(&roots.root, &other), own);
}

#[test]
fn a_copy_older_than_the_history_is_reset() {
    let (Roots { mut root, rows, .. }, copy) = with_disk(1);
    let disks = (2..17_000).map(|id| disk(id, 1)).collect();
    let op = RootOp::Boot { node: NodeId(1), incarnation: 1, address: String::new(), disks };
    let batch = RootBatch { proposed_ms: 0, commands: vec![RootCommand { nonce: 99, op }] };
    root.apply(&rows, 99, &batch).unwrap();
    assert!(update(&root, &copy).unwrap().is_reset);
    check(&root, &copy);
}
