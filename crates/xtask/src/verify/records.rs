//! The recorded runs. For each piece, only the runs on its most recently tested code are kept.

use super::pieces::Piece;
use anyhow::{Context, Result};
use serde_json::Value;
use std::path::Path;
use std::{fmt, fs};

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
        Ok(Self(runs.collect::<Result<_, _>>().context(PATH)?))
    }

    pub(super) fn write(&self) -> Result<()> {
        let lines: String = self.0.iter().map(|run| run.to_string() + "\n").collect();
        // The rename keeps earlier results intact if this process is interrupted.
        let temporary = format!("{PATH}.new");
        fs::write(&temporary, lines).and_then(|()| fs::rename(&temporary, PATH)).context(PATH)
    }

    pub(super) fn add(&mut self, run: Value) {
        self.0.retain(|other| other["piece"] != run["piece"] || other["tree"] == run["tree"]);
        self.0.push(run);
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
