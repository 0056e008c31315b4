//! `ashlar-sim` runs real nodes and clients in one process, on virtual time with simulated disks and network.
//!
//! The seed determines the whole run. The exit code is 0 if nothing was found, and 3 after a finding.

#![expect(clippy::print_stdout, reason = "a command-line tool reports to its terminal")]

mod aimed;
mod client;
mod content;
mod invariants;
mod log;
mod losses;
mod machines;
#[cfg(test)]
mod migration;
mod models;
mod nemesis;
mod operations;
mod options;
mod record;
mod run;
mod s3_port;
mod scale;
mod second_site;
mod selection;
mod sleep;
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod standstill;
mod swarm;
mod webhook;
mod world;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use run::{Lie, Outcome};
use selection::Selection;
use std::path::PathBuf;
use std::process::ExitCode;
use tokio::runtime::{Builder, RngSeed, Runtime};

/// The system allocator would take a seventh of a run's time. No result depends on addresses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The exit code of a run that found something.
const FOUND: u8 = 3;

/// Simulates one cluster.
#[derive(Parser)]
#[command(subcommand_negates_reqs = true)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// The seed that determines the whole run.
    #[arg(long, required = true)]
    seed: Option<u64>,
    #[command(flatten)]
    selection: Selection,
    /// Write the trace to this file. The same seed gives the same bytes.
    #[arg(long)]
    trace: Option<PathBuf>,
    /// Write the history to this file, for `ashlar-check` to recheck or convert for Jepsen.
    #[arg(long)]
    history: Option<PathBuf>,
    /// Print the nodes' logs at this level and above, with virtual time.
    #[arg(long)]
    log: Option<String>,
    /// Plant a bug: the disks falsely report these syncs as done.
    #[arg(long)]
    lie: Option<About>,
    /// Enable a seeded bug, by its id in `jepsen/bugs`. Needs a build with seeded bugs.
    #[arg(long)]
    bug: Option<String>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Measures the idle control plane at several cluster sizes.
    Scale(scale::ScaleArgs),
    /// Lists the pairs of faults, workloads and features, with the reason if no seed combines them.
    Pairs,
}

#[derive(Clone, Copy, ValueEnum)]
enum About {
    /// The write-ahead log.
    Wal,
    /// The shards.
    Shards,
}

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    exit_on_panic();
    if let Some(id) = &args.bug {
        switch_on(id)?;
    }
    log::install(args.log.as_deref());
    if let Some(Command::Scale(sizes)) = &args.command {
        return Ok(if scale::run(sizes)? { ExitCode::SUCCESS } else { ExitCode::from(FOUND) });
    }
    if matches!(args.command, Some(Command::Pairs)) {
        swarm::print_pairs();
        return Ok(ExitCode::SUCCESS);
    }
    let seed = args.seed.context("--seed is required")?;
    let selection = args.selection.complete(seed);
    let options = selection.options(seed);
    // Print this first, in case the run aborts or hangs.
    println!("{options}\nthis run: {}\nas a scenario: --seed {seed}{selection}", this_run());
    let lie = args.lie.map(|about| match about {
        About::Wal => Lie("wal"),
        About::Shards => Lie("seg"),
    });
    let outcome = runtime(seed)?.block_on(run::run(options, lie))?;
    if let Some(path) = &args.trace {
        std::fs::write(path, &outcome.trace).context("the trace cannot be written")?;
    }
    if let Some(path) = &args.history {
        std::fs::write(path, outcome.history.to_lines())
            .context("the history cannot be written")?;
    }
    print_outcome(&outcome);
    #[cfg(feature = "seeded-bugs")]
    println!("it came to the seeded bug {} times", ashlar_types::seeded::made());
    if outcome.is_good() {
        return Ok(ExitCode::SUCCESS);
    }
    println!("again: {}", this_run());
    println!("with fewer faults: cargo xtask sim {} --shrink", arguments());
    Ok(ExitCode::from(FOUND))
}

fn runtime(seed: u64) -> std::io::Result<Runtime> {
    Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
        .build()
}

/// Treats any panic as a finding and exits, because later results would be meaningless.
fn exit_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        println!("found: a panic; again: {}", this_run());
        std::process::exit(FOUND.into());
    }));
}

/// The command line that repeats this run.
fn this_run() -> String {
    std::env::args().collect::<Vec<_>>().join(" ")
}

fn arguments() -> String {
    std::env::args().skip(1).collect::<Vec<_>>().join(" ")
}

#[cfg(feature = "seeded-bugs")]
fn switch_on(id: &str) -> Result<()> {
    let bug = ashlar_bugs::find(id).with_context(|| format!("no seeded bug is called {id}"))?;
    ashlar_types::seeded::switch_on(bug.id);
    Ok(())
}

#[cfg(not(feature = "seeded-bugs"))]
fn switch_on(id: &str) -> Result<()> {
    anyhow::bail!("{id}: this build has no seeded bugs; `cargo xtask bugs` makes one that has")
}

fn print_outcome(outcome: &Outcome) {
    for finding in &outcome.findings {
        println!("found {}: {}", finding.invariant, finding.what);
    }
    for anomaly in &outcome.report.anomalies {
        println!("found {anomaly}");
    }
    for doubt in &outcome.report.doubts {
        println!("doubt {doubt}");
    }
    let struck = outcome.struck.iter().map(|(name, count)| format!("{name} {count}"));
    println!("struck: {}", struck.collect::<Vec<_>>().join(", "));
    println!("{}; {:.1} simulated s", outcome.report, outcome.virtual_time.as_secs_f64());
}
