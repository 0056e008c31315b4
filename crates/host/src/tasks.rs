//! Named tasks and workers, and the signal that stops them.
//!
//! | kind | on cancel | on panic |
//! |---|---|---|
//! | `Request` | dropped at its next await | the caller sees a closed connection |
//! | `Background` | watches [`Shutdown`] and returns | logged, counted; its owner's handle reports it |
//! | worker | its queue closes | the process ends: it owned a disk or a log |
//!
//! A worker awaits its queue and makes blocking disk calls. In production it has a dedicated
//! thread, so that it blocks nothing else. A simulation runs it as an ordinary task.

use futures::future::BoxFuture;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// What a task is for; also its label in logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskKind {
    /// Serves one request or connection.
    Request(&'static str),
    /// Runs as long as the node.
    Background(&'static str),
}

impl TaskKind {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Request(name) | Self::Background(name) => name,
        }
    }
}

/// A running task. Dropping the handle lets it run on.
#[derive(Debug)]
pub struct TaskHandle(tokio::task::JoinHandle<()>);

impl TaskHandle {
    pub(crate) fn new(task: tokio::task::JoinHandle<()>) -> Self {
        Self(task)
    }

    /// Drops the task at its next await.
    pub fn abort(&self) {
        self.0.abort();
    }

    /// Whether it has ended.
    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    /// Waits for its end. `false`: it panicked or was aborted.
    pub async fn join(self) -> bool {
        self.0.await.is_ok()
    }
}

/// Starts tasks.
pub trait Tasks: Send + Sync {
    /// Starts a task.
    fn spawn(&self, kind: TaskKind, task: BoxFuture<'static, ()>) -> TaskHandle;
    /// Starts a worker for the lifetime of the node. It must not await runtime resources (timers,
    /// sockets), except [`crate::Host::disk_time`], which waits only in simulations.
    fn worker(&self, name: &str, work: BoxFuture<'static, ()>);
    /// Starts work that blocks for a moment.
    fn blocking(&self, work: Box<dyn FnOnce() + Send>);
    /// Starts work that blocks on a disk, possibly forever. In production it has a separate thread
    /// pool, so that a hung disk blocks no other work. The caller must bound the number of jobs.
    fn at_disk(&self, work: Box<dyn FnOnce() + Send>) {
        self.blocking(work);
    }
    /// Runs `own` on this thread and `jobs`, which wait for other disks, beside it. Blocks until all have ended, but no longer
    /// than the timeout after `own` has. A simulation runs them one after another.
    fn at_disks(
        &self,
        own: &mut dyn FnMut(),
        jobs: Vec<Box<dyn FnOnce() + Send>>,
        _timeout: Duration,
    ) {
        own();
        jobs.into_iter().for_each(|job| job());
    }
}

impl dyn Tasks {
    /// Runs `work` where it may block, and gives back what it made.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (work, made) = telling(work);
        self.blocking(work);
        made.await
    }

    /// The same for work that waits for a disk: see [`Tasks::at_disk`].
    pub async fn run_at_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (work, made) = telling(work);
        self.at_disk(work);
        made.await
    }
}

/// Splits `work` into a job and its result. A panic of the job continues in the task that awaits the result.
///
/// A runtime that shuts down drops jobs unstarted while it may still poll their callers. The result then stays pending
/// until the caller is dropped too.
///
/// In a simulation the job takes no time, and its result waits for as long as its disk calls would have taken.
fn telling<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> (Box<dyn FnOnce() + Send>, impl Future<Output = T>) {
    let (done, made) = oneshot::channel();
    let job = Box::new(move || {
        let outcome = catch_unwind(AssertUnwindSafe(work));
        let disk_time = crate::Life::current().and_then(|life| life.disk_time());
        // The send fails only if the caller was dropped.
        drop(done.send((outcome, disk_time)));
    });
    let result = async move {
        let Ok((outcome, disk_time)) = made.await else { return std::future::pending().await };
        if let Some(disk_time) = disk_time {
            disk_time.await;
        }
        outcome.unwrap_or_else(|panic| resume_unwind(panic))
    };
    (job, result)
}

