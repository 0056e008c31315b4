//! The work that encryption adds to a PUT and a GET, including copies and allocation, in seconds of
//! one core per GiB, and the speed of both AES-GCM libraries.
//!
//! `cargo bench -p ashlar-crypto --bench frames`

#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark reads the clock and prints"
)]

use ashlar_crypto::{AesGcm, AesLibrary, Decryptor, Encryptor, Key};
use ashlar_types::encryption::segments;
use bytes::Bytes;
use std::hint::black_box;
use std::time::Instant;

const GIB: usize = 1 << 30;

fn main() {
    compare_libraries();
    let key = Key::generate(|bytes| bytes.fill(1));
    for length in [64 << 10, 1 << 20, 64 << 20] {
        let (plain, size) = (Bytes::from(vec![7; length]), length as u64);
        let encrypt = |output: &mut dyn FnMut(Bytes)| {
            let (mut encryptor, mut input) =
                (Encryptor::new(&key, [2; 16], 0, size), plain.clone());
            while let Some(frame) = encryptor.push(&mut input) {
                output(frame);
            }
            output(encryptor.finish().expect("the content is not empty"));
        };
        let mut frames = Vec::new();
        encrypt(&mut |frame| frames.push(frame));
        let put = seconds(GIB / length, || encrypt(&mut |frame| drop(black_box(frame))));
        let get = seconds(GIB / length, || {
            let mut decryptor = Decryptor::new(key.clone(), segments(size, &[], (0, size)));
            for frame in &frames {
                black_box(decryptor.push(&mut frame.clone()).expect("the frame is intact"));
            }
        });
        println!("{:>6} KiB objects: encrypt {put:.2} s/GiB, decrypt {get:.2} s/GiB", length >> 10);
    }
}

/// Seals and opens TLS records with AES-128, and frames with AES-256.
fn compare_libraries() {
    println!("this processor uses {:?}", AesLibrary::for_this_cpu());
    for (key, length) in [(&[1; 16][..], 16 << 10), (&[1; 32], 64 << 10)] {
        for library in [AesLibrary::AwsLc, AesLibrary::Ring] {
            let cipher = AesGcm::new(library, key).expect("the key has a valid length");
            let mut buffer = vec![7; length + AesGcm::TAG_BYTES];
            let mut round_trip = || {
                let (message, tag) = buffer.split_at_mut(length);
                tag.copy_from_slice(&cipher.seal([2; 12], &[], message));
                black_box(cipher.open([2; 12], &[], &mut buffer).expect("the message is intact"));
            };
            // The fastest of many short samples is hardly affected by other processes.
            let samples = (0..500).map(|_| seconds(16, &mut round_trip));
            let rate = (32 * length) as f64 / samples.fold(f64::MAX, f64::min) / 1e9;
            println!("AES-{}-GCM, {library:?}: {rate:.1} GB/s", key.len() * 8);
        }
    }
}

fn seconds(repetitions: usize, mut work: impl FnMut()) -> f64 {
    let started = Instant::now();
    (0..repetitions).for_each(|_| work());
    started.elapsed().as_secs_f64()
}
