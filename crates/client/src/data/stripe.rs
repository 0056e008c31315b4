//! Turns the content of one stripe into the cells of all slots.
//!
//! Data cells share the buffers in which the content arrived, so only parity needs new memory. Parity is computed in bands:
//! ranges of offsets in which every cell is contiguous.

use super::cell::Cell;
use crate::state::pool::Pool;
use ashlar_erasure::{Codec, Geometry};
use ashlar_types::bug;
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::sync::Arc;

/// Shorter pieces are copied together, because each could retain a whole socket buffer and would be sent as a frame.
const SHARED_BYTES_MIN: usize = 32 << 10;
/// The size of the buffers into which they are copied.
const COPY_BUFFER_BYTES: usize = 128 << 10;
/// A band of all cells should fit into the L2 cache.
const BAND_BYTES_MAX: usize = 32 << 10;

/// A stripe that is being filled.
pub(crate) struct Stripe {
    pieces: VecDeque<Bytes>,
    /// Follows `pieces`.
    copied: BytesMut,
    missing: usize,
    cell_bytes: usize,
}

impl Stripe {
    pub(crate) fn new(geometry: &Geometry, index: u64) -> Self {
        let [missing, cell_bytes] = [geometry.content_len(index), geometry.cell_len(index)]
            .map(|bytes| usize::try_from(bytes).expect("a stripe fits into memory"));
        Self { pieces: VecDeque::new(), copied: BytesMut::new(), missing, cell_bytes }
    }

    /// The number of bytes that it still needs.
    pub(crate) fn missing(&self) -> usize {
        self.missing
    }

    /// Appends at most [`Stripe::missing`] bytes.
    pub(crate) fn push(&mut self, piece: Bytes) {
        let length = piece.len();
        assert!(length <= self.missing, "the piece exceeds the stripe");
        if length >= SHARED_BYTES_MIN {
            self.end_copied();
            self.pieces.push_back(piece);
        } else {
            if self.copied.capacity() - self.copied.len() < length {
                self.end_copied();
                self.copied = BytesMut::with_capacity(self.missing.min(COPY_BUFFER_BYTES));
            }
            self.copied.extend_from_slice(&piece);
        }
        self.missing -= length;
    }

    /// The content so far.
    pub(crate) fn into_pieces(mut self) -> VecDeque<Bytes> {
        self.end_copied();
        self.pieces
    }

    /// Returns one cell for each slot of a full stripe.
    ///
    /// `inspect` sees each band while it is in the processor's cache: one slice for each slot, or a single slice if all slots
    /// are copies.
    pub(crate) fn encode(
        self,
        codec: &Codec,
        pool: &Arc<Pool>,
        mut inspect: impl FnMut(&[&[u8]]),
    ) -> Vec<Cell> {
        assert_eq!(self.missing, 0, "only a full stripe is encoded");
        let (profile, cell_bytes) = (codec.profile(), self.cell_bytes);
        let mut content = self.into_pieces();
        let mut cells: Vec<Cell> =
            (0..profile.data).map(|_| take_cell(&mut content, cell_bytes)).collect();
        if let [only] = &cells[..] {
            only.0.iter().for_each(|piece| inspect(&[&piece[..]]));
            return vec![only.clone(); usize::from(profile.width())];
        }
        let mut parity = pool.take(cell_bytes * usize::from(profile.parity));
        compute_parity(codec, &cells, &mut parity, cell_bytes, inspect);
        let mut parity = parity.freeze();
        cells.extend((0..profile.parity).map(|_| Cell::from(parity.split_to(cell_bytes))));
        cells
    }

    fn end_copied(&mut self) {
        if !self.copied.is_empty() {
            self.pieces.push_back(self.copied.split().freeze());
        }
    }
}

/// Takes `length` bytes from `content`, padded with zeroes if it ends earlier.
fn take_cell(content: &mut VecDeque<Bytes>, mut length: usize) -> Cell {
    let mut cell = Cell::default();
    while length > 0 {
        let mut piece = content.pop_front().unwrap_or_else(|| vec![0; length].into());
        if piece.len() > length {
            content.push_front(piece.split_off(length));
        }
        length -= piece.len();
        cell.0.push_back(piece);
    }
    cell
}

