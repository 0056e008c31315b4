//! Limits for slow peers: a stall timeout and a minimum rate.
//!
//! A [`Pace`] counts only the time spent waiting for the peer, so a slow local disk is not blamed
//! on the client. The rate is checked in windows of `grace`, so a fast start does not permit an
//! endless trickle.
//!
//! A TCP receiver reports its progress in large steps: one that reads 1 KiB/s appears silent for
//! minutes. Bytes written to it therefore earn *credit*, the time needed to read them at the
//! minimum rate. A peer with credit is disconnected only if it is silent and another client needs
//! its connection slot.

use crate::{Clock, Connection, Monotonic, Place};
use futures::future::BoxFuture;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The limits that a peer must meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PaceLimits {
    /// How long it may move no byte.
    pub stall: Duration,
    /// The window of waiting time over which the rate is checked.
    pub grace: Duration,
    /// The minimum bytes per second of waiting time.
    pub rate_min: u64,
}

impl Default for PaceLimits {
    /// Lenient enough for a dial-up modem.
    fn default() -> Self {
        Self { stall: Duration::from_secs(30), grace: Duration::from_secs(60), rate_min: 1024 }
    }
}

/// Why a peer is not waited for any longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TooSlow {
    /// The peer transferred nothing.
    #[error("the peer has stalled")]
    Stalled,
    /// The peer was below the minimum rate.
    #[error("the peer is below the minimum transfer rate")]
    BelowRate,
}

/// Watches one direction of one peer.
pub struct Pace {
    limits: PaceLimits,
    clock: Arc<dyn Clock>,
    waiting_since: Option<Monotonic>,
    /// The waiting time in the current window.
    waited: Duration,
    moved: u64,
    /// Reused across waits to avoid a timer for each. The deadline is checked again when it fires.
    alarm: Option<BoxFuture<'static, ()>>,
    credit: Option<Credit>,
}

struct Credit {
    left: Duration,
    max: Duration,
    place: Place,
    /// Set while the peer has been silent for longer than [`PaceLimits::stall`].
    overtime: Option<BoxFuture<'static, ()>>,
}

impl Pace {
    /// Starts measuring.
    pub fn new(clock: Arc<dyn Clock>, limits: PaceLimits) -> Self {
        let (waited, moved) = (Duration::ZERO, 0);
        Self { limits, clock, waiting_since: None, waited, moved, alarm: None, credit: None }
    }

    /// Allows for a peer that reads up to `unseen_bytes` without visible progress.
    pub(crate) fn with_credit(self, unseen_bytes: u64, place: Place) -> Self {
        let max = self.time_for(unseen_bytes);
        let credit = Credit { left: Duration::ZERO, max, place, overtime: None };
        Self { credit: (unseen_bytes > 0).then_some(credit), ..self }
    }

    fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_millis(bytes.saturating_mul(1000) / self.limits.rate_min.max(1))
    }

    /// Charges `waited` to the credit and adds `bytes` to it. Returns whether the credit covered the wait.
    fn settle_credit(&mut self, waited: Duration, bytes: usize) -> bool {
        let earned = self.time_for(bytes as u64);
        let Some(credit) = &mut self.credit else { return false };
        let is_covered = credit.left >= waited;
        credit.left = (credit.left + earned).saturating_sub(waited).min(credit.max);
        credit.overtime = None;
        is_covered
    }

    /// Records that the peer transferred `bytes`.
    pub fn moved(&mut self, bytes: usize) -> Result<(), TooSlow> {
        self.moved = self.moved.saturating_add(bytes as u64);
        let waited = self.waiting_since.take().map(|since| self.clock.now() - since);
        let is_covered = self.settle_credit(waited.unwrap_or_default(), bytes);
        let Some(waited) = waited else { return Ok(()) };
        self.waited += waited;
        if self.waited < self.limits.grace {
            return Ok(());
        }
        let due = u128::from(self.limits.rate_min) * self.waited.as_millis() / 1000;
        let is_due = u128::from(self.moved) >= due;
        (self.waited, self.moved) = (Duration::ZERO, 0);
        if is_due || is_covered { Ok(()) } else { Err(TooSlow::BelowRate) }
    }

    /// Waits for the peer. Ready once the wait exceeds a limit.
    pub fn poll_wait(&mut self, cx: &mut Context<'_>) -> Poll<TooSlow> {
        let now = self.clock.now();
        let until = *self.waiting_since.get_or_insert(now) + self.limits.stall;
        while self.clock.now() < until {
            let left = until - self.clock.now();
            ready!(self.alarm.get_or_insert_with(|| self.clock.sleep(left)).as_mut().poll(cx));
            self.alarm = None;
        }
        if let Some(Credit { left, place, overtime, .. }) = &mut self.credit {
            ready!(overtime.get_or_insert_with(|| place.wait(*left)).as_mut().poll(cx));
            self.credit = None;
        }
        Poll::Ready(TooSlow::Stalled)
    }
}

impl std::fmt::Debug for Pace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pace").field("limits", &self.limits).finish_non_exhaustive()
    }
}

