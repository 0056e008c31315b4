//! `ashlar bucket restore`.

use super::differences::{self, KeyArgs};
use crate::cli::output::format::{as_json, bytes, printable};
use crate::cli::output::progress::Progress;
use crate::cli::when;
use anyhow::{Context, Result, bail, ensure};
use ashlar_api::ApiClient;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::history::{
    CANCEL_RESTORE, GET_RESTORE, PLAN_RESTORE, PlanRestore, RestoreInfo, START_RESTORE,
    StartRestore,
};
use ashlar_host::Host;
use clap::{ArgGroup, Args};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the progress may be unavailable, as during a change of leader.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("action").required(true))]
pub(super) struct RestoreArgs {
    /// Bucket name.
    bucket: String,
    /// A snapshot, or a time such as "2h ago", "2030-01-31 14:00" or 2030-01-31T14:00:00Z. Without an offset it is local.
    #[arg(long, value_name = "NAME_OR_TIME", group = "action")]
    at: Option<String>,
    #[command(flatten)]
    keys: KeyArgs,
    /// Copy the objects to an existing bucket, optionally under a prefix. Nothing is overwritten or deleted.
    #[arg(long, value_name = "BUCKET[/PREFIX]")]
    to: Option<String>,
    /// List what would change, and change nothing. With --json, print one object per line.
    #[arg(long)]
    dry_run: bool,
    /// Return once the restore has started.
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    /// Show the latest restore.
    #[arg(long, group = "action", conflicts_with_all = ["prefix", "key", "to", "dry_run", "no_wait"])]
    status: bool,
    /// Stop the running restore. What it has changed stays.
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
        return print(&bucket, &info, json);
    };
    let mut request = StartRestore::default();
    (request.bucket, request.at, request.to) = (args.bucket, when::parse(host, at)?, args.to);
    (request.prefix, request.key) = (args.keys.prefix, args.keys.key);
    if args.dry_run {
        return dry_run(api, request, json).await;
    }
    let mut info = api.call(&START_RESTORE, &request).await?;
    if args.no_wait {
        return print(&bucket, &info, json);
    }
    let followed = follow(host, api, &bucket, &mut info, json).await;
    print(&bucket, &info, json)?;
    followed.with_context(|| {
        format!("cannot follow the restore; see `ashlar bucket restore {} --status`", bucket.bucket)
    })?;
    ensure!(info.state == "finished", "the restore did not finish");
    match info.conflicts + info.failed {
        0 => Ok(()),
        1 => bail!("1 key was not restored"),
        count => bail!("{count} keys were not restored"),
    }
}

async fn dry_run(api: &ApiClient, restore: StartRestore, json: bool) -> Result<()> {
    let page = async |cursor| {
        let mut request = PlanRestore::default();
        (request.restore, request.cursor) = (restore.clone(), cursor);
        api.call(&PLAN_RESTORE, &request).await
    };
    let first = if restore.to.is_some() { "copy" } else { "recreate" };
    let totals = differences::print(page, [first, "overwrite", "delete"], json).await?;
    let [added, changed, deleted] = totals.keys;
    if restore.to.is_some() && !json {
        let size = bytes(totals.bytes);
        println!(
            "The restore would copy {added} objects ({size}), except where the destination has the key. Nothing was changed."
        );
    } else if !json {
        let (written, size) = (added + changed, bytes(totals.bytes));
        println!(
            "The restore would write {written} objects ({size}) and delete {deleted}. Nothing was changed."
        );
    }
    Ok(())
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
    progress.note(&format!(
        "Restoring {} to {}. The restore continues after Ctrl-C.",
        bucket.bucket, info.at
    ));
    while info.is_running() {
        host.clock.sleep(POLL_INTERVAL).await;
        let now = match api.call(&GET_RESTORE, bucket).await {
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
        (*info, answered) = (now, host.clock.now());
        if info.state == "running" {
            progress.update(info.total_keys.saturating_sub(info.done_keys()), counts(info));
        }
    }
    Ok(())
}

fn counts(info: &RestoreInfo) -> String {
    format!(
        "{} of {} keys, {} of {}",
        info.done_keys(),
        info.total_keys,
        bytes(info.written_bytes),
        bytes(info.total_bytes)
    )
}

fn print(SelectBucket { bucket }: &SelectBucket, info: &RestoreInfo, json: bool) -> Result<()> {
    if json {
        print!("{}", as_json(info)?);
        return Ok(());
    }
    let option = |name: &str, value: &Option<String>| {
        value.as_ref().map(|value| format!(" --{name}={}", quoted(value))).unwrap_or_default()
    };
    let keys = option("prefix", &info.prefix) + &option("key", &info.key);
    println!("Restore:  {bucket} --at {}{keys}{}", info.at, option("to", &info.to));
    println!("Started:  {} by {}", when::show(info.started_ms), printable(&info.principal));
    println!("State:    {}, {}", info.state, counts(info));
    println!(
        "Keys:     {} written, {} deleted, {} skipped, {} failed",
        info.written, info.deleted, info.conflicts, info.failed
    );
    for problem in &info.problems {
        println!("  {}: {}", printable(&problem.key), printable(&problem.reason));
    }
    if let Some(error) = &info.error {
        println!("Error:    {}", printable(error));
    }
    if let Some(undo) = &info.undo {
        println!("To undo:  ashlar bucket restore {bucket} --at {undo}{keys}");
    }
    Ok(())
}

/// A shell word for `text`, without characters that a terminal would interpret.
fn quoted(text: &str) -> String {
    if printable(text) == text {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    format!("$'{}'", text.as_bytes().escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_key_means_the_same_to_a_shell() {
        assert_eq!(quoted("it's $é"), r"'it'\''s $é'");
        assert_eq!(quoted("a\t'\\\x1bé"), r"$'a\t\'\\\x1b\xc3\xa9'");
    }
}
