//! Plans replication rules. None is ever removed, because that would discard its backlog.
//!
//! A new rule gets the highest priority and a changed rule keeps its own, so of two rules in a file the later one wins.

use super::{Action, Planner};
use crate::api::provision::declaration::{Account, Bucket};
use crate::api::provision::syntax::At;
use ashlar_api::replication::ADD_RULE;
use ashlar_types::notification::Target;
use ashlar_types::replication::Rule;
use serde_json::json;

impl Planner<'_> {
    pub(super) fn replicate_buckets(&mut self, account: &Account) {
        for bucket in &account.buckets {
            let Some(stored) = self.state.buckets.get(&bucket.name) else { continue };
            let current = stored.replication_rules();
            self.check_priorities(bucket, &current);
            for rule in &bucket.replication {
                if !current.iter().any(|old| is_same(old, &rule.value)) {
                    self.add_rule(bucket, rule);
                }
            }
        }
    }

    /// `current` is in ascending order of priority.
    fn check_priorities(&mut self, bucket: &Bucket, current: &[Rule]) {
        let rank = |rule: &Rule| {
            let is_replaced = |old: &Rule| old.tags.is_empty() && scope(old) == scope(rule);
            let same = current.iter().rposition(|old| is_same(old, rule));
            same.or_else(|| current.iter().position(is_replaced)).unwrap_or(current.len())
        };
        let ranked = Vec::from_iter(bucket.replication.iter().map(|it| (it, rank(&it.value))));
        for (index, (later, rank)) in ranked.iter().enumerate() {
            let wins = |(earlier, its_rank): &(&At<Rule>, usize)| {
                its_rank > rank && overlap(&earlier.value, &later.value)
            };
            if ranked[..index].iter().any(wins) {
                let message = "this rule exists, and would have a lower priority than an overlapping rule \
                    above it; reorder the rules, or use `ashlar replication rm` first";
                self.refuse(later.line, message);
            }
        }
    }

    fn add_rule(&mut self, bucket: &Bucket, At { line, value: rule }: &At<Rule>) {
        self.require_target(*line, &[&rule.target], "replicas", |kind| kind == Target::STORE);
        let destination = format!("{}/{}", rule.target, rule.bucket);
        let body = json!({
            "bucket": bucket.name.as_str(),
            "destination": destination,
            "prefix": rule.prefix,
            "deletes": rule.sends_deletes,
            "storage_class": rule.storage_class,
        });
        let prefix = rule.prefix.as_ref().map(|it| format!("/{it}")).unwrap_or_default();
        let description = format!("replicate bucket {}{prefix} to {destination}", bucket.name);
        self.push(*line, description, Action::AdminAsOwner(ADD_RULE.spec, body));
        if rule.sends_deletes {
            self.warn("deletions are repeated at the destination");
        }
    }
}

fn is_same(stored: &Rule, declared: &Rule) -> bool {
    let mut stored = stored.clone();
    (stored.id, stored.priority, stored.is_legacy) = (String::new(), None, false);
    stored.prefix.take_if(|prefix| prefix.is_empty());
    stored == *declared
}

/// The destination and the prefix.
fn scope(rule: &Rule) -> ((&str, &str), &str) {
    ((&rule.target, &rule.bucket), rule.prefix.as_deref().unwrap_or_default())
}

fn overlap(one: &Rule, other: &Rule) -> bool {
    let ((destination, prefix), (other_destination, other_prefix)) = (scope(one), scope(other));
    destination == other_destination
        && (prefix.starts_with(other_prefix) || other_prefix.starts_with(prefix))
}
