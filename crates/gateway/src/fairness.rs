//! Shares a gateway between accounts.
//!
//! No account can take all connections or all memory. Processor time is shared through *turns*: a request holds one while it
//! works, and none while it waits for its client. An account's *load* is the number of its requests in progress, with extra
//! weight for long ones. While a much lighter account is active, the heaviest have a *window* of turns, which shrinks while the
//! runtime's task queue is slow and grows while it is fast.
//!
//! A fair queue at the entrance would not be enough, because most of the delay arises later, in queues that know no accounts.
//! A fixed window would slow down accounts that only wait for disks.

#[cfg(test)]
mod tests;
pub(crate) mod ticket;

use ashlar_auth::Auth;
use ashlar_host::{Clock, Host, Monotonic, port_share};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};

/// An account is active if it has started a request in this period or the previous one.
const PERIOD: Duration = Duration::from_millis(500);
/// If no turn ends for this long, their holders are waiting for something else, and one more is granted.
const STALL: Duration = Duration::from_millis(20);
/// Stays below the timeouts of clients and shard streams.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The window is steady when about 4% of turns exceed the target delay.
const SHRINK: f64 = 0.8;
const GROW: f64 = 1.01;
/// An account gives way to one whose load is this many times lower.
const LOAD_RATIO: u32 = 4;
/// The resolution of the timer.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Under congestion, strangers get one refusal in this time.
const REFUSAL_INTERVAL: Duration = Duration::from_millis(5);
/// Short, because a waiting stranger occupies a connection.
const REFUSAL_WAIT_MAX: Duration = Duration::from_secs(1);
/// The requests of one account that read change feeds. Each polls ranges for as long as it lasts.
const FEED_READERS_MAX: usize = 128;

pub(crate) struct Fairness {
    clock: Arc<dyn Clock>,
    auth: Arc<OnceLock<Auth>>,
    requests_max: u32,
    memory_units: usize,
    /// The memory of all requests that have no account yet.
    stranger_memory: Arc<Semaphore>,
    /// Held by the stranger that is refused next.
    refusals: tokio::sync::Mutex<()>,
    window_min: f64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Each account, with its peak load in this period and the previous one.
    accounts: BTreeMap<String, (Arc<Account>, [u32; 2])>,
    period_start: Monotonic,
    /// The lowest peak of an active account.
    lightest: Option<u32>,
    /// The highest peak.
    heaviest: u32,
    /// The acceptable delay in the task queue. With zero, nobody waits for a turn.
    target: Duration,
}

struct Account {
    id: String,
    requests: AtomicU32,
    load: AtomicU32,
    memory: Arc<Semaphore>,
    feed_readers: Arc<Semaphore>,
    turns: AtomicU32,
    window: Mutex<f64>,
    /// Held by the request that gets the next turn.
    queue: tokio::sync::Mutex<()>,
    turn_ended: Notify,
}

/// Permission to work, until it is dropped.
pub(crate) struct Turn(Arc<Account>);

impl Fairness {
    /// `memory_units` are the shares of an account and of all strangers.
    pub(crate) fn new(
        host: &Host,
        auth: Arc<OnceLock<Auth>>,
        connections_max: u32,
        memory_units: [usize; 2],
    ) -> Self {
        let connections_max =
            connections_max.min(host.network.descriptor_limit().map_or(u32::MAX, port_share));
        let runtime = tokio::runtime::Handle::try_current();
        let workers = runtime.map_or(1, |runtime| runtime.metrics().num_workers());
        Self {
            clock: Arc::clone(&host.clock),
            auth,
            requests_max: connections_max - connections_max / 16,
            memory_units: memory_units[0],
            stranger_memory: Arc::new(Semaphore::new(memory_units[1])),
            refusals: tokio::sync::Mutex::default(),
            window_min: workers.div_ceil(2) as f64,
            state: Mutex::default(),
        }
    }

    pub(crate) fn set_target(&self, delay: Duration) {
        self.state.lock().target = delay;
    }

    /// Counts a new request, unless the account has too many. Anonymous requests leave some for the owner.
    fn admit(&self, id: &str, is_anonymous: bool) -> Option<Arc<Account>> {
        let state = &mut *self.state();
        let (account, _) =
            state.accounts.entry(id.to_owned()).or_insert_with(|| (self.new_account(id), [0; 2]));
        let reserved = if is_anonymous { self.requests_max / 15 } else { 0 };
        if account.requests.load(Ordering::Relaxed) + reserved >= self.requests_max
            && (is_anonymous || !self.has_one_account())
        {
            return None;
        }
        let account = Arc::clone(account);
        account.requests.fetch_add(1, Ordering::Relaxed);
        state.add_load(&account, 1);
        Some(account)
    }

    fn has_one_account(&self) -> bool {
        self.auth.get().is_some_and(|auth| auth.last_known().accounts().nth(1).is_none())
    }

