//! The pages of a run; see `docs/formats/store.md`. A stripe is a directory page, a parity page and up to 16 data pages.

use super::item::{Item, Order, SortKey};
use crate::format::{Page, Seed, crc, get_u32, get_u64, put, size};
use crate::segment::entry::Row;
use crate::{ShardKey, ShardMeta};
use ashlar_types::{BucketId, Epoch, ExtentId, PgId, Profile, SessionId, Slot};

pub(crate) const PAGE_BYTES: usize = size_of::<Page>();
/// The position of the first data page in a stripe.
pub(crate) const FIRST_DATA: usize = 2;
pub(crate) const STRIPE_PAGES: usize = FIRST_DATA + 16;
const BODY_BYTES: usize = PAGE_BYTES - 4;
const KEY_BYTES: usize = 32;
const FILTER_BYTES: usize = 223;
const LISTING_BYTES: usize = KEY_BYTES + FILTER_BYTES;
const _: () = assert!((STRIPE_PAGES - FIRST_DATA) * LISTING_BYTES < BODY_BYTES);
/// Leaves each item ten bits of the Bloom filter, for at most 1% false positives.
const ITEMS_MAX: u8 = 176;
const PROBES: usize = 6;
const FIELDS: usize = 13;
const ITEM_BYTES_MAX: usize = 10 * FIELDS;

type Fields = [u64; FIELDS];

/// A data page that is being filled, and its listing in the directory.
pub(crate) struct PageBuilder {
    page: Page,
    length: usize,
    previous: Fields,
    listing: [u8; LISTING_BYTES],
}

impl PageBuilder {
    pub(crate) fn new(first: SortKey) -> Self {
        let mut listing = [0; LISTING_BYTES];
        for (at, word) in first.words().into_iter().enumerate() {
            put(&mut listing, 8 * at, word.to_le_bytes());
        }
        Self { page: [0; PAGE_BYTES], length: 1, previous: [0; FIELDS], listing }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.page[0] == ITEMS_MAX || self.length + ITEM_BYTES_MAX > BODY_BYTES
    }

    pub(crate) fn push(&mut self, item: &Item) {
        for (field, previous) in fields(item).into_iter().zip(&mut self.previous) {
            let delta = field.wrapping_sub(std::mem::replace(previous, field));
            let mut rest = (delta << 1) ^ (delta >> 63).wrapping_neg();
            while rest >= 0x80 {
                self.page[self.length] = rest.to_le_bytes()[0] | 0x80;
                self.length += 1;
                rest >>= 7;
            }
            self.page[self.length] = rest.to_le_bytes()[0];
            self.length += 1;
        }
        self.page[0] += 1;
        if item.key.order() == Order::Key {
            probes(item.key).for_each(|(at, bit)| self.listing[at] |= bit);
        }
    }

    /// Lists the page in a directory, and returns it without its checksum.
    pub(crate) fn finish(self, directory: &mut Page) -> Page {
        let at = 1 + usize::from(directory[0]) * LISTING_BYTES;
        put(directory, at, self.listing);
        directory[0] += 1;
        self.page
    }
}

/// The items of a verified data page.
pub(crate) fn items(page: &Page) -> impl Iterator<Item = Item> {
    let (mut bytes, mut fields) = (page[1..].iter(), [0u64; FIELDS]);
    (0..page[0]).map(move |_| {
        for field in &mut fields {
            let (mut value, mut shift) = (0, 0);
            for byte in bytes.by_ref() {
                value |= u64::from(byte & 0x7f).wrapping_shl(shift);
                shift += 7;
                if *byte < 0x80 {
                    break;
                }
            }
            *field = field.wrapping_add((value >> 1) ^ (value & 1).wrapping_neg());
        }
        item(fields)
    })
}

pub(crate) fn find(page: &Page, key: SortKey) -> Option<Item> {
    items(page).find(|item| item.key >= key).filter(|item| item.key == key)
}

/// The position in its stripe of the data page whose range has `key`.
pub(super) fn locate(directory: &Page, key: SortKey) -> usize {
    let first = |listing| SortKey::from_words([0, 8, 16, 24].map(|at| get_u64(listing, at)));
    let listings = directory[1..].as_chunks::<LISTING_BYTES>().0.iter().take(directory[0].into());
    FIRST_DATA + listings.skip(1).take_while(|listing| first(*listing) <= key).count()
}

/// As [`locate`], unless the page's filter excludes the shard.
pub(super) fn candidate(directory: &Page, key: SortKey) -> Option<usize> {
    let position = locate(directory, key);
    let listing = &directory[1 + (position - FIRST_DATA) * LISTING_BYTES..];
    probes(key).all(|(at, bit)| listing[at] & bit != 0).then_some(position)
}

