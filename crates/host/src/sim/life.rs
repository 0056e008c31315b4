//! Tracks all tasks of one process run, so that it can be killed or paused at any await.
//!
//! [`Life::current`] is set while one of its tasks is polled or dropped. Code without a context,
//! such as a library's runtime, thus spawns into the right process.

use super::DiskConduct;
use crate::random::{Random, SeededRandom};
use crate::tasks::{TaskHandle, TaskKind, Tasks};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Sleep;

thread_local! {
    static CURRENT: RefCell<Option<Life>> = const { RefCell::new(None) };
}

/// Finished tasks are pruned only above this count.
const TASKS_MIN: usize = 256;

/// One run of a simulated process. Clones share their state.
#[derive(Clone)]
pub struct Life(Arc<Inner>);

struct Inner {
    random: SeededRandom,
    disk: DiskConduct,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    tasks: Vec<AbortHandle>,
    /// Look for ended tasks when there are more than this.
    prune_at: usize,
    has_ended: bool,
    /// While the process is paused, the tasks to wake on resume.
    paused: Option<Vec<Waker>>,
}

impl std::fmt::Debug for Life {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Life")
    }
}

impl Life {
    pub(super) fn new(seed: u64, disk: DiskConduct) -> Self {
        let state = Mutex::new(State { prune_at: TASKS_MIN, ..State::default() });
        Self(Arc::new(Inner { random: SeededRandom::new(seed), disk, state }))
    }

    /// The process run of the current task; `None` outside a simulation, or in its driver.
    pub fn current() -> Option<Self> {
        CURRENT.with(|current| current.borrow().clone())
    }

    /// Draws for code that has no [`Random`] at hand.
    pub fn next_u64(&self) -> u64 {
        self.0.random.next_u64()
    }

    /// A timer that ends when the disk calls just made would have ended.
    pub(crate) fn disk_time(&self) -> Option<Pin<Box<Sleep>>> {
        let lag = self.0.disk.take_lag();
        (!lag.is_zero()).then(|| Box::pin(tokio::time::sleep(lag)))
    }

    /// Starts a task of this life. In one that has ended it does not run.
    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let handle = tokio::spawn(Within { life: self.clone(), future: Some(Box::pin(future)) });
        let mut state = self.state();
        if state.has_ended {
            handle.abort();
        }
        state.tasks.push(handle.abort_handle());
        if state.tasks.len() > state.prune_at {
            state.tasks.retain(|task| !task.is_finished());
            state.prune_at = (2 * state.tasks.len()).max(TASKS_MIN);
        }
        handle
    }

    /// Nothing of it runs until [`Life::resume`], while time goes on: SIGSTOP.
    pub fn pause(&self) {
        self.state().paused.get_or_insert_default();
    }

    /// Resumes the process.
    pub fn resume(&self) {
        let waiting = self.state().paused.take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    /// Drops all its tasks, wherever they wait. To be awaited outside of it.
    pub(super) async fn end(&self) {
        let tasks = {
            let mut state = self.state();
            state.has_ended = true;
            std::mem::take(&mut state.tasks)
        };
        self.resume();
        tasks.iter().for_each(AbortHandle::abort);
        // dropping one may start another, which ends at once
        while !tasks.iter().all(AbortHandle::is_finished) {
            tokio::task::yield_now().await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    /// Whether a task must wait, because the process is paused.
    fn holds(&self, waker: &Waker) -> bool {
        let mut state = self.state();
        let waiting = state.paused.as_mut();
        waiting.map(|waiting| waiting.push(waker.clone())).is_some()
    }

    fn enter(&self) -> Entered {
        Entered(CURRENT.with(|current| current.replace(Some(self.clone()))))
    }
}

/// Restores the previous current process when dropped.
struct Entered(Option<Life>);

impl Drop for Entered {
    fn drop(&mut self) {
        let before = self.0.take();
        // fails only while the thread itself ends
        drop(CURRENT.try_with(|current| current.replace(before)));
    }
}

/// A task of a life.
struct Within<F> {
    life: Life,
    future: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for Within<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let task = self.get_mut();
        if task.life.holds(cx.waker()) {
            return Poll::Pending;
        }
        let _inside = task.life.enter();
        task.future.as_mut().expect("it is there until it is dropped").as_mut().poll(cx)
    }
}

impl<F> Drop for Within<F> {
    fn drop(&mut self) {
        let _inside = self.life.enter();
        drop(self.future.take());
    }
}

/// Starts the tasks of one life.
pub(super) struct SimTasks {
    pub(super) life: Life,
}

impl Tasks for SimTasks {
    fn spawn(&self, _kind: TaskKind, task: BoxFuture<'static, ()>) -> TaskHandle {
        TaskHandle::new(self.life.spawn(task))
    }

    fn worker(&self, _name: &str, mut work: BoxFuture<'static, ()>) {
        let (life, mut busy) = (self.life.clone(), None::<Pin<Box<Sleep>>>);
        // A worker waits for its own disk calls, so that they delay no other task.
        drop(self.life.spawn(std::future::poll_fn(move |cx| {
            if let Some(busy) = &mut busy {
                ready!(busy.as_mut().poll(cx));
            }
            let poll = work.as_mut().poll(cx);
            busy = life.disk_time();
            poll
        })));
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let disk = self.life.0.disk.clone();
        drop(self.life.spawn(async move {
            // Calls made outside jobs and workers delay the next job.
            let lag = disk.take_lag() + disk.read_delay();
            if !lag.is_zero() {
                tokio::time::sleep(lag).await;
            }
            work();
            // Only a job without a result has left its time here.
            disk.take_lag();
        }));
    }
}
