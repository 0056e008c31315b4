//! The pieces of a verification, and `cargo xtask piece`, which runs one in the current directory.

use super::harnesses::{self, Inconclusive};
use super::records::{FAILED, INCONCLUSIVE, PASSED};
use crate::chaos::{self, RELEASES, Release};
use crate::counts::{self, Counts};
use crate::sim::{self, Program};
use crate::stages::{self, Stages, cargo};
use crate::tiers::{self, Tier};
use crate::{dist, e2e, python, semver};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::fs;
use std::process::Command;

/// Receives the result and the figures of the last piece.
pub(super) const RESULT_FILE: &str = "target/piece.json";
/// The shortest run of a piece whose length is adjustable.
const MINUTES_MIN: u64 = 2;
/// The time that a chaos run needs to start, and to check and compress its history.
const CHAOS_OVERHEAD_MINUTES: u64 = 5;
const DEEP_SEEDS: u64 = 240;
/// Runs that start a second apart get different seeds.
const SWEEP_SEEDS: u64 = 1_000;
/// This release stored policies that are now refused.
const LENIENT_RELEASE: &str = "ff765750";

pub(super) struct Piece {
    pub(super) name: String,
    /// The estimated duration on two cores, without the build.
    pub(super) minutes: u64,
    /// What its runs must add up to. Without targets, one run is enough.
    pub(super) targets: &'static [Target],
    kind: Kind,
}

pub(super) struct Target {
    pub(super) field: &'static str,
    pub(super) amount: f64,
    pub(super) unit: &'static str,
}

