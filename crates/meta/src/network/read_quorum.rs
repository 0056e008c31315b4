//! Confirms a rapid series of reads with the fastest quorum only.
//!
//! openraft sends a heartbeat to every follower for each round of reads, with one in flight per follower. Once a quorum has answered
//! several rounds within a short period, heartbeats to the others are held until the period ends. To Raft that is a network delay,
//! so safety does not depend on this module. If a chosen follower hangs, reads wait for the rest of the period, once.

use crate::raft::WatchReceiver;
use crate::replica::machine::Raft;
use ashlar_host::{Clock, Monotonic};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

const PERIOD: Duration = Duration::from_millis(20);
/// A follower that was held catches up with an extra heartbeat, so one answer does not show that it is fast.
const ANSWERS_MIN: u32 = 2;

/// Whether the given followers and the leader are a quorum.
type IsQuorum = Box<dyn Fn(&[u64]) -> bool + Send + Sync>;

/// Shared by the clients of one range.
#[derive(Default)]
pub(crate) struct ReadQuorum {
    is_quorum: OnceLock<IsQuorum>,
    period: Mutex<Period>,
    released: Notify,
}

#[derive(Default)]
struct Period {
    end: Monotonic,
    answers: BTreeMap<u64, u32>,
    fastest: Vec<u64>,
    choice: Choice,
}

#[derive(Default, PartialEq, Eq)]
enum Choice {
    #[default]
    Undecided,
    Fastest,
    All,
}

impl ReadQuorum {
    /// Nothing is held before this call.
    pub(crate) fn follow_membership(&self, raft: &Raft) {
        let metrics = raft.server_metrics();
        self.enable(move |followers| {
            let now = metrics.borrow_watched();
            now.membership_config.get_joint_config().iter().all(|voters| {
                let votes = followers.iter().chain([&now.id]).filter(|&node| voters.contains(node));
                votes.count() > voters.len() / 2
            })
        });
    }

    fn enable(&self, is_quorum: impl Fn(&[u64]) -> bool + Send + Sync + 'static) {
        self.is_quorum.get_or_init(|| Box::new(is_quorum));
    }

    /// Sends `heartbeat` to `follower`, after a delay if reads do not need its answer.
    pub(super) async fn pace<T, E>(
        &self,
        clock: &Arc<dyn Clock>,
        follower: u64,
        heartbeat: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let (released, now) = (self.released.notified(), clock.now());
        let (end, is_held) = {
            let mut period = self.period.lock();
            if now >= period.end {
                *period = Period { end: now + PERIOD, ..Period::default() };
            }
            (period.end, period.choice == Choice::Fastest && !period.fastest.contains(&follower))
        };
        if is_held {
            clock.timeout(end - now, released).await.unwrap_or_default();
        }
        let answer = heartbeat.await;
        if answer.is_ok() {
            self.count_answer(follower, end);
        } else if self.period.lock().fastest.contains(&follower) {
            self.use_all(clock.now());
        }
        answer
    }

    /// Holds nothing for one period. Appends call this, because a follower answers no heartbeat while it syncs the range's log.
    pub(super) fn use_all(&self, now: Monotonic) {
        *self.period.lock() =
            Period { end: now + PERIOD, choice: Choice::All, ..Period::default() };
        self.released.notify_waiters();
    }

    fn count_answer(&self, follower: u64, period_end: Monotonic) {
        let mut period = self.period.lock();
        if period.end != period_end || period.choice != Choice::Undecided {
            return;
        }
        let answers = period.answers.entry(follower).or_default();
        *answers += 1;
        if *answers == ANSWERS_MIN {
            period.fastest.push(follower);
            if self.is_quorum.get().is_some_and(|is_quorum| is_quorum(&period.fastest)) {
                period.choice = Choice::Fastest;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEARNER: u64 = 9;

    struct Range(ReadQuorum, Arc<dyn Clock>);

    impl Range {
        /// Five voters. The given followers have answered enough heartbeats.
        async fn answered_by(followers: &[u64]) -> Self {
            let range = Self(ReadQuorum::default(), ashlar_host::Host::real().clock);
            range.0.enable(|nodes| nodes.iter().filter(|&&node| node != LEARNER).count() >= 2);
            for follower in followers.repeat(ANSWERS_MIN as usize) {
                assert!(range.delay(follower, Ok(())).await.is_zero());
            }
            range
        }

        async fn delay(&self, follower: u64, answer: Result<(), ()>) -> Duration {
            let began = self.1.now();
            assert_eq!(self.0.pace(&self.1, follower, async { answer }).await, answer);
            self.1.now() - began
        }
    }

    #[tokio::test(start_paused = true)]
    async fn followers_outside_the_fastest_quorum_wait_for_the_next_period() {
        let range = Range::answered_by(&[LEARNER, 2, 3]).await;
        assert!(range.delay(3, Ok(())).await.is_zero());
        assert_eq!(range.delay(4, Ok(())).await, PERIOD);
        assert!(range.delay(4, Ok(())).await.is_zero());
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_or_an_append_releases_held_heartbeats() {
        let range = Range::answered_by(&[2, 3]).await;
        assert!(futures::join!(range.delay(4, Ok(())), range.delay(2, Err(()))).0.is_zero());
        let range = Range::answered_by(&[2, 3]).await;
        let append = async { range.0.use_all(range.1.now()) };
        assert!(futures::join!(range.delay(4, Ok(())), append).0.is_zero());
    }
}
