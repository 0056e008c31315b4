//! Reads times, durations and past states as people type them, and prints times.

use anyhow::{Result, anyhow, bail};
use ashlar_api::ApiClient;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::history::GET_HISTORY;
use ashlar_host::Host;
use ashlar_s3::time_text::{self, TimeError, timestamp};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use std::time::Duration;

const EXAMPLES: &str =
    r#"use a time such as "2h ago", "yesterday 18:00", "2030-01-31 14:00" or 2030-01-31T14:00:00Z"#;

/// Returns a snapshot's name unchanged, and a time in RFC 3339 after showing how it was read.
pub(super) fn parse(host: &Host, text: &str) -> Result<String> {
    let text = time_text::clean(text);
    match parse_time(&text, &local_now(host.clock.wall_ms())) {
        Ok(time) => Ok(announce(&text, time).to_string()),
        Err(_) if time_text::is_name(&text) => Ok(text),
        Err(TimeError::Unrecognized) => {
            bail!("{text:?} is neither a snapshot name nor a time; {EXAMPLES}")
        }
        Err(error) => bail!("{text:?} {error}"),
    }
}

/// Returns a time in RFC 3339 after showing how it was read.
pub(super) fn parse_only_time(host: &Host, text: &str) -> Result<String> {
    Ok(parse_timestamp(host, text)?.to_string())
}

/// Reads a time, or the name of a snapshot of `bucket` that pins one.
pub(super) async fn parse_time_or_pin(
    host: &Host,
    api: &ApiClient,
    bucket: &str,
    text: &str,
) -> Result<Timestamp> {
    let text = time_text::clean(text);
    if !time_text::is_name(&text) || parse_time(&text, &local_now(host.clock.wall_ms())).is_ok() {
        return parse_timestamp(host, &text);
    }
    let history = api.call(&GET_HISTORY, &SelectBucket { bucket: bucket.to_owned() }).await?;
    let Some(snapshot) = history.snapshots.iter().find(|it| it.name == text) else {
        bail!("{text:?} is not a time or a snapshot of the bucket; {EXAMPLES}");
    };
    let Some(time_ms) = snapshot.pinned_ms else {
        bail!(
            "the snapshot {text} has no exact time, because it was not created with --at; pick a time from `ashlar bucket log {bucket} --since {}`",
            timestamp(snapshot.created_ms)
        );
    };
    Ok(announce(&text, timestamp(time_ms)))
}

fn parse_timestamp(host: &Host, text: &str) -> Result<Timestamp> {
    let text = time_text::clean(text);
    let time =
        parse_time(&text, &local_now(host.clock.wall_ms())).map_err(|error| match error {
            TimeError::Unrecognized => anyhow!("{text:?} is not a time; {EXAMPLES}"),
            _ => anyhow!("{text:?} {error}"),
        })?;
    Ok(announce(&text, time))
}

/// Reads an expiry: a duration counts forwards, and a date alone is in UTC. Shows how a local time was read.
pub(super) fn parse_expiry(text: &str, now_ms: u64) -> Result<Timestamp, TimeError> {
    let text = time_text::clean(text);
    if let Some(duration) = parse_duration(&text) {
        return timestamp(now_ms).checked_add(duration).map_err(|_| TimeError::Unrecognized);
    }
    time_text::parse(&text, None).or_else(|_| {
        time_text::parse(&text, Some(&local_now(now_ms))).map(|time| announce(&text, time))
    })
}

fn local_now(now_ms: u64) -> ZonedDateTime {
    timestamp(now_ms).to_zoned_datetime(TimeZone::system())
}

#[allow(clippy::print_stderr, reason = "standard output may be JSON")]
fn announce(text: &str, time: Timestamp) -> Timestamp {
    eprintln!("Reading {text:?} as {} ({time}).", local(time));
    time
}

/// A duration counts backwards. A time without an offset is in the zone of `now`.
fn parse_time(text: &str, now: &ZonedDateTime) -> Result<Timestamp, TimeError> {
    let lower = text.to_ascii_lowercase();
    let duration = lower.strip_suffix("ago").unwrap_or(&lower).trim();
    // In the original text, `M` means months and `m` minutes.
    match text.get(..duration.len()).and_then(parse_duration) {
        Some(duration) => {
            now.timestamp().checked_sub(duration).map_err(|_| TimeError::Unrecognized)
        }
        None => time_text::parse(text, Some(now)),
    }
}

