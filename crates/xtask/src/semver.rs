//! `cargo xtask semver`: compares the Rust API of every library with that of each released commit.
//!
//! On its own, cargo-semver-checks would build the dependencies once per crate and tree. Here each tree is documented
//! once, in a shared target directory, and the tool only compares the rustdoc JSON files.
//!
//! The tool neither compares the types in signatures nor follows re-exports from other crates. For those, see
//! `jepsen/consumer`.

use crate::chaos::Release;
use crate::stages::{cargo, cargo_command};
use anyhow::{Context, Result, bail, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Must support the rustdoc JSON format of the toolchain.
const TOOL_VERSION: &str = "0.52.0";
/// The tool's exit code for a completed comparison that found breaking changes.
const EXIT_BREAKING: i32 = 100;
const PERMITTED: &str = "jepsen/consumer/permitted-changes.txt";
const DIRECTORY: &str = "target/semver";
const UNOPTIMISED: &str =
    "--config profile.dev.opt-level=0 --config profile.dev.package.\"*\".opt-level=0";
const RUSTDOC_FLAGS: &str = "-Z unstable-options --output-format json --document-private-items --document-hidden-items --cap-lints allow";

/// Builds the tool and the cached descriptions of the releases.
pub(crate) fn prepare(releases: &[Release]) -> Result<()> {
    install_tool()?;
    releases.iter().try_for_each(|&release| document_release(release).map(drop))
}

/// Fails with every breaking change that is not permitted.
pub(crate) fn check(releases: &[Release]) -> Result<()> {
    let permitted = fs::read_to_string(PERMITTED).context(PERMITTED)?;
    let tool = install_tool()?;
    let current = Path::new(DIRECTORY).join("current");
    document(".", &current)?;
    let mut refused = Vec::new();
    for &release in releases {
        for baseline in json_files(&document_release(release)?)? {
            let library = baseline.file_stem().unwrap_or_default().display();
            println!("comparing {library} with {}", release.name());
            let changes = compare(&tool, &baseline, &current.join(format!("{library}.json")))?;
            let lines =
                changes.iter().map(|change| format!("{} {library} {change}", release.name()));
            refused.extend(lines.filter(|line| !is_permitted(&permitted, line)));
        }
    }
    ensure!(refused.is_empty(), "breaking changes not in {PERMITTED}:\n{}", refused.join("\n"));
    Ok(())
}

/// Builds the tool, unless this version is installed below `target/`.
fn install_tool() -> Result<PathBuf> {
    let root = format!("{DIRECTORY}/tool");
    cargo(&format!(
        "install --locked --debug {UNOPTIMISED} --root {root} cargo-semver-checks@{TOOL_VERSION}"
    ))?;
    Ok(Path::new(&root).join("bin/cargo-semver-checks"))
}

/// Returns the directory with the JSON files of a release, which is cached per toolchain.
fn document_release(release: Release) -> Result<PathBuf> {
    let version = String::from_utf8(Command::new("rustdoc").arg("--version").output()?.stdout)?;
    let version = version.split(' ').nth(1).context("rustdoc printed no version")?;
    let output = Path::new(DIRECTORY).join(format!("{}-{version}", release.name()));
    if !output.exists() {
        let source = format!("{DIRECTORY}/{}-source", release.name());
        release.export(&source)?;
        document(&source, &output)?;
        fs::remove_dir_all(source)?;
    }
    Ok(output)
}

/// Replaces `output` with a directory that has one JSON file for each library of a source tree.
fn document(source: &str, output: &Path) -> Result<()> {
    let target = format!("{DIRECTORY}/cargo");
    let generated = Path::new(&target).join("doc");
    for stale in [output, &generated].into_iter().filter(|directory| directory.exists()) {
        fs::remove_dir_all(stale)?;
    }
    let tree =
        format!("--workspace --locked --manifest-path {source}/Cargo.toml --target-dir {target}");
    // Cargo identifies a member by its relative path and version, so it would reuse that of another tree.
    cargo(&format!("clean {tree}"))?;
    let status = cargo_command(&format!("doc --lib --no-deps {tree} {UNOPTIMISED}"))
        // JSON output is unstable.
        .envs([("RUSTC_BOOTSTRAP", "1"), ("RUSTDOCFLAGS", RUSTDOC_FLAGS)])
        .status()?;
    ensure!(status.success(), "cannot document {source}");
    Ok(fs::rename(generated, output)?)
}

fn json_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut files = entries.collect::<Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
    files.sort();
    ensure!(!files.is_empty(), "{} has no rustdoc JSON", directory.display());
    Ok(files)
}

