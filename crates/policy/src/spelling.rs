//! Rewrites the spellings that MinIO and RustFS accept in the syntax of AWS.

use crate::document;
use crate::error::{ParseError, Parsed};
use crate::json::Json;
use crate::principal;
use crate::statement::{self, Kind};
use serde_json::{Map, Value};
use std::borrow::Cow;

/// Corrects the case of element names, and removes an empty element that stands beside its opposite.
///
/// Store the result, because earlier releases and other tools read only this form. A document that needs no correction
/// or cannot be read is returned unchanged. Two spellings of one element are an error.
pub fn normalize(text: &str) -> Result<Cow<'_, str>, ParseError> {
    let Some(original) = read(text) else { return Ok(Cow::Borrowed(text)) };
    let mut policy = original.clone();
    correct_case(&mut policy, &document::ELEMENTS)?;
    match policy.get_mut("Statement") {
        Some(Value::Array(items)) => items.iter_mut().try_for_each(normalize_statement)?,
        Some(item) => normalize_statement(item)?,
        None => {}
    }
    if policy == original {
        return Ok(Cow::Borrowed(text));
    }
    Ok(Cow::Owned(Value::Object(policy).to_string()))
}

fn read(text: &str) -> Option<Map<String, Value>> {
    let text = text.trim_start_matches('\u{feff}');
    // Unlike `Json`, `Value` accepts a repeated key and drops its first value.
    if text.len() > Kind::Identity.max_bytes() || serde_json::from_str::<Json>(text).is_err() {
        return None;
    }
    serde_json::from_str(text).ok()
}

fn normalize_statement(json: &mut Value) -> Parsed<()> {
    let Value::Object(fields) = json else { return Ok(()) };
    correct_case(fields, &statement::ELEMENTS)?;
    for name in ["Principal", "NotPrincipal"] {
        if let Some(Value::Object(kinds)) = fields.get_mut(name) {
            correct_case(kinds, &principal::KINDS)?;
        }
    }
    for pair in
        [["Principal", "NotPrincipal"], ["Action", "NotAction"], ["Resource", "NotResource"]]
    {
        // On its own, an empty element remains an error: `"NotAction": []` would match every action.
        let unused = match pair.map(|name| fields.get(name).map(is_empty)) {
            [Some(true), Some(false)] => pair[0],
            [Some(false), Some(true)] => pair[1],
            _ => continue,
        };
        fields.remove(unused);
    }
    fields.retain(|name, value| !(value.is_null() && matches!(name.as_str(), "Sid" | "Condition")));
    Ok(())
}

fn correct_case(fields: &mut Map<String, Value>, known: &[&str]) -> Parsed<()> {
    for (key, value) in std::mem::take(fields) {
        let name = match known.iter().find(|name| name.eq_ignore_ascii_case(&key)) {
            Some(&name) if !known.contains(&key.as_str()) => name,
            _ => key.as_str(),
        };
        if fields.insert(name.to_owned(), value).is_some() {
            return Err(ParseError::new(format!("{name} is repeated; element names ignore case")));
        }
    }
    Ok(())
}

fn is_empty(json: &Value) -> bool {
    json.is_null()
        || json.as_array().is_some_and(Vec::is_empty)
        || json.as_object().is_some_and(Map::is_empty)
}
