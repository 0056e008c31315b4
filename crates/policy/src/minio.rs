//! Rewrites a MinIO policy so that it keeps its meaning under AWS's rules.

use crate::check::actions::{self, Target};
use crate::document::Policy;
use crate::error::ParseError;
use crate::scope::Scope;
use crate::spelling::normalize;
use crate::statement::{Kind, Statement};
use serde_json::Value;

/// In MinIO, the first action also decides the requests that need the second in AWS.
const VERSIONED: [(&str, &str); 6] = [
    ("s3:DeleteObject", "s3:DeleteObjectVersion"),
    ("s3:GetObject", "s3:GetObjectVersion"),
    ("s3:GetObjectTagging", "s3:GetObjectVersionTagging"),
    ("s3:PutObjectTagging", "s3:PutObjectVersionTagging"),
    ("s3:DeleteObjectTagging", "s3:DeleteObjectVersionTagging"),
    ("s3:ListBucket", "s3:ListBucketVersions"),
];

/// Adds the actions on versions and the bucket ARNs that MinIO implies, to `Allow` and `Deny` alike.
pub fn translate_minio(text: &str, kind: Kind) -> Result<String, ParseError> {
    let text: &str = &normalize(text)?;
    let policy = Policy::parse(text, kind)?;
    let mut document: Value = serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| ParseError::new(error.to_string()))?;
    let scope = &Scope::new(&());
    for (json, statement) in list(&mut document["Statement"]).iter_mut().zip(&policy.statements) {
        let name = if statement.actions.is_negated { "NotAction" } else { "Action" };
        list(&mut json[name]).extend(omitted_versions(statement, scope).map(|pair| pair.1.into()));
        let has_bucket_action = actions::under("s3:").any(|action| {
            action.target == Target::Bucket && statement.actions.matches(&action.id, scope)
        });
        let name = if statement.resources.is_negated { "NotResource" } else { "Resource" };
        if has_bucket_action && let Some(resources) = json.get_mut(name) {
            add_buckets(list(resources));
        }
    }
    if scope.is_spent() {
        return Err(ParseError::new("the policy is too complex to translate; use fewer wildcards"));
    }
    let indented = format!("{document:#}");
    Ok(if indented.len() < kind.max_bytes() { indented } else { document.to_string() })
}

/// The pairs of [`VERSIONED`] of which the statement lists only the first action.
pub(crate) fn omitted_versions(
    statement: &Statement,
    scope: &Scope<'_>,
) -> impl Iterator<Item = (&'static str, &'static str)> {
    let lists = |action: &str| {
        statement.actions.matches(&action.to_ascii_lowercase(), scope)
            != statement.actions.is_negated
    };
    VERSIONED.into_iter().filter(move |(plain, versioned)| lists(plain) && !lists(versioned))
}

/// In MinIO, `BUCKET/*` also matches the bucket.
fn add_buckets(resources: &mut Vec<Value>) {
    for resource in resources.clone() {
        if let Some((bucket, "*")) = resource.as_str().and_then(|arn| arn.split_once('/'))
            && bucket.starts_with("arn:aws:s3:::")
            && !resources.iter().any(|other| other == bucket)
        {
            resources.push(bucket.into());
        }
    }
}

fn list(value: &mut Value) -> &mut Vec<Value> {
    if !value.is_array() {
        *value = Value::Array(vec![value.take()]);
    }
    value.as_array_mut().expect("the value is an array")
}
