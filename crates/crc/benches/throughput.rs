//! Compares the speed of the checksums with `crc-fast` alone: `cargo bench -p ashlar-crc`.

#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark reads the clock and prints"
)]

use std::hint::black_box;
use std::time::Instant;

const BLOCK_BYTES: u32 = 64 << 10;
const BLOCKS: u32 = 8192;

fn gb_per_second<T>(checksum: impl Fn(&[u8]) -> T) -> f64 {
    let (block, started) = (vec![0x5a; BLOCK_BYTES as usize], Instant::now());
    for _ in 0..BLOCKS {
        black_box(checksum(black_box(&block)));
    }
    f64::from(BLOCKS * BLOCK_BYTES) / started.elapsed().as_secs_f64() / 1e9
}

fn report<T>(name: &str, ours: fn(&[u8]) -> T, library: fn(&[u8]) -> T) {
    for _ in 0..5 {
        let (ours, library) = (gb_per_second(ours), gb_per_second(library));
        println!("{name}: {ours:.1} GB/s, {:.2} times crc-fast", ours / library);
    }
}

fn main() {
    report("CRC-32C", |bytes| ashlar_crc::crc32c(0, bytes), crc_fast::crc32_iscsi);
    report("CRC-64", |bytes| ashlar_crc::crc64(0, bytes), crc_fast::crc64_nvme);
}
