//! The released `timestamp`, whose result is a type of jiff 0.2.

use jiff_0_2::Timestamp;

/// Like [`time_text::timestamp`](crate::time_text::timestamp), for jiff 0.2.
pub fn timestamp(ms: u64) -> Timestamp {
    Timestamp::from_nanosecond(crate::time_text::timestamp(ms).as_nanosecond())
        .unwrap_or(Timestamp::MAX)
}