pub(crate) fn seal(page: &mut Page, seed: Seed, number: usize) {
    let checksum = checksum(page, seed, number);
    put(page, BODY_BYTES, checksum.to_le_bytes());
}

pub(super) fn is_intact(page: &Page, seed: Seed, number: usize) -> bool {
    get_u32(page, BODY_BYTES) == checksum(page, seed, number)
}

pub(crate) fn xor(sum: &mut Page, page: &Page) {
    for at in (0..PAGE_BYTES).step_by(8) {
        let word = get_u64(sum, at) ^ get_u64(page, at);
        put(sum, at, word.to_le_bytes());
    }
}

/// Covers the disk, the run and the position too, which detects misdirected writes.
fn checksum(page: &Page, seed: Seed, number: usize) -> u32 {
    seed.mask(crc::checksum(&page[..BODY_BYTES]) ^ low_half(number as u64))
}

/// The filter bits of a key, as offsets in a listing and masks.
fn probes(key: SortKey) -> impl Iterator<Item = (usize, u8)> {
    let mix = |state: u64, word: u64| {
        let product = (state ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        product ^ (product >> 32)
    };
    let mut state = key.words().into_iter().fold(0, mix);
    (0..PROBES).map(move |_| {
        state = mix(state, 1);
        let bit = size(state) % (8 * FILTER_BYTES);
        (KEY_BYTES + bit / 8, 1 << (bit % 8))
    })
}

fn fields(item: &Item) -> Fields {
    let Row { meta, generation, offset, reserved, sequence, crc } = item.row;
    let ShardMeta { key, profile, pg, pg_epoch, bucket, length, created_ms } = meta;
    let (live, order) = (u8::from(item.is_live), item.key.order() as u8);
    let tag = u64::from_le_bytes([key.slot.0, live, profile.data, profile.parity, order, 0, 0, 0]);
    let ExtentId { session, counter } = key.extent;
    [
        tag,
        session.0,
        counter,
        pg.0.into(),
        pg_epoch.0,
        bucket.0,
        length,
        created_ms,
        generation,
        offset,
        reserved ^ length,
        sequence,
        crc.into(),
    ]
}

fn item(fields: Fields) -> Item {
    let [tag, session, counter, pg, pg_epoch, bucket, length, created_ms, record @ ..] = fields;
    let [generation, offset, reserved, sequence, crc] = record;
    let [slot, live, data, parity, order, ..] = tag.to_le_bytes();
    let extent = ExtentId { session: SessionId(session), counter };
    let meta = ShardMeta {
        key: ShardKey { extent, slot: Slot(slot) },
        profile: Profile { data, parity },
        pg: PgId(low_half(pg)),
        pg_epoch: Epoch(pg_epoch),
        bucket: BucketId(bucket),
        length,
        created_ms,
    };
    let (reserved, crc) = (reserved ^ length, low_half(crc));
    let row = Row { meta, generation, offset, reserved, sequence, crc };
    let order = Order::ALL[usize::from(order) % Order::ALL.len()];
    Item { key: order.key(&row), row, is_live: live == 1 }
}

fn low_half(word: u64) -> u32 {
    get_u32(&word.to_le_bytes(), 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::{Random, SeededRandom};

    #[test]
    fn full_pages_keep_fields_of_every_width() {
        let random = SeededRandom::new(1);
        for shift in 0..64 {
            let (mut builder, mut pushed) = (PageBuilder::new(SortKey::default()), Vec::new());
            while !builder.is_full() {
                let next = item([(); FIELDS].map(|()| random.next_u64() >> shift));
                builder.push(&next);
                pushed.push(next);
            }
            let mut page = builder.finish(&mut [0; PAGE_BYTES]);
            let seed = Seed::new(ashlar_types::DiskId(1), 2);
            seal(&mut page, seed, 3);
            assert!(is_intact(&page, seed, 3) && !is_intact(&page, seed, 4));
            assert_eq!(Vec::from_iter(items(&page)), pushed);
        }
    }

    #[test]
    fn a_full_filter_excludes_most_other_shards() {
        let shard = |counter| item([0, 7, counter, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        let (mut builder, mut directory) = (PageBuilder::new(shard(0).key), [0; PAGE_BYTES]);
        (0..ITEMS_MAX.into()).for_each(|counter| builder.push(&shard(counter)));
        builder.finish(&mut directory);
        let passes = |counter: &u64| candidate(&directory, shard(*counter).key).is_some();
        assert!((0..ITEMS_MAX.into()).all(|counter| passes(&counter)));
        assert!((1_000..11_000).filter(passes).count() < 150);
    }
}
