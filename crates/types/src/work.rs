//! Background jobs as operators see them: their kinds, progress and pauses (`docs/adr/0031`).

use crate::{ClusterMap, DiskId, DiskState, PlacementGroup, Slot, Versioned};
use serde::{Deserialize, Serialize};
use std::fmt;

/// From this version of the root on work can be paused.
pub const PAUSE_APPLY_VERSION: u32 = 5;

/// A kind of background job. At equal urgency, the earlier variant has priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WorkKind {
    /// Slots of dead disks are computed on others.
    Rebuild,
    /// Extents that miss shards get them.
    Repair,
    /// Slots leave disks that drain or are suspect.
    Drain,
    /// Slots move, so that all disks have their share.
    Rebalance,
    /// Extents get the code of new content.
    Recode,
    /// Every block is verified.
    Scrub,
    /// Unreferenced extents are deleted.
    Garbage,
    /// Checks for missing and orphaned shards.
    Audit,
    /// Objects expire or change their storage class.
    Lifecycle,
    /// Buckets are copied from another store.
    Migration,
    /// Objects are copied from a bucket's history.
    Restore,
    /// Inventory reports are written.
    Inventory,
}

impl WorkKind {
    /// The kinds of the first release. [`WorkKind::all`] includes later ones.
    pub const ALL: [Self; 8] = [
        Self::Rebuild,
        Self::Repair,
        Self::Drain,
        Self::Rebalance,
        Self::Recode,
        Self::Scrub,
        Self::Garbage,
        Self::Audit,
    ];

    /// Every kind.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().chain([
            Self::Lifecycle,
            Self::Migration,
            Self::Restore,
            Self::Inventory,
        ])
    }

    /// Its word in commands, answers and metrics.
    pub fn word(self) -> &'static str {
        match self {
            Self::Rebuild => "rebuild",
            Self::Repair => "repair",
            Self::Drain => "drain",
            Self::Rebalance => "rebalance",
            Self::Recode => "recode",
            Self::Scrub => "scrub",
            Self::Garbage => "garbage",
            Self::Audit => "audit",
            Self::Lifecycle => "lifecycle",
            Self::Migration => "migration",
            Self::Restore => "restore",
            Self::Inventory => "inventory",
        }
    }

    /// What is counted of it, beside bytes.
    pub fn unit(self) -> Option<&'static str> {
        match self {
            Self::Rebuild | Self::Drain | Self::Rebalance => Some("slots"),
            Self::Repair | Self::Recode | Self::Garbage => Some("extents"),
            Self::Lifecycle | Self::Migration | Self::Restore | Self::Inventory => Some("objects"),
            Self::Scrub | Self::Audit => None,
        }
    }
}

impl fmt::Display for WorkKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// Text that is no kind of work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown job type '{0}': expected rebuild, repair, drain, rebalance, recode, scrub, lifecycle, migration, restore, inventory, garbage or audit"
)]
pub struct BadWorkKind(String);

impl std::str::FromStr for WorkKind {
    type Err = BadWorkKind;
    fn from_str(text: &str) -> Result<Self, BadWorkKind> {
        let found = Self::all().find(|kind| kind.word() == text);
        found.ok_or_else(|| BadWorkKind(text.to_owned()))
    }
}

/// Identifies the job that an operation belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cause {
    /// Its kind.
    pub kind: WorkKind,
    /// The disk that it is about; `None`: no single one.
    pub disk: Option<DiskId>,
}

impl Cause {
    /// Work that is about no single disk.
    pub fn of(kind: WorkKind) -> Self {
        Self { kind, disk: None }
    }
}

/// The remaining fault tolerance of degraded data: how many more failures it survives. `None` if
/// nothing is degraded.
pub type Margin = Option<u8>;

/// The sort key for priority: lowest fault tolerance first, then by kind.
pub fn urgency(kind: WorkKind, margin: Margin) -> (u8, WorkKind) {
    (margin.unwrap_or(u8::MAX), kind)
}

