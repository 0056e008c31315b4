//! The history setting of a bucket: its time window, snapshots, schedule and latest restore.
//!
//! `docs/internals/history.md` describes the protocol. The enums are part of it, and can gain variants.

mod log;
mod range;
mod restore;

pub use log::{Action, KeyChange, Log, LogPage};
pub use range::{
    Compare, Difference, DifferencePage, Erasure, HiddenId, HistoryAnswer, HistoryOp, HistoryQuery,
    KeyState, Mode, Past, PrunablePage, RangeHistory, Retention, Selection, Side, Stamp,
};
pub use restore::{Destination, Restore, RestoreKey, RestoreProgress, RestoreState};

use serde::{Deserialize, Serialize};

/// The most snapshots of a bucket, including those that its schedule will keep.
pub const SNAPSHOTS_MAX: usize = 1000;
/// A snapshot that is not complete after this time was abandoned.
const INCOMPLETE_MS_MAX: u64 = 60_000;

/// A past state of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Point {
    /// The snapshot with this number.
    Snapshot(u64),
    /// This time, in milliseconds since 1970.
    Time(u64),
    /// A time that a snapshot keeps readable.
    Pinned {
        /// The snapshot's number. Changes after it are excluded, whatever their time.
        number: u64,
        /// The time.
        time_ms: u64,
    },
}

/// The setting. It is never removed, because its counters must not restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct History {
    /// Raised by each change of [`History::mode`].
    pub revision: u64,
    /// The latest revision that all ranges are known to have.
    pub installed: u64,
    /// The length of the time window; 0 if there is none.
    pub keep_ms: u64,
    /// The window never starts before this time. `None` until all ranges record every change.
    pub since_ms: Option<u64>,
    /// The highest snapshot number that was assigned.
    pub last_number: u64,
    /// How many snapshots were ever removed, or taken of a past time. Both outdate a [`Retention`].
    pub removals: u64,
    /// The snapshots, oldest first.
    pub snapshots: Vec<Snapshot>,
    /// The schedule for snapshots.
    pub schedule: Option<Schedule>,
    /// The latest restore.
    pub restore: Option<Box<Restore>>,
}

/// A named, consistent state of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Snapshot {
    /// Unique in the bucket.
    pub name: String,
    /// Orders it among the changes of each range.
    pub number: u64,
    /// When it was requested.
    pub created_ms: u64,
    /// What created it.
    pub origin: Origin,
    /// Whether it can be read.
    pub is_complete: bool,
}

/// What created a snapshot, which also decides what removes it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// A command.
    #[default]
    Manual,
    /// The schedule.
    Schedule,
    /// A restore, so that it can be undone.
    Restore {
        /// When it is removed.
        expires_ms: u64,
    },
    /// A command, for a past time.
    Pinned {
        /// That time.
        time_ms: u64,
    },
}

impl Snapshot {
    /// The state that it keeps.
    pub fn point(&self) -> Point {
        match self.origin {
            Origin::Pinned { time_ms } => Point::Pinned { number: self.number, time_ms },
            _ => Point::Snapshot(self.number),
        }
    }
}

/// Takes snapshots at an interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Schedule {
    /// The interval.
    pub every_ms: u64,
    /// How many of its snapshots are kept.
    pub keep: usize,
}

impl Schedule {
    /// Takes a snapshot every `every_ms`, and keeps the latest `keep`.
    pub fn new(every_ms: u64, keep: usize) -> Self {
        Self { every_ms, keep }
    }
}

/// Why a bucket's history does not allow a request. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum HistoryRefusal {
    /// No snapshot has this name.
    #[error("the bucket has no snapshot named {0:?}; see `ashlar bucket snapshot ls`")]
    NoSuchSnapshot(String),
    /// A snapshot has this name.
    #[error("the bucket already has a snapshot named {0:?}")]
    SnapshotExists(String),
    /// See [`SNAPSHOTS_MAX`].
    #[error(
        "a bucket can have {SNAPSHOTS_MAX} snapshots, including those that its schedule keeps; remove some"
    )]
    TooManySnapshots,
    /// Writes resumed in one range before all ranges had stopped theirs.
    #[error(
        "the snapshot was interrupted by another snapshot or by a slow metadata range; try again"
    )]
    Interrupted,
    /// The change would disturb a restore.
    #[error("a restore of the bucket is running; wait for it, or cancel it")]
    RestoreRunning,
    /// It was pruned or purged.
    #[error("the bucket's history no longer has this state")]
    Erased,
}

