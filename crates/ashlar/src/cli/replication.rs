//! `ashlar replication`.

use crate::cli::iam::Printer;
use crate::cli::location;
use crate::cli::notification_target::report::{INCOMPLETE, lag, notes};
use crate::cli::output::format::{escaped, printable, table};
use crate::cli::target::AskArgs;
use anyhow::{Result, ensure};
use ashlar_api::buckets::SelectBucket;
use ashlar_api::replication::{
    self as api, AddRule, BucketReplication, Compare, DestinationInfo, Difference,
    SelectDestination,
};
use ashlar_api::{ApiClient, ApiError};
use ashlar_host::Host;
use clap::{Args, Subcommand};
use std::io::Write as _;

const HEADS: [&str; 8] =
    ["DESTINATION", "MODE", "PREFIXES", "DELETES", "BACKLOG", "LAG", "FAILED", "STATE"];

#[derive(Debug, Args)]
pub(crate) struct ReplicationArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    command: ReplicationCommand,
}

#[derive(Debug, Subcommand)]
enum ReplicationCommand {
    /// Replicate a bucket's existing and future objects. Replaces any rule with the same destination and prefix.
    Add {
        /// Bucket name, or s3://NAME.
        bucket: String,
        /// TARGET/BUCKET, or TARGET for a bucket of the same name. See `ashlar target add --store-access-key`.
        #[arg(value_parser = location::destination)]
        destination: String,
        /// Only keys with this prefix.
        #[arg(long)]
        prefix: Option<String>,
        /// Also replicate permanent deletes: those of versions, and all deletes in a bucket without versioning.
        #[arg(long)]
        deletes: bool,
        /// Storage class of the replicas.
        #[arg(long, value_name = "CLASS")]
        storage_class: Option<String>,
    },
    /// Show the destinations of a bucket with their backlogs and last errors.
    Status {
        /// Bucket name, or s3://NAME.
        bucket: String,
    },
    /// List the versions that differ between a bucket and its destination, and fail if there are any.
    Compare(Selection),
    /// Link a destination again and queue every version for it.
    Resync(Selection),
    /// Stop replicating to a destination. Its replicas are kept, and its backlog is discarded.
    Rm {
        #[command(flatten)]
        selection: Selection,
        /// Stop accepting replicas instead. A source can link itself again with a resync, unless its key is revoked.
        #[arg(long, conflicts_with = "destination")]
        sources: bool,
    },
}

#[derive(Debug, Args)]
struct Selection {
    /// Bucket name, or s3://NAME.
    bucket: String,
    /// TARGET/BUCKET or TARGET, if the bucket has several destinations.
    #[arg(value_parser = location::destination)]
    destination: Option<String>,
}

impl Selection {
    fn request(self) -> SelectDestination {
        let mut request = SelectDestination::default();
        (request.bucket, request.destination) = (self.bucket, self.destination);
        request
    }
}

pub(crate) async fn run(
    host: Host,
    ReplicationArgs { ask, command }: ReplicationArgs,
) -> Result<()> {
    let result = execute(&Printer::new(&host, &ask)?, command, ask.json).await;
    result.map_err(|error| error.downcast::<ApiError>().map_or_else(|other| other, escaped))
}

async fn execute(out: &Printer, command: ReplicationCommand, json: bool) -> Result<()> {
    let text = |status: BucketReplication| report(&status);
    match command {
        ReplicationCommand::Add { bucket, destination, prefix, deletes, storage_class } => {
            let mut request = AddRule::default();
            (request.bucket, request.destination, request.prefix) = (bucket, destination, prefix);
            (request.deletes, request.storage_class) = (deletes, storage_class);
            out.show(&api::ADD_RULE, &request, text).await
        }
        ReplicationCommand::Status { bucket } => {
            out.show(&api::STATUS, &SelectBucket { bucket }, text).await
        }
        ReplicationCommand::Compare(selection) => compare(&out.api, selection, json).await,
        ReplicationCommand::Resync(selection) => {
            let started =
                |_| "The resync has started; see `ashlar replication status`.\n".to_owned();
            out.show(&api::RESYNC, &selection.request(), started).await
        }
        ReplicationCommand::Rm { selection: Selection { bucket, .. }, sources: true } => {
            let removed = |_| "The bucket no longer accepts replicas.\n".to_owned();
            out.show(&api::REMOVE_SOURCES, &SelectBucket { bucket }, removed).await
        }
        ReplicationCommand::Rm { selection, .. } => {
            out.show(&api::REMOVE, &selection.request(), text).await
        }
    }
}

/// Prints each difference as it is found. With `json`, that is one object per line.
async fn compare(client: &ApiClient, selection: Selection, json: bool) -> Result<()> {
    let (mut request, mut compared, mut differing) = (Compare::default(), 0, 0);
    (request.bucket, request.destination) = (selection.bucket, selection.destination);
    loop {
        let page = client.call(&api::COMPARE, &request).await?;
        for difference in &page.differences {
            let line = if json { serde_json::to_string(difference)? } else { line_of(difference) };
            writeln!(std::io::stdout(), "{line}")?;
        }
        (compared, differing) = (compared + page.compared, differing + page.differences.len());
        request.cursor = page.next;
        if request.cursor.is_none() {
            break;
        }
    }
    ensure!(
        differing == 0,
        "compared {compared}, differences {differing}; changes in the backlog count too, see `ashlar replication status`"
    );
    if !json {
        writeln!(std::io::stdout(), "Compared {compared}, no differences.")?;
    }
    Ok(())
}

pub(crate) fn line_of(Difference { key, version, kind, .. }: &Difference) -> String {
    printable(&format!("{kind:7}  {}  {key}", version.as_deref().unwrap_or("-")))
}

fn report(status: &BucketReplication) -> String {
    let mut sections = vec![if status.destinations.is_empty() {
        let advice =
            if status.sources.is_empty() { " Add one with `ashlar replication add`." } else { "" };
        format!("The bucket {} has no destination.{advice}\n", status.bucket)
    } else {
        table(&HEADS, status.destinations.iter().map(row))
    }];
    sections.push(
        status
            .destinations
            .iter()
            .flat_map(|it| notes(&printable(&it.destination), &it.backlog))
            .collect(),
    );
    if !status.sources.is_empty() {
        sections
            .push(format!("It accepts replicas from: {}\n", printable(&status.sources.join(", "))));
    }
    if !status.is_complete && !status.destinations.is_empty() {
        sections.push(format!("{INCOMPLETE}\n"));
    }
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

fn row(info: &DestinationInfo) -> Vec<String> {
    let backlog = &info.backlog;
    let states = [
        (backlog.is_failing, "failing"),
        (info.prefixes.is_empty(), "disabled"),
        (backlog.is_scanning, "scanning"),
    ];
    let cells = [
        info.destination.clone(),
        info.mode.clone(),
        Vec::from_iter(info.prefixes.iter().map(|prefix| format!("{prefix}*"))).join(","),
        if info.deletes { "yes" } else { "no" }.to_owned(),
        backlog.events.to_string(),
        lag(backlog),
        backlog.failed.to_string(),
        states.into_iter().find(|(holds, _)| *holds).map_or("ok", |(_, state)| state).to_owned(),
    ];
    cells.iter().map(|cell| printable(if cell.is_empty() { "-" } else { cell })).collect()
}
