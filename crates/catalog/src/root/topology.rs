//! Tells callers what has changed in the cluster map and the replica directory since the state that they hold.
//!
//! A state is a hash of the rows, so it means the same on every replica and after a restore. Each replica remembers in memory
//! which rows the recent entries wrote. A caller whose state is not among them gets everything.

use super::rows::field;
use super::storage_policy::PolicyKey;
use super::{Root, replicas};
use crate::Writes;
use ashlar_types::storage_policy::PolicyEntry;
use ashlar_types::topology::{Changed, DirectoryChanges, MapChanges, TopologyUpdate};
use ashlar_types::{BucketId, DiskId, Epoch, NodeId, PgId, RangeId, RootAnswer};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// About 8,000 single changes in 512 KiB. Nodes poll every second.
const EVENTS_MAX: usize = 16_384;

/// Recent changes, oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct RecentChanges(VecDeque<Event>);

/// This is a cache: replicas with the same rows are equal, however much each remembers.
impl PartialEq for RecentChanges {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for RecentChanges {}

#[derive(Debug, Clone, Copy)]
enum Event {
    /// The state and map epoch before the writes that follow.
    State(u128, Epoch),
    Node(NodeId),
    Disk(DiskId),
    Group(PgId),
    Profile(BucketId),
    Range(RangeId),
    Policy(PolicyKey),
}

impl Event {
    fn of_row(row: &[u8]) -> Option<Self> {
        let [_, kind, id @ ..] = row else { return None };
        let short = || id.try_into().ok().map(u64::from_be_bytes);
        Some(match *kind {
            field::NODE => Self::Node(NodeId(short()?)),
            field::DISK => Self::Disk(DiskId(u128::from_be_bytes(id.try_into().ok()?))),
            field::GROUP => Self::Group(PgId(u32::from_be_bytes(id.try_into().ok()?))),
            field::PROFILE => Self::Profile(BucketId(short()?)),
            field::STORAGE_POLICY => Self::Policy(PolicyKey::read(id)?),
            field::RANGE | field::REPLICA_MOVE | field::ENDED => Self::Range(RangeId(short()?)),
            // Every change of the directory carries the root's voters and the drained nodes.
            _ if replicas::is_of_directory(row) => Self::Range(RangeId::ROOT),
            _ => return None,
        })
    }
}

/// The entries that a caller needs.
#[derive(Default)]
struct Outdated {
    /// The epoch of the caller's map, if it is known.
    epoch: Option<Epoch>,
    nodes: BTreeSet<NodeId>,
    disks: BTreeSet<DiskId>,
    groups: BTreeSet<PgId>,
    profiles: BTreeSet<BucketId>,
    ranges: BTreeSet<RangeId>,
    policy: BTreeSet<PolicyKey>,
}

impl RecentChanges {
    fn since(&self, known: u128) -> Option<Outdated> {
        let mut outdated = Outdated::default();
        for event in self.0.iter().rev() {
            match *event {
                Event::State(state, epoch) if state == known => {
                    return Some(Outdated { epoch: Some(epoch), ..outdated });
                }
                Event::State(..) => continue,
                Event::Node(id) => outdated.nodes.insert(id),
                Event::Disk(id) => outdated.disks.insert(id),
                Event::Group(id) => outdated.groups.insert(id),
                Event::Profile(id) => outdated.profiles.insert(id),
                Event::Range(id) => outdated.ranges.insert(id),
                Event::Policy(key) => outdated.policy.insert(key),
            };
        }
        None
    }
}

/// Whether the row is part of the cluster map or of the storage policy.
pub(super) fn is_of_map(row: &[u8]) -> bool {
    let kinds = [
        field::NODE,
        field::DISK,
        field::GROUP,
        field::PROFILE,
        field::GROUP_FLOOR,
        field::STORAGE_POLICY,
    ];
    row.get(1).is_some_and(|kind| kinds.contains(kind))
}

impl Root {
    /// The epoch stands in for the parts of the map that are stored in the head row.
    pub(super) fn topology_state(&self) -> u128 {
        self.map_hash.wrapping_add(self.replicas_hash).wrapping_add(self.map.epoch.0.into())
    }

    /// Records the writes of an entry that was applied in `state`, to the map of `epoch`.
    pub(super) fn record_changes(&mut self, state: u128, epoch: Epoch, writes: &Writes) {
        if state == self.topology_state() {
            return;
        }
        let events = &mut self.recent_changes.0;
        let written = writes.0.keys().filter_map(|row| Event::of_row(row));
        for event in std::iter::once(Event::State(state, epoch)).chain(written) {
            if events.len() == EVENTS_MAX {
                events.pop_front();
            }
            events.push_back(event);
        }
    }

    pub(super) fn topology_and_policy_since(&self, known: Option<u128>) -> RootAnswer {
        let (update, keys) = self.topology_since(known);
        let entries: Vec<PolicyEntry> = match update.is_reset {
            true => self.policy.entries().collect(),
            false => keys.into_iter().map(|key| key.entry_in(&self.policy)).collect(),
        };
        match entries.is_empty() {
            true => RootAnswer::Topology(Box::new(update)),
            false => RootAnswer::TopologyAndPolicy(Box::new(update), entries),
        }
    }

    /// Also returns the changed keys of the storage policy, unless the update is a reset.
    pub(super) fn topology_since(
        &self,
        known: Option<u128>,
    ) -> (TopologyUpdate, BTreeSet<PolicyKey>) {
        let state = self.topology_state();
        let outdated = if known == Some(state) {
            Outdated { epoch: Some(self.map.epoch), ..Outdated::default() }
        } else {
            known
                .and_then(|known| self.recent_changes.since(known))
                .unwrap_or_else(|| self.everything())
        };
        let update = TopologyUpdate {
            state,
            is_reset: outdated.epoch.is_none(),
            map: (outdated.epoch != Some(self.map.epoch)).then(|| self.map_changes(&outdated)),
            directory: (!outdated.ranges.is_empty())
                .then(|| self.directory_changes(outdated.ranges)),
            pauses: self.pauses_now(),
        };
        (update, outdated.policy)
    }

    fn everything(&self) -> Outdated {
        Outdated {
            epoch: None,
            nodes: self.map.nodes.keys().copied().collect(),
            disks: self.map.disks.keys().copied().collect(),
            groups: self.map.groups.keys().copied().collect(),
            profiles: self.map.profiles.keys().copied().collect(),
            ranges: self.ranges.keys().chain(self.ended.keys()).copied().collect(),
            policy: BTreeSet::new(),
        }
    }

    fn map_changes(&self, outdated: &Outdated) -> MapChanges {
        let map = &self.map;
        MapChanges {
            cluster: map.cluster,
            epoch: map.epoch,
            wide: map.wide,
            group_floor: map.group_floor,
            nodes: current(&map.nodes, &outdated.nodes),
            disks: current(&map.disks, &outdated.disks),
            groups: current(&map.groups, &outdated.groups),
            profiles: current(&map.profiles, &outdated.profiles),
        }
    }

    fn directory_changes(&self, mut ranges: BTreeSet<RangeId>) -> DirectoryChanges {
        ranges.insert(RangeId::ROOT);
        DirectoryChanges {
            ranges: ranges.into_iter().map(|id| (id, self.replicas_of(id))).collect(),
            drained: self.drained.iter().copied().collect(),
        }
    }
}

fn current<K: Ord + Copy, V: Clone>(table: &BTreeMap<K, V>, keys: &BTreeSet<K>) -> Changed<K, V> {
    keys.iter().map(|key| (*key, table.get(key).cloned())).collect()
}
