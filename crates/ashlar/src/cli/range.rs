//! `ashlar range`.

use crate::cli::target::{AskArgs, member};
use crate::cli::{output, replicas};
use anyhow::{Context, Result, bail};
use ashlar::operator::select;
use ashlar::operator::{Member, SplitRange};
use ashlar::replica_change::ChangeReplicas;
use ashlar_host::Host;
use ashlar_types::{BucketName, NodeId, RangeId, ReplicaMove};
use clap::{Args, Subcommand};
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct RangeArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    verb: RangeVerb,
}

#[derive(Debug, Subcommand)]
enum RangeVerb {
    /// List the metadata ranges with their keys, leader and voters.
    Ls,
    /// Move, add or remove a replica of a range.
    Move {
        /// Range ID from `range ls`, or root.
        range: String,
        /// Node ID or name that loses its replica.
        #[arg(long, value_delimiter = ',', required_unless_present = "to")]
        from: Vec<String>,
        /// ID or name of the node that receives a replica.
        #[arg(long, value_delimiter = ',')]
        to: Vec<String>,
        /// Cancel a move in progress. --from and --to must list the same nodes as `range ls`.
        #[arg(long, conflicts_with = "wait")]
        cancel: bool,
        /// Wait for the move to finish.
        #[arg(long)]
        wait: bool,
    },
    /// Merge a small range into the preceding range.
    ///
    /// Waits for the merge to finish. Ranges created by a split are merged automatically if they stay small and idle.
    Merge {
        /// Range ID from `range ls`.
        range: String,
    },
    /// Split a range in two.
    ///
    /// Waits for the split to finish. Large or busy ranges are split automatically.
    Split {
        /// ID of the range to split at its middle object.
        #[arg(required_unless_present = "bucket")]
        range: Option<String>,
        /// Split at --key in this bucket instead of giving a range.
        #[arg(long, requires = "key", conflicts_with = "range")]
        bucket: Option<String>,
        /// First key of the new range.
        #[arg(long, requires = "bucket")]
        key: Option<String>,
    },
}

pub(crate) async fn run(host: Host, args: RangeArgs) -> Result<()> {
    let member = member(&host, &args.ask)?;
    match args.verb {
        RangeVerb::Ls => {
            print!("{}", output::ranges(&member.replicas_and_leaders().await?, args.ask.json)?);
        }
        RangeVerb::Move { range, from, to, cancel, wait } => {
            let range = select::range_named(&range)?;
            let overview = member.overview().await?;
            let nodes = |names: &[String]| -> Result<Vec<NodeId>> {
                names.iter().map(|name| select::node_named(&overview, name)).collect()
            };
            let step = ReplicaMove { range, from: nodes(&from)?, to: nodes(&to)? };
            if cancel {
                member.change_replicas(&ChangeReplicas::CancelMove(step)).await?;
                print!("{}", output::ranges(&member.replicas_and_leaders().await?, args.ask.json)?);
                return Ok(());
            }
            replicas::move_replica(&host, &member, step, wait, args.ask.json).await?;
        }
        RangeVerb::Merge { range } => {
            let gone = select::range_named(&range)?;
            member.merge_range(gone).await?;
            await_range(&host, &member, gone, false).await?;
            print!("{}", output::ranges(&member.replicas_and_leaders().await?, args.ask.json)?);
        }
        RangeVerb::Split { range, bucket, key } => {
            let split = split_asked(range.as_deref(), bucket.as_deref().zip(key))?;
            let child = member.split_range(&split).await?;
            await_range(&host, &member, child, true).await?;
            print!("{}", output::ranges(&member.replicas_and_leaders().await?, args.ask.json)?);
        }
    }
    Ok(())
}

fn split_asked(range: Option<&str>, key: Option<(&str, String)>) -> Result<SplitRange> {
    if let Some((bucket, key)) = key {
        return Ok(SplitRange::Before { bucket: BucketName::parse(bucket)?, key });
    }
    let range = range.context("specify a range, or --bucket and --key")?;
    Ok(SplitRange::Middle(select::range_named(range)?))
}

/// How long a split may take: steps of a millisecond for every few hundred rows.
const SPLIT_PATIENCE: Duration = Duration::from_secs(120);

const SPLIT_POLL: Duration = Duration::from_millis(200);

/// Waits until the directory has a range, or has it no more.
async fn await_range(host: &Host, member: &Member, range: RangeId, is_there: bool) -> Result<()> {
    let began = host.clock.now();
    while member.replicas().await?.ranges.iter().any(|known| known.range.id == range) != is_there {
        if host.clock.now() - began > SPLIT_PATIENCE {
            bail!(
                "the change to {range} has not finished after {} s and continues in the background; check `ashlar range ls`",
                SPLIT_PATIENCE.as_secs()
            );
        }
        host.clock.sleep(SPLIT_POLL).await;
    }
    Ok(())
}
