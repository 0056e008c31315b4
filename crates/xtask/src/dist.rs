//! `cargo xtask dist`, which runs `cluster/dist`, and the pieces of `verify` that test what it builds.

use crate::counts::{self, Counts};
use crate::{python, stages};
use anyhow::{Context, Result, ensure};
use std::path::{Path, absolute};
use std::process::Command;
use std::{env, fs};

const FILES: &str = "target/release-files";
const BINARIES: [&str; 2] = [
    "target/packaging/build/x86_64-unknown-linux-gnu/dist/ashlar",
    "target/packaging/build/aarch64-unknown-linux-gnu/dist/ashlar",
];
const FROM_GIT: &str = "target/packaging/from-git";
const SECOND_CHECKOUT: &str = "target/packaging/second";
const EMULATED: &str = "jepsen/clients/emulated.py";
/// The Rust tests that run under emulation, as Cargo's selection and the name filters: everything that computes or
/// stores bytes, and the data of each release, which was written on x86-64.
const EMULATED_TESTS: [(&str, &str); 4] = [
    (
        "--lib -p ashlar-types -p ashlar-placement -p ashlar-erasure -p ashlar-crc -p ashlar-md5 -p ashlar-compress -p ashlar-crypto",
        "",
    ),
    ("--test encryption -p ashlar-crypto", ""),
    (
        "--lib -p ashlar-catalog -p ashlar-wal -p ashlar-map -p ashlar-store -p ashlar-meta -p ashlar-client -p ashlar-s3 -p ashlar-flow -p ashlar-server",
        "format bytes:: cursor:: index:: old_disks:: codec:: snapshot:: archive:: frames:: checksum:: site::protocol:: kept_map:: sealed:: record:: backup::",
    ),
    ("--test binary", "release::data::"),
];

pub(crate) fn run(args: &[String]) -> Result<()> {
    succeed(script()?.args(args))
}

/// Builds the release, and installs from a git URL, which unlike a checkout ignores `.cargo/config.toml`.
pub(crate) fn build_for_installing() -> Result<()> {
    run(&[])?;
    let install =
        format!("install --locked --root {FROM_GIT} --target-dir {FROM_GIT}/build ashlar");
    let url = format!("file://{}", env::current_dir()?.display());
    succeed(stages::cargo_command(&install).args(["--git", &url, "--rev", &head()?]))
}

pub(crate) fn test_installing() -> Result<Counts> {
    let mut test = Command::new(python::with_clients()?);
    test.args(["-uB", "jepsen/clients/test_install.py", &format!("{FROM_GIT}/bin/ashlar"), FILES]);
    counts::of_suite(&mut test)
}

/// Builds the release here, and in another checkout that also reaches Cargo's home by another path.
pub(crate) fn build_twice() -> Result<()> {
    run(&[])?;
    let git = |args: &[&str]| succeed(Command::new("git").args(args));
    git(&["init", "--quiet", SECOND_CHECKOUT])?;
    git(&["-C", SECOND_CHECKOUT, "fetch", "--quiet", "--update-shallow", "../../..", "HEAD"])?;
    git(&["-C", SECOND_CHECKOUT, "checkout", "--quiet", "--force", "--detach", "FETCH_HEAD"])?;
    let home = absolute("target/packaging/cargo-home")?;
    if !home.is_symlink() {
        let original = env::var_os("CARGO_HOME").context("run this through Cargo")?;
        std::os::unix::fs::symlink(original, &home)?;
    }
    succeed(script()?.current_dir(SECOND_CHECKOUT).env("CARGO_HOME", home))
}

pub(crate) fn compare_builds() -> Result<()> {
    let sums = |root: &str| fs::read_to_string(Path::new(root).join(FILES).join("SHA256SUMS"));
    let (first, second) = (sums(".")?, sums(SECOND_CHECKOUT)?);
    ensure!(first == second, "two builds differ:\n{first}\n{second}");
    println!("{} files are identical", first.lines().count());
    Ok(())
}

pub(crate) fn build_for_emulation() -> Result<()> {
    run(&[])?;
    EMULATED_TESTS
        .iter()
        .try_for_each(|(selection, _)| succeed(cross_test(selection)?.arg("--no-run")))
}

pub(crate) fn test_under_emulation() -> Result<Counts> {
    let python = python::with_clients()?;
    let mut suite = Command::new(&python);
    suite.args(["-B", EMULATED]).arg(&python).args(["-uB", "jepsen/clients/test_aarch64.py"]);
    let mut counts = counts::of_suite(suite.args(BINARIES))?;
    for (selection, filters) in EMULATED_TESTS {
        let mut test = cross_test(selection)?;
        test.args(["--no-fail-fast", "--", "--skip", "deep::", "--skip", "crash_states::"]);
        let results = counts::of_cargo_test(test.args(filters.split_whitespace()))?;
        ensure!(!results.is_empty(), "no test matches {selection} {filters}");
        counts.add(results);
    }
    Ok(counts)
}

/// `cargo test` for aarch64. With the binary's package selected, all selections share their dependencies.
fn cross_test(selection: &str) -> Result<Command> {
    let python = python::for_packaging()?;
    let mut command = stages::in_build_environment(python.with_file_name("cargo-zigbuild"));
    command.args(["test", "--locked", "--target=aarch64-unknown-linux-gnu", "-p", "ashlar"]);
    command.args(selection.split(' ')).env("CARGO_ZIGBUILD_PYTHON_PATH", python);
    let runner = format!("python3 -B {}", absolute(EMULATED)?.display());
    command.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER", runner);
    Ok(command)
}

fn script() -> Result<Command> {
    let mut command = Command::new(python::for_packaging()?);
    command.args(["-uB", "cluster/dist/dist.py"]);
    Ok(command)
}

fn head() -> Result<String> {
    let output = Command::new("git").args(["rev-parse", "HEAD"]).output()?;
    ensure!(output.status.success(), "git rev-parse failed");
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}

fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(status.success(), "{command:?} failed");
    Ok(())
}
