//! `ashlar node`.

mod join;
mod remove;

use crate::cli::drain::{self, DrainArgs, How};
use crate::cli::node::join::JoinArgs;
use crate::cli::target::{AskArgs, member};
use crate::cli::{output, replicas};
use anyhow::{Result, bail};
use ashlar::disk_change::DiskStep;
use ashlar::operator::Member;
use ashlar::operator::select;
use ashlar::operator::stop_check::can_stop;
use ashlar::replica_change::ChangeReplicas;
use ashlar_api::topology::{ISSUE_JOIN_TOKEN, IssueJoinToken};
use ashlar_host::Host;
use clap::{Args, Subcommand};
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    verb: NodeVerb,
}

#[derive(Debug, Subcommand)]
enum NodeVerb {
    /// List the nodes and their state.
    Ls,
    /// Join this machine to an existing cluster.
    ///
    /// Prints the command that starts the new node. The command is idempotent.
    Join(JoinArgs),
    /// Print a one-time join token. Unlike `ashlar token`, this works with --endpoint.
    Token {
        /// Token lifetime in minutes.
        #[arg(long, default_value_t = 60)]
        minutes: u32,
    },
    /// Check whether a node can be stopped without interrupting reads or writes.
    ///
    /// Exits with status 1 if it cannot. The check covers data and metadata, and counts only nodes and disks that are
    /// online.
    CanStop {
        /// Node ID (such as node-3) or name.
        node: String,
        /// Reuse an audit up to this many seconds old; 0 forces a new audit.
        ///
        /// A slow audit may be reused for eight times its duration. No audit is reused after a node, disk or metadata
        /// voter has failed, returned, joined or left.
        #[arg(long, default_value_t = 600)]
        age_seconds: u64,
    },
    /// Move all data and metadata replicas off a node.
    Drain {
        /// Node ID (such as node-3) or name.
        node: String,
        #[command(flatten)]
        how: DrainArgs,
    },
    /// Cancel a drain and return the node to service.
    Undrain {
        /// Node ID (such as node-3) or name.
        node: String,
    },
    /// Permanently remove a node from the cluster.
    ///
    /// Drain the node and remove its disks first, or use --wait during the drain. The node ID is never reused.
    Remove {
        /// Node ID (such as node-3) or name.
        node: String,
        /// Only report what prevents the removal.
        #[arg(long)]
        dry_run: bool,
        /// Wait for the node's drain to finish, then remove its disks and the node. This continues after Ctrl-C.
        #[arg(long, conflicts_with = "dry_run")]
        wait: bool,
        /// Like --wait, but return at once. `ashlar status` shows the progress.
        #[arg(long, conflicts_with_all = ["dry_run", "wait"])]
        detach: bool,
    },
}

pub(crate) async fn run(host: Host, args: NodeArgs) -> Result<()> {
    let (member, json) = (|| member(&host, &args.ask), args.ask.json);
    match args.verb {
        NodeVerb::Join(args) => join::join(&host, args, json).await?,
        NodeVerb::Token { minutes } => {
            let issued =
                member()?.api().call(&ISSUE_JOIN_TOKEN, &IssueJoinToken { minutes }).await?;
            print!(
                "{}",
                if json { output::format::as_json(&issued)? } else { issued.token + "\n" }
            );
        }
        NodeVerb::Ls => print!("{}", output::nodes(&member()?.overview().await?, json)?),
        NodeVerb::CanStop { node, age_seconds } => {
            let age_max = Duration::from_secs(age_seconds);
            let (verdict, report) = can_stop(&member()?, &node, age_max).await?;
            print!("{}", output::audit::can_stop(&verdict, &report, json)?);
            if !verdict.can() {
                bail!("{} cannot be stopped: {}", verdict.node, verdict.refusals.join("; "));
            }
        }
        NodeVerb::Drain { node, how } => drain_node(&host, &member()?, &node, how, json).await?,
        NodeVerb::Undrain { node } => undrain_node(&host, &member()?, &node, json).await?,
        NodeVerb::Remove { node, dry_run, wait, detach } => {
            remove::remove(&host, &member()?, &node, How { dry_run, wait, json }, detach).await?;
        }
    }
    Ok(())
}

/// The disks are judged first: where they may not be emptied, nothing is begun.
async fn drain_node(
    host: &Host,
    member: &Member,
    name: &str,
    how: DrainArgs,
    json: bool,
) -> Result<()> {
    let overview = member.overview().await?;
    let node = select::node_named(&overview, name)?;
    let disks = select::disks_of_node(&overview, node);
    if how.dry_run {
        let held = replicas::held(&member.replicas().await?, node);
        if !json {
            println!(
                "{node} holds {held} range replicas, which would move to other metadata nodes"
            );
        }
    }
    if !disks.is_empty() {
        let step = How { dry_run: how.dry_run, wait: how.wait, json };
        drain::begin(host, member, disks.clone(), DiskStep::Drain, step).await?;
    }
    if how.dry_run {
        return Ok(());
    }
    let send = async || member.change_replicas(&ChangeReplicas::Drain { node, drain: true }).await;
    drain::repeat_if(how.wait, host, send, |()| true).await?;
    if how.wait {
        replicas::await_empty(host, member, node, json).await?;
        let step = How { dry_run: false, wait: true, json };
        if !disks.is_empty() {
            drain::change(host, member, disks, DiskStep::Drain, step).await?;
        }
    } else if disks.is_empty() && !json {
        println!("draining: {node} has no disks in use, so only its range replicas move");
    }
    Ok(())
}

async fn undrain_node(host: &Host, member: &Member, name: &str, json: bool) -> Result<()> {
    let overview = member.overview().await?;
    let node = select::node_named(&overview, name)?;
    member.change_replicas(&ChangeReplicas::Drain { node, drain: false }).await?;
    let disks = select::draining_of_node(&overview, node);
    if !disks.is_empty() {
        let how = How { json, ..How::default() };
        drain::change(host, member, disks, DiskStep::Undrain, how).await?;
    }
    Ok(())
}