/// The progress of a job. Each participating node reports its share, and the shares are added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The job.
    pub cause: Cause,
    /// The lowest fault tolerance among its data.
    pub margin: Margin,
    /// Units completed since the job began or the reporting nodes started: see [`WorkKind::unit`].
    pub done: u64,
    /// The units that remain.
    pub left: u64,
    /// The approximate bytes completed.
    pub done_bytes: u64,
    /// The approximate bytes that remain.
    pub left_bytes: u64,
    /// The recent throughput.
    pub bytes_per_second: u64,
    /// The reason for a delay, if any.
    pub held_up: Option<String>,
}

impl Job {
    /// One of which nothing is known yet.
    pub fn new(cause: Cause) -> Self {
        Self {
            cause,
            margin: None,
            done: 0,
            left: 0,
            done_bytes: 0,
            left_bytes: 0,
            bytes_per_second: 0,
            held_up: None,
        }
    }

    /// Something of it is left to do.
    pub fn add_left(&mut self, bytes: u64, margin: Margin) {
        self.left += 1;
        self.left_bytes = self.left_bytes.saturating_add(bytes);
        self.margin = least(self.margin, margin);
    }

    /// Something that was left is done.
    pub fn note_done(&mut self, bytes: u64) {
        self.done += 1;
        self.done_bytes = self.done_bytes.saturating_add(bytes);
        self.left = self.left.saturating_sub(1);
        self.left_bytes = self.left_bytes.saturating_sub(bytes);
    }

    /// Adds what another node knows of the same work.
    pub fn join(&mut self, other: Self) {
        self.margin = least(self.margin, other.margin);
        self.done = self.done.saturating_add(other.done);
        self.left = self.left.saturating_add(other.left);
        self.done_bytes = self.done_bytes.saturating_add(other.done_bytes);
        self.left_bytes = self.left_bytes.saturating_add(other.left_bytes);
        self.bytes_per_second = self.bytes_per_second.saturating_add(other.bytes_per_second);
        self.held_up = self.held_up.take().or(other.held_up);
    }

    /// The estimated time to completion at the current rate, if known.
    pub fn seconds_left(&self) -> Option<u64> {
        let is_known = self.left_bytes > 0 && self.bytes_per_second > 0;
        is_known.then(|| self.left_bytes.div_ceil(self.bytes_per_second))
    }
}

fn least(one: Margin, other: Margin) -> Margin {
    one.into_iter().chain(other).min()
}

/// An operator's pause of one kind of job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The kind.
    pub kind: WorkKind,
    /// Since when, in cluster time.
    pub since_ms: u64,
    /// When it ends by itself, in cluster time; `None`: when it is resumed.
    pub until_ms: Option<u64>,
    /// Also pauses work on data that has no fault tolerance left.
    pub all: bool,
}

/// What is paused, by kind.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Pauses(pub Vec<Pause>);

impl Versioned for Pauses {
    const NAME: &'static str = "pauses row";
    const VERSION: u8 = 1;
}

impl Pauses {
    /// The pause of a kind.
    pub fn of(&self, kind: WorkKind) -> Option<&Pause> {
        self.0.iter().find(|pause| pause.kind == kind)
    }

    /// Whether a job whose most urgent part has this fault tolerance is paused (D4).
    pub fn hold(&self, kind: WorkKind, margin: Margin) -> bool {
        self.of(kind).is_some_and(|pause| pause.all || margin != Some(0))
    }
}

impl ClusterMap {
    /// The job that a slot's move belongs to and, for a rebuild, the group's remaining fault
    /// tolerance.
    pub fn cause_of_move(&self, group: &PlacementGroup, slot: Slot) -> (Cause, Margin) {
        let lost_of = |slot| group.places(slot).find(|&disk| !self.is_read(disk));
        if let Some(disk) = lost_of(slot) {
            let lost = group.profile.slots().filter_map(lost_of).count();
            let margin = usize::from(group.profile.parity).saturating_sub(lost);
            let cause = Cause { kind: WorkKind::Rebuild, disk: Some(disk) };
            return (cause, u8::try_from(margin).ok());
        }
        let home = group.homes.get(usize::from(slot.0)).and_then(|home| self.disks.get(home));
        match home.filter(|home| home.state != DiskState::Healthy) {
            Some(home) => (Cause { kind: WorkKind::Drain, disk: Some(home.id) }, None),
            None => (Cause::of(WorkKind::Rebalance), None),
        }
    }

