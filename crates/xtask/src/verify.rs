//! `cargo xtask verify`: runs the deep tier and the long fault tests on a commit, piece by piece.
//!
//! Each piece runs in a separate checkout and adds one record to `docs/reliability`, so an interruption loses at most
//! one piece and the next invocation continues from there.

mod checkout;
mod harnesses;
pub(crate) mod histories;
mod page;
pub(crate) mod pieces;
mod records;

use anyhow::{Result, ensure};
use checkout::Checkout;
use pieces::Piece;
use records::{Records, Status};
use serde_json::Value;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const DEFAULT_DIR: &str = "target/verify";
/// One year.
const MINUTES_MAX: u64 = 525_600;

#[derive(clap::Args)]
pub(crate) struct VerifyArgs {
    /// Start only what is expected to finish within this time, including builds
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=MINUTES_MAX))]
    minutes: Option<u64>,
    /// List the pieces and their status for the current commit
    #[arg(long, conflicts_with_all = ["minutes", "pieces"])]
    list: bool,
    /// The directory for the checkout, its binaries and the logs
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
    /// Run each of these once (default: everything that is missing)
    #[arg(value_name = "PIECE")]
    pieces: Vec<String>,
}

pub(crate) fn run(args: &VerifyArgs) -> Result<()> {
    if args.list { list() } else { verify(args, pieces::all()) }
}

/// `cargo xtask full-run`, which leaves out the deep tier, and without arguments only writes the page.
pub(crate) fn full_run(minutes: Option<u64>, pieces: Vec<String>) -> Result<()> {
    if minutes.is_none() && pieces.is_empty() {
        return page::write(&Records::read()?);
    }
    let minutes = minutes.map(|minutes| minutes.min(MINUTES_MAX));
    verify(&VerifyArgs { minutes, list: false, dir: DEFAULT_DIR.into(), pieces }, pieces::long())
}

fn list() -> Result<()> {
    let (records, code) = (Records::read()?, checkout::code_hash("HEAD")?);
    for piece in pieces::all() {
        println!("{:<24} {:>3} min  {}", piece.name, piece.minutes, records.status(&piece, &code));
    }
    Ok(())
}

fn verify(args: &VerifyArgs, default: Vec<Piece>) -> Result<()> {
    let named = args.pieces.iter().map(|name| pieces::named(name)).collect::<Result<Vec<_>>>()?;
    let resumes = named.is_empty();
    let selected = if resumes { default } else { named };
    let deadline = args.minutes.map(|minutes| Instant::now() + Duration::from_mins(minutes));
    let mut records = Records::read()?;
    let checkout = Checkout::open(&args.dir)?;
    let unsuccessful = schedule(&selected, resumes, &checkout.code, &mut records, |piece| {
        let run = checkout.run(piece, Records::read()?.seed_to_repeat(piece), deadline)?;
        if let Some(run) = &run {
            // Another process may have changed the file, for example by switching branches.
            let mut stored = Records::read()?;
            stored.add(run.clone());
            stored.write()?;
            page::write(&stored)?;
        }
        Ok(run)
    })?;
    println!("The status on this code, including earlier runs:");
    for piece in &selected {
        println!("{:<24} {}", piece.name, records.status(piece, &checkout.code));
    }
    ensure!(unsuccessful.is_empty(), "not passed: {}; see {}", unsuccessful.join(", "), page::PATH);
    Ok(())
}

/// Runs the pieces, and returns the names of those that have failed on this code or were inconclusive just now.
///
/// With `resumes`, it repeats pieces until they reach their targets, the least often run first. `run` returns `None`
/// if there is no time for a piece.
fn schedule<'a>(
    pieces: &'a [Piece],
    resumes: bool,
    code: &str,
    records: &mut Records,
    mut run: impl FnMut(&Piece) -> Result<Option<Value>>,
) -> Result<Vec<&'a str>> {
    let mut waiting: Vec<&Piece> = pieces.iter().collect();
    let mut not_passed = Vec::new();
    loop {
        if resumes {
            waiting.retain(|piece| records.status(piece, code).needs_run());
            waiting.sort_by_key(|piece| records.of(piece, code).count());
        }
        if waiting.is_empty() {
            break;
        }
        let piece = waiting.remove(0);
        let Some(record) = run(piece)? else {
            println!(
                "{}: not enough time left; a full run needs {} minutes after its build",
                piece.name, piece.minutes
            );
            continue;
        };
        if record["result"] != records::PASSED {
            not_passed.push(&piece.name);
        } else if resumes {
            waiting.push(piece);
        }
        records.add(record);
    }
    let is_unsuccessful = |piece: &&Piece| {
        not_passed.contains(&&piece.name) || records.status(piece, code) == Status::Failed
    };
    Ok(pieces.iter().filter(is_unsuccessful).map(|piece| piece.name.as_str()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Returns the pieces that ran, and the unsuccessful ones. Time ends with `results`.
    fn invoke(records: &mut Records, resumes: bool, code: &str, results: &[&str]) -> [String; 2] {
        let pieces = ["sim", "semver"].map(|name| pieces::named(name).unwrap());
        let (mut ran, mut results) = (Vec::new(), results.iter());
        let unsuccessful = schedule(&pieces, resumes, code, records, |piece| {
            Ok(results.next().map(|result| {
                ran.push(piece.name.clone());
                json!({ "piece": piece.name, "tree": code, "result": result, "count": 4_000 })
            }))
        });
        [ran.join(" "), unsuccessful.unwrap().join(" ")]
    }

    #[test]
    fn resumes_until_the_targets_are_reached_and_restarts_on_new_code() {
        let records = &mut Records::default();
        assert_eq!(invoke(records, true, "a", &["passed"]), ["sim", ""]);
        assert_eq!(invoke(records, true, "a", &["passed"; 9]), ["semver sim sim", ""]);
        assert_eq!(invoke(records, true, "a", &["passed"; 9]), ["", ""]);
        assert_eq!(invoke(records, true, "b", &["passed"; 9]), ["sim semver sim sim", ""]);
    }

    #[test]
    fn a_failure_stands_until_the_code_changes() {
        let records = &mut Records::default();
        assert_eq!(invoke(records, true, "a", &["failed", "passed"]), ["sim semver", "sim"]);
        assert_eq!(invoke(records, true, "a", &["passed"; 9]), ["", "sim"]);
        assert_eq!(invoke(records, false, "a", &["passed"; 9]), ["sim semver", "sim"]);
        assert_eq!(invoke(records, false, "b", &["passed"; 9]), ["sim semver", ""]);
    }

    #[test]
    fn an_inconclusive_run_does_not_count_and_is_tried_once_per_invocation() {
        let records = &mut Records::default();
        assert_eq!(invoke(records, true, "a", &["inconclusive"; 9]), ["sim semver"; 2]);
        assert_eq!(invoke(records, true, "a", &["passed"; 9]), ["sim semver sim sim", ""]);
    }
}
