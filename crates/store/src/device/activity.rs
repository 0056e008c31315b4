//! Distinguishes a saturated disk from a hung one. Requests wait on both, but a saturated disk keeps completing transfers at its usual
//! rate.

use super::visits::ANSWER_MAX;
use ashlar_host::{Clock, Monotonic};
use parking_lot::Mutex;
use std::time::Duration;

/// A disk is saturated once it has worked this much longer than it was idle.
const SATURATED_LOAD: Duration = Duration::from_millis(100);
const LOAD_MAX: Duration = Duration::from_millis(500);
/// The samples of the rate lose half their weight when they cover this much time or data.
const RATE_WINDOW: Duration = Duration::from_secs(4);
const RATE_WINDOW_BYTES: u64 = 64 << 20;
/// A faster transfer is no sign of load or progress: the page cache also answers for a hung disk.
const QUEUED_MIN: Duration = Duration::from_millis(4);
/// In bytes per microsecond. A slower disk is faulty, and not worth waiting for.
const RATE_MIN: u64 = 5;
/// In bytes per microsecond, until the first transfer ends.
const INITIAL_RATE: u64 = 20;
/// A shorter transfer counts as this long, for its seek.
const TRANSFER_BYTES_MIN: u64 = 128 << 10;
/// A sync counts as a transfer of this size.
pub(crate) const SYNC_BYTES: u64 = 512 << 10;
/// Allows for I/O that is not counted, such as that of metadata.
const SLACK: Duration = Duration::from_millis(100);
/// An operation hangs if the disk could have transferred this much meanwhile. A commit passes the device's queue several times.
const OVERTAKING_BYTES_MAX: u64 = 128 << 20;
/// A disk that has work and completes none for this long is stalled. Gateways must learn that before their stall timeout.
const STALLED_AFTER: Duration = Duration::from_millis(150);

/// The reads, writes and syncs of shards on one disk.
#[derive(Default)]
pub(crate) struct Activity(Mutex<State>);

#[derive(Default)]
struct State {
    pending_bytes: u64,
    /// The bytes that were pending shortly after `progressed`. Later requests must not give a hung disk more time.
    due_bytes: u64,
    /// When a transfer last ended, or started on an idle disk.
    progressed: Monotonic,
    /// Working time minus idle time, as of `progressed`.
    load: Duration,
    /// Recently completed transfers, and the working time they took.
    done_bytes: u64,
    worked: Duration,
}

impl Activity {
    /// Runs and records a blocking transfer.
    pub(crate) fn track<T>(
        &self,
        clock: &dyn Clock,
        bytes: u64,
        transfer: impl FnOnce() -> T,
    ) -> T {
        let (bytes, started) = (bytes.max(TRANSFER_BYTES_MIN), clock.now());
        self.0.lock().start(bytes, started);
        let result = transfer();
        self.0.lock().end(bytes, started, clock.now());
        result
    }

    /// Whether the disk is saturated and makes progress. `oldest` is the age of its oldest operation of any kind.
    pub(crate) fn is_busy(&self, clock: &dyn Clock, oldest: Duration) -> bool {
        self.0.lock().is_busy(clock.now(), oldest)
    }

    /// Whether the disk has work and has completed none lately. `oldest` is as for [`Self::is_busy`].
    pub(crate) fn is_stalled(&self, clock: &dyn Clock, oldest: Duration) -> bool {
        self.0.lock().is_stalled(clock.now(), oldest)
    }
}

impl State {
    fn start(&mut self, bytes: u64, now: Monotonic) {
        if self.pending_bytes == 0 {
            (self.load, self.progressed) = (self.load_at(now), now);
        }
        self.pending_bytes += bytes;
        if now - self.progressed < SLACK {
            self.due_bytes = self.pending_bytes;
        }
    }

    fn end(&mut self, bytes: u64, started: Monotonic, now: Monotonic) {
        if self.worked >= RATE_WINDOW || self.done_bytes >= RATE_WINDOW_BYTES {
            (self.done_bytes, self.worked) = (self.done_bytes / 2, self.worked / 2);
        }
        let from = started.max(self.progressed);
        self.pending_bytes -= bytes;
        self.done_bytes += bytes;
        self.worked += now - from;
        if now - started >= QUEUED_MIN {
            self.load =
                (self.load.saturating_sub(from - self.progressed) + (now - from)).min(LOAD_MAX);
            (self.progressed, self.due_bytes) = (now, self.pending_bytes);
        }
    }

