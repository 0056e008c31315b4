//! Sorts the words of a time into fields. Every word must be understood, and no field may appear twice.

use super::error::TimeError::{self, Unrecognized};
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::Offset;
use std::str::FromStr;

const MONTHS: &str =
    "january february march april may june july august september october november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";
/// No zone is further from UTC.
const OFFSET_HOURS_MAX: i32 = 14;

pub(super) enum Zone {
    Offset(Offset),
    Abbreviation(String),
}

enum Day {
    Today,
    Yesterday,
    Date(Date),
}

#[derive(Default)]
pub(super) struct Fields {
    /// A day in one word. Otherwise it is in the next three fields.
    whole: Option<Day>,
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    /// Monday is 1.
    weekday: Option<i8>,
    pub(super) time: Option<Time>,
    pub(super) zone: Option<Zone>,
    /// Set for the access log's form, which is not local even if its offset was not copied.
    pub(super) needs_zone: bool,
}

impl Fields {
    /// `text` is in lower case.
    pub(super) fn read(text: &str) -> Result<Self, TimeError> {
        let text = text.replace("a.m", "am").replace("p.m", "pm");
        let text = text.replace(['年', '月'], "-").replace('日', " ");
        // Go prints both the offset and the name.
        let text = text.replace("+0000 utc", "+0000");
        let words = text.split_whitespace().map(|word| word.trim_end_matches([',', '.']));
        let (mut words, mut fields) = (words.peekable(), Self::default());
        while let Some(word) = words.next() {
            match words.next_if(|next| matches!(*next, "am" | "pm")) {
                Some(half) => fields.add_number(&format!("{word}{half}"))?,
                None if word.starts_with(char::is_numeric) => fields.add_number(word)?,
                None => fields.add_word(word)?,
            }
        }
        Ok(fields)
    }

    pub(super) fn date(&self, today: Option<Date>) -> Result<Date, TimeError> {
        // In another zone it may be another day.
        let today = today.filter(|_| self.zone.is_none() && self.weekday.is_none());
        let today = today.ok_or(TimeError::NoDate);
        let date = match (&self.whole, (self.year, self.month, self.day)) {
            (Some(Day::Date(date)), (None, None, None)) => *date,
            (Some(Day::Today), (None, None, None)) => today?,
            (Some(Day::Yesterday), (None, None, None)) => {
                today?.yesterday().map_err(|_| Unrecognized)?
            }
            (None, (None, None, None)) if self.time.is_some() => today?,
            (None, (Some(year), Some(month), Some(day))) => new_date(year, month, day)?,
            (None, (_, Some(_), _)) => return Err(TimeError::NoDate),
            _ => return Err(Unrecognized),
        };
        if self.weekday.is_some_and(|given| given != date.weekday().to_monday_one_offset()) {
            return Err(TimeError::WrongWeekday);
        }
        Ok(date)
    }

    fn add_word(&mut self, word: &str) -> Result<(), TimeError> {
        match (word, position(MONTHS, word), position(WEEKDAYS, word)) {
            ("at", ..) => Ok(()),
            ("today", ..) => set(&mut self.whole, Day::Today),
            ("yesterday", ..) => set(&mut self.whole, Day::Yesterday),
            (_, Some(month), _) => set(&mut self.month, month),
            (.., Some(weekday)) => set(&mut self.weekday, weekday),
            _ if self.time.is_some() || (self.has_date() && !word.starts_with(['+', '-'])) => {
                set(&mut self.zone, zone(word)?)
            }
            _ => Err(Unrecognized),
        }
    }

    fn add_number(&mut self, word: &str) -> Result<(), TimeError> {
        let logged = word.split_once(':').filter(|(date, _)| date.contains('/'));
        let iso = word.split_once('t').filter(|(date, _)| date.ends_with(char::is_numeric));
        if let Some((date, time)) = iso.or(logged) {
            self.needs_zone = iso.is_none();
            set(&mut self.whole, Day::Date(whole_date(date)?))?;
            return self.add_time(time);
        }
        match word.len() {
            _ if self.has_date() || word.contains(':') || word.ends_with('m') => {
                self.add_time(word)
            }
            1 | 2 => set(&mut self.day, number(word)?),
            4 => set(&mut self.year, number(word)?),
            _ => set(&mut self.whole, Day::Date(whole_date(word)?)),
        }
    }

