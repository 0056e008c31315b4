//! Times as S3 writes them: ISO 8601 in XML, the date of HTTP in headers.

use jiff::Timestamp;
use jiff::fmt::{rfc2822, temporal};

/// The time at so many milliseconds since 1970, or the latest one that can be represented.
pub fn timestamp(ms: u64) -> Timestamp {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
}

/// `2026-11-23T12:41:26.000Z`: whole seconds, because clients compare it with `Last-Modified`.
pub(crate) fn iso(ms: u64) -> String {
    const PRINTER: temporal::DateTimePrinter = temporal::DateTimePrinter::new().precision(Some(0));
    let mut text = String::with_capacity(24);
    PRINTER.print_timestamp(&timestamp(ms), &mut text).expect("writing to a string does not fail");
    text.pop();
    text + ".000Z"
}

/// Like [`iso`], with milliseconds.
pub(crate) fn iso_exact(ms: u64) -> String {
    format!("{:.3}", timestamp(ms))
}

/// The milliseconds since 1970 of an RFC 3339 time.
pub(crate) fn parse_iso(text: &str) -> Option<u64> {
    text.parse::<Timestamp>().ok()?.as_millisecond().try_into().ok()
}

/// `Mon, 23 Nov 2026 12:41:26 GMT`
pub(crate) fn http_date(ms: u64) -> String {
    let printed = rfc2822::DateTimePrinter::new().timestamp_to_rfc9110_string(&timestamp(ms));
    // fails only for years before 0, which no unsigned number of milliseconds since 1970 is
    printed.unwrap_or_default()
}

/// The seconds since 1970 of a date of HTTP; `None` for anything else, which then counts as absent (RFC 9110, 13.1.3).
pub(crate) fn parse_http_date(text: &str) -> Option<i64> {
    let parsed = rfc2822::DateTimeParser::new().relaxed_weekday(true).parse_timestamp(text).ok();
    // The obsolete RFC 850 and asctime forms.
    let parsed = parsed.or_else(|| httpdate::parse_http_date(text).ok()?.try_into().ok());
    let parsed = parsed.or_else(|| text.parse::<Timestamp>().ok());
    parsed.map(Timestamp::as_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_read_back() {
        let ms = 1_795_437_686_123;
        assert_eq!(iso(ms), "2026-11-23T12:41:26.000Z");
        assert_eq!(iso(999), "1970-01-01T00:00:00.000Z");
        assert_eq!(iso(u64::MAX), "9999-12-30T22:00:00.000Z");
        assert_eq!(http_date(ms), "Mon, 23 Nov 2026 12:41:26 GMT");
        assert_eq!(parse_http_date(&http_date(ms)), Some(1_795_437_686));
        assert_eq!(parse_http_date("yesterday"), None);
    }
}
