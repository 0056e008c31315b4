//! Properties of frames and sealed values, and their bytes as `docs/formats/encryption.md` gives them.

use ashlar_crypto::{Decryptor, Encryptor, Key};
use ashlar_types::encryption::{Encryption, FRAME_BYTES, PAYLOAD_BYTES, Scheme, segments};
use ashlar_types::{Attribute, Attributes, PartSummary};
use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::Index;

fn key(byte: u8) -> Key {
    Key::generate(|bytes| bytes.fill(byte))
}

fn index(offset: u64) -> usize {
    offset.try_into().expect("test data is small")
}

fn encrypt(plain: &[u8], salt: u8, part: u16, chunk: usize) -> Vec<u8> {
    let (mut encryptor, mut frames) = (Encryptor::new(&key(1), [salt; 16], part, 0), Vec::new());
    for mut input in plain.chunks(chunk).map(Bytes::copy_from_slice) {
        frames.extend(std::iter::from_fn(|| encryptor.push(&mut input)));
    }
    frames.extend(encryptor.finish());
    frames.concat()
}

/// The bytes that were released, and whether they are the whole span.
fn decrypt(mut decryptor: Decryptor, stored: &[u8], chunk: usize) -> (Vec<u8>, bool) {
    let mut plain = Vec::new();
    for mut input in stored.chunks(chunk).map(Bytes::copy_from_slice) {
        while !input.is_empty() {
            assert!(!decryptor.is_finished(), "the stored span is too long");
            let Ok(bytes) = decryptor.push(&mut input) else { return (plain, false) };
            plain.extend_from_slice(&bytes.unwrap_or_default());
        }
    }
    (plain, decryptor.is_finished())
}

fn whole(key: Key, size: u64) -> Decryptor {
    Decryptor::new(key, segments(size, &[], (0, size)))
}

fn near_a_frame_edge() -> impl Strategy<Value = u64> {
    let edge = (0..3_u64, 0..3_u64)
        .prop_map(|(frames, extra)| (frames * PAYLOAD_BYTES + extra).saturating_sub(1));
    prop_oneof![edge, 0..3 * PAYLOAD_BYTES]
}

proptest! {
    #[test]
    fn every_span_of_every_layout_decrypts(
        sizes in prop::collection::vec(near_a_frame_edge(), 1..4),
        (from, length) in (near_a_frame_edge(), near_a_frame_edge()),
        chunk in 500..150_000_usize,
    ) {
        let encryption = Encryption { scheme: Scheme::Managed, sealed_key: Vec::new() };
        let attributes = Attributes::from_iter([Attribute::Encryption(Box::new(encryption))]);
        let size: u64 = sizes.iter().sum();
        let plain = Vec::from_iter(0..251_u8).repeat(index(size) / 251 + 1);
        let (mut parts, mut stored, mut offset) = (Vec::new(), Vec::new(), 0);
        for (size, number) in sizes.into_iter().zip([2, 3, 9]) {
            let frames = encrypt(&plain[offset..][..index(size)], number, number.into(), chunk);
            prop_assert_eq!(attributes.plain_size(frames.len() as u64), Some(size));
            parts.push(PartSummary { number: number.into(), size, checksum: None });
            stored.extend(frames);
            offset += index(size);
        }
        for span in [(0, size), (from.min(size), size.min(from + length))] {
            let (start, end) = attributes.stored_span(size, &parts, span);
            let decryptor = Decryptor::new(key(1), segments(size, &parts, span));
            let (read, is_whole) = decrypt(decryptor, &stored[index(start)..index(end)], chunk);
            prop_assert!(is_whole && read == plain[index(span.0)..index(span.1)]);
        }
    }

    #[test]
    fn no_byte_of_a_damaged_frame_is_released(size in near_a_frame_edge(), place: Index) {
        let mut stored = encrypt(&vec![7; index(size + 1)], 2, 0, usize::MAX);
        let place = place.index(stored.len());
        stored[place] ^= 1;
        let (read, is_whole) = decrypt(whole(key(1), size + 1), &stored, usize::MAX);
        let intact = place / index(FRAME_BYTES) * index(PAYLOAD_BYTES);
        prop_assert_eq!((read.len(), is_whole), (intact, false));
    }

    #[test]
    fn a_sealed_value_needs_its_key_binding_and_bytes(plain: Vec<u8>, place: Index) {
        let mut sealed = key(1).seal([2; 16], "a", &plain);
        prop_assert_eq!(key(1).open("a", &sealed), Some(plain));
        prop_assert_eq!(key(1).open("b", &sealed), None);
        prop_assert_eq!(key(2).open("a", &sealed), None);
        prop_assert_eq!(key(1).open("a", &sealed[..place.index(sealed.len())]), None);
        *place.get_mut(&mut sealed) ^= 1;
        prop_assert_eq!(key(1).open("a", &sealed), None);
    }
}

