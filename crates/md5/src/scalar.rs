//! The portable kernel for one stream: on average 4.5 dependent operations per step.

use crate::BLOCK_BYTES;
use crate::rounds::compress;

pub(crate) fn compress_one(mut state: [u32; 4], blocks: &[[u8; BLOCK_BYTES]]) -> [u32; 4] {
    for block in blocks {
        let (words, _) = block.as_chunks::<4>();
        compress!(state, words, step, u32::wrapping_add);
    }
    state
}

#[inline]
fn step<const ROUND: usize, const SHIFT: i32>(
    [a, b, c, d]: [u32; 4],
    word: [u8; 4],
    sine: u32,
) -> u32 {
    let early = opaque(a.wrapping_add(u32::from_le_bytes(word))).wrapping_add(sine);
    let (early, late) = match ROUND {
        0 => (early, d ^ (b & opaque(c ^ d))),
        // The two terms have no bit in common, so they can be added separately.
        1 => (opaque(early).wrapping_add(c & !d), b & d),
        2 => (early, b ^ opaque(c ^ d)),
        _ => (early, c ^ (b | opaque(!d))),
    };
    b.wrapping_add(opaque(early).wrapping_add(late).rotate_left(SHIFT.cast_unsigned()))
}

#[cfg(target_arch = "x86_64")]
#[expect(unsafe_code, reason = "an optimisation barrier")]
#[inline]
fn opaque(mut value: u32) -> u32 {
    // SAFETY: the block has no instructions.
    unsafe {
        std::arch::asm!("/* {0:e} */", inout(reg) value, options(pure, nomem, nostack, preserves_flags));
    }
    value
}

#[cfg(not(target_arch = "x86_64"))]
use std::convert::identity as opaque;
