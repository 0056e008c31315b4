//! Random interleavings of writes, moves, switches, cleanups, deletions and disk losses on real
//! nodes with stale maps. After each step, every acknowledged extent has its shards (D1, D2, D4).
//! At the end, they are exactly where the map assigns them.

use super::fleet::{Fleet, extent};
use ashlar_store::ShardKey;
use ashlar_types::*;
use http::StatusCode;
use proptest::prelude::*;
use std::collections::BTreeSet;

const NODES: usize = 6;
const LENGTH: usize = 80;

#[derive(Debug, Clone)]
enum Step {
    /// One of the writers begins an extent.
    Begin {
        writer: usize,
    },
    /// The next shard of an open extent is sent.
    Send {
        extent: usize,
    },
    WriterLearns {
        writer: usize,
    },
    NodeLearns {
        node: usize,
    },
    BeginMove {
        slot: u8,
        to: usize,
    },
    Copy,
    /// The target refuses writes, and redirects the move to another disk or back to the source.
    HandOn {
        to: usize,
    },
    GiveUp {
        node: usize,
        slot: u8,
    },
    /// An extent becomes unreferenced and is collected.
    Delete {
        extent: usize,
    },
    Lose {
        node: usize,
    },
    Away {
        node: usize,
    },
    Back {
        node: usize,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (0..2_usize).prop_map(|writer| Step::Begin { writer }),
        12 => (0..8_usize).prop_map(|extent| Step::Send { extent }),
        2 => (0..2_usize).prop_map(|writer| Step::WriterLearns { writer }),
        6 => (0..NODES).prop_map(|node| Step::NodeLearns { node }),
        3 => (0..6_u8, 0..NODES).prop_map(|(slot, to)| Step::BeginMove { slot, to }),
        5 => Just(Step::Copy),
        2 => (0..NODES).prop_map(|to| Step::HandOn { to }),
        3 => (0..NODES, 0..6_u8).prop_map(|(node, slot)| Step::GiveUp { node, slot }),
        1 => (0..8_usize).prop_map(|extent| Step::Delete { extent }),
        1 => (0..NODES).prop_map(|node| Step::Lose { node }),
        1 => (0..NODES).prop_map(|node| Step::Away { node }),
        2 => (0..NODES).prop_map(|node| Step::Back { node }),
    ];
    prop::collection::vec(step, 20..120)
}

/// What a writer knows of its extent.
struct Written {
    counter: u64,
    /// The group as the writer knew it when it began.
    group: PlacementGroup,
    pending: Vec<Slot>,
    acked: Vec<Slot>,
    state: State,
    /// Old copies that disks had not yet cleaned up when the extent was deleted.
    left: Vec<(Slot, DiskId)>,
    /// Shards may legitimately survive the deletion: a slot returned before its cleanup while its
    /// assigned disk was lost, a disk with an old copy was never assigned the slot, or a shard was
    /// copied from a lost disk.
    is_kept: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Acknowledged,
    Failed,
    Deleted,
}

struct Model {
    fleet: Fleet,
    /// The move's target was lost, and the shards that only it had are not yet rebuilt.
    is_retargeted: bool,
    /// Disks that may have shards of a slot never assigned to them. The collector does not contact
    /// them.
    strays: BTreeSet<(Slot, DiskId)>,
    writers: Vec<PlacementGroup>,
    extents: Vec<Written>,
}

impl Model {
    async fn start(profile: Profile) -> Self {
        let fleet = Fleet::start(profile, NODES).await;
        let writers = vec![fleet.group(); 2];
        let (strays, extents) = (BTreeSet::new(), Vec::new());
        Self { fleet, is_retargeted: false, strays, writers, extents }
    }

    fn width(&self) -> u8 {
        self.fleet.group().profile.width()
    }

