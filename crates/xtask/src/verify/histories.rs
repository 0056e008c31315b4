//! Keeps the history and the report of the latest chaos run in the repository, for independent checking.

use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) const DIR: &str = "docs/reliability/runs";
/// The limit for all files together, because every clone contains them.
pub(crate) const BYTES_MAX: u64 = 20 << 20;
pub(super) const FILES: [&str; 5] =
    ["report.html", "history.jsonl", "history-sdk.jsonl", "history-versions.jsonl", "verdict.json"];

/// Compresses a run's files and removes those of earlier runs.
pub(super) fn keep(output: &Path, name: &str) -> Result<()> {
    fs::create_dir_all(DIR)?;
    for file in FILES.iter().filter(|file| output.join(file).exists()) {
        let kept = Path::new(DIR).join(format!("{name}.{file}.zst"));
        let mut zstd = Command::new("zstd");
        zstd.args(["-19", "--long=27", "--quiet", "--force"]).arg(output.join(file)).arg("-o");
        let status = zstd.arg(&kept).status().context("starting zstd")?;
        ensure!(status.success(), "zstd could not make {}", kept.display());
    }
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(DIR)? {
        let entry = entry?;
        files.insert(entry.path(), entry.metadata()?.len());
    }
    for path in obsolete(&files, name) {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// The files to delete: those of other runs, then the largest ones until the rest fits. A run that left no history replaces nothing.
fn obsolete<'a>(files: &'a BTreeMap<PathBuf, u64>, name: &str) -> Vec<&'a PathBuf> {
    let prefix = format!("{name}.");
    let is_latest = |path: &Path| {
        path.file_name().is_some_and(|file| file.to_string_lossy().starts_with(&prefix))
    };
    let has_history = files.keys().any(|path| path.ends_with(format!("{name}.history.jsonl.zst")));
    let (mut kept, mut gone): (Vec<_>, Vec<_>) =
        files.keys().partition(|path| !has_history || is_latest(path));
    kept.sort_by_key(|path| files[*path]);
    while kept.iter().map(|path| files[*path]).sum::<u64>() > BYTES_MAX {
        gone.extend(kept.pop());
    }
    gone
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_history_is_kept_and_only_if_it_fits() {
        let names =
            ["1-storm.history.jsonl.zst", "2-zone.history.jsonl.zst", "2-zone.report.html.zst"];
        let [old, history, _] = &names.map(PathBuf::from);
        let mut files = BTreeMap::from(names.map(|name| (PathBuf::from(name), 1)));
        assert_eq!(obsolete(&files, "2-zone"), [old]);
        assert!(obsolete(&files, "3-aborted").is_empty());
        files.insert(history.clone(), BYTES_MAX);
        assert_eq!(obsolete(&files, "2-zone"), [old, history]);
    }
}
