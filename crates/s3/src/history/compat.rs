//! The released `timestamp`, whose result is a type of jiff 0.2.

use jiff_0_2::Timestamp;

/// Like [`time_text::timestamp`](crate::time_text::timestamp), for jiff 0.2.
pub fn timestamp(ms: u64) -> Timestamp {
    Timestamp::from_nanosecond(crate::time_text::timestamp(ms).as_nanosecond())
        .unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_released_function_returns_a_timestamp_of_jiff_0_2() {
        let time: jiff_0_2::Timestamp = crate::history::timestamp(1_700_000_000_123);
        assert_eq!(time.to_string(), "2023-11-14T22:13:20.123Z");
        assert_eq!(crate::history::timestamp(u64::MAX), jiff_0_2::Timestamp::MAX);
    }
}
