//! The background jobs of this node, and the pauses that operators have set (`docs/adr/0031`).
//!
//! Each worker publishes its jobs here, and checks for a pause before it continues. Pauses are
//! stored in the root, which every node polls. Until a starting node has received them it treats
//! all work as paused, so that a restart does not end a pause.

use ashlar_types::{Cause, Job, Margin, Pauses, WorkKind};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The name of the root leader's worker that plans slot moves.
pub(crate) const MOVES: &str = "move slots";

/// The published jobs, by worker name.
type Shown = BTreeMap<&'static str, Vec<Job>>;

/// The registry of one node's jobs and pauses. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Work {
    shown: Arc<Mutex<Shown>>,
    /// `None` until the root has responded.
    pauses: watch::Sender<Option<Pauses>>,
}

impl Work {
    fn shown(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock()
    }

    /// Replaces the published jobs of the named background worker.
    pub fn show(&self, duty: &'static str, jobs: Vec<Job>) {
        self.shown().insert(duty, jobs);
    }

    /// Withdraws a worker's jobs, for example after a loss of leadership.
    pub(crate) fn hide(&self, duty: &'static str) {
        self.shown().remove(duty);
    }

    /// Whether a worker has published a list of jobs, even an empty one.
    pub(crate) fn is_shown(&self, duty: &'static str) -> bool {
        self.shown().contains_key(duty)
    }

    /// The published jobs of all workers.
    pub(crate) fn jobs(&self) -> Vec<Job> {
        self.shown().values().flatten().cloned().collect()
    }

    /// Whether work of this kind, on data with this fault tolerance, is paused.
    pub fn is_paused(&self, kind: WorkKind, margin: Margin) -> bool {
        self.pauses.borrow().as_ref().is_none_or(|pauses| pauses.hold(kind, margin))
    }

    /// Waits until the pauses have been received from the root.
    pub(crate) async fn known(&self) {
        drop(self.pauses.subscribe().wait_for(Option::is_some).await);
    }

    pub(crate) fn set(&self, pauses: Pauses) {
        self.pauses.send_replace(Some(pauses));
    }
}

/// The largest backlog seen for each job, in items and bytes. The map shows only the remaining
/// work, so progress is derived from these.
#[derive(Debug, Default)]
pub(crate) struct PeakBacklogs(BTreeMap<Cause, (u64, u64)>);

impl PeakBacklogs {
    /// Sets the progress of each job, and forgets the jobs that have ended.
    pub(crate) fn fill(&mut self, jobs: &mut [Job]) {
        self.0.retain(|cause, _| jobs.iter().any(|job| job.cause == *cause));
        for job in jobs {
            let (most, most_bytes) = self.0.entry(job.cause).or_default();
            *most = job.left.max(*most);
            job.done = *most - job.left;
            *most_bytes = job.left_bytes.max(*most_bytes);
            job.done_bytes = *most_bytes - job.left_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::Pause;

    #[tokio::test]
    async fn a_node_that_has_heard_nothing_does_nothing_and_one_that_has_goes_by_it() {
        let work = Work::default();
        assert!(work.is_paused(WorkKind::Recode, None), "it may be paused");
        work.set(Pauses::default());
        work.known().await;
        assert!(!work.is_paused(WorkKind::Recode, None));
        let (kind, since_ms) = (WorkKind::Recode, 1);
        let pause = |until_ms| Pauses(vec![Pause { kind, since_ms, until_ms, all: false }]);
        work.set(pause(None));
        assert!(work.is_paused(kind, None) && !work.is_paused(WorkKind::Drain, None));
    }

    #[test]
    fn what_is_done_is_what_was_left_when_it_began_and_is_not_any_more() {
        let mut peaks = PeakBacklogs::default();
        let mut told = |left: &[u64]| -> Vec<u64> {
            let job = |&left: &u64| Job { left, ..Job::new(Cause::of(WorkKind::Drain)) };
            let mut jobs: Vec<Job> = left.iter().map(job).collect();
            peaks.fill(&mut jobs);
            jobs.into_iter().map(|job| job.done).collect()
        };
        assert_eq!(told(&[60]), [0]);
        assert_eq!(told(&[64]), [0], "more has come to it");
        assert_eq!(told(&[50]), [14]);
        assert_eq!(told(&[]), [0_u64; 0]);
        assert_eq!(told(&[9]), [0], "another time");
    }
}
