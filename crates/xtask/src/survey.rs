//! The tests that `cargo xtask test` runs apart from `jepsen/`, each by itself: how long it takes, and to which seeded bugs its
//! code comes.
//!
//! The code asks whether a bug is on before anything is done wrong, so a test that never comes to one is the same with it as
//! without, and need not be run for it. What is known of a test is kept below `target/` for as long as its program stays the
//! same: a survey that has no time left goes on there.

use anyhow::{Context, Result, ensure};
use cargo_metadata::Message;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::io::{BufReader, Write as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

const KEPT: &str = "target/jepsen/bugs/tests.jsonl";
/// What those tests have said that failed.
const OUTPUT: &str = "target/jepsen/bugs/ordinary";
/// Names the bug that is on (`ashlar_types::seeded`).
pub(crate) const VARIABLE: &str = "ASHLAR_SEEDED_BUG";
/// In its place: none is, and a process says to which ones its code comes.
const SURVEY: &str = "?";
const COMES_TO: &str = "comes to seeded bug ";
/// As many as `cargo xtask test` runs at once on two cores: most wait for clusters.
const AT_ONCE: u32 = 4;
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// No test takes so long without a bug.
const PATIENCE: Duration = Duration::from_secs(900);
/// With one it may take so many times as long as without, and a minute more: a test that hangs has failed.
const SLOWER_MAX: u32 = 4;

/// A test that can be run alone.
#[derive(Debug)]
pub(crate) struct Test {
    program: PathBuf,
    /// When that was built, in seconds.
    built: u64,
    /// The directory of its package, where cargo runs it.
    home: PathBuf,
    name: String,
    known: Known,
}

/// What a run without any bug has shown.
#[derive(Debug, Default, PartialEq, Eq)]
struct Known {
    took: Duration,
    comes_to: BTreeSet<String>,
}

/// How a test has ended.
struct Ended {
    is_good: bool,
    took: Duration,
    said: String,
}

/// Builds all tests with the bugs, and runs those by themselves of which nothing is known yet. `None`: there was no time for
/// the last of them.
pub(crate) fn tests(until: Option<Instant>) -> Result<Option<Vec<Test>>> {
    let _old = fs::remove_dir_all(OUTPUT);
    fs::create_dir_all(OUTPUT)?;
    let mut all = build()?;
    let mut known = parse(&fs::read_to_string(KEPT).unwrap_or_default());
    let new: Vec<&Test> = all.iter().filter(|test| !known.contains_key(&test.key())).collect();
    println!("{} tests, of which {} are still to be run without any bug", all.len(), new.len());
    let mut kept = fs::OpenOptions::new().create(true).append(true).open(KEPT)?;
    let mut failed = Vec::new();
    run(&new, SURVEY, |test, ended| {
        if ended.is_good {
            let shown = Known { took: ended.took, comes_to: comes_to(&ended.said) };
            writeln!(kept, "{}", test.line(&shown))?;
            known.insert(test.key(), shown);
        } else {
            failed.push(test.to_string());
        }
        Ok(if is_over(until) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    ensure!(failed.is_empty(), "these fail without any bug, see {OUTPUT}: {}", failed.join(", "));
    for test in &mut all {
        let Some(shown) = known.remove(&test.key()) else { return Ok(None) };
        test.known = shown;
    }
    ensure!(all.iter().any(|test| !test.known.comes_to.is_empty()), "no test comes to any bug");
    Ok(Some(all))
}

fn is_over(until: Option<Instant>) -> bool {
    until.is_some_and(|until| Instant::now() >= until)
}

/// Those whose code comes to a bug, the shortest first: one that fails is enough.
pub(crate) fn that_come_to<'a>(tests: &'a [Test], bug: &str) -> Vec<&'a Test> {
    let mut found: Vec<&Test> =
        tests.iter().filter(|test| test.known.comes_to.contains(bug)).collect();
    found.sort_by_key(|test| test.known.took);
    found
}

/// How long it takes if none of them fails.
pub(crate) fn cost(tests: &[&Test]) -> Duration {
    let together: Duration = tests.iter().map(|test| test.known.took).sum();
    let longest = tests.iter().map(|test| test.known.took).max().unwrap_or_default();
    longest.max(together / AT_ONCE)
}

/// The first of these tests that fails with this bug, if any does.
pub(crate) fn first_failure(tests: &[&Test], bug: &str) -> Result<Option<String>> {
    let mut first = None;
    run(tests, bug, |test, ended| {
        if ended.is_good {
            return Ok(ControlFlow::Continue(()));
        }
        first = Some(test.to_string());
        Ok(ControlFlow::Break(()))
    })?;
    Ok(first)
}

/// Runs tests, as many at once as there may be, until `judge` has seen enough. What still runs then is ended.
fn run<'a>(
    tests: &[&'a Test],
    bug: &str,
    mut judge: impl FnMut(&'a Test, &Ended) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let mut waiting = tests.iter().copied();
    let mut running: Vec<Running<'a>> = Vec::new();
    loop {
        while running.len() < AT_ONCE as usize
            && let Some(test) = waiting.next()
        {
            running.push(test.start(bug)?);
        }
        if running.is_empty() {
            return Ok(());
        }
        let mut over = None;
        for (at, run) in running.iter_mut().enumerate() {
            over = run.poll()?.map(|ended| (at, ended));
            if over.is_some() {
                break;
            }
        }
        let Some((at, ended)) = over else {
            std::thread::sleep(LOOK_EVERY);
            continue;
        };
        let test = running.swap_remove(at).test;
        if judge(test, &ended)?.is_break() {
            return Ok(());
        }
    }
}

/// A test that goes on. Its process ends with this value at the latest.
struct Running<'a> {
    test: &'a Test,
    child: Child,
    output: PathBuf,
    began: Instant,
    patience: Duration,
}

impl Running<'_> {
    fn poll(&mut self) -> Result<Option<Ended>> {
        let (status, took) = (self.child.try_wait()?, self.began.elapsed());
        let is_good = match status {
            Some(status) => status.success(),
            None if took > self.patience => false,
            None => return Ok(None),
        };
        let said = String::from_utf8_lossy(&fs::read(&self.output)?).into_owned();
        if is_good {
            fs::remove_file(&self.output)?;
        }
        Ok(Some(Ended { is_good, took, said }))
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        // where it has ended by itself there is nothing to do
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Names a test of one build.
type Key = (PathBuf, u64, String);

impl Test {
    fn key(&self) -> Key {
        (self.program.clone(), self.built, self.name.clone())
    }

    fn line(&self, known: &Known) -> Value {
        json!({
            "program": self.program.to_string_lossy(),
            "built": self.built,
            "test": self.name,
            "took_s": known.took.as_secs_f64(),
            "comes_to": known.comes_to,
        })
    }

    fn start(&self, bug: &str) -> Result<Running<'_>> {
        let is_survey = bug == SURVEY;
        let of = if is_survey { "none" } else { bug };
        let program = self.program.file_name().unwrap_or_default().to_string_lossy();
        let output = format!("{of}-{program}-{}.txt", self.name.replace("::", "."));
        let output = Path::new(OUTPUT).join(output);
        let file = fs::File::create(&output).with_context(|| output.display().to_string())?;
        let mut command = Command::new(&self.program);
        command.args(["--exact", &self.name]).current_dir(&self.home).env(VARIABLE, bug);
        // what fails because of a seeded bug is nothing to try again in every later test
        command.env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
        let child = command
            .stdout(Stdio::from(file.try_clone()?))
            .stderr(Stdio::from(file))
            .spawn()
            .with_context(|| format!("starting {}", self.program.display()))?;
        let with_bug = self.known.took * SLOWER_MAX + Duration::from_secs(60);
        let patience = if is_survey { PATIENCE } else { with_bug };
        Ok(Running { test: self, child, output, began: Instant::now(), patience })
    }
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let package = self.home.file_name().unwrap_or_default().to_string_lossy();
        write!(f, "{package}: {}", self.name)
    }
}

/// Reads what is kept of tests that have passed without any bug. A line may be cut where a sitting was broken off.
fn parse(kept: &str) -> BTreeMap<Key, Known> {
    let lines = kept.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let read = |line: Value| {
        let text = |field: &str| line[field].as_str().map(str::to_owned);
        let ids = line["comes_to"].as_array()?.iter().filter_map(Value::as_str);
        let comes_to = ids.map(str::to_owned).collect();
        let took = Duration::try_from_secs_f64(line["took_s"].as_f64()?).ok()?;
        let key = (text("program")?.into(), line["built"].as_u64()?, text("test")?);
        Some((key, Known { took, comes_to }))
    };
    lines.filter_map(read).collect()
}

/// Which bugs a process has named. Others may have been about to write a line of their own.
fn comes_to(said: &str) -> BTreeSet<String> {
    let named = said.split(COMES_TO).skip(1);
    named.filter_map(|rest| rest.lines().next()).map(str::to_owned).collect()
}

/// All that `cargo test` runs, but for `jepsen/` and the examples in the documentation.
fn build() -> Result<Vec<Test>> {
    let mut cargo = Command::new("cargo");
    // the whole workspace, as in every test: a part of it would choose other features, and build dependencies again
    cargo.args(["test", "--workspace", "--tests", "--no-run"]);
    cargo.args(["--features", "ashlar-types/seeded-bugs"]);
    cargo.args(["--message-format", "json-render-diagnostics"]);
    println!("$ {cargo:?}");
    let mut child = cargo.stdout(Stdio::piped()).spawn().context("cargo")?;
    let stdout = child.stdout.take().context("its output is piped")?;
    let mut tests = Vec::new();
    for message in Message::parse_stream(BufReader::new(stdout)) {
        let Message::CompilerArtifact(artifact) = message? else { continue };
        let Some(path) = artifact.executable.filter(|_| artifact.profile.test) else { continue };
        let home = artifact.manifest_path.parent().context("a manifest lies in a directory")?;
        if home.parent().and_then(|above| above.file_name()) != Some("jepsen") {
            tests.extend(tests_of(path.as_std_path(), home.as_std_path())?);
        }
    }
    ensure!(child.wait()?.success(), "the tests could not be built with the seeded bugs");
    ensure!(!tests.is_empty(), "cargo has named no test program");
    Ok(tests)
}

/// What a test program has.
fn tests_of(program: &Path, home: &Path) -> Result<Vec<Test>> {
    let built = fs::metadata(program)?.modified()?.duration_since(UNIX_EPOCH)?.as_secs();
    let output = Command::new(program).args(["--list", "--format", "terse"]).output()?;
    ensure!(output.status.success(), "{} does not list its tests", program.display());
    let listed = String::from_utf8(output.stdout)?;
    let names = listed.lines().filter_map(|line| line.strip_suffix(": test"));
    let test = |name: &str| Test {
        program: program.to_owned(),
        built,
        home: home.to_owned(),
        name: name.to_owned(),
        known: Known::default(),
    };
    Ok(names.map(test).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test(name: &str, seconds: u64, comes_to: &[&str]) -> Test {
        let comes_to = comes_to.iter().map(|&id| id.to_owned()).collect();
        let known = Known { took: Duration::from_secs(seconds), comes_to };
        let home = PathBuf::from("crates/wal");
        Test { program: "wal-1f".into(), built: 7, home, name: name.to_owned(), known }
    }

    #[test]
    fn a_bug_is_asked_about_where_the_code_comes_to_it_and_the_shortest_test_comes_first() {
        let tests = [test("a", 9, &["x", "y"]), test("b", 1, &["y"]), test("c", 2, &["x"])];
        let of = |bug: &str| -> Vec<String> {
            that_come_to(&tests, bug).iter().map(ToString::to_string).collect()
        };
        assert_eq!(of("x"), ["wal: c", "wal: a"]);
        assert_eq!(of("z"), Vec::<String>::new());
        assert_eq!(cost(&that_come_to(&tests, "x")), Duration::from_secs(9), "they run at once");
    }

    #[test]
    fn what_is_known_of_a_test_is_read_as_it_was_written_and_holds_for_one_build() {
        let one = test("tests::a_cut", 3, &["log-without-sync"]);
        let known = parse(&format!("{}\n{{\"program\":", one.line(&one.known)));
        assert_eq!(known.get(&one.key()), Some(&one.known));
        assert_eq!(known.get(&Test { built: 8, ..one }.key()), None);
    }

    #[test]
    fn a_process_may_name_a_bug_in_the_middle_of_another_line() {
        let said =
            "running 1 test\ntest a ... comes to seeded bug one\nok\ncomes to seeded bug two\n";
        assert_eq!(comes_to(said), BTreeSet::from(["one".to_owned(), "two".to_owned()]));
        assert_eq!(comes_to("test a ... ok\n"), BTreeSet::new());
    }
}
