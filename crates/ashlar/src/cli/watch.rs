//! `ashlar watch`.

use crate::cli::location;
use crate::cli::path::expanded_path;
use crate::cli::target::{self, AskArgs};
use anyhow::{Context as _, Result, bail, ensure};
use ashlar_api::changes::{Changes, EXPIRED_CURSOR, READ_CHANGES, ReadChanges};
use ashlar_api::{ApiClient, WAIT_MAX};
use ashlar_host::Host;
use ashlar_types::feed::FeedCursor;
use clap::Args;
use serde_json::Value;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

const WAIT_SECONDS: u64 = 10;
const RETRY_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// BUCKET or BUCKET/PREFIX, with or without s3://.
    #[arg(value_name = "BUCKET_OR_PATH", value_parser = location::path)]
    place: String,
    /// Only keys with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Start with the oldest stored change instead of the next one. A saved cursor takes precedence.
    #[arg(long)]
    from_oldest: bool,
    /// Resume from the cursor in this file, if it exists, and save the cursor there after printing.
    #[arg(long, value_parser = expanded_path(), value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Exit when all stored changes have been printed.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    ask: AskArgs,
}

pub(crate) async fn run(host: Host, args: WatchArgs) -> Result<()> {
    let (bucket, prefix) = location::split(&args.place);
    ensure!(
        prefix.is_none() || args.prefix.is_none(),
        "give the prefix in the path or with --prefix, not both"
    );
    let prefix = prefix.or(args.prefix.as_deref()).unwrap_or_default();
    let api = target::api(&host, &args.ask)?;
    let file = args.cursor_file.as_deref().map(std::path::absolute).transpose()?;
    let mut request = ReadChanges::default();
    (request.bucket, request.prefix) = (bucket.to_owned(), prefix.to_owned());
    request.start = args.from_oldest.then(|| "oldest".to_owned());
    request.cursor = file.as_deref().map(|path| load_cursor(&host, path)).transpose()?.flatten();
    let mut page = read(&host, &api, &request, file.as_deref()).await?;
    let mut was_temporary = false;
    loop {
        let is_temporary = page.retention_hours.is_none();
        if is_temporary && !was_temporary {
            notice(&format!(
                "{0} records changes only while it is watched, and for 5 minutes afterwards; see `ashlar bucket feed {0} --keep 24h`",
                request.bucket
            ));
        }
        was_temporary = is_temporary;
        match print(&page.changes, args.ask.json) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            printed => printed?,
        }
        if let Some(path) =
            file.as_deref().filter(|_| request.cursor.as_ref() != Some(&page.cursor))
        {
            let saved = host.disk.replace(path, format!("{}\n", page.cursor).as_bytes());
            saved.with_context(|| format!("cannot write {}", path.display()))?;
        }
        if args.once && !page.more {
            return Ok(());
        }
        request.cursor = Some(page.cursor);
        request.wait_seconds = if args.once { 0 } else { WAIT_SECONDS };
        page = read(&host, &api, &request, file.as_deref()).await?;
    }
}

/// Only a missing file means that there is no cursor. Starting over from a damaged one would skip changes silently.
fn load_cursor(host: &Host, path: &Path) -> Result<Option<String>> {
    let has_directory = path.parent().is_some_and(|parent| host.disk.exists(parent));
    match host.disk.read(path) {
        Ok(bytes) => {
            let text = String::from_utf8_lossy(&bytes);
            let text = text.trim_start_matches('\u{feff}').trim();
            ensure!(
                text.parse::<FeedCursor>().is_ok(),
                "{} does not hold a cursor; delete it to start over",
                path.display()
            );
            Ok(Some(text.to_owned()))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound && has_directory => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// With a cursor, waits out an outage as long as other commands wait for a node.
async fn read(
    host: &Host,
    api: &ApiClient,
    request: &ReadChanges,
    file: Option<&Path>,
) -> Result<Changes> {
    let (began, mut has_warned) = (host.clock.now(), false);
    loop {
        let error = match api.call(&READ_CHANGES, request).await {
            Ok(page) => return Ok(page),
            Err(error) => error,
        };
        if let Some(path) = file.filter(|_| error.code == EXPIRED_CURSOR) {
            bail!("{error}. Delete {} to get a new cursor", path.display());
        }
        // The transport has already waited for a request that it could not send.
        let is_outage = matches!(error.status, 503 | 504) && !error.is_not_sent();
        if !is_outage || request.cursor.is_none() || host.clock.now() - began > WAIT_MAX {
            return Err(error.into());
        }
        if !std::mem::replace(&mut has_warned, true) {
            notice(&format!("retrying: {error}"));
        }
        host.clock.sleep(RETRY_AFTER).await;
    }
}

/// Standard output has one line per change and nothing else.
fn notice(message: &str) {
    drop(writeln!(io::stderr(), "note: {message}"));
}

fn print(changes: &[Value], as_json: bool) -> io::Result<()> {
    let mut output = io::stdout().lock();
    for change in changes {
        writeln!(output, "{}", if as_json { change.to_string() } else { line(change) })?;
    }
    output.flush()
}

fn line(change: &Value) -> String {
    let [time, event, version, principal] = ["time", "event", "versionId", "principal"]
        .map(|field| change[field].as_str().unwrap_or("-").escape_debug());
    let size = change["size"].as_u64().map_or_else(|| "-".to_owned(), |size| size.to_string());
    let key = change["key"].as_str().unwrap_or_default();
    format!("{time} {event} {key:?} {size} {version} {principal}")
}
