//! `ashlar bucket feed`.

use crate::cli::output::format::as_json;
use anyhow::{Context as _, Result};
use ashlar_api::ApiClient;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::changes::{ChangeFeed, GET_FEED, SET_FEED};
use ashlar_types::feed::BadRetention;
use clap::Args;
use std::time::Duration;

#[derive(Debug, Args)]
pub(super) struct FeedArgs {
    /// Bucket name.
    bucket: String,
    /// Record changes and keep them this long: whole hours from 1h to 30d.
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
    keep: Option<Duration>,
    /// Stop recording, and discard the stored changes.
    #[arg(long, conflicts_with = "keep")]
    off: bool,
}

pub(super) async fn run(api: &ApiClient, args: FeedArgs, json: bool) -> Result<()> {
    let FeedArgs { bucket, keep, off } = args;
    let hours = keep.map(|keep| whole_hours(keep).context(BadRetention)).transpose()?;
    let feed = if hours.is_some() || off {
        api.call(&SET_FEED, &ChangeFeed::new(bucket, hours)).await?
    } else {
        api.call(&GET_FEED, &SelectBucket { bucket }).await?
    };
    match feed.retention_hours {
        _ if json => print!("{}", as_json(&feed)?),
        Some(hours) => {
            println!("The change feed of {} is on, with a retention of {hours}h.", feed.bucket);
        }
        None => println!("The change feed of {} is off.", feed.bucket),
    }
    Ok(())
}

fn whole_hours(duration: Duration) -> Option<u32> {
    let hours = u32::try_from(duration.as_secs() / 3600).ok()?;
    (Duration::from_hours(hours.into()) == duration).then_some(hours)
}
