//! Kernels for AVX-512VL, whose ternary logic and rotation leave four dependent operations per step.
//!
//! They use 256-bit vectors, because 512-bit ones lower the clock rate of some CPUs.

use crate::avx2::{load_block, opaque, to_lanes, to_vector};
use crate::rounds::compress;
use crate::{BLOCK_BYTES, LANES};
use std::arch::x86_64::*;
use std::sync::LazyLock;

pub(crate) fn is_available() -> bool {
    is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512vl")
}

/// Whether [`compress_one`] is available and faster than scalar code. That takes vector operations with a latency of
/// one cycle, which not all AMD CPUs have.
pub(crate) fn is_faster_for_one() -> bool {
    static IS_INTEL: LazyLock<bool> = LazyLock::new(|| __cpuid(0).ebx.to_le_bytes() == *b"Genu");
    is_available() && *IS_INTEL
}

#[target_feature(enable = "avx512f,avx512vl")]
pub(crate) fn compress_one(state: [u32; 4], blocks: &[[u8; BLOCK_BYTES]]) -> [u32; 4] {
    let mut state = state.map(|word| to_vector([word; LANES]));
    for block in blocks {
        let (words, _) = block.as_chunks::<4>();
        compress!(state, words, step_one, _mm256_add_epi32);
    }
    state.map(|vector| to_lanes(vector)[0])
}

#[target_feature(enable = "avx512f,avx512vl")]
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
#[target_feature(enable = "avx512f,avx512vl")]
fn step_one<const ROUND: usize, const SHIFT: i32>(
    state: [__m256i; 4],
    word: [u8; 4],
    sine: u32,
) -> __m256i {
    step::<ROUND, SHIFT>(state, _mm256_set1_epi32(i32::from_le_bytes(word)), sine)
}

#[inline]
#[target_feature(enable = "avx512f,avx512vl")]
fn step<const ROUND: usize, const SHIFT: i32>(
    [a, b, c, d]: [__m256i; 4],
    word: __m256i,
    sine: u32,
) -> __m256i {
    use _mm256_add_epi32 as add;
    let early = opaque(add(a, add(word, _mm256_set1_epi32(sine.cast_signed()))));
    // The truth tables of F, G, H and I. The first operand is overwritten, and `d` can be copied early.
    let mixed = match ROUND {
        0 => _mm256_ternarylogic_epi32::<0xb8>(d, b, c),
        1 => _mm256_ternarylogic_epi32::<0xca>(d, b, c),
        2 => _mm256_ternarylogic_epi32::<0x96>(d, b, c),
        _ => _mm256_ternarylogic_epi32::<0x65>(d, b, c),
    };
    add(b, _mm256_rol_epi32::<SHIFT>(add(early, mixed)))
}
