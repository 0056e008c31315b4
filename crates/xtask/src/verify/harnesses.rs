//! Runs the fault harnesses, and extracts the figures that a verification records.

use crate::chaos::{self, DIST};
use crate::sim::{self, Length, Program};
use crate::stages::{build, build_dist};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fmt, fs};

const PARTITIONS: [&str; 5] = ["isolate", "isolate-zone", "one-way", "bridge", "ring"];

/// The error of a run that found no fault but did not check everything.
#[derive(Debug)]
pub(super) struct Inconclusive(pub(super) &'static str);

impl fmt::Display for Inconclusive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "inconclusive: {}", self.0)
    }
}

pub(super) fn sweep(
    program: Program,
    base: u64,
    count: u64,
    minutes: Option<u64>,
    figures: &mut Value,
) -> Result<()> {
    let seeds: Vec<u64> = (base..base.saturating_add(count)).collect();
    let until = |minutes| Length::Until(Instant::now() + Duration::from_mins(minutes));
    let sweep = sim::sweep(program, &seeds, &[], minutes.map_or(Length::Whole, until))?;
    *figures = json!({
        "count": sweep.seeds,
        "simulated_minutes": (sweep.simulated_seconds / 60.0).round(),
        "findings": sweep.bad.len(),
        "found_by": sweep.bad,
        "struck": sweep.struck,
    });
    sim::judge(&sweep)
}

/// Builds what a schedule needs to test the `dist` binary, and returns its command.
pub(super) fn build_chaos(schedule: &str) -> Result<Command> {
    crate::python::with_clients()?;
    build_dist(&[])?;
    build("ashlar-chaos")?;
    let args = [schedule, "--ashlar", DIST];
    let mut command = Command::new("target/debug/ashlar-chaos");
    command.args(args).args(chaos::besides(&args)?);
    Ok(command)
}

pub(super) fn chaos(
    schedule: &str,
    seed: u64,
    minutes: Option<u64>,
    figures: &mut Value,
) -> Result<()> {
    let mut command = build_chaos(schedule)?;
    command.arg(format!("--seed={seed}")).args(minutes.map(|count| format!("--minutes={count}")));
    let (passed, lines) = capture(&mut command)?;
    let output = format!("target/jepsen/chaos-{schedule}-{seed}");
    if let Ok(verdict) = fs::read(format!("{output}/verdict.json")) {
        let verdict: Value = serde_json::from_slice(&verdict)?;
        *figures = chaos_figures(&verdict);
        figures["output"] = json!(output);
        figures["kept"] = json!(format!("{seed}-{schedule}"));
        ensure!(figures["findings"] == 0, "the history has anomalies; see {output}");
        ensure!(verdict["verdict"] != "inconclusive", Inconclusive("the checker gave no verdict"));
    }
    judge(passed, &lines)
}

fn chaos_figures(verdict: &Value) -> Value {
    let list = |path: &str| verdict.pointer(path).and_then(Value::as_array).into_iter().flatten();
    let (mut kills, mut power_cuts, mut partitions) = (0, 0, 0);
    let mut gaps_ms: BTreeMap<&str, u64> = BTreeMap::new();
    for gap in list("/availability/gaps") {
        // the fault, then its nodes
        let mut words = gap["fault"].as_str().unwrap_or_default().split_whitespace();
        let fault = words.next().unwrap_or_default();
        let nodes = words.count();
        match fault {
            "kill" | "kill-all" => kills += nodes,
            _ if fault.starts_with("power-cut") => power_cuts += nodes,
            _ if PARTITIONS.contains(&fault) => partitions += 1,
            _ => {}
        }
        let longest = gaps_ms.entry(fault).or_default();
        *longest = gap["longest_us"].as_u64().unwrap_or_default().div_ceil(1_000).max(*longest);
    }
    json!({
        "count": verdict["operations"],
        "minutes": (list("/availability/seconds").count() / 6) as f64 / 10.0,
        "findings": list("/anomalies").count(),
        "faults": list("/availability/gaps").count(),
        "kills": kills,
        "power_cuts": power_cuts,
        "partitions": partitions,
        "gaps_ms": gaps_ms,
    })
}

