//! The test tiers. Each includes the one before it; `docs/internals/test-tiers.md` lists their contents.

use crate::counts::{self, Counts};
use crate::e2e;
use crate::sim::{self, Simulation};
use crate::stages::{self, Stages, cargo};
use crate::verify::pieces;
use anyhow::Result;
use cargo_metadata::MetadataCommand;
use std::collections::BTreeSet;
use std::num::NonZero;

/// Tests whose path contains one of these run only in the deep tier.
const DEEP_TESTS: [&str; 2] = ["deep::", "crash_states::"];
/// Integration tests of this name start whole clusters, and are not built for the quick tier.
const CLUSTER_TESTS: &str = "cluster";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    Quick,
    Cluster,
    Deep,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct TestArgs {
    /// Add the cluster tests, all S3 clients, kill tests and regression seeds
    #[arg(long, conflicts_with = "deep")]
    cluster: bool,
    /// Run everything, with fresh seeds; needs root
    #[arg(long)]
    deep: bool,
    /// Repeat the fresh seeds of an earlier deep run
    #[arg(long, requires = "deep")]
    seed: Option<u64>,
}

impl TestArgs {
    pub(crate) const CI: Self = Self { cluster: true, deep: false, seed: None };

    fn tier(self) -> Tier {
        match (self.deep, self.cluster) {
            (true, _) => Tier::Deep,
            (false, true) => Tier::Cluster,
            (false, false) => Tier::Quick,
        }
    }
}

/// Runs a tier to its end, also after a failed test, and prints the totals.
pub(crate) fn run(args: TestArgs, stages: &mut Stages) -> Result<()> {
    let tier = args.tier();
    if tier == Tier::Deep {
        return pieces::deep_tier(args.seed.unwrap_or_else(sim::fresh_base));
    }
    run_and_count(tier, stages)?.report()
}

/// Runs the quick or the cluster tier.
pub(crate) fn run_and_count(tier: Tier, stages: &mut Stages) -> Result<Counts> {
    let targets = targets(tier)?;
    let mut simulation = stages.run("build", || {
        if tier == Tier::Quick {
            cargo(&format!("test {targets} --no-run"))?;
            stages::build("ashlar-sim")?;
            Simulation::quick()
        } else {
            build_cluster_tier()?;
            Simulation::regressions()
        }
    })?;
    // Real clusters mostly wait, so the simulation runs beside them at idle priority.
    let mut counts = simulation.behind(|| {
        let mut counts = stages.run("Rust tests", || rust_tests(tier, &targets, None))?;
        counts.add(stages.run("end to end", || e2e::run(tier))?);
        Ok(counts)
    })?;
    counts.record("simulation", stages.run("simulation", || simulation.finish()));
    if tier == Tier::Quick {
        println!("not built: the cluster tests and the harnesses (--cluster)");
    }
    Ok(counts)
}

/// Builds only what runs. The lint checks the benchmarks and the other harnesses.
pub(crate) fn build_cluster_tier() -> Result<()> {
    cargo("build --workspace --tests --lib --bin ashlar-kill")
}

/// Runs all Rust tests, including the deep and ignored ones. Property tests use `seed`.
pub(crate) fn deep_rust_tests(seed: u64) -> Result<Counts> {
    rust_tests(Tier::Deep, &targets(Tier::Deep)?, Some(seed))
}

/// Selects targets under `--workspace`: `-p` would change the features of dependencies and rebuild them.
fn targets(tier: Tier) -> Result<String> {
    match tier {
        Tier::Deep => return Ok("--workspace".to_owned()),
        Tier::Cluster => return Ok("--workspace --tests".to_owned()),
        Tier::Quick => {}
    }
    let packages = MetadataCommand::new().no_deps().exec()?.packages;
    let targets = packages.iter().flat_map(|package| &package.targets);
    let tests = targets.filter(|target| target.is_test() && target.name != CLUSTER_TESTS);
    let tests: BTreeSet<String> = tests.map(|test| format!(" --test {}", test.name)).collect();
    Ok(format!("--workspace --lib --bin ashlar --bin xtask{}", String::from_iter(tests)))
}

fn rust_tests(tier: Tier, targets: &str, fresh_seed: Option<u64>) -> Result<Counts> {
    // Many tests wait for timers, so one thread per core would leave the cores idle. Two per core overload a slow
    // machine, on which the cluster tests then miss their deadlines.
    let threads = 1 + std::thread::available_parallelism().map_or(1, NonZero::get);
    let mut command = stages::cargo_command(&format!(
        "test {targets} --no-fail-fast -- --test-threads {threads}"
    ));
    if tier < Tier::Deep {
        command.args(DEEP_TESTS.iter().flat_map(|path| ["--skip", path]));
    } else {
        command.arg("--include-ignored");
    }
    // The fixed seed of the other tiers is in `.cargo/config.toml`.
    command.envs(fresh_seed.map(|seed| ("PROPTEST_RNG_SEED", seed.to_string())));
    counts::of_cargo_test(&mut command)
}
