//! Clients go first: how fast data may move to the disks of this node, by how long clients wait for them.
//!
//! What requests take while nothing moves is learnt. When they take more than one and a half times as long while something
//! moves, the rate is halved; otherwise it is raised, a little at each look. It never falls below an eighth of what the
//! configuration allows, so that a rebuild ends; what is seen at that rate is as near to what it would be without moves as
//! can be had, and is learnt too: so a load that has changed meanwhile slows nothing down for ever.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Fewer requests say nothing of how long they take: the next look counts them too.
const REQUESTS_MIN: u32 = 16;
/// The rate never falls below this part of the most.
const LEAST_PART: u64 = 8;
/// By this part of the most it is raised at each look.
const RAISED_PART: u64 = 32;
/// So much of what is learnt comes from the last look.
const LEARNT_PART: u32 = 8;

/// What a request waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The first piece of a shard.
    Read,
    /// That a shard is durable which has come.
    Write,
}

/// How long each kind took on average, where enough were seen.
pub(crate) type Waits = [Option<Duration>; 2];

/// How long requests have taken since the last look.
#[derive(Debug, Default)]
pub(crate) struct Waiting(Mutex<[(u32, Duration); 2]>);

impl Waiting {
    pub(crate) fn took(&self, awaited: Awaited, time: Duration) {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (count, sum) = &mut seen[awaited as usize];
        *count = count.saturating_add(1);
        *sum = sum.saturating_add(time);
    }

    /// What was seen, which is forgotten.
    pub(crate) fn look(&self) -> Waits {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let look = |seen: &mut (u32, Duration)| {
            let is_enough = seen.0 >= REQUESTS_MIN;
            is_enough.then(|| std::mem::take(seen)).map(|(count, sum)| sum / count)
        };
        seen.each_mut().map(look)
    }
}

/// Decides how fast data may move to each disk.
#[derive(Debug)]
pub(crate) struct Courtesy {
    /// As the configuration says. 0: as fast as it goes, whatever clients say.
    most: u64,
    rate: u64,
    /// How long requests take without moves.
    usual: Waits,
}

impl Courtesy {
    /// Begins slowly: what is usual is not known yet.
    pub(crate) fn new(most: u64) -> Self {
        Self { most, rate: most.div_ceil(LEAST_PART), usual: [None; 2] }
    }

    /// Bytes in a second.
    pub(crate) fn rate(&self) -> u64 {
        self.rate
    }

    /// Whether clients keep it below what the configuration allows.
    pub(crate) fn yields(&self) -> bool {
        self.rate < self.most
    }

    /// Judges what was seen since the last look. `has_moved`: something came to the disks meanwhile.
    pub(crate) fn judge(&mut self, seen: Waits, has_moved: bool) {
        let least = self.most.div_ceil(LEAST_PART);
        let learns = !has_moved || self.rate <= least;
        let mut are_slow = false;
        for (usual, seen) in self.usual.iter_mut().zip(seen) {
            let Some(seen) = seen else { continue };
            let known = usual.get_or_insert(seen);
            if learns {
                *known = (*known * (LEARNT_PART - 1) + seen) / LEARNT_PART;
            } else {
                *known = seen.min(*known);
                are_slow |= seen > *known * 3 / 2;
            }
        }
        self.rate = match are_slow {
            true => (self.rate / 2).max(least),
            false => (self.rate + self.most / RAISED_PART).min(self.most),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: u64 = 128 << 20;

    fn reads(millis: u64) -> Waits {
        [Some(Duration::from_millis(millis)), None]
    }

    /// One whose clients have waited ten milliseconds without moves.
    fn used_to_ten() -> Courtesy {
        let mut courtesy = Courtesy::new(MOST);
        (0..60).for_each(|_| courtesy.judge(reads(10), false));
        assert_eq!(courtesy.rate(), MOST);
        courtesy
    }

    #[test]
    fn the_rate_is_halved_while_clients_wait_longer_and_rises_slowly_afterwards() {
        let mut courtesy = used_to_ten();
        courtesy.judge(reads(15), true);
        assert_eq!(courtesy.rate(), MOST, "half as long again is borne");
        courtesy.judge(reads(16), true);
        assert_eq!(courtesy.rate(), MOST / 2);
        courtesy.judge(reads(30), true);
        assert_eq!(courtesy.rate(), MOST / 4);
        courtesy.judge(reads(10), true);
        assert_eq!(courtesy.rate(), MOST / 4 + MOST / 32);
        let looks = (1..).find(|_| {
            courtesy.judge(reads(10), true);
            !courtesy.yields()
        });
        assert_eq!(looks, Some(23));
    }

    #[test]
    fn whatever_clients_say_a_rebuild_goes_on() {
        let mut courtesy = used_to_ten();
        for millis in (20..2_000).chain([60_000; 100]) {
            courtesy.judge(reads(millis), true);
            assert!(courtesy.rate() >= MOST / 8);
        }
    }

    /// Larger requests, more clients, another disk: what was usual once is no measure for ever.
    #[test]
    fn a_load_that_has_changed_while_data_moves_becomes_usual() {
        let mut courtesy = used_to_ten();
        let looks = (1..).find(|_| {
            courtesy.judge(reads(40), true);
            !courtesy.yields()
        });
        assert!((10..200).contains(&looks.unwrap_or(0)), "{looks:?}");
    }

    /// Each kind of request is compared with itself.
    #[test]
    fn writes_that_take_longer_than_reads_slow_nothing_down() {
        let mut courtesy = used_to_ten();
        let writes = [None, Some(Duration::from_millis(100))];
        courtesy.judge(writes, false);
        courtesy.judge(writes, true);
        assert_eq!(courtesy.rate(), MOST);
        courtesy.judge([None, Some(Duration::from_millis(200))], true);
        assert_eq!(courtesy.rate(), MOST / 2);
    }

    #[test]
    fn without_clients_it_goes_as_fast_as_it_may_and_without_a_limit_nobody_yields() {
        let mut courtesy = Courtesy::new(MOST);
        assert_eq!(courtesy.rate(), MOST / 8);
        (0..28).for_each(|_| courtesy.judge([None; 2], true));
        assert_eq!(courtesy.rate(), MOST);
        let mut free = Courtesy::new(0);
        free.judge(reads(1), false);
        free.judge(reads(100), true);
        assert_eq!((free.rate(), free.yields()), (0, false));
    }

    #[test]
    fn few_requests_wait_for_more() {
        let waiting = Waiting::default();
        let some = |count| {
            (0..count).for_each(|_| waiting.took(Awaited::Write, Duration::from_millis(4)));
        };
        some(REQUESTS_MIN - 1);
        assert_eq!(waiting.look(), [None; 2]);
        some(1);
        assert_eq!(waiting.look(), [None, Some(Duration::from_millis(4))]);
        assert_eq!(waiting.look(), [None; 2], "they are forgotten");
    }
}
