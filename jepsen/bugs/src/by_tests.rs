//! `--tests`: checks that each test in [`TESTED`] passes without its bug and fails with it.

use anyhow::{Context, Result, ensure};
use ashlar_bugs::{TESTED, Tested};
use std::process::{Command, Stdio};

pub(crate) fn run(only: Option<&str>) -> Result<()> {
    let chosen: Vec<_> = TESTED.iter().filter(|bug| only.is_none_or(|id| id == bug.id)).collect();
    ensure!(!chosen.is_empty(), "no test is listed for this bug");
    let mut missed = Vec::new();
    for bug in chosen {
        let clean = test_output(bug, "")?;
        ensure!(
            clean.matches("ok. 1 passed").count() == 1,
            "{} does not pass without the bug:\n{clean}",
            bug.test
        );
        if test_output(bug, bug.id)?.contains("FAILED. 0 passed; 1 failed") {
            println!("{}: caught by {}", bug.id, bug.test);
        } else {
            println!("{}: NOT CAUGHT: {}", bug.id, bug.what);
            missed.push(bug.id);
        }
    }
    ensure!(missed.is_empty(), "not caught: {}", missed.join(", "));
    crate::print_totals();
    Ok(())
}

pub(crate) fn build() -> Result<()> {
    for bug in TESTED {
        ensure!(cargo_test(bug).arg("--no-run").status()?.success(), "cannot build {}", bug.test);
    }
    Ok(())
}

fn cargo_test(bug: &Tested) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // With `-p`, each package would build its dependencies again, with other features.
    command.args(["test", "--workspace", "--features", "ashlar-types/seeded-bugs"]);
    command.args(bug.target.split(' '));
    command
}

fn test_output(bug: &Tested, enabled: &str) -> Result<String> {
    let output = cargo_test(bug)
        .arg(bug.test)
        .env("ASHLAR_SEEDED_BUG", enabled)
        .stderr(Stdio::inherit())
        .output()
        .context("cannot run cargo")?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
