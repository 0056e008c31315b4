//! A separate checkout of one commit. Edits and builds in the repository do not affect the pieces that run in it.

use super::histories;
use super::pieces::{Piece, RESULT_FILE};
use super::records::{FAILED, INCONCLUSIVE, PASSED};
use crate::stages::cargo_command;
use anyhow::{Context, Result, ensure};
use procfs::process::{Process, all_processes};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A piece that takes longer has failed. Its build does not count.
const PIECE_TIMEOUT: Duration = Duration::from_mins(45);
/// How long harnesses get to remove their mounts and namespaces.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Marks a directory whose checkout may be overwritten, and is locked while it is in use.
const LOCK_FILE: &str = "verify.lock";

pub(super) struct Checkout {
    pub(super) code: String,
    commit: String,
    tree: PathBuf,
    logs: PathBuf,
    lock: File,
}

impl Checkout {
    /// Checks out `HEAD` below `dir`. Build output of earlier commits is reused.
    pub(super) fn open(dir: &Path) -> Result<Self> {
        let status = git(".", &["status", "--porcelain", "--no-renames"])?;
        let paths = status.lines().filter_map(|line| line.get(3..));
        let changed: Vec<&str> = paths.filter(|path| is_code(path)).collect();
        if !changed.is_empty() {
            println!("not committed, and therefore not verified: {}", changed.join(", "));
        }
        let (tree, logs, lock) = (dir.join("tree"), dir.join("logs"), dir.join(LOCK_FILE));
        ensure!(lock.exists() || !tree.exists(), "{} was not made by verify", tree.display());
        fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
        let lock = File::options().read(true).append(true).create(true).open(lock)?;
        lock.try_lock().with_context(|| {
            format!("another run, or a piece that it started, is using {}", dir.display())
        })?;
        let commit = git(".", &["rev-parse", "HEAD"])?;
        let repository = git(".", &["rev-parse", "--show-toplevel"])?;
        git(dir, &["init", "--quiet", "tree"])?;
        // Without a reference, every fetch would copy the whole history again.
        let refspec = format!("+{commit}:refs/heads/verified");
        git(&tree, &["fetch", "--quiet", "--update-shallow", &repository, &refspec])?;
        if git(&tree, &["rev-parse", "HEAD"]).is_ok_and(|head| head == commit) {
            // A checkout would rewrite `HEAD`, and Cargo would rebuild the binary, which includes the commit.
            git(&tree, &["read-tree", "--reset", "-u", "HEAD"])?;
        } else {
            git(&tree, &["checkout", "--quiet", "--force", "--detach", &commit])?;
        }
        git(&tree, &["clean", "--quiet", "--force", "-d"])?;
        Ok(Self { code: code_hash(&commit)?, commit, tree, logs, lock })
    }

    /// Builds and runs a piece, and returns its record. `None` means that it does not fit before the deadline.
    pub(super) fn run(
        &self,
        piece: &Piece,
        failed_seed: Option<u64>,
        deadline: Option<Instant>,
    ) -> Result<Option<Value>> {
        let left = |end: Instant| end.saturating_duration_since(Instant::now()).as_secs() / 60;
        let length = || piece.length_within(deadline.map_or(u64::MAX, left));
        if length().is_none() {
            return Ok(None);
        }
        let (name, fresh_seed) = (&piece.name, crate::sim::base_from_clock());
        let seed = failed_seed.unwrap_or(fresh_seed);
        println!("{name}: seed {seed}{}", failed_seed.map_or("", |_| ", which failed before"));
        // A repetition must not overwrite the log of the failure.
        let path = self.logs.join(format!("{name}-{fresh_seed}.log"));
        let log = File::create(&path)?;
        println!("{name}: building; the log is {}", path.display());
        let build = format!("xtask piece {name} --build-only");
        let Some(built) = self.cargo(&build, &log, deadline)? else { return Ok(None) };
        ensure!(built, "cannot build {name}; see {}", path.display());
        let Some(minutes) = length() else { return Ok(None) };

        let command = format!("xtask piece {name} --seed {seed} --minutes {minutes}");
        println!("{name}: running for about {minutes} minutes");
        let result_file = self.tree.join(RESULT_FILE);
        let _may_be_absent = fs::remove_file(&result_file);
        let began = Instant::now();
        let succeeded = self.cargo(&command, &log, Some(began + PIECE_TIMEOUT))?;
        let written = fs::read(result_file).unwrap_or_default();
        let result = result_of(succeeded, &written).unwrap_or_else(|error| {
            println!("{name}: {error:#}");
            json!({ "result": FAILED })
        });
        let mut run = crate::bench::facts()?;
        let identity = json!({
            "piece": name,
            "commit": self.commit[..8],
            "tree": self.code,
            "lock": git(&self.tree, &["hash-object", "Cargo.lock"])?,
            "command": format!("cargo {command}"),
            "seed": seed,
            "minutes": (began.elapsed().as_secs() / 6) as f64 / 10.0,
        });
        for (field, value) in [identity, result].iter().filter_map(Value::as_object).flatten() {
            run[field] = value.clone();
        }
        println!("{name}: {}", run["result"].as_str().unwrap_or_default());
        if let Some((output, kept)) = run["output"].as_str().zip(run["kept"].as_str())
            && let Err(error) = histories::keep(&self.tree.join(output), kept)
        {
            println!("{name}: the history was not kept: {error:#}");
        }
        Ok(Some(run))
    }

