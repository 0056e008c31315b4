//! Tells when histories hold the space that the disks, the metadata or a quota lack. It makes no query unless one of
//! them is nearly full (G1).

use super::usage::{self, HistoryUsage};
use crate::api::metadata_space::ENLARGE;
use crate::api::problems::ADD_SPACE;
use crate::api::quotas::{FullAccount, is_nearly_reached};
use crate::api::services::Services;
use ashlar_api::status::{Health, Problem};
use ashlar_client::Failure;
use ashlar_control::ops::bucket_usage::BucketUsage;
use ashlar_types::account_quota::Resource;
use ashlar_types::identity::account_of_owner;
use bytesize::ByteSize;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Histories are reported if they hold at least one part in so many of the usage.
const MEANINGFUL_PART: u64 = 10;
const BUCKETS_NAMED_MAX: usize = 5;
const NOTES_MAX: usize = 10;

/// Extends the problems about disk and metadata space, and adds notes about quotas. `counted` is sorted by name.
pub(in crate::api) async fn explain(
    services: &Services,
    problems: &mut Vec<Problem>,
    counted: &[BucketUsage],
    accounts: &[FullAccount],
) -> Result<(), Failure> {
    let disks = problems.iter().position(|problem| problem.remedy == ADD_SPACE);
    let metadata = problems.iter().position(|problem| problem.remedy.starts_with(ENLARGE));
    let needs_all = disks.is_some() || metadata.is_some();
    let full = full_buckets(counted);
    if !needs_all && full.is_empty() && accounts.is_empty() {
        return Ok(());
    }
    let mut buckets = services.client.buckets().await?;
    let ids: BTreeSet<&str> = accounts.iter().map(|account| account.id.as_str()).collect();
    buckets.retain(|bucket| {
        needs_all
            || full.contains_key(bucket.name.as_str())
            || ids.contains(account_of_owner(&bucket.owner))
    });
    let mut histories = usage::measure(services, buckets, counted).await?;
    histories.sort_by_key(|history| Reverse(history.bytes));
    let used = counted.iter().map(|bucket| bucket.held.used()).sum();
    if let Some(at) = metadata {
        let versions = counted.iter().map(|bucket| bucket.held.objects).sum();
        explain_metadata(&mut problems[at], &histories, used, versions);
    }
    if let Some(at) = disks {
        explain_disks(&mut problems[at], &histories, used);
    }
    let of_accounts = accounts.iter().filter_map(|account| of_account(account, &histories));
    let of_buckets =
        histories.iter().filter_map(|one| of_bucket(one, *full.get(one.bucket.name.as_str())?));
    problems.extend(limited(of_accounts.chain(of_buckets).collect()));
    Ok(())
}

/// The used bytes of each bucket that is near or above its quota.
fn full_buckets(counted: &[BucketUsage]) -> BTreeMap<&str, u64> {
    counted
        .iter()
        .filter(|one| one.limit.is_some_and(|limit| is_nearly_reached(one.held.used(), limit)))
        .map(|one| (one.name.as_str(), one.held.used()))
        .collect()
}

fn explain_disks(problem: &mut Problem, histories: &[HistoryUsage], used: u64) {
    if let Some((held, advice)) = describe(histories.iter().collect(), Resource::StoredBytes, used)
    {
        problem.summary = format!("{}; {held}", problem.summary);
        problem.remedy = format!("add disks with `ashlar disk add`; {advice}");
    }
}

/// Every version takes metadata space, even an empty one, so both bytes and versions count.
fn explain_metadata(problem: &mut Problem, histories: &[HistoryUsage], bytes: u64, versions: u64) {
    for (resource, used) in [(Resource::StoredBytes, bytes), (Resource::Objects, versions)] {
        if let Some((held, advice)) = describe(histories.iter().collect(), resource, used) {
            problem.summary = format!("{}; {held}", problem.summary);
            problem.remedy = format!("{ENLARGE}; {advice}");
        }
    }
}

fn of_account(account: &FullAccount, histories: &[HistoryUsage]) -> Option<Problem> {
    let own = histories.iter().filter(|one| account_of_owner(&one.bucket.owner) == account.id);
    let (held, advice) = describe(own.collect(), account.resource, account.used)?;
    let (name, resource) = (&account.name, account.resource.name());
    Some(note(
        format!("the account {name} has used most or all of its quota of {resource}; {held}"),
        format!("raise the limit with `ashlar account quota {name}`; {advice}"),
    ))
}

fn of_bucket(history: &HistoryUsage, used: u64) -> Option<Problem> {
    let (held, advice) = describe(vec![history], Resource::StoredBytes, used)?;
    let name = &history.bucket.name;
    Some(note(
        format!("the bucket {name} has used most or all of its quota; {held}"),
        format!("raise the quota with `ashlar bucket quota {name} SIZE`; {advice}"),
    ))
}

