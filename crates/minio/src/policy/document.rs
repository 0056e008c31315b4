//! Parses a policy in MinIO's syntax.

use ashlar_policy::Kind;
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// Why a policy cannot be translated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TranslateError(String);

impl TranslateError {
    pub(super) fn new(reason: impl Display) -> Self {
        Self(reason.to_string())
    }
}

/// Operands by operator and key.
type Conditions = BTreeMap<String, BTreeMap<String, Value>>;

pub(super) struct Statement {
    pub(super) sid: String,
    pub(super) allows: bool,
    /// False for a bucket policy that names particular users, which MinIO never applies.
    pub(super) has_callers: bool,
    pub(super) actions: List,
    pub(super) resources: List,
    pub(super) conditions: Conditions,
}

/// The values of an element such as `Action`, or of its negation.
#[derive(PartialEq, Eq)]
pub(super) struct List {
    pub(super) is_negated: bool,
    pub(super) values: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct RawPolicy {
    version: Option<String>,
    #[serde(rename = "ID", alias = "Id")]
    _id: Option<String>,
    statement: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
struct RawStatement {
    sid: String,
    effect: String,
    principal: Value,
    action: Value,
    not_action: Value,
    resource: Value,
    not_resource: Value,
    condition: Option<Conditions>,
}

pub(super) fn statements(text: &str) -> Result<Vec<Value>, TranslateError> {
    let bytes_max = Kind::Identity.max_bytes();
    if text.len() > bytes_max {
        return Err(TranslateError(format!("the policy exceeds {bytes_max} bytes")));
    }
    let text = ashlar_policy::normalize(text).map_err(TranslateError::new)?;
    let policy: RawPolicy = serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| TranslateError(format!("invalid policy: {error}")))?;
    if !matches!(policy.version.as_deref(), None | Some("" | "2012-10-17")) {
        return Err(TranslateError::new(r#"Version must be "2012-10-17""#));
    }
    Ok(items(&policy.statement).to_vec())
}

impl Statement {
    pub(super) fn parse(json: Value, is_for_bucket: bool) -> Result<Self, TranslateError> {
        let raw: RawStatement = serde_json::from_value(json).map_err(TranslateError::new)?;
        if !matches!(raw.effect.as_str(), "Allow" | "Deny") {
            return Err(TranslateError::new(r#"Effect must be "Allow" or "Deny""#));
        }
        let actions = List::parse("Action", &raw.action, &raw.not_action)?;
        let resources = List::parse("Resource", &raw.resource, &raw.not_resource)?;
        if actions.values.is_empty() {
            return Err(TranslateError::new("Action is missing"));
        }
        let is_s3 = |action: &String| action.starts_with("s3:") || !action.contains(':');
        if resources.values.is_empty() && (actions.is_negated || actions.values.iter().any(is_s3)) {
            return Err(TranslateError::new("Resource is missing"));
        }
        let prefixes = ["arn:aws:s3:::", "arn:minio:kms:::", "arn:aws:kms:*:*:key/"];
        let is_known = |arn: &str| arn == "*" || prefixes.iter().any(|it| arn.starts_with(it));
        if let Some(arn) = resources.values.iter().find(|arn| !is_known(arn)) {
            return Err(TranslateError(format!("unsupported resource {arn:?}")));
        }
        let principals = texts(raw.principal.get("AWS").unwrap_or(&raw.principal))?;
        Ok(Self {
            sid: raw.sid,
            allows: raw.effect == "Allow",
            has_callers: !is_for_bucket || principals.iter().any(|name| matches(name, "")),
            actions,
            resources,
            conditions: raw.condition.unwrap_or_default(),
        })
    }
}

impl List {
    fn parse(name: &str, plain: &Value, negated: &Value) -> Result<Self, TranslateError> {
        match (texts(plain)?, texts(negated)?) {
            (values, other) if other.is_empty() => Ok(Self { is_negated: false, values }),
            (other, values) if other.is_empty() => Ok(Self { is_negated: true, values }),
            _ => Err(TranslateError(format!("use either {name} or Not{name}"))),
        }
    }
}

pub(super) fn texts(json: &Value) -> Result<BTreeSet<String>, TranslateError> {
    let text = |item: &Value| match item {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) | Value::Number(_) => Ok(item.to_string()),
        _ => Err(TranslateError::new("expected a string or a list of strings")),
    };
    items(json).iter().map(text).collect()
}

fn items(json: &Value) -> &[Value] {
    match json {
        Value::Null => &[],
        Value::Array(items) => items,
        item => std::slice::from_ref(item),
    }
}

/// Matches the name of an action or bucket. It backtracks only to the latest `*`, so the time is
/// linear in the length of the pattern.
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    let (mut pattern, mut name) = (pattern.as_bytes(), name.as_bytes());
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        match (pattern, name, retry) {
            ([], [], _) => return true,
            ([b'*', rest @ ..], ..) => (pattern, retry) = (rest, Some((rest, name))),
            ([wanted, rest @ ..], [found, tail @ ..], _) if wanted == found || *wanted == b'?' => {
                (pattern, name) = (rest, tail);
            }
            (_, _, Some((rest, [_, tail @ ..]))) => {
                (pattern, name, retry) = (rest, tail, Some((rest, tail)));
            }
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::policy::translate;

    #[test]
    fn element_names_ignore_case() {
        let standard = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}"#;
        let lower = standard.to_lowercase().replace("allow", "Allow");
        assert_eq!(translate(&lower).unwrap(), translate(standard).unwrap());
    }
}