    /// Whether a pause holds back a slot's move.
    ///
    /// A group moves one slot at a time. A running move therefore continues while an unpaused one
    /// waits for it; otherwise a paused rebalance would block a rebuild (D4). It also continues if
    /// its target is draining or suspect and drains are not paused, because the slot can leave
    /// that disk only after the move.
    pub fn is_move_held(
        &self,
        group: &PlacementGroup,
        slot: Slot,
        is_paused: &dyn Fn(WorkKind, Margin) -> bool,
    ) -> bool {
        let goes_on = |slot| {
            let (cause, margin) = self.cause_of_move(group, slot);
            !is_paused(cause.kind, margin)
        };
        let has_to_move =
            |slot: &Slot| self.cause_of_move(group, *slot).0.kind != WorkKind::Rebalance;
        let is_left = |disk: DiskId| {
            let state = self.disks.get(&disk).map(|disk| disk.state);
            matches!(state, Some(DiskState::Draining | DiskState::Suspect))
        };
        let is_waited_for = || {
            group.target(slot).is_some_and(|to| {
                (is_left(to) && !is_paused(WorkKind::Drain, None))
                    || group.profile.slots().filter(has_to_move).any(goes_on)
            })
        };
        !goes_on(slot) && !is_waited_for()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk, Epoch, NodeId, PgId, Profile};

    /// A group of six disks, 0 to 5, and others.
    fn map(changed: &[(u128, DiskState)], moving: Option<(Slot, DiskId)>) -> ClusterMap {
        let mut map = ClusterMap::default();
        for id in 0..9 {
            let found = changed.iter().find(|(disk, _)| *disk == id);
            let state = found.map_or(DiskState::Healthy, |(_, state)| *state);
            let (id, node) = (DiskId(id), NodeId(1));
            map.disks.insert(id, Disk { id, node, capacity_bytes: 1, incarnation: 1, state });
        }
        let homes = (0..6).map(DiskId).collect();
        let (id, epoch, profile, open) = (PgId(1), Epoch(1), Profile::RS_4_2, true);
        map.groups.insert(id, PlacementGroup { id, profile, epoch, homes, moving, open });
        map
    }

    fn cause(map: &ClusterMap, slot: u8) -> (WorkKind, Option<u128>, Margin) {
        let (cause, margin) = map.cause_of_move(&map.groups[&PgId(1)], Slot(slot));
        (cause.kind, cause.disk.map(|disk| disk.0), margin)
    }

    #[test]
    fn a_slot_moves_because_its_disk_is_lost_or_left_or_has_too_much() {
        use DiskState::{Dead, Draining, Suspect};
        let well = map(&[(1, Draining), (2, Suspect)], None);
        assert_eq!(cause(&well, 0), (WorkKind::Rebalance, None, None));
        assert_eq!(cause(&well, 1), (WorkKind::Drain, Some(1), None));
        assert_eq!(cause(&well, 2), (WorkKind::Drain, Some(2), None));
        let hurt = map(&[(1, Draining), (4, Dead)], None);
        assert_eq!(cause(&hurt, 4), (WorkKind::Rebuild, Some(4), Some(1)));
        assert_eq!(cause(&hurt, 1), (WorkKind::Drain, Some(1), None));
        let worse = map(&[(3, Dead), (4, Dead)], None);
        assert_eq!(cause(&worse, 4), (WorkKind::Rebuild, Some(4), Some(0)));
        // Extents written since the move began may lack that shard.
        let target = map(&[(1, Draining), (8, Dead)], Some((Slot(1), DiskId(8))));
        assert_eq!(cause(&target, 1), (WorkKind::Rebuild, Some(8), Some(1)));
    }