fn compute_parity(
    codec: &Codec,
    data: &[Cell],
    parity: &mut [u8],
    cell_bytes: usize,
    mut inspect: impl FnMut(&[&[u8]]),
) {
    let mut pieces: Vec<_> = data.iter().map(|cell| cell.0.iter()).collect();
    let mut current: Vec<&[u8]> = vec![&[]; data.len()];
    let mut offset = 0;
    while offset < cell_bytes {
        for (rest, pieces) in current.iter_mut().zip(&mut pieces) {
            if rest.is_empty() {
                *rest = &pieces.next().expect("all cells are equally long")[..];
            }
        }
        let length = current.iter().map(|rest| rest.len()).fold(BAND_BYTES_MAX, usize::min);
        let mut band: Vec<&[u8]> = Vec::with_capacity(usize::from(codec.profile().width()));
        band.extend(current.iter_mut().filter_map(|rest| rest.split_off(..length)));
        let mut outputs: Vec<&mut [u8]> =
            parity.chunks_exact_mut(cell_bytes).map(|cell| &mut cell[offset..][..length]).collect();
        if !bug!("parity-is-not-computed") {
            codec.encode(&band, &mut outputs).expect("the cells were cut as the profile says");
        }
        band.extend(outputs.into_iter().map(|output| &*output));
        inspect(&band);
        offset += length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::Profile;
    use proptest::prelude::*;
    use std::sync::LazyLock;

    static CONTENT: LazyLock<Bytes> = LazyLock::new(|| {
        (0..1_u32 << 20).map(|at| at.wrapping_mul(0x9e37_79b9).to_be_bytes()[0]).collect()
    });

    fn filled(geometry: &Geometry, piece_lengths: &[usize]) -> Stripe {
        let (mut stripe, mut rest) = (Stripe::new(geometry, 0), CONTENT.clone());
        let mut lengths = piece_lengths.iter().cycle();
        while stripe.missing() > 0 {
            stripe.push(rest.split_to(stripe.missing().min(*lengths.next().unwrap())));
        }
        stripe
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn cells_do_not_depend_on_how_the_content_was_divided(
            (data, parity) in (1_u8..=5, 0_u8..=3),
            length in prop_oneof![1_u64..300, 1_u64..=1 << 20],
            piece_lengths in prop::collection::vec(prop_oneof![1_usize..99, 1_usize..300_000], 1..9),
        ) {
            let profile = Profile { data, parity };
            let (geometry, codec) = (Geometry::for_extent(profile, length), Codec::new(profile));
            let Stripe { missing, cell_bytes, .. } = Stripe::new(&geometry, 0);
            let mut expected = vec![0; cell_bytes * usize::from(profile.width())];
            expected[..missing].copy_from_slice(&CONTENT[..missing]);
            let (inputs, outputs) = expected.split_at_mut(cell_bytes * usize::from(data));
            let mut outputs: Vec<_> = outputs.chunks_mut(cell_bytes).collect();
            codec.encode(&inputs.chunks(cell_bytes).collect::<Vec<_>>(), &mut outputs).unwrap();

            let pool = Pool::new(1 << 20);
            pool.take(cell_bytes * usize::from(parity)).fill(0xff);
            let mut inspected = vec![Vec::<u8>::new(); usize::from(profile.width())];
            let cells = filled(&geometry, &piece_lengths).encode(&codec, &pool, |band| {
                for (seen, bytes) in inspected.iter_mut().zip(band.iter().cycle()) {
                    seen.extend_from_slice(bytes);
                }
            });
            let cells: Vec<_> = cells.into_iter().map(|cell| Vec::from(cell.0).concat()).collect();
            prop_assert!(cells.iter().map(Vec::as_slice).eq(expected.chunks(cell_bytes)));
            prop_assert!(inspected == cells);
        }
    }

    #[test]
    fn long_pieces_are_shared_and_short_ones_are_merged() {
        let geometry = Geometry::for_extent(Profile::RS_4_2, 1 << 20);
        for (length, shared_bytes, frames) in [(100_000, 1 << 20, 16), (1024, 0, 10)] {
            let codec = Codec::new(geometry.profile());
            let cells = filled(&geometry, &[length]).encode(&codec, &Pool::new(0), |_| ());
            let pieces: Vec<Bytes> = cells.into_iter().flat_map(|cell| cell.0).collect();
            let is_shared = |piece: &&Bytes| CONTENT.as_ptr_range().contains(&piece.as_ptr());
            let shared: usize = pieces.iter().filter(is_shared).map(Bytes::len).sum();
            assert_eq!((shared, pieces.len()), (shared_bytes, frames));
        }
    }
}
