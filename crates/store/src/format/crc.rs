//! CRC-32C of shard content. The checksum of a large shard is derived from those of its blocks, so each byte is read once.

pub(crate) fn checksum(bytes: &[u8]) -> u32 {
    ashlar_crc::crc32c(0, bytes)
}

/// The Castagnoli polynomial, with the coefficient of x^0 in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Element n is x^(8 * 2^n), which shifts a checksum by 2^n bytes. The CRC crates recompute their equivalent on every call.
const SHIFTS: [u32; usize::BITS as usize] = {
    let mut shifts = [1 << (31 - 8); usize::BITS as usize];
    let mut n = 1;
    while n < shifts.len() {
        shifts[n] = multiply(shifts[n - 1], shifts[n - 1]);
        n += 1;
    }
    shifts
};

/// The product modulo [`POLYNOMIAL`], by Horner's rule.
const fn multiply(left: u32, right: u32) -> u32 {
    let (mut product, mut bit) = (0, 0);
    while bit < u32::BITS {
        product = (product >> 1) ^ ((product & 1) * POLYNOMIAL) ^ (((left >> bit) & 1) * right);
        bit += 1;
    }
    product
}

/// The checksum of two consecutive pieces, given the checksum of each.
pub(crate) fn combine(first: u32, second: u32, second_length: usize) -> u32 {
    let bits = (0..SHIFTS.len()).filter(|bit| (second_length >> bit) & 1 == 1);
    bits.fold(first, |crc, bit| multiply(crc, SHIFTS[bit])) ^ second
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combined_checksums_match_an_independent_implementation() {
        let bytes: Vec<u8> = (0..40_000u32).flat_map(|n| (n * n).to_le_bytes()).collect();
        for length in [0, 1, 255, 257, 65_535, 65_536, 100_001, bytes.len()] {
            let (first, second) = bytes.split_at(bytes.len() - length);
            let combined = combine(checksum(first), checksum(second), length);
            assert_eq!(combined, crc32c::crc32c(&bytes), "{length}");
        }
    }
}
