//! The streams that one target has to read, and how far it has acknowledged each. The events themselves stay in the ranges.

use super::ranges::Stream;
use ashlar_host::{Backoff, Monotonic};
use ashlar_types::notification::{ConsumerStatus, Deliverable, EventId, Matched, Undelivered};
use ashlar_types::{BucketName, Generation, bug};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;
use tokio::sync::Notify;

const BACKOFF_MAX: Duration = Duration::from_secs(5);
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), BACKOFF_MAX);
/// An event counts as refused once it has failed so often, and the target has accepted a later one, or any meanwhile.
const FAILURES_MAX: u32 = 3;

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
    /// Set while the last attempt has failed.
    retry_at: Option<Monotonic>,
    /// A user has asked to retry the kept events.
    wants_sweep: bool,
}

/// A copy of a stream's state, for one round of delivery.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) stream: Stream,
    pub(super) bucket: BucketName,
    /// Every event up to here is acknowledged or kept.
    pub(super) position: Generation,
    /// Such events after `position`, all within the pages that a probe reads.
    acknowledged: BTreeSet<Generation>,
    /// The events of those pages whose delivery has failed.
    failures: BTreeMap<Generation, Failures>,
    /// How many events the target has accepted.
    accepted: u64,
    newest_accepted: Generation,
    has_kept: bool,
    /// How often the stream was found behind.
    marks: u64,
    /// Set while no attempt succeeds.
    backoff: Option<Backoff>,
    attempt: Attempt,
}

#[derive(Clone, Copy)]
struct Failures {
    count: u32,
    /// [`Place::accepted`] at the first of them.
    accepted: u64,
}

/// What has happened to the stream's messages in the current round.
#[derive(Clone, Default)]
struct Attempt {
    has_succeeded: bool,
    has_failed: bool,
    /// The events to keep, with their errors.
    refused: BTreeMap<Generation, Option<String>>,
}

impl Queue {
    /// Notes that the stream may have undelivered events.
    pub(super) fn mark(&self, stream: Stream, consumer: &ConsumerStatus) {
        let mut streams = self.streams.lock();
        let progress = streams.entry(stream).or_insert_with(|| {
            let (bucket, position) = (consumer.bucket_name.clone(), Generation(0));
            let place = Place {
                stream,
                bucket,
                position,
                acknowledged: BTreeSet::new(),
                failures: BTreeMap::new(),
                accepted: 0,
                newest_accepted: position,
                has_kept: false,
                marks: 0,
                backoff: None,
                attempt: Attempt::default(),
            };
            Progress {
                place,
                marks_read: 0,
                saved: position,
                is_active: true,
                retry_at: None,
                wants_sweep: false,
            }
        });
        progress.place.marks += 1;
        progress.is_active = consumer.is_active;
        self.wake.notify_one();
    }

    pub(super) fn read_again(&self, stream: Stream) {
        if let Some(progress) = self.streams.lock().get_mut(&stream) {
            progress.place.marks += 1;
            self.wake.notify_one();
        }
    }

    /// Returns `false` if the delivery of the stream has not started yet.
    pub(super) fn request_sweep(&self, stream: Stream) -> bool {
        let mut streams = self.streams.lock();
        let Some(progress) = streams.get_mut(&stream) else { return false };
        progress.wants_sweep = true;
        true
    }

    /// The streams with kept events, and whether a sweep was requested since the last call.
    pub(super) fn take_retries(&self) -> Vec<(Stream, BucketName, bool)> {
        let take = |Progress { place, wants_sweep, .. }: &mut Progress| {
            (place.stream, place.bucket.clone(), std::mem::take(wants_sweep))
        };
        self.streams.lock().values_mut().filter(|one| one.place.has_kept).map(take).collect()
    }

    /// Up to `count` streams that have to be read now, in rotation after `last`.
    pub(super) fn due(&self, last: Option<Stream>, count: usize, now: Monotonic) -> Vec<Place> {
        let streams = self.streams.lock();
        let later = streams.range((last.map_or(Unbounded, Excluded), Unbounded));
        let earlier = streams.iter().take_while(|(stream, _)| Some(**stream) <= last);
        let all = later.chain(earlier).map(|(_, progress)| progress);
        let due = all.filter(|one| one.is_due() && one.retry_at.is_none_or(|at| at <= now));
        due.take(count).map(|progress| progress.place.clone()).collect()
    }

    /// When the first stream whose last attempt failed is tried again.
    pub(super) fn next_retry(&self) -> Option<Monotonic> {
        self.streams.lock().values().filter_map(|progress| progress.retry_at).min()
    }