/// `humantime` can panic if a sum overflows.
fn parse_duration(text: &str) -> Option<Duration> {
    let is_small = text
        .split(|letter: char| !letter.is_ascii_digit() && letter != ' ')
        .all(|number| number.len() <= 11);
    (is_small && text.len() <= 64).then(|| humantime::parse_duration(text).ok())?
}

/// A time in the local zone, to the second.
pub(super) fn show(time_ms: u64) -> String {
    local(timestamp(time_ms))
}

fn local(time: Timestamp) -> String {
    time.to_zoned_datetime(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S %Z").to_string()
}

/// A duration in days and smaller units.
pub(super) fn duration(seconds: u64) -> String {
    let parts = [
        (seconds / 86_400, 'd'),
        (seconds / 3600 % 24, 'h'),
        (seconds / 60 % 60, 'm'),
        (seconds % 60, 's'),
    ];
    let parts =
        parts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}"));
    parts.collect::<Vec<_>>().join(" ")
}

/// Reads a duration of at least a second.
pub(super) fn parse_seconds(text: &str) -> Result<u64, &'static str> {
    let seconds = parse_duration(text).map(|duration| duration.as_secs());
    seconds.filter(|&seconds| seconds > 0).ok_or("use a duration such as 30m, 12h or 7d")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_in_the_local_zone_unless_they_have_an_offset() {
        let zone = TimeZone::fixed(jiff::tz::offset(2));
        let now = "2030-01-31T12:00:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(zone);
        for (text, expected) in [
            ("2h ago", "2030-01-31T10:00:00Z"),
            ("1 day 30 minutes Ago", "2030-01-30T11:30:00Z"),
            ("90s", "2030-01-31T11:58:30Z"),
            ("now", "2030-01-31T12:00:00Z"),
            ("3pm", "2030-01-31T13:00:00Z"),
            ("9:05", "2030-01-31T07:05:00Z"),
            ("Yesterday 18:00", "2030-01-30T16:00:00Z"),
            ("2030-01-30", "2030-01-29T22:00:00Z"),
            ("2030-01-30 14:00", "2030-01-30T12:00:00Z"),
            ("2030-01-30 14:00:00 UTC", "2030-01-30T14:00:00Z"),
            ("2030-01-30T14:00:00.5-01:00", "2030-01-30T15:00:00.5Z"),
            ("2030-01-30 14:00:00 +02", "2030-01-30T12:00:00Z"),
            ("2030-01-30 14:00 -0100", "2030-01-30T15:00:00Z"),
            ("2030-01-30t14-00-00z", "2030-01-30T14:00:00Z"),
            ("20300130t140000z", "2030-01-30T14:00:00Z"),
        ] {
            assert_eq!(
                parse_time(text, &now).map(|time| time.to_string()).as_deref(),
                Ok(expected),
                "{text}"
            );
        }
        for text in [
            "",
            "ago",
            "daily",
            "2030",
            "25:00",
            "2030-02-30",
            "01/02/2030",
            "14:00+05",
            "2030-01-30 14:00 PST",
            "99999y ago",
            "18446744073709551615s 1000000000ns",
        ] {
            assert!(parse_time(text, &now).is_err(), "{text}");
        }
    }

    #[test]
    fn a_time_that_a_command_prints_is_read_back() {
        let time_ms = 1_896_091_200_000;
        assert_eq!(parse_time(&show(time_ms), &local_now(0)), Ok(timestamp(time_ms)));
    }

    #[test]
    fn an_expiry_counts_forwards_and_its_date_is_in_utc() {
        for text in ["1d", " '1d' ", "1970-01-02", "Fri, 02 Jan 1970 00:00:00 GMT"] {
            assert_eq!(parse_expiry(text, 0), Ok(timestamp(86_400_000)), "{text}");
        }
        assert_eq!(parse_expiry("2040-12-31 14-00", 0), Err(TimeError::Hyphen));
    }
}
