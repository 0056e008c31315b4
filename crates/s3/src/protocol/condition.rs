//! Conditions: of reads and copy sources, judged here against a record; of writes, only parsed here and judged where
//! the write is ordered (C3).

use super::error::{Code, S3Error, S3Result};
use super::request::Request;
use super::time::parse_http_date;
use ashlar_types::{Etag, ObjectRecord, WriteCondition};

/// The four headers of a read's condition.
struct Headers {
    matches: Option<String>,
    none_match: Option<String>,
    modified_since: Option<i64>,
    unmodified_since: Option<i64>,
}

impl Headers {
    fn of(request: &Request, prefix: &str) -> S3Result<Self> {
        let header = |name: &str| {
            request
                .list(&format!("{prefix}{name}"))
                .map(|list| Some(list).filter(|list| !list.is_empty()))
        };
        let date = |name: &str| date(request, &format!("{prefix}{name}"));
        Ok(Self {
            matches: header("if-match")?,
            none_match: header("if-none-match")?,
            modified_since: date("if-modified-since"),
            unmodified_since: date("if-unmodified-since"),
        })
    }

    /// The order is that of RFC 9110, 13.2.2: an ETag, where there is one, stands in for the date.
    fn judge(&self, record: &ObjectRecord) -> Verdict {
        let etag = record.etag.to_string();
        let modified = i64::try_from(record.modified_ms / 1000).unwrap_or(i64::MAX);
        let held = match (&self.matches, self.unmodified_since) {
            (Some(list), _) => tags(list).any(|tag| tag == "*" || unquoted(tag) == etag),
            (None, Some(date)) => modified <= date,
            (None, None) => true,
        };
        if !held {
            return Verdict::Failed;
        }
        let is_new = match (&self.none_match, self.modified_since) {
            (Some(list), _) => !tags(list)
                .any(|tag| tag == "*" || unquoted(tag.strip_prefix("W/").unwrap_or(tag)) == etag),
            (None, Some(date)) => modified > date,
            (None, None) => true,
        };
        if is_new { Verdict::Holds } else { Verdict::NotModified }
    }
}

enum Verdict {
    Holds,
    Failed,
    NotModified,
}

/// The members of an entity-tag list. A comma between quotes belongs to its tag.
fn tags(list: &str) -> impl Iterator<Item = &str> {
    let mut quoted = false;
    let is_separator = move |letter| {
        quoted ^= letter == '"';
        letter == ',' && !quoted
    };
    list.split(is_separator).map(str::trim).filter(|tag| !tag.is_empty())
}

/// S3 accepts tags without quotes. A weak tag keeps its `W/`, so it fails a strong comparison.
fn unquoted(tag: &str) -> &str {
    tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')).unwrap_or(tag)
}

/// A date header in seconds since 1970. An invalid or repeated one is ignored (RFC 9110, 13.1.3).
pub(crate) fn date(request: &Request, name: &str) -> Option<i64> {
    parse_http_date(request.header(name).ok()??)
}

/// Whether a request has conditions of a read at all.
pub(crate) fn reads_conditionally(request: &Request) -> bool {
    ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since", "if-range"]
        .iter()
        .any(|name| request.headers.contains_key(*name))
}

/// Judges the conditions of GET and HEAD.
pub(crate) fn check_read(request: &Request, record: &ObjectRecord) -> S3Result<()> {
    if !reads_conditionally(request) {
        return Ok(());
    }
    match Headers::of(request, "")?.judge(record) {
        Verdict::Holds => Ok(()),
        Verdict::Failed => Err(Code::PreconditionFailed.into()),
        Verdict::NotModified => Err(Code::NotModified.into()),
    }
}

/// Judges the conditions on the source of a copy.
pub(crate) fn check_copy_source(request: &Request, record: &ObjectRecord) -> S3Result<()> {
    match Headers::of(request, "x-amz-copy-source-")?.judge(record) {
        Verdict::Holds => Ok(()),
        Verdict::Failed | Verdict::NotModified => Err(Code::PreconditionFailed.into()),
    }
}

/// Whether `If-Range` (if it is there) names this content.
pub(crate) fn range_holds(request: &Request, record: &ObjectRecord) -> S3Result<bool> {
    let Some(text) = request.header("if-range")? else { return Ok(true) };
    let modified = i64::try_from(record.modified_ms / 1000).unwrap_or(i64::MAX);
    Ok(unquoted(text) == record.etag.to_string() || parse_http_date(text) == Some(modified))
}

/// The condition of a write.
pub(crate) fn of_write(request: &Request) -> S3Result<WriteCondition> {
    // An empty If-Match matches nothing. Ignoring it would make a compare-and-set unconditional.
    let if_match =
        request.headers.contains_key("if-match").then(|| request.list("if-match")).transpose()?;
    let if_none_match = request.list("if-none-match")?;
    let mut excluded = tags(&if_none_match).peekable();
    match (if_match, excluded.peek().is_some()) {
        (None, false) => Ok(WriteCondition::Always),
        (Some(list), false) => Ok(matches(&list)),
        (None, true) if excluded.any(|tag| tag == "*") => Ok(WriteCondition::Absent),
        (None, true) => Err(S3Error::not_implemented("a write with If-None-Match other than '*'")),
        (Some(_), true) => {
            Err(S3Error::not_implemented("a write with both If-Match and If-None-Match"))
        }
    }
}

/// The ETags in `If-None-Match`, if that is the only condition and is not `*`.
pub(crate) fn excluded_etags(request: &Request) -> S3Result<Option<Vec<Etag>>> {
    let list = request.list("if-none-match")?;
    let applies = tags(&list).next().is_some()
        && tags(&list).all(|tag| tag != "*")
        && !request.headers.contains_key("if-match");
    let parse = |tag: &str| tag.strip_prefix("W/").unwrap_or(tag).parse().ok();
    Ok(applies.then(|| tags(&list).filter_map(parse).collect()))
}

/// The same, for a write that may only take the place of this content; `None`: it is not met there anyway.
pub(crate) fn narrow(condition: &WriteCondition, etag: Etag) -> Option<WriteCondition> {
    let is_met = match condition {
        WriteCondition::Always | WriteCondition::Present => true,
        WriteCondition::Matches(etags) => etags.contains(&etag),
        WriteCondition::Absent | WriteCondition::MatchesNothing => false,
    };
    is_met.then(|| WriteCondition::Matches(vec![etag]))
}

/// What `If-Match` asks for.
pub(crate) fn matches(list: &str) -> WriteCondition {
    if tags(list).any(|tag| tag == "*") {
        return WriteCondition::Present;
    }
    let etags: Vec<Etag> = tags(list).filter_map(|tag| unquoted(tag).parse().ok()).collect();
    if etags.is_empty() { WriteCondition::MatchesNothing } else { WriteCondition::Matches(etags) }
}