/// A connection whose peer must keep reading (S5), because unread data and the work queued after it
/// hold memory here.
pub(crate) struct PacedWrites<F> {
    pub(crate) stream: Box<dyn Connection>,
    pub(crate) pace: Pace,
    /// Called with the reason when the peer is too slow.
    pub(crate) cut: F,
}

impl<F: FnMut(TooSlow)> PacedWrites<F> {
    fn judge<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
        bytes: impl FnOnce(&T) -> usize,
    ) -> Poll<io::Result<T>> {
        let too_slow = match &written {
            Poll::Ready(Ok(taken)) => self.pace.moved(bytes(taken)).err(),
            Poll::Ready(Err(_)) => None,
            Poll::Pending => match self.pace.poll_wait(cx) {
                Poll::Ready(too_slow) => Some(too_slow),
                Poll::Pending => None,
            },
        };
        let Some(too_slow) = too_slow else { return written };
        (self.cut)(too_slow);
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, too_slow)))
    }
}

impl<F: Unpin> AsyncRead for PacedWrites<F> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(cx, buf)
    }
}

impl<F: FnMut(TooSlow) + Unpin> AsyncWrite for PacedWrites<F> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(cx, buf);
        this.judge(cx, written, |bytes| *bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(cx, slices);
        this.judge(cx, written, |bytes| *bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flushed = Pin::new(&mut this.stream).poll_flush(cx);
        this.judge(cx, flushed, |()| 0)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let closed = Pin::new(&mut this.stream).poll_shutdown(cx);
        this.judge(cx, closed, |()| 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealClock;
    use crate::places::Places;

    const LIMITS: PaceLimits = PaceLimits {
        stall: Duration::from_secs(10),
        grace: Duration::from_secs(20),
        rate_min: 100,
    };

    fn pace() -> Pace {
        Pace::new(Arc::new(RealClock::default()), LIMITS)
    }

    /// Waits for the peer for at most `span`.
    async fn wait(pace: &mut Pace, span: Duration) -> Option<TooSlow> {
        let waiting = std::future::poll_fn(|cx| pace.poll_wait(cx));
        tokio::time::timeout(span, waiting).await.ok()
    }

    #[tokio::test(start_paused = true)]
    async fn silence_has_a_deadline_that_each_byte_renews() {
        let mut pace = pace();
        for _ in 0..2 {
            assert_eq!(wait(&mut pace, Duration::from_secs(9)).await, None);
            assert_eq!(pace.moved(1000), Ok(()));
        }
        let begun = tokio::time::Instant::now();
        assert_eq!(wait(&mut pace, Duration::from_secs(60)).await, Some(TooSlow::Stalled));
        assert_eq!(begun.elapsed().as_secs(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_at_the_minimum_rate_may_report_progress_in_large_steps() {
        let places = Places::new(Arc::new(RealClock::default()), 1);
        let mut pace = pace().with_credit(50_000, places.take().await);
        assert_eq!(pace.moved(20_000), Ok(()));
        for _ in 0..20 {
            assert_eq!(wait(&mut pace, Duration::from_secs(100)).await, None);
            assert_eq!((pace.moved(1000), pace.moved(9000)), (Ok(()), Ok(())));
        }
        assert_eq!(pace.moved(1 << 30), Ok(()));
        assert_eq!(wait(&mut pace, Duration::from_secs(509)).await, None);
        assert_eq!(wait(&mut pace, Duration::from_secs(2)).await, Some(TooSlow::Stalled));
    }

    #[tokio::test(start_paused = true)]
    async fn credit_does_not_keep_a_silent_peer_on_a_full_port() {
        let places = Places::new(Arc::new(RealClock::default()), 1);
        let mut pace = pace().with_credit(50_000, places.take().await);
        assert_eq!(pace.moved(50_000), Ok(()));
        let silent = async move { wait(&mut pace, Duration::from_secs(11)).await };
        assert_eq!(tokio::join!(silent, places.take()).0, Some(TooSlow::Stalled));
    }

    #[tokio::test(start_paused = true)]
    async fn a_quick_beginning_buys_no_endless_trickle() {
        let mut pace = pace();
        assert_eq!(pace.moved(1 << 30), Ok(()));
        let mut verdicts = Vec::new();
        for _ in 0..9 {
            assert_eq!(wait(&mut pace, Duration::from_secs(5)).await, None);
            verdicts.push(pace.moved(499));
        }
        // the first 20 s of waiting have the gigabyte, the second do not
        let slow = Err(TooSlow::BelowRate);
        assert_eq!(
            verdicts,
            [Ok(()), Ok(()), Ok(()), Ok(()), Ok(()), Ok(()), Ok(()), slow, Ok(())]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn who_keeps_the_rate_is_waited_for_however_long() {
        let mut pace = pace();
        for _ in 0..100 {
            assert_eq!(wait(&mut pace, Duration::from_secs(9)).await, None);
            assert_eq!(pace.moved(901), Ok(()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn time_in_which_nobody_waits_for_the_peer_is_not_counted() {
        let mut pace = pace();
        for _ in 0..10 {
            tokio::time::sleep(Duration::from_secs(100)).await;
            assert_eq!(pace.moved(1), Ok(()));
        }
        assert_eq!(wait(&mut pace, Duration::from_secs(9)).await, None);
        assert_eq!(pace.moved(1), Ok(()));
    }
}
