//! The [`Worker`] trait and the [`Runner`] that drives all background work of a node.
//!
//! A worker implements one step. The runner owns the loop around it: timing, leadership, pauses, backoff, status and shutdown.
//! A step may be cancelled at any await and may run on two nodes at once, so it must be idempotent.

use crate::worker::watch::Watch;
use crate::worker::work::Work;
use ashlar_host::{Host, Monotonic, TaskHandle, TaskKind};
use ashlar_types::{WorkKind, bug};
use std::sync::Arc;
use std::time::Duration;

/// Periodic background work.
pub trait Worker: Send + 'static {
    /// Kept between steps, and reset when the node leaves the worker's [`Scope`].
    type State: Default + Send;

    /// The name in logs, metrics and the job list.
    const NAME: &'static str;
    /// Where it runs.
    const SCOPE: Scope;
    /// The job kind whose pause is reported in [`Step::is_paused`].
    const KIND: Option<WorkKind> = None;

    /// When it runs.
    fn schedule(&self) -> Schedule;

    /// Does one round of work. An error is logged, counted and treated as [`Next::Backoff`].
    fn step(
        &mut self,
        state: &mut Self::State,
        step: Step,
    ) -> impl Future<Output = anyhow::Result<Next>> + Send;

    /// Called once with the last state when the node leaves the worker's scope.
    fn step_down(&mut self, _state: Self::State) -> Next {
        Next::Regular
    }
}

/// Where a worker runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// On every node that starts it.
    Node,
    /// On the leader of the root range.
    RootLeader,
    /// As `RootLeader`, but a stall of this process counts as a loss of leadership. For failure detectors: a node that was
    /// suspended must not conclude that its peers were silent.
    RootMonitor,
}

/// The delays between the steps of a worker.
#[derive(Debug, Clone, Copy)]
pub struct Schedule {
    first: Duration,
    interval: Duration,
    backoff_max: Duration,
}

impl Schedule {
    /// Waits up to `interval` before each step. Zero is for workers that wait inside their step.
    pub fn every(interval: Duration) -> Self {
        Self { first: interval, interval, backoff_max: interval }
    }

    /// Runs the first step without a delay.
    #[must_use]
    pub fn starting_now(self) -> Self {
        Self { first: Duration::ZERO, ..self }
    }

    /// Lets the delay double up to `backoff_max` while steps fail or make no progress.
    #[must_use]
    pub fn with_backoff(self, backoff_max: Duration) -> Self {
        Self { backoff_max, ..self }
    }
}

/// The conditions under which a step starts.
#[derive(Debug, Clone, Copy)]
pub struct Step {
    /// The time at which the scope was checked.
    pub now: Monotonic,
    /// Since when the node has been in the worker's scope without interruption.
    pub since: Monotonic,
    /// [`Worker::KIND`] is paused. The step still runs, so that it can report its backlog.
    pub is_paused: bool,
}

/// When the next step runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// After the schedule's interval.
    Regular,
    /// After twice the last delay, within the schedule's bounds.
    Backoff,
    /// After this delay.
    After(Duration),
    /// Never.
    Stop,
}

type LeadsRoot = Arc<dyn Fn() -> bool + Send + Sync>;

/// Starts the background tasks of a node and waits for them at shutdown.
pub struct Runner {
    host: Host,
    work: Work,
    leads_root: LeadsRoot,
    tasks: Vec<TaskHandle>,
}

impl Runner {
    /// A runner without tasks. `leads_root` reports whether this node leads the root range now.
    pub fn new(
        host: &Host,
        work: &Work,
        leads_root: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        let leads_root = Arc::new(leads_root);
        Self { host: host.clone(), work: work.clone(), leads_root, tasks: Vec::new() }
    }

    /// Runs a worker until shutdown.
    pub fn start<W: Worker>(&mut self, worker: W) {
        let steps = drive(worker, self.host.clone(), self.work.clone(), self.leads_root.clone());
        self.spawn(W::NAME, steps);
    }

    /// Runs an event-driven task, which is cancelled at shutdown.
    pub fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let (stop, task) = (self.host.shutdown.requested(), Box::pin(task));
        self.spawn_graceful(name, async move {
            tokio::select! {
                biased;
                () = stop => {}
                () = task => {}
            }
        });
    }

    /// As [`Self::spawn`], but starts only once the cluster's pauses are known, so that a restart does not end a pause.
    pub fn spawn_pausable(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let (work, task) = (self.work.clone(), Box::pin(task));
        self.spawn(name, async move {
            work.known().await;
            task.await;
        });
    }

    /// Runs a task that must not be cancelled: it watches for shutdown itself.
    pub fn spawn_graceful(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.tasks.push(self.host.tasks.spawn(TaskKind::Background(name), Box::pin(task)));
    }

    /// Waits for all tasks. Shutdown must have been requested.
    pub async fn join(self) {
        for task in self.tasks {
            task.join().await;
        }
    }
}