#[derive(Clone, Copy)]
enum Kind {
    ClusterTier,
    Lint,
    RustTests,
    Scenarios,
    Seeds,
    Suites(&'static str),
    Upgrade(Release),
    StoredPolicies,
    OperatorSeeds(&'static str),
    Semver,
    Sweep,
    /// A chaos schedule that runs for a given time.
    TimedChaos,
    /// A chaos schedule with fixed steps.
    Chaos,
    PowerCuts,
    SeededBugs,
    /// The seeded bugs that Rust tests detect.
    TestedBugs,
    Fuzz,
    Install,
    Emulation,
    Reproducible,
}

const SWEEP_TARGETS: &[Target] = &[Target { field: "count", amount: 10_000.0, unit: "seeds" }];
const CHAOS_TARGETS: &[Target] = &[
    Target { field: "minutes", amount: 60.0, unit: "minutes" },
    Target { field: "partitions", amount: 125.0, unit: "partitions" },
];
const POWER_CUT_TARGETS: &[Target] = &[
    Target { field: "kills", amount: 1_000.0, unit: "kills" },
    Target { field: "store_cuts", amount: 200.0, unit: "power losses of the shard store" },
    Target { field: "store_write_log_cuts", amount: 100.0, unit: "that drop unflushed writes" },
];

fn piece(name: impl Into<String>, minutes: u64, kind: Kind) -> Piece {
    Piece { name: name.into(), minutes, targets: &[], kind }
}

/// What the deep tier adds to the cluster tier.
fn deep() -> Vec<Piece> {
    let mut pieces = vec![
        piece("rust-tests", 40, Kind::RustTests),
        piece("scenarios", 10, Kind::Scenarios),
        piece("seeds", 20, Kind::Seeds),
    ];
    for group in e2e::groups() {
        pieces.push(piece(group, 25, Kind::Suites(group)));
    }
    for release in RELEASES {
        pieces.push(piece(format!("upgrade-{}", release.name()), 5, Kind::Upgrade(release)));
    }
    pieces.push(piece("stored-policies", 1, Kind::StoredPolicies));
    for seeds in ["1-30", "31-60", "61-90"] {
        pieces.push(piece(format!("operator-{seeds}"), 20, Kind::OperatorSeeds(seeds)));
    }
    pieces.push(piece("semver", 30, Kind::Semver));
    pieces
}

/// The long fault tests.
pub(super) fn long() -> Vec<Piece> {
    vec![
        // A shorter sweep has too few seeds to detect a fault that no longer strikes.
        Piece { targets: SWEEP_TARGETS, ..piece("sim", 30, Kind::Sweep) },
        piece("bugs", 30, Kind::SeededBugs),
        piece("tested-bugs", 15, Kind::TestedBugs),
        Piece { targets: POWER_CUT_TARGETS, ..piece("powercut", 15, Kind::PowerCuts) },
        piece("fuzz", 6, Kind::Fuzz),
        piece("smoke", 6, Kind::Chaos),
        Piece { targets: CHAOS_TARGETS, ..piece("storm", 20, Kind::TimedChaos) },
        Piece { targets: CHAOS_TARGETS, ..piece("random", 20, Kind::TimedChaos) },
        piece("zone", 20, Kind::TimedChaos),
        piece("operator", 20, Kind::Chaos),
        piece("rolling-upgrade", 5, Kind::Chaos),
    ]
}

/// The tests of what `cargo xtask dist` builds.
fn release() -> [Piece; 3] {
    [
        piece("install", 15, Kind::Install),
        piece("aarch64", 30, Kind::Emulation),
        piece("reproducible", 1, Kind::Reproducible),
    ]
}

pub(super) fn all() -> Vec<Piece> {
    let ci = [piece("cluster-tier", 25, Kind::ClusterTier), piece("lint", 10, Kind::Lint)];
    ci.into_iter().chain(deep()).chain(long()).chain(release()).collect()
}

pub(super) fn named(name: &str) -> Result<Piece> {
    all().into_iter().find(|piece| piece.name == name).with_context(|| {
        let names: Vec<String> = all().into_iter().map(|piece| piece.name).collect();
        format!("unknown piece {name:?}; expected one of {}", names.join(", "))
    })
}

impl Piece {
    /// How many minutes to run for if `available` are left, or `None` if the piece does not fit.
    pub(super) fn length_within(&self, available: u64) -> Option<u64> {
        let (shortest, available) = match self.kind {
            Kind::Sweep => (MINUTES_MIN, available),
            Kind::TimedChaos => (MINUTES_MIN, available.saturating_sub(CHAOS_OVERHEAD_MINUTES)),
            _ => (self.minutes, available),
        };
        // Only a target makes up for a shortened run.
        let shortest = if self.targets.is_empty() { self.minutes } else { shortest };
        (available >= shortest).then(|| available.min(self.minutes))
    }

    fn build(&self) -> Result<()> {
        let with_release = |release| {
            python::with_clients()?;
            chaos::build_released(release)?;
            stages::build("ashlar")
        };
        match self.kind {
            Kind::Lint => Ok(()),
            Kind::ClusterTier => {
                install_packages("cluster")?;
                tiers::build_cluster_tier()
            }
            Kind::RustTests => cargo("build --workspace --all-targets"),
            Kind::Scenarios | Kind::Seeds => Program::OfTests.build(),
            Kind::Suites(_) => {
                install_packages("deep")?;
                cargo("build --workspace --bins --example million")
            }
            Kind::Upgrade(release) => {
                with_release(release)?;
                stages::build("ashlar-chaos")
            }
            Kind::StoredPolicies => with_release(Release::named(LENIENT_RELEASE)?),
            Kind::OperatorSeeds(_) => with_release(RELEASES[0]),
            Kind::Semver => semver::prepare(&RELEASES),
            Kind::Sweep => Program::Optimised.build(),
            Kind::TimedChaos | Kind::Chaos => {
                install_packages("faults")?;
                harnesses::build_chaos(&self.name).map(drop)
            }
            Kind::PowerCuts => {
                install_packages("faults")?;
                stages::build("ashlar-powercut")
            }
            Kind::SeededBugs => crate::bugs_hunt().map(drop),
            Kind::TestedBugs => crate::harness("ashlar-bugs", &["--build-tests".to_owned()]),
            Kind::Fuzz => stages::build("ashlar-fuzz"),
            Kind::Install => {
                install_packages("release").and_then(|()| dist::build_for_installing())
            }
            Kind::Emulation => {
                install_packages("release").and_then(|()| dist::build_for_emulation())
            }
            Kind::Reproducible => install_packages("release").and_then(|()| dist::build_twice()),
        }
    }

    /// Runs the piece, and adds what it measured to `figures` even if it fails.
    fn run(&self, seed: u64, minutes: u64, figures: &mut Value) -> Result<()> {
        match self.kind {
            Kind::ClusterTier => {
                let counts = tiers::run_and_count(Tier::Cluster, &mut Stages::default())?;
                counts.report()?;
                ensure!(counts.covers_tier(), Inconclusive("tests were skipped"));
                Ok(())
            }
            Kind::Lint => crate::lint(&mut Stages::default()),
            Kind::RustTests => complete(&tiers::deep_rust_tests(seed)?),
            Kind::Scenarios => sim::run_scenarios(Program::OfTests, ""),
            Kind::Seeds => harnesses::sweep(Program::OfTests, seed, DEEP_SEEDS, None, figures),
            Kind::Suites(group) => complete(&e2e::group(group)?),
            Kind::Upgrade(release) => {
                complete(&counts::of_suite(&mut chaos::upgrade_from(release))?)
            }
            Kind::StoredPolicies => {
                complete(&e2e::stored_policies_test(Release::named(LENIENT_RELEASE)?.binary)?)
            }
            Kind::OperatorSeeds(seeds) => complete(&e2e::operator_test(seeds, RELEASES[0].binary)?),
            Kind::Semver => semver::check(&RELEASES),
            Kind::Sweep => {
                harnesses::sweep(Program::Optimised, seed, SWEEP_SEEDS, Some(minutes), figures)
            }
            Kind::TimedChaos => harnesses::chaos(&self.name, seed, Some(minutes), figures),
            Kind::Chaos => harnesses::chaos(&self.name, seed, None, figures),
            Kind::PowerCuts => harnesses::power_cuts(seed, figures),
            Kind::SeededBugs => crate::bugs(&[]),
            Kind::TestedBugs => crate::harness("ashlar-bugs", &["--tests".to_owned()]),
            Kind::Fuzz => crate::harness("ashlar-fuzz", &["--seed".to_owned(), seed.to_string()]),
            Kind::Install => complete(&dist::test_installing()?),
            Kind::Emulation => dist::test_under_emulation()?.report(),
            Kind::Reproducible => dist::compare_builds(),
        }
    }
}

fn install_packages(set: &str) -> Result<()> {
    let status = Command::new("bash").args([".ci/packages", set]).status()?;
    ensure!(status.success(), ".ci/packages {set} failed");
    Ok(())
}

fn complete(counts: &Counts) -> Result<()> {
    counts.report()?;
    ensure!(counts.skipped == 0, Inconclusive("tests were skipped"));
    Ok(())
}

#[derive(clap::Args)]
pub(crate) struct PieceArgs {
    /// A name from `cargo xtask verify --list`
    name: String,
    /// The first random seed (default: from the clock)
    #[arg(long)]
    seed: Option<u64>,
    /// The duration of sim, storm, random and zone
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=super::MINUTES_MAX))]
    minutes: Option<u64>,
    /// Only build and install what the piece needs
    #[arg(long)]
    build_only: bool,
}

