//! The tasks that a worker on the root leader starts for buckets, limited in total and per account.

use ashlar_host::{Host, Shutdown, TaskHandle, TaskKind};
use futures::FutureExt as _;
use futures::future::{BoxFuture, select};
use std::collections::BTreeMap;

/// The most tasks that run at once.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) total: usize,
    pub(crate) per_account: usize,
}

/// At most one task per key. `P` is the progress that a task shares with its worker.
pub(crate) struct TaskSet<K, P>(BTreeMap<K, Task<P>>);

/// Dropping it asks the task to stop, so a worker that loses the leadership stops all its tasks.
pub(crate) struct Task<P> {
    handle: TaskHandle,
    stop: Shutdown,
    account: String,
    progress: P,
}

impl<K, P> Default for TaskSet<K, P> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord, P> TaskSet<K, P> {
    /// Starts a task unless its key has one or a limit is reached.
    pub(crate) fn start_within(
        &mut self,
        limits: Limits,
        key: K,
        account: &str,
        spawn: impl FnOnce() -> Task<P>,
    ) {
        let own = self.0.values().filter(|task| task.account == account).count();
        if self.0.len() < limits.total && own < limits.per_account {
            self.start(key, spawn);
        }
    }

    /// Starts a task unless its key has one, whatever the limits.
    pub(crate) fn start(&mut self, key: K, spawn: impl FnOnce() -> Task<P>) -> &Task<P> {
        self.0.entry(key).or_insert_with(spawn)
    }

    /// Asks the tasks of other keys to stop. They count towards the limits until they have ended.
    pub(crate) fn stop_except(&self, is_wanted: impl Fn(&K) -> bool) {
        self.0.iter().filter(|(key, _)| !is_wanted(key)).for_each(|(_, task)| task.stop());
    }

    pub(crate) fn remove_finished(&mut self) {
        self.0.retain(|_, task| !task.handle.is_finished());
    }

    pub(crate) fn progress(&self) -> impl ExactSizeIterator<Item = &P> {
        self.0.values().map(|task| &task.progress)
    }
}

impl<P> Task<P> {
    /// Runs `work` until it ends or the node stops. `work` must watch the stop signal that it receives.
    pub(crate) fn spawn(
        host: &Host,
        name: &'static str,
        account: &str,
        progress: P,
        work: impl FnOnce(Shutdown) -> BoxFuture<'static, ()>,
    ) -> Self {
        let stop = Shutdown::default();
        let task = select(host.shutdown.requested().boxed(), work(stop.clone())).map(drop);
        let handle = host.tasks.spawn(TaskKind::Background(name), task.boxed());
        Self { handle, stop, account: account.to_owned(), progress }
    }

    pub(crate) fn stop(&self) {
        self.stop.request();
    }
}

impl<P> Drop for Task<P> {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Starts the list at a random place, so that tasks that keep failing do not always get the free places.
pub(crate) fn rotate_randomly<T>(host: &Host, candidates: &mut [T]) {
    let first = host.random.next_u64().checked_rem(candidates.len() as u64);
    candidates.rotate_left(first.and_then(|first| first.try_into().ok()).unwrap_or(0));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const LIMITS: Limits = Limits { total: 3, per_account: 2 };

    /// Offers tasks that run until they are stopped, and returns the keys of all tasks.
    fn offer(host: &Host, tasks: &mut TaskSet<u8, u8>, offers: &[(u8, &str)]) -> Vec<u8> {
        for &(key, account) in offers {
            let spawn = || Task::spawn(host, "test", account, key, |stop| stop.requested().boxed());
            tasks.start_within(LIMITS, key, account, spawn);
        }
        tasks.progress().copied().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_place_is_free_only_when_its_task_has_ended() {
        let (host, tasks) = (&Host::real(), &mut TaskSet::default());
        let offers = [(1, "a"), (1, "a"), (2, "a"), (3, "a"), (4, "b"), (5, "c")];
        assert_eq!(offer(host, tasks, &offers), [1, 2, 4]);

        tasks.stop_except(|key| *key != 1);
        tasks.remove_finished();
        assert_eq!(offer(host, tasks, &[(3, "a")]), [1, 2, 4]);

        // With paused time, this returns once no task can run.
        host.clock.sleep(Duration::from_secs(1)).await;
        tasks.remove_finished();
        assert_eq!(offer(host, tasks, &[(3, "a")]), [2, 3, 4]);
    }

    #[tokio::test]
    async fn dropping_a_task_asks_it_to_stop() {
        let task = Task::spawn(&Host::real(), "test", "a", (), |stop| stop.requested().boxed());
        let stop = task.stop.clone();
        assert!(!stop.is_requested());
        drop(task);
        assert!(stop.is_requested());
    }
}
