//! Expands `~` and ranges such as `{1...4}` in paths that no shell has expanded.
//!
//! A path that already holds data is taken literally, because release 0.1.0 created directories with such names.

use anyhow::{Context, Result, bail, ensure};
use ashlar_host::Disk;
use std::path::{Path, PathBuf};

/// The most paths that one pattern may produce.
const PATHS_MAX: usize = 1024;

/// Expands each path, in order.
pub fn expand_all(disk: &dyn Disk, paths: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let expanded: Result<Vec<_>> = paths.iter().map(|path| expand(disk, path)).collect();
    Ok(expanded?.concat())
}

/// Expands a path that must name one file or directory.
pub fn expand_one(disk: &dyn Disk, path: &Path) -> Result<PathBuf> {
    match &expand(disk, path)?[..] {
        [one] => Ok(one.clone()),
        all => bail!("'{}' expands to {} paths: specify one", path.display(), all.len()),
    }
}

/// Expands one pattern to at least one path.
pub(crate) fn expand(disk: &dyn Disk, path: &Path) -> Result<Vec<PathBuf>> {
    let Some(text) = path.to_str().filter(|text| is_pattern(text) && !holds_data(disk, path))
    else {
        return Ok(vec![path.to_owned()]);
    };
    expand_text(text, std::env::home_dir().as_deref())
        .with_context(|| format!("invalid path '{text}'"))
}

fn is_pattern(text: &str) -> bool {
    text.starts_with(['~', '$']) || text.contains('{') || text.contains("://")
}

/// True for a file, and for a directory that is not known to be empty.
fn holds_data(disk: &dyn Disk, path: &Path) -> bool {
    disk.exists(path) && !disk.list(path).is_ok_and(|entries| entries.is_empty())
}

fn expand_text(text: &str, home: Option<&Path>) -> Result<Vec<PathBuf>> {
    ensure!(
        !text.contains("://"),
        "specify a local path; name other machines with --peers, or run `ashlar node join` on them"
    );
    ensure!(
        !text.starts_with('$') && !text.contains("${"),
        "environment variables are not expanded; write the full path"
    );
    let (base, rest) = match text.strip_prefix('~') {
        None => (Path::new(""), text),
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            (home.context("the home directory is unknown; set HOME")?, rest.trim_start_matches('/'))
        }
        Some(_) => bail!("~USER is not expanded; write the full path"),
    };
    Ok(expand_ranges(rest)?.iter().map(|rest| base.join(rest)).collect())
}

pub(super) fn expand_ranges(mut text: &str) -> Result<Vec<String>> {
    let mut heads = vec![String::new()];
    while let Some((before, rest)) = text.split_once('{') {
        let (inside, after) = rest.split_once('}').context("'{' has no matching '}'")?;
        let values = range_values(inside).filter(|values| !values.is_empty());
        let values =
            values.context("write an ascending range such as {1...4}, {01...12} or {a...d}")?;
        ensure!(
            heads.len() * values.len() <= PATHS_MAX,
            "a pattern may expand to at most {PATHS_MAX} paths"
        );
        heads = heads
            .iter()
            .flat_map(|head| values.iter().map(move |value| format!("{head}{before}{value}")))
            .collect();
        text = after;
    }
    Ok(heads.into_iter().map(|head| head + text).collect())
}

/// The values of `1...4` or the shell's `1..4`. Stops just above the limit.
fn range_values(range: &str) -> Option<Vec<String>> {
    let (first, last) = range.split_once("...").or_else(|| range.split_once(".."))?;
    if let (Ok(from), Ok(to)) = (first.parse::<u64>(), last.parse::<u64>()) {
        let width = if first.starts_with('0') { first.len() } else { 0 };
        return Some(
            (from..=to).take(PATHS_MAX + 1).map(|number| format!("{number:0width$}")).collect(),
        );
    }
    let letters = first.parse::<char>().ok()?..=last.parse().ok()?;
    letters.map(|letter| letter.is_ascii_alphabetic().then(|| letter.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_and_the_home_directory_expand() {
        for (pattern, expected) in [
            ("d{1...3}", "d1 d2 d3"),
            ("/d{9..10}/x", "/d9/x /d10/x"),
            ("d{08...10}", "d08 d09 d10"),
            ("sd{a...b}{0...1}", "sda0 sda1 sdb0 sdb1"),
            ("~", "/{home}"),
            ("~//d{1...2}", "/{home}/d1 /{home}/d2"),
            ("é/~/{7...7}", "é/~/7"),
        ] {
            let expected: Vec<PathBuf> = expected.split(' ').map(PathBuf::from).collect();
            assert_eq!(expand_text(pattern, Some(Path::new("/{home}"))).unwrap(), expected);
        }
    }

    #[test]
    fn a_pattern_that_cannot_be_expanded_is_an_error() {
        for (pattern, cause) in [
            ("d{4...1}", "ascending"),
            ("d{1,2}", "ascending"),
            ("d{1...z}", "ascending"),
            ("d{1…4}", "ascending"),
            ("d{1...4", "no matching"),
            ("d{1...99999999999}", "at most 1024"),
            ("{1...40}/{1...40}", "at most 1024"),
            ("~/d", "set HOME"),
            ("~bob/d", "~USER"),
            ("$HOME/d", "variables"),
            ("http://host{1...4}/d", "node join"),
        ] {
            let error = expand_text(pattern, None).unwrap_err().to_string();
            assert!(error.contains(cause), "{pattern}: {error}");
        }
    }
}
