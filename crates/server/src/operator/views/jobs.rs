//! Background jobs.

use ashlar_api::jobs::{JobInfo, Jobs, PauseInfo};
use ashlar_control::ops::jobs::{JobsReport, ListedJob};
use ashlar_types::Pause;

/// All jobs, most urgent first.
pub fn jobs(report: &JobsReport) -> Jobs {
    Jobs {
        jobs: report.jobs.iter().map(|listed| line(report, listed)).collect(),
        silent: report.silent.iter().map(ToString::to_string).collect(),
        knows_moves: report.knows_moves,
    }
}

fn line(report: &JobsReport, ListedJob { job, reason }: &ListedJob) -> JobInfo {
    let kind = job.cause.kind;
    let ends_in = |end: u64| end.saturating_sub(report.time_ms).div_ceil(1000);
    let paused = |pause: &Pause| PauseInfo {
        all: pause.all || job.margin != Some(0),
        ends_in_seconds: pause.until_ms.map(ends_in),
    };
    JobInfo {
        work: kind.word().to_owned(),
        why: reason.clone(),
        margin: job.margin,
        unit: kind.unit().map(str::to_owned),
        done: job.done,
        left: job.left,
        done_bytes: job.done_bytes,
        left_bytes: job.left_bytes,
        bytes_per_second: job.bytes_per_second,
        seconds_left: job.seconds_left(),
        paused: report.pauses.of(kind).map(paused),
        held_up: job.held_up.clone(),
    }
}
