//! `ashlar cluster`.

mod access;
mod lost;

use crate::cli::backup::{self, BackupVerb};
use crate::cli::output;
use crate::cli::output::verified::Verified;
use crate::cli::prompt::Confirmation;
use crate::cli::target::{AskArgs, member};
use anyhow::Result;
use ashlar_host::Host;
use clap::{Args, Subcommand};
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    verb: ClusterVerb,
}

#[derive(Debug, Subcommand)]
enum ClusterVerb {
    /// Check for missing and orphaned shards.
    ///
    /// Missing shards are queued for repair, and orphaned shards for deletion after a grace period.
    Audit,
    /// Show how many more failures the objects tolerate, and list lost objects.
    ///
    /// The figures cover data and metadata, and count only nodes and disks that are online.
    Durability {
        /// List this many of the objects with the lowest fault tolerance (at most 1000).
        #[arg(long, default_value_t = 0)]
        worst: usize,
        /// Reuse an audit up to this many seconds old; 0 forces a new audit.
        ///
        /// A slow audit may be reused for eight times its duration. No audit is reused after a node, disk or metadata
        /// voter has failed, returned, joined or left.
        #[arg(long, default_value_t = 86_400)]
        age_seconds: u64,
    },
    /// List the object versions that are lost, or accept their loss.
    ///
    /// Scans the metadata and checks the disks. A version that an offline or failed disk may bring back is
    /// unreachable: it is only counted, and never accepted.
    Lost(lost::LostArgs),
    /// The same as `ashlar backup`, which is the preferred spelling.
    Snapshot {
        #[command(subcommand)]
        verb: BackupVerb,
    },
    /// Replace the root key on all nodes, and print the new one.
    RotateRootKey(access::RotateArgs),
    /// Replace the internal certificate authority and the TLS keys of all nodes.
    ///
    /// Run it against a metadata node while all nodes are online. Keys on removed disks and unused join tokens stop working.
    /// The command can be interrupted and repeated.
    RotateAuthority,
    /// Resume access, lifecycle rules and notifications after a restore.
    ///
    /// First revoke again the keys, policies and rules that were removed after the backup.
    ConfirmRestore(Confirmation),
}

pub(crate) async fn run(host: Host, args: ClusterArgs) -> Result<()> {
    match args.verb {
        ClusterVerb::Snapshot { verb } => {
            Box::pin(backup::run(&host, &args.ask, verb)).await?;
        }
        ClusterVerb::RotateRootKey(rotate) => access::rotate(&host, &args.ask, rotate).await?,
        ClusterVerb::RotateAuthority => access::rotate_authority(&host, &args.ask).await?,
        ClusterVerb::ConfirmRestore(confirmation) => {
            access::confirm_restore(&host, &args.ask, confirmation).await?;
        }
        ClusterVerb::Lost(lost) => lost::run(&host, &args.ask, lost).await?,
        ClusterVerb::Audit => {
            let report = member(&host, &args.ask)?.audit(Duration::ZERO).await?;
            print!("{}", output::audit::audit(&report, args.ask.json)?);
        }
        ClusterVerb::Durability { worst, age_seconds } => {
            let member = member(&host, &args.ask)?;
            let report = member.audit(Duration::from_secs(age_seconds)).await?;
            // what was counted is told also while the root cannot be asked for the disks
            let verified = match member.overview().await {
                Ok(overview) => Verified::of(&overview),
                Err(error) => Verified::not_asked(&error),
            };
            print!("{}", output::audit::durability(&report, &verified, worst, args.ask.json)?);
        }
    }
    Ok(())
}
