//! Translates conditions and policy variables.

use super::document::{Statement, TranslateError, matches, texts};
use serde_json::{Value, json};

/// Keys that MinIO also substitutes as variables.
const VARIABLES: &str = "aws:CurrentTime aws:EpochTime aws:Referer aws:SecureTransport \
    aws:SourceIp aws:UserAgent aws:username jwt:* ldap:* s3:authType s3:LocationConstraint \
    s3:signatureAge s3:signatureversion s3:x-amz-content-sha256";
/// Other keys that have the same value in both systems.
const KEYS: &str = "s3:delimiter s3:ExistingObjectTag/* s3:max-keys s3:object-lock-* \
    s3:ObjectCreationOperation s3:prefix s3:RequestObjectTag/* s3:RequestObjectTagKeys \
    s3:versionid s3:x-amz-copy-source s3:x-amz-metadata-directive \
    s3:x-amz-server-side-encryption* s3:x-amz-storage-class";
/// Keys that are empty in MinIO where they are absent here.
const ALWAYS_PRESENT: &str =
    "aws:Referer aws:UserAgent aws:username s3:authType s3:signatureversion s3:versionid";

/// The `Condition` element for these actions; null if there is none.
pub(super) fn translate(
    statement: &Statement,
    actions: &[&str],
    is_for_bucket: bool,
) -> Result<Value, TranslateError> {
    let mut output = Value::Null;
    if is_for_bucket {
        output["StringEquals"]["aws:PrincipalType"] = json!(["Anonymous"]);
    }
    for (operator, keys) in &statement.conditions {
        for (key, operands) in keys {
            let unsupported = || {
                TranslateError::new(format!(
                    "the condition {operator:?} on {key:?} has no equivalent in ashlar"
                ))
            };
            let key = renamed(key);
            // For writes, MinIO takes the existing tags from the request.
            let differs = key.starts_with("s3:ExistingObjectTag/")
                && actions
                    .iter()
                    .any(|action| matches!(*action, "s3:PutObject" | "s3:PutObjectTagging"));
            if differs || !(lists(VARIABLES, key) || lists(KEYS, key)) {
                return Err(unsupported());
            }
            let operand = |text: &String| {
                variables(if key == "s3:x-amz-copy-source" {
                    text.trim_start_matches('/')
                } else {
                    text
                })
            };
            let operands = texts(operands)?.iter().map(operand).collect();
            let (operator, operands) =
                comparison(operator, key, operands).ok_or_else(unsupported)?;
            if !std::mem::replace(&mut output[operator][key], operands.into()).is_null() {
                return Err(unsupported());
            }
        }
    }
    Ok(output)
}

/// Chooses the qualifier that gives MinIO's result: `ForAllValues` holds for an absent key, and
/// `ForAnyValue` does not.
fn comparison(operator: &str, key: &str, operands: Vec<String>) -> Option<(String, Vec<String>)> {
    let (qualifier, name) = operator.split_once(':').unwrap_or(("", operator));
    let (is_negated, is_always_present) = (name.contains("Not"), lists(ALWAYS_PRESENT, key));
    let for_all = match name {
        _ if !matches!(qualifier, "" | "ForAllValues" | "ForAnyValue") => return None,
        "BinaryEquals" => return None,
        "Null" if is_always_present => {
            let never = operands.first()?.parse::<bool>().ok()?;
            let operator =
                if never { "ForAnyValue:StringNotLike" } else { "ForAllValues:StringLike" };
            return Some((operator.to_owned(), vec!["*".to_owned()]));
        }
        "NumericNotEquals" | "DateNotEquals" => false,
        _ if !name.starts_with("String") => is_negated,
        _ if is_always_present => {
            let fits =
                |text: &String| text.is_empty() || (name.contains("Like") && matches(text, ""));
            operands.iter().any(fits) != is_negated
        }
        // MinIO negates the result for the whole set, not for each value.
        _ => (qualifier == "ForAllValues") != is_negated,
    };
    let qualifier = match (for_all, is_negated) {
        (true, false) => "ForAllValues:",
        (false, true) => "ForAnyValue:",
        _ => "",
    };
    Some((format!("{qualifier}{name}"), operands))
}

/// Renames variables, and escapes those that MinIO treats as plain text.
pub(super) fn variables(text: &str) -> String {
    let mut pieces = text.split("${");
    let mut output = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        output += &match piece.split_once('}').map(|(key, rest)| (renamed(key), rest)) {
            Some((key, rest)) if lists(VARIABLES, key) && !key.contains(',') => {
                format!("${{{key}}}{rest}")
            }
            _ => ["${$}{", piece].concat(),
        };
    }
    output
}

/// A MinIO user has no id other than its name.
fn renamed(key: &str) -> &str {
    if key == "aws:userid" { "aws:username" } else { key }
}

fn lists(patterns: &str, key: &str) -> bool {
    patterns.split(' ').any(|pattern| matches(pattern, key))
}