    fn cargo(&self, args: &str, log: &File, deadline: Option<Instant>) -> Result<Option<bool>> {
        let mut command = cargo_command(args);
        command.current_dir(&self.tree).env_remove("CARGO_TARGET_DIR").env_remove("RUSTC_WRAPPER");
        // The piece inherits the empty lock file as its input, so the lock outlives this process if the piece does.
        command.stdin(self.lock.try_clone()?).stdout(log.try_clone()?).stderr(log.try_clone()?);
        wait(command.spawn().context("cannot start cargo")?, deadline)
    }
}

/// The result that a piece wrote, if it agrees with how the piece ended.
fn result_of(succeeded: Option<bool>, written: &[u8]) -> Result<Value> {
    let succeeded = succeeded.with_context(|| format!("stopped after {PIECE_TIMEOUT:?}"))?;
    let result: Value = serde_json::from_slice(written).context("it ended without a result")?;
    let expected: &[&str] = if succeeded { &[PASSED] } else { &[FAILED, INCONCLUSIVE] };
    let agrees = expected.iter().any(|&expected| result["result"] == expected);
    ensure!(agrees, "its result {} contradicts its exit status", result["result"]);
    Ok(result)
}

/// Whether the process succeeded, or `None` if it and its descendants were stopped at the deadline.
fn wait(mut child: Child, deadline: Option<Instant>) -> Result<Option<bool>> {
    while deadline.is_none_or(|deadline| Instant::now() < deadline) {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status.success()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    // The child shares our process group so that Ctrl-C reaches it, so the group cannot be signalled.
    let processes = with_descendants(child.id().cast_signed())?;
    let alive = || processes.iter().filter(|process| process.is_alive());
    for signal in [Signal::TERM, Signal::KILL] {
        for pid in alive().filter_map(|process| Pid::from_raw(process.pid)) {
            let _may_have_exited = kill_process(pid, signal);
        }
        let began = Instant::now();
        while alive().next().is_some() && began.elapsed() < STOP_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    child.wait()?;
    Ok(None)
}

fn with_descendants(pid: i32) -> Result<Vec<Process>> {
    let all: Vec<_> = all_processes()?.filter_map(|process| process.ok()?.stat().ok()).collect();
    let (mut found, mut waiting) = (Vec::new(), vec![pid]);
    while let Some(pid) = waiting.pop() {
        found.extend(Process::new(pid));
        waiting.extend(all.iter().filter(|stat| stat.ppid == pid).map(|stat| stat.pid));
    }
    Ok(found)
}

/// A hash of all files of a commit, including `Cargo.lock` and the tests, except documentation and recorded results.
pub(super) fn code_hash(commit: &str) -> Result<String> {
    let listing = git(".", &["ls-tree", "-r", "-z", commit])?;
    let counts = |entry: &&str| entry.split_once('\t').is_some_and(|(_, path)| is_code(path));
    let entries: Vec<&str> = listing.split('\0').filter(counts).collect();
    let mut command = Command::new("git");
    command.args(["hash-object", "--stdin"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn()?;
    child.stdin.take().context("stdin is piped")?.write_all(entries.join("\0").as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "git hash-object failed");
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}

fn is_code(path: &str) -> bool {
    let is_benchmark_result = path.starts_with("benches/") && path.contains(".json");
    let is_manual = path.starts_with("docs/") && path != "docs/layers.txt";
    !(is_manual || path.ends_with(".md") || is_benchmark_result)
}

fn git(dir: impl AsRef<Path>, args: &[&str]) -> Result<String> {
    let mut command = Command::new("git");
    // Hooks and `git rebase --exec` set these, and they would redirect the forced checkout.
    for name in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
        command.env_remove(name);
    }
    let output = command.current_dir(dir).args(args).output().context("cannot run git")?;
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "git {}: {}", args.join(" "), message.trim_end());
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    #[test]
    fn dependencies_and_tests_are_code_and_results_are_not() {
        let code = ["Cargo.lock", "jepsen/known-failures.txt", "docs/layers.txt", ".ci/run"];
        assert!(code.into_iter().all(is_code));
        let others =
            ["docs/reliability/runs.jsonl", "crates/s3/README.md", "benches/history.jsonl"];
        assert!(!others.into_iter().any(is_code));
    }

    #[test]
    fn a_result_must_agree_with_the_exit_status() {
        let (passed, skipped) = (br#"{"result":"passed"}"#, br#"{"result":"inconclusive"}"#);
        assert_eq!(result_of(Some(true), passed).unwrap()["result"], PASSED);
        assert_eq!(result_of(Some(false), skipped).unwrap()["result"], INCONCLUSIVE);
        assert!(result_of(Some(false), passed).is_err());
        assert!(result_of(None, passed).is_err());
        assert!(result_of(Some(true), b"").is_err());
        assert!(result_of(Some(true), b"{}").is_err());
    }

    #[test]
    fn the_deadline_also_stops_descendants() {
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 600 & echo $!; wait"]).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let line = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let descendant = Process::new(line.parse().unwrap()).unwrap();
        assert!(descendant.is_alive());
        assert_eq!(wait(child, Some(Instant::now())).unwrap(), None);
        assert!(!descendant.is_alive());
    }
}
