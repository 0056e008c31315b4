//! Translates resource patterns.
//!
//! In an identity policy, MinIO matches a request on a bucket as `BUCKET/`. So `logs/*` covers the
//! bucket `logs`, whereas `*-logs` covers no bucket.

use super::actions::Target;
use super::conditions::variables;
use super::document::{List, Statement, matches};
use std::collections::BTreeSet;

const S3: &str = "arn:aws:s3:::";
const KMS: &str = "arn:aws:kms:*:*:key/";

/// The resources for the statement's actions on `target`; `None` if they apply to nothing.
pub(super) fn translate(
    statement: &Statement,
    target: Target,
    bucket: Option<&str>,
) -> Option<List> {
    let List { is_negated, values } = &statement.resources;
    let patterns =
        values.iter().filter_map(|arn| if arn == "*" { Some("*") } else { arn.strip_prefix(S3) });
    let patterns: Vec<_> = patterns.collect();
    let names = match (target, bucket) {
        (Target::Account | Target::Key, None) => {
            return administrative(statement, target, &patterns);
        }
        (Target::Account | Target::Key, Some(_)) => return None,
        (_, Some(bucket)) => in_bucket_policy(&patterns, target, bucket),
        (_, None) => in_identity_policy(&patterns, target, statement.allows != *is_negated),
    };
    if names.is_empty() {
        return is_negated.then(everything);
    }
    let values = names.iter().map(|name| format!("{S3}{}", variables(name))).collect();
    Some(List { is_negated: *is_negated, values })
}

fn in_identity_policy(patterns: &[&str], target: Target, match_permits: bool) -> BTreeSet<String> {
    let buckets: BTreeSet<_> = patterns.iter().flat_map(|pattern| buckets(pattern)).collect();
    let contents =
        |name: &&str| if name.ends_with('*') { (*name).to_owned() } else { format!("{name}/*") };
    // Whole buckets get one list for all targets, so that the statement need not be split.
    let is_whole = |pattern: &&str| {
        let name = pattern.strip_suffix("/*").unwrap_or(pattern);
        !name.trim_end_matches('*').contains(['*', '?', '/'])
            && (pattern.ends_with('*') || patterns.contains(&contents(pattern).as_str()))
    };
    let names = buckets.iter().map(|name| (*name).to_owned());
    match target {
        _ if patterns.iter().all(is_whole) => names.chain(buckets.iter().map(contents)).collect(),
        Target::Bucket => names.collect(),
        // An inner wildcard could match a part of a key in another bucket.
        Target::ObjectAcl => buckets
            .iter()
            .filter(|name| !match_permits || !name.trim_end_matches('*').contains(['*', '?']))
            .map(contents)
            .collect(),
        _ => objects(patterns),
    }
}

fn in_bucket_policy(patterns: &[&str], target: Target, bucket: &str) -> BTreeSet<String> {
    match target {
        Target::Object => objects(patterns),
        _ if !patterns.iter().any(|pattern| matches(pattern, bucket)) => BTreeSet::new(),
        Target::Bucket => [bucket.to_owned()].into(),
        _ => [format!("{bucket}/*")].into(),
    }
}

fn objects(patterns: &[&str]) -> BTreeSet<String> {
    let can_match = |pattern: &&str| pattern.contains(['/', '*', '?']);
    patterns.iter().copied().filter(can_match).map(str::to_owned).collect()
}

/// Patterns for the names of the buckets that `pattern` covers.
fn buckets(pattern: &str) -> impl Iterator<Item = &str> {
    let itself = (pattern.ends_with('*') || !pattern.contains(['*', '?'])).then_some(pattern);
    let before_slash = pattern.trim_end_matches('*').strip_suffix(['/', '?']);
    itself.into_iter().chain(before_slash).filter(|name| !name.is_empty() && !name.contains('/'))
}

/// MinIO ignores S3 resources in a statement that names administrative actions. One that covers
/// them only by a general wildcard must match the empty bucket name.
fn administrative(statement: &Statement, target: Target, patterns: &[&str]) -> Option<List> {
    let Statement { actions, resources, .. } = statement;
    let keys = resources
        .values
        .iter()
        .filter_map(|arn| arn.strip_prefix("arn:minio:kms:::").or_else(|| arn.strip_prefix(KMS)));
    let values: BTreeSet<_> = keys.map(|name| format!("{KMS}{}", variables(name))).collect();
    if target == Target::Key && !values.is_empty() {
        return Some(List { is_negated: resources.is_negated, values });
    }
    let has_service = |action: &String| {
        ["admin:", "iam:", "kms:", "sts:"].iter().any(|it| action.starts_with(it))
    };
    let is_named = !actions.is_negated && actions.values.iter().any(has_service);
    let is_matched = patterns.iter().any(|pattern| matches(pattern, "/")) != resources.is_negated;
    (is_named || is_matched).then(everything)
}

fn everything() -> List {
    List { is_negated: false, values: ["*".to_owned()].into() }
}