    /// A time of day, followed by `am`, `pm`, a zone or nothing.
    fn add_time(&mut self, word: &str) -> Result<(), TimeError> {
        // A bucket name cannot contain colons, so it has `14-00-00z`.
        let is_hyphenated = word.ends_with('z') && !word.contains(':');
        let word = if is_hyphenated { word.replace('-', ":") } else { word.to_owned() };
        let end = word.find(|it: char| !it.is_ascii_digit() && !":.,".contains(it));
        let (digits, suffix) = word.split_at(end.unwrap_or(word.len()));
        if suffix.starts_with('-') && !digits.contains(':') && digits.len() < "HHMMSS".len() {
            return Err(TimeError::Hyphen);
        }
        let time = match suffix {
            "" => time_of_day(digits),
            "am" => twelve_hour_time(digits, 0),
            "pm" => twelve_hour_time(digits, 12),
            _ => {
                set(&mut self.zone, zone(suffix)?)?;
                time_of_day(digits)
            }
        };
        set(&mut self.time, time.ok_or(Unrecognized)?)
    }

    fn has_date(&self) -> bool {
        matches!(self.whole, Some(Day::Date(_)))
    }
}

/// `2030-01-31`, `2030/1/31`, `20300131`, `31/jan/2030`, `31.01.2030` or `1/31/2030`.
fn whole_date(word: &str) -> Result<Date, TimeError> {
    let parts: Vec<&str> = word.split(['-', '/', '.']).collect();
    let [first, second, third] = parts[..] else { return word.parse().map_err(|_| Unrecognized) };
    let named = position(MONTHS, second);
    let middle: i8 = named.map_or_else(|| number(second), Ok)?;
    match (first.len(), third.len()) {
        (4, _) => new_date(number(first)?, middle, number(third)?),
        (_, 4) => {
            let (year, first): (i16, i8) = (number(third)?, number(first)?);
            if named.is_some() || word.contains('.') || first > 12 || first == middle {
                new_date(year, middle, first)
            } else if middle > 12 {
                new_date(year, first, middle)
            } else {
                Err(TimeError::DayOrMonth)
            }
        }
        _ => Err(TimeError::NoDate),
    }
}

fn new_date(year: i16, month: i8, day: i8) -> Result<Date, TimeError> {
    Date::new(year, month, day).map_err(|_| Unrecognized)
}

/// The forms of ISO 8601, and `9:05`.
fn time_of_day(digits: &str) -> Option<Time> {
    let padding = if digits.find(':') == Some(1) { "0" } else { "" };
    // Without a date, jiff refuses `1231`, which could be a month and a day.
    format!("2000-01-01T{padding}{digits}").parse::<DateTime>().ok().map(DateTime::time)
}

fn twelve_hour_time(digits: &str, start_hour: i8) -> Option<Time> {
    let time = time_of_day(&format!("{digits:0>2}")).filter(|it| (1..=12).contains(&it.hour()))?;
    time.with().hour(start_hour + time.hour() % 12).build().ok()
}

fn zone(word: &str) -> Result<Zone, TimeError> {
    // The AWS console's form. Without the brackets, POSIX gives the sign the opposite meaning.
    if let Some(inner) = word.strip_prefix("(utc").and_then(|rest| rest.strip_suffix(')')) {
        return offset(inner).map(Zone::Offset).ok_or(Unrecognized);
    }
    let is_abbreviation =
        (2..=5).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_alphabetic());
    match word {
        "z" | "utc" | "gmt" => Ok(Zone::Offset(Offset::UTC)),
        _ if is_abbreviation => Ok(Zone::Abbreviation(word.to_owned())),
        _ => offset(word).map(Zone::Offset).ok_or(Unrecognized),
    }
}

/// `+01`, `+0100` or `+01:00`.
fn offset(word: &str) -> Option<Offset> {
    let (hours, minutes) = word.strip_prefix(['+', '-'])?.split_at_checked(2)?;
    let minutes: i32 = match minutes.strip_prefix(':').unwrap_or(minutes) {
        "" => 0,
        digits if digits.len() == 2 => number(digits).ok()?,
        _ => return None,
    };
    let hours: i32 = number(hours).ok()?;
    let sign = if word.starts_with('-') { -1 } else { 1 };
    let offset = Offset::from_seconds(sign * (hours * 3600 + minutes * 60)).ok();
    offset.filter(|_| hours <= OFFSET_HOURS_MAX && minutes < 60)
}

/// The position, from 1, of the name that `word` is or abbreviates.
fn position(names: &str, word: &str) -> Option<i8> {
    let index = names.split(' ').position(|name| word.len() >= 3 && name.starts_with(word))?;
    i8::try_from(index + 1).ok()
}

fn number<T: FromStr>(digits: &str) -> Result<T, TimeError> {
    digits.parse().ok().filter(|_| !digits.starts_with(['+', '-'])).ok_or(Unrecognized)
}

fn set<T>(field: &mut Option<T>, value: T) -> Result<(), TimeError> {
    if field.replace(value).is_some() { Err(Unrecognized) } else { Ok(()) }
}
