//! `ashlar disk`.

mod add;
mod replace;

use crate::cli::drain::{self, DrainArgs, How};
use crate::cli::output;
use crate::cli::target::{AskArgs, member};
use anyhow::Result;
use ashlar::disk_change::DiskStep;
use ashlar::operator::select;
use ashlar_host::Host;
use clap::{Args, Subcommand};

#[derive(Debug, Args)]
pub(crate) struct DiskArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    verb: DiskVerb,
}

#[derive(Debug, Subcommand)]
enum DiskVerb {
    /// List the disks with their state, usage and moving slots.
    Ls,
    /// Move all data off a disk.
    ///
    /// Refused if the other disks lack space, or if the data would no longer survive a node or zone failure.
    Drain {
        /// Disk ID from `disk ls`, or the disk's directory.
        disk: String,
        #[command(flatten)]
        how: DrainArgs,
    },
    /// Cancel a drain and return the disk to service.
    Undrain {
        /// Disk ID from `disk ls`, or the disk's directory.
        disk: String,
    },
    /// Declare an offline disk dead and rebuild its shards elsewhere.
    ///
    /// The disk cannot rejoin. Refused if data would become unreadable, unless --accept is given.
    Lose {
        /// Disk ID from `disk ls`.
        disk: String,
        /// Check whether the change is allowed, without making it.
        #[arg(long)]
        dry_run: bool,
        /// Proceed even if data is permanently lost. This cannot be undone.
        #[arg(long)]
        accept: bool,
    },
    /// Add a disk to a running node.
    ///
    /// Data is rebalanced automatically. The command is idempotent.
    Add {
        /// Node ID (such as node-3) or name.
        node: String,
        /// Absolute path of an empty directory on the node, where the new disk is mounted.
        directory: String,
        /// Check the directory and report its capacity, without adding it.
        #[arg(long)]
        dry_run: bool,
    },
    /// Replace a disk with a new one on the same running node.
    ///
    /// Adds the new disk, then drains the old one, or declares it dead if it is offline. Run the command again to
    /// resume after an interruption.
    Replace {
        /// ID or directory of the old disk.
        disk: String,
        /// Absolute path of an empty directory on the node, where the new disk is mounted.
        directory: String,
        /// Report the effect without changing anything.
        #[arg(long)]
        dry_run: bool,
        /// Show progress, and remove the old disk from the cluster once it is empty. This continues after Ctrl-C.
        #[arg(long, conflicts_with = "dry_run")]
        wait: bool,
        /// Like --wait, but return at once. `ashlar status` shows the progress.
        #[arg(long, conflicts_with_all = ["dry_run", "wait"])]
        detach: bool,
    },
    /// Permanently remove a disk that is drained, or dead and fully rebuilt.
    Remove {
        /// Disk ID from `disk ls`, or the disk's directory.
        disk: String,
        /// Check whether the change is allowed, without making it.
        #[arg(long)]
        dry_run: bool,
    },
}

pub(crate) async fn run(host: Host, args: DiskArgs) -> Result<()> {
    let member = member(&host, &args.ask)?;
    let json = args.ask.json;
    let (disk, step, how) = match args.verb {
        DiskVerb::Ls => {
            print!("{}", output::disks(&member.overview().await?, json)?);
            return Ok(());
        }
        DiskVerb::Add { node, directory, dry_run } => {
            return add::add(&member, &node, &directory, dry_run, json).await;
        }
        DiskVerb::Replace { disk, directory, dry_run, wait, detach } => {
            let old = select::disk_named(&member.overview().await?, &disk)?;
            let how = How { dry_run, wait, json };
            return replace::replace(&host, &member, old, &directory, how, detach).await;
        }
        DiskVerb::Drain { disk, how } => {
            (disk, DiskStep::Drain, How { dry_run: how.dry_run, wait: how.wait, json })
        }
        DiskVerb::Undrain { disk } => (disk, DiskStep::Undrain, How { json, ..How::default() }),
        DiskVerb::Remove { disk, dry_run } => {
            (disk, DiskStep::Remove, How { dry_run, json, ..How::default() })
        }
        DiskVerb::Lose { disk, dry_run, accept } => {
            let step = if accept { DiskStep::LoseAnyway } else { DiskStep::Lose };
            (disk, step, How { dry_run, json, ..How::default() })
        }
    };
    let disk = select::disk_named(&member.overview().await?, &disk)?;
    drain::change(&host, &member, vec![disk], step, how).await
}
