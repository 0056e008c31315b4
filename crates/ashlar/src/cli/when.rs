//! Reads a past state as people type it, and prints times.

use anyhow::{Context, Result};
use ashlar_host::Host;
use ashlar_s3::history::timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use std::time::Duration;

const EXAMPLES: &str =
    r#"use a time such as "2h ago", "yesterday 18:00", "2030-01-31 14:00" or 2030-01-31T14:00:00Z"#;

/// Returns a snapshot's name unchanged, and a time in RFC 3339 after showing how it was read.
pub(super) fn parse(host: &Host, text: &str) -> Result<String> {
    let text = text.trim();
    let is_name =
        text.starts_with(|first: char| first.is_ascii_alphabetic()) && !text.contains(' ');
    announce(host, text)
        .or_else(|| is_name.then(|| text.to_owned()))
        .with_context(|| format!("{text:?} is neither a snapshot name nor a time; {EXAMPLES}"))
}

/// Returns a time in RFC 3339 after showing how it was read.
pub(super) fn parse_only_time(host: &Host, text: &str) -> Result<String> {
    announce(host, text.trim()).with_context(|| format!("{text:?} is not a time; {EXAMPLES}"))
}

#[allow(clippy::print_stderr, reason = "standard output may be JSON")]
fn announce(host: &Host, text: &str) -> Option<String> {
    let now = timestamp(host.clock.wall_ms()).to_zoned(TimeZone::system());
    let time = parse_time(text, &now)?;
    eprintln!("Reading {text:?} as {} ({time}).", local(time));
    Some(time.to_string())
}

/// A time without an offset is in the zone of `now`.
fn parse_time(text: &str, now: &Zoned) -> Option<Timestamp> {
    let (zone, lower) = (now.time_zone(), text.to_ascii_lowercase());
    let on = |date: Date, time: &str| {
        let time = if time.is_empty() { Time::midnight() } else { time_of_day(time)? };
        zone.to_timestamp(date.to_datetime(time)).ok()
    };
    match lower.split_once(' ').map_or((&*lower, ""), |(day, time)| (day, time.trim())) {
        ("now", "") => return Some(now.timestamp()),
        ("today", time) => return on(now.date(), time),
        ("yesterday", time) => return on(now.date().yesterday().ok()?, time),
        (time, "") if time_of_day(time).is_some() => return on(now.date(), time),
        _ => {}
    }
    let duration = lower.strip_suffix("ago").unwrap_or(&lower).trim();
    // In the original text, `M` means months and `m` minutes.
    if let Some(duration) = text.get(..duration.len()).and_then(parse_duration) {
        return now.timestamp().checked_sub(duration).ok();
    }
    if text.contains('[') {
        return text.parse().ok().map(|zoned: Zoned| zoned.timestamp());
    }
    parse_date(&lower, zone)
}

/// A date with an optional time, and an optional offset or abbreviation of the zone.
fn parse_date(text: &str, zone: &TimeZone) -> Option<Timestamp> {
    let local = |text: &str| zone.to_zoned(text.parse::<DateTime>().ok()?).ok();
    let with_offset = match text.rsplit_once(' ') {
        Some((time, "utc")) => format!("{time}z"),
        Some((time, offset)) if offset.starts_with(['+', '-']) => format!("{time}{offset}"),
        Some((time, name)) if name.starts_with(char::is_alphabetic) => {
            let is_local =
                |time: &Zoned| time.strftime("%Z").to_string().eq_ignore_ascii_case(name);
            return local(time).filter(is_local).map(|time| time.timestamp());
        }
        _ => match text.split_once('t') {
            Some((date, time)) if time.ends_with('z') => {
                format!("{date}t{}", time.replace('-', ":"))
            }
            _ => text.to_owned(),
        },
    };
    with_offset.parse().ok().or_else(|| local(text).map(|time| time.timestamp()))
}

/// `humantime` can panic if a sum overflows.
fn parse_duration(text: &str) -> Option<Duration> {
    let is_small = text
        .split(|letter: char| !letter.is_ascii_digit() && letter != ' ')
        .all(|number| number.len() <= 11);
    (is_small && text.len() <= 64).then(|| humantime::parse_duration(text).ok())?
}

/// `14:05`, `9:05` or `14:05:30`.
fn time_of_day(text: &str) -> Option<Time> {
    let (hour, rest) = text.split_once(':').filter(|(hour, _)| matches!(hour.len(), 1 | 2))?;
    let is_plain = rest.bytes().all(|byte| byte.is_ascii_digit() || byte == b':' || byte == b'.');
    format!("{hour:0>2}:{rest}").parse().ok().filter(|_| is_plain)
}

/// A time in the local zone, to the second.
pub(super) fn show(time_ms: u64) -> String {
    local(timestamp(time_ms))
}

fn local(time: Timestamp) -> String {
    time.to_zoned(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S %Z").to_string()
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
        let now = "2030-01-31T12:00:00Z".parse::<Timestamp>().unwrap().to_zoned(zone);
        for (text, expected) in [
            ("2h ago", "2030-01-31T10:00:00Z"),
            ("1 day 30 minutes Ago", "2030-01-30T11:30:00Z"),
            ("90s", "2030-01-31T11:58:30Z"),
            ("now", "2030-01-31T12:00:00Z"),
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
                Some(expected),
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
            assert_eq!(parse_time(text, &now), None, "{text}");
        }
    }
}
