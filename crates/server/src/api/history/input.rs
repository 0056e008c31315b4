//! Checks the states, keys and cursors in requests on a history.

use crate::api::services::Services;
use ashlar_api::ApiError;
use ashlar_api::history::{LISTED_BYTES_MAX, LISTED_KEYS_MAX};
use ashlar_s3::history::resolve;
use ashlar_s3::time_text::{self, TimeError};
use ashlar_types::history::{HiddenId, History, Past, Selection};
use ashlar_types::{Generation, KEY_BYTES_MAX, ObjectKey};

/// A page ends after this many queries, even if it is empty.
pub(super) const QUERIES_PER_PAGE: usize = 20;
pub(super) const BAD_CURSOR: &str = "`cursor` must be that of an earlier response";

pub(super) fn past(services: &Services, history: &History, when: &str) -> Result<Past, ApiError> {
    let when = match time_text::parse(when, None) {
        Ok(time) => time.to_string(),
        Err(TimeError::Unrecognized) => when.to_owned(),
        Err(error) => return Err(ApiError::invalid(format!("{when:?} {error}"))),
    };
    resolve(history, &when, services.client.write_time_ms()).map_err(ApiError::invalid)
}

pub(super) fn selection(
    prefix: Option<String>,
    key: Option<String>,
) -> Result<Selection, ApiError> {
    match (prefix, key) {
        (Some(_), Some(_)) => Err(ApiError::invalid("select either a prefix or a key")),
        (None, Some(key)) => {
            ObjectKey::parse(&key).map(|_| Selection::Key(key)).map_err(ApiError::invalid)
        }
        (prefix, None) => check_prefix(prefix.unwrap_or_default()).map(Selection::Prefix),
    }
}

pub(super) fn check_prefix(prefix: String) -> Result<String, ApiError> {
    match prefix.len() {
        0..=KEY_BYTES_MAX => Ok(prefix),
        _ => Err(ApiError::invalid(format!("a prefix has at most {KEY_BYTES_MAX} bytes"))),
    }
}

pub(super) fn key_list(mut keys: Vec<String>) -> Result<Selection, ApiError> {
    keys.sort_unstable();
    keys.dedup();
    let bytes: usize = keys.iter().map(String::len).sum();
    if !(1..=LISTED_KEYS_MAX).contains(&keys.len()) || bytes > LISTED_BYTES_MAX {
        return Err(ApiError::invalid(format!(
            "`keys` must have from 1 to {LISTED_KEYS_MAX} keys, of up to {LISTED_BYTES_MAX} bytes in all"
        )));
    }
    for key in &keys {
        ObjectKey::parse(key).map_err(ApiError::invalid)?;
    }
    Ok(Selection::Keys(keys))
}

/// A position among the versions of the selected keys.
#[derive(Debug, PartialEq)]
pub(super) struct Cursor {
    pub(super) from: HiddenId,
    /// In a log, the changes of the key of `from` that were already found.
    pub(super) found: u64,
}

impl Cursor {
    pub(super) fn at(from: HiddenId) -> Self {
        Self { from, found: 0 }
    }

    /// Without a text, the start of the selection.
    pub(super) fn parse(text: Option<&str>, selection: &Selection) -> Result<Self, ApiError> {
        let Some(text) = text else {
            return Ok(Self::at(HiddenId::start_of(selection.start().to_vec())));
        };
        let cursor = Self::decode(text).filter(|it| selection.contains(&it.from.key));
        cursor.ok_or_else(|| ApiError::invalid(BAD_CURSOR))
    }

    pub(super) fn encode(&self) -> String {
        let Self { from, found } = self;
        format!("{}.{}.{}.{found}", hex::encode(&from.key), from.generation.0, from.id)
    }

    fn decode(text: &str) -> Option<Self> {
        let mut fields = text.splitn(4, '.');
        let key = hex::decode(fields.next()?).ok().filter(|key| key.len() <= 2 * KEY_BYTES_MAX)?;
        let generation = Generation(fields.next()?.parse().ok()?);
        let from = HiddenId::new(key, generation, fields.next()?.parse().ok()?);
        Some(Self { from, found: fields.next()?.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_cannot_leave_the_authorised_keys() {
        let cursor =
            Cursor { from: HiddenId::new(b"a/b".to_vec(), Generation(7), u128::MAX), found: 3 };
        let parse = |text: &str, prefix: &str| {
            Cursor::parse(Some(text), &Selection::Prefix(prefix.into())).ok()
        };
        let text = cursor.encode();
        assert_eq!(parse(&text, "a/"), Some(cursor));
        assert_eq!(
            [parse(&text, "b/"), parse("", ""), parse("61.1.1.1.1", "")],
            [None, None, None]
        );
    }
}
