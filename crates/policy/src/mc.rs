//! Lets `mc anonymous` edit a bucket policy that was migrated from MinIO.
//!
//! `mc` downloads the policy, edits the statements that it recognises, and uploads the result. A migrated
//! statement has a condition that confines it to unsigned requests, and names the actions that MinIO
//! implies. `mc` would leave both in place, so they are removed for the download and added after the upload.

use serde_json::{Value, json};

const PRINCIPAL_TYPE: &str = "aws:PrincipalType";
const TAGGING: &str = "s3:PutObjectTagging";
/// Actions that `mc` edits, and what each implies in MinIO.
const IMPLIED: [(&str, &str); 3] = [
    ("s3:DeleteObject", "s3:DeleteObjectVersion"),
    ("s3:GetObject", "s3:GetObjectVersion"),
    ("s3:ListBucket", "s3:ListBucketVersions"),
];

/// The policy as `mc` expects it; `None` if it has no migrated grant.
pub fn shown(stored: &str) -> Option<String> {
    let (mut document, statements) = parse(stored)?;
    statements.iter().find_map(original)?;
    let is_implied = |statement: &Value| {
        is_public_grant(statement)
            && statement["Action"] == json!([TAGGING])
            && statement["Condition"] == tagging_condition()
    };
    let kept = statements.into_iter().filter(|statement| !is_implied(statement));
    document["Statement"] = kept.map(|one| original(&one).unwrap_or(one)).collect();
    Some(document.to_string())
}

/// The policy to store when `mc` replaces `stored` with `submitted`; `None` to store it unchanged.
pub fn edited(stored: &str, submitted: &str) -> Option<String> {
    let (_, before) = parse(stored)?;
    before.iter().find_map(original)?;
    let (mut document, statements) = parse(submitted)?;
    // A grant that was added here also applies to signed requests, and keeps doing so.
    let is_local = |statement: &Value| {
        let is_same = |old: &Value| {
            ["Action", "Resource", "Condition"].iter().all(|&name| old[name] == statement[name])
        };
        before.iter().any(|old| is_public_grant(old) && is_same(old))
    };
    let convert = |one: Value| {
        if is_editable(&one) && !is_local(&one) { migrated(one) } else { vec![one] }
    };
    document["Statement"] = statements.into_iter().flat_map(convert).collect();
    Some(document.to_string())
}

/// The document and its statements, whose actions and resources become sorted lists.
fn parse(text: &str) -> Option<(Value, Vec<Value>)> {
    let document: Value = serde_json::from_str(text).ok()?;
    let mut statements = document.get("Statement")?.as_array()?.clone();
    for statement in &mut statements {
        for name in ["Action", "Resource"] {
            match statement.get_mut(name) {
                Some(Value::Array(items)) => items.sort_by_cached_key(Value::to_string),
                Some(item) => *item = Value::Array(vec![item.take()]),
                None => {}
            }
        }
    }
    Some((document, statements))
}

/// The inverse of [`migrated`]; `None` if that cannot have produced the statement.
fn original(statement: &Value) -> Option<Value> {
    let mut plain = statement.clone();
    let operators = plain.get_mut("Condition")?.as_object_mut()?;
    let keys = operators.get_mut("StringEquals")?.as_object_mut()?;
    if keys.remove(PRINCIPAL_TYPE)? != json!(["Anonymous"]) {
        return None;
    }
    if keys.is_empty() {
        operators.remove("StringEquals");
    }
    if operators.is_empty() {
        plain.as_object_mut()?.remove("Condition");
    }
    let actions = plain.get_mut("Action")?.as_array_mut()?;
    for (action, implied) in IMPLIED {
        if has_action(statement, action) {
            let index = actions.iter().position(|name| name == implied)?;
            actions.remove(index);
        }
    }
    plain["Principal"] = json!({"AWS": ["*"]});
    (is_public_grant(statement) && is_editable(&plain)).then_some(plain)
}

/// Gives an editable statement the meaning that it has in MinIO.
fn migrated(mut statement: Value) -> Vec<Value> {
    for (action, implied) in IMPLIED {
        if has_action(&statement, action)
            && !has_action(&statement, implied)
            && let Some(actions) = statement["Action"].as_array_mut()
        {
            actions.push(implied.into());
        }
    }
    let implies_tagging = has_action(&statement, "s3:PutObject")
        && !has_action(&statement, TAGGING)
        && statement["Condition"].is_null();
    let tagging = implies_tagging.then(|| {
        json!({
            "Effect": "Allow",
            "Principal": "*",
            "Action": [TAGGING],
            "Resource": statement["Resource"],
            "Condition": tagging_condition(),
        })
    });
    statement["Condition"]["StringEquals"][PRINCIPAL_TYPE] = json!(["Anonymous"]);
    [statement].into_iter().chain(tagging).collect()
}

/// `mc` understands no condition other than a prefix.
fn is_editable(statement: &Value) -> bool {
    let is_prefix =
        |keys: &Value| keys.as_object().is_some_and(|it| it.keys().all(|key| key == "s3:prefix"));
    let is_understood =
        |condition: &Value| condition.as_object().is_some_and(|it| it.values().all(is_prefix));
    is_public_grant(statement) && statement.get("Condition").is_none_or(is_understood)
}

fn is_public_grant(statement: &Value) -> bool {
    let everyone = [json!("*"), json!({"AWS": "*"}), json!({"AWS": ["*"]})];
    statement["Effect"] == "Allow"
        && everyone.contains(&statement["Principal"])
        && statement["Action"].is_array()
        && statement["Resource"].is_array()
}

fn has_action(statement: &Value, action: &str) -> bool {
    statement["Action"].as_array().is_some_and(|names| names.iter().any(|name| name == action))
}

/// In MinIO, an upload can set tags without a further permission.
fn tagging_condition() -> Value {
    json!({
        "Bool": {"s3:ObjectCreationOperation": ["true"]},
        "StringEquals": {PRINCIPAL_TYPE: ["Anonymous"]},
    })
}
