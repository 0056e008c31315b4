//! Reads the named runs that the test tiers repeat.

use super::Job;
use anyhow::{Context as _, Result, ensure};

const FILE: &str = "jepsen/sim/scenarios.txt";
const DEEP_FILE: &str = "jepsen/sim/scenarios-deep.txt";

pub(super) fn of_cluster_tier() -> Result<Vec<Job>> {
    load(&[FILE])
}

pub(super) fn all() -> Result<Vec<Job>> {
    load(&[FILE, DEEP_FILE])
}

fn load(files: &[&str]) -> Result<Vec<Job>> {
    let texts = files.iter().map(|&file| std::fs::read_to_string(file).context(file.to_owned()));
    parse(&texts.collect::<Result<Vec<_>>>()?.join("\n")).with_context(|| files.join(" or "))
}

/// The lines that are neither empty nor comments.
pub(super) fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn parse(text: &str) -> Result<Vec<Job>> {
    let mut jobs: Vec<Job> = Vec::new();
    for line in entries(text) {
        let (name, arguments) =
            line.split_once(": ").with_context(|| format!("no name: {line}"))?;
        ensure!(jobs.iter().all(|job| job.name != name), "two scenarios are named {name}");
        jobs.push(Job::parse(name, arguments)?);
    }
    Ok(jobs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_has_a_unique_name_a_seed_and_options() {
        let jobs = parse("# why\n\nkills: --seed 7 --faults kill\n").unwrap();
        assert_eq!((&*jobs[0].name, jobs[0].seed), ("kills", 7));
        assert_eq!(jobs[0].more, ["--faults", "kill"]);
        for text in ["--seed 7", "a: --faults kill", "a: --seed x", "a: --seed 1\na: --seed 2"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_files_are_valid_together() {
        let paths = [FILE, DEEP_FILE].map(|file| format!("../../{file}"));
        load(&paths.each_ref().map(String::as_str)).unwrap();
    }
}
