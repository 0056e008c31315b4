//! A manual clock, so that tests neither sleep nor depend on the machine's load.

use ashlar_host::{Clock, Host, Monotonic};
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::sync::watch;

/// The current time.
#[derive(Default)]
pub(super) struct HandClock(watch::Sender<Duration>);

impl HandClock {
    /// Advances the time at once.
    pub(super) fn advance(&self, span: Duration) {
        self.0.send_modify(|now| *now += span);
    }

    /// Advances one second at a time until the condition holds.
    pub(super) async fn advance_until(&self, is_so: impl Fn() -> bool) {
        let machine = Host::real().clock;
        while !is_so() {
            self.advance(Duration::from_secs(1));
            machine.sleep(Duration::from_millis(5)).await;
        }
    }
}

impl Clock for HandClock {
    fn now(&self) -> Monotonic {
        Monotonic(*self.0.borrow())
    }

    fn wall_ms(&self) -> u64 {
        1
    }

    fn sleep(&self, span: Duration) -> BoxFuture<'static, ()> {
        let (until, mut now) = (self.now().0 + span, self.0.subscribe());
        Box::pin(async move { drop(now.wait_for(|now| *now >= until).await) })
    }
}

/// Waits for a condition, in real time.
pub(super) async fn until(is_so: impl Fn() -> bool) {
    let machine = Host::real().clock;
    while !is_so() {
        machine.sleep(Duration::from_millis(1)).await;
    }
}
