//! Runs test programs and counts their passed, failed and skipped tests. A program that crashes counts as a failure.

use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

#[derive(Debug, Default)]
pub(crate) struct Counts {
    passed: u64,
    failed: u64,
    pub(crate) skipped: u64,
    /// How many of the skipped tests belong to a higher tier.
    deferred: u64,
    /// The lines that name a failure or a skip, repeated in the report.
    notes: Vec<String>,
}

impl Counts {
    pub(crate) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
        self.deferred += other.deferred;
        self.notes.extend(other.notes);
    }

    /// Counts a single check.
    pub(crate) fn record<T>(&mut self, name: &str, result: Result<T>) {
        match result {
            Ok(_) => self.passed += 1,
            Err(error) => self.fail(&format!("{name}: {error:#}")),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.passed + self.failed == 0
    }

    /// Whether every test of the tier ran.
    pub(crate) fn covers_tier(&self) -> bool {
        self.skipped == self.deferred
    }

    /// Counts tests that are skipped because they belong to a higher tier.
    pub(crate) fn defer(&mut self, count: u64, reason: &str) {
        self.skipped += count;
        self.deferred += count;
        self.notes.extend((count > 0).then(|| format!("SKIP {reason}")));
    }

    /// Prints the failures, skips and totals; fails if any test did.
    pub(crate) fn report(&self) -> Result<()> {
        self.notes.iter().for_each(|note| println!("{note}"));
        println!("{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped);
        ensure!(self.failed == 0, "{} tests failed", self.failed);
        Ok(())
    }

    fn fail(&mut self, reason: &str) {
        self.failed += 1;
        self.notes.push(format!("FAIL {reason}"));
    }

    /// Keeps the lines that name a failure or a skip, and counts the skips.
    fn of_notes(lines: &[String]) -> Self {
        let is_skip = |line: &&String| line.starts_with("SKIP ");
        let is_failure = |line: &str| line.starts_with("FAIL ") || line.ends_with("... FAILED");
        let notes = lines.iter().filter(|line| is_skip(line) || is_failure(line));
        let skipped = lines.iter().filter(is_skip).count() as u64;
        Self { skipped, notes: notes.cloned().collect(), ..Self::default() }
    }
}

/// Runs a suite and counts its results.
pub(crate) fn of_suite(command: &mut Command) -> Result<Counts> {
    let (success, lines) = run(command)?;
    Ok(of_output(&format!("{command:?}"), success, &lines))
}

/// Reads a suite's last line of the form `N passed, N failed`, optionally followed by `, N skipped`.
pub(crate) fn of_output(suite: &str, success: bool, lines: &[String]) -> Counts {
    let mut counts = Counts::of_notes(lines);
    let totals = lines.iter().rfind(|line| number(line, "passed").is_some());
    let total = |label| number(totals?, label);
    match total("passed").zip(total("failed")) {
        Some((passed, failed)) if success == (failed == 0) => {
            (counts.passed, counts.failed) = (passed, failed);
            counts.skipped = counts.skipped.max(total("skipped").unwrap_or(0));
        }
        _ => counts.fail(&format!("{suite} ended without totals that match its exit status")),
    }
    counts
}

/// Runs `cargo test`, and sums the results of all its executables.
pub(crate) fn of_cargo_test(command: &mut Command) -> Result<Counts> {
    let (success, lines) = run(command)?;
    let results = lines.iter().filter(|line| line.starts_with("test result: "));
    let total = |label| results.clone().filter_map(|line| number(line, label)).sum::<u64>();
    let mut counts =
        Counts { passed: total("passed"), failed: total("failed"), ..Counts::of_notes(&lines) };
    counts.notes.extend(panic_messages(&lines));
    let (ignored, filtered) = (total("ignored"), total("filtered out"));
    counts.defer(ignored, &format!("{ignored} ignored Rust tests"));
    counts.defer(filtered, &format!("{filtered} Rust tests (--deep)"));
    if !success && counts.failed == 0 {
        counts.fail("a test executable crashed or did not build");
    }
    Ok(counts)
}

/// The place and first line of each panic, so that the end of a long log explains its failures.
fn panic_messages(lines: &[String]) -> Vec<String> {
    let panics = lines.windows(2).filter(|pair| pair[0].contains(" panicked at "));
    panics.map(|pair| format!("{} {:.600}", pair[0], pair[1])).collect()
}

/// Whether a command succeeded, and its output, which is also printed.
pub(crate) fn run(command: &mut Command) -> Result<(bool, Vec<String>)> {
    println!("$ {command:?}");
    command.env("AWS_EC2_METADATA_DISABLED", "true").stdout(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("cannot start {command:?}"))?;
    let mut lines = Vec::new();
    for line in BufReader::new(child.stdout.take().context("stdout is piped")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        println!("{line}");
        lines.push(line);
    }
    Ok((child.wait()?.success(), lines))
}

/// The N of the field `N label` in a line of totals.
fn number(line: &str, label: &str) -> Option<u64> {
    line.split([',', ';', '.']).find_map(|field| field.strip_suffix(label)?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(read: fn(&mut Command) -> Result<Counts>, script: &str) -> (u64, u64, u64) {
        let counts = read(Command::new("sh").args(["-c", script])).unwrap();
        (counts.passed, counts.failed, counts.skipped)
    }

    #[test]
    fn a_suite_needs_totals_that_match_its_exit_status() {
        assert_eq!(count(of_suite, "echo 12 passed, 3 failed; exit 1"), (12, 3, 0));
        assert_eq!(count(of_suite, "echo 12 passed, 0 failed; exit 1"), (0, 1, 0));
        assert_eq!(count(of_suite, "echo PASS something passed, and 0 failed"), (0, 1, 0));
    }

    #[test]
    fn panic_messages_are_kept_for_the_report() {
        let lines = ["---- a stdout ----", "thread 'a' panicked at a.rs:1:2:", "lost", "backtrace"];
        let messages = panic_messages(&lines.map(str::to_owned));
        assert_eq!(messages, ["thread 'a' panicked at a.rs:1:2: lost"]);
    }

    #[test]
    fn skips_are_counted_once() {
        assert_eq!(count(of_suite, "echo SKIP no root; echo 0 passed, 0 failed"), (0, 0, 1));
        assert_eq!(count(of_suite, "echo SKIP a; echo 2 passed, 0 failed, 1 skipped"), (2, 0, 1));
    }

    #[test]
    fn only_tests_of_a_higher_tier_may_be_missing_from_a_tier() {
        let mut counts = Counts::default();
        counts.defer(3, "slow tests (--deep)");
        let mut total = Counts::default();
        total.add(counts);
        assert!(total.covers_tier());
        total.add(of_output(
            "operator",
            true,
            &["SKIP no root".into(), "0 passed, 0 failed".into()],
        ));
        assert!(!total.covers_tier());
    }

    #[test]
    fn results_of_executables_are_summed_and_a_crash_is_a_failure() {
        let result = "echo 'test result: ok. 5 passed; 0 failed; 1 ignored; 2 filtered out; in 1s'";
        assert_eq!(count(of_cargo_test, &format!("{result}; {result}")), (10, 0, 6));
        assert_eq!(count(of_cargo_test, &format!("{result}; exit 101")), (5, 1, 3));
    }
}