pub(super) fn power_cuts(seed: u64, figures: &mut Value) -> Result<()> {
    // Four engines take turns, so 200 of the cuts test the shard store.
    let args = ["--kills", "1000", "--cuts", "800", "--seed", &seed.to_string()];
    let (passed, lines) = capture(Command::new("target/debug/ashlar-powercut").args(args))?;
    let sum = |method: &str, count: fn(&str) -> Option<u64>| -> u64 {
        lines.iter().filter(|line| line.contains(method)).filter_map(|line| count(line)).sum()
    };
    let (write_log, shutdown) = (" by write log", " by shutdown");
    *figures = json!({
        "kills": sum("kill -9", crashes),
        "power_cuts": sum(write_log, crashes) + sum(shutdown, crashes),
        "write_log_cuts": sum(write_log, crashes),
        "store_cuts": sum(write_log, store_crashes) + sum(shutdown, store_crashes),
        "store_write_log_cuts": sum(write_log, store_crashes),
    });
    judge(passed, &lines)
}

fn judge(passed: bool, lines: &[String]) -> Result<()> {
    ensure!(passed, "the harness failed");
    let has = |prefix: &str| lines.iter().any(|line| line.starts_with(prefix));
    ensure!(!has("SKIP "), Inconclusive("this machine cannot inject every fault"));
    ensure!(!has("LEFT "), Inconclusive("the time ran out before the last step"));
    Ok(())
}

/// The number of crashes in a line that reports a passed test.
fn crashes(line: &str) -> Option<u64> {
    let (before, _) = line.strip_prefix("PASS ")?.split_once(" lives cut short")?;
    before.rsplit(' ').next()?.parse().ok()
}

/// The shard store's share of them.
fn store_crashes(line: &str) -> Option<u64> {
    let (_, rest) = line.strip_prefix("PASS ")?.split_once(" lives cut short (")?;
    let (engines, _) = rest.split_once(')')?;
    engines.split(", ").find_map(|one| one.strip_prefix("store "))?.parse().ok()
}

/// Runs a harness; whether it passed, and its lines, which are printed too.
fn capture(command: &mut Command) -> Result<(bool, Vec<String>)> {
    let mut child =
        command.stdout(Stdio::piped()).spawn().with_context(|| format!("starting {command:?}"))?;
    let mut lines = Vec::new();
    for line in BufReader::new(child.stdout.take().context("its output is piped")?).lines() {
        let line = line?;
        println!("{line}");
        lines.push(line);
    }
    Ok((child.wait()?.success(), lines))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_omits_a_step_is_inconclusive() {
        for line in
            ["SKIP disk-replaced: it needs disk images", "LEFT node-joins: the time is over"]
        {
            assert!(judge(true, &[line.to_owned()]).unwrap_err().is::<Inconclusive>(), "{line}");
        }
        judge(true, &["PASS node-joins".to_owned()]).unwrap();
    }

    #[test]
    fn a_verdict_yields_fault_counts_and_write_gaps() {
        let gap = |fault: &str, us: u64| json!({ "fault": fault, "longest_us": us });
        let gaps = [
            gap("kill node-1", 900_000),
            gap("kill-all node-1 node-2 node-3", 5_000_000),
            gap("kill node-2", 1_200_100),
            gap("power-cut-zone node-1 node-2", 1),
            gap("ring node-1 node-2 node-3", 0),
        ];
        let seconds = vec![json!({ "ok": 1 }); 90];
        let availability = json!({ "gaps": gaps, "seconds": seconds });
        let verdict = json!({ "operations": 70, "anomalies": [], "availability": availability });
        let figures = chaos_figures(&verdict);
        for (name, value) in [
            ("kills", json!(5)),
            ("power_cuts", json!(2)),
            ("partitions", json!(1)),
            ("minutes", json!(1.5)),
            ("findings", json!(0)),
        ] {
            assert_eq!(figures[name], value, "{name}");
        }
        assert_eq!(figures["gaps_ms"]["kill"], 1_201);
    }

    #[test]
    fn a_skip_is_inconclusive_but_does_not_hide_a_failure() {
        let skip = ["SKIP XFS".to_owned()];
        assert!(judge(true, &[]).is_ok());
        assert!(judge(true, &skip).unwrap_err().is::<Inconclusive>());
        assert!(!judge(false, &skip).unwrap_err().is::<Inconclusive>());
    }

    #[test]
    fn only_what_has_passed_counts() {
        let line = "PASS ext4 by write log: 100 lives cut short (store 25, wal 75), 7 steps kept";
        assert_eq!(crashes(line), Some(100));
        assert_eq!(store_crashes(line), Some(25));
        assert_eq!(store_crashes("PASS ext4 by write log: 9 lives cut short (wal 9)"), None);
        assert_eq!(store_crashes(&line.replace("PASS", "FAIL")), None);
        assert_eq!(crashes("FAIL ext4 by write log: 100 lives cut short"), None);
        assert_eq!(crashes("PASS a liar is caught: after 3 cuts, a shard is lost"), None);
    }
}
