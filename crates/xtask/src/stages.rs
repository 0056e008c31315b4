//! The stages of a run, and how long each took.

use anyhow::{Context, Result, ensure};
use std::ffi::OsStr;
use std::process::Command;
use std::time::{Duration, Instant};

/// What has run so far.
#[derive(Default)]
pub(crate) struct Stages {
    done: Vec<(&'static str, Duration, bool)>,
}

impl Stages {
    /// Runs a stage and notes its time.
    pub(crate) fn run<T>(
        &mut self,
        name: &'static str,
        stage: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let began = Instant::now();
        let outcome = stage();
        self.done.push((name, began.elapsed(), outcome.is_ok()));
        outcome.with_context(|| format!("stage {name}"))
    }

    /// Says what each stage took.
    pub(crate) fn print(&self) {
        for (name, took, good) in &self.done {
            eprintln!(
                "{:>8.1} s  {name}{}",
                took.as_secs_f64(),
                if *good { "" } else { "  FAILED" }
            );
        }
    }
}

/// Builds a program of the workspace as the tests have it: alone it would choose other features of its dependencies, and build
/// much of them again. So it would without the example: only for tests and examples cargo heeds the features that these need.
pub(crate) fn build(program: &str) -> Result<()> {
    cargo(&format!("build --workspace --bin {program} --example million"))
}

/// Builds the binary and these programs with the `dist` profile, in one command so that they share their dependencies.
pub(crate) fn build_dist(programs: &[&str]) -> Result<()> {
    let packages: String = programs.iter().flat_map(|program| [" -p ", program]).collect();
    cargo(&format!("build --profile dist -p ashlar{packages}"))
}

/// Runs cargo with these arguments.
pub(crate) fn cargo(args: &str) -> Result<()> {
    println!("$ cargo {args}");
    ensure!(cargo_command(args).status()?.success(), "cargo {args} failed");
    Ok(())
}

/// Cargo in the build environment. Rustdoc warnings are errors.
pub(crate) fn cargo_command(args: &str) -> Command {
    let mut command = in_build_environment("cargo");
    command.args(args.split(' ')).env("RUSTDOCFLAGS", "-D warnings");
    command
}

/// A program that may run Cargo, with a wrapper that leaves most test executables unoptimised.
///
/// Nothing here may change Cargo's fingerprints, or `cargo run` and xtask would each compile everything.
pub(crate) fn in_build_environment(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // `cargo run` sets these for xtask. The build script of `ring` watches them, so they would invalidate other builds.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    if std::env::var_os("RUSTC_WRAPPER").is_none()
        && let Ok(wrapper) = std::path::absolute(".ci/rustc")
    {
        command.env("RUSTC_WRAPPER", wrapper);
    }
    command
}
