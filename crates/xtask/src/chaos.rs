//! `cargo xtask chaos SCHEDULE`: which programs the harness strikes.
//!
//! People run a release build, so it is taken where it is newer than the dev build, which is built together with the harness
//! and therefore of now. An older one would show what other sources do.
//!
//! Unless `--from` or `--to` names a binary, a rolling upgrade starts from the last release, built from git history.
//! It ends at the current source, built with one more apply version so that the run also raises it (`docs/adr/0022`).

use crate::stages::{build, cargo};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::Path;
use std::process::Command;

const DEV: &str = "target/debug/ashlar";
pub(crate) const RELEASE: &str = "target/release/ashlar";
/// Where the program lies that stands for the next release.
const NEXT: &str = "target/jepsen/ashlar-next";
/// The commit of the last release.
const RELEASED_COMMIT: &str = "7885a45a18d7d6b703887320d3e0bd334072c23a";
/// Its binary, which is kept between runs.
const RELEASED: &str = "target/jepsen/ashlar-7885a45a";

/// What was asked, by the programs that fit unless others are named.
pub(crate) fn run(args: &[String]) -> Result<()> {
    build("ashlar")?;
    build("ashlar-chaos")?;
    let asked: Vec<&str> = args.iter().map(String::as_str).collect();
    let mut harness = Command::new("target/debug/ashlar-chaos");
    let status = harness.args(&asked).args(besides(&asked)?).status()?;
    ensure!(status.success(), "ashlar-chaos found something, or could not do its work");
    Ok(())
}

/// The deep tier's rolling upgrade, from the last release to the binary under test.
pub(crate) fn upgrade_from_release() -> Result<Command> {
    build_released()?;
    let mut harness = Command::new("target/debug/ashlar-chaos");
    harness.args(["rolling-upgrade", "--seed", "1", "--ashlar", DEV, "--from", RELEASED]);
    Ok(harness)
}

/// What the harness is told besides what was asked; builds what that names.
pub(crate) fn besides(asked: &[&str]) -> Result<Vec<&'static str>> {
    let mut more: Vec<&'static str> = Vec::new();
    if !names(asked, "--ashlar") {
        more.extend(["--ashlar", newest()]);
    }
    if needs_next(asked) {
        build_released()?;
        build_next(asked.iter().chain(&more).any(|arg| arg.ends_with(DEV)))?;
        more.extend(["--from", RELEASED, "--to", NEXT, "--must-raise"]);
    }
    Ok(more)
}

fn newest() -> &'static str {
    let built = |program: &str| fs::metadata(program).and_then(|facts| facts.modified()).ok();
    if built(RELEASE) > built(DEV) { RELEASE } else { DEV }
}

/// Whether an option is among what was asked, as `--option VALUE` or `--option=VALUE`.
fn names(asked: &[&str], option: &str) -> bool {
    asked.iter().any(|arg| arg.split('=').next() == Some(option))
}

fn needs_next(asked: &[&str]) -> bool {
    asked.contains(&"rolling-upgrade") && !names(asked, "--from") && !names(asked, "--to")
}

/// Builds it like the program under test and puts it aside: the build without the feature takes its place.
fn build_next(is_dev: bool) -> Result<()> {
    let (build, built) = match is_dev {
        // with the features that the dependencies have already
        true => ("build --workspace --bin ashlar --example million", DEV),
        false => ("build --release -p ashlar", RELEASE),
    };
    cargo(&format!("{build} --features ashlar/next-release"))?;
    fs::create_dir_all("target/jepsen")?;
    fs::copy(built, NEXT).context("putting the next release aside")?;
    cargo(build)
}

/// Builds the last release in its own directory, unless an earlier run did.
fn build_released() -> Result<()> {
    const SOURCE: &str = "target/jepsen/released-source";
    if Path::new(RELEASED).exists() {
        return Ok(());
    }
    fs::create_dir_all(SOURCE)?;
    let archive = format!("{SOURCE}/source.tar");
    let exported = Command::new("git").args(["archive", "-o", &archive, RELEASED_COMMIT]).status();
    ensure!(
        exported.is_ok_and(|status| status.success()),
        "cannot export commit {RELEASED_COMMIT}: run `git fetch --unshallow`, or name a released binary with --from"
    );
    let unpacked = Command::new("tar").args(["-xf", &archive, "-C", SOURCE]).status();
    ensure!(unpacked.context("cannot run tar")?.success(), "cannot unpack {archive}");
    cargo(&format!(
        "build --manifest-path {SOURCE}/Cargo.toml --target-dir {SOURCE}/target -p ashlar"
    ))?;
    fs::rename(format!("{SOURCE}/{DEV}"), RELEASED).context("cannot store the released binary")?;
    Ok(fs::remove_dir_all(SOURCE)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_names_a_program_gets_that_one() {
        assert_eq!(besides(&["smoke", "--ashlar", "old"]).unwrap(), Vec::<&str>::new());
        assert_eq!(besides(&["smoke", "--ashlar=old"]).unwrap(), Vec::<&str>::new());
        assert_eq!(besides(&["smoke", "--seed", "1"]).unwrap()[0], "--ashlar");
    }

    #[test]
    fn the_cached_binary_is_named_after_the_released_commit() {
        assert!(RELEASED.ends_with(&RELEASED_COMMIT[..8]));
    }

    #[test]
    fn an_upgrade_leads_to_the_next_release_unless_another_program_is_named() {
        assert!(needs_next(&["rolling-upgrade", "--seed", "1"]));
        assert!(!needs_next(&["rolling-upgrade", "--from", "old"]));
        assert!(!needs_next(&["rolling-upgrade", "--to=new"]));
        assert!(!needs_next(&["smoke"]));
    }
}
