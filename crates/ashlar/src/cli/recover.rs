//! `ashlar recover`: shows the plan, asks, and prints the next steps.

use crate::cli::external_key::ExternalKeyArgs;
use crate::cli::output::format::table;
use crate::cli::path::expanded_path;
use crate::cli::prompt::{self, Confirmation};
use crate::ownership;
use anyhow::{Result, bail, ensure};
use ashlar::config::{NodeConfig, paths};
use ashlar_host::Host;
use ashlar_server::recover::{self, Action, Installed, Plan, Request, Salvage, SalvagedRange};
use ashlar_types::{NodeId, RangeId};
use clap::Args;
use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Data directories of one or more nodes, in any order. Ranges such as `/mnt/disk{1...4}` are expanded.
    #[arg(required_unless_present = "config")]
    dirs: Vec<PathBuf>,
    /// Configuration file of a node, in place of its directories. May be repeated.
    #[arg(long, value_name = "FILE", value_parser = expanded_path())]
    config: Vec<PathBuf>,
    /// A backup to use for ranges that have no newer source. May be repeated.
    #[arg(long, value_name = "DIR", value_parser = expanded_path())]
    backup: Vec<PathBuf>,
    /// For nodes on separate machines: a directory that is shared, or copied from each machine to the next. Each run adds the
    /// local metadata, and the last one recovers.
    #[arg(long, value_name = "DIR", value_parser = expanded_path())]
    exchange: Option<PathBuf>,
    /// ID or name of a node whose disks are lost. May be repeated.
    #[arg(long, value_name = "NODE")]
    without: Vec<String>,
    /// Recover even if some ranges have no source, or all disks have been replaced since the source was written.
    #[arg(long)]
    accept_loss: bool,
    /// Redo a recovery after finding a better source: use restore generation N, and discard all writes since that recovery.
    #[arg(long, value_name = "N")]
    from_generation: Option<u64>,
    /// Only show the plan.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    external_key: ExternalKeyArgs,
}

pub(crate) async fn run(host: Host, args: RecoverArgs) -> Result<()> {
    let nodes = nodes(&host, &args).await?;
    let mut request = Request::default();
    (request.nodes, request.backups, request.exchange) =
        (nodes.clone(), args.backup, args.exchange);
    (request.without, request.accept_loss) = (args.without, args.accept_loss);
    request.from_generation = args.from_generation;
    let plan = recover::plan(&host, request).await?;
    plan.problems.iter().for_each(|problem| println!("Skipped: {problem}"));
    if matches!(plan.action, Action::Restore(_) | Action::Contribute(_) | Action::Refuse(_)) {
        for (node, dir) in plan.absent_directories(&host) {
            println!(
                "Not examined: node directory {} of {node}. If its disk is only unmounted, mount it: it may hold newer metadata.",
                dir.display()
            );
        }
        for (node, disk) in plan.absent_disks(&host) {
            println!(
                "Not examined: disk {disk} of {node}. Unless it is lost, mount and list it: it may hold much newer metadata."
            );
        }
    }
    println!("{}", describe(&plan)?);
    if plan.lacks_hold() {
        println!("{NO_HOLD}");
    }
    if plan.reverts_placement(&host) {
        println!("{OLD_MAP}");
    }
    if args.dry_run || plan.action == Action::Nothing {
        println!("Nothing was changed.");
        return Ok(());
    }
    ensure!(
        args.confirmation.yes || is_confirmed()?,
        "not confirmed, so nothing was changed; pass --yes to skip the question"
    );
    let installed = ownership::preserved(&host, &nodes, Box::pin(plan.execute(&host))).await?;
    for (configured, used) in plan.relocated_directories(&host) {
        println!(
            "{} is missing or unusable, so its node continues in {}. Do not move that directory.",
            configured.display(),
            used.display()
        );
    }
    println!(
        "\n{}Next steps:",
        if installed.is_some() { "The metadata was recovered. " } else { "" }
    );
    for (number, step) in (1..).zip(next_steps(&plan, installed.as_ref())) {
        println!("{number}. {step}");
    }
    Ok(())
}

/// An unreadable directory would look wiped, and an older source would be chosen, so it is an error.
async fn nodes(host: &Host, args: &RecoverArgs) -> Result<Vec<NodeConfig>> {
    let dirs = paths::expand_all(&*host.disk, &args.dirs)?;
    let (mut nodes, unowned) = recover::group_directories(host, &dirs)?;
    for dir in unowned {
        ownership::check_access(host, &NodeConfig::on_disks(&dir, std::slice::from_ref(&dir)))
            .await?;
        println!("Skipped: {} holds no node identity", dir.display());
    }
    for file in &args.config {
        nodes.push(NodeConfig::load(&host.disk, file)?);
    }
    for node in &mut nodes {
        args.external_key.clone().apply(node);
        ownership::check_access(host, node).await?;
    }
    Ok(nodes)
}

