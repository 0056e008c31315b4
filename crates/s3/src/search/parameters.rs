//! The query parameters of a search.

use crate::protocol::error::{Code, S3Error, S3Result};
use crate::time_text::{self, TimeError};
use ashlar_types::search::{Filter, Pattern};
use ashlar_types::{KEY_BYTES_MAX, PAGE_ENTRIES_MAX};
use std::collections::BTreeSet;

/// For tags, and for metadata.
const CONDITIONS_MAX: usize = 10;
/// Headers that can also be in the query.
const OPTIONS: [&str; 5] = [
    crate::history::AT_HEADER,
    "x-amz-content-sha256",
    "x-amz-expected-bucket-owner",
    "x-amz-request-payer",
    "x-amz-security-token",
];
const KNOWN: &str = "prefix, name, path, ignore-case, size-min, size-max, modified-from, modified-before, \
    content-type, meta:NAME, tag:NAME, start-after and max-keys";

/// A validated request.
#[derive(Debug, Clone)]
pub struct Search {
    pub(super) prefix: String,
    pub(super) start_after: String,
    pub(super) limit: usize,
    pub(super) filter: Filter,
}

impl Search {
    /// An unknown parameter is an error, because ignoring a misspelt condition would match more objects.
    pub fn parse(parameters: &[(String, String)]) -> S3Result<Self> {
        let case = parameters.iter().find(|(name, _)| name == "ignore-case");
        let ignores_case = match case.map(|(_, value)| value.as_str()) {
            None | Some("false") => false,
            Some("true") => true,
            Some(_) => return Err(invalid("'ignore-case' must be true or false".to_owned())),
        };
        let (prefix, start_after, filter) = Default::default();
        let mut search = Self { prefix, start_after, limit: PAGE_ENTRIES_MAX as usize, filter };
        let mut seen = BTreeSet::new();
        for (name, value) in parameters {
            let result = match seen.insert(name) {
                true => search.set(name, value, ignores_case),
                false => Err("is repeated".to_owned()),
            };
            result.map_err(|problem| invalid(format!("the parameter '{name:.200}' {problem}")))?;
        }
        if search.filter.tags.len().max(search.filter.metadata.len()) > CONDITIONS_MAX {
            return Err(invalid(format!(
                "a search has at most {CONDITIONS_MAX} conditions on tags, and as many on metadata"
            )));
        }
        Ok(search)
    }

    fn set(&mut self, name: &str, value: &str, ignores_case: bool) -> Result<(), String> {
        let pattern = |ignores_case| {
            Pattern::new(value, ignores_case).map_err(|error| format!("is not valid: {error}"))
        };
        let number = || value.parse::<u64>().map_err(|_| "must be a non-negative integer");
        let key = || match value.len() <= KEY_BYTES_MAX {
            true => Ok(value.to_owned()),
            false => Err(format!("has more than {KEY_BYTES_MAX} bytes")),
        };
        let filter = &mut self.filter;
        match name.split_once(':').unwrap_or((name, "")) {
            ("meta" | "tag", "") => return Err("needs a name, as in tag:colour".to_owned()),
            ("meta" | "tag", name) if name.len() > KEY_BYTES_MAX => {
                return Err("is too long".into());
            }
            ("meta", name) => {
                let name = name.to_ascii_lowercase();
                let name = name.strip_prefix("x-amz-meta-").unwrap_or(&name);
                filter.metadata.push((name.to_owned(), pattern(ignores_case)?));
            }
            ("tag", name) => filter.tags.push((name.to_owned(), pattern(ignores_case)?)),
            _ => match name {
                "prefix" => self.prefix = key()?,
                "start-after" => self.start_after = key()?,
                "max-keys" if number()? == 0 => return Err("must be at least 1".to_owned()),
                "max-keys" => {
                    self.limit = self.limit.min(number()?.try_into().unwrap_or(usize::MAX));
                }
                "name" if value.contains('/') => {
                    return Err("matches only the part after the last slash; use 'path'".to_owned());
                }
                "name" => filter.name = Some(pattern(ignores_case)?),
                "path" => filter.path = Some(pattern(ignores_case)?),
                "content-type" => filter.content_type = Some(pattern(true)?),
                "size-min" => filter.size_min = Some(number()?),
                "size-max" => filter.size_max = Some(number()?),
                "modified-from" => filter.from_ms = Some(time_ms(value)?),
                "modified-before" => filter.before_ms = Some(time_ms(value)?),
                "search" if !value.is_empty() => {
                    return Err("takes no value; use 'name'".to_owned());
                }
                "search" | "ignore-case" | "x-id" => {}
                _ if OPTIONS.iter().any(|option| name.eq_ignore_ascii_case(option)) => {}
                _ => return Err(format!("is unknown; a search takes {KNOWN}")),
            },
        }
        Ok(())
    }
}

fn time_ms(text: &str) -> Result<u64, String> {
    let time = time_text::parse(text, None).map_err(|error| match error {
        TimeError::Unrecognized => "must be a date or an RFC 3339 time".to_owned(),
        _ => error.to_string(),
    })?;
    Ok(time.as_millisecond().try_into().unwrap_or(0))
}

fn invalid(message: String) -> S3Error {
    S3Error::new(Code::InvalidArgument, message)
}
