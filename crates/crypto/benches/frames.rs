//! The work that encryption adds to a PUT and a GET, including copies and allocation, in seconds of
//! one core per GiB.
//!
//! `cargo bench -p ashlar-crypto --bench frames`

#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark reads the clock and prints"
)]

use ashlar_crypto::{Decryptor, Encryptor, Key};
use ashlar_types::encryption::segments;
use bytes::Bytes;
use std::hint::black_box;
use std::time::Instant;

const GIB: usize = 1 << 30;

fn main() {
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

fn seconds(repetitions: usize, work: impl Fn()) -> f64 {
    let started = Instant::now();
    (0..repetitions).for_each(|_| work());
    started.elapsed().as_secs_f64()
}
