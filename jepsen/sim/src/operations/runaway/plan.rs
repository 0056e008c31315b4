//! The choices of a run that do not depend on its timing.

use crate::options::{Dice, Fault, Options};

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) bucket: BucketKind,
    /// The first damage precedes the faults, so that the restore meets them.
    pub(super) attacks_early: bool,
    pub(super) first: Round,
    /// Its source is the restored bucket, whose versions share content.
    pub(super) second: Option<Round>,
}

#[derive(Debug)]
pub(super) struct Round {
    /// The name of its snapshot.
    pub(super) name: String,
    pub(super) source: SourceKind,
    pub(super) has_window: bool,
    /// The bytes that a quota leaves to the key.
    pub(super) spare_bytes: Option<u64>,
    pub(super) denies_all: bool,
    pub(super) cleanup: Cleanup,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BucketKind {
    Unversioned,
    Versioned,
    Suspended,
    Locked,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceKind {
    Snapshot,
    Time,
    /// A time that is pinned after the damage.
    Pinned,
}

/// The step after the restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cleanup {
    None,
    Purge,
    EndHistory,
}

impl Plan {
    pub(super) fn draw(options: &Options) -> Self {
        use BucketKind::{Locked, Suspended, Unversioned, Versioned};
        let dice = Dice::named(options.seed, "runaway plan");
        Self {
            bucket: dice.pick(&[Unversioned, Versioned, Suspended, Locked]),
            attacks_early: dice.percent(50),
            first: Round::draw(options, "first"),
            second: dice.percent(25).then(|| Round::draw(options, "second")),
        }
    }
}

impl Round {
    fn draw(options: &Options, name: &str) -> Self {
        let dice = Dice::named(options.seed, &format!("runaway {name} round"));
        // A gateway with a wrong clock can date the key's changes before the source's time.
        let (source, cleanup) = if options.faults.contains(&Fault::ClockJump) {
            (SourceKind::Snapshot, dice.pick(&[Cleanup::None, Cleanup::EndHistory]))
        } else {
            let source = dice.pick(&[SourceKind::Snapshot, SourceKind::Time, SourceKind::Pinned]);
            (source, dice.pick(&[Cleanup::None, Cleanup::Purge, Cleanup::EndHistory]))
        };
        Self {
            name: name.to_owned(),
            source,
            has_window: dice.percent(50) || source != SourceKind::Snapshot,
            denies_all: dice.percent(50),
            spare_bytes: dice.percent(30).then(|| dice.below(60_000)),
            cleanup,
        }
    }
}
