//! `ashlar inventory`.

use crate::cli::output::format::{as_json, printable, table};
use crate::cli::target::{self, AskArgs};
use crate::cli::when;
use anyhow::{Context as _, Result, bail};
use ashlar_api::buckets::SelectBucket;
use ashlar_api::inventory::{InventoryInfo, LIST_INVENTORIES, RUN_INVENTORY, RunInventory};
use ashlar_api::{ApiClient, WAIT_MAX};
use ashlar_host::Host;
use clap::{Args, Subcommand};
use std::io::{self, Write as _};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct InventoryArgs {
    #[command(flatten)]
    ask: AskArgs,
    #[command(subcommand)]
    command: InventoryCommand,
}

#[derive(Debug, Subcommand)]
enum InventoryCommand {
    /// List the inventories of a bucket with their latest reports.
    Ls {
        /// Bucket name, or s3://NAME.
        bucket: String,
    },
    /// Write a report now, even if its schedule is disabled, and wait for it.
    ///
    /// The report continues after Ctrl-C.
    Run {
        /// Bucket name, or s3://NAME.
        bucket: String,
        /// ID of the inventory configuration, if the bucket has several.
        id: Option<String>,
    },
}

pub(crate) async fn run(host: Host, args: InventoryArgs) -> Result<()> {
    let (api, json) = (target::api(&host, &args.ask)?, args.ask.json);
    match args.command {
        InventoryCommand::Ls { bucket } => {
            let all = api.call(&LIST_INVENTORIES, &SelectBucket { bucket }).await?;
            let heads = ["ID", "SCHEDULE", "LAST REPORT", "ROWS", "DESTINATION", "STATE"];
            print!("{}", if json { as_json(&all)? } else { table(&heads, all.iter().map(row)) });
        }
        InventoryCommand::Run { bucket, id } => {
            let mut request = RunInventory::default();
            (request.bucket, request.id) = (bucket, id);
            let requested = api.call(&RUN_INVENTORY, &request).await?;
            let info = wait(&host, &api, request.bucket, &requested).await?;
            match (&info.error, &info.report) {
                (None, Some(_)) if json => print!("{}", as_json(&info)?),
                (None, Some(report)) => println!(
                    "Rows:      {}\nManifest:  {}\nFiles:     {}",
                    report.rows,
                    printable(&report.manifest),
                    printable(&report.files)
                ),
                (error, _) => bail!("the report failed: {}", error.as_deref().unwrap_or_default()),
            }
        }
    }
    Ok(())
}

/// The report survives an outage, so this waits for as long as other commands wait for a node.
async fn wait(
    host: &Host,
    api: &ApiClient,
    bucket: String,
    requested: &InventoryInfo,
) -> Result<InventoryInfo> {
    let (request, mut answered) = (SelectBucket { bucket }, host.clock.now());
    let mut has_warned = false;
    loop {
        host.clock.sleep(POLL_INTERVAL).await;
        let all = match api.call(&LIST_INVENTORIES, &request).await {
            Err(error) if error.status >= 500 && host.clock.now() - answered < WAIT_MAX => continue,
            result => result?,
        };
        answered = host.clock.now();
        let found = all.into_iter().find(|info| info.id == requested.id);
        let info = found.filter(|info| info.requested >= requested.requested);
        let info = info.context("the inventory was deleted")?;
        if info.served >= requested.requested {
            return Ok(info);
        }
        if info.is_paused && !std::mem::replace(&mut has_warned, true) {
            drop(writeln!(io::stderr(), "note: waiting for `ashlar job resume inventory`"));
        }
    }
}

fn row(info: &InventoryInfo) -> Vec<String> {
    let (time, rows) = match &info.report {
        Some(report) => (when::show(report.started_ms), report.rows.to_string()),
        None => ("-".to_owned(), "-".to_owned()),
    };
    let state = match &info.error {
        _ if info.is_paused => "paused".to_owned(),
        _ if info.is_running => "running".to_owned(),
        Some(error) => format!("failed: {}", printable(error)),
        None => "idle".to_owned(),
    };
    vec![info.id.clone(), info.schedule.clone(), time, rows, printable(&info.destination), state]
}
