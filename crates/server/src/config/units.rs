//! Deserializers for sizes and durations, written as integers or with a unit: `"10GiB"`, `"30s"`.

use serde::de::{Deserializer, Error, Unexpected, Visitor};
use std::fmt;

pub(crate) fn bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    deserializer.deserialize_any(Quantity {
        expected: "a number of bytes or a size such as \"10GiB\"",
        // The parser saturates on overflow.
        parse: |text| {
            Some(text.parse::<bytesize::ByteSize>().ok()?.0).filter(|&size| size < u64::MAX)
        },
    })
}

pub(crate) fn optional_bytes<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<u64>, D::Error> {
    #[derive(serde::Deserialize)]
    struct Size(#[serde(deserialize_with = "bytes")] u64);
    let size: Option<Size> = serde::Deserialize::deserialize(deserializer)?;
    Ok(size.map(|size| size.0))
}

pub(crate) fn seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    deserializer.deserialize_any(Quantity {
        expected: "a whole number of seconds or a duration such as \"30s\" or \"12h\"",
        parse: |text| {
            let duration = humantime::parse_duration(text).ok()?;
            (duration.subsec_nanos() == 0).then_some(duration.as_secs())
        },
    })
}

struct Quantity {
    expected: &'static str,
    parse: fn(&str) -> Option<u64>,
}

impl Visitor<'_> for Quantity {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<u64, E> {
        Ok(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<u64, E> {
        value.try_into().map_err(|_| E::invalid_value(Unexpected::Signed(value), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u64, E> {
        let value = text.trim().parse().ok().or_else(|| (self.parse)(text.trim()));
        value.ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }
}

#[cfg(test)]
mod tests {
    use crate::config::NodeConfig;

    fn parse(key: &str, value: &str) -> Result<NodeConfig, toml::de::Error> {
        toml::from_str(&format!("dir = 'd'\n{key} = {value}"))
    }

    #[test]
    fn values_may_have_units() {
        for (text, bytes) in [("7", 7), ("'7'", 7), ("'10GiB'", 10 << 30), ("'1.5 kb'", 1500)] {
            assert_eq!(parse("data.reserve_bytes", text).unwrap().data.reserve_bytes, bytes);
            assert_eq!(parse("s3.memory_bytes", text).unwrap().s3.memory_bytes, Some(bytes));
        }
        for (text, seconds) in [("7", 7), ("'30s'", 30), ("'1h 30m'", 5400), ("'2d'", 172_800)] {
            assert_eq!(parse("audit.cycle_seconds", text).unwrap().audit.cycle_seconds, seconds);
        }
    }

    #[test]
    fn a_bad_value_is_reported_with_its_key_and_an_example() {
        for key in ["data.reserve_bytes", "audit.cycle_seconds"] {
            for text in ["-1", "''", "'-1GiB'", "'500ms'", "'1,5GB'", "'99999999PiB'", "1.5"] {
                let error = parse(key, text).unwrap_err().to_string();
                assert!(error.contains(key) && error.contains("such as"), "{error}");
            }
        }
    }
}