    #[test]
    fn d4_a_paused_move_goes_on_while_a_lost_slot_of_its_group_waits_for_it() {
        let moving = Some((Slot(0), DiskId(8)));
        let is_held = |map: &ClusterMap, slot, paused: &[WorkKind]| {
            let is_paused = |kind, _| paused.contains(&kind);
            map.is_move_held(&map.groups[&PgId(1)], Slot(slot), &is_paused)
        };
        let rebalance = [WorkKind::Rebalance];
        assert!(is_held(&map(&[], moving), 0, &rebalance));
        let hurt = map(&[(4, DiskState::Dead)], moving);
        assert!(!is_held(&hurt, 0, &rebalance));
        assert!(is_held(&hurt, 0, &[WorkKind::Rebalance, WorkKind::Rebuild]));
        assert!(is_held(&hurt, 1, &rebalance), "it has not begun, and nobody waits for it");
    }

    #[test]
    fn a_paused_rebalance_lets_the_disk_be_left_to_which_a_slot_moves() {
        let moving = Some((Slot(0), DiskId(8)));
        let is_held = |target, paused: &[WorkKind]| {
            let map = map(&[(8, target)], moving);
            map.is_move_held(&map.groups[&PgId(1)], Slot(0), &|kind, _| paused.contains(&kind))
        };
        let rebalance = [WorkKind::Rebalance];
        assert!(is_held(DiskState::Healthy, &rebalance));
        assert!(!is_held(DiskState::Draining, &rebalance), "else it would drain for ever");
        assert!(is_held(DiskState::Draining, &[WorkKind::Rebalance, WorkKind::Drain]));
    }

    #[test]
    fn d4_a_pause_lets_go_on_what_survives_no_further_failure_unless_that_is_accepted() {
        let kind = WorkKind::Rebuild;
        let pauses = |all| Pauses(vec![Pause { kind, since_ms: 1, until_ms: None, all }]);
        let holds = |all, margin| pauses(all).hold(kind, margin);
        assert_eq!(
            [holds(false, Some(0)), holds(false, Some(1)), holds(false, None)],
            [false, true, true]
        );
        assert!(holds(true, Some(0)));
        assert!(!pauses(true).hold(WorkKind::Drain, None), "another kind");
    }

    #[test]
    fn what_survives_least_comes_first() {
        use WorkKind::{Drain, Rebalance, Rebuild, Repair};
        let wanted = [
            (Rebuild, Some(0)),
            (Repair, Some(0)),
            (Rebuild, Some(1)),
            (Repair, Some(1)),
            (Drain, None),
            (Rebalance, None),
        ];
        let mut sorted = wanted;
        sorted.reverse();
        sorted.sort_by_key(|&(kind, margin)| urgency(kind, margin));
        assert_eq!(sorted, wanted);
    }

    #[test]
    fn the_time_that_is_left_goes_by_the_bytes_and_the_rate() {
        let mut job = Job::new(Cause::of(WorkKind::Repair));
        job.add_left(1000, Some(2));
        job.add_left(501, Some(1));
        assert_eq!((job.seconds_left(), job.margin), (None, Some(1)), "it stands still");
        let mut other = Job::new(job.cause);
        other.bytes_per_second = 100;
        other.held_up = Some("why".to_owned());
        job.join(other);
        assert_eq!(job.seconds_left(), Some(16));
        job.note_done(1000);
        assert_eq!((job.done, job.left, job.seconds_left()), (1, 1, Some(6)));
        job.note_done(600);
        assert_eq!((job.left_bytes, job.seconds_left()), (0, None), "nothing is left");
        assert_eq!(job.held_up.as_deref(), Some("why"));
    }

    #[test]
    fn kinds_are_said_as_they_are_written() {
        for kind in WorkKind::ALL {
            assert_eq!(kind.to_string().parse(), Ok(kind));
        }
        assert!("rebalancing".parse::<WorkKind>().is_err());
    }
}