    fn load_at(&self, now: Monotonic) -> Duration {
        match self.pending_bytes {
            0 => self.load.saturating_sub(now - self.progressed),
            _ => (self.load + (now - self.progressed)).min(LOAD_MAX),
        }
    }

    fn is_stalled(&self, now: Monotonic, oldest: Duration) -> bool {
        oldest.min(now - self.progressed) >= STALLED_AFTER
    }

    fn is_busy(&self, now: Monotonic, oldest: Duration) -> bool {
        let worked_us = u64::try_from(self.worked.as_micros()).unwrap_or(u64::MAX);
        let rate = self.done_bytes.checked_div(worked_us).unwrap_or(INITIAL_RATE);
        let time_for = |bytes: u64| SLACK + Duration::from_micros(bytes / rate.max(RATE_MIN));
        // The first few transfers may be short ones that waited behind long ones.
        let is_faulty = rate < RATE_MIN && self.worked >= RATE_WINDOW / 2;
        !is_faulty
            && self.load_at(now) >= SATURATED_LOAD
            && now - self.progressed < time_for(2 * self.due_bytes.min(self.pending_bytes))
            && oldest < time_for(OVERTAKING_BYTES_MAX).min(ANSWER_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 8_000_000;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// A disk that has just started a transfer, after 50 with this duration and pause.
    fn disk(transfer_ms: u64, pause_ms: u64) -> State {
        let mut state = State::default();
        state.start(BYTES, Monotonic::default());
        for _ in 0..50 {
            state.end(BYTES, state.progressed, state.progressed + ms(transfer_ms));
            state.start(BYTES, state.progressed + ms(pause_ms));
        }
        state
    }

    fn is_busy_after(state: &State, wait_ms: u64) -> bool {
        state.is_busy(state.progressed + ms(wait_ms), ms(wait_ms))
    }

    #[test]
    fn a_saturated_disk_is_busy_until_its_transfers_are_overdue() {
        for (transfer_ms, due_ms) in [(4, 108), (40, 180), (320, 740)] {
            let state = disk(transfer_ms, 1);
            let busy = [0, due_ms - 1, due_ms].map(|wait| is_busy_after(&state, wait));
            assert_eq!(busy, [true, true, false], "{transfer_ms} ms");
        }
    }

    #[test]
    fn a_disk_is_stalled_only_if_it_has_old_work_and_completes_none() {
        let state = disk(40, 1);
        let cases = [(149, 149), (150, 150), (20, 500), (500, 0)];
        let stalled =
            cases.map(|(wait, age)| state.is_stalled(state.progressed + ms(wait), ms(age)));
        assert_eq!(stalled, [false, true, false, false]);
    }

    #[test]
    fn a_disk_is_busy_during_its_first_long_transfer() {
        let mut state = State::default();
        state.start(BYTES, Monotonic(ms(5000)));
        assert_eq!([50, 400, 900].map(|wait| is_busy_after(&state, wait)), [false, true, false]);
    }

    #[test]
    fn a_mostly_idle_or_extremely_slow_disk_is_not_busy() {
        assert!(!is_busy_after(&disk(40, 50), 20));
        assert!(!is_busy_after(&disk(2000, 0), 20));
    }

    #[test]
    fn cache_hits_do_not_hide_a_hung_disk() {
        let mut state = disk(40, 0);
        let now = state.progressed + ms(200);
        state.start(TRANSFER_BYTES_MIN, now);
        state.end(TRANSFER_BYTES_MIN, now, now + ms(1));
        assert!(!state.is_busy(now + ms(1), ms(201)));
    }

    #[test]
    fn later_requests_do_not_hide_a_hung_disk() {
        let mut state = disk(40, 0);
        state.start(BYTES, state.progressed + ms(150));
        assert!(!is_busy_after(&state, 180));
    }

    #[test]
    fn other_transfers_do_not_hide_a_hung_operation() {
        let state = disk(40, 0);
        assert_eq!([700, 800].map(|age| state.is_busy(state.progressed, ms(age))), [true, false]);
    }
}