    async fn take(&mut self, step: &Step) {
        match *step {
            Step::Begin { writer } => self.begin(writer),
            Step::Send { extent } => self.send(extent).await,
            Step::WriterLearns { writer } => self.writers[writer] = self.fleet.group(),
            Step::NodeLearns { node } => self.fleet.learns(node),
            Step::BeginMove { slot, to } => self.begin_move(Slot(slot % self.width()), to),
            Step::Copy => self.copy().await,
            Step::HandOn { to } => self.hand_on(to).await,
            Step::GiveUp { node, slot } => {
                self.fleet.give_up(node, Slot(slot % self.width())).await;
            }
            Step::Delete { extent } => self.delete(extent).await,
            Step::Lose { node } => self.lose(node),
            Step::Away { node } => drop(self.fleet.away.lock().unwrap().insert(node)),
            Step::Back { node } => drop(self.fleet.away.lock().unwrap().remove(&node)),
        }
    }

    fn begin(&mut self, writer: usize) {
        let group = self.writers[writer].clone();
        // ids do not come in the order of time
        let counter = u64::try_from(self.extents.len()).unwrap() * 37 % 101;
        let pending = group.profile.slots().rev().collect();
        let (acked, state, left, is_kept) = (Vec::new(), State::Open, Vec::new(), false);
        self.extents.push(Written { counter, group, pending, acked, state, left, is_kept });
    }

    /// Sends a shard by the writer's own map, even to a disk that has been lost since.
    async fn send(&mut self, number: usize) {
        let open = self.extents.iter_mut().filter(|written| written.state == State::Open);
        let Some(written) = open.into_iter().nth(number % 4) else { return };
        let slot = written.pending.pop().expect("it is open as long as something is pending");
        let status = self.fleet.put(&written.group, written.counter, slot, LENGTH).await;
        if status == StatusCode::OK {
            written.acked.push(slot);
        }
        if written.pending.is_empty() {
            let enough = written.acked.len() >= usize::from(written.group.profile.acks_min());
            written.state = if enough { State::Acknowledged } else { State::Failed };
        }
    }

    fn begin_move(&mut self, slot: Slot, to: usize) {
        let (group, target) = (self.fleet.group(), self.fleet.disks[to]);
        let may_begin =
            group.moving.is_none_or(|(moving, to)| moving == slot && self.fleet.is_lost(to));
        if may_begin && !group.names(target) && !self.fleet.is_lost(target) {
            self.is_retargeted |= group.moving.is_some();
            self.fleet.begin_move(slot, to);
            self.note_kept();
        }
    }

    /// If the source of a move is lost, the target keeps its old shards, which may be the last.
    fn note_kept(&mut self) {
        let group = self.fleet.group();
        let Some((slot, target)) = group.moving else { return };
        if !self.fleet.is_lost(group.homes[usize::from(slot.0)]) {
            return;
        }
        for written in self.extents.iter_mut().filter(|written| !written.is_kept) {
            let key = ShardKey { extent: extent(written.counter), slot };
            let was_left = written.left.contains(&(slot, target));
            written.is_kept = was_left && self.fleet.store(target).contains(key);
        }
    }

    async fn copy(&mut self) {
        let group = self.fleet.group();
        let Some((slot, to)) = group.moving.filter(|(_, to)| !self.fleet.is_lost(*to)) else {
            return;
        };
        let step = SlotMove { group: group.id, epoch: group.epoch, slot, to };
        // Failed rounds are expected.
        drop(self.fleet.copy(step).await);
        self.is_retargeted &= self.fleet.group().moving.is_some();
        self.note_copied_from_lost(group.homes[usize::from(slot.0)], step);
    }

    /// Nothing is deleted on a lost disk. If it still responds, a target with a stale map copies
    /// all its shards.
    fn note_copied_from_lost(&mut self, home: DiskId, step: SlotMove) {
        let known = self.fleet.nodes[self.fleet.node_of(step.to)].map();
        if !self.fleet.is_lost(home) || !known.is_read(home) {
            return;
        }
        for written in self.extents.iter_mut().filter(|written| written.state == State::Deleted) {
            let key = ShardKey { extent: extent(written.counter), slot: step.slot };
            let has = |disk| self.fleet.store(disk).contains(key);
            written.is_kept |= has(home) && has(step.to);
        }
    }

