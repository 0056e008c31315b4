//! The start times of scrub passes, from which a disk reports how recently all its data was
//! verified.
//!
//! They are stored in a separate file, written when a pass outlasts its first step and on close.
//! The scrub file cannot be extended, because an older release would discard it with its list of
//! damaged shards. Such a release ignores the times but still counts passes, so the count shows
//! whether the recorded pass has finished.
//!
//! The times come from the wall clock, which may jump. A time in the future counts as unknown.

use crate::format::{FORMAT, get, get_u32, get_u64, put};
use ashlar_host::Disk;
use ashlar_types::DiskId;
use std::cmp::Ordering;
use std::path::Path;

pub(crate) const FILE_NAME: &str = "ashlar.times";
const MAGIC: &[u8; 8] = b"ASHTIMES";
const BODY_BYTES: usize = 56;

/// When passes began, in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct PassTimes {
    /// The start of the running pass, if there is one and it is known.
    began_ms: Option<u64>,
    /// The latest known start of a finished pass. All data present then has been verified since.
    verified_ms: Option<u64>,
}

impl PassTimes {
    /// Loads the times, given the current number of finished passes. A damaged file is ignored.
    pub(crate) fn load(
        disk: &(dyn Disk + 'static),
        dir: &Path,
        owner: DiskId,
        passes: u64,
    ) -> Self {
        let bytes = disk.read(&dir.join(FILE_NAME)).unwrap_or_default();
        let kept = Self::decode(&bytes, owner);
        kept.map(|(times, passes_then)| times.continued(passes_then, passes)).unwrap_or_default()
    }

    /// Adjusts times that were saved after `passes_then` passes to the current count.
    fn continued(self, passes_then: u64, passes: u64) -> Self {
        match passes.cmp(&passes_then) {
            Ordering::Equal => self,
            // The recorded pass has finished. That updates only the scrub file.
            Ordering::Greater => {
                Self { began_ms: None, verified_ms: self.began_ms.or(self.verified_ms) }
            }
            // The scrub file was lost or is stale.
            Ordering::Less => Self { began_ms: None, ..self },
        }
    }

    /// A pass begins.
    pub(crate) fn begin(&mut self, now_ms: u64) {
        self.began_ms = Some(now_ms);
    }

    /// Ends the pass. A start in the future means that the clock jumped, and is discarded.
    pub(crate) fn end(&mut self, now_ms: u64) {
        let began_ms = self.began_ms.take().filter(|&began_ms| began_ms <= now_ms);
        self.verified_ms = began_ms.or(self.verified_ms);
    }

    /// The time within which all data has been verified, if known.
    pub(crate) fn verified_age_ms(&self, now_ms: u64) -> Option<u64> {
        now_ms.checked_sub(self.verified_ms?)
    }

    /// The content of the file, when `passes` passes have ended.
    pub(crate) fn encode(&self, disk: DiskId, passes: u64) -> Vec<u8> {
        let mut bytes = vec![0; BODY_BYTES + 4];
        put(&mut bytes, 0, *MAGIC);
        put(&mut bytes, 8, FORMAT.to_le_bytes());
        put(&mut bytes, 16, disk.0.to_le_bytes());
        put(&mut bytes, 32, passes.to_le_bytes());
        put(&mut bytes, 40, self.began_ms.unwrap_or_default().to_le_bytes());
        put(&mut bytes, 48, self.verified_ms.unwrap_or_default().to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..BODY_BYTES]);
        put(&mut bytes, BODY_BYTES, crc.to_le_bytes());
        bytes
    }

    /// Returns the times and the number of finished passes. Ignores fields that a later release
    /// appends.
    fn decode(bytes: &[u8], disk: DiskId) -> Option<(Self, u64)> {
        let body = bytes.len().checked_sub(4).filter(|&body| body >= BODY_BYTES)?;
        let is_ours = get_u32(bytes, body) == crc32c::crc32c(&bytes[..body])
            && bytes[..8] == *MAGIC
            && get_u32(bytes, 8) == FORMAT
            && u128::from_le_bytes(get(bytes, 16)) == disk.0;
        let time = |at| Some(get_u64(bytes, at)).filter(|&time_ms| time_ms > 0);
        let times = Self { began_ms: time(40), verified_ms: time(48) };
        is_ours.then(|| (times, get_u64(bytes, 32)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMES: PassTimes = PassTimes { began_ms: Some(500), verified_ms: Some(300) };

    #[test]
    fn format_1_is_these_bytes() {
        let bytes = TIMES.encode(DiskId(1), 7);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let first = concat!(
            "41534854494d4553010000000000000001000000000000000000000000000000",
            "0700000000000000f4010000000000002c01000000000000e430cbf4",
        );
        assert_eq!(hex, first);
        assert_eq!(PassTimes::decode(&bytes, DiskId(1)), Some((TIMES, 7)));
        assert_eq!(PassTimes::decode(&bytes, DiskId(2)), None);
        for at in 0..bytes.len() {
            let mut rotten = bytes.clone();
            rotten[at] ^= 1;
            assert_eq!(PassTimes::decode(&rotten, DiskId(1)), None, "{at}");
            assert_eq!(PassTimes::decode(&bytes[..at], DiskId(1)), None, "{at}");
        }
    }

    #[test]
    fn passes_that_an_older_release_has_ended_count_from_where_they_are_known_to_have_begun() {
        let verified = |passes| TIMES.continued(7, passes).verified_age_ms(1000);
        assert_eq!(verified(7), Some(700), "the pass still goes on");
        assert_eq!(verified(8), Some(500), "it has ended");
        assert_eq!(verified(20), Some(500), "others have too, and nobody knows when they began");
        assert_eq!(verified(0), Some(700), "the scrub's file was lost");
        for passes in [8, 20, 0] {
            let mut unknown = TIMES.continued(7, passes);
            let before = unknown;
            unknown.end(2000);
            assert_eq!(unknown, before, "the end of a pass says nothing without its beginning");
        }
    }

    #[test]
    fn what_lies_in_the_future_is_not_known_and_makes_no_age() {
        let mut times = TIMES;
        assert_eq!(times.verified_age_ms(299), None, "never negative");
        times.begin(9000);
        times.end(600);
        assert_eq!(times.verified_age_ms(600), Some(300), "that pass began in the future");
        times.begin(650);
        times.end(700);
        assert_eq!(times.verified_age_ms(700), Some(50));
    }
}
