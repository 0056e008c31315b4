//! The constants of RFC 1321 and the order of its 64 steps, shared by all kernels.
//!
//! A step computes `b + rotate(a + word + sine + mix(b, c, d))`, and only `b` comes from the previous step. Speed depends
//! on the number of operations that wait for `b`, so each kernel adds the other terms first. An empty `asm!` block keeps
//! the compiler from reordering that sum.

/// The state before the first block.
pub(crate) const BEGINNING: [u32; 4] = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];

/// The integer part of 2^32 x |sin(i + 1)|.
pub(crate) const SINES: [u32; 64] = [
    0xd76a_a478,
    0xe8c7_b756,
    0x2420_70db,
    0xc1bd_ceee,
    0xf57c_0faf,
    0x4787_c62a,
    0xa830_4613,
    0xfd46_9501,
    0x6980_98d8,
    0x8b44_f7af,
    0xffff_5bb1,
    0x895c_d7be,
    0x6b90_1122,
    0xfd98_7193,
    0xa679_438e,
    0x49b4_0821,
    0xf61e_2562,
    0xc040_b340,
    0x265e_5a51,
    0xe9b6_c7aa,
    0xd62f_105d,
    0x0244_1453,
    0xd8a1_e681,
    0xe7d3_fbc8,
    0x21e1_cde6,
    0xc337_07d6,
    0xf4d5_0d87,
    0x455a_14ed,
    0xa9e3_e905,
    0xfcef_a3f8,
    0x676f_02d9,
    0x8d2a_4c8a,
    0xfffa_3942,
    0x8771_f681,
    0x6d9d_6122,
    0xfde5_380c,
    0xa4be_ea44,
    0x4bde_cfa9,
    0xf6bb_4b60,
    0xbebf_bc70,
    0x289b_7ec6,
    0xeaa1_27fa,
    0xd4ef_3085,
    0x0488_1d05,
    0xd9d4_d039,
    0xe6db_99e5,
    0x1fa2_7cf8,
    0xc4ac_5665,
    0xf429_2244,
    0x432a_ff97,
    0xab94_23a7,
    0xfc93_a039,
    0x655b_59c3,
    0x8f0c_cc92,
    0xffef_f47d,
    0x8584_5dd1,
    0x6fa8_7e4f,
    0xfe2c_e6e0,
    0xa301_4314,
    0x4e08_11a1,
    0xf753_7e82,
    0xbd3a_f235,
    0x2ad7_d2bb,
    0xeb86_d391,
];

pub(crate) const fn shift(step: usize) -> i32 {
    [[7, 12, 17, 22], [5, 9, 14, 20], [4, 11, 16, 23], [6, 10, 15, 21]][step / 16][step % 4]
}

pub(crate) const fn word_index(step: usize) -> usize {
    [step, 5 * step + 1, 3 * step + 5, 7 * step][step / 16] % 16
}

/// Hashes a block of 16 `$words` into `$state`, with 64 calls of `$step::<ROUND, SHIFT>(state, word, sine)`.
macro_rules! compress {
    ($state:ident, $words:ident, $step:ident, $add:path) => {
        $crate::rounds::compress!($state, $words, $step, $add;
            0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15
            16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31
            32 33 34 35 36 37 38 39 40 41 42 43 44 45 46 47
            48 49 50 51 52 53 54 55 56 57 58 59 60 61 62 63)
    };
    ($state:ident, $words:ident, $step:ident, $add:path; $($number:literal)*) => {{
        use $crate::rounds::{SINES, shift, word_index};
        let [a, b, c, d] = $state;
        $(
            let word = $words[const { word_index($number) }];
            let next = $step::<{ $number / 16 }, { shift($number) }>($state, word, SINES[$number]);
            $state = [$state[3], next, $state[1], $state[2]];
        )*
        $state = [$add(a, $state[0]), $add(b, $state[1]), $add(c, $state[2]), $add(d, $state[3])];
    }};
}
pub(crate) use compress;
