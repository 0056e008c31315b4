//! `ashlar-fuzz [TARGET…] [--seconds N] [--seed N]`: inputs that grow out of good ones, until one breaks a promise.

#![expect(clippy::print_stdout, reason = "a command-line tool reports to its terminal")]

use anyhow::{Context, Result, bail};
use ashlar_fuzz::{Mutator, Target, target};
use ashlar_host::{Disk, Host};
use clap::Parser;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::time::Duration;

/// Throws bytes at every place where bytes come in from outside.
#[derive(Parser)]
struct Args {
    /// Only these: stored, frames, commands, lists, rows, cells, shards, log, snapshots, requests.
    targets: Vec<String>,
    /// How long each is tried.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// The first seed of the inputs. What is found depends on it alone.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Only this input, from a file: what was found before.
    #[arg(long)]
    input: Option<PathBuf>,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let host = Host::real();
    let wanted: Vec<_> = match args.targets.as_slice() {
        [] => ashlar_fuzz::targets().collect(),
        names => names
            .iter()
            .map(|name| target(name).with_context(|| format!("there is no target {name}")))
            .collect::<Result<_>>()?,
    };
    if let Some(path) = &args.input {
        let disk: &dyn Disk = &*host.disk;
        let input = disk.read(path).with_context(|| path.display().to_string())?;
        wanted.iter().for_each(|target| (target.run)(&input));
        println!("it breaks nothing");
        return Ok(());
    }
    let found = wanted.iter().filter(|target| !hold(&host, target, &args)).count();
    if found > 0 {
        bail!("{found} of {} targets broke a promise", wanted.len());
    }
    Ok(())
}

/// Whether a target holds for its time. An input that breaks it is kept.
fn hold(host: &Host, target: &Target, args: &Args) -> bool {
    let until = host.clock.now() + Duration::from_secs(args.seconds);
    let mutator = Mutator::new(args.seed, (target.seeds)());
    let mut count = 0_u64;
    while host.clock.now() < until {
        let input = mutator.next_input();
        if catch_unwind(AssertUnwindSafe(|| (target.run)(&input))).is_err() {
            println!(
                "{}: input {count} of seed {} breaks a promise; {}",
                target.name,
                args.seed,
                keep(host, target, &input)
            );
            return false;
        }
        count += 1;
    }
    println!("{}: {count} inputs, nothing found", target.name);
    true
}

fn keep(host: &Host, target: &Target, input: &[u8]) -> String {
    let disk: &dyn Disk = &*host.disk;
    let dir = PathBuf::from("target/fuzz");
    let path = dir.join(format!("{}-{:08x}", target.name, crc_fast::crc32_iso_hdlc(input)));
    match disk.create_dir_all(&dir).and_then(|()| disk.replace(&path, input)) {
        Ok(()) => format!("repeat it: cargo xtask fuzz {} --input {}", target.name, path.display()),
        Err(error) => format!("it could not be kept: {error}"),
    }
}
