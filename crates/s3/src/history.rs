//! The names of a bucket's past states, and the actions that use them.
//!
//! `BUCKET--at--WHEN` is a read-only bucket, where `WHEN` is a snapshot or a time. [`AT_HEADER`] selects the same on `BUCKET`.

mod compat;

use crate::protocol::error::{Code, S3Error, S3Result};
use crate::time_text;
use ashlar_types::BucketName;
use ashlar_types::history::{History, Past, Point};
use http::HeaderMap;
use jiff::Timestamp;

pub use compat::timestamp;

/// The action that reads the past.
pub const READ: &str = "history:Read";
/// The action that changes the window or the snapshots, purges or restores.
pub const MANAGE: &str = "history:Manage";
/// The action that only restores.
pub const RESTORE: &str = "history:Restore";
/// Selects a past state where the bucket name would be too long. It is also accepted as a query parameter.
pub const AT_HEADER: &str = "x-amz-ashlar-at";

const SEPARATOR: &str = "--at--";
const NAME_BYTES_MAX: usize = 48;
/// The command line reads these as times.
const RESERVED_NAMES: [&str; 3] = ["now", "today", "yesterday"];

/// A bucket name that stands for a past state in one request.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PastBucket {
    /// The name in the request.
    pub name: BucketName,
    /// The bucket.
    pub bucket: BucketName,
    /// Its state.
    pub past: Past,
}

/// Other empty options are ignored, which here would return the present.
pub(crate) fn check_not_empty(headers: &HeaderMap) -> S3Result<()> {
    if headers.get(AT_HEADER).is_some_and(|value| value.as_bytes().trim_ascii().is_empty()) {
        let message = format!("{AT_HEADER} is empty; it must name a snapshot or a time");
        return Err(S3Error::new(Code::InvalidArgument, message));
    }
    Ok(())
}

/// The bucket and the snapshot or time in a name of the form `BUCKET--at--WHEN`.
pub fn split_name(name: &BucketName) -> Option<(BucketName, &str)> {
    let (bucket, when) = name.as_str().rsplit_once(SEPARATOR)?;
    Some((BucketName::parse(bucket).ok()?, when))
}

/// The name under which S3 clients read a past state; `None` if it would be too long.
pub fn past_name(bucket: &str, when: &str) -> Option<BucketName> {
    BucketName::parse(&format!("{bucket}{SEPARATOR}{when}")).ok()
}

/// Checks the name of a new snapshot. It must fit into a bucket name, and never look like a time.
pub fn check_snapshot_name(name: &str) -> Result<(), String> {
    let is_word = |word: &str| {
        !word.is_empty()
            && word.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    if name.len() > NAME_BYTES_MAX
        || !name.starts_with(|first: char| first.is_ascii_lowercase())
        || !name.split(['-', '.']).all(is_word)
    {
        return Err(format!(
            "{:?} is not a valid snapshot name: start with a letter, and use up to {NAME_BYTES_MAX} lower-case letters and digits \
             with single hyphens or dots between them",
            shortened(name)
        ));
    }
    if RESERVED_NAMES.contains(&name) || name.ends_with("-s3alias") {
        return Err(format!("the snapshot name {name:?} is reserved; choose another"));
    }
    Ok(())
}

/// Finds a snapshot by its name, or checks that a time is inside the window.
pub fn resolve(history: &History, when: &str, now_ms: u64) -> Result<Past, String> {
    let point = if when.starts_with(|first: char| first.is_ascii_alphabetic()) {
        let name = shortened(when);
        history.snapshot(&name).map_err(|refusal| refusal.to_string())?.point()
    } else {
        Point::Time(time_in_window(history, when, now_ms)?)
    };
    Ok(Past::new(point, history.removals))
}

fn time_in_window(history: &History, text: &str, now_ms: u64) -> Result<u64, String> {
    let time = parse_time(text).ok_or_else(|| {
        format!(
            "{:?} is neither a snapshot name nor a time such as 2030-01-31, 20300131t140000z or 2030-01-31T14:00:00Z",
            shortened(text)
        )
    })?;
    let Some(start_ms) = history.window_start_ms(now_ms) else {
        return Err("the bucket cannot be read at a time, because it has no history window; see `ashlar bucket history`".to_owned());
    };
    match u64::try_from(time.as_millisecond()) {
        Ok(time_ms) if time_ms > now_ms => Err(format!(
            "{time} is in the future; the time is now {}",
            time_text::timestamp(now_ms)
        )),
        Ok(time_ms) if time_ms >= start_ms => Ok(time_ms),
        _ => Err(format!(
            "{time} is outside the bucket's history, which starts at {}",
            time_text::timestamp(start_ms)
        )),
    }
}

/// Reads a time with an offset, or a date in UTC.
pub(crate) fn parse_time(text: &str) -> Option<Timestamp> {
    time_text::parse(text, None).ok()
}

/// A time in the form that fits into a name, to the second.
pub fn compact_time(time_ms: u64) -> String {
    time_text::timestamp(time_ms).strftime("%Y%m%dt%H%M%Sz").to_string()
}

fn shortened(text: &str) -> String {
    text.chars().take(2 * NAME_BYTES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON_MS: u64 = 1_896_091_200_000;

    #[test]
    fn a_time_is_read_in_every_documented_form_and_only_inside_the_window() {
        let mut history = History::default();
        assert!(
            resolve(&history, "2030-01-31", NOON_MS).unwrap_err().contains("no history window")
        );
        (history.keep_ms, history.since_ms) = (86_400_000, Some(0));
        let read = |text| resolve(&history, text, NOON_MS).map(|past| past.point);
        assert_eq!(compact_time(NOON_MS), "20300131t120000z");
        for text in [
            "20300131t120000z",
            "2030-01-31t12-00-00z",
            "2030-01-31T12:00:00Z",
            "2030-01-31T07:00-05:00",
            "[31/Jan/2030:12:00:00 +0000]",
        ] {
            assert_eq!(read(text), Ok(Point::Time(NOON_MS)), "{text}");
        }
        assert_eq!(read("20300131t115959.250z"), Ok(Point::Time(NOON_MS - 750)));
        assert_eq!(read("2030-01-31"), Ok(Point::Time(NOON_MS - 43_200_000)));
        for (text, error) in [
            ("2030-01-30", "starts at 2030-01-30T12:00:00Z"),
            ("1969-12-31", "outside"),
            ("20300131t120001z", "in the future"),
            ("2030-02-30", "neither"),
            ("2030-01-31t12-00-00", "neither"),
            ("2030-01-31 11-00", "neither"),
            ("", "neither"),
            ("daily", "no snapshot named"),
        ] {
            assert!(read(text).unwrap_err().contains(error), "{text}");
        }
    }

    #[test]
    fn a_snapshot_name_is_found_again_in_a_bucket_name() {
        for name in ["a", "v1.2", "at", "before-restore-20300131t120000z"] {
            assert_eq!(check_snapshot_name(name), Ok(()));
            let whole = past_name("x--at--y", name).unwrap();
            assert_eq!(split_name(&whole), Some((BucketName::parse("x--at--y").unwrap(), name)));
        }
        for name in ["", "2030", "A", "a--b", "a-", "a..b", "a_b", "é", "now", &"a".repeat(49)] {
            assert!(check_snapshot_name(name).is_err(), "{name}");
        }
    }
}