#[test]
fn frames_cannot_be_moved_dropped_or_mixed() {
    let frames = |salt, part| {
        let stored = encrypt(&vec![7; index(3 * PAYLOAD_BYTES)], salt, part, usize::MAX);
        Vec::from_iter(stored.chunks(index(FRAME_BYTES)).map(<[u8]>::to_vec))
    };
    let opens = |byte, frames: &[&[u8]]| {
        decrypt(whole(key(byte), frames.len() as u64 * PAYLOAD_BYTES), &frames.concat(), usize::MAX)
            .1
    };
    let (own, retry, part) = (frames(2, 0), frames(3, 0), frames(2, 1));
    assert!(opens(1, &[&own[0], &own[1], &own[2]]));
    assert!(!opens(2, &[&own[0], &own[1], &own[2]]), "another key");
    assert!(!opens(1, &[&own[1], &own[0], &own[2]]), "reordered");
    assert!(!opens(1, &[&own[0], &own[1]]), "truncated");
    assert!(!opens(1, &[&own[0], &retry[1], &own[2]]), "another attempt");
    assert!(!opens(1, &[&part[0], &part[1], &part[2]]), "another part");
}

#[test]
fn a_compressed_frame_keeps_its_length_and_is_authenticated() {
    let plain: Vec<u8> = (0..70_000_u32).map(|at| (at / 100).to_le_bytes()[0]).collect();
    let (mut encryptor, mut input) =
        (Encryptor::new(&key(1), [2; 16], 0, 0), Bytes::from(plain.clone()));
    encryptor.enable_compression();
    let stored = [encryptor.push(&mut input), encryptor.push(&mut input), encryptor.finish()];
    let stored = Vec::from_iter(stored.into_iter().flatten()).concat();
    assert_eq!(stored.len(), encrypt(&plain, 2, 0, usize::MAX).len());
    assert!(stored[5000..65_520].iter().all(|&byte| byte == 0));
    assert_eq!(decrypt(whole(key(1), 70_000), &stored, 999), (plain, true));
    // The salt, the ciphertext, the padding, the length and the mark.
    for place in [0, 20, 60_000, 65_520, 65_523, 65_535] {
        let mut damaged = stored.clone();
        damaged[place] ^= 1;
        assert_eq!(decrypt(whole(key(1), 70_000), &damaged, 999), (Vec::new(), false), "{place}");
    }
}

/// The expected values were computed from the format document with Python's `cryptography`.
#[test]
fn the_formats_keep_their_bytes() {
    assert_eq!(
        key(1).to_text(),
        format!("ashlar-master-key-v1:c4ec0e79d64d3feb2733df11116f0c65:{}\n", "01".repeat(32))
    );
    assert_eq!(hex::encode(key(1).digest(b"text")), "1a385716d712a92f14189d19b702a1d3");
    assert_eq!(
        hex::encode(key(1).seal([2; 16], "data key", b"text")),
        "02020202020202020202020202020202bf820c0fcab177e13999ee4574fe168bd406e8cf"
    );
    let stored = encrypt(&vec![7; 65_505], 2, 3, usize::MAX);
    let first_tag_and_last_frame = "713cc162f23fc0a2b5f54253738682540202020202020202020202020202020264ca5f0fbcf6a984e72dd18092de5dae56";
    assert_eq!(hex::encode(&stored[65_520..]), first_tag_and_last_frame);
}

#[test]
fn a_key_file_survives_an_editor_but_not_a_changed_digit() {
    let text = key(1).to_text();
    let edited = Key::from_text(format!("\u{feff}{}\r\n", text.trim()).as_bytes());
    assert_eq!(edited.map(|key| key.to_text()), Ok(text.clone()));
    for bad in [text.replace("01\n", "02"), text.replace("01\n", ""), String::new()] {
        assert!(Key::from_text(bad.as_bytes()).is_err(), "{bad}");
    }
}