/// Runs `cargo xtask piece`.
pub(crate) fn run(args: &PieceArgs) -> Result<()> {
    let piece = named(&args.name)?;
    piece.build()?;
    if args.build_only {
        return Ok(());
    }
    let mut figures = json!({});
    let seed = args.seed.unwrap_or_else(sim::fresh_base);
    let result = piece.run(seed, args.minutes.unwrap_or(piece.minutes), &mut figures);
    figures["result"] = json!(match &result {
        Ok(()) => PASSED,
        Err(error) if error.is::<Inconclusive>() => INCONCLUSIVE,
        Err(_) => FAILED,
    });
    fs::write(RESULT_FILE, figures.to_string()).context(RESULT_FILE)?;
    result
}

/// Runs the cluster tier and the deep pieces in the current directory. Each counts as one test.
pub(crate) fn deep_tier(seed: u64) -> Result<()> {
    let mut counts = Counts::default();
    for piece in [named("cluster-tier")?].into_iter().chain(deep()) {
        let result = piece.build().and_then(|()| piece.run(seed, piece.minutes, &mut json!({})));
        counts.record(&piece.name, result);
    }
    counts.report()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique() {
        let names: BTreeSet<String> = all().into_iter().map(|piece| piece.name).collect();
        assert_eq!(names.len(), all().len());
    }

    #[test]
    fn only_pieces_whose_runs_add_up_are_shortened() {
        let lengths = |name| [60, 14, 3].map(|left| named(name).unwrap().length_within(left));
        assert_eq!(lengths("sim"), [Some(30), Some(14), Some(3)]);
        assert_eq!(lengths("storm"), [Some(20), Some(9), None]);
        assert_eq!(lengths("zone"), [Some(20), None, None]);
        assert_eq!(lengths("powercut"), [Some(15), None, None]);
    }
}
