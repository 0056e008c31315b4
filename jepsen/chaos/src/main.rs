//! `ashlar-chaos SCHEDULE`: bad days of a real cluster, and a verdict about them.
//!
//! Six processes of the program under test, each in a network namespace and on a disk image of its own, behind a switch
//! of ours; clients that record; faults of a schedule, each seen to bite; and the checkers of `jepsen/check`. What stays
//! is a history, a verdict, a report and the logs. See the README for schedules and what they need.

#![expect(clippy::print_stdout, reason = "a command-line tool reports to its terminal")]

mod availability;
mod cluster;
mod company;
mod desk;
mod fault;
mod figures;
mod node;
mod operator;
mod report;
mod schedule;
mod soak;
mod steps;
mod stock_sdk;
mod switch;
mod upgrade;

use anyhow::{Context, Result, ensure};
use ashlar_powercut::machine;
use clap::Parser;
use cluster::Place;
use operator::Chore;
use procfs::process::Process;
use schedule::{Order, Schedule};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

const PREFIX: &str = "ashlar-chaos-";
const NAMESPACE_PREFIX: &str = "ashch-";

/// Bad days for a real cluster.
#[derive(Parser)]
struct Args {
    /// What happens.
    #[arg(value_enum)]
    schedule: Schedule,
    /// The program under test.
    #[arg(long, default_value = "target/debug/ashlar")]
    ashlar: PathBuf,
    /// Where images and mounts lie while it runs.
    #[arg(long, default_value = "target/chaos")]
    dir: PathBuf,
    /// Where history, verdict, report and logs stay.
    #[arg(long, default_value = "target/jepsen")]
    results: PathBuf,
    /// From which faults and the network's chances follow; by default the time.
    #[arg(long)]
    seed: Option<u64>,
    /// No new fault or step after so many minutes: 4, of `operator` 30.
    #[arg(long)]
    minutes: Option<u64>,
    /// Of `operator`: only these steps, which follow in the order of the day whatever is named first.
    #[arg(long, value_enum, value_delimiter = ',')]
    steps: Vec<Chore>,
    /// Limits `smoke`, `random` and `storm` to these faults, named as in the output.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<String>,
    /// Of `rolling-upgrade`: the program with which the nodes begin; by default the one under test.
    #[arg(long)]
    from: Option<PathBuf>,
    /// Of `rolling-upgrade`: the program that they get; by default the one under test.
    #[arg(long)]
    to: Option<PathBuf>,
    /// Of `rolling-upgrade`: the new program knows later versions of apply, and it fails if they are not raised.
    #[arg(long)]
    must_raise: bool,
    /// A Python that has boto3.
    #[arg(long, default_value = "target/e2e/venv/bin/python")]
    python: PathBuf,
    /// Processes on loopback, without root: kills, stops and rot only.
    #[arg(long)]
    local: bool,
    /// Set by the harness itself once it stands in a namespace of its own.
    #[arg(long, hide = true)]
    inside: bool,
}

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    if !args.local && !args.inside {
        if let Some(why) = cannot() {
            println!("SKIP chaos: {why} (--local does some of it without)");
            println!("0 passed, 0 failed");
            return Ok(ExitCode::SUCCESS);
        }
        // the client is a host of its own: this process moves into a namespace that ends with it
        let mut again = Command::new("unshare");
        again.arg("--net").arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
        return Err(again.arg("--inside").exec()).context("moving into a namespace");
    }
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(run(&args))
}

fn cannot() -> Option<String> {
    let programs = ["ip", "unshare", "nsenter", "fsfreeze"];
    let missing = programs.into_iter().find(|name| !machine::has(name));
    machine::cannot().or_else(|| missing.map(|name| format!("there is no {name}"))).or_else(|| {
        (!Path::new("/dev/net/tun").exists()).then(|| "there is no /dev/net/tun".to_owned())
    })
}

