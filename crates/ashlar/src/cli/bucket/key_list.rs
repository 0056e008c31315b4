//! Reads the list of `ashlar bucket restore --keys`, in any form that `ashlar find` prints.
//!
//! Its text forms escape control characters but not backslashes, so a line can have two readings. The bucket decides between them.

use crate::cli::iam::read_text_below;
use anyhow::{Result, bail, ensure};
use ashlar_api::ApiClient;
use ashlar_api::history::{
    LISTED_BYTES_MAX, LISTED_KEYS_MAX, PLAN_RESTORE, PlanRestore, StartRestore,
};
use ashlar_types::KEY_BYTES_MAX;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

const FILE_BYTES_MAX: u64 = 1 << 30;

/// The listed keys, in at least one part. Each part fits into a request.
pub(super) async fn read(
    api: &ApiClient,
    restore: &StartRestore,
    path: &Path,
) -> Result<Vec<Vec<String>>> {
    let text = read_text_below(path, FILE_BYTES_MAX)?;
    let lines = parse(&with_line_feeds(api, restore, text).await?)?;
    let unclear = lines.iter().filter(|readings| readings.len() > 1).flatten().cloned().collect();
    let (mut absent, mut keys) = (BTreeSet::<String>::new(), BTreeSet::new());
    for part in split(unclear) {
        absent.extend(unmatched(api, restore, part).await?);
    }
    for readings in lines {
        let mut found = readings.iter().filter(|key| !absent.contains(*key));
        let key = found.next().unwrap_or(&readings[0]);
        if let Some(other) = found.next() {
            bail!(
                "a line of the list could mean {key:?} or {other:?}; use the output of `ashlar find --json`"
            );
        }
        keys.insert(key.clone());
    }
    Ok(split(keys))
}

async fn unmatched(
    api: &ApiClient,
    restore: &StartRestore,
    keys: Vec<String>,
) -> Result<Vec<String>> {
    let mut request = PlanRestore::default();
    request.restore.clone_from(restore);
    request.restore.keys = Some(keys);
    Ok(api.call(&PLAN_RESTORE, &request).await?.report.unwrap_or_default().unmatched_keys)
}

/// In a text without LF, CR ends a line, unless the whole text is a key in the bucket.
async fn with_line_feeds(api: &ApiClient, restore: &StartRestore, text: String) -> Result<String> {
    if text.contains('\n') || !text.contains('\r') {
        return Ok(text);
    }
    if text.len() <= KEY_BYTES_MAX && unmatched(api, restore, vec![text.clone()]).await?.is_empty()
    {
        bail!(
            "the list could mean the single key {text:?}; use the output of `ashlar find --json`"
        );
    }
    Ok(text.replace('\r', "\n"))
}

/// The keys that each line can mean.
fn parse(text: &str) -> Result<Vec<Vec<String>>> {
    let lines = || text.lines().zip(1_u64..).filter(|(line, _)| !line.trim().is_empty());
    let is_formatted =
        lines().all(|(line, _)| json_key(line).is_some() || long_key(line).is_some());
    let mut all = Vec::new();
    for (line, number) in lines() {
        let mut readings = match json_key(line) {
            Some(None) if is_formatted => continue,
            key => Vec::from_iter(key.flatten()),
        };
        for shown in long_key(line).into_iter().chain((!is_formatted).then_some(line)) {
            readings.extend([shown.to_owned(), unescape(shown)]);
        }
        readings.dedup();
        readings.retain(|key| (1..=KEY_BYTES_MAX).contains(&key.len()));
        ensure!(
            !readings.is_empty(),
            "line {number} of the list is not a key of 1 to {KEY_BYTES_MAX} bytes"
        );
        all.push(readings);
    }
    ensure!(!all.is_empty(), "the list has no keys; nothing was restored");
    Ok(all)
}

/// The key in a line of JSON output. The inner option is `None` for a line about a bucket setting.
fn json_key(line: &str) -> Option<Option<String>> {
    let value: Value = serde_json::from_str(line).ok()?;
    let key = value["key"].as_str().map(str::to_owned);
    (key.is_some() || value["setting"].is_string()).then_some(key)
}

/// The key in a line of `ashlar find --long`.
fn long_key(line: &str) -> Option<&str> {
    let (time, rest) = line.split_once("  ")?;
    let (size, key) = rest.trim_start().split_once("  ")?;
    (time.parse::<jiff::Timestamp>().is_ok() && size.parse::<u64>().is_ok()).then_some(key)
}

fn unescape(mut text: &str) -> String {
    let mut key = String::new();
    while let Some((before, after)) = text.split_once('\\') {
        let (letter, rest) = escaped(after).unwrap_or(('\\', after));
        key.push_str(before);
        key.push(letter);
        text = rest;
    }
    key + text
}

/// The character that the text after a backslash stands for, and the remaining text.
fn escaped(text: &str) -> Option<(char, &str)> {
    Some(match text.split_at_checked(1)? {
        ("0", rest) => ('\0', rest),
        ("n", rest) => ('\n', rest),
        ("r", rest) => ('\r', rest),
        ("t", rest) => ('\t', rest),
        _ => {
            let (digits, rest) = text.strip_prefix("u{")?.split_once('}')?;
            (char::from_u32(u32::from_str_radix(digits, 16).ok()?)?, rest)
        }
    })
}

fn split(keys: BTreeSet<String>) -> Vec<Vec<String>> {
    let (mut parts, mut bytes) = (Vec::<Vec<String>>::new(), 0);
    for key in keys {
        bytes += key.len();
        match parts.last_mut() {
            Some(part) if part.len() < LISTED_KEYS_MAX && bytes <= LISTED_BYTES_MAX => {
                part.push(key);
            }
            _ => {
                bytes = key.len();
                parts.push(vec![key]);
            }
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::format::printable;

    #[test]
    fn every_form_of_find_gives_the_key_back() {
        for key in [" a  b ", "a\n\u{1b}", "e\u{301}", r"dir\new", "\\é\\", "12"] {
            let long = format!("2030-01-31T14:00:00.000Z  {:>13}  {}", 5, printable(key));
            for line in [printable(key), long, serde_json::json!({ "key": key }).to_string()] {
                let lines = parse(&format!("\r\n{line}\r\n \n")).unwrap();
                assert!(lines.len() == 1 && lines[0].iter().any(|it| it == key), "{lines:?}");
            }
        }
        assert!(parse(" \n").is_err() && parse(&"k".repeat(KEY_BYTES_MAX + 1)).is_err());
    }

    #[test]
    fn a_part_is_limited_in_keys_and_in_bytes() {
        for (width, most) in [(5_usize, LISTED_KEYS_MAX), (1024, LISTED_BYTES_MAX / 1024)] {
            let parts = split((0..=2 * most).map(|number| format!("{number:0width$}")).collect());
            assert_eq!(Vec::from_iter(parts.iter().map(Vec::len)), [most, most, 1]);
        }
    }
}
