//! `ashlar bucket history`.

use super::purge::{self, PurgeArgs};
use crate::cli::output::format::{as_json, bytes};
use crate::cli::prompt::Confirmation;
use crate::cli::when;
use anyhow::Result;
use ashlar_api::ApiClient;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::history::{GET_HISTORY, HistoryInfo, SET_WINDOW, SetWindow};
use ashlar_host::Host;
use clap::{ArgGroup, Args};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").multiple(true))]
pub(super) struct HistoryArgs {
    /// Bucket name, or s3://NAME.
    bucket: String,
    /// Keep overwritten and deleted objects this long, such as 12h or 7d.
    #[arg(long, value_parser = when::parse_seconds, value_name = "DURATION", group = "change")]
    keep: Option<u64>,
    /// Turn the history off. Snapshots are kept.
    #[arg(long, group = "change", conflicts_with = "keep")]
    off: bool,
    #[command(flatten)]
    erase: PurgeArgs,
    /// Allow a shorter window, which erases the history outside it. Implies --yes.
    #[arg(long, requires = "change")]
    accept: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) async fn run(host: &Host, api: &ApiClient, args: HistoryArgs, json: bool) -> Result<()> {
    let HistoryArgs { bucket, keep, off, erase, accept, confirmation } = args;
    if let Some(request) = erase.into_request(host, api, &bucket).await? {
        let confirmation = Confirmation { yes: confirmation.yes || accept };
        return purge::run(api, request, confirmation, json).await;
    }
    let info = if keep.is_some() || off {
        let mut request = SetWindow::default();
        (request.bucket, request.keep_seconds, request.accept) =
            (bucket, keep.unwrap_or(0), accept);
        api.call(&SET_WINDOW, &request).await?
    } else {
        api.call(&GET_HISTORY, &SelectBucket { bucket }).await?
    };
    print!("{}", if json { as_json(&info)? } else { describe(&info) });
    Ok(())
}

fn describe(info: &HistoryInfo) -> String {
    let keep = when::duration(info.keep_seconds);
    let window = match info.earliest_ms {
        _ if info.keep_seconds == 0 => "off".to_owned(),
        // Rounded up, so that the printed time can be read.
        Some(earliest_ms) => {
            format!("{keep}, from {}", when::show(earliest_ms.next_multiple_of(1000)))
        }
        None => format!("{keep}, not started yet"),
    };
    format!(
        "Window:     {window}\nSnapshots:  {}\nSchedule:   {}\nHolds:      {} in {} overwritten or deleted versions\n",
        info.snapshots.len(),
        schedule(info),
        bytes(info.bytes),
        info.versions
    )
}

pub(super) fn schedule(info: &HistoryInfo) -> String {
    match &info.schedule {
        Some(schedule) => {
            format!("every {}, keeping {}", when::duration(schedule.every_seconds), schedule.keep)
        }
        None => "none".to_owned(),
    }
}