async fn run(args: &Args) -> Result<ExitCode> {
    for dir in machine::leftovers(&args.dir, PREFIX)? {
        tear_down(&dir)?;
    }
    let seed = args.seed.map_or_else(clock_seed, Ok)?;
    let pid = std::process::id();
    let dir = std::path::absolute(args.dir.join(format!("{PREFIX}{pid}")))?;
    std::fs::create_dir_all(&dir)?;
    let results =
        std::path::absolute(args.results.join(format!("chaos-{}-{seed}", args.schedule)))?;
    let _unless_none = std::fs::remove_dir_all(&results);
    std::fs::create_dir_all(&results)?;
    let (binary, order) = (program(args.from.as_ref(), args)?, order(args, seed)?);
    ensure!(
        args.schedule != Schedule::RollingUpgrade || binary != order.to,
        "both programs are {}: name another one, --from or --to (`cargo xtask chaos` builds one)",
        named(&binary)
    );
    println!(
        "chaos {}: {}, seed {seed}, {} minutes, {}",
        args.schedule,
        named(&binary),
        order.length.as_secs() / 60,
        results.display()
    );
    let place = Place {
        dir: dir.clone(),
        results,
        binary,
        commit: commit(),
        python: args.python.clone(),
        is_local: args.local,
        seed,
        for_operators: args.schedule == Schedule::Operator,
        has_one_range: args.schedule == Schedule::Availability,
    };
    let mut end = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    let outcome = tokio::select! {
        outcome = schedule::play(&order, &place) => outcome,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("stopped by Control-C")),
        _ = end.recv() => Err(anyhow::anyhow!("stopped by SIGTERM")),
    };
    let torn_down = tear_down(&dir);
    let (passed, failed) = match &outcome {
        Ok(facts) => {
            println!("PASS chaos {}: {facts}", args.schedule);
            (1, 0)
        }
        Err(error) => {
            println!(
                "FAIL chaos {}: {error:#}\n     see {}",
                args.schedule,
                place.results.display()
            );
            (0, 1)
        }
    };
    torn_down?;
    println!("{passed} passed, {failed} failed");
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn order(args: &Args, seed: u64) -> Result<Order> {
    let by_itself = if args.schedule == Schedule::Operator { 30 } else { 4 };
    let is_wanted = |chore: &Chore| args.steps.is_empty() || args.steps.contains(chore);
    Ok(Order {
        faults: args.faults.clone(),
        schedule: args.schedule,
        seed,
        length: Duration::from_secs(60 * args.minutes.unwrap_or(by_itself)),
        chores: Chore::ALL.into_iter().filter(is_wanted).collect(),
        to: program(args.to.as_ref(), args)?,
        must_raise: args.must_raise,
    })
}

/// The program that is named, or else the one under test.
fn program(named: Option<&PathBuf>, args: &Args) -> Result<PathBuf> {
    let path = named.unwrap_or(&args.ashlar);
    path.canonicalize().with_context(|| format!("no program {}: build it first", path.display()))
}

/// What a program or a directory is called in reports, which are published: its place in the checkout, where it lies there.
pub(crate) fn named(path: &Path) -> String {
    let here = std::env::current_dir().and_then(|here| here.canonicalize()).unwrap_or_default();
    path.strip_prefix(here).unwrap_or(path).display().to_string()
}

/// The commit of the checkout, and whether something differs from it.
fn commit() -> String {
    let said = machine::run(Command::new("git").args(["describe", "--always", "--dirty"]));
    said.map_or_else(|_| "unknown".to_owned(), |commit| commit.trim().to_owned())
}

fn clock_seed() -> Result<u64> {
    Ok(std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_secs())
}

/// The address of a host of the switch.
pub(crate) fn address(number: usize) -> String {
    format!("10.77.0.{}", number + 1)
}

/// Ends what a run left: processes whose command line names its directory, file systems, namespaces, cgroups.
fn tear_down(dir: &Path) -> Result<()> {
    let dir = std::path::absolute(dir)?;
    let name = dir.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let pid = name.strip_prefix(PREFIX).context("the directory of a run names its process")?;
    let ours = format!("{NAMESPACE_PREFIX}{pid}-");
    let cgroups = |controller: &str| Path::new("/sys/fs/cgroup").join(controller);
    // what is frozen does not even end by SIGKILL
    for name in names(&cgroups(node::FREEZER), &ours) {
        let state = cgroups(node::FREEZER).join(name).join(node::FREEZER_STATE);
        std::fs::write(state, node::THAWED).context("thawing what a run has frozen")?;
    }
    end_processes(&dir)?;
    for mount in machine::mounts_below(&dir)? {
        // a frozen file system cannot be unmounted; one that is not frozen refuses, and that is well
        let _unless_frozen = machine::run(Command::new("fsfreeze").arg("--unfreeze").arg(mount));
    }
    machine::tear_down(&dir)?;
    for name in names(Path::new("/run/netns"), &ours) {
        machine::run(Command::new("ip").args(["netns", "delete", &name]))?;
    }
    for controller in node::CONTROLLERS {
        for name in names(&cgroups(controller), &ours) {
            let cgroup = cgroups(controller).join(&name);
            std::fs::remove_dir(cgroup).with_context(|| format!("removing {name}"))?;
        }
    }
    Ok(())
}

fn names(dir: &Path, prefix: &str) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with(prefix)).collect()
}

/// SIGKILL to every process that was started in the run's directory, and waits until they are gone.
fn end_processes(dir: &Path) -> Result<()> {
    let needle = format!("{}/", dir.display());
    let is_ours = |process: &Process| {
        process.cmdline().unwrap_or_default().iter().any(|word| word.contains(&needle))
    };
    for _ in 0..500 {
        let processes = procfs::process::all_processes()?.flatten();
        let left: Vec<i32> = processes.filter(is_ours).map(|process| process.pid).collect();
        if left.is_empty() {
            return Ok(());
        }
        for pid in left.into_iter().filter_map(rustix::process::Pid::from_raw) {
            let _unless_gone = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    anyhow::bail!("processes of {} do not end", dir.display())
}
