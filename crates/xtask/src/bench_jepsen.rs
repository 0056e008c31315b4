//! Measures what it costs to look for bugs: the simulation, as a full run builds it, and the checkers of a release build.

use crate::bench::{append, described, facts, write_page};
use crate::goals::{Goal, Row, at, measure, row, table};
use crate::sim::{Length, Program, sweep};
use crate::stages::cargo;
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::fmt::Write as _;

/// Always the same, so that one run can be compared with another.
const SEEDS: std::ops::RangeInclusive<u64> = 1..=100;
const CHECKER: &str = "examples/million";

const ROWS: [Row; 8] = [
    row("Seeds per minute, two processes", "", Goal::None, |run| {
        at(run, "/simulation/seeds_a_minute")
    }),
    row("Simulated seconds per second", "", Goal::None, |run| {
        at(run, "/simulation/simulated_seconds_a_second")
    }),
    row("CPU per seed", "s", Goal::AtMost(2.0), |run| at(run, "/simulation/cpu_seconds_a_seed")),
    row("Parsing a million operations", "cpu-s", Goal::None, |run| {
        at(run, "/keys_1000/plain/read_cpu_seconds")
    }),
    row("Checking a million PUTs and GETs, 1,000 keys", "cpu-s", Goal::None, |run| {
        at(run, "/keys_1000/plain/judge_cpu_seconds")
    }),
    row("… one key", "cpu-s", Goal::None, |run| at(run, "/keys_1/plain/judge_cpu_seconds")),
    row("With deletes and conditional writes, 1,000 keys", "cpu-s", Goal::None, |run| {
        at(run, "/keys_1000/conditional/judge_cpu_seconds")
    }),
    row("… one key", "cpu-s", Goal::None, |run| at(run, "/keys_1/conditional/judge_cpu_seconds")),
];

/// Measures, and writes both files.
pub(crate) fn run() -> Result<()> {
    Program::Optimised.build()?;
    cargo("build --profile dist -p ashlar-check --example million")?;
    let mut line = facts()?;
    line["jepsen"] = json!(true);
    let seeds: Vec<u64> = SEEDS.collect();
    let found = sweep(Program::Optimised, &seeds, &[], Length::Whole)?;
    ensure!(found.bad.is_empty(), "a run that finds something measures nothing: {:?}", found.bad);
    line["simulation"] = json!({
        "seeds": seeds.len(),
        "seeds_a_minute": found.seeds_a_minute(),
        "simulated_seconds_a_second": found.simulated_seconds / found.real_seconds,
        "cpu_seconds_a_seed": found.cpu_seconds / seeds.len() as f64,
    });
    line["keys_1000"] = measure(CHECKER, "1000000 1000")?;
    line["keys_1"] = measure(CHECKER, "1000000 1")?;
    append(&line)?;
    write_page()
}

/// The section of the newest run; nothing where there is none.
pub(crate) fn section(page: &mut String, lines: &[Value]) -> Result<()> {
    let Some(run) = lines.iter().rev().find(|run| run["jepsen"] == true) else { return Ok(()) };
    writeln!(
        page,
        "\n## Simulation and checkers\n\n`cargo xtask bench jepsen` runs {} seeds on the optimised simulator. The checked histories have {} clients, \
         and 2% of their writes have an unknown outcome. Checking used one core and at most {} MiB.\n",
        at(run, "/simulation/seeds"),
        at(run, "/keys_1/clients"),
        at(run, "/keys_1/conditional/peak_mib"),
    )?;
    writeln!(page, "{}\n", described(run))?;
    table(page, run, &ROWS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_seed_and_a_million_operations_cost_stands_on_the_page() {
        let run = json!({
            "jepsen": true,
            "simulation": { "seeds_a_minute": 90.0, "cpu_seconds_a_seed": 1.3 },
            "keys_1000": { "plain": { "judge_cpu_seconds": 0.5 } },
        });
        let mut page = String::new();
        section(&mut page, &[run]).unwrap();
        for part in [
            "| Seeds per minute, two processes | 90.00 ",
            "| CPU per seed | 1.30 s | <= 2 | met |",
            "| Checking a million PUTs and GETs, 1,000 keys | 0.50 cpu-s |",
        ] {
            assert!(page.contains(part), "{part} is missing in {page}");
        }
    }
}
