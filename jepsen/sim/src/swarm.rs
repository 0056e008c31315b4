//! Swarm testing: each seed switches on a random subset of all faults, workloads and features.
//!
//! The candidates are the variants of the enums, and each has a generator that depends only on the seed and its name. A new
//! variant is therefore drawn without being listed here, and changes no other choice unless it excludes it.

use crate::aimed::is_harmless;
use crate::options::{Dice, Fault, Feature, Part, Work};

/// The share of seeds that draw only harmless faults. Only these check that no read fails and no garbage remains.
const CALM_PERCENT: u64 = 10;

/// Parts that no seed combines. If both sides are drawn, the one in `parts` stays.
struct Exclusion {
    parts: &'static [Part],
    excludes: fn(Part) -> bool,
    reason: &'static str,
}

const STALL_LIMITS: &[Part] = &[
    Part::Fault(Fault::PartialPartitions),
    Part::Fault(Fault::RootOutage),
    Part::Fault(Fault::NodeFailures),
];

const EXCLUSIONS: &[Exclusion] = &[
    Exclusion {
        parts: STALL_LIMITS,
        excludes: |other| other == Part::Feature(Feature::Devices),
        reason: "stalls are measured with one disk per node",
    },
    Exclusion {
        parts: &[
            Part::Fault(Fault::MoveSlots),
            Part::Fault(Fault::ReturnSlots),
            Part::Fault(Fault::WaitingGarbage),
        ],
        excludes: |other| other == Part::Feature(Feature::Devices),
        reason: "these faults choose the targets of moves themselves, without regard to classes",
    },
    Exclusion {
        parts: STALL_LIMITS,
        excludes: |other| {
            matches!(other, Part::Fault(_) | Part::Work(Work::Replicate | Work::Failover))
        },
        reason: "the limits on stalls hold for a single fault, and a second cluster adds its own",
    },
    Exclusion {
        parts: STALL_LIMITS,
        excludes: |other| matches!(other, Part::Work(Work::History | Work::Runaway | Work::Large)),
        reason: "stalls are measured on a fixed topology with one data range",
    },
    Exclusion {
        parts: &[Part::Work(Work::Failover)],
        excludes: |other| matches!(other, Part::Work(Work::Buckets) | Part::Fault(Fault::Revoke)),
        reason: "a forced promotion may undo the deletion of a bucket or a key; C16 checks what must remain",
    },
    Exclusion {
        parts: &[Part::Work(Work::Failover)],
        excludes: |other| other == Part::Work(Work::Migrate),
        reason: "a bucket that is being migrated is not sent to the other site, which a handover waits for",
    },
    Exclusion {
        parts: &[Part::Work(Work::Failover)],
        excludes: |other| other == Part::Work(Work::Runaway),
        reason: "a secondary site does not restore settings, and a forced promotion may undo restored ones",
    },
];

/// The chance that a seed draws a part, in percent. It is lower for parts that need much CPU time.
fn percent(part: Part) -> u64 {
    match part {
        Part::Fault(Fault::PartialPartitions | Fault::RootOutage | Fault::NodeFailures) => 1,
        Part::Fault(Fault::MoveSlots | Fault::ReturnSlots) | Part::Work(Work::Large) => 3,
        // Each of these occupies its injector for most of a run.
        Part::Fault(
            Fault::KillBuilder
            | Fault::KillFilled
            | Fault::CutFilled
            | Fault::KillHeir
            | Fault::TearTails
            | Fault::GiveUpMove
            | Fault::RotKept
            | Fault::WaitingGarbage
            | Fault::SplitMoving,
        ) => 5,
        Part::Fault(Fault::Kill | Fault::Partition | Fault::Split | Fault::Merge) => 35,
        Part::Fault(_) => 12,
        Part::Work(Work::Replicate | Work::Failover | Work::History | Work::Runaway) => 10,
        Part::Work(_) => 22,
        Part::Feature(Feature::Devices) => 20,
        Part::Feature(_) => 35,
    }
}

/// The parts that `seed` switches on, except for those that conflict with the `given` ones.
pub(crate) fn draw(seed: u64, given: &[Part]) -> Vec<Part> {
    let mut parts = Part::all();
    parts.retain(|&part| Dice::named(seed, &part.name()).percent(percent(part)));
    parts.retain(|&part| given.iter().all(|&other| conflict(part, other).is_none()));
    if Dice::named(seed, "calm").percent(CALM_PERCENT) {
        parts.retain(|part| !matches!(part, Part::Fault(fault) if !is_harmless(fault)));
    }
    for exclusion in EXCLUSIONS {
        for part in exclusion.parts {
            if parts.contains(part) {
                parts.retain(|other| other == part || !(exclusion.excludes)(*other));
            }
        }
    }
    parts
}

/// The reason why two parts are never drawn together.
fn conflict(one: Part, other: Part) -> Option<&'static str> {
    let applies = |exclusion: &&Exclusion| {
        let excludes = |a, b| exclusion.parts.contains(&a) && (exclusion.excludes)(b);
        one != other && (excludes(one, other) || excludes(other, one))
    };
    EXCLUSIONS.iter().find(applies).map(|exclusion| exclusion.reason)
}

/// Prints a line `ONE OTHER` for each pair, followed by the reason if it is excluded.
pub(crate) fn print_pairs() {
    let all = Part::all();
    for (at, &one) in all.iter().enumerate() {
        for &other in &all[..at] {
            let reason = conflict(one, other).map(|reason| format!(" excluded: {reason}"));
            println!("{} {}{}", one.name(), other.name(), reason.unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_is_drawn_but_never_with_one_that_it_excludes() {
        let mut missing = Part::all();
        for seed in 0..2_000 {
            let parts = draw(seed, &[]);
            missing.retain(|part| !parts.contains(part));
            for &one in &parts {
                assert_eq!(parts.iter().find_map(|&other| conflict(one, other)), None, "{seed}");
            }
        }
        assert_eq!(missing, []);
    }

    #[test]
    fn no_two_parts_share_a_name() {
        for part in Part::all() {
            assert_eq!(Part::parse(&part.name()), Ok(part));
        }
    }
}