/// The thread pool of [`Tasks::at_disk`], which grows on demand and ends idle threads. The runtime
/// serves no other purpose. It is never dropped, because that would wait for a hung disk.
static AT_DISKS: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_current_thread()
        .thread_name("at a disk")
        .max_blocking_threads(usize::MAX)
        .build()
        .expect("a runtime without timers and sockets asks nothing of the system")
});

/// Tasks on the tokio runtime of the caller.
#[derive(Debug, Clone, Copy)]
pub struct RealTasks;

impl Tasks for RealTasks {
    fn spawn(&self, _kind: TaskKind, task: BoxFuture<'static, ()>) -> TaskHandle {
        TaskHandle(tokio::spawn(task))
    }

    fn worker(&self, name: &str, work: BoxFuture<'static, ()>) {
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || drive(work))
            .expect("the system starts a thread");
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        drop(tokio::task::spawn_blocking(work));
    }

    fn at_disk(&self, work: Box<dyn FnOnce() + Send>) {
        drop(AT_DISKS.spawn_blocking(work));
    }

    fn at_disks(
        &self,
        own: &mut dyn FnMut(),
        jobs: Vec<Box<dyn FnOnce() + Send>>,
        timeout: Duration,
    ) {
        // The wait has steps, so that a pause of the whole process uses up only one of them.
        const STEPS: u32 = 10;
        let (running, all_ended) = sync_channel::<()>(1);
        for job in jobs {
            let running = running.clone();
            self.at_disk(Box::new(move || {
                job();
                drop(running);
            }));
        }
        drop(running);
        own();
        for _ in 0..STEPS {
            if all_ended.recv_timeout(timeout / STEPS) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }
}

/// Like [`RealTasks`], but runs workers and blocking work as ordinary tasks. When thousands of
/// small disks are opened in turn, threads would cost more than the work.
#[derive(Debug, Clone, Copy)]
pub struct LocalTasks;

impl Tasks for LocalTasks {
    fn spawn(&self, kind: TaskKind, task: BoxFuture<'static, ()>) -> TaskHandle {
        RealTasks.spawn(kind, task)
    }

    fn worker(&self, _name: &str, work: BoxFuture<'static, ()>) {
        drop(tokio::spawn(work));
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        drop(tokio::spawn(async move { work() }));
    }
}

/// Polls a worker on this thread until it has ended; sleeps while it waits.
fn drive(mut work: BoxFuture<'static, ()>) {
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut context = Context::from_waker(&waker);
    while work.as_mut().poll(&mut context).is_pending() {
        std::thread::park();
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.unpark();
    }
}

/// Tells everything of a node to stop; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Shutdown(CancellationToken);

impl Shutdown {
    /// From now on [`Shutdown::requested`] returns.
    pub fn request(&self) {
        self.0.cancel();
    }

    /// A shutdown for one part of the node. It follows this one, and can also be requested alone.
    pub fn child(&self) -> Self {
        Self(self.0.child_token())
    }

    /// Whether it was requested.
    pub fn is_requested(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Waits until it is requested.
    pub fn requested(&self) -> impl Future<Output = ()> + Send + 'static {
        self.0.clone().cancelled_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_job_dropped_at_shutdown_does_not_panic_its_caller() {
        let (job, result) = telling(|| 1);
        drop(job);
        assert_eq!(result.now_or_never(), None);
    }

    #[tokio::test]
    #[should_panic(expected = "from the job")]
    async fn a_panic_of_a_job_reaches_its_caller() {
        let tasks: &dyn Tasks = &RealTasks;
        tasks.run_blocking(|| panic!("from the job")).await;
    }
}
