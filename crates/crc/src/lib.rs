//! The checksums of object content: CRC-32C and CRC-64/NVME.
//!
//! `crc-fast` computes them. It uses wide vectors only with AVX-512, so on processors that have just the 256-bit carry-less
//! multiplication, long inputs are first reduced to a short one with the same checksum.

#[cfg(target_arch = "x86_64")]
mod fold;

use crc_fast::{CrcAlgorithm, Digest};

/// Continues the CRC-32C `crc` over `bytes`. The checksum of no bytes is 0.
pub fn crc32c(crc: u32, bytes: &[u8]) -> u32 {
    let state = update::<0x82f6_3b78>(CrcAlgorithm::Crc32Iscsi, (!crc).into(), bytes);
    !u32::try_from(state).expect("a CRC-32 has 32 bits")
}

/// Continues the CRC-64/NVME `crc` over `bytes`. The checksum of no bytes is 0.
pub fn crc64(crc: u64, bytes: &[u8]) -> u64 {
    !update::<0x9a6c_9329_ac4b_c9b5>(CrcAlgorithm::Crc64Nvme, !crc, bytes)
}

/// `POLYNOMIAL` is that of `algorithm`, with the coefficient of x^0 in the highest bit.
fn update<const POLYNOMIAL: u64>(algorithm: CrcAlgorithm, state: u64, bytes: &[u8]) -> u64 {
    let by_library = |state: u64, pieces: &[&[u8]]| {
        let mut digest = Digest::new_with_init_state(algorithm, state);
        pieces.iter().for_each(|piece| digest.update(piece));
        digest.get_state()
    };
    #[cfg(target_arch = "x86_64")]
    if fold::is_faster(bytes.len())
        && let Some((block, rest)) = fold::reduce::<POLYNOMIAL>(state, bytes)
    {
        return by_library(0, &[&block, rest]);
    }
    by_library(state, &[bytes])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_published_check_values_match() {
        assert_eq!(crc32c(0, b"123456789"), 0xe306_9283);
        assert_eq!(crc64(0, b"123456789"), 0xae8b_1486_0a79_9888);
    }

    proptest! {
        #[test]
        fn any_division_matches_the_library(
            bytes in prop::collection::vec(any::<u8>(), 0..10_000),
            at: prop::sample::Index,
        ) {
            let (first, second) = bytes.split_at(at.index(bytes.len() + 1));
            prop_assert_eq!(crc32c(crc32c(0, first), second), crc_fast::crc32_iscsi(&bytes));
            prop_assert_eq!(crc64(crc64(0, first), second), crc_fast::crc64_nvme(&bytes));
        }
    }
}
