//! What the duties of this node do behind the foreground, and what of that stands still because an operator wants it so
//! (`docs/adr/0031`).
//!
//! Each duty shows its jobs here, and asks here before it goes on. The root decides what is paused; every node asks it each
//! second. As long as a node that has just started has heard nothing, it does no such work: else a restart would end a pause.

use ashlar_types::{Cause, Job, Margin, Pauses, WorkKind};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// What the duty is called that knows which slots have to move. It runs where the root is led.
pub(crate) const MOVES: &str = "move slots";

/// The jobs of each duty that has shown any, by its name.
type Shown = BTreeMap<&'static str, Vec<Job>>;

/// What duties of one node do, and may do. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Work {
    shown: Arc<Mutex<Shown>>,
    /// `None`: the root has not been heard yet.
    pauses: watch::Sender<Option<Pauses>>,
}

impl Work {
    fn shown(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock()
    }

    /// All that a duty has to do, in place of what it has shown before.
    pub fn show(&self, duty: &'static str, jobs: Vec<Job>) {
        self.shown().insert(duty, jobs);
    }

    /// It is not for this node any more to know it.
    pub(crate) fn hide(&self, duty: &'static str) {
        self.shown().remove(duty);
    }

    /// Whether a duty shows what it has to do, if it has anything.
    pub(crate) fn is_shown(&self, duty: &'static str) -> bool {
        self.shown().contains_key(duty)
    }

    /// What all duties have shown.
    pub(crate) fn jobs(&self) -> Vec<Job> {
        self.shown().values().flatten().cloned().collect()
    }

    /// Whether work has to stand still.
    pub fn is_paused(&self, kind: WorkKind, margin: Margin) -> bool {
        self.pauses.borrow().as_ref().is_none_or(|pauses| pauses.hold(kind, margin))
    }

    /// Waits until it is known what is paused.
    pub(crate) async fn known(&self) {
        drop(self.pauses.subscribe().wait_for(Option::is_some).await);
    }

    pub(crate) fn set(&self, pauses: Pauses) {
        self.pauses.send_replace(Some(pauses));
    }
}

/// How much of each job there was when it was seen first: what is left now is all that a map says.
#[derive(Debug, Default)]
pub(crate) struct Beginnings(BTreeMap<Cause, (u64, u64)>);

impl Beginnings {
    /// Fills in what is done. A job that has ended is forgotten.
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
        let mut beginnings = Beginnings::default();
        let mut told = |left: &[u64]| -> Vec<u64> {
            let job = |&left: &u64| Job { left, ..Job::new(Cause::of(WorkKind::Drain)) };
            let mut jobs: Vec<Job> = left.iter().map(job).collect();
            beginnings.fill(&mut jobs);
            jobs.into_iter().map(|job| job.done).collect()
        };
        assert_eq!(told(&[60]), [0]);
        assert_eq!(told(&[64]), [0], "more has come to it");
        assert_eq!(told(&[50]), [14]);
        assert_eq!(told(&[]), [0_u64; 0]);
        assert_eq!(told(&[9]), [0], "another time");
    }
}
