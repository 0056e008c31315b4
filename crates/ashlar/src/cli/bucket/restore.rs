//! `ashlar bucket restore`.

use super::differences::{self, KeyArgs, Totals};
use super::{key_list, restore_report};
use crate::cli::output::format::{as_json, bytes, printable};
use crate::cli::output::progress::Progress;
use crate::cli::{location, prompt, when};
use anyhow::{Context, Result, ensure};
use ashlar_api::ApiClient;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::history::{
    CANCEL_RESTORE, GET_RESTORE, PLAN_RESTORE, PlanRestore, RestoreInfo, START_RESTORE,
    StartRestore,
};
use ashlar_host::Host;
use clap::{ArgGroup, Args};
use std::path::PathBuf;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the progress may be unavailable, as during a change of leader.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("action").required(true))]
pub(super) struct RestoreArgs {
    /// Bucket name, or s3://NAME.
    bucket: String,
    /// A snapshot, or a time such as "2h ago", "2030-01-31 14:00" or 2030-01-31T14:00:00Z. Times without an offset are local.
    #[arg(long, value_name = "NAME_OR_TIME", group = "action")]
    at: Option<String>,
    #[command(flatten)]
    keys: KeyArgs,
    /// Only the keys in this file (- for standard input): one per line, or any output of `ashlar find`.
    #[arg(long = "keys", value_name = "FILE", conflicts_with_all = ["prefix", "key", "status", "cancel"])]
    list: Option<PathBuf>,
    /// Also restore the bucket's settings, such as its policy and lifecycle rules.
    #[arg(long, conflicts_with_all = ["to", "status", "cancel"])]
    settings: bool,
    /// Copy the objects to an existing bucket, optionally under a prefix. Nothing is overwritten or deleted.
    #[arg(long, value_name = "BUCKET[/PREFIX]", value_parser = location::path)]
    to: Option<String>,
    /// Only list what would change. With --json, print one object per line.
    #[arg(long)]
    dry_run: bool,
    /// Return once the restore (or the last part of a long key list) has started.
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    /// Show the latest restore.
    #[arg(long, group = "action", conflicts_with_all = ["prefix", "key", "to", "dry_run", "no_wait"])]
    status: bool,
    /// Stop the running restore, keeping its changes so far.
    #[arg(long, group = "action", conflicts_with_all = ["prefix", "key", "to", "dry_run", "no_wait"])]
    cancel: bool,
}

pub(super) async fn run(host: &Host, api: &ApiClient, args: RestoreArgs, json: bool) -> Result<()> {
    let bucket = SelectBucket { bucket: args.bucket.clone() };
    let Some(at) = &args.at else {
        let operation = if args.cancel { &CANCEL_RESTORE } else { &GET_RESTORE };
        let info = api.call(operation, &bucket).await?;
        if args.cancel && !json && !info.state.starts_with("cancel") {
            println!("Nothing was cancelled, because the latest restore had already ended.");
        }
        return print(&args, &info, json);
    };
    let requests = requests(api, &args, when::parse(host, at)?).await?;
    if args.dry_run {
        return dry_run(api, &args, &requests, json).await;
    }
    let mut info = api.call(&START_RESTORE, &requests[0]).await?;
    let completed = complete(host, api, &args, requests, &mut info, json).await;
    print(&args, &info, json)?;
    completed.with_context(|| {
        let verb = if args.list.is_some() { "complete" } else { "follow" };
        format!("cannot {verb} the restore; see `ashlar bucket restore {} --status`", args.bucket)
    })?;
    restore_report::check(&info, args.settings)
}

/// One request, or one for each part of a list.
async fn requests(api: &ApiClient, args: &RestoreArgs, at: String) -> Result<Vec<StartRestore>> {
    let mut request = StartRestore::default();
    (request.bucket, request.at, request.to) = (args.bucket.clone(), at, args.to.clone());
    (request.prefix, request.key) = (args.keys.prefix.clone(), args.keys.key.clone());
    request.settings = args.settings;
    let Some(path) = &args.list else { return Ok(vec![request]) };
    let parts = key_list::read(api, &request, path).await?.into_iter().map(|keys| {
        let mut part = request.clone();
        part.keys = Some(keys);
        part
    });
    Ok(parts.collect())
}

