//! Compresses and decompresses single blocks, with one zstd context per thread.

use std::cell::RefCell;
use zstd::bulk::{Compressor, Decompressor};

const LEVEL: i32 = 1;
/// Smaller savings are not worth the cost of every read.
const SAVED_FRACTION_MIN: usize = 16;
/// A sample consists of so many slices, spread evenly from the start to the end.
const SLICES: usize = 4;
const SLICE_BYTES: usize = 4096;

thread_local! {
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> = const { RefCell::new(None) };
    static DECOMPRESSOR: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) };
}

/// The longest compressed form of `length` bytes that is worth keeping.
pub fn useful_length(length: usize) -> usize {
    length - length.div_ceil(SAVED_FRACTION_MIN)
}

/// `None` if compression saves too little.
pub fn compress(input: &[u8]) -> Option<Vec<u8>> {
    let mut block = COMPRESSOR.with_borrow_mut(|compressor| {
        if compressor.is_none() {
            *compressor = Compressor::new(LEVEL).ok();
        }
        compressor.as_mut()?.compress(input).ok()
    })?;
    (block.len() <= useful_length(input.len())).then(|| {
        block.shrink_to_fit();
        block
    })
}

/// Whether a sample of at most 16 KiB of `input` compresses.
pub fn is_compressible(input: &[u8]) -> bool {
    if input.len() <= SLICES * SLICE_BYTES {
        return compress(input).is_some();
    }
    let start = |index: usize| (input.len() - SLICE_BYTES) / (SLICES - 1) * index;
    let slices: [&[u8]; SLICES] =
        std::array::from_fn(|index| &input[start(index)..][..SLICE_BYTES]);
    compress(&slices.concat()).is_some()
}

/// Returns whether `block` is valid and fills `output` exactly.
#[must_use]
pub fn decompress(block: &[u8], output: &mut [u8]) -> bool {
    let length = DECOMPRESSOR.with_borrow_mut(|decompressor| {
        if decompressor.is_none() {
            *decompressor = Decompressor::new().ok();
        }
        decompressor.as_mut()?.decompress_to_buffer(block, &mut *output).ok()
    });
    length == Some(output.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn s5_a_block_must_fill_its_buffer_exactly() {
        let block = compress(&[7; 1 << 20]).unwrap();
        let fits =
            [1000, (1 << 20) + 1, 1 << 20].map(|length| decompress(&block, &mut vec![0; length]));
        assert_eq!(fits, [false, false, true]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn random_bytes_are_left_alone_and_text_returns_unchanged(
            random in prop::collection::vec(any::<u8>(), 1000..40_000),
        ) {
            prop_assert!(!is_compressible(&random) && compress(&random).is_none());
            let text: Vec<u8> = random.iter().map(|byte| b'a' + byte % 16).collect();
            prop_assert!(is_compressible(&text));
            let mut output = vec![0; text.len()];
            prop_assert!(!decompress(&random, &mut output));
            prop_assert!(decompress(&compress(&text).unwrap(), &mut output) && output == text);
        }
    }
}
