//! Which entries of a stream are in flight, and where its queues are read next.
//!
//! An item is never sent twice at the same time, which keeps the requests for one key of a mirror in order.

use ashlar_host::{Backoff, Monotonic};
use ashlar_types::replication::{Item, Lane, QueueEntry};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

const PAUSE_MAX: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), PAUSE_MAX);

#[derive(Default)]
pub(super) struct Window {
    /// For each lane, the sequence number at which the next read starts.
    cursors: [u64; 3],
    /// A cursor goes back to this before its next read.
    rewinds: [Option<u64>; 3],
    in_flight: BTreeMap<(Vec<u8>, Item), Flight>,
    /// For each lane, a request for an entry below this may still arrive at the destination.
    doubtful: [u64; 3],
    /// Set while the destination fails.
    backoff: Option<Backoff>,
    paused_until: Monotonic,
}

struct Flight {
    place: (Lane, u64),
    /// The item's next entry, which was read while this one was in flight.
    skipped: Option<(Lane, u64)>,
}

impl Window {
    pub(super) fn cursor(&mut self, lane: Lane) -> u64 {
        let cursor = &mut self.cursors[lane as usize];
        *cursor = self.rewinds[lane as usize].take().map_or(*cursor, |rewind| rewind.min(*cursor));
        *cursor
    }

    pub(super) fn rewind(&mut self, lane: Lane, sequence: u64) {
        let rewind = &mut self.rewinds[lane as usize];
        *rewind = Some(rewind.map_or(sequence, |earlier| earlier.min(sequence)));
    }

    /// Takes a page that ends before `next`, and keeps the entries that may be sent now.
    pub(super) fn admit(&mut self, lane: Lane, entries: &mut Vec<QueueEntry>, next: u64) {
        self.cursors[lane as usize] = next;
        entries.retain(|entry| {
            let place = (lane, entry.sequence);
            match self.in_flight.entry((entry.key.clone(), entry.item)) {
                Entry::Vacant(vacant) => {
                    vacant.insert(Flight { place, skipped: None });
                    return true;
                }
                Entry::Occupied(flight) if flight.get().place == place => {}
                Entry::Occupied(mut flight) => flight.get_mut().skipped = Some(place),
            }
            false
        });
    }

    /// Ends the flight of an item. Unless its result was recorded, it is read again.
    pub(super) fn release(&mut self, key: Vec<u8>, item: Item, is_recorded: bool) {
        let Some(Flight { place, skipped }) = self.in_flight.remove(&(key, item)) else { return };
        if !is_recorded {
            self.doubt(place.0, place.1 + 1);
        }
        for (lane, sequence) in skipped.into_iter().chain((!is_recorded).then_some(place)) {
            self.rewind(lane, sequence);
        }
    }

    pub(super) fn doubt(&mut self, lane: Lane, end: u64) {
        self.doubtful[lane as usize] = self.doubtful[lane as usize].max(end);
    }

    pub(super) fn is_doubtful(&self, lane: Lane, sequence: u64) -> bool {
        sequence < self.doubtful[lane as usize]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// After an error of the whole destination. The errors of requests that were already in flight do not lengthen the pause.
    pub(super) fn back_off(&mut self, now: Monotonic) {
        if now >= self.paused_until {
            self.paused_until = now + self.backoff.get_or_insert(BACKOFF).fail();
        }
    }

    pub(super) fn succeed(&mut self) {
        self.backoff = None;
    }

    pub(super) fn is_paused(&self, now: Monotonic) -> bool {
        now < self.paused_until
    }

    /// While the destination fails, only one page is in flight, unless that takes long.
    pub(super) fn may_send(&self, now: Monotonic) -> bool {
        !self.is_paused(now)
            && (self.backoff.is_none() || self.is_empty() || now >= self.paused_until + PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::Generation;
    use ashlar_types::replication::ItemState;

    fn admit(window: &mut Window, page: &[(&str, u64)]) -> Vec<u64> {
        let entry = |&(key, sequence): &(&str, u64)| QueueEntry {
            key: key.into(),
            item: Item::Null,
            sequence,
            revision: Generation(1),
            since_ms: 0,
            has_new_content: true,
            is_refused: false,
            predates_restore: false,
            state: ItemState::Absent,
        };
        let mut entries = Vec::from_iter(page.iter().map(entry));
        window.admit(Lane::Waiting, &mut entries, page[page.len() - 1].1 + 1);
        entries.iter().map(|entry| entry.sequence).collect()
    }

    #[test]
    fn an_entry_that_was_skipped_or_not_recorded_is_read_again() {
        let mut window = Window::default();
        assert_eq!(admit(&mut window, &[("a", 0), ("b", 1)]), [0, 1]);
        assert_eq!(admit(&mut window, &[("b", 1), ("a", 2), ("c", 3)]), [3]);
        assert_eq!(window.cursor(Lane::Waiting), 4);
        window.release("a".into(), Item::Null, true);
        assert_eq!(window.cursor(Lane::Waiting), 2);
        window.release("b".into(), Item::Null, false);
        assert_eq!(window.cursor(Lane::Waiting), 1);
        assert_eq!(admit(&mut window, &[("b", 1), ("a", 2), ("c", 3)]), [1, 2]);
        assert!(window.is_doubtful(Lane::Waiting, 1) && !window.is_doubtful(Lane::Waiting, 2));
    }
}