    fn new_account(&self, id: &str) -> Arc<Account> {
        Arc::new(Account {
            id: id.to_owned(),
            requests: AtomicU32::new(0),
            load: AtomicU32::new(0),
            memory: Arc::new(Semaphore::new(self.memory_units)),
            feed_readers: Arc::new(Semaphore::new(FEED_READERS_MAX)),
            turns: AtomicU32::new(0),
            window: Mutex::new(f64::INFINITY),
            queue: tokio::sync::Mutex::default(),
            turn_ended: Notify::new(),
        })
    }

    async fn turn(&self, account: &Arc<Account>) -> Turn {
        if self.lighter_load(account).is_none() {
            return Turn::new(account);
        }
        let queued = self.clock.timeout(WAIT_MAX, Box::pin(self.queue(account))).await;
        let turn = queued.unwrap_or_else(|_| Turn::new(account));
        // A task that yields runs again when the runtime has worked off its queue.
        let yielded = self.clock.now();
        tokio::task::yield_now().await;
        if let Some(pause) = self.adjust_window(account, self.clock.now() - yielded) {
            self.clock.sleep(pause).await;
        }
        turn
    }

    /// Delays a stranger's refusal, and so its next request, while accounts wait for a processor. Strangers are not ranked like
    /// an account, because accounts would then give way to them.
    pub(crate) async fn delay_refusal(&self) {
        let target = self.state.lock().target;
        if target.is_zero() || self.state().accounts.is_empty() {
            return;
        }
        let yielded = self.clock.now();
        tokio::task::yield_now().await;
        if self.clock.now() - yielded > target {
            let queued = Box::pin(async {
                let _first = self.refusals.lock().await;
                self.clock.sleep(REFUSAL_INTERVAL).await;
            });
            let _timed_out = self.clock.timeout(REFUSAL_WAIT_MAX, queued).await;
        }
    }

    async fn queue(&self, account: &Arc<Account>) -> Turn {
        let _first = account.queue.lock().await;
        let is_full = |lightest| {
            let turns = account.turns.load(Ordering::Relaxed);
            turns >= lightest && f64::from(turns + 1) > *account.window.lock()
        };
        while self.lighter_load(account).is_some_and(is_full) {
            if self.clock.timeout(STALL, account.turn_ended.notified()).await.is_err() {
                *account.window.lock() += 1.0;
                break;
            }
        }
        Turn::new(account)
    }

    /// Returns a pause if even the smallest window is too large, as with streams that read ahead in other tasks.
    fn adjust_window(&self, account: &Account, delay: Duration) -> Option<Duration> {
        let is_congested = delay > self.state.lock().target;
        let in_use = f64::from(
            account.turns.load(Ordering::Relaxed).max(account.requests.load(Ordering::Relaxed)),
        );
        let mut window = account.window.lock();
        let wanted = if is_congested { window.min(2.0 * in_use) * SHRINK } else { *window * GROW };
        *window = wanted.max(self.window_min);
        (is_congested && wanted < self.window_min && delay >= PAUSE_MIN)
            .then(|| delay.min(STALL / 2))
    }

    /// The load of the lightest active account, if `account` has to give way to it.
    fn lighter_load(&self, account: &Account) -> Option<u32> {
        let state = self.state();
        let load = account.load.load(Ordering::Relaxed);
        let is_heavy = !state.target.is_zero() && load >= state.heaviest / LOAD_RATIO;
        state.lightest.filter(|&lightest| is_heavy && load > LOAD_RATIO * lightest)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let (now, mut state) = (self.clock.now(), self.state.lock());
        let elapsed = now - state.period_start;
        if elapsed >= PERIOD {
            state.period_start = now;
            state.accounts.retain(|_, (account, peaks)| {
                *peaks = [0, if elapsed < 2 * PERIOD { peaks[0] } else { 0 }];
                // Buffered frames can hold memory after their request has ended.
                peaks[1] > 0
                    || Arc::strong_count(account) > 1
                    || Arc::strong_count(&account.memory) > 1
            });
            state.rank();
        }
        state
    }
}

impl State {
    fn add_load(&mut self, account: &Account, weight: u32) {
        let load = account.load.fetch_add(weight, Ordering::Relaxed) + weight;
        let Some((_, peaks)) = self.accounts.get_mut(&account.id) else { return };
        let peak = peaks[0].max(peaks[1]);
        peaks[0] = peaks[0].max(load);
        self.heaviest = self.heaviest.max(load);
        if load > peak && self.lightest.is_none_or(|lightest| peak <= lightest) {
            self.rank();
        }
    }

    fn rank(&mut self) {
        let peaks = self.accounts.values().map(|(_, peaks)| peaks[0].max(peaks[1]));
        self.heaviest = peaks.clone().max().unwrap_or(0);
        self.lightest = peaks.filter(|&peak| peak > 0).min();
    }
}

impl Turn {
    fn new(account: &Arc<Account>) -> Self {
        account.turns.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(account))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.turns.fetch_sub(1, Ordering::Relaxed);
        self.0.turn_ended.notify_one();
    }
}
