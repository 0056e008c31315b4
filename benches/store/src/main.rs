//! `ashlar-store-bench`: the shard store of one disk, on real files, through the functions that a node calls.

#![expect(clippy::print_stdout, reason = "a command-line tool reports to its terminal")]

mod churn;
mod load;
mod restart;
mod scale;
mod small_disk;
mod subject;

use anyhow::Result;
use clap::{Parser, Subcommand};
use std::path::PathBuf;

/// Measures a shard store; one line of JSON.
#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    verb: Verb,
    /// Where the store lies while it runs: on the disk that is to be measured.
    #[arg(long, global = true, default_value = "target/bench/store")]
    dir: PathBuf,
}

#[derive(Subcommand)]
enum Verb {
    /// Writes, reads, and a pass of the scrub.
    Load {
        /// How long each class is written.
        #[arg(long, default_value_t = 10.0)]
        seconds: f64,
    },
    /// Opens a disk after a clean stop and after a crash.
    Restart {
        /// How many there are.
        #[arg(long, default_value_t = 1_000_000)]
        shards: u64,
    },
    /// Replaces shards on disks that are 40 % and 70 % full.
    Churn {
        /// How often all are replaced: before it is measured, and again while it is.
        #[arg(long, default_value_t = 2)]
        turns: u64,
    },
    /// Memory, opening time, reads, listing and writes of one store.
    Scale {
        /// How many shards it holds.
        #[arg(long, default_value_t = 2_000_000)]
        shards: u64,
    },
    /// The first phase of `scale`.
    #[command(hide = true)]
    ScaleFill { shards: u64 },
    /// The second phase of `scale`.
    #[command(hide = true)]
    ScaleServe { shards: u64 },
    /// A part of `restart`: puts these shards.
    #[command(hide = true)]
    Fill {
        #[arg(long)]
        from: u64,
        #[arg(long)]
        to: u64,
        /// Ends as a process that is killed.
        #[arg(long)]
        crash: bool,
    },
    /// A part of `restart`: opens the disk, and ends as a process that is killed.
    #[command(hide = true)]
    Open,
}

#[tokio::main]
async fn main() -> Result<()> {
    let Args { verb, dir } = Args::parse();
    let phase = match verb {
        Verb::Fill { from, to, crash } => return restart::fill(&dir, from..to, crash).await,
        Verb::Open => Some(restart::open(&dir).await?),
        Verb::ScaleFill { shards } => Some(scale::fill(&dir, shards).await?),
        Verb::ScaleServe { shards } => Some(scale::serve(&dir, shards).await?),
        _ => None,
    };
    if let Some(report) = phase {
        println!("{report}");
        return Ok(());
    }
    // what a run that was ended has left
    subject::clear(&dir)?;
    std::fs::create_dir_all(&dir)?;
    let report = match verb {
        Verb::Load { seconds } => load::measure(&dir, seconds).await?,
        Verb::Restart { shards } => restart::measure(&dir, shards)?,
        Verb::Churn { turns } => churn::measure(&dir, turns).await?,
        Verb::Scale { shards } => scale::measure(&dir, shards)?,
        Verb::Fill { .. } | Verb::Open | Verb::ScaleFill { .. } | Verb::ScaleServe { .. } => {
            unreachable!("they have returned")
        }
    };
    subject::clear(&dir)?;
    println!("{report}");
    Ok(())
}