/// What the histories hold and how to free it, if that is a meaningful part of `used`.
fn describe(
    mut histories: Vec<&HistoryUsage>,
    resource: Resource,
    used: u64,
) -> Option<(String, String)> {
    let is_count = resource == Resource::Objects;
    let amount = |history: &HistoryUsage| if is_count { history.versions } else { history.bytes };
    let show = |amount: u64| match is_count {
        true => format!("{amount} versions"),
        false => ByteSize(amount).display().iec().to_string(),
    };
    let total: u64 = histories.iter().copied().map(amount).sum();
    if total == 0 || total < used / MEANINGFUL_PART {
        return None;
    }
    histories.sort_by_key(|history| Reverse(amount(history)));
    let largest = histories.iter().take(BUCKETS_NAMED_MAX);
    let names: Vec<_> =
        largest.map(|one| format!("{} in {}", show(amount(one)), one.bucket.name)).collect();
    let more = if histories.len() > names.len() { ", ..." } else { "" };
    let held = format!(
        "history holds {} of the {} stored ({}{more})",
        show(total),
        show(used),
        names.join(", ")
    );
    let bucket = if let [only] = histories[..] { only.bucket.name.as_str() } else { "BUCKET" };
    Some((held, advice(bucket)))
}

/// Each step that erases follows the one that saves the good state (O2).
fn advice(bucket: &str) -> String {
    format!(
        "deleting objects frees nothing while a history keeps them. After unwanted writes, stop the writer, \
         find the last good time with `ashlar bucket log {bucket}`, and run `ashlar bucket restore {bucket} --at TIME`, \
         which needs no space. Check the result, and copy any later versions that you need; then \
         `ashlar bucket history {bucket} --purge-after TIME` permanently erases the overwritten and deleted versions \
         written after TIME. Before you shorten the window, keep each state that you need with \
         `ashlar bucket snapshot create {bucket} NAME --at TIME`"
    )
}

fn limited(mut notes: Vec<Problem>) -> Vec<Problem> {
    if notes.len() > NOTES_MAX {
        let more = notes.split_off(NOTES_MAX).len();
        let summary =
            format!("history also holds part of {more} more quotas that are nearly used up");
        notes.push(note(summary, "see `ashlar bucket ls`".to_owned()));
    }
    notes
}

fn note(summary: String, remedy: String) -> Problem {
    Problem { severity: Health::Healthy, summary, remedy }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{Bucket, BucketId, BucketName, BucketRow, BucketState, Epoch, Versioning};

    const ACCOUNT: &str = "111111111111";

    fn history(name: &str, owner: &str, bytes: u64) -> HistoryUsage {
        let (state, versioning) = (BucketState::Open, Versioning::Off);
        let row = BucketRow { bucket: BucketId(1), epoch: Epoch(1), state, versioning };
        let (name, owner) = (BucketName::parse(name).unwrap(), owner.to_owned());
        HistoryUsage { bucket: Bucket { name, owner, created_ms: 0, row }, versions: 7, bytes }
    }

    #[test]
    fn full_disks_name_the_histories_only_if_they_hold_a_meaningful_part() {
        let histories = [history("small", ACCOUNT, 100), history("large", ACCOUNT, 700)];
        let mut problem = note("full".to_owned(), ADD_SPACE.to_owned());
        explain_disks(&mut problem, &histories, 9000);
        assert_eq!(problem.summary, "full");
        explain_disks(&mut problem, &histories, 900);
        assert_eq!(
            problem.summary,
            "full; history holds 800 B of the 900 B stored (700 B in large, 100 B in small)"
        );
        let at = |text: &str| problem.remedy.find(text).unwrap();
        assert!(at("bucket restore") < at("--purge-after"));
        assert!(!problem.remedy.contains("delete objects"));
    }

    #[test]
    fn full_metadata_names_a_history_of_many_empty_versions() {
        let histories = [history("markers", ACCOUNT, 0)];
        let mut problem = note("full".to_owned(), ENLARGE.to_owned());
        explain_metadata(&mut problem, &histories, 9000, 100);
        assert_eq!(problem.summary, "full");
        explain_metadata(&mut problem, &histories, 9000, 8);
        assert_eq!(
            problem.summary,
            "full; history holds 7 versions of the 8 versions stored (7 versions in markers)"
        );
        assert!(problem.remedy.contains("history markers --purge-after"));
    }

    #[test]
    fn an_object_quota_counts_the_versions_of_its_own_account() {
        let histories = [history("own", ACCOUNT, 0), history("other", "222222222222", 700)];
        let (id, name) = (ACCOUNT.to_owned(), "red".to_owned());
        let account = FullAccount { id, name, resource: Resource::Objects, used: 10 };
        let found = of_account(&account, &histories).unwrap();
        assert!(found.summary.ends_with("(7 versions in own)"), "{}", found.summary);
        let notes = limited(vec![found; NOTES_MAX + 5]);
        assert_eq!(notes.len(), NOTES_MAX + 1);
        assert!(notes[NOTES_MAX].summary.contains("5 more"));
    }
}