    /// Takes the result of a round. Each stream backs off on its own, and delays no other bucket.
    pub(super) fn advance(&self, mut place: Place, page: &Undelivered, now: Monotonic) {
        let next = place.pending(page).next().map(|matched| matched.event.sequencer);
        let next = next.filter(|_| !bug!("failed-notification-skipped"));
        place.position = next.map_or(page.position, |next| Generation(next.0 - 1));
        place.acknowledged.retain(|sequencer| *sequencer > place.position);
        place.failures.retain(|sequencer, _| *sequencer > place.position);
        let Attempt { has_succeeded, has_failed, .. } = std::mem::take(&mut place.attempt);
        if has_succeeded || next.is_none() {
            place.backoff = None;
        } else if has_failed {
            match &mut place.backoff {
                Some(backoff) => _ = backoff.fail(),
                None => place.backoff = Some(BACKOFF),
            }
        }
        let mut streams = self.streams.lock();
        let Some(progress) = streams.get_mut(&place.stream) else { return };
        if next.is_none() && !page.more {
            progress.marks_read = place.marks;
        }
        progress.retry_at = match next {
            Some(_) if has_failed => Some(now + place.backoff.unwrap_or(BACKOFF).delay()),
            Some(_) if !has_succeeded => progress.retry_at,
            _ => None,
        };
        progress.place = Place { marks: progress.place.marks, ..place };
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
            let is_unsaved = progress.place.position > progress.saved;
            keeps(*stream) && (progress.is_due() || is_unsaved || progress.place.has_kept)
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
    /// Starts a round.
    pub(super) fn begin(&mut self, read: &Deliverable) {
        self.has_kept = read.has_kept;
        self.attempt.refused = read.blocked.iter().map(|sequencer| (*sequencer, None)).collect();
    }

    pub(super) fn acknowledge(&mut self, sequencer: Generation) {
        self.acknowledged.insert(sequencer);
        self.attempt.has_succeeded = true;
        self.accepted += 1;
        self.newest_accepted = self.newest_accepted.max(sequencer);
    }

    /// Returns whether the event counts as refused, as opposed to the target failing.
    pub(super) fn reject(&mut self, sequencer: Generation, error: &str, is_final: bool) -> bool {
        let first = Failures { count: 0, accepted: self.accepted };
        let failures = self.failures.entry(sequencer).or_insert(first);
        failures.count = failures.count.saturating_add(1);
        let is_overtaken = sequencer < self.newest_accepted;
        let accepts_others = is_overtaken || failures.accepted < self.accepted;
        let is_refused = is_final || (failures.count >= FAILURES_MAX && accepts_others);
        if is_refused {
            self.attempt.refused.insert(sequencer, Some(error.to_owned()));
        } else {
            // The event is kept after a few such failures, so they count as progress and cause no backoff.
            self.attempt.has_succeeded |= is_overtaken;
            self.fail();
        }
        is_refused
    }

    /// The events that have to be kept, oldest first.
    pub(super) fn refused(&self, page: &Undelivered) -> Vec<(EventId, Option<String>)> {
        let entry = |Matched { event, .. }: &Matched| {
            let error = self.attempt.refused.get(&event.sequencer)?;
            Some(((event.key.clone(), event.sequencer), error.clone()))
        };
        self.pending(page).filter_map(entry).collect()
    }

    /// Call it after the round's last message, because only the next read blocks the key.
    pub(super) fn set_kept(&mut self, sequencer: Generation) {
        self.acknowledged.insert(sequencer);
        (self.attempt.has_succeeded, self.has_kept) = (true, true);
    }

    pub(super) fn fail(&mut self) {
        self.attempt.has_failed = true;
    }

    /// Whether the target has been failing, and so gets only one message.
    pub(super) fn is_probe(&self) -> bool {
        self.backoff.is_some() && !self.attempt.has_succeeded
    }

    /// Whether probes have failed for so long that they are rare.
    pub(super) fn is_stalled(&self) -> bool {
        self.backoff.is_some_and(|backoff| backoff.delay() == BACKOFF_MAX)
    }

    /// The events that may be sent at once: the oldest unacknowledged one of each key, unless it has to be kept.
    pub(super) fn sendable<'p>(&self, page: &'p Undelivered) -> Vec<&'p Matched> {
        let mut keys = BTreeSet::new();
        let is_first = |one: &&'p Matched| {
            keys.insert(&one.event.key) || bug!("notifications-of-a-key-overtake")
        };
        let mut events: Vec<_> = self.pending(page).filter(is_first).collect();
        events.retain(|one| !self.attempt.refused.contains_key(&one.event.sequencer));
        if !self.is_probe() {
            return events;
        }
        if self.attempt.refused.values().any(Option::is_some) {
            return Vec::new();
        }
        // Trying other keys tells a target that is down from one that fails on some events.
        let failures = |one: &&Matched| self.failures.get(&one.event.sequencer).map(|it| it.count);
        Vec::from_iter(events.into_iter().rev().min_by_key(failures))
    }

    fn pending<'p>(&self, page: &'p Undelivered) -> impl Iterator<Item = &'p Matched> {
        page.events.iter().filter(|one| !self.acknowledged.contains(&one.event.sequencer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::feed::{Current, Event, EventKind, EventVersion, Source};
    use ashlar_types::notification::TargetName;
    use ashlar_types::{BucketId, RangeId};

    const START: Monotonic = Monotonic(Duration::ZERO);

    fn mark(queue: &Queue, bucket: u64) {
        let (bucket, bucket_name) = (BucketId(bucket), BucketName::parse("photos").unwrap());
        let (target, is_active, is_behind) = (TargetName::new("1", "t"), true, true);
        let consumer = ConsumerStatus {
            bucket,
            bucket_name,
            target,
            is_active,
            is_behind,
            lost_events: 0,
            last_loss_ms: None,
            has_new_loss: false,
        };
        queue.mark((RangeId(1), bucket), &consumer);
    }

    /// The events have the sequencers 1, 2 and so on.
    fn page(keys: &[&str]) -> Undelivered {
        let matched = |(sequencer, key): (u64, &&str)| {
            let (sequencer, key, source) =
                (Generation(sequencer), (*key).into(), Source::Lifecycle(0));
            let version = EventVersion { name: None, foreign_id: None, content: None };
            let event = Event {
                sequencer,
                key,
                kind: EventKind::Removed,
                source,
                version,
                current: Current::Absent,
                mirror_time: None,
            };
            Matched { event, rule_id: String::new(), is_minio: false }
        };
        let events = (1..).zip(keys).map(matched).collect();
        Undelivered { events, position: Generation(9), ..Undelivered::default() }
    }

    #[test]
    fn a_failed_event_holds_its_key_and_the_checkpoint_but_not_another_bucket() {
        let (queue, page) = (Queue::default(), page(&["a", "b", "b", "c"]));
        let sendable = |place: &Place| {
            Vec::from_iter(place.sendable(&page).iter().map(|one| one.event.sequencer.0))
        };
        mark(&queue, 1);
        let mut place = queue.due(None, 9, START).remove(0);
        assert_eq!(sendable(&place), [1, 2, 4]);
        place.acknowledge(Generation(1));
        place.acknowledge(Generation(4));
        place.fail();
        queue.advance(place, &page, START);
        assert_eq!(queue.unsaved(), [((RangeId(1), BucketId(1)), Generation(1))]);

        mark(&queue, 1);
        mark(&queue, 2);
        assert!(matches!(queue.due(None, 9, START)[..], [Place { stream: (_, BucketId(2)), .. }]));
        let retried = queue.due(None, 1, queue.next_retry().unwrap()).remove(0);
        let rest = Undelivered { events: page.events[1..].to_vec(), ..page.clone() };
        assert_eq!(retried.sendable(&rest), [&page.events[1]]);
    }

    #[test]
    fn a_failing_event_counts_as_refused_only_after_the_target_has_accepted_another() {
        let (queue, page) = (Queue::default(), page(&["bad", "bad", "good"]));
        mark(&queue, 1);
        let mut place = queue.due(None, 9, START).remove(0);
        assert!((0..9).all(|_| !place.reject(Generation(1), "500", false)));
        queue.advance(place, &page, START);

        let mut place = queue.due(None, 9, queue.next_retry().unwrap()).remove(0);
        assert_eq!(place.sendable(&page), [&page.events[2]]);
        place.acknowledge(Generation(3));
        assert!(place.reject(Generation(1), "500", false));
        assert!(place.sendable(&page).is_empty());
        let id = (b"bad".to_vec(), Generation(1));
        assert_eq!(place.refused(&page), [(id, Some("500".to_owned()))]);
    }

    #[test]
    fn an_event_before_an_accepted_one_counts_as_refused_without_a_backoff() {
        let (queue, page) = (Queue::default(), page(&["bad", "good", "later"]));
        mark(&queue, 1);
        let mut place = queue.due(None, 9, START).remove(0);
        place.acknowledge(Generation(2));
        for _ in 1..FAILURES_MAX {
            assert!(!place.reject(Generation(1), "403", false));
            queue.advance(place, &page, START);
            place = queue.due(None, 9, queue.next_retry().unwrap()).remove(0);
            assert!(!place.is_probe());
        }
        assert!(place.reject(Generation(1), "403", false));
        assert!((0..9).all(|_| !place.reject(Generation(3), "403", false)));
    }

    #[test]
    fn a_stream_that_is_marked_during_its_round_is_read_again() {
        let queue = Queue::default();
        mark(&queue, 1);
        for is_marked in [true, false] {
            let place = queue.due(None, 9, START).remove(0);
            if is_marked {
                mark(&queue, 1);
            }
            queue.advance(place, &page(&[]), START);
        }
        assert!(queue.due(None, 9, START).is_empty());
    }
}
