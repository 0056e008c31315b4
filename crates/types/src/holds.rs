//! Holds keep data on the disks for backups and recoveries (O3, `docs/internals/backup.md`).
//!
//! Everything that frees data consults [`Holds`].

use crate::{
    ClusterMap, Epoch, ExtentId, Generation, Interval, KeptFrom, KeyPoint, LOST, RootRefusal,
    SessionId, Versioned,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of holds of kind [`HoldKind::Named`].
pub const NAMED_MAX: usize = 32;
/// Backups that fail leave their holds. Beyond this number the newest is replaced, because the oldest covers its data.
const BACKUPS_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 63;
/// The root issues 4,096 IDs for each log index.
const IDS_PER_GENERATION: u64 = 4096 * LOST;

/// The purpose of a hold, which determines how it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum HoldKind {
    /// A backup. The next complete backup of this kind releases it.
    Backup,
    /// A backup whose hold the operator has named, and releases by that name.
    Named,
    /// A recovery or restore, which can be redone until the hold is released.
    Recovery,
}

/// One hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Hold {
    /// Later holds have greater IDs, also across restores.
    pub id: u64,
    /// The name that operators use.
    pub name: String,
    /// Its purpose.
    pub kind: HoldKind,
    /// Unix time in milliseconds; 0 if it was not recorded.
    pub created_ms: u64,
    /// Extents that were freed after these generations are held.
    freed_after: Vec<KeptFrom>,
    /// All extents of earlier sessions are held, whether or not the metadata knows them.
    sessions_below: SessionId,
    /// The epoch of the cluster map from which a recovery started; 0 if unknown.
    placement: Epoch,
}

impl Hold {
    fn backup(id: u64, name: String, freed_after: &[KeptFrom], created_ms: u64) -> Self {
        let (kind, freed_after) = (HoldKind::Backup, freed_after.to_vec());
        let (sessions_below, placement) = (SessionId(0), Epoch(0));
        Self { id, name, kind, created_ms, freed_after, sessions_below, placement }
    }

    fn recovery(floor: SessionId, placement: Epoch, created_ms: u64) -> Self {
        Self {
            id: floor.0,
            name: format!("recovery-{}", floor.0 / IDS_PER_GENERATION),
            kind: HoldKind::Recovery,
            created_ms,
            freed_after: Vec::new(),
            sessions_below: floor,
            placement,
        }
    }

    /// The part of a range's garbage that this hold covers.
    pub fn garbage(&self, range: &Interval) -> HeldGarbage {
        let freed_after = KeptFrom::may_go_up_to(&self.freed_after, range);
        HeldGarbage { freed_after, sessions_below: self.sessions_below }
    }

    /// Whether it also covers extents that the metadata does not know.
    pub fn covers_unreferenced(&self) -> bool {
        self.sessions_below > SessionId(0)
    }
}

/// The held part of one range's garbage queue.
#[derive(Debug, Clone, Copy)]
pub struct HeldGarbage {
    freed_after: Generation,
    sessions_below: SessionId,
}

impl HeldGarbage {
    /// Whether an extent that was freed at this generation must stay.
    pub fn contains(&self, extent: ExtentId, freed: Generation) -> bool {
        freed > self.freed_after || extent.session < self.sessions_below
    }
}

/// A change to the holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum HoldOp {
    /// Adds a hold before a backup is taken.
    Add {
        /// The operator's name for it, if any.
        name: Option<String>,
        /// The current generation of each range.
        freed_after: Vec<KeptFrom>,
        /// Unix time in milliseconds.
        now_ms: u64,
    },
    /// Releases the holds with these IDs.
    Release(Vec<u64>),
}

/// Validates a name that an operator has chosen.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if !is_valid {
        return Err(format!(
            "a hold's name has 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_` and `.`, and starts with a letter or digit"
        ));
    }
    match name.split_once('-') {
        Some(("backup" | "recovery", number)) if number.parse::<u64>().is_ok() => {
            Err("the names backup-N and recovery-N are reserved".to_owned())
        }
        _ => Ok(()),
    }
}