fn describe(plan: &Plan) -> Result<String> {
    Ok(match (&plan.action, &plan.salvage) {
        (Action::Refuse(reason), salvage) => {
            salvage.iter().for_each(|salvage| println!("{}", sources(salvage)));
            bail!("{reason}")
        }
        (Action::Resync(nodes), _) => format!(
            "Every range has a quorum without {0}, so no write is lost.\n\
             Plan: rename the outdated metadata of {0} to `meta.replaced-N`, so that it resyncs from the other nodes.",
            names(nodes)
        ),
        (Action::Contribute(_), _) => "One machine cannot tell whether the cluster has a quorum. If you have not tried to start the nodes, do that first.\n\
            Plan: copy this machine's metadata to the exchange directory, and rename the original to `meta.replaced-N`.".to_owned(),
        (Action::Restore(node), Some(salvage)) => {
            let mut text = format!("{}\n{}\n", sources(salvage), if salvage.is_lossless() { LOSSLESS } else { LOSSY });
            if !plan.absent.is_empty() {
                text += &format!("Not examined: {}. Any newer metadata there will be discarded.\n", names(&plan.absent));
            }
            text + &format!("Plan: rename the existing metadata to `meta.replaced-N`, and restore these ranges to {node}.")
        }
        (_, Some(_)) => "No recovery is needed: every range has a quorum. Start the nodes.".to_owned(),
        (_, None) => "No recovery is needed: the cluster is running and every range has a leader. Start any stopped node.".to_owned(),
    })
}

fn sources(salvage: &Salvage) -> String {
    let row = |(&id, range): (&RangeId, &SalvagedRange)| {
        let name = if id == RangeId::ROOT { "root".to_owned() } else { id.to_string() };
        let seconds = i64::try_from(range.time_ms / 1000).ok().filter(|&seconds| seconds > 0);
        let time = seconds.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
        let loss = match range.is_complete {
            true => "nothing",
            false if range.generation < salvage.generation => {
                "later writes, and all since the last restore"
            }
            false => "later writes",
        };
        vec![
            name,
            range.source.to_string(),
            time.map_or_else(|| "-".to_owned(), |time| time.to_string()),
            loss.to_owned(),
        ]
    };
    let missing =
        |id: RangeId| [&id.to_string(), "none", "-", "all objects"].map(str::to_owned).to_vec();
    let rows = salvage.ranges.iter().map(row).chain(salvage.missing().into_iter().map(missing));
    table(&["RANGE", "NEWEST SOURCE", "LAST CHANGE", "MAY BE LOST"], rows)
}

fn next_steps(plan: &Plan, installed: Option<&Installed>) -> Vec<String> {
    if let Action::Contribute(next) = &plan.action {
        return vec![
            "Leave all nodes stopped. Unless the exchange directory is shared, copy it to the next machine.".to_owned(),
            format!("Run the command with --exchange on: {}. If the disks of a node are lost, add `--without NODE`.", names(next)),
        ];
    }
    let mut steps = vec!["Start the nodes with their usual commands. `ashlar status` shows which disks need replacing, and when redundancy is restored.".to_owned()];
    let Some(installed) = installed else { return steps };
    if !plan.absent.is_empty() {
        steps.push(format!(
            "Do not start {} yet. Once the cluster is running, run `ashlar recover` on each of them first, or remove those that are lost.",
            names(&plan.absent)
        ));
    }
    for subject in &installed.access_conflicts {
        steps.push(format!("Review {subject}: the changes before and after the earlier recovery conflict, so repeat any revocation or rotation."));
    }
    if installed.is_access_paused {
        steps.push(CONFIRM.to_owned());
    }
    for bucket in &installed.created_buckets {
        steps.push(format!("Review the new bucket {bucket}. It holds objects whose bucket was deleted or could not be recovered."));
    }
    if let Some(salvage) = &plan.salvage {
        let generation = salvage.ranges.values().map(|range| range.generation).max().unwrap_or(0);
        steps.push(format!("Check your newest objects. If you find a better source, stop the nodes and repeat with `--from-generation {generation}`."));
        steps.push(RELEASE.to_owned());
    }
    steps
}

fn is_confirmed() -> Result<bool> {
    print!("Continue? [y/N] ");
    std::io::stdout().flush()?;
    Ok(prompt::reads_yes()?)
}

fn names(nodes: &BTreeSet<NodeId>) -> String {
    Vec::from_iter(nodes.iter().map(ToString::to_string)).join(", ")
}

const LOSSLESS: &str = "No acknowledged write is lost.";
const LOSSY: &str = "A single surviving replica can lack the last acknowledged writes, and a current archive the last 10 s.\n\
    Check the root's last change: if it is more than a few minutes before the failure, these sources are outdated.";
const CONFIRM: &str = "Repeat any lost changes to keys, policies and object locks, then run `ashlar cluster confirm-restore`. \
    Until then only the root key works and lifecycle rules are paused.";
const RELEASE: &str = "Run `ashlar cluster audit`. If nothing is missing or unknown, and `ashlar status` reports no newer or possibly newer metadata, run `ashlar backup release --recovery`. \
    Until then the data from before the recovery stays on the disks, even if it is deleted or moved. Backups keep their own holds.";
const NO_HOLD: &str = "Warning: found no hold for that generation. If it was released, objects that were deleted, overwritten, \
    re-encoded or moved since will be unreadable.";
const OLD_MAP: &str = "Warning: disks and placement groups return to their state in that generation. Backups saved since \
    may become unreadable, so first copy any objects that you need from the running cluster.";