async fn drive<W: Worker>(mut worker: W, host: Host, work: Work, leads_root: LeadsRoot) {
    let schedule = worker.schedule();
    let mut watch = Watch::begin(host.clock.now());
    let mut active: Option<(Monotonic, W::State)> = None;
    let mut delay = schedule.first;
    loop {
        if !delay.is_zero() {
            let clock = &host.clock;
            let pause =
                if delay == schedule.interval { clock.tick(delay) } else { clock.sleep(delay) };
            pause.await;
        }
        let now = host.clock.now();
        let in_scope = match W::SCOPE {
            Scope::Node => true,
            Scope::RootLeader => leads_root(),
            Scope::RootMonitor => watch.look(now, leads_root()).is_some(),
        };
        let next = if in_scope {
            let (since, state) = active.get_or_insert_with(|| (now, W::State::default()));
            let is_paused = W::KIND.is_some_and(|kind| work.is_paused(kind, None));
            record(W::NAME, worker.step(state, Step { now, since: *since, is_paused }).await)
        } else {
            work.hide(W::NAME);
            active.take().map_or(Next::Regular, |(_, state)| worker.step_down(state))
        };
        delay = match next {
            Next::Regular => schedule.interval,
            Next::Backoff => {
                delay.saturating_mul(2).min(schedule.backoff_max).max(schedule.interval)
            }
            Next::After(delay) => delay,
            Next::Stop => return,
        };
    }
}

fn record(worker: &'static str, result: anyhow::Result<Next>) -> Next {
    let outcome = if result.is_ok() { "ok" } else { "error" };
    metrics::counter!("ashlar_worker_steps_total", "worker" => worker, "outcome" => outcome)
        .increment(1);
    result.unwrap_or_else(|error| {
        tracing::debug!(worker, error = format!("{error:#}"), "background step failed; retrying");
        if bug!("worker-ends-at-a-failure") {
            return Next::Stop;
        }
        Next::Backoff
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    const SECOND: Duration = Duration::from_secs(1);

    /// Plays the given results, and records the second and the state of each step.
    struct Script {
        results: std::vec::IntoIter<anyhow::Result<Next>>,
        steps: Arc<Mutex<Vec<(u64, u32)>>>,
    }

    impl Worker for Script {
        type State = u32;
        const NAME: &'static str = "script";
        const SCOPE: Scope = Scope::RootMonitor;

        fn schedule(&self) -> Schedule {
            Schedule::every(SECOND).with_backoff(4 * SECOND)
        }

        async fn step(&mut self, count: &mut u32, step: Step) -> anyhow::Result<Next> {
            self.steps.lock().push((step.now.0.as_secs(), *count));
            *count += 1;
            self.results.next().unwrap_or(Ok(Next::Stop))
        }
    }

    async fn steps(results: Vec<anyhow::Result<Next>>, leads: fn(u64) -> bool) -> Vec<(u64, u32)> {
        let (host, steps) = (Host::real(), Arc::default());
        let clock = host.clock.clone();
        let mut runner =
            Runner::new(&host, &Work::default(), move || leads(clock.now().0.as_secs()));
        runner.start(Script { results: results.into_iter(), steps: Arc::clone(&steps) });
        runner.join().await;
        std::mem::take(&mut *steps.lock())
    }

    #[tokio::test(start_paused = true)]
    async fn failures_double_the_delay_up_to_the_limit_and_success_resets_it() {
        let failed = || Err(anyhow::anyhow!("no quorum"));
        let results = vec![failed(), Ok(Next::Backoff), failed(), Ok(Next::Regular)];
        assert_eq!(steps(results, |_| true).await, [(1, 0), (3, 1), (7, 2), (11, 3), (12, 4)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_runs_no_step_and_a_new_leader_starts_with_fresh_state() {
        let results = vec![Ok(Next::Regular), Ok(Next::Regular)];
        let leads = |second| !(3..6).contains(&second);
        assert_eq!(steps(results, leads).await, [(1, 0), (2, 1), (6, 0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_resets_the_state_of_a_monitor() {
        assert_eq!(steps(vec![Ok(Next::After(60 * SECOND))], |_| true).await, [(1, 0), (62, 0)]);
    }
}