    /// A move cannot return to its source until the shards that only a lost target had are rebuilt.
    async fn hand_on(&mut self, to: usize) {
        let (group, other) = (self.fleet.group(), self.fleet.disks[to]);
        let moving = group.moving.filter(|(_, target)| !self.fleet.is_lost(*target));
        let Some((slot, target)) = moving else { return };
        let is_home = group.homes[usize::from(slot.0)] == other;
        let may_go = if is_home { !self.is_retargeted } else { !group.names(other) };
        let step = SlotMove { group: group.id, epoch: group.epoch, slot, to: target };
        let node = self.fleet.nodes[self.fleet.node_of(target)].clone();
        if self.fleet.is_lost(other) || !may_go || !node.moves_to_here(&node.map()).contains(&step)
        {
            return;
        }
        *self.fleet.other.lock().unwrap() = Some(to);
        self.strays.insert((slot, target));
        if !is_home {
            self.strays.insert((slot, other));
        }
        // Failed redirects are expected.
        drop(node.hand_on(step, &self.fleet).await);
        self.note_kept();
    }

    /// The collector uses the current map and contacts all disks at once, and offline ones when
    /// they return.
    async fn delete(&mut self, number: usize) {
        let named = self.extents.iter_mut().filter(|written| written.state == State::Acknowledged);
        let Some(written) = named.into_iter().nth(number) else { return };
        let group = self.fleet.group();
        for slot in group.profile.slots() {
            let key = ShardKey { extent: extent(written.counter), slot };
            for &disk in self.fleet.disks.iter().filter(|disk| !self.fleet.is_lost(**disk)) {
                if group.places(slot).any(|place| place == disk) {
                    self.fleet.store(disk).delete(key).await.unwrap();
                } else if self.fleet.store(disk).contains(key) {
                    written.left.push((slot, disk));
                    written.is_kept |= self.strays.contains(&(slot, disk));
                }
            }
        }
        written.state = State::Deleted;
    }

    /// A degraded write survives one loss, so a second follows only after the first is repaired.
    fn lose(&mut self, node: usize) {
        let (map, group) = (self.fleet.map(), self.fleet.group());
        let disk = self.fleet.disks[node];
        let is_named = |disk: &Disk| !disk.state.is_read() && group.names(disk.id);
        let hurts = self.is_retargeted || map.disks.values().any(is_named);
        let lost = map.disks.values().filter(|disk| !disk.state.is_read()).count();
        // one disk more than the group has homes must be left, to move to
        if !hurts && !self.fleet.is_lost(disk) && lost + 1 + usize::from(self.width()) < NODES {
            self.fleet.lose(node);
            self.note_kept();
        }
    }

    /// Checks that every acknowledged shard is intact, except those on lost disks.
    async fn check(&self) {
        let group = self.fleet.group();
        for written in self.extents.iter().filter(|written| written.state == State::Acknowledged) {
            let mut good = 0;
            for slot in group.profile.slots() {
                let mut is_there = false;
                for disk in group.places(slot).filter(|disk| !self.fleet.is_lost(*disk)) {
                    is_there |= self.fleet.has(disk, written.counter, slot).await;
                }
                good += usize::from(is_there);
                let hurts = group.places(slot).any(|disk| self.fleet.is_lost(disk))
                    || (self.is_retargeted && group.target(slot).is_some());
                assert!(
                    is_there || hurts || !written.acked.contains(&slot),
                    "{slot} of {} is nowhere: {group:?}",
                    written.counter
                );
            }
            assert!(good >= usize::from(group.profile.data), "{} cannot be read", written.counter);
        }
    }

