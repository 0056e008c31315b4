//! Runs background jobs in parallel, with a limit for each disk and one for all together.

use ashlar_types::DiskId;
use futures::stream::{self, FuturesUnordered};
use futures::{Stream, StreamExt};
use std::collections::BTreeMap;

const JOBS_PER_DISK: usize = 4;
const JOBS_MAX: usize = 16;

/// Starts jobs in order, skipping those whose disk is busy, and yields results as they come. `None` counts as one disk.
pub(super) fn run<F: Future>(jobs: Vec<(Option<DiskId>, F)>) -> impl Stream<Item = F::Output> {
    let (mut waiting, mut running) = (jobs, FuturesUnordered::new());
    let mut busy = BTreeMap::<Option<DiskId>, usize>::new();
    stream::poll_fn(move |context| {
        while running.len() < JOBS_MAX {
            let is_free = |disk| busy.get(&disk).is_none_or(|jobs| *jobs < JOBS_PER_DISK);
            let Some(next) = waiting.iter().position(|(disk, _)| is_free(*disk)) else { break };
            let (disk, job) = waiting.remove(next);
            *busy.entry(disk).or_default() += 1;
            running.push(async move { (disk, job.await) });
        }
        running.poll_next_unpin(context).map(|ended| {
            let (disk, result) = ended?;
            *busy.entry(disk).or_default() -= 1;
            Some(result)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::cell::Cell;

    /// How many jobs start and finish, of ten on each of eight disks, if the first `hung` disks hang.
    fn progress(hung: u128) -> (usize, usize) {
        let started = &Cell::new(0);
        let job = |disk| async move {
            started.set(started.get() + 1);
            if disk < hung {
                std::future::pending::<()>().await;
            }
        };
        let mut results =
            Box::pin(run((0..80).map(|n| (Some(DiskId(n / 10)), job(n / 10))).collect()));
        let finished = std::iter::from_fn(|| results.next().now_or_never()?).count();
        (started.get(), finished)
    }

    #[test]
    fn l1_a_hung_disk_delays_only_its_own_jobs_and_the_total_is_bounded() {
        assert_eq!(progress(0), (80, 80));
        assert_eq!(progress(1), (70 + JOBS_PER_DISK, 70));
        assert_eq!(progress(8), (JOBS_MAX, 0));
    }
}
