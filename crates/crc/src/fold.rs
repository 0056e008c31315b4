//! Shortens the input of a reflected CRC with 256-bit carry-less multiplication.
//!
//! A CRC is a remainder of a polynomial. A block can therefore be multiplied by x^(its length), modulo the CRC's polynomial, and
//! added to the next block without changing the result.

use std::arch::x86_64::{__m256i, _mm256_clmulepi64_epi128, _mm256_xor_si256};
use std::mem::transmute;

const VECTORS: usize = 4;
const BLOCK_BYTES: usize = 32 * VECTORS;
type Block = [u8; BLOCK_BYTES];

/// Whether [`reduce`] saves time for an input of this length.
pub(crate) fn is_faster(length: usize) -> bool {
    length >= 8 * BLOCK_BYTES && !is_x86_feature_detected!("avx512vl")
}

/// Returns a block and the end of `bytes`. From state 0, they lead to the same state as `bytes` does from `state`.
///
/// Returns `None` if the processor lacks the instructions, or the input is shorter than a block.
#[expect(unsafe_code, reason = "calls code for a detected processor feature")]
pub(crate) fn reduce<const POLYNOMIAL: u64>(state: u64, bytes: &[u8]) -> Option<(Block, &[u8])> {
    if !is_x86_feature_detected!("avx2") || !is_x86_feature_detected!("vpclmulqdq") {
        return None;
    }
    let (blocks, rest) = bytes.as_chunks();
    let (&(mut first), blocks) = blocks.split_first()?;
    first.iter_mut().zip(state.to_le_bytes()).for_each(|(byte, state)| *byte ^= state);
    // The first word of each 16 bytes is 64 bits further from its target.
    let factors =
        const { [factor(POLYNOMIAL, 8 * BLOCK_BYTES + 64), factor(POLYNOMIAL, 8 * BLOCK_BYTES)] };
    // SAFETY: both features were detected above.
    Some((unsafe { fold(first, blocks, factors) }, rest))
}

/// The operand that multiplies a word by x^`bits`.
const fn factor(polynomial: u64, bits: usize) -> u64 {
    let mut power = 1 << polynomial.ilog2();
    // The product of two reflected words is already shifted by one bit.
    let mut exponent = 1;
    while exponent < bits {
        power = (power >> 1) ^ ((power & 1) * polynomial);
        exponent += 1;
    }
    power << polynomial.leading_zeros()
}

#[target_feature(enable = "avx2,vpclmulqdq")]
#[expect(unsafe_code, reason = "converts between integers and vectors")]
fn fold(first: Block, blocks: &[Block], factors: [u64; 2]) -> Block {
    // SAFETY: both types have the same size, and any bits are valid for them.
    let vectors = |block| unsafe { transmute::<Block, [__m256i; VECTORS]>(block) };
    // SAFETY: as above.
    let factors = unsafe { transmute::<[[u64; 2]; 2], __m256i>([factors; 2]) };
    let mut sums = vectors(first);
    for &block in blocks {
        let next = vectors(block);
        for index in 0..VECTORS {
            let low = _mm256_clmulepi64_epi128::<0x00>(sums[index], factors);
            let high = _mm256_clmulepi64_epi128::<0x11>(sums[index], factors);
            sums[index] = _mm256_xor_si256(_mm256_xor_si256(low, next[index]), high);
        }
    }
    // SAFETY: as above.
    unsafe { transmute::<[__m256i; VECTORS], Block>(sums) }
}