    /// Gives all nodes the current map, and finishes the moves.
    async fn rest(&mut self) {
        self.fleet.away.lock().unwrap().clear();
        while let Some(written) =
            self.extents.iter().position(|written| written.state == State::Open)
        {
            let before = self.extents[..written].iter().filter(|other| other.state == State::Open);
            let number = before.count();
            self.send(number).await;
        }
        loop {
            self.fleet.all_learn();
            let group = self.fleet.group();
            let lost = group
                .profile
                .slots()
                .find(|slot| group.places(*slot).any(|disk| self.fleet.is_lost(disk)));
            match (group.moving, lost) {
                (Some((_, to)), _) if !self.fleet.is_lost(to) => {
                    let (slot, to) = group.moving.expect("it moves");
                    let step = SlotMove { group: group.id, epoch: group.epoch, slot, to };
                    self.fleet.copy(step).await.expect("nothing is in the way");
                    self.is_retargeted = false;
                }
                (_, Some(slot)) => {
                    let is_free = |node: &usize| {
                        let disk = self.fleet.disks[*node];
                        !group.names(disk) && !self.fleet.is_lost(disk)
                    };
                    let free = (0..NODES).find(is_free).expect("one disk more is left");
                    self.begin_move(slot, free);
                }
                (None, None) => break,
                (Some(_), None) => unreachable!("a lost target is a lost place"),
            }
            self.check().await;
        }
        for node in 0..NODES {
            for slot in self.fleet.group().profile.slots() {
                assert!(self.fleet.give_up(node, slot).await);
            }
        }
        self.check().await;
        self.check_that_nothing_is_left();
    }

    fn check_that_nothing_is_left(&self) {
        let group = self.fleet.group();
        for (node, &disk) in self.fleet.disks.iter().enumerate() {
            if self.fleet.is_lost(disk) {
                continue;
            }
            for meta in self.fleet.store(disk).list(None, usize::MAX) {
                let home = group.homes[usize::from(meta.key.slot.0)];
                let (extent, slot) = (meta.key.extent, meta.key.slot);
                assert_eq!(home, disk, "{extent} {slot} was left behind on node {node}");
                let of = self.extents.iter().find(|written| written.counter == extent.counter);
                // one that was kept is left for the audit, and may have been copied from there
                let of = of.filter(|written| !written.is_kept);
                assert_ne!(of.map(|written| written.state), Some(State::Deleted), "C6: {extent}");
            }
        }
    }
}

async fn play(profile: Profile, steps: Vec<Step>) {
    let mut model = Model::start(profile).await;
    for step in &steps {
        model.take(step).await;
        model.check().await;
    }
    model.rest().await;
    model.fleet.stop().await;
}

fn run(profile: Profile, steps: Vec<Step>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(play(profile, steps));
}

/// Whether the target of a slot has a shard of an extent that was deleted when the slot's home had been lost.
async fn is_copied_from_a_lost_home(target_hears_of_the_loss: bool) -> bool {
    let (home, target) = (2, 4);
    let mut steps = vec![Step::Begin { writer: 0 }];
    steps.extend(vec![Step::Send { extent: 0 }; 3]);
    steps.push(Step::BeginMove { slot: 2, to: target });
    steps.extend((0..NODES).map(|node| Step::NodeLearns { node }));
    steps.extend([Step::Lose { node: home }, Step::Delete { extent: 0 }]);
    steps.extend(target_hears_of_the_loss.then_some(Step::NodeLearns { node: target }));
    steps.push(Step::Copy);
    let mut model = Model::start(Profile::RS_2_1).await;
    for step in &steps {
        model.take(step).await;
    }
    model.rest().await;
    let is_copied = model.fleet.has(model.fleet.disks[target], 0, Slot(2)).await;
    assert_eq!(model.extents[0].is_kept, is_copied, "the model excuses this, and no more");
    model.fleet.stop().await;
    is_copied
}

/// No range references such a shard, so no object reappears. It is left for the audit (ADR 12).
#[tokio::test]
async fn c6_what_was_deleted_is_copied_from_a_lost_home_only_by_who_has_not_heard_of_the_loss() {
    assert!(is_copied_from_a_lost_home(false).await);
    assert!(!is_copied_from_a_lost_home(true).await);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn whatever_is_interleaved_nothing_acknowledged_is_lost_in_2_1(steps in steps()) {
        run(Profile::RS_2_1, steps);
    }

    #[test]
    fn whatever_is_interleaved_nothing_acknowledged_is_lost_in_copies(steps in steps()) {
        run(Profile::RS_1_2, steps);
    }

    #[test]
    fn whatever_is_interleaved_nothing_acknowledged_is_lost_in_2_2(steps in steps()) {
        run(Profile { data: 2, parity: 2 }, steps);
    }
}
