//! Limits, and the validation of names, tags and documents.

use crate::error::{Code, Result, ensure};
use ashlar_policy::{Kind, Policy};
use ashlar_types::Tags;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

pub(crate) const KEYS_PER_USER: usize = 100;
pub(crate) const GROUPS_PER_USER: usize = 10;
pub(crate) const ATTACHED_POLICIES: usize = 20;
pub(crate) const POLICY_VERSIONS: usize = 5;
/// The total for one user, group or role.
pub(crate) const INLINE_POLICY_BYTES: usize = 40 << 10;
const TAGS: usize = 50;

pub(super) fn check_count(what: &str, count: usize, max: usize) -> Result<()> {
    ensure!(
        count <= max,
        LimitExceeded,
        "the limit of {max} {what} would be exceeded; remove some first"
    );
    Ok(())
}

pub(crate) fn check_range(what: &str, value: u32, range: RangeInclusive<u32>) -> Result<u32> {
    let (min, max) = (range.start(), range.end());
    ensure!(
        range.contains(&value),
        ValidationError,
        "{what} must be from {min} to {max}, not {value}"
    );
    Ok(value)
}

/// Checks the characters and length of a name. `what` is its kind, such as `user`.
pub fn check_name(what: &str, name: &str, length: RangeInclusive<usize>) -> Result<()> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "_+=,.@-".contains(letter);
    ensure!(
        length.contains(&name.len()) && name.chars().all(is_allowed),
        ValidationError,
        "the {what} name {name:?} is invalid; use {} to {} ASCII letters, digits or _+=,.@-",
        length.start(),
        length.end()
    );
    Ok(())
}

pub(super) fn check_path(path: &str) -> Result<()> {
    let is_printable = path.bytes().all(|byte| byte.is_ascii_graphic());
    ensure!(
        is_printable && path.len() <= 512 && path.starts_with('/') && path.ends_with('/'),
        ValidationError,
        "the path {path:?} is invalid; use up to 512 ASCII characters without spaces, beginning and ending with /"
    );
    Ok(())
}

pub(super) fn check_text(what: &str, text: &str, length: RangeInclusive<usize>) -> Result<()> {
    let is_allowed = |letter: char| !letter.is_control() || "\t\r\n".contains(letter);
    ensure!(
        length.contains(&text.chars().count()) && text.chars().all(is_allowed),
        ValidationError,
        "{what} must have {} to {} characters, and no control characters",
        length.start(),
        length.end()
    );
    Ok(())
}

/// An empty description is stored as none.
pub(super) fn description(text: Option<&str>) -> Result<Option<String>> {
    check_text("a description", text.unwrap_or_default(), 0..=1000)?;
    Ok(text.filter(|text| !text.is_empty()).map(str::to_owned))
}

pub(super) fn check_tags(tags: &Tags) -> Result<()> {
    check_count("tags", tags.len(), TAGS)?;
    let is_allowed = |letter: char| letter.is_alphanumeric() || " _.:/=+-@".contains(letter);
    let mut seen = BTreeSet::new();
    for (key, value) in tags {
        check_text("a tag key", key, 1..=128)?;
        check_text("a tag value", value, 0..=256)?;
        ensure!(
            key.chars().chain(value.chars()).all(is_allowed),
            ValidationError,
            "the tag {key:?} is invalid; use letters, digits, spaces or _.:/=+-@"
        );
        let folded = key.to_ascii_lowercase();
        ensure!(
            !folded.starts_with("aws:"),
            InvalidInput,
            "the tag {key:?} has the reserved prefix aws:"
        );
        ensure!(
            seen.insert(folded),
            InvalidInput,
            "the tag {key:?} is given twice; tag keys ignore case"
        );
    }
    Ok(())
}

/// Returns the policy and the text to store. SDKs cannot decode a document with a byte order mark.
pub(super) fn parse_policy(text: &str, kind: Kind) -> Result<(Policy, String)> {
    let text = ashlar_policy::normalize(text.trim_start_matches('\u{feff}'))
        .map_err(|error| Code::MalformedPolicyDocument.because(error))?;
    match Policy::parse(&text, kind) {
        Ok(policy) => Ok((policy, text.into_owned())),
        Err(error) if !error.is_too_large() => Err(Code::MalformedPolicyDocument.because(error)),
        Err(error) if kind == Kind::Session => Err(Code::PackedPolicyTooLarge.because(error)),
        Err(error) => Err(Code::LimitExceeded.because(error)),
    }
}

/// Checks that a key pair from another system can sign requests.
pub fn check_key_pair(id: &str, secret: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"/,".contains(&byte);
    ensure!(
        (3..=128).contains(&id.len()) && id.bytes().all(is_allowed),
        ValidationError,
        "an access key must have 3 to 128 ASCII characters, without spaces, slashes or commas"
    );
    ensure!(
        (8..=256).contains(&secret.len())
            && secret.trim() == secret
            && !secret.contains(char::is_control),
        ValidationError,
        "a secret key must have 8 to 256 bytes, without control characters or surrounding spaces"
    );
    Ok(())
}