impl History {
    /// What the ranges must record.
    pub fn mode(&self) -> Mode {
        if self.keep_ms > 0 {
            Mode::All
        } else if self.snapshots.is_empty() && self.schedule.is_none() {
            Mode::Off
        } else {
            Mode::Snapshots
        }
    }

    /// The earliest time that can be read, if there is a window.
    pub fn window_start_ms(&self, now_ms: u64) -> Option<u64> {
        Some(self.since_ms?.max(now_ms.saturating_sub(self.keep_ms)))
    }

    /// Changes the length of the window. A longer one does not bring back times that had left it.
    pub fn set_keep(&mut self, keep_ms: u64, now_ms: u64) {
        if keep_ms != self.keep_ms {
            (self.since_ms, self.keep_ms) = (self.window_start_ms(now_ms), keep_ms);
        }
    }

    /// The snapshots that can be read.
    pub fn complete(&self) -> impl DoubleEndedIterator<Item = &Snapshot> {
        self.snapshots.iter().filter(|snapshot| snapshot.is_complete)
    }

    /// The snapshot with this name.
    pub fn snapshot(&self, name: &str) -> Result<&Snapshot, HistoryRefusal> {
        let found = self.complete().find(|snapshot| snapshot.name == name);
        found.ok_or_else(|| HistoryRefusal::NoSuchSnapshot(name.to_owned()))
    }

    /// What a range needs to read `point`; `None` if it is a snapshot that does not exist.
    pub fn past(&self, point: Point) -> Option<Past> {
        let exists = match point {
            Point::Snapshot(_) | Point::Pinned { .. } => {
                self.complete().any(|it| it.point() == point)
            }
            Point::Time(_) => true,
        };
        exists.then_some(Past { point, removals: self.removals })
    }

    /// Adds an incomplete snapshot, and returns its number. It replaces an incomplete one of the same name.
    pub fn begin_snapshot(
        &mut self,
        name: &str,
        origin: Origin,
        now_ms: u64,
    ) -> Result<u64, HistoryRefusal> {
        if self.snapshot(name).is_ok() {
            return Err(HistoryRefusal::SnapshotExists(name.to_owned()));
        }
        self.check_origin(origin)?;
        self.removals += u64::from(matches!(origin, Origin::Pinned { .. }));
        self.remove_snapshots(|snapshot| snapshot.name == name);
        // The time keeps numbers unique after a recovery has lost the root's latest changes.
        let number = self.last_number.saturating_add(1).max(now_ms);
        let name = name.to_owned();
        self.snapshots.push(Snapshot {
            name,
            number,
            created_ms: now_ms,
            origin,
            is_complete: false,
        });
        self.last_number = number;
        self.check_count().map(|()| number)
    }

    /// Fails for a snapshot of a time since which the window has not recorded every change.
    pub fn check_origin(&self, origin: Origin) -> Result<(), HistoryRefusal> {
        match origin {
            Origin::Pinned { time_ms }
                if self.since_ms.is_none_or(|since_ms| since_ms > time_ms) =>
            {
                Err(HistoryRefusal::Erased)
            }
            _ => Ok(()),
        }
    }

    /// Fails if the bucket has too many snapshots, or would have once its schedule has taken all that it keeps.
    pub fn check_count(&self) -> Result<(), HistoryRefusal> {
        let is_counted = |it: &&Snapshot| it.origin != Origin::Schedule || self.schedule.is_none();
        let scheduled = self.schedule.map_or(0, |schedule| schedule.keep);
        let count = self.snapshots.iter().filter(is_counted).count().saturating_add(scheduled);
        if count <= SNAPSHOTS_MAX { Ok(()) } else { Err(HistoryRefusal::TooManySnapshots) }
    }

    /// Removes the selected snapshots.
    pub fn remove_snapshots(&mut self, is_removed: impl Fn(&Snapshot) -> bool) {
        let before = self.snapshots.len();
        self.snapshots.retain(|snapshot| !is_removed(snapshot));
        self.removals += (before - self.snapshots.len()) as u64;
    }

