//! The end-to-end suites: real clients against a demo, the manual's commands, and faults on real processes.
//!
//! This module selects suites from the table in `suites`, and turns them into jobs for the pool.

mod suites;

use crate::counts::{self, Counts};
use crate::pool::{self, Job};
use crate::python;
use crate::tiers::Tier;
use anyhow::{Result, ensure};
use std::num::NonZero;
use std::path::Path;
use std::process::Command;
use suites::{GROUPS, Group, Program, Suite};

const ASHLAR: &str = "target/debug/ashlar";
const OPERATOR: &str = "../operator/operate.py";
const TIMEOUT_SECONDS: u32 = 20 * 60;
const DEEP_TIMEOUT_SECONDS: u32 = 40 * 60;

#[derive(Debug, clap::Args)]
pub(crate) struct E2eArgs {
    /// Suites or groups to run, none of which may skip a test; the default is all suites
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// List the suites and their groups instead of running them
    #[arg(long)]
    list: bool,
    /// Run N suites at once; the default is as many as fit the cores
    #[arg(long, value_name = "N")]
    jobs: Option<NonZero<usize>>,
}

/// `cargo xtask e2e`.
pub(crate) fn command(args: &E2eArgs) -> Result<()> {
    let selected = select(&args.names)?;
    if args.list {
        println!("{:20}GROUP", "SUITE");
        for (group, suite) in selected {
            println!("{:20}{}", suite.name, group.name);
        }
        return Ok(());
    }
    let counts = pool::run(jobs(&selected)?, args.jobs)?;
    counts.report()?;
    ensure!(args.names.is_empty() || counts.skipped == 0, "a named suite must not skip any test");
    Ok(())
}

/// Runs the suites of a tier. Each suite of a higher tier counts as one skip.
pub(crate) fn run(tier: Tier) -> Result<Counts> {
    let (selected, higher): (Vec<_>, Vec<_>) = all().partition(|(group, _)| group.tier <= tier);
    let mut counts = pool::run(jobs(&selected)?, None)?;
    for (group, suite) in higher {
        counts.defer(1, &format!("{} (--{:?})", suite.name, group.tier).to_lowercase());
    }
    Ok(counts)
}

/// The groups that together hold every suite that only the deep tier runs.
pub(crate) fn groups() -> Vec<&'static str> {
    GROUPS.iter().filter(|group| group.tier == Tier::Deep).map(|group| group.name).collect()
}

pub(crate) fn group(name: &str) -> Result<Counts> {
    pool::run(jobs(&select(&[name.to_owned()])?)?, None)
}

/// Random sequences of the operator test, with upgrades from the binary `released`.
pub(crate) fn operator_test(seeds: &str, released: &str) -> Result<Counts> {
    run_script(OPERATOR, &["--seeds", seeds, "--from", released])
}

/// Upgrades a node in which the binary `released` has stored policies that are now refused.
pub(crate) fn stored_policies_test(released: &str) -> Result<Counts> {
    run_script("test_stored_policies.py", &[released])
}

fn run_script(file: &str, arguments: &[&str]) -> Result<Counts> {
    let words = script(&python::with_clients()?, file, "");
    counts::of_suite(Command::new(&words[0]).args(&words[1..]).args(arguments))
}

fn all() -> impl Iterator<Item = (&'static Group, &'static Suite)> {
    GROUPS.iter().flat_map(|group| group.suites.iter().map(move |suite| (group, suite)))
}

fn select(names: &[String]) -> Result<Vec<(&'static Group, &'static Suite)>> {
    let has_name =
        |(group, suite): (&Group, &Suite), name: &str| name == group.name || name == suite.name;
    for name in names {
        ensure!(
            all().any(|entry| has_name(entry, name)),
            "unknown suite or group {name:?}; `cargo xtask e2e --list` shows the suites, and the groups are quick, cluster, {}",
            groups().join(", ")
        );
    }
    Ok(all()
        .filter(|entry| names.is_empty() || names.iter().any(|name| has_name(*entry, name)))
        .collect())
}

/// Also creates the Python environments, because the jobs cannot reach the package index.
fn jobs(selected: &[(&Group, &Suite)]) -> Result<Vec<Job>> {
    ensure!(Path::new(ASHLAR).exists(), "{ASHLAR} is missing: run `cargo build --workspace` first");
    let python = python::with_clients()?;
    let (mut jobs, mut demo) = (Vec::new(), None);
    for &(group, &Suite { name, program, seconds, needs }) in selected {
        let timeout_seconds =
            if group.tier == Tier::Deep { DEEP_TIMEOUT_SECONDS } else { TIMEOUT_SECONDS };
        let job = |name: &str, command| Job {
            name: name.to_owned(),
            command,
            needs,
            seconds,
            timeout_seconds,
        };
        match program {
            Program::OnDemo(file) => {
                let demo = demo.get_or_insert_with(|| Job {
                    seconds: 0,
                    ..job("demo", script(&python, "on_demo.py", ""))
                });
                demo.command.push(file.to_owned());
                demo.seconds += seconds;
            }
            Program::Script(environment) => {
                let file = format!("test_{}.py", name.replace('-', "_"));
                jobs.push(job(name, script(&environment()?, &file, "")));
            }
            Program::Operator { arguments, parts } => jobs.extend((1..=parts).map(|part| {
                let arguments = format!("{arguments} --part {part}/{parts} --jobs 1");
                job(&format!("{name}-{part}"), script(&python, OPERATOR, &arguments))
            })),
            Program::Harness(line) => {
                jobs.push(job(
                    name,
                    format!("target/debug/{line}").split(' ').map(str::to_owned).collect(),
                ));
            }
        }
    }
    jobs.extend(demo);
    Ok(jobs)
}

fn script(python: &Path, file: &str, arguments: &str) -> Vec<String> {
    let mut words = vec![python.display().to_string()];
    let line = format!("-u -B jepsen/clients/{file} {ASHLAR} {arguments}");
    words.extend(line.split_whitespace().map(str::to_owned));
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn selected(names: &[&str]) -> Result<Vec<&'static str>> {
        let names: Vec<_> = names.iter().map(ToString::to_string).collect();
        Ok(select(&names)?.iter().map(|(_, suite)| suite.name).collect())
    }

    #[test]
    fn a_suite_is_selected_once_by_its_name_or_its_group() {
        assert_eq!(
            selected(&["chaos", "boto", "deep-faults"]).unwrap(),
            ["boto", "powercut", "kill-long", "chaos"]
        );
        let error = selected(&["boto", "bot"]).unwrap_err().to_string();
        assert!(error.starts_with("unknown suite or group \"bot\""), "{error}");
    }

    #[test]
    fn names_are_unique() {
        let mut seen = BTreeSet::new();
        for name in all().map(|(_, suite)| suite.name).chain(GROUPS.iter().map(|group| group.name))
        {
            assert!(seen.insert(name), "{name}");
        }
    }

    #[test]
    fn every_test_script_is_a_suite() {
        let suites = selected(&[]).unwrap();
        for entry in std::fs::read_dir("../../jepsen/clients").unwrap() {
            let file = entry.unwrap().file_name().into_string().unwrap().replace('_', "-");
            if let Some(name) = file.strip_prefix("test-").and_then(|rest| rest.strip_suffix(".py"))
            {
                let is_piece = ["stored-policies", "install", "aarch64"].contains(&name);
                assert!(suites.contains(&name) || is_piece, "{name} never runs");
            }
        }
    }
}
