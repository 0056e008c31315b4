//! Reports sites that have lost contact, conflicting buckets, and discarded changes.

use ashlar_api::status::{Health, Problem};
use ashlar_flow::site::Summary;

/// Covers a restart or an election, and the last deletes of a deleted bucket.
const TOLERATED_MS: u64 = 30_000;
const DISCARDED_SHOWN_MS: u64 = 24 * 3_600_000;

/// A tenant can cause a conflict, so that gives only a note.
pub(in crate::api) fn find(site: Option<Summary>, now_ms: u64) -> Vec<Problem> {
    let (site, age) = (site.unwrap_or_default(), |time_ms| now_ms.saturating_sub(time_ms));
    let failure = site.failure.filter(|(since_ms, _)| age(*since_ms) >= TOLERATED_MS);
    let conflict = site.conflicts.iter().find(|conflict| age(conflict.since_ms) >= TOLERATED_MS);
    let discarded = site.discarded_ms.filter(|time_ms| age(*time_ms) < DISCARDED_SHOWN_MS);
    let found = [
        failure.map(|(_, error)| {
            (
                Health::Degraded,
                format!(
                    "the sites are not synchronised, and lifecycle rules may be waiting: {error}"
                ),
            )
        }),
        conflict.map(|first| {
            let (count, name) = (site.conflicts.len(), &first.bucket);
            (
                Health::Healthy,
                format!("buckets are not replicated between the sites ({count}, such as {name})"),
            )
        }),
        discarded.map(|_| {
            let text =
                "this site has discarded configuration changes that it had not sent as the primary";
            (Health::Healthy, text.to_owned())
        }),
    ];
    let remedy = || "see `ashlar site status`".to_owned();
    found
        .into_iter()
        .flatten()
        .map(|(severity, summary)| Problem { severity, summary, remedy: remedy() })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_api::sites::Conflict;

    #[test]
    fn only_a_lasting_failure_degrades_the_cluster() {
        let mut site = Summary::default();
        (site.failure, site.discarded_ms) = (Some((0, "down".to_owned())), Some(0));
        site.conflicts.push(Conflict::default());
        let at =
            |now_ms| Vec::from_iter(find(Some(site.clone()), now_ms).iter().map(|it| it.severity));
        assert_eq!(at(TOLERATED_MS - 1), [Health::Healthy]);
        assert_eq!(at(TOLERATED_MS), [Health::Degraded, Health::Healthy, Health::Healthy]);
        assert_eq!(at(DISCARDED_SHOWN_MS), [Health::Degraded, Health::Healthy]);
        assert!(find(None, 0).is_empty());
    }
}
