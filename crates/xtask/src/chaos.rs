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
const RELEASE: &str = "target/release/ashlar";
pub(crate) const DIST: &str = "target/dist/ashlar";
/// Where the program lies that stands for the next release.
const NEXT: &str = "target/jepsen/ashlar-next";
/// The released commits, newest first.
pub(crate) const RELEASES: [Release; 3] = [
    Release {
        commit: "6d50f151f5e285800d615f40811d2c6355c704f6",
        binary: "target/jepsen/ashlar-6d50f151",
    },
    Release {
        commit: "ff7657502cefafb01c1a76da4affd3da0fac2659",
        binary: "target/jepsen/ashlar-ff765750",
    },
    Release {
        commit: "7885a45a18d7d6b703887320d3e0bd334072c23a",
        binary: "target/jepsen/ashlar-7885a45a",
    },
];

#[derive(Clone, Copy)]
pub(crate) struct Release {
    commit: &'static str,
    /// Kept between runs. A prebuilt binary can be copied or linked here.
    pub(crate) binary: &'static str,
}

impl Release {
    /// The release with this abbreviated commit.
    pub(crate) fn named(name: &str) -> Result<Self> {
        let found = RELEASES.into_iter().find(|release| release.name() == name);
        found.with_context(|| {
            format!("{name} is not one of {}", RELEASES.map(Self::name).join(", "))
        })
    }

    /// The abbreviated commit.
    pub(crate) fn name(self) -> &'static str {
        &self.commit[..8]
    }

    /// Unpacks the released tree into the directory `source`.
    pub(crate) fn export(self, source: &str) -> Result<()> {
        let commit = self.commit;
        fs::create_dir_all(source)?;
        let archive = format!("{source}/source.tar");
        let exported = Command::new("git").args(["archive", "-o", &archive, commit]).status();
        ensure!(
            exported.is_ok_and(|status| status.success()),
            "cannot export commit {commit}: run `git fetch --unshallow`"
        );
        let unpacked = Command::new("tar").args(["-xf", &archive, "-C", source]).status();
        ensure!(unpacked.context("cannot run tar")?.success(), "cannot unpack {archive}");
        Ok(())
    }
}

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

/// The deep tier's rolling upgrade, from a release to the binary under test.
pub(crate) fn upgrade_from(release: Release) -> Command {
    let mut harness = Command::new("target/debug/ashlar-chaos");
    harness.args(["rolling-upgrade", "--seed", "1", "--ashlar", DEV, "--from", release.binary]);
    harness
}

/// What the harness is told besides what was asked; builds what that names.
pub(crate) fn besides(asked: &[&str]) -> Result<Vec<&'static str>> {
    let mut more: Vec<&'static str> = Vec::new();
    if !names(asked, "--ashlar") {
        more.extend(["--ashlar", newest()]);
    }
    if needs_next(asked) {
        build_released(RELEASES[0])?;
        let is_tested =
            |program: &&str| asked.iter().chain(&more).any(|arg| arg.ends_with(program));
        build_next([DEV, DIST].into_iter().find(is_tested).unwrap_or(RELEASE))?;
        more.extend(["--from", RELEASES[0].binary, "--to", NEXT, "--must-raise"]);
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
fn build_next(built: &str) -> Result<()> {
    let build = match built {
        DEV => "build",
        DIST => "build --profile dist",
        _ => "build --release",
    };
    cargo(&format!("{build} --features ashlar/next-release"))?;
    fs::create_dir_all("target/jepsen")?;
    fs::copy(built, NEXT).context("putting the next release aside")?;
    cargo(build)
}

/// Builds a release in its own directory, unless its binary exists.
pub(crate) fn build_released(release: Release) -> Result<()> {
    let binary = release.binary;
    if Path::new(binary).exists() {
        return Ok(());
    }
    let source = &format!("{binary}-source");
    release.export(source).with_context(|| format!("no prebuilt binary at {binary}"))?;
    // These releases do not have the settings in their profiles.
    let settings = "--config profile.dev.codegen-units=1 --config profile.dev.debug=false --config build.incremental=false";
    cargo(&format!(
        "build --manifest-path {source}/Cargo.toml --target-dir {source}/target -p ashlar {settings}"
    ))?;
    fs::rename(format!("{source}/{DEV}"), binary).context("cannot store the released binary")?;
    Ok(fs::remove_dir_all(source)?)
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
        assert!(RELEASES.iter().all(|release| release.binary.ends_with(&release.commit[..8])));
    }

    #[test]
    fn an_upgrade_leads_to_the_next_release_unless_another_program_is_named() {
        assert!(needs_next(&["rolling-upgrade", "--seed", "1"]));
        assert!(!needs_next(&["rolling-upgrade", "--from", "old"]));
        assert!(!needs_next(&["rolling-upgrade", "--to=new"]));
        assert!(!needs_next(&["smoke"]));
    }
}