/// All holds of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holds {
    /// In the order of their IDs.
    list: Vec<Hold>,
    /// The greatest ID seen in each restore generation. It distinguishes a released hold from an unknown one.
    seen: BTreeMap<u64, u64>,
    /// The number in the last generated backup name.
    backups: u64,
}

impl Versioned for Holds {
    const NAME: &'static str = "holds";
    const VERSION: u8 = 1;
}

impl Holds {
    /// The holds, oldest first.
    pub fn all(&self) -> &[Hold] {
        &self.list
    }

    /// The part of a range's garbage that any hold covers.
    pub fn garbage(&self, range: &Interval) -> HeldGarbage {
        let first = self.list.iter().map(|hold| hold.garbage(range).freed_after).min();
        let freed_after = first.unwrap_or(Generation(u64::MAX));
        HeldGarbage { freed_after, sessions_below: self.sessions_below() }
    }

    /// Unreferenced extents of sessions below this one are held.
    pub fn sessions_below(&self) -> SessionId {
        self.list.iter().map(|hold| hold.sessions_below).max().unwrap_or(SessionId(0))
    }

    /// The newest recovery hold. While one exists, an earlier cluster map or archive may be used again, so archives, placement
    /// groups and the old copies of moved shards must stay.
    pub fn recovery(&self) -> Option<&Hold> {
        self.recoveries().next_back()
    }

    /// Whether the data of a restore generation has been held ever since that generation ended.
    pub fn covers_generation(&self, generation: u64) -> bool {
        let next = generation.saturating_add(1);
        self.recoveries().any(|hold| hold.id / IDS_PER_GENERATION == next)
    }

    /// Whether the current cluster map is known to descend from the one with this epoch.
    pub fn placement_descends_from(&self, epoch: Epoch) -> bool {
        let generation = ClusterMap::restorations_at;
        self.recoveries()
            .rfind(|hold| generation(hold.placement) <= generation(epoch))
            .is_some_and(|hold| hold.placement >= epoch)
    }

    /// Applies the root command with this ID.
    pub fn apply(&mut self, id: u64, op: &HoldOp) -> Result<(), RootRefusal> {
        match op {
            HoldOp::Add { name: None, freed_after, now_ms } => {
                self.add_backup(id, freed_after, *now_ms);
            }
            HoldOp::Add { name: Some(name), freed_after, now_ms } => {
                if self.list.iter().any(|hold| hold.name == *name) {
                    return Err(RootRefusal::HoldExists);
                }
                if self.of_kind(HoldKind::Named).count() >= NAMED_MAX {
                    return Err(RootRefusal::HoldLimit);
                }
                let hold = Hold::backup(id, name.clone(), freed_after, *now_ms);
                self.list.push(Hold { kind: HoldKind::Named, ..hold });
            }
            HoldOp::Release(ids) => self.release(|hold| ids.contains(&hold.id)),
        }
        Ok(())
    }

    /// Records that the backup which began at `freed_after` is complete, and releases the holds of earlier ones.
    pub fn finish_backup(&mut self, id: u64, freed_after: &[KeptFrom], now_ms: u64) {
        let own = self.of_kind(HoldKind::Backup).rfind(|hold| hold.freed_after == freed_after);
        let own = own.map(|hold| hold.id);
        self.release(|hold| hold.kind == HoldKind::Backup && hold.id < own.unwrap_or(id));
        if own.is_none() && !freed_after.is_empty() {
            self.add_backup(id, freed_after, now_ms);
        }
    }

    /// Removes the selected holds.
    pub fn release(&mut self, is_selected: impl Fn(&Hold) -> bool) {
        self.list.retain(|hold| !is_selected(hold));
    }