/// Lists the breaking changes of one library.
fn compare(tool: &Path, baseline: &Path, current: &Path) -> Result<Vec<String>> {
    if !current.exists() {
        return Ok(vec!["library_missing".to_owned()]);
    }
    let mut command = Command::new(tool);
    // Without a release type, a step such as 0.1 to 0.2 would permit every change.
    command.args(["semver-checks", "--release-type", "minor", "--color", "never"]);
    command.arg("--baseline-rustdoc").arg(baseline).arg("--current-rustdoc").arg(current);
    let output = command.output()?;
    let changes = parse_report(&String::from_utf8(output.stdout)?);
    match output.status.code() {
        Some(0) => Ok(changes),
        Some(EXIT_BREAKING) if !changes.is_empty() => Ok(changes),
        _ => bail!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr)),
    }
}

/// Turns each failure and warning into `LINT MESSAGE`.
fn parse_report(report: &str) -> Vec<String> {
    let mut changes = Vec::new();
    for section in report.split("\n--- ").skip(1) {
        let lint = section.split([' ', ':']).nth(1).unwrap_or_default();
        let results = section.lines().skip_while(|line| *line != "Failed in:");
        let messages = results.filter_map(|line| line.strip_prefix("  "));
        changes.extend(messages.map(|message| format!("{lint} {}", without_location(message))));
    }
    changes.sort();
    changes.dedup();
    changes
}

/// Cuts an ending such as `, previously in file src/lib.rs:7`, which unrelated edits would change.
fn without_location(message: &str) -> &str {
    match message.rsplit_once(" in ") {
        Some((text, location)) if location.contains(".rs:") => {
            text.trim_end_matches(" previously").trim_end_matches(',')
        }
        _ => message,
    }
}

fn is_permitted(list: &str, change: &str) -> bool {
    list.lines().any(|pattern| matches_pattern(pattern, change))
}

/// Each `*` in the pattern stands for any text.
fn matches_pattern(pattern: &str, text: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('*') else { return pattern == text };
    let Some(rest) = text.strip_prefix(head) else { return false };
    (0..=rest.len()).filter_map(|at| rest.get(at..)).any(|rest| matches_pattern(tail, rest))
}

#[cfg(test)]
mod tests {
    use super::{is_permitted, parse_report};

    #[test]
    fn a_report_yields_changes_without_locations() {
        let report = "
--- failure enum_variant_added: enum variant added on exhaustive enum ---

Description:
        ref: a link

Failed in:
  variant Code:New in src/error.rs:12

--- failure struct_missing: pub struct removed or renamed ---

Failed in:
  struct s3::Old, previously in file src/lib.rs:7
";
        assert_eq!(
            parse_report(report),
            ["enum_variant_added variant Code:New", "struct_missing struct s3::Old"]
        );
    }

    #[test]
    fn a_pattern_must_match_the_whole_change() {
        let list = "# *\n\n* added Code:*\nfirst missing Old\n";
        assert!(is_permitted(list, "second added Code:New"));
        assert!(is_permitted(list, "first missing Old"));
        assert!(!is_permitted(list, "second added Codec:New"));
        assert!(!is_permitted(list, "second missing Old"));
        assert!(!is_permitted(list, "first missing Older"));
    }
}
