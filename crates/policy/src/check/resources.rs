//! The kinds of resource that a statement can match.

use super::actions::Target;
use crate::pattern::Pattern;
use crate::scope::Scope;
use crate::statement::Element;

const S3: &str = "arn:aws:s3:::";

/// `bucket` is the bucket whose policy contains the resources.
pub(super) fn targets(
    resources: &Element<Pattern>,
    bucket: Option<&str>,
    scope: &Scope<'_>,
) -> Vec<Target> {
    use Target::{Account, Bucket, Cluster, Identity, Key, Object, Queue};
    let patterns = || resources.values.iter();
    let Some(bucket) = bucket else {
        let is_reached = |target: &Target| {
            if resources.is_negated {
                !patterns().any(|pattern| pattern.matches_all_under("", scope))
            } else {
                patterns().any(|pattern| may_match(pattern, *target, scope))
            }
        };
        return [Object, Bucket, Account, Cluster, Key, Identity, Queue]
            .into_iter()
            .filter(is_reached)
            .collect();
    };
    let (arn, objects) = (format!("{S3}{bucket}"), format!("{S3}{bucket}/"));
    let has_objects = if resources.is_negated {
        !patterns().any(|pattern| pattern.matches_all_under(&objects, scope))
    } else {
        patterns().any(|pattern| pattern.may_match_under(&objects))
    };
    let has_bucket = resources.matches(&arn, scope)
        || patterns()
            .any(|pattern| pattern.keys().next().is_some() && may_match(pattern, Bucket, scope));
    has_objects.then_some(Object).into_iter().chain(has_bucket.then_some(Bucket)).collect()
}

fn may_match(pattern: &Pattern, target: Target, scope: &Scope<'_>) -> bool {
    let under = |prefix| pattern.may_match_under(prefix);
    match target {
        Target::Object | Target::Bucket => {
            let text = pattern.to_string();
            let (bucket, key) = text.split_once('/').unwrap_or((&text, ""));
            let has_shape = if target == Target::Bucket {
                bucket == text
            } else {
                !key.is_empty() || bucket.contains('*')
            };
            let name = bucket.split('*').next().unwrap_or_default();
            under(S3) && has_shape && !name.contains(char::is_uppercase)
        }
        Target::Account => pattern.matches("arn:aws:s3:::*", scope),
        Target::Cluster => pattern.matches("*", scope),
        Target::Key => under("arn:aws:kms:") || under("arn:minio:kms:"),
        Target::Identity => under("arn:aws:iam::") || under("arn:aws:sts::"),
        Target::Queue => under("arn:aws:sqs:"),
        Target::Other => true,
    }
}

/// The resource that an action needs.
pub(super) fn example(target: Target, bucket: Option<&str>) -> String {
    let name = bucket.unwrap_or("BUCKET");
    match target {
        Target::Object => format!("{S3}{name}/*"),
        Target::Bucket => format!("{S3}{name}"),
        Target::Key => "arn:aws:kms:REGION:ACCOUNT:key/NAME".to_owned(),
        Target::Identity => "an ARN that begins with arn:aws:iam::".to_owned(),
        Target::Queue => "arn:aws:sqs:REGION:ACCOUNT:NAME".to_owned(),
        Target::Account | Target::Cluster | Target::Other => {
            "\"*\" in an identity policy".to_owned()
        }
    }
}
