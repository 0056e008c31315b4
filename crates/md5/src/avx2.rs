//! Eight messages at once with AVX2: a block of each is turned into sixteen words of eight lanes, then come the rounds.

#![expect(unsafe_code, reason = "vector loads, conversions and an optimisation barrier")]

use crate::rounds::compress;
use crate::{BLOCK_BYTES, LANES};
use std::arch::x86_64::*;

/// Takes `blocks` blocks of each message into its state.
#[target_feature(enable = "avx2")]
pub(crate) fn compress_blocks(
    states: &mut [[u32; LANES]; 4],
    messages: &[&[u8]; LANES],
    blocks: usize,
) {
    let mut state = states.map(to_vector);
    for block in 0..blocks {
        let words = load_block!(messages, block);
        compress!(state, words, step, _mm256_add_epi32);
    }
    *states = state.map(to_lanes);
}

#[inline]
#[target_feature(enable = "avx2")]
fn step<const ROUND: usize, const SHIFT: i32>(
    [a, b, c, d]: [__m256i; 4],
    word: __m256i,
    sine: u32,
) -> __m256i {
    use {
        _mm256_add_epi32 as add, _mm256_and_si256 as and, _mm256_or_si256 as or,
        _mm256_xor_si256 as xor,
    };
    let early = add(a, add(word, _mm256_set1_epi32(sine.cast_signed())));
    let (early, late) = match ROUND {
        0 => (early, xor(d, and(b, opaque(xor(c, d))))),
        1 => (add(early, _mm256_andnot_si256(d, c)), and(b, d)),
        2 => (early, xor(b, opaque(xor(c, d)))),
        _ => (early, xor(c, or(b, opaque(xor(d, _mm256_set1_epi32(-1)))))),
    };
    let sum = add(opaque(early), late);
    add(
        b,
        or(_mm256_slli_epi32::<SHIFT>(sum), _mm256_srlv_epi32(sum, _mm256_set1_epi32(32 - SHIFT))),
    )
}

#[inline]
#[target_feature(enable = "avx2")]
pub(crate) fn opaque(mut value: __m256i) -> __m256i {
    // SAFETY: the block has no instructions.
    unsafe {
        std::arch::asm!("/* {0} */", inout(ymm_reg) value, options(pure, nomem, nostack, preserves_flags));
    }
    value
}

pub(crate) fn to_vector(lanes: [u32; LANES]) -> __m256i {
    // SAFETY: both types are 32 bytes without padding, and every bit pattern is valid for both.
    unsafe { std::mem::transmute(lanes) }
}

pub(crate) fn to_lanes(vector: __m256i) -> [u32; LANES] {
    // SAFETY: as in `to_vector`.
    unsafe { std::mem::transmute(vector) }
}

/// The sixteen words of a block, with one message in each lane. As a function it would not be inlined.
macro_rules! load_block {
    ($messages:ident, $block:ident) => {{
        let mut halves = [[_mm256_setzero_si256(); LANES]; 2];
        for (lane, message) in $messages.iter().enumerate() {
            let bytes = &message.as_chunks::<BLOCK_BYTES>().0[$block];
            halves[0][lane] = $crate::avx2::load(&bytes[..32]);
            halves[1][lane] = $crate::avx2::load(&bytes[32..]);
        }
        let mut words = [_mm256_setzero_si256(); 16];
        words[..8].copy_from_slice(&$crate::avx2::transpose(halves[0]));
        words[8..].copy_from_slice(&$crate::avx2::transpose(halves[1]));
        words
    }};
}
pub(crate) use load_block;

#[inline]
#[target_feature(enable = "avx2")]
pub(crate) fn load(bytes: &[u8]) -> __m256i {
    assert_eq!(bytes.len(), 32);
    // SAFETY: 32 bytes are there to be read, and the load asks for no alignment.
    unsafe { _mm256_loadu_si256(bytes.as_ptr().cast()) }
}

/// Eight words of each of eight messages become the eight messages' first words, their second words, and so on.
#[inline]
#[target_feature(enable = "avx2")]
pub(crate) fn transpose(rows: [__m256i; 8]) -> [__m256i; 8] {
    let mut pairs = rows;
    for at in 0..4 {
        pairs[2 * at] = _mm256_unpacklo_epi32(rows[2 * at], rows[2 * at + 1]);
        pairs[2 * at + 1] = _mm256_unpackhi_epi32(rows[2 * at], rows[2 * at + 1]);
    }
    let mut fours = pairs;
    for half in [0, 4] {
        fours[half] = _mm256_unpacklo_epi64(pairs[half], pairs[half + 2]);
        fours[half + 1] = _mm256_unpackhi_epi64(pairs[half], pairs[half + 2]);
        fours[half + 2] = _mm256_unpacklo_epi64(pairs[half + 1], pairs[half + 3]);
        fours[half + 3] = _mm256_unpackhi_epi64(pairs[half + 1], pairs[half + 3]);
    }
    let mut eights = fours;
    for at in 0..4 {
        eights[at] = _mm256_permute2x128_si256::<0x20>(fours[at], fours[at + 4]);
        eights[at + 4] = _mm256_permute2x128_si256::<0x31>(fours[at], fours[at + 4]);
    }
    eights
}
