//! House rules that no compiler knows.
//!
//! Every crate has a README; no file in the repository exceeds 1 MiB, but for histories of the last chaos run, which have a
//! bound together; nothing is left to do in code; every format page is named by the code that tests its bytes; no path
//! of one particular machine is written down; every page of the book is in its summary; no debug assertion is written where
//! the profiles leave it out; the binary and the tests use the same features of each dependency.

use crate::verify::histories::{BYTES_MAX as KEPT_BYTES_MAX, DIR as KEPT};
use anyhow::{Context, Result, ensure};
use cargo_metadata::{MetadataCommand, Package};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Larger files belong elsewhere: a clone carries them for ever.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Words that mean "not written yet", and homes of particular machines. Split, so that this file passes its own rules.
const UNFINISHED: [&str; 2] = [concat!("todo", "!("), concat!("unimplemented", "!(")];
const MACHINE_PATHS: [&str; 3] =
    [concat!("/ho", "me/"), concat!("/ro", "ot/"), concat!("/wo", "rk/")];
const DEBUG_ASSERTION: &str = concat!("debug_", "assert");
/// In these, debug assertions are off but for the crates that they name.
const PROFILES_OF_TESTS: [&str; 2] = ["dev", "sweep"];

/// Fails with every finding.
pub(crate) fn check() -> Result<()> {
    let files = repository_files()?;
    let mut findings = Vec::new();
    for file in &files {
        findings.extend(judge(file));
    }
    findings.extend(too_many_histories(&files));
    findings.extend(crates_without_readme(&files));
    findings.extend(formats_without_test(&files));
    findings.extend(pages_without_summary(&files));
    findings.extend(assertions_left_out(&files)?);
    findings.extend(packages_compiled_twice()?);
    ensure!(findings.is_empty(), "{}", findings.join("; "));
    Ok(())
}

pub(crate) fn repository_files() -> Result<Vec<String>> {
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--exclude-standard"])
        .output()
        .context("git ls-files")?;
    ensure!(
        output.status.success(),
        "git ls-files failed: this check reads the repository's list of files"
    );
    let files = String::from_utf8(output.stdout)?
        .lines()
        .map(str::to_owned)
        .filter(|file| Path::new(file).exists())
        .collect();
    Ok(files)
}

fn judge(file: &str) -> Vec<String> {
    let mut findings = Vec::new();
    let bytes = fs::read(file).unwrap_or_default();
    if bytes.len() as u64 > FILE_BYTES_MAX && !file.starts_with(KEPT) {
        findings.push(format!("{file} has {} bytes, {FILE_BYTES_MAX} are allowed", bytes.len()));
    }
    let Ok(text) = String::from_utf8(bytes) else { return findings };
    let unfinished =
        UNFINISHED.iter().filter(|word| file.ends_with(".rs") && text.contains(**word));
    findings.extend(unfinished.map(|word| format!("{file} contains {word}")));
    let paths = MACHINE_PATHS.iter().filter(|path| text.contains(**path));
    findings.extend(paths.map(|path| format!("{file} names {path}, a path of one machine")));
    findings
}

fn too_many_histories(files: &[String]) -> Option<String> {
    let kept = files.iter().filter(|file| file.starts_with(KEPT));
    let bytes: u64 = kept.filter_map(|file| fs::metadata(file).ok()).map(|facts| facts.len()).sum();
    (bytes > KEPT_BYTES_MAX)
        .then(|| format!("{KEPT} has {bytes} bytes, {KEPT_BYTES_MAX} are allowed"))
}

