//! The reasons for refusing a time.

/// Why a text is refused. Each message continues a sentence that starts with the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TimeError {
    /// It has no known form, or a value is out of range. It may be a name.
    #[error("is not a time")]
    Unrecognized,
    /// As in `01/02/2030`.
    #[error("is ambiguous: the day or the month could come first; write the date as YYYY-MM-DD")]
    DayOrMonth,
    /// As in `14-00`.
    #[error("is ambiguous: the hyphen could start an offset; write the time of day as HH:MM")]
    Hyphen,
    /// As in `Jan 31 14:00` or `14:00 UTC`.
    #[error("needs a full date, such as 2030-01-31")]
    NoDate,
    /// The user's zone is unknown, or does not apply.
    #[error("needs a time zone; add UTC or an offset such as +01:00")]
    NoZone,
    /// An abbreviation other than UTC, GMT and the local one.
    #[error("has an unknown or ambiguous time zone; use UTC or an offset such as +01:00")]
    UnknownZone,
    /// The local time occurs twice or never.
    #[error(
        "is repeated or skipped when the clocks change; give a date, a time and an offset such as +01:00"
    )]
    ClockChange,
    /// The weekday contradicts the date.
    #[error("has a weekday that does not match its date")]
    WrongWeekday,
}
