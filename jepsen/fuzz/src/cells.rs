//! Cells of a stripe, any of which are gone: k of them give all others back, fewer are an error (D1). And cells that were
//! damaged: no code can know that, but both engines make the same of them, and they never end the reader.

use ashlar_erasure::{Codec, CodecError, Engine};
use ashlar_types::{Profile, Slot};

const CELL_BYTES: usize = 192;
/// Bytes of the input that make one damage: which cell, where, by what.
const STEP: usize = 3;

/// k, m, the cells that are there as bits, a byte from which the content grows, and damage.
pub(crate) fn run(input: &[u8]) {
    let &[data, parity, low, high, content, ref damage @ ..] = input else { return };
    let profile = Profile { data: 1 + data % 10, parity: parity % 6 };
    let present = u16::from_le_bytes([low, high]);
    let codecs = [Engine::Simd, Engine::Plain].map(|engine| Codec::with_engine(profile, engine));
    let rebuilt = codecs.each_ref().map(|codec| {
        let cells = encode(codec, content);
        rebuild(codec, &cells, present);
        cells
    });
    assert!(rebuilt[0] == rebuilt[1], "both engines compute the same cells");
    let [mut cells, _] = rebuilt;
    for &step in damage.as_chunks().0 {
        strike(&mut cells, step);
    }
    let made = codecs.each_ref().map(|codec| complete(codec, &cells, present));
    assert!(made[0] == made[1], "both engines make the same of damaged cells");
}

/// Turns bits of a cell, or cuts it.
fn strike(cells: &mut [Vec<u8>], step: [u8; STEP]) {
    let [which, place, value] = step;
    let count = cells.len();
    let cell = &mut cells[usize::from(which) % count];
    match cell.get_mut(usize::from(place)) {
        Some(byte) => *byte ^= value.max(1),
        None => cell.truncate(usize::from(value.max(1))),
    }
}

/// The stripe that has the first k cells that are there, whatever they hold; `None`: they are too few, or not equally long.
fn complete(codec: &Codec, cells: &[Vec<u8>], present: u16) -> Option<Vec<Vec<u8>>> {
    let Profile { data, .. } = codec.profile();
    let is_there = |slot: &usize| present & (1 << *slot) != 0;
    let chosen: Vec<usize> = (0..cells.len()).filter(is_there).take(data.into()).collect();
    let found: Vec<Option<&[u8]>> = (0..cells.len())
        .map(|slot| chosen.contains(&slot).then_some(cells[slot].as_slice()))
        .collect();
    let wanted: Vec<Slot> = codec.profile().slots().collect();
    let length = chosen.first().map_or(0, |&slot| cells[slot].len());
    let mut stripe = vec![vec![0; length]; cells.len()];
    let mut into: Vec<&mut [u8]> = stripe.iter_mut().map(Vec::as_mut_slice).collect();
    codec.rebuild(&found, &wanted, &mut into).ok()?;
    // they are data or parity of exactly one stripe
    assert!(
        chosen.iter().all(|&slot| stripe[slot] == cells[slot]),
        "a cell that was there is another one"
    );
    let from: Vec<&[u8]> = stripe.iter().take(data.into()).map(Vec::as_slice).collect();
    let mut parity = vec![vec![0; length]; cells.len() - from.len()];
    let mut into: Vec<&mut [u8]> = parity.iter_mut().map(Vec::as_mut_slice).collect();
    codec.encode(&from, &mut into).expect("the cells fit the profile");
    assert!(stripe[from.len()..] == parity, "what was made is no stripe");
    Some(stripe)
}

fn encode(codec: &Codec, content: u8) -> Vec<Vec<u8>> {
    let Profile { data, parity } = codec.profile();
    let cell = |number: u8| vec![content.wrapping_mul(31).wrapping_add(number); CELL_BYTES];
    let cells: Vec<Vec<u8>> = (0..data).map(cell).collect();
    let mut more = vec![vec![0; CELL_BYTES]; usize::from(parity)];
    let from: Vec<&[u8]> = cells.iter().map(Vec::as_slice).collect();
    let mut into: Vec<&mut [u8]> = more.iter_mut().map(Vec::as_mut_slice).collect();
    codec.encode(&from, &mut into).expect("the cells fit the profile");
    [cells, more].concat()
}

fn rebuild(codec: &Codec, cells: &[Vec<u8>], present: u16) {
    let is_there = |slot: usize| present & (1 << slot) != 0;
    let found: Vec<Option<&[u8]>> = cells
        .iter()
        .enumerate()
        .map(|(slot, cell)| is_there(slot).then_some(cell.as_slice()))
        .collect();
    let gone: Vec<usize> = (0..cells.len()).filter(|slot| !is_there(*slot)).collect();
    let wanted: Vec<Slot> =
        gone.iter().map(|slot| Slot(u8::try_from(*slot).expect("a profile is narrow"))).collect();
    let mut out = vec![vec![0; CELL_BYTES]; gone.len()];
    let mut into: Vec<&mut [u8]> = out.iter_mut().map(Vec::as_mut_slice).collect();
    let needed = usize::from(codec.profile().data);
    let done = codec.rebuild(&found, &wanted, &mut into);
    if cells.len() - gone.len() < needed {
        assert!(matches!(done, Err(CodecError::TooFew { .. })), "{done:?}");
        return;
    }
    done.expect("k cells are enough");
    for (slot, cell) in gone.iter().zip(&out) {
        assert!(*cell == cells[*slot], "cell {slot} of {} is another one", codec.profile());
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    vec![
        vec![3, 2, 0b10_1101, 0, 9, 0, 100, 1, 5, 3, 200],
        vec![0, 2, 0b100, 0, 1, 2, 7, 7],
        vec![7, 3, 0xff, 0x05, 200],
        vec![3, 2, 0b10_1111, 0, 9, 1, 250, 64, 2, 250, 64],
    ]
}
