//! The streams that one target has to read, and how far it has acknowledged each. The events themselves stay in the ranges.

use super::ranges::Stream;
use ashlar_types::notification::{ConsumerStatus, Matched, Undelivered};
use ashlar_types::{BucketName, Generation, bug};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use tokio::sync::Notify;

#[derive(Default)]
pub(super) struct Queue {
    streams: Mutex<BTreeMap<Stream, Progress>>,
    pub(super) wake: Notify,
}

struct Progress {
    place: Place,
    /// The stream has to be read while this differs from `place.marks`.
    marks_read: u64,
    /// The position in the range's checkpoint.
    saved: Generation,
    is_active: bool,
}

/// A copy of a stream's state, for one round of delivery.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) stream: Stream,
    pub(super) bucket: BucketName,
    /// Every event up to here is acknowledged.
    pub(super) position: Generation,
    /// Acknowledged events after `position`, all within one page.
    acknowledged: BTreeSet<Generation>,
    /// How often the stream was found behind.
    marks: u64,
}

impl Queue {
    /// Notes that the stream may have undelivered events.
    pub(super) fn mark(&self, stream: Stream, consumer: &ConsumerStatus) {
        let mut streams = self.streams.lock();
        let progress = streams.entry(stream).or_insert_with(|| {
            let (bucket, position) = (consumer.bucket_name.clone(), Generation(0));
            let place = Place { stream, bucket, position, acknowledged: BTreeSet::new(), marks: 0 };
            Progress { place, marks_read: 0, saved: position, is_active: true }
        });
        progress.place.marks += 1;
        progress.is_active = consumer.is_active;
        self.wake.notify_one();
    }

    /// Up to `count` streams that have to be read, in rotation after `last`.
    pub(super) fn due(&self, last: Option<Stream>, count: usize) -> Vec<Place> {
        let streams = self.streams.lock();
        let later = streams.range((last.map_or(Unbounded, Excluded), Unbounded));
        let earlier = streams.iter().take_while(|(stream, _)| Some(**stream) <= last);
        let due = later.chain(earlier).filter(|(_, progress)| progress.is_due());
        due.take(count).map(|(_, progress)| progress.place.clone()).collect()
    }

    /// Takes the result of a round.
    pub(super) fn advance(&self, mut place: Place, page: &Undelivered) {
        let next = place.pending(page).next().map(|matched| matched.event.sequencer);
        let next = next.filter(|_| !bug!("failed-notification-skipped"));
        place.position = next.map_or(page.position, |next| Generation(next.0 - 1));
        place.acknowledged.retain(|sequencer| *sequencer > place.position);
        if let Some(progress) = self.streams.lock().get_mut(&place.stream) {
            if next.is_none() && !page.more {
                progress.marks_read = place.marks;
            }
            progress.place = Place { marks: progress.place.marks, ..place };
        }
    }

    /// The positions that are ahead of their checkpoints.
    pub(super) fn unsaved(&self) -> Vec<(Stream, Generation)> {
        let streams = self.streams.lock();
        let ahead = streams.values().filter(|progress| progress.place.position > progress.saved);
        ahead.map(|progress| (progress.place.stream, progress.place.position)).collect()
    }

    pub(super) fn set_saved(&self, stream: Stream, position: Generation) {
        if let Some(progress) = self.streams.lock().get_mut(&stream) {
            progress.saved = position;
        }
    }

    /// The streams whose rules have all ended.
    pub(super) fn inactive(&self) -> Vec<(Stream, BucketName)> {
        let streams = self.streams.lock();
        let ended = streams.values().filter(|progress| !progress.is_active);
        ended.map(|progress| (progress.place.stream, progress.place.bucket.clone())).collect()
    }

    /// Forgets the streams that need no more work, and those that `keeps` rejects.
    pub(super) fn prune(&self, keeps: impl Fn(Stream) -> bool) {
        self.streams.lock().retain(|stream, progress| {
            keeps(*stream) && (progress.is_due() || progress.place.position > progress.saved)
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.streams.lock().is_empty()
    }
}

impl Progress {
    fn is_due(&self) -> bool {
        self.marks_read != self.place.marks
    }
}

impl Place {
    pub(super) fn acknowledge(&mut self, sequencer: Generation) {
        self.acknowledged.insert(sequencer);
    }

    /// The events that may be sent at once: the oldest unacknowledged one of each key.
    pub(super) fn sendable<'p>(&self, page: &'p Undelivered) -> Vec<&'p Matched> {
        let mut keys = BTreeSet::new();
        let is_first = |one: &&'p Matched| {
            keys.insert(&one.event.key) || bug!("notifications-of-a-key-overtake")
        };
        self.pending(page).filter(is_first).collect()
    }

    fn pending<'p>(&self, page: &'p Undelivered) -> impl Iterator<Item = &'p Matched> {
        page.events.iter().filter(|one| !self.acknowledged.contains(&one.event.sequencer))
    }
}
