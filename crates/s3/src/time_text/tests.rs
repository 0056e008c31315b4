//! The accepted and refused forms, for a user in central Europe.

use super::{TimeError, parse};
use jiff::Timestamp;
use jiff::tz::TimeZone;

fn local(text: &str) -> Result<String, TimeError> {
    let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
    let now = "2026-12-31T20:00:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(zone);
    parse(text, Some(&now)).map(|time| time.to_string())
}

#[test]
fn a_time_with_a_zone_is_the_same_everywhere() {
    for text in [
        "Thu, 31 Dec 2026 14:00:00 GMT",
        "[31/Dec/2026:14:00:00 +0000]",
        "[2026-12-31 14:00:00 UTC]",
        "Thu Dec 31 14:00:00 UTC 2026",
        "Thu Dec 31 02:00:00 PM UTC 2026",
        "Thu 31 Dec 2026 05:00:00 PM +03",
        " \"2026-12-31T14:00:00+00:00\",\r\n",
        "(“2026-12-31T14:00:00.000Z”)",
        "2026-12-31T19:30:00,000+05:30",
        "2026-12-31 9:00 -0500",
        "20261231T090000-0500",
        "2026-12-31t14-00-00z",
        "2026-12-31T15:00+01:00[+01:00]",
    ] {
        assert_eq!(local(text).as_deref(), Ok("2026-12-31T14:00:00Z"), "{text}");
        assert_eq!(parse(text, None).map(|time| time.to_string()), local(text), "{text}");
    }
}

#[test]
fn a_local_time_needs_the_zone_of_the_user() {
    for text in [
        "3pm",
        "today at 3 PM",
        "3:00:00\u{202f}PM",
        "2026-12-31 15:00:00",
        "\u{200e}2026-12-31\u{a0}15:00",
        "2026-12-31T15",
        "[2026-12-31 15:00:00 CET]",
        "Thu Dec 31 15:00:00 CET 2026",
        "Dec 31, 2026, 3:00\u{202f}PM",
        "December 31, 2026 at 3:00:00 p.m.",
        "31 Dec 2026, 15:00",
        "31.12.2026, 15:00",
        "31/12/2026 15:00",
        "12/31/2026, 3:00 PM",
        "2026/12/31 15:00",
        "2026年12月31日 15:00",
    ] {
        assert_eq!(local(text).as_deref(), Ok("2026-12-31T14:00:00Z"), "{text}");
        assert!(parse(text, None).is_err(), "{text}");
    }
}

#[test]
fn hours_days_and_summer_time_are_exact() {
    for (text, expected) in [
        ("2026-12-31 9:00", "2026-12-31T08:00:00Z"),
        ("yesterday 3:30 PM", "2026-12-30T14:30:00Z"),
        ("December 31, 2026, 14:00:00 (UTC+01:00)", "2026-12-31T13:00:00Z"),
        ("2026-12-31 14:00:00.123 +0000 UTC", "2026-12-31T14:00:00.123Z"),
        ("2027-01-02 10:48:38.468", "2027-01-02T09:48:38.468Z"),
        ("@1798725600", "2026-12-31T14:00:00Z"),
        ("@1798725600.25", "2026-12-31T14:00:00.25Z"),
        ("12:05am", "2026-12-30T23:05:00Z"),
        ("12:05pm", "2026-12-31T11:05:00Z"),
        ("5 Sept 2026, 15:04", "2026-09-05T13:04:00Z"),
        ("05.09.2026", "2026-09-04T22:00:00Z"),
        ("01/Oct/2026:14:00:00 +0000", "2026-10-01T14:00:00Z"),
        ("2026-10-25 02:30:00 CEST", "2026-10-25T00:30:00Z"),
        ("2026-10-25 02:30:00 CET", "2026-10-25T01:30:00Z"),
    ] {
        assert_eq!(local(text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn an_ambiguous_time_is_refused_with_the_reason() {
    for (text, error) in [
        ("2026-12-31 14-00", TimeError::Hyphen),
        ("2026-12-31T14-05", TimeError::Hyphen),
        ("2026-12-31T14-00[UTC]", TimeError::Hyphen),
        ("01/02/2026 14:00", TimeError::DayOrMonth),
        ("@1798725600000", TimeError::Unrecognized),
        ("2026-12-31 14:00 +0100 UTC", TimeError::Unrecognized),
        ("12/31/26", TimeError::NoDate),
        ("Dec 31 14:00", TimeError::NoDate),
        ("Thursday 3pm", TimeError::NoDate),
        ("yesterday 14:00 UTC", TimeError::NoDate),
        ("31/Dec/2026:14:00:00", TimeError::NoZone),
        ("2026-12-31 14:00 IST", TimeError::UnknownZone),
        ("2026-12-31 14:00 CEST", TimeError::UnknownZone),
        ("2026-10-25 2:30", TimeError::ClockChange),
        ("2026-03-29 2:30", TimeError::ClockChange),
        ("Fri, 31 Dec 2026 14:00:00 GMT", TimeError::WrongWeekday),
    ] {
        assert_eq!(local(text), Err(error), "{text}");
    }
}

#[test]
fn names_and_malformed_times_are_not_recognized() {
    let names = ["may", "noon", "friday", "dec-31-2026", "today-3pm", "auto-20261231t140000z"];
    let malformed = ["", "[]", "13pm", "0am", "yesterday 3", "3pm 4pm", "9:00 +€", "9999-12-31"];
    let long = format!("3pm{}", " ".repeat(256));
    for text in names.into_iter().chain(malformed).chain(["2026-12-31 14:00-15:00", long.as_str()])
    {
        assert_eq!(local(text), Err(TimeError::Unrecognized), "{text}");
    }
}
