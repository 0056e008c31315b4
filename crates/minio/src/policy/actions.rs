//! Maps MinIO's actions to ashlar's.
//!
//! Each paragraph of `actions.txt` begins with a target. Each line has an action of ashlar, followed
//! by the actions that MinIO checks for the same requests, if they differ. Settings that MinIO lacks
//! and that can publish data require the permission to change the bucket policy.

use super::document::{Statement, TranslateError, matches};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// S3 actions of MinIO that no operation here requires.
const UNUSED: &str = "s3:DeleteBucketCors s3:ForceDeleteBucket s3:GetObjectVersionForReplication \
    s3:HeadBucket s3:ListenNotification s3:PutObjectFanOut \
    s3:ReplicateTags s3:ResetBucketReplicationState \
    s3:RestoreObject";

/// What an action applies to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Object,
    Bucket,
    /// An object here, but its bucket in MinIO.
    ObjectAcl,
    Account,
    Key,
}

struct Action {
    name: &'static str,
    target: Target,
    checked: Vec<&'static str>,
}

static ACTIONS: LazyLock<Vec<Action>> = LazyLock::new(|| {
    let (mut actions, mut target) = (Vec::new(), Target::Object);
    for line in include_str!("actions.txt").lines() {
        match line {
            "" => {}
            "object" => target = Target::Object,
            "bucket" => target = Target::Bucket,
            "acl" => target = Target::ObjectAcl,
            "account" => target = Target::Account,
            "key" => target = Target::Key,
            _ => {
                let (name, checked) = line.split_once(' ').unwrap_or((line, line));
                actions.push(Action { name, target, checked: checked.split(' ').collect() });
            }
        }
    }
    actions
});

/// The actions of ashlar that the statement covers.
pub(super) fn translate(
    statement: &Statement,
) -> Result<BTreeMap<Target, Vec<&'static str>>, TranslateError> {
    let patterns = &statement.actions.values;
    if let Some(pattern) = patterns.iter().find(|pattern| !is_known(pattern)) {
        return Err(TranslateError::new(format!("unsupported action {pattern:?}")));
    }
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for action in ACTIONS.iter().filter(|action| action.is_covered_by(statement)) {
        found.entry(action.target).or_default().push(action.name);
    }
    if !statement.allows && !statement.actions.is_negated {
        // These also limit the built-in policies, which are not translations.
        for (name, denied) in [
            ("admin:*", "admin:*"),
            ("admin:*", "iam:*"),
            ("admin:ImportIAM", "admin:Migrate"),
            ("admin:ServerTrace", "admin:ViewRequests"),
            ("sts:AssumeRole", "sts:AssumeRole"),
        ] {
            if covers(statement, name) || patterns.contains(denied) {
                found.entry(Target::Account).or_default().push(denied);
            }
        }
    }
    Ok(found)
}

impl Action {
    fn is_covered_by(&self, statement: &Statement) -> bool {
        let Statement { allows, actions, .. } = statement;
        if *allows && actions.is_negated && self.target >= Target::Account {
            return false;
        }
        // MinIO checks this action only for a Deny.
        let is_denied =
            !allows && self.name == "s3:DeleteObjectVersion" && covers(statement, self.name);
        // The names of ashlar occur if a translation is edited and submitted again.
        let is_named = self.target != Target::Object
            && !actions.is_negated
            && actions.values.contains(self.name);
        // Exempting s3:ListBucket from a Deny also exempts the listing of versions.
        let checked = if !allows && actions.is_negated && self.target == Target::Bucket {
            &self.checked[..1]
        } else {
            &self.checked
        };
        is_denied || is_named || checked.iter().any(|name| covers(statement, name))
    }
}

fn covers(statement: &Statement, name: &str) -> bool {
    let lists = |pattern: &String| {
        matches(pattern, name) || (pattern == "s3:GetObjectVersion" && name == "s3:GetObject")
    };
    statement.actions.values.iter().any(lists) != statement.actions.is_negated
}

/// Administrative actions without a counterpart are valid, and grant nothing.
fn is_known(pattern: &str) -> bool {
    let names =
        ACTIONS.iter().flat_map(|action| action.checked.iter().copied().chain([action.name]));
    ["admin:", "kms:", "sts:"].iter().any(|service| pattern.starts_with(service))
        || names.chain(UNUSED.split(' ')).any(|name| matches(pattern, name))
}

/// In MinIO, an upload can set tags and a copy can keep them without further permissions.
pub(super) fn implied_by_writes(actions: &[&str], can_copy: bool) -> Vec<&'static str> {
    let pairs = [("s3:PutObject", "s3:PutObjectTagging")].into_iter();
    pairs
        .chain(can_copy.then_some(("s3:GetObject", "s3:GetObjectTagging")))
        .filter(|(plain, tagging)| actions.contains(plain) && !actions.contains(tagging))
        .map(|pair| pair.1)
        .collect()
}

/// Replaces the complete list of S3 actions with a wildcard.
pub(super) fn abbreviate(actions: &mut Vec<&str>) {
    let mut all = ACTIONS.iter().filter(|action| action.target < Target::Account);
    if all.all(|action| actions.contains(&action.name)) {
        actions.retain(|name| !name.starts_with("s3:"));
        actions.push("s3:*");
    }
}