async fn dry_run(
    api: &ApiClient,
    args: &RestoreArgs,
    requests: &[StartRestore],
    json: bool,
) -> Result<()> {
    let words = [if args.to.is_some() { "copy" } else { "recreate" }, "overwrite", "delete"];
    let (mut totals, mut report) = (Totals::default(), None);
    for restore in requests {
        let page = async |cursor| {
            let mut request = PlanRestore::default();
            (request.restore, request.cursor) = (restore.clone(), cursor);
            api.call(&PLAN_RESTORE, &request).await
        };
        restore_report::add_report(
            &mut report,
            differences::print(page, words, json, &mut totals).await?,
        );
    }
    let report = report.unwrap_or_default();
    let lines = restore_report::lines(&report);
    if json {
        // Without --settings, programs expect a key in every line.
        for setting in report.settings.iter().filter(|_| args.settings) {
            println!("{}", serde_json::to_string(setting)?);
        }
        lines.iter().for_each(|line| prompt::tell(line));
    } else {
        lines.iter().for_each(|line| println!("{line}"));
        println!("The restore would {}. Nothing was changed.", effect(args, &totals));
    }
    restore_report::check_matches(&report)
}

fn effect(args: &RestoreArgs, totals: &Totals) -> String {
    let ([added, changed, deleted], size) = (totals.keys, bytes(totals.bytes));
    match args.to {
        Some(_) => {
            format!("copy {added} objects ({size}), except where the destination has the key")
        }
        None => {
            format!("write {} objects and delete {deleted}, without copying data", added + changed)
        }
    }
}

/// Follows the first request, which has started as `total`, and then runs the others.
async fn complete(
    host: &Host,
    api: &ApiClient,
    args: &RestoreArgs,
    requests: Vec<StartRestore>,
    total: &mut RestoreInfo,
    json: bool,
) -> Result<()> {
    let (bucket, count) = (SelectBucket { bucket: args.bucket.clone() }, requests.len());
    let note = match count {
        1 if args.no_wait => return Ok(()),
        1 => "The restore continues after Ctrl-C.".to_owned(),
        _ => format!("The list has {count} parts. After Ctrl-C, only the current one continues."),
    };
    Progress::new(json).note(&format!("Restoring {} to {}. {note}", args.bucket, total.at));
    follow(host, api, &bucket, total, json).await?;
    for (mut request, number) in requests.into_iter().zip(1_usize..).skip(1) {
        if total.state != "finished" {
            break;
        }
        Progress::new(json).note(&format!("Part {number} of {count}."));
        (request.settings, request.undo) = (false, total.undo.clone());
        let mut part = start_part(host, api, &request)
            .await
            .with_context(|| format!("cannot start part {number} of {count}"))?;
        let followed = match args.no_wait && number == count {
            true => Ok(()),
            false => follow(host, api, &bucket, &mut part, json).await,
        };
        restore_report::add_part(total, part);
        followed?;
    }
    Ok(())
}

/// A later part takes no snapshot, so it can be repeated. A conflict may be an attempt whose response was lost.
async fn start_part(host: &Host, api: &ApiClient, request: &StartRestore) -> Result<RestoreInfo> {
    let began = host.clock.now();
    loop {
        match api.call(&START_RESTORE, request).await {
            Err(error)
                if matches!(error.status, 409 | 500..) && host.clock.now() - began < OUTAGE_MAX =>
            {
                host.clock.sleep(POLL_INTERVAL).await;
            }
            other => return Ok(other?),
        }
    }
}

/// Updates `info` until the restore has ended.
async fn follow(
    host: &Host,
    api: &ApiClient,
    bucket: &SelectBucket,
    info: &mut RestoreInfo,
    json: bool,
) -> Result<()> {
    let (mut progress, mut answered) = (Progress::new(json), host.clock.now());
    while info.is_running() {
        host.clock.sleep(POLL_INTERVAL).await;
        let mut now = match api.call(&GET_RESTORE, bucket).await {
            Err(error) if error.status >= 500 && host.clock.now() - answered < OUTAGE_MAX => {
                continue;
            }
            other => other?,
        };
        ensure!(now.id == info.id, "it has ended, and another one has started");
        if let Some(error) =
            now.error.as_ref().filter(|_| now.is_running() && now.error != info.error)
        {
            progress.note(&format!("Waiting: {}", printable(error)));
        }
        now.report = info.report.take();
        (*info, answered) = (now, host.clock.now());
        if info.state == "running" {
            progress.update(
                info.total_keys.saturating_sub(info.done_keys()),
                restore_report::counts(info),
            );
        }
    }
    Ok(())
}

fn print(args: &RestoreArgs, info: &RestoreInfo, json: bool) -> Result<()> {
    match json {
        true => print!("{}", as_json(info)?),
        false => restore_report::print(&args.bucket, info, args.list.as_deref()),
    }
    Ok(())
}
