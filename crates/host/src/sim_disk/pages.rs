//! Sparse, copy-on-write file contents.
//!
//! Logs and segments are preallocated, and tests keep images of whole disks. Both cost only the
//! memory of the pages that were written.

use super::PAGE_BYTES;
use std::ops::Range;
use std::sync::Arc;

type Page = [u8; PAGE_BYTES];

static ZEROES: Page = [0; PAGE_BYTES];

/// A file's pages. The bytes after the end of the file are zero.
#[derive(Clone, Default)]
pub(super) struct Pages {
    /// `None`: zeroes.
    pages: Vec<Option<Arc<Page>>>,
    length: usize,
}

impl Pages {
    pub(super) fn length(&self) -> usize {
        self.length
    }

    /// Cuts the end off, or adds zeroes.
    pub(super) fn set_length(&mut self, length: usize) {
        if length < self.length {
            self.clear(length, self.length);
        }
        self.pages.resize(length.div_ceil(PAGE_BYTES), None);
        self.length = length;
    }

    /// Writes, also behind the end.
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if self.length < end {
            self.set_length(end);
        }
        let mut rest = bytes;
        for (at, within) in pages_of(offset, end) {
            let (part, behind) = rest.split_at(within.len());
            rest = behind;
            let page = &mut self.pages[at];
            // zeroes over zeroes are what most of a new file is
            if page.is_some() || *part != ZEROES[within.clone()] {
                own(page)[within].copy_from_slice(part);
            }
        }
    }

    /// Puts zeroes into a range that lies before the end.
    pub(super) fn clear(&mut self, offset: usize, end: usize) {
        for (at, within) in pages_of(offset, end) {
            let page = &mut self.pages[at];
            if within.len() == PAGE_BYTES {
                *page = None;
            } else if page.is_some() {
                own(page)[within].fill(0);
            }
        }
    }

    /// Turns all bits of a byte over, if there is one.
    pub(super) fn flip(&mut self, at: usize) {
        if at < self.length {
            own(&mut self.pages[at / PAGE_BYTES])[at % PAGE_BYTES] ^= 0xff;
        }
    }

    /// Reads what is there, and says how much that was.
    pub(super) fn read(&self, offset: usize, buffer: &mut [u8]) -> usize {
        let mut count = 0;
        for part in self.parts(offset, offset.saturating_add(buffer.len())) {
            buffer[count..count + part.len()].copy_from_slice(part);
            count += part.len();
        }
        count
    }

    /// Whether the range is all zeroes. Bytes after the end count as zero.
    pub(super) fn is_blank(&self, offset: usize, end: usize) -> bool {
        self.parts(offset, end).all(|part| *part == ZEROES[..part.len()])
    }

    /// What is there of a range, in order.
    pub(super) fn parts(&self, offset: usize, end: usize) -> impl Iterator<Item = &[u8]> {
        let end = end.min(self.length);
        pages_of(offset.min(end), end).map(move |(at, within)| {
            let page: &Page = self.pages[at].as_deref().unwrap_or(&ZEROES);
            &page[within]
        })
    }
}

/// The page for writing, copied first if it is shared.
fn own(page: &mut Option<Arc<Page>>) -> &mut Page {
    Arc::make_mut(page.get_or_insert_with(|| Arc::new(ZEROES)))
}

/// The pages that a range touches, each with the range within it.
fn pages_of(offset: usize, end: usize) -> impl Iterator<Item = (usize, Range<usize>)> {
    (offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES)).map(move |at| {
        let begin = at * PAGE_BYTES;
        (at, offset.saturating_sub(begin)..(end - begin).min(PAGE_BYTES))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::{Random, SeededRandom};

    fn read_all(pages: &Pages) -> Vec<u8> {
        pages.parts(0, usize::MAX).flatten().copied().collect()
    }

    #[test]
    fn pages_hold_what_one_long_row_of_bytes_would() {
        let dice = SeededRandom::new(7);
        let below = |end: usize| usize::try_from(dice.next_u64() % (end as u64 + 1)).unwrap();
        let (mut pages, mut row) = (Pages::default(), Vec::new());
        for step in 0..300 {
            let (offset, count) = (below(5 * PAGE_BYTES), below(2 * PAGE_BYTES));
            match below(3) {
                0 => {
                    let bytes = vec![u8::try_from(step % 3).unwrap(); count];
                    row.resize(row.len().max(offset + count), 0);
                    row[offset..offset + count].copy_from_slice(&bytes);
                    pages.write(offset, &bytes);
                }
                1 => {
                    row.resize(offset, 0);
                    pages.set_length(offset);
                }
                _ => {
                    let end = (offset + count).min(row.len());
                    let offset = offset.min(end);
                    row[offset..end].fill(0);
                    pages.clear(offset, end);
                }
            }
            assert!(read_all(&pages) == row, "they differ after step {step}");
            let (mut buffer, there) = (vec![9_u8; count], &row[offset.min(row.len())..]);
            let there = &there[..count.min(there.len())];
            assert_eq!(pages.read(offset, &mut buffer), there.len());
            assert_eq!(buffer[..there.len()], *there);
            let is_blank = there.iter().all(|byte| *byte == 0);
            assert_eq!(pages.is_blank(offset, offset + count), is_blank);
        }
    }

    #[test]
    fn zeroes_take_no_memory_and_a_copy_shares_what_it_has_until_one_differs() {
        let mut pages = Pages::default();
        pages.write(0, &vec![0; 100 * PAGE_BYTES]);
        assert!(pages.pages.iter().all(Option::is_none));
        pages.write(0, &vec![1; 3 * PAGE_BYTES]);
        let copy = pages.clone();
        pages.flip(PAGE_BYTES);
        pages.flip(100 * PAGE_BYTES);
        let shared = pages.pages.iter().zip(&copy.pages).filter(|pair| match pair {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            _ => false,
        });
        assert_eq!(shared.count(), 2);
        assert_eq!((read_all(&pages)[PAGE_BYTES], read_all(&copy)[PAGE_BYTES]), (0xfe, 1));
    }
}
