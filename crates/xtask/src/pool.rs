//! Runs test programs side by side, longest first, as far as their estimated load fits the cores.

mod job;

pub(crate) use job::{Job, Needs};

use crate::counts::{self, Counts};
use anyhow::{Context, Result};
use job::Outcome;
use std::cmp::Reverse;
use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::mpsc;
use std::thread;

const LOGS: &str = "target/e2e/logs";

/// Bounds the jobs that run at once.
#[derive(Debug, Clone, Copy)]
enum Limit {
    /// The sum of their loads, in percent of a core.
    Load(usize),
    Jobs(usize),
}

impl Limit {
    fn admits(self, running: &[Needs], next: Needs) -> bool {
        let load: Option<usize> = running.iter().chain([&next]).map(|needs| needs.load()).sum();
        running.is_empty()
            || load.is_some_and(|load| match self {
                Self::Load(max) => load <= max,
                Self::Jobs(max) => running.len() < max,
            })
    }
}

/// Runs all jobs, also after a failure. Prints the output of each when it ends, and finally a table of times.
pub(crate) fn run(mut jobs: Vec<Job>, at_once: Option<NonZero<usize>>) -> Result<Counts> {
    std::fs::create_dir_all(LOGS)?;
    let obstacle = job::namespace_obstacle()?;
    let limit = match (&obstacle, at_once) {
        (Some(reason), _) => {
            println!("cannot create network namespaces, so suites run one at a time: {reason}");
            Limit::Jobs(1)
        }
        (None, Some(count)) => Limit::Jobs(count.get()),
        (None, None) => Limit::Load(100 * thread::available_parallelism().map_or(1, NonZero::get)),
    };
    jobs.sort_by_key(|job| (job.needs.load().is_some(), Reverse(job.seconds)));
    let outcomes = schedule(&jobs, limit, |job| {
        let log = Path::new(LOGS).join(format!("{}.log", job.name));
        println!("started {}: {}", job.name, log.display());
        let outcome = job.run(&log, obstacle.is_none())?;
        println!("--- {}\n$ {}\n{}", job.name, job.command.join(" "), outcome.lines.join("\n"));
        Ok(outcome)
    })?;
    Ok(summarise(outcomes))
}

/// Starts the first waiting job that the limit admits, until all have ended.
fn schedule<T: Send>(
    jobs: &[Job],
    limit: Limit,
    run: impl Fn(&Job) -> T + Sync,
) -> Result<Vec<(&Job, T)>> {
    let (sender, ended) = mpsc::sync_channel(jobs.len());
    let (mut waiting, mut running, mut results) = (Vec::from_iter(jobs), Vec::new(), Vec::new());
    thread::scope(|scope| {
        while results.len() < jobs.len() {
            if let Some(index) = waiting.iter().position(|job| limit.admits(&running, job.needs)) {
                let (job, run, sender) = (waiting.remove(index), &run, &sender);
                running.push(job.needs);
                // Printing panics if the output is a closed pipe, and the loop must not wait for that job.
                let run = AssertUnwindSafe(move || run(job));
                scope.spawn(move || sender.send((job, catch_unwind(run).ok())).is_ok());
            } else {
                let (job, result) = ended.recv()?;
                let index = running.iter().position(|needs| *needs == job.needs);
                running.remove(index.expect("the job was started"));
                results.push((job, result.context("the thread of a job panicked")?));
            }
        }
        Ok(results)
    })
}

fn summarise(mut outcomes: Vec<(&Job, Result<Outcome>)>) -> Counts {
    outcomes.sort_by_key(|(_, outcome)| Reverse(outcome.as_ref().ok().map(|outcome| outcome.wall)));
    let (mut counts, mut wall_total, mut cpu_total) = (Counts::default(), 0.0, 0.0);
    println!("  wall s    CPU s  suite");
    for (Job { name, .. }, outcome) in outcomes {
        let Ok(Outcome { success, lines, wall, cpu_seconds }) = outcome else {
            counts.record(name, outcome);
            continue;
        };
        let verdict = if success { "" } else { "  FAILED" };
        println!("{:8.1} {cpu_seconds:8.1}  {name}{verdict}", wall.as_secs_f64());
        wall_total += wall.as_secs_f64();
        cpu_total += cpu_seconds;
        counts.add(counts::of_output(name, success, &lines));
    }
    println!("{wall_total:8.1} {cpu_total:8.1}  total");
    counts
}

#[cfg(test)]
mod tests {
    use super::Needs::{HostNetwork, IdleMachine, Load};
    use super::*;

    #[test]
    fn jobs_share_the_machine_up_to_the_limit() {
        assert!(Limit::Load(200).admits(&[Load(100), Load(50)], Load(50)));
        assert!(!Limit::Load(200).admits(&[Load(100), Load(50)], Load(51)));
        assert!(Limit::Load(100).admits(&[], Load(150)));
        assert!(Limit::Jobs(2).admits(&[Load(900)], Load(900)));
        assert!(!Limit::Jobs(2).admits(&[Load(1), Load(1)], Load(1)));
    }

    #[test]
    fn exclusive_jobs_run_alone_under_any_limit() {
        for limit in [Limit::Load(6400), Limit::Jobs(64)] {
            for exclusive in [IdleMachine, HostNetwork] {
                assert!(limit.admits(&[], exclusive));
                assert!(!limit.admits(&[Load(1)], exclusive));
                assert!(!limit.admits(&[exclusive], Load(1)));
            }
        }
    }
}