    /// Adds the hold of a recovery or restore, after which all sessions start at `floor`.
    ///
    /// The restored metadata may lack extents that a backup references, or list them as garbage of any generation. Each backup
    /// therefore holds everything that was written so far.
    pub fn add_recovery(&mut self, floor: SessionId, placement: Epoch, now_ms: u64) {
        self.release(|hold| hold.id == floor.0);
        for hold in self.list.iter_mut().filter(|hold| hold.kind != HoldKind::Recovery) {
            (hold.freed_after, hold.sessions_below) = (Vec::new(), floor.max(hold.sessions_below));
        }
        self.list.push(Hold::recovery(floor, placement, now_ms));
    }

    /// Marks the present holds as seen, so that no merge brings them back after their release.
    pub fn track(&mut self) {
        self.seen.entry(0).or_default();
        for hold in &self.list {
            let seen = self.seen.entry(hold.id / IDS_PER_GENERATION).or_default();
            *seen = hold.id.max(*seen);
        }
    }

    /// Whether a cluster at apply version 14 or later has stored this list.
    pub fn is_tracked(&self) -> bool {
        !self.seen.is_empty()
    }

    /// Combines two copies of any age. A hold stays unless one of them has seen its release.
    #[must_use]
    pub fn merge(mut self, other: &Self) -> Self {
        let both = self.list.iter().chain(&other.list);
        let live = both.filter(|hold| !self.has_released(hold.id) && !other.has_released(hold.id));
        let live: BTreeMap<_, _> = live.map(|hold| (hold.id, hold.clone())).collect();
        self.list = live.into_values().collect();
        for (&generation, &id) in &other.seen {
            let seen = self.seen.entry(generation).or_default();
            *seen = id.max(*seen);
        }
        self.backups = self.backups.max(other.backups);
        self
    }

    /// The holds that the two rows of apply versions before 14 describe.
    pub fn from_legacy(spared: SessionId, kept: &[KeptFrom]) -> Self {
        let backup = (!kept.is_empty()).then(|| Hold {
            sessions_below: spared,
            ..Hold::backup(0, "backup-0".to_owned(), kept, 0)
        });
        let recovery = (spared > SessionId(0)).then(|| Hold::recovery(spared, Epoch(0), 0));
        Self { list: backup.into_iter().chain(recovery).collect(), ..Self::default() }
    }

    /// The backups' holds in the form of those versions. It may cover more.
    pub fn legacy_garbage(&self) -> Vec<KeptFrom> {
        let mut backups = self.list.iter().filter(|hold| hold.kind != HoldKind::Recovery);
        match (backups.next(), backups.next()) {
            (None, _) => Vec::new(),
            (Some(only), None) if !only.freed_after.is_empty() => only.freed_after.clone(),
            _ => vec![KeptFrom { at: KeyPoint::least(), generation: Generation(0) }],
        }
    }

    fn add_backup(&mut self, id: u64, freed_after: &[KeptFrom], now_ms: u64) {
        let surplus = self.of_kind(HoldKind::Backup).nth(BACKUPS_MAX - 1).map(|hold| hold.id);
        self.release(|hold| Some(hold.id) == surplus);
        self.backups = self.backups.saturating_add(1);
        self.list.push(Hold::backup(id, format!("backup-{}", self.backups), freed_after, now_ms));
    }

    fn has_released(&self, id: u64) -> bool {
        self.seen.get(&(id / IDS_PER_GENERATION)).is_some_and(|&seen| id <= seen)
            && self.list.iter().all(|hold| hold.id != id)
    }

    fn of_kind(&self, kind: HoldKind) -> impl DoubleEndedIterator<Item = &Hold> {
        self.list.iter().filter(move |hold| hold.kind == kind)
    }

    fn recoveries(&self) -> impl DoubleEndedIterator<Item = &Hold> {
        self.of_kind(HoldKind::Recovery)
    }
}
