//! Translates MinIO's policies, so that they allow nothing here that they do not allow there.
//!
//! The syntax is the same, but MinIO checks other actions for some requests, matches buckets
//! differently, and applies bucket policies only to unsigned requests.

mod actions;
mod conditions;
mod document;
mod resources;
#[cfg(test)]
mod tests;

pub use document::TranslateError;

use ashlar_policy::{Kind, Policy};
use document::{List, Statement};
use serde_json::{Value, json};

/// A policy in ashlar's terms.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Translation {
    /// The JSON text.
    pub document: String,
    /// Describes the statements that have no effect here.
    pub notes: Vec<String>,
}

/// Translates the policy of a user, group or service account.
pub fn translate(text: &str) -> Result<Translation, TranslateError> {
    let translation = translate_document(text, None)?;
    Policy::parse(&translation.document, Kind::Identity).map_err(TranslateError::new)?;
    Ok(translation)
}

/// Translates a bucket policy. The result applies only to unsigned requests.
pub fn translate_bucket(text: &str, bucket: &str) -> Result<Translation, TranslateError> {
    let translation = translate_document(text, Some(bucket))?;
    Policy::parse_for_bucket(&translation.document, bucket).map_err(TranslateError::new)?;
    Ok(translation)
}

fn translate_document(text: &str, bucket: Option<&str>) -> Result<Translation, TranslateError> {
    let (mut output, mut notes) = (Vec::new(), Vec::new());
    let (mut bytes, bytes_max) = (0, Kind::Identity.max_bytes());
    for (number, json) in (1..).zip(document::statements(text)?) {
        let parts = Statement::parse(json, bucket.is_some())
            .and_then(|statement| translate_statement(&statement, bucket))
            .map_err(|error| TranslateError::new(format!("statement {number}: {error}")))?;
        if parts.is_empty() {
            notes.push(format!("statement {number} applies to no request that ashlar serves"));
        }
        for part in parts {
            if !output.contains(&part) {
                bytes += part.to_string().len();
                output.push(part);
            }
        }
        // A statement can grow many times over, and the caller may not be authorised yet.
        if bytes > bytes_max {
            return Err(TranslateError::new(format!(
                "statement {number}: the translation exceeds {bytes_max} bytes"
            )));
        }
    }
    if output.is_empty() {
        output.push(no_grant(bucket));
    }
    let document = json!({"Version": "2012-10-17", "Statement": output}).to_string();
    Ok(Translation { document, notes })
}

fn translate_statement(
    statement: &Statement,
    bucket: Option<&str>,
) -> Result<Vec<Value>, TranslateError> {
    if !statement.has_callers {
        return Ok(Vec::new());
    }
    let mut groups: Vec<(List, Vec<&str>)> = Vec::new();
    for (target, mut actions) in actions::translate(statement)? {
        if bucket.is_some() {
            actions.retain(|name| !matches!(*name, "s3:ListAllMyBuckets" | "s3:CreateBucket"));
        }
        if actions.is_empty() {
            continue;
        }
        let Some(resources) = resources::translate(statement, target, bucket) else { continue };
        match groups.iter_mut().find(|group| group.0 == resources) {
            Some(group) => group.1.extend(actions),
            None => groups.push((resources, actions)),
        }
    }
    let mut parts = Vec::new();
    for (resources, mut actions) in groups {
        let mut condition = conditions::translate(statement, &actions, bucket.is_some())?;
        let implied = actions::implied_by_writes(&actions, bucket.is_none());
        actions::abbreviate(&mut actions);
        parts.push(render(statement, &actions, &resources, &condition));
        if statement.allows && !implied.is_empty() {
            condition["Bool"]["s3:ObjectCreationOperation"] = json!(["true"]);
            parts.push(render(statement, &implied, &resources, &condition));
        }
    }
    if bucket.is_some() {
        parts.iter_mut().for_each(|part| part["Principal"] = "*".into());
    }
    Ok(parts)
}

fn render(statement: &Statement, actions: &[&str], resources: &List, condition: &Value) -> Value {
    let effect = if statement.allows { "Allow" } else { "Deny" };
    let element = if resources.is_negated { "NotResource" } else { "Resource" };
    let mut json = json!({"Effect": effect, "Action": actions, element: resources.values});
    if !statement.sid.is_empty() {
        json["Sid"] = statement.sid.as_str().into();
    }
    if !condition.is_null() {
        json["Condition"] = condition.clone();
    }
    json
}

/// A policy needs at least one statement. This one changes no decision.
fn no_grant(bucket: Option<&str>) -> Value {
    match bucket {
        None => json!({"Effect": "Allow", "Action": ["sts:GetCallerIdentity"], "Resource": ["*"]}),
        Some(bucket) => json!({
            "Effect": "Deny",
            "Principal": "*",
            "Action": ["s3:DeleteBucket"],
            "Resource": [format!("arn:aws:s3:::{bucket}")],
            "Condition": {"StringEquals": {"aws:PrincipalType": ["Anonymous"]}},
        }),
    }
}