    /// The restore, unless it has ended.
    pub fn running_restore(&self) -> Option<&Restore> {
        self.restore.as_deref().filter(|restore| restore.is_running())
    }

    /// Whether a running restore reads the snapshot.
    pub fn is_in_use(&self, snapshot: &Snapshot) -> bool {
        self.running_restore().is_some_and(|restore| {
            restore.source == snapshot.point()
                || restore.undo.as_ref().is_some_and(|undo| undo.number == snapshot.number)
        })
    }

    /// Whether the schedule has taken no snapshot in the interval that contains `now_ms`.
    pub fn is_snapshot_due(&self, now_ms: u64) -> bool {
        let Some(Schedule { every_ms, .. }) = self.schedule else { return false };
        let interval = |time_ms: u64| time_ms.checked_div(every_ms);
        let last = self.snapshots.iter().rfind(|snapshot| snapshot.origin == Origin::Schedule);
        last.is_none_or(|last| interval(last.created_ms) != interval(now_ms))
    }

    /// The numbers of the snapshots that were abandoned, have expired, or exceed what the schedule keeps.
    pub fn obsolete_snapshots(&self, now_ms: u64, cluster_ms: u64) -> Vec<u64> {
        let mut kept = self.schedule.map_or(usize::MAX, |schedule| schedule.keep);
        let is_obsolete = |snapshot: &&Snapshot| match snapshot.origin {
            _ if !snapshot.is_complete => now_ms.abs_diff(snapshot.created_ms) > INCOMPLETE_MS_MAX,
            _ if self.is_in_use(snapshot) => false,
            Origin::Manual | Origin::Pinned { .. } => false,
            Origin::Restore { expires_ms } => expires_ms < now_ms.min(cluster_ms),
            Origin::Schedule => {
                let is_surplus = kept == 0;
                kept = kept.saturating_sub(1);
                is_surplus
            }
        };
        self.snapshots.iter().rev().filter(is_obsolete).map(|snapshot| snapshot.number).collect()
    }

    /// Whether the ranges or the snapshots are not as the setting requires.
    pub fn needs_maintenance(&self, now_ms: u64, cluster_ms: u64) -> bool {
        self.installed != self.revision
            || self.is_snapshot_due(now_ms)
            || !self.obsolete_snapshots(now_ms, cluster_ms).is_empty()
    }

    /// What must be kept. Read both times before the setting, so that a window that starts later loses nothing.
    pub fn retention(&self, now_ms: u64, cluster_ms: u64) -> Retention {
        let mut from_ms = now_ms.saturating_sub(self.keep_ms);
        if let Some(Restore { source: Point::Time(time_ms), .. }) = self.running_restore() {
            from_ms = from_ms.min(*time_ms);
        }
        let (pinned, taken): (Vec<_>, Vec<_>) =
            self.snapshots.iter().partition(|it| matches!(it.origin, Origin::Pinned { .. }));
        Retention {
            pinned: pinned.into_iter().map(Snapshot::point).collect(),
            from_ms,
            from_cluster_ms: match self.keep_ms {
                0 => u64::MAX,
                keep_ms => cluster_ms.saturating_sub(keep_ms),
            },
            snapshots: taken.iter().map(|snapshot| snapshot.number).collect(),
            last_number: self.last_number,
            removals: self.removals,
        }
    }
}

/// A bucket for which the root leader has work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryWork {
    /// The bucket.
    pub bucket: crate::Bucket,
    /// See [`History::needs_maintenance`].
    pub needs_maintenance: bool,
    /// The id of its running restore.
    pub restore: Option<u64>,
    /// Whether that restore must stop.
    pub is_cancelled: bool,
}

impl HistoryWork {
    /// The work that `history` needs at these times, if any.
    pub fn of(
        bucket: &crate::Bucket,
        history: &History,
        now_ms: u64,
        cluster_ms: u64,
    ) -> Option<Self> {
        let restore = history.running_restore();
        let needs_maintenance = history.needs_maintenance(now_ms, cluster_ms);
        (needs_maintenance || restore.is_some()).then(|| Self {
            bucket: bucket.clone(),
            needs_maintenance,
            restore: restore.map(|restore| restore.id),
            is_cancelled: restore.is_some_and(|restore| restore.is_cancelled),
        })
    }
}
