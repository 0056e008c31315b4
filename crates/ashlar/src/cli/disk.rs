//! `ashlar disk`.

mod add;
mod replace;

use crate::cli::drain::{self, DrainArgs, How};
use crate::cli::output;
use crate::cli::prompt::{self, Confirmation};
use crate::cli::target::{AskArgs, member};
use anyhow::{Result, ensure};
use ashlar::config::paths;
use ashlar::disk_change::{DiskStep, slots_on};
use ashlar::operator::{Member, Overview, detach, select};
use ashlar_api::Empty;
use ashlar_api::devices::{DISK_CLASSES, SET_DISK_CLASS, SetDiskClass};
use ashlar_api::disk_health::DISK_HEALTH;
use ashlar_control::overview::mount_point;
use ashlar_host::Host;
use ashlar_server::operator::confirmed_overview::confirmed_overview;
use ashlar_server::operator::node_removal::removal_warning;
use ashlar_types::DiskId;
use clap::{Args, Subcommand};
use std::collections::BTreeSet;
use std::path::Path;

#[derive(Debug, Args)]
pub(crate) struct DiskArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    verb: DiskVerb,
}

#[derive(Debug, Subcommand)]
enum DiskVerb {
    /// List the disks with their state, class, usage and moving slots.
    Ls,
    /// Set the device class of a disk, instead of the detected one.
    ///
    /// Data that is restricted to the old class moves to other disks.
    Class {
        /// Disk ID from `disk ls`, or the disk's directory.
        disk: String,
        /// ssd or hdd.
        class: String,
        /// Allow the old class to tolerate fewer failures.
        #[arg(long)]
        accept: bool,
    },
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
    /// The disk rejoins if it returns intact. Refused if data would become unreadable, unless --accept is given.
    Lose {
        /// Disk ID from `disk ls`, or the disk's directory.
        disk: String,
        /// Only check whether the change is allowed.
        #[arg(long)]
        dry_run: bool,
        /// Proceed even if data is lost. The loss is permanent unless the disk works again before it is removed.
        #[arg(long)]
        accept: bool,
    },
    /// Add a disk to a running node.
    ///
    /// Data is rebalanced automatically. The command is idempotent.
    Add {
        /// Node ID (such as node-3) or name.
        node: String,
        /// Empty directory on the node, where the new disk is mounted. With --endpoint, the path must be absolute.
        directory: String,
        /// Only check the directory and report its capacity.
        #[arg(long)]
        dry_run: bool,
    },
    /// Replace a disk with a new one on the same running node.
    ///
    /// Adds the new disk, then drains the old one, or declares it dead if it is offline. Repeat it to
    /// resume after an interruption.
    Replace {
        /// ID or directory of the old disk.
        disk: String,
        /// Empty directory on the node, where the new disk is mounted. With --endpoint, the path must be absolute.
        directory: String,
        /// Only report the effect.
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
        /// Only check whether the change is allowed.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

pub(crate) async fn run(host: Host, args: DiskArgs) -> Result<()> {
    let member = member(&host, &args.ask)?;
    let json = args.ask.json;
    // Only a node's reply lists its directories, so a lost ping would hide them.
    let overview = match args.verb {
        DiskVerb::Ls => member.overview().await?,
        _ => confirmed_overview(|| member.overview()).await?,
    };
    let is_local = args.ask.endpoint()?.is_none();
    let path = |name: &str| {
        if is_local { local_path(&host, &overview, name) } else { Ok(name.to_owned()) }
    };
    let find = |name: &str| match path(name)? {
        path if overview.disks_in(&path).is_empty() => select::disk_named(&overview, name),
        path => select::disk_named(&overview, &path),
    };
    let (disk, step, how) = match args.verb {
        DiskVerb::Ls => {
            // Earlier releases lack the operation. The figures are then shown as unknown.
            let health = member.api().call(&DISK_HEALTH, &Empty {}).await.unwrap_or_default();
            let classes = member.api().call(&DISK_CLASSES, &Empty {}).await.unwrap_or_default();
            print!("{}", output::disks(&overview, &health, &classes, json)?);
            return Ok(());
        }
        DiskVerb::Class { disk, class, accept } => {
            let mut request = SetDiskClass::default();
            (request.disk, request.accept) = (find(&disk)?.to_string(), accept);
            request.device = class.to_ascii_lowercase();
            let done = member.api().call(&SET_DISK_CLASS, &request).await?;
            let text = format!("Disk {} now has the class {}.\n", request.disk, request.device);
            print!("{}", if json { output::format::as_json(&done)? } else { text });
            return Ok(());
        }
        DiskVerb::Add { node, directory, dry_run } => {
            return add::add(&member, &node, &path(&directory)?, dry_run, json).await;
        }
        DiskVerb::Replace { disk, directory, dry_run, wait, detach } => {
            let (old, directory) = (find(&disk)?, path(&directory)?);
            let how = How { dry_run, wait, json };
            return replace::replace(&host, &member, old, &directory, how, detach).await;
        }
        DiskVerb::Drain { disk, how } => {
            (disk, DiskStep::Drain, How { dry_run: how.dry_run, wait: how.wait, json })
        }
        DiskVerb::Undrain { disk } => (disk, DiskStep::Undrain, How { json, ..How::default() }),
        DiskVerb::Remove { disk, dry_run, confirmation } => {
            let id = find(&disk)?;
            // A disk that still has slots is refused anyway.
            if slots_on(&overview.map, id) == 0 {
                confirm_removal(&member, id, dry_run, confirmation).await?;
            }
            (disk, DiskStep::Remove, How { dry_run, json, ..How::default() })
        }
        DiskVerb::Lose { disk, dry_run, accept } => {
            let step = if accept { DiskStep::LoseAnyway } else { DiskStep::Lose };
            (disk, step, How { dry_run, json, ..How::default() })
        }
    };
    let disk = find(&disk)?;
    drain::change(&host, &member, vec![disk], step, how).await?;
    if how.wait { drain::check(&detach::wait(&host, &member, disk).await?) } else { Ok(()) }
}

async fn confirm_removal(
    member: &Member,
    disk: DiskId,
    dry_run: bool,
    confirmation: Confirmation,
) -> Result<()> {
    let Some(risk) = removal_warning(member, disk).await else { return Ok(()) };
    let warning = format!("Warning: {risk}.");
    if dry_run {
        prompt::tell(&warning);
    } else {
        ensure!(confirmation.continues_after(&warning)?, "nothing was changed");
    }
    Ok(())
}

/// Makes a path absolute. It may be meant for another machine, so links are followed only if they lead to a known disk.
fn local_path(host: &Host, overview: &Overview, name: &str) -> Result<String> {
    let absolute = std::path::absolute(paths::expand_one(&*host.disk, Path::new(name))?)?;
    let spelled = absolute.display().to_string();
    if !overview.disks_in(&spelled).is_empty() {
        return Ok(spelled);
    }
    let resolve = |path: &Path| match host.disk.responds(&[path.to_owned()]) {
        true => host.disk.resolve(path),
        false => path.to_owned(),
    };
    let wanted = resolve(&absolute);
    let known = overview.nodes.iter().flat_map(|node| &node.disks).map(|disk| &disk.directory);
    let known = BTreeSet::from_iter(known).into_iter().map(|dir| (dir, resolve(Path::new(dir))));
    let same = known.filter(|(_, real)| mount_point(real) == mount_point(&wanted));
    Ok(match same.max_by_key(|(_, real)| *real == wanted) {
        Some((dir, _)) => dir.clone(),
        None if name.starts_with("..") => wanted.display().to_string(),
        None => spelled,
    })
}
