//! Reports targets that fail, lag or have lost events.

use ashlar_api::status::{Health, Problem};
use ashlar_api::targets::TargetInfo;
use ashlar_types::notification::Target;
use ashlar_types::site::PEER;
use std::cmp::Reverse;

/// A target may fail for this long, for example while it restarts.
const FAILING_LAG_MS: u64 = 10_000;
const SLOW_LAG_MS: u64 = 5 * 60_000;
const LOSS_SHOWN_MS: u64 = 24 * 3_600_000;
const PROBLEMS_MAX: usize = 20;
const STORE_REMEDY: &str =
    "find its buckets with `ashlar target ls --all`, then see `ashlar replication status BUCKET`";

/// A tenant's own target gives only a note, so that no tenant can degrade the cluster's health.
pub(in crate::api) fn find(targets: &[TargetInfo], now_ms: u64) -> Vec<Problem> {
    let mut problems = Vec::new();
    for target in targets {
        let severity = if target.is_operator_target { Health::Degraded } else { Health::Healthy };
        let is_store = target.kind == Target::STORE;
        for (what, remedy) in [loss(target, now_ms), delay(target)].into_iter().flatten() {
            let (purpose, what, remedy) = match is_store {
                true if target.name == PEER => ("replication", what, "see `ashlar site status`"),
                true => ("replication", what, STORE_REMEDY),
                false => ("notification", what, remedy),
            };
            let summary = format!(
                "the {purpose} target {} of the account {} {what}",
                target.name, target.account
            );
            problems.push(Problem { severity, summary, remedy: remedy.to_owned() });
        }
    }
    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems.truncate(PROBLEMS_MAX);
    problems
}

/// For a report that lacks some backlogs although every node is online.
pub(in crate::api) fn incomplete() -> Problem {
    Problem {
        severity: Health::Healthy,
        summary: "not all backlogs could be counted in time, so targets may be further behind"
            .to_owned(),
        remedy: "see `ashlar target ls --account ACCOUNT`".to_owned(),
    }
}

fn loss(TargetInfo { backlog, .. }: &TargetInfo, now_ms: u64) -> Option<(String, &'static str)> {
    backlog.last_loss_ms.filter(|at| now_ms.saturating_sub(*at) < LOSS_SHOWN_MS)?;
    let what = match backlog.lost_events {
        0 => "may have lost events in the last 24 hours".to_owned(),
        count => format!("has lost {count} events, the last of them within 24 hours"),
    };
    Some((what, "have its application compare its state with a listing of the buckets"))
}

fn delay(TargetInfo { backlog, .. }: &TargetInfo) -> Option<(String, &'static str)> {
    let waiting = format!("backlog {}, lag {} s", backlog.events, backlog.lag_ms / 1000);
    match &backlog.last_error {
        Some(error) if backlog.is_failing && backlog.refused_events > 0 => Some((
            format!("has {} refused events: {error}; {waiting}", backlog.refused_events),
            "see `ashlar target refused NAME`; repair the receiver and run `ashlar target retry`, or run `ashlar target drop`",
        )),
        Some(error) if backlog.is_failing && backlog.lag_ms >= FAILING_LAG_MS => Some((
            format!("fails: {error}; {waiting}"),
            "repair the receiver, or correct the target with `ashlar target add --replace`; see `ashlar target ls --all`",
        )),
        _ if backlog.lag_ms >= SLOW_LAG_MS => Some((
            format!("is slow: {waiting}"),
            "make the receiver faster, or narrow the rules; see `ashlar target ls --all`",
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_failures_and_recent_losses_of_operator_targets_degrade_the_cluster() {
        let severities = |is_operator_target, lag_ms, last_loss_ms| {
            let mut target = TargetInfo::default();
            (target.is_operator_target, target.backlog.is_failing) = (is_operator_target, true);
            target.backlog.last_error = Some("connection refused".to_owned());
            (target.backlog.lag_ms, target.backlog.last_loss_ms) = (lag_ms, last_loss_ms);
            Vec::from_iter(
                find(&[target], LOSS_SHOWN_MS + 1).iter().map(|problem| problem.severity),
            )
        };
        assert_eq!(severities(true, FAILING_LAG_MS - 1, Some(1)), []);
        assert_eq!(severities(true, FAILING_LAG_MS, Some(2)), [Health::Degraded; 2]);
        assert_eq!(severities(false, FAILING_LAG_MS, Some(2)), [Health::Healthy; 2]);
    }
}
