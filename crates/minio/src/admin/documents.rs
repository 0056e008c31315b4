//! Stores policies in translation, and returns them as they were submitted.
//!
//! MinIO's clients reject actions that MinIO lacks, and compare documents to detect changes. The
//! original is therefore kept in the `Id` element of its translation, if there is room.

use super::error::{Error, Result};
use crate::policy::translate;
use ashlar_policy::Kind;
use http::StatusCode;
use serde_json::Value;

/// The text to store for a MinIO policy.
pub(super) fn to_stored(text: &str) -> Result<String> {
    let malformed = |error| Error::new(StatusCode::BAD_REQUEST, "XMinioMalformedIAMPolicy", error);
    let translated = translate(text).map_err(malformed)?.document;
    let mut document = as_json(&translated);
    document["Id"] = Value::String(as_json(text).to_string());
    let both = document.to_string();
    Ok(if both.len() <= Kind::Identity.max_bytes() { both } else { translated })
}

/// The original of a stored document, unless the statements have been changed since.
pub(super) fn as_submitted(stored: &str) -> Value {
    let document = as_json(stored);
    let original = document["Id"].as_str().filter(|text| {
        translate(text).is_ok_and(|it| as_json(&it.document)["Statement"] == document["Statement"])
    });
    original.map(as_json).unwrap_or(document)
}

pub(super) fn as_json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}
