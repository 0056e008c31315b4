//! The recorded runs: for each piece, those on its most recently tested code, and failures whose seeds have not passed since.

use super::pieces::Piece;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use std::{fmt, fs, slice};

const PATH: &str = "docs/reliability/runs.jsonl";
pub(super) const PASSED: &str = "passed";
pub(super) const FAILED: &str = "failed";
pub(super) const INCONCLUSIVE: &str = "inconclusive";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    NotRun,
    /// Every run skipped something or gave no verdict.
    Inconclusive,
    /// Runs have passed, but a target is not reached.
    Partial,
    Passed,
    /// A later run on the same code does not change this.
    Failed,
}

impl Status {
    pub(super) fn needs_run(self) -> bool {
        !matches!(self, Self::Passed | Self::Failed)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotRun => "not run",
            Self::Inconclusive => INCONCLUSIVE,
            Self::Partial => "below target",
            Self::Passed => PASSED,
            Self::Failed => FAILED,
        })
    }
}

/// Oldest first. The field `tree` of a run is the hash of its code.
#[derive(Default)]
pub(super) struct Records(pub(super) Vec<Value>);

impl Records {
    pub(super) fn read() -> Result<Self> {
        let text = if Path::new(PATH).exists() { fs::read_to_string(PATH)? } else { String::new() };
        let runs = serde_json::Deserializer::from_str(&text).into_iter();
        let runs: Vec<Value> = runs.collect::<Result<_, _>>().context(PATH)?;
        for (number, run) in (1..).zip(&runs) {
            for field in ["piece", "tree", "result"] {
                ensure!(run[field].is_string(), "{PATH}: record {number} has no {field}");
            }
        }
        Ok(Self(runs))
    }

    pub(super) fn write(&self) -> Result<()> {
        let lines: String = self.0.iter().map(|run| run.to_string() + "\n").collect();
        // The rename keeps earlier results intact if this process is interrupted.
        let temporary = format!("{PATH}.new");
        fs::write(&temporary, lines).and_then(|()| fs::rename(&temporary, PATH)).context(PATH)
    }

    pub(super) fn add(&mut self, run: Value) {
        let (piece, code) = (run["piece"].clone(), run["tree"].clone());
        self.0.push(run);
        let kept = self.0.iter().enumerate().filter(|&(at, run)| {
            run["piece"] != piece || run["tree"] == code || self.failing_seed(at).is_some()
        });
        self.0 = kept.map(|(_, run)| run.clone()).collect();
    }

    /// The first seed that has failed in this piece, on any code, and has not passed since.
    pub(super) fn seed_to_repeat(&self, piece: &Piece) -> Option<u64> {
        let mut of_piece = (0..self.0.len()).filter(|&at| self.0[at]["piece"] == piece.name);
        of_piece.find_map(|at| self.failing_seed(at))
    }

    /// The first seed that failed in the run at this index, and that no later run has passed.
    fn failing_seed(&self, at: usize) -> Option<u64> {
        let (run, later) = self.0[at..].split_first().filter(|(run, _)| run["result"] == FAILED)?;
        let passed = |other: &&Value| other["piece"] == run["piece"] && other["result"] == PASSED;
        let has_passed = |seed| later.iter().filter(passed).any(|other| covers(other, seed));
        let found_by = run["found_by"].as_array().filter(|seeds| !seeds.is_empty());
        let seeds = found_by.map_or_else(|| slice::from_ref(&run["seed"]), Vec::as_slice);
        seeds.iter().filter_map(Value::as_u64).filter(|&seed| !has_passed(seed)).min()
    }

    pub(super) fn of(&self, piece: &Piece, code: &str) -> impl Iterator<Item = &Value> {
        self.0.iter().filter(move |run| run["piece"] == piece.name && run["tree"] == code)
    }

    /// The sum of a field over the runs that passed.
    pub(super) fn total(&self, piece: &Piece, code: &str, field: &str) -> f64 {
        let passed = self.of(piece, code).filter(|run| run["result"] == PASSED);
        passed.filter_map(|run| run[field].as_f64()).fold(0.0, |sum, value| sum + value)
    }

    pub(super) fn status(&self, piece: &Piece, code: &str) -> Status {
        let has = |result: &str| self.of(piece, code).any(|run| run["result"] == result);
        let mut targets = piece.targets.iter();
        if has(FAILED) {
            Status::Failed
        } else if !has(PASSED) {
            if has(INCONCLUSIVE) { Status::Inconclusive } else { Status::NotRun }
        } else if targets.all(|target| self.total(piece, code, target.field) >= target.amount) {
            Status::Passed
        } else {
            Status::Partial
        }
    }
}

/// Whether a run used this seed. A sweep, which has the field `found_by`, uses `count` consecutive seeds.
fn covers(run: &Value, seed: u64) -> bool {
    let count = if run["found_by"].is_array() { run["count"].as_u64().unwrap_or(0) } else { 1 };
    let offset = run["seed"].as_u64().and_then(|first| seed.checked_sub(first));
    offset.is_some_and(|offset| offset < count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::pieces;
    use serde_json::json;

    /// Adds a run, and returns the seed to repeat and the number of records.
    fn add(records: &mut Records, run: Value) -> (Option<u64>, usize) {
        let piece = pieces::named(run["piece"].as_str().unwrap()).unwrap();
        records.add(run);
        (records.seed_to_repeat(&piece), records.0.len())
    }

    #[test]
    fn a_failure_is_kept_on_new_code_until_its_seed_passes() {
        let run = |piece, code, seed, result| json!({ "piece": piece, "tree": code, "seed": seed, "result": result, "count": 900 });
        let records = &mut Records::default();
        assert_eq!(add(records, run("zone", "a", 7, FAILED)), (Some(7), 1));
        assert_eq!(add(records, run("storm", "b", 7, PASSED)), (None, 2));
        assert_eq!(add(records, run("zone", "b", 7, INCONCLUSIVE)), (Some(7), 3));
        assert_eq!(add(records, run("zone", "c", 6, PASSED)), (Some(7), 3));
        assert_eq!(add(records, run("zone", "d", 7, PASSED)), (None, 2));
    }

    #[test]
    fn a_sweep_repeats_every_seed_that_failed() {
        let run = |code, seed, count, found_by: &[u64]| {
            let result = if found_by.is_empty() { PASSED } else { FAILED };
            json!({ "piece": "sim", "tree": code, "seed": seed, "result": result, "count": count, "found_by": found_by })
        };
        let records = &mut Records::default();
        assert_eq!(add(records, run("a", 0, 500, &[21, 20, 30, 35])), (Some(20), 1));
        assert_eq!(add(records, run("b", 20, 10, &[])), (Some(30), 2));
        assert_eq!(add(records, run("b", 30, 10, &[])), (None, 2));
    }
}
