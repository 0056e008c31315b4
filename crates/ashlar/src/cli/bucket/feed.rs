//! `ashlar bucket feed`.

use crate::cli::output::format::as_json;
use anyhow::Result;
use ashlar_api::ApiClient;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::changes::{ChangeFeed, GET_FEED, SET_FEED};
use ashlar_types::feed::FeedSetting;
use clap::Args;
use std::time::Duration;

#[derive(Debug, Args)]
pub(super) struct FeedArgs {
    /// Bucket name, or s3://NAME.
    bucket: String,
    /// Record changes and keep them this long: whole hours from 1h to 30d.
    #[arg(long, value_parser = parse_hours, value_name = "DURATION")]
    keep: Option<u32>,
    /// Disable the feed. Recording stops, and the changes are discarded, within 7 minutes of the last reader.
    #[arg(long, conflicts_with = "keep")]
    off: bool,
}

pub(super) async fn run(api: &ApiClient, args: FeedArgs, json: bool) -> Result<()> {
    let FeedArgs { bucket, keep, off } = args;
    let feed = if keep.is_some() || off {
        api.call(&SET_FEED, &ChangeFeed::new(bucket, keep)).await?
    } else {
        api.call(&GET_FEED, &SelectBucket { bucket }).await?
    };
    match feed.retention_hours {
        _ if json => print!("{}", as_json(&feed)?),
        Some(hours) => {
            println!("The change feed of {} is on, with a retention of {hours}h.", feed.bucket);
        }
        None => println!(
            "The change feed of {} is off. It records only while it is watched, and for up to 7 minutes afterwards.",
            feed.bucket
        ),
    }
    Ok(())
}

fn parse_hours(text: &str) -> Result<u32, &'static str> {
    let hours = |duration: Duration| {
        let setting = FeedSetting::new(u32::try_from(duration.as_secs() / 3600).ok()?).ok()?;
        (setting.retention() == duration).then_some(setting.retention_hours())
    };
    humantime::parse_duration(text)
        .ok()
        .and_then(hours)
        .ok_or("use whole hours from 1h to 30d, such as 24h or 7d")
}
