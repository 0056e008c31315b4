//! Adds up, prints and judges the results of `ashlar bucket restore`.

use crate::cli::output::format::{bytes, printable};
use crate::cli::when;
use anyhow::{Result, ensure};
use ashlar_api::history::{RestoreInfo, RestoreReport, SettingInfo};
use std::path::Path;

/// Further keys are only counted.
const KEYS_NAMED_MAX: usize = 20;

/// Adds the result of a later part of a list.
pub(super) fn add_part(total: &mut RestoreInfo, part: RestoreInfo) {
    (total.id, total.state, total.error) = (part.id, part.state, part.error);
    total.total_keys += part.total_keys;
    total.total_bytes += part.total_bytes;
    total.written += part.written;
    total.written_bytes += part.written_bytes;
    total.deleted += part.deleted;
    total.conflicts += part.conflicts;
    total.failed += part.failed;
    total.problems.extend(part.problems);
    total.problems.truncate(KEYS_NAMED_MAX);
    add_report(&mut total.report, part.report);
}

/// The settings stay those of the first part.
pub(super) fn add_report(total: &mut Option<RestoreReport>, part: Option<RestoreReport>) {
    match (total.as_mut(), part) {
        (None, part) => *total = part,
        (Some(total), part) => {
            let mut part = part.unwrap_or_default();
            part.warnings.retain(|warning| !total.warnings.contains(warning));
            total.warnings.extend(part.warnings);
            total.unmatched_keys.extend(part.unmatched_keys);
        }
    }
}

/// Fails unless everything that was asked for has been restored, or is being restored.
pub(super) fn check(info: &RestoreInfo, with_settings: bool) -> Result<()> {
    ensure!(info.is_running() || info.state == "finished", "the restore did not finish");
    let count = info.conflicts + info.failed;
    ensure!(
        count == 0,
        "{count} {} not restored",
        if count == 1 { "key was" } else { "keys were" }
    );
    let Some(report) = &info.report else { return Ok(()) };
    let failed = names(report, |it| it.error.is_some() || (with_settings && is_unknown(it)));
    ensure!(failed.is_empty(), "these settings were not restored: {failed}");
    check_matches(report)
}

pub(super) fn check_matches(report: &RestoreReport) -> Result<()> {
    let keys = &report.unmatched_keys;
    let named = &keys[..keys.len().min(KEYS_NAMED_MAX)];
    let more = if named.len() < keys.len() { " and more" } else { "" };
    ensure!(
        keys.is_empty(),
        "{} of the listed keys matched no object: {named:?}{more}",
        keys.len()
    );
    Ok(())
}

pub(super) fn counts(info: &RestoreInfo) -> String {
    let keys = format!("{} of {} keys", info.done_keys(), info.total_keys);
    match info.to {
        Some(_) => format!("{keys}, {} of {}", bytes(info.written_bytes), bytes(info.total_bytes)),
        None => keys,
    }
}

/// `list` is the file with the keys, if this command has read one.
pub(super) fn print(bucket: &str, info: &RestoreInfo, list: Option<&Path>) {
    let option = |name: &str, value: &Option<String>| {
        value.as_ref().map(|value| format!(" --{name}={}", quoted(value))).unwrap_or_default()
    };
    let list = info
        .has_key_list
        .then(|| list.map_or_else(|| "FILE".to_owned(), |it| it.display().to_string()));
    let keys =
        [option("prefix", &info.prefix), option("key", &info.key), option("keys", &list)].concat();
    println!("Restore:  {bucket} --at {}{keys}{}", info.at, option("to", &info.to));
    println!("Started:  {} by {}", when::show(info.started_ms), printable(&info.principal));
    println!("State:    {}, {}", info.state, counts(info));
    println!(
        "Keys:     {} written, {} deleted, {} skipped, {} failed",
        info.written, info.deleted, info.conflicts, info.failed
    );
    for problem in &info.problems {
        println!("  {}: {}", printable(&problem.key), printable(&problem.reason));
    }
    if let Some(error) = &info.error {
        println!("Error:    {}", printable(error));
    }
    for line in info.report.iter().flat_map(lines) {
        println!("{line}");
    }
    let both = info.report.as_ref().and_then(|report| report.settings_undo.as_ref());
    if let Some(undo) = both.or(info.undo.as_ref()) {
        let settings = if both.is_some() { " --settings" } else { "" };
        println!("To undo:  ashlar bucket restore {bucket} --at {undo}{keys}{settings}");
    }
}

/// Describes the settings and warnings.
pub(super) fn lines(report: &RestoreReport) -> Vec<String> {
    let is_silent = |it: &SettingInfo| is_unknown(it) && it.changed_ms.is_none();
    let mut lines: Vec<_> =
        report.settings.iter().filter(|it| !is_silent(it)).map(setting).collect();
    let unknown = names(report, is_silent);
    if !unknown.is_empty() {
        lines.push(format!(
            "Warning:  the history lacks the past values of these settings: {unknown}"
        ));
    }
    lines.extend(report.warnings.iter().map(|it| format!("Warning:  {}", printable(it))));
    lines
}

fn setting(info: &SettingInfo) -> String {
    let change = match (is_unknown(info), info.changed_ms) {
        (true, _) => "last changed".to_owned(),
        (false, Some(_)) => format!("{} since that state, last changed", info.change),
        (false, None) => format!("{} since that state", info.change),
    };
    let time = info.changed_ms.map(|ms| format!(" at {}", when::show(ms)));
    let author = info.principal.as_ref().map(|principal| format!(" by {principal}"));
    let outcome = match &info.error {
        Some(error) => Some(format!("; not restored: {error}")),
        None if info.is_restored => Some("; restored".to_owned()),
        None => info.is_restorable.then(|| "; --settings restores it".to_owned()),
    };
    let limitation = info.limitation.as_ref().map(|text| format!(" ({text})"));
    let details: String = [time, author, outcome, limitation].into_iter().flatten().collect();
    printable(&format!("Setting:  {} was {change}{details}", info.setting))
}

fn is_unknown(setting: &SettingInfo) -> bool {
    setting.change == "unknown"
}

fn names(report: &RestoreReport, is_named: impl Fn(&SettingInfo) -> bool) -> String {
    let named = report.settings.iter().filter(|it| is_named(it));
    named.map(|it| it.setting.as_str()).collect::<Vec<_>>().join(", ")
}

/// A shell word for `text`, without characters that a terminal would interpret.
fn quoted(text: &str) -> String {
    if printable(text) == text {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    format!("$'{}'", text.as_bytes().escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_key_means_the_same_to_a_shell() {
        assert_eq!(quoted("it's $é"), r"'it'\''s $é'");
        assert_eq!(quoted("a\t'\\\x1bé"), r"$'a\t\'\\\x1b\xc3\xa9'");
    }
}