fn packages_compiled_twice() -> Result<Vec<String>> {
    let features = |selection: &str| -> Result<BTreeSet<String>> {
        let args = format!("tree {selection} --prefix none --format {{p}}[{{f}}]");
        let output = crate::stages::cargo_command(&args).output()?;
        ensure!(output.status.success(), "cargo {args} failed");
        let text = String::from_utf8(output.stdout)?;
        Ok(text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
    };
    let binary = features("--package ashlar --edges normal,no-proc-macro")?;
    let tests = features("--workspace --edges normal,dev,no-proc-macro")?;
    Ok(binary.difference(&tests).map(|line| format!("the tests enable more than {line}")).collect())
}

fn crates_without_readme(files: &[String]) -> Vec<String> {
    let manifests = files.iter().filter(|file| file.ends_with("/Cargo.toml"));
    let homes = manifests.map(|file| file.trim_end_matches("Cargo.toml"));
    homes
        .filter(|home| !Path::new(home).join("README.md").exists())
        .map(|home| format!("{home} has no README.md"))
        .collect()
}

fn formats_without_test(files: &[String]) -> Vec<String> {
    let named = |page: &str| {
        let sources = files.iter().filter(|file| file.ends_with(".rs"));
        sources
            .into_iter()
            .any(|file| fs::read_to_string(file).is_ok_and(|text| text.contains(page)))
    };
    let pages = files.iter().filter(|file| file.starts_with("docs/formats/"));
    pages
        .filter(|page| !named(page))
        .map(|page| format!("no source names {page}: the test of its bytes should"))
        .collect()
}

fn pages_without_summary(files: &[String]) -> Vec<String> {
    let summary = fs::read_to_string("docs/SUMMARY.md").unwrap_or_default();
    let pages = files
        .iter()
        .filter_map(|file| file.strip_prefix("docs/"))
        .filter(|page| page.ends_with(".md") && *page != "SUMMARY.md");
    pages
        .filter(|page| !summary.contains(&format!("({page})")))
        .map(|page| format!("docs/{page} is not in docs/SUMMARY.md"))
        .collect()
}

fn assertions_left_out(files: &[String]) -> Result<Vec<String>> {
    let manifest = fs::read_to_string("Cargo.toml").context("reading Cargo.toml")?;
    let workspace = MetadataCommand::new().no_deps().exec()?;
    let asserts = |file: &&String| {
        file.ends_with(".rs")
            && fs::read_to_string(file).is_ok_and(|text| text.contains(DEBUG_ASSERTION))
    };
    let mut findings = Vec::new();
    for file in files.iter().filter(asserts) {
        let path = workspace.workspace_root.join(file);
        let is_home = |package: &&Package| {
            package.manifest_path.parent().is_some_and(|home| path.starts_with(home))
        };
        let Some(Package { name, .. }) = workspace.packages.iter().find(is_home) else { continue };
        let off = PROFILES_OF_TESTS.iter().filter(|profile| !asserts_in(&manifest, profile, name));
        findings.extend(off.map(|profile| {
            format!(
                "{file} has a debug assertion that never runs: add `{name} = {{ debug-assertions = true }}` to [profile.{profile}.package]"
            )
        }));
    }
    Ok(findings)
}

/// Whether a profile of the manifest switches debug assertions on for a package.
fn asserts_in(manifest: &str, profile: &str, package: &str) -> bool {
    let (head, key) = (format!("[profile.{profile}.package]"), format!("{package} = "));
    let table = manifest.lines().skip_while(|line| *line != head).skip(1);
    table
        .take_while(|line| !line.starts_with('['))
        .any(|line| line.starts_with(&key) && line.contains("debug-assertions = true"))
}

#[cfg(test)]
mod tests {
    use super::{asserts_in, judge};

    #[test]
    fn assertions_are_on_only_for_the_package_and_the_profile_that_say_so() {
        let manifest = "[profile.dev.package]\n\
            a = { debug-assertions = true }\n\
            b = { opt-level = 0 }\n\
            cc = { debug-assertions = true }\n\
            [profile.sweep.package]\n\
            b = { debug-assertions = true }\n";
        let on = |profile| ["a", "b", "c"].map(|package| asserts_in(manifest, profile, package));
        assert_eq!(on("dev"), [true, false, false]);
        assert_eq!(on("sweep"), [false, true, false]);
    }

    #[test]
    fn a_finding_names_its_file_and_reason() {
        let path = std::env::temp_dir().join(format!("tidy-{}.rs", std::process::id()));
        std::fs::write(&path, concat!("fn f() { todo", "!() } // /ho", "me/somebody")).unwrap();
        let findings = judge(path.to_str().unwrap());
        std::fs::remove_file(&path).unwrap();
        assert_eq!(findings.len(), 2, "{findings:?}");
    }
}
