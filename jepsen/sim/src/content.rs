//! Generates the content of a value: its number, followed by a pseudorandom stream seeded with that
//! number. A read can thus identify and verify the write that it saw.

use bytes::Bytes;
use std::cell::Cell;

/// Every value has at least its number.
pub(crate) const LENGTH_MIN: usize = 8;

/// In mixed content, compressible and random runs of this length alternate.
const RUN_BYTES: usize = 700_000;

thread_local! {
    /// Set for a whole run, which has one thread.
    pub(crate) static IS_COMPRESSIBLE: Cell<bool> = const { Cell::new(false) };
}

/// The content of a value.
pub(crate) fn content_of(value: u64, length: usize) -> Bytes {
    let mut bytes = vec![0_u8; length.next_multiple_of(LENGTH_MIN)];
    let (mut word, mut state) = (value, value.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    for room in bytes.as_chunks_mut::<LENGTH_MIN>().0 {
        *room = word.to_le_bytes();
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        word = state;
    }
    bytes.truncate(length);
    if IS_COMPRESSIBLE.get() {
        for (index, run) in bytes[LENGTH_MIN.min(length)..].chunks_mut(RUN_BYTES).enumerate() {
            let kept_bits = [0xff, 0x03, 0x3f, [0x0f, 0xff][index % 2], [0xff, 0x0f][index % 2]];
            let mask = kept_bits[usize::try_from(value % 5).expect("an index")];
            run.iter_mut().for_each(|byte| *byte &= mask);
        }
    }
    bytes.into()
}

/// The value number at the start of `bytes`. The rest is not verified.
pub(crate) fn claimed(bytes: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(..8)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_content_names_its_value_and_no_two_are_alike() {
        for (value, length) in [(1, 8), (2, 9), (77, 70_000)] {
            let bytes = content_of(value, length);
            assert_eq!((bytes.len(), claimed(&bytes)), (length, Some(value)));
        }
        assert_ne!(content_of(1, 100)[8..], content_of(2, 100)[8..]);
    }
}
