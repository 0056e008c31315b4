//! Reads a time as people type it, or copy it from a header, a log, the console or a command.
//!
//! A text with more than one reading is refused, and a valid snapshot name is never a time.

mod error;
mod fields;
#[cfg(test)]
mod tests;

pub use crate::protocol::time::timestamp;
pub use error::TimeError;

use fields::{Fields, Zone};
use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::{Disambiguation, Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

const TEXT_BYTES_MAX: usize = 256;
const QUOTES: &str = "\"'`“”„‘’«»";
/// Zero-width space, direction marks and the byte order mark.
const INVISIBLE: [char; 4] = ['\u{200b}', '\u{200e}', '\u{200f}', '\u{feff}'];
const BRACKETS: [(char, char); 3] = [('[', ']'), ('(', ')'), ('<', '>')];

/// Reads a time. `now` gives the user's day and zone. Without it, a time of day needs an offset, and a date is in UTC.
pub fn parse(text: &str, now: Option<&ZonedDateTime>) -> Result<Timestamp, TimeError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(TimeError::Unrecognized);
    }
    let text = clean(text);
    match text.to_ascii_lowercase().as_str() {
        "now" => now.map(ZonedDateTime::timestamp).ok_or(TimeError::Unrecognized),
        day @ ("today" | "yesterday") => resolve(&Fields::read(day)?, now),
        epoch if epoch.starts_with('@') => from_epoch(&epoch[1..]).ok_or(TimeError::Unrecognized),
        name if is_name(name) => Err(TimeError::Unrecognized),
        lower => match lower.split_once('[') {
            // The check refuses `14-00`, which jiff reads as an hour and an offset.
            Some((time, _)) => Fields::read(time).and_then(|_| with_zone_name(&text, now)),
            None => resolve(&Fields::read(lower)?, now),
        },
    }
}

/// Removes surrounding blanks, commas, quotes and brackets, and separates words by single spaces.
pub fn clean(text: &str) -> String {
    let is_padding = |it: char| it.is_whitespace() || it == ',' || QUOTES.contains(it);
    let visible = text.replace(INVISIBLE, "");
    let mut text = visible.trim_matches(is_padding);
    while let Some(inner) = without_brackets(text) {
        text = inner.trim_matches(is_padding);
    }
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Whether a cleaned text has the form of a name: one word that starts with a letter.
pub fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic()) && !text.contains(' ')
}

/// Seconds since 1970, with up to nine decimals. A recent time in milliseconds is out of range.
fn from_epoch(text: &str) -> Option<Timestamp> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if fraction.len() > 9 || !seconds.bytes().chain(fraction.bytes()).all(|it| it.is_ascii_digit())
    {
        return None;
    }
    Timestamp::new(seconds.parse().ok()?, format!("{fraction:0<9}").parse().ok()?).ok()
}

fn without_brackets(text: &str) -> Option<&str> {
    BRACKETS.into_iter().find_map(|(open, close)| text.strip_prefix(open)?.strip_suffix(close))
}

/// `2030-01-31T14:00[Europe/Paris]`. A server reads no zone database, so it needs an offset too.
fn with_zone_name(text: &str, now: Option<&ZonedDateTime>) -> Result<Timestamp, TimeError> {
    let parser = DateTimeParser::new().disambiguation(Disambiguation::Reject);
    let time = match now {
        Some(_) => parser.parse_zoned_datetime(text).map(|time| time.timestamp()),
        None => parser.parse_timestamp(text),
    };
    time.map_err(|_| TimeError::Unrecognized)
}

fn resolve(fields: &Fields, now: Option<&ZonedDateTime>) -> Result<Timestamp, TimeError> {
    let date = fields.date(now.map(ZonedDateTime::date))?;
    let civil = date.to_datetime(fields.time.unwrap_or(Time::MIN));
    let time = match (&fields.zone, now.map(ZonedDateTime::time_zone)) {
        (Some(Zone::Offset(offset)), _) => offset.to_timestamp(civil),
        (Some(Zone::Abbreviation(name)), local) => {
            let time = local.and_then(|zone| with_abbreviation(civil, zone, name));
            return time.ok_or(TimeError::UnknownZone);
        }
        (None, None) if fields.time.is_none() => Offset::UTC.to_timestamp(civil),
        (None, Some(zone)) if fields.time.is_none() => zone.to_timestamp(civil),
        (None, Some(zone)) if !fields.needs_zone => {
            let time = zone.to_ambiguous_timestamp(civil);
            if time.is_ambiguous() {
                return Err(TimeError::ClockChange);
            }
            time.unambiguous()
        }
        (None, _) => return Err(TimeError::NoZone),
    };
    time.map_err(|_| TimeError::Unrecognized)
}

/// Abbreviations are not unique, so only that of the local zone counts. It also selects one of two repeated hours.
fn with_abbreviation(civil: DateTime, zone: &TimeZone, name: &str) -> Option<Timestamp> {
    let readings = || zone.to_ambiguous_timestamp(civil);
    let mut found =
        [readings().earlier(), readings().later()].into_iter().flatten().filter(|&time| {
            zone.to_datetime(time) == civil
                && zone.to_offset_info(time).abbreviation().eq_ignore_ascii_case(name)
        });
    let first = found.next()?;
    found.all(|other| other == first).then_some(first)
}
