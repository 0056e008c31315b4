//! A reader's place in a change feed, and its text form.
//!
//! A cursor names keys and not ranges. Both sides of a split inherit the range's events and generation, so the position of a
//! segment stays valid in whichever ranges hold its keys later.

use crate::{BucketId, Generation, Versioned, decode, encode};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The place of one reader. It covers the keys that start with the first segment's start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedCursor {
    bucket: BucketId,
    /// Not empty, and in ascending order.
    segments: Vec<Segment>,
    /// The segment that is read first, so that a busy one cannot starve the others.
    first: usize,
}

/// The keys from `start` to the next segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// The first key.
    pub start: Vec<u8>,
    /// Their events up to this generation have been read.
    pub position: Generation,
}

/// A text that is not a cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the cursor is not valid; pass the cursor of an earlier response unchanged")]
pub struct BadCursor;

impl FeedCursor {
    /// Fails unless the segments ascend, and all start with the first one's start.
    pub fn new(bucket: BucketId, segments: Vec<Segment>, first: usize) -> Result<Self, BadCursor> {
        let prefix = &segments.first().ok_or(BadCursor)?.start;
        let is_valid = first < segments.len()
            && segments.is_sorted_by(|left, right| left.start < right.start)
            && segments.iter().all(|segment| segment.start.starts_with(prefix));
        is_valid.then_some(Self { bucket, segments, first }).ok_or(BadCursor)
    }

    /// The bucket.
    pub fn bucket(&self) -> BucketId {
        self.bucket
    }

    /// The common start of the keys that it covers.
    pub fn prefix(&self) -> &[u8] {
        self.segments.first().map_or(&[], |segment| &segment.start)
    }

    /// The segments, in key order.
    pub fn segments(&self) -> &[Segment] {
        &self.segments
    }

    /// The index of the segment to read first.
    pub fn first(&self) -> usize {
        self.first
    }
}

impl Versioned for FeedCursor {
    const NAME: &'static str = "change feed cursor";
    const VERSION: u8 = 1;
}

// Without the checksum, a damaged position could skip events silently.
impl fmt::Display for FeedCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = encode(self);
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        f.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for FeedCursor {
    type Err = BadCursor;

    fn from_str(text: &str) -> Result<Self, BadCursor> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| BadCursor)?;
        let (body, checksum) = bytes.split_last_chunk().ok_or(BadCursor)?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
            return Err(BadCursor);
        }
        let Self { bucket, segments, first } = decode(body).map_err(|_| BadCursor)?;
        Self::new(bucket, segments, first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients store cursors, so this text must stay readable.
    const TEXT: &str = "AQcCAmEvrAIDYS9trAIBPoBCxQ";

    fn segments(starts: &[&str]) -> Vec<Segment> {
        let segment = |start: &&str| Segment { start: (*start).into(), position: Generation(300) };
        starts.iter().map(segment).collect()
    }

    #[test]
    fn the_text_of_format_1_is_stable() {
        let cursor = FeedCursor::new(BucketId(7), segments(&["a/", "a/m"]), 1).unwrap();
        assert_eq!(cursor.to_string(), TEXT);
        assert_eq!(TEXT.parse(), Ok(cursor));
    }

    #[test]
    fn a_changed_or_truncated_text_is_rejected() {
        for at in 0..TEXT.len() {
            let other = if &TEXT[at..=at] == "A" { "Q" } else { "A" };
            let changed = [&TEXT[..at], other, &TEXT[at + 1..]].concat();
            assert_eq!(changed.parse::<FeedCursor>(), Err(BadCursor), "{changed}");
            assert_eq!(TEXT[..at].parse::<FeedCursor>(), Err(BadCursor), "{at} characters");
        }
    }

    #[test]
    fn segments_must_ascend_within_the_prefix() {
        let cases: [(&[&str], usize); 5] =
            [(&[], 0), (&["a"], 1), (&["a", "b"], 0), (&["", "n", "m"], 0), (&["", "m", "m"], 0)];
        for (starts, first) in cases {
            let forged = FeedCursor { bucket: BucketId(7), segments: segments(starts), first };
            assert_eq!(forged.to_string().parse::<FeedCursor>(), Err(BadCursor), "{starts:?}");
        }
    }
}
