//! `ashlar bucket snapshot`.

use super::differences::{self, KeyArgs, Totals};
use super::history;
use crate::cli::output::format::{as_json, table};
use crate::cli::when;
use anyhow::Result;
use ashlar_api::ApiClient;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::history::{
    CREATE_SNAPSHOT, DIFF, Diff, GET_HISTORY, REMOVE_SNAPSHOT, SET_SCHEDULE, ScheduleInfo,
    SelectSnapshot, SetSchedule, SnapshotInfo,
};
use ashlar_host::Host;
use ashlar_s3::history::AT_HEADER;
use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(super) enum SnapshotVerb {
    /// Take a snapshot. It copies no data, and S3 clients read it as the bucket BUCKET--at--NAME.
    Create {
        #[command(flatten)]
        snapshot: NameArgs,
        /// Capture a past time within the history window, such as "2h ago".
        #[arg(long, value_name = "TIME")]
        at: Option<String>,
    },
    /// List the snapshots of a bucket.
    Ls {
        /// Bucket name, or s3://NAME.
        bucket: String,
    },
    /// List the keys that differ between two snapshots or times. With --json, print one object per line.
    Diff(DiffArgs),
    /// Remove a snapshot, and free the data that nothing else references.
    Rm(NameArgs),
    /// Show, set or remove the snapshot schedule.
    Schedule(ScheduleArgs),
}

#[derive(Debug, Args)]
pub(super) struct NameArgs {
    /// Bucket name, or s3://NAME.
    bucket: String,
    /// Snapshot name: a lower-case letter, followed by letters, digits, hyphens and dots.
    name: String,
}

#[derive(Debug, Args)]
pub(super) struct DiffArgs {
    /// Bucket name, or s3://NAME.
    bucket: String,
    /// The old state: a snapshot, or a time such as "2h ago".
    from: String,
    /// The new state. Omit for the present.
    to: Option<String>,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Debug, Args)]
pub(super) struct ScheduleArgs {
    /// Bucket name, or s3://NAME.
    bucket: String,
    /// The interval, such as 15m, 1h or 1d.
    #[arg(long, value_parser = when::parse_seconds, value_name = "DURATION", requires = "keep")]
    every: Option<u64>,
    /// How many scheduled snapshots to keep, or for how long, such as 24 or 7d.
    #[arg(long, value_parser = parse_keep, value_name = "COUNT_OR_DURATION", requires = "every")]
    keep: Option<Keep>,
    /// Remove the schedule. Its snapshots are kept.
    #[arg(long, conflicts_with = "every")]
    off: bool,
    /// Allow a schedule that removes existing snapshots.
    #[arg(long, requires = "every")]
    accept: bool,
}

#[derive(Debug, Clone, Copy)]
enum Keep {
    Count(u64),
    Seconds(u64),
}

fn parse_keep(text: &str) -> Result<Keep, &'static str> {
    let keep =
        text.parse().map(Keep::Count).or_else(|_| when::parse_seconds(text).map(Keep::Seconds));
    keep.map_err(|_| "use a number of snapshots such as 24, or a duration such as 7d")
}

pub(super) async fn run(
    host: &Host,
    api: &ApiClient,
    verb: SnapshotVerb,
    json: bool,
) -> Result<()> {
    let output = match verb {
        SnapshotVerb::Create { snapshot, at } => {
            let mut request = select(snapshot);
            request.at = at.map(|text| when::parse_only_time(host, &text)).transpose()?;
            let snapshot = api.call(&CREATE_SNAPSHOT, &request).await?;
            if json { as_json(&snapshot)? } else { created(&snapshot) }
        }
        SnapshotVerb::Ls { bucket } => {
            let snapshots = api.call(&GET_HISTORY, &SelectBucket { bucket }).await?.snapshots;
            if json { as_json(&snapshots)? } else { listing(snapshots) }
        }
        SnapshotVerb::Rm(args) => {
            let request = select(args);
            let done = api.call(&REMOVE_SNAPSHOT, &request).await?;
            if json { as_json(&done)? } else { format!("Removed the snapshot {}.\n", request.name) }
        }
        SnapshotVerb::Diff(args) => diff(host, api, args, json).await?,
        SnapshotVerb::Schedule(args) => schedule(api, args, json).await?,
    };
    print!("{output}");
    Ok(())
}

fn select(NameArgs { bucket, name }: NameArgs) -> SelectSnapshot {
    let mut request = SelectSnapshot::default();
    (request.bucket, request.name) = (bucket, name);
    request
}

fn created(SnapshotInfo { name, s3_bucket, .. }: &SnapshotInfo) -> String {
    match s3_bucket {
        Some(bucket) => {
            format!("Took the snapshot {name}. S3 clients read it as the bucket {bucket}.\n")
        }
        None => format!(
            "Took the snapshot {name}. Its bucket name would exceed 63 characters, so S3 clients read it with the header \
             {AT_HEADER}: {name}\n"
        ),
    }
}

fn listing(snapshots: Vec<SnapshotInfo>) -> String {
    let mut heads = vec!["NAME", "TAKEN", "ORIGIN", "EXPIRES", "S3 BUCKET"];
    heads.extend(snapshots.iter().any(|one| one.pinned_ms.is_some()).then_some("PINNED TIME"));
    let rows = snapshots.into_iter().map(|one| {
        let expires = one.expires_ms.map(when::show);
        let [expires, bucket] =
            [expires, one.s3_bucket].map(|text| text.unwrap_or_else(|| "-".to_owned()));
        let mut row = vec![one.name, when::show(one.created_ms), one.origin, expires, bucket];
        row.extend(one.pinned_ms.map(when::show));
        row
    });
    table(&heads, rows)
}

async fn diff(host: &Host, api: &ApiClient, args: DiffArgs, json: bool) -> Result<String> {
    let mut request = Diff::default();
    (request.bucket, request.prefix, request.key) = (args.bucket, args.keys.prefix, args.keys.key);
    request.from = when::parse(host, &args.from)?;
    let to = args.to.filter(|to| !to.eq_ignore_ascii_case("now"));
    request.to = to.map(|to| when::parse(host, &to)).transpose()?;
    let page = async |cursor| {
        let mut request = request.clone();
        request.cursor = cursor;
        api.call(&DIFF, &request).await
    };
    let mut totals = Totals::default();
    differences::print(page, ["added", "changed", "removed"], json, &mut totals).await?;
    let [added, changed, removed] = totals.keys;
    Ok(if json {
        String::new()
    } else {
        format!("{added} added, {changed} changed, {removed} removed.\n")
    })
}

async fn schedule(api: &ApiClient, args: ScheduleArgs, json: bool) -> Result<String> {
    let ScheduleArgs { bucket, every, keep, off, accept } = args;
    let info = if every.is_some() || off {
        let mut request = SetSchedule::default();
        (request.bucket, request.accept) = (bucket, accept);
        request.schedule = every.zip(keep).map(|(every, keep)| {
            let count = match keep {
                Keep::Count(count) => count,
                // One more, so that the oldest is never younger than the duration.
                Keep::Seconds(seconds) => seconds.div_ceil(every).saturating_add(1),
            };
            let mut schedule = ScheduleInfo::default();
            (schedule.every_seconds, schedule.keep) =
                (every, count.try_into().unwrap_or(usize::MAX));
            schedule
        });
        api.call(&SET_SCHEDULE, &request).await?
    } else {
        api.call(&GET_HISTORY, &SelectBucket { bucket }).await?
    };
    if json {
        as_json(&info.schedule)
    } else {
        Ok(format!("Schedule: {}\n", history::schedule(&info)))
    }
}
