//! `cargo xtask full-run`: many hours of fault testing, resumable across invocations.
//!
//! The work is divided into pieces of a few minutes. Each adds a line to `docs/reliability/runs.jsonl`, from which
//! [`crate::tally`] generates the report, so an interruption loses at most one piece. The first finding stops the run.
//! Simulation seeds use the CPU time that tests of real processes leave idle. The history and report of the latest chaos run
//! are kept for independent checking. Results accumulate while `crates/` is unchanged, so it must be committed.

use crate::bench::facts;
use crate::chaos::{self, RELEASE};
use crate::sim::{Length, OPTIMISED, Program};
use crate::stages::{build, cargo};
use crate::tally::{self, Hunted, Next, PAGE, SEARCHED_MAX};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Histories, reports and verdicts.
pub(crate) const KEPT: &str = "docs/reliability/runs";
/// Of all that is kept: a clone carries it for ever.
pub(crate) const KEPT_BYTES_MAX: u64 = 20 << 20;
/// A piece that begins a second later has other ones.
const SEEDS_MAX: u64 = 1_000;
/// How long a piece lasts that could take any time.
const PIECE_MINUTES: u64 = 10;
/// How long a bad day is.
const CHAOS_MINUTES: u64 = 20;
const CHAOS_MINUTES_MIN: u64 = 5;
/// What its start, its last reads and the compression of its history take besides.
const AROUND_MINUTES: u64 = 5;
/// A sitting goes on without a piece that came to nothing so often.
const TRIES_MAX: usize = 3;
/// What strikes real processes leaves a part of the processors idle, and gets seeds beside it. Where no request may fail it has
/// the machine for itself.
const WITH_SEEDS: [&str; 5] = ["smoke", "storm", "random", "zone", "powercut"];
const PARTITIONS: [&str; 5] = ["isolate", "isolate-zone", "one-way", "bridge", "ring"];

/// What was asked: pieces by their names, or `--minutes N`, in which what is missing most comes first. Nothing: only the page.
pub(crate) fn run(minutes: Option<u64>, pieces: &[String]) -> Result<()> {
    if let Some(minutes) = minutes {
        return until(Instant::now() + Duration::from_secs(60 * minutes));
    }
    match pieces {
        [] => tally::write(),
        pieces => pieces.iter().try_for_each(|piece| must_be_clean(piece, play(piece, None)?)),
    }
}

fn until(end: Instant) -> Result<()> {
    let mut in_vain: Vec<&'static str> = Vec::new();
    loop {
        let tries = |piece: &str| in_vain.iter().filter(|other| **other == piece).count();
        let next = tally::next_on(&tree()?, minutes_until(end), |piece| tries(piece) < TRIES_MAX)?;
        match next {
            Next::Piece(piece) => match play(piece, Some(end)) {
                Ok(findings) => must_be_clean(piece, findings)?,
                Err(why) => {
                    println!("{piece} produced no result: {why:#}");
                    in_vain.push(piece);
                }
            },
            Next::Later => {
                println!("not enough time for another piece; repeat the command to continue");
                let why = in_vain.join(", ");
                ensure!(
                    in_vain.len() < TRIES_MAX,
                    "these pieces produced no result (see above): {why}"
                );
                return Ok(());
            }
            Next::Never(why) => {
                bail!("the full run cannot be completed on this source tree: {why}")
            }
            Next::Complete => {
                println!("the full run is complete");
                return Ok(());
            }
        }
    }
}

fn minutes_until(end: Instant) -> u64 {
    end.saturating_duration_since(Instant::now()).as_secs() / 60
}

fn must_be_clean(piece: &str, findings: u64) -> Result<()> {
    ensure!(findings == 0, "{piece} has findings; see {PAGE}");
    Ok(())
}

/// Plays a piece and writes down what came of it; how many findings. An error says why it came to nothing.
fn play(piece: &str, end: Option<Instant>) -> Result<u64> {
    let (facts, tree) = (facts()?, tree()?);
    println!("full run: {piece}");
    if !WITH_SEEDS.contains(&piece) || !crate::sim::can_stand_behind() {
        return note(piece, what_comes_of(piece, &tree, end)?, facts, &tree);
    }
    Program::Optimised.build()?;
    let (came, seeds) = crate::sim::beside(
        || what_comes_of(piece, &tree, end),
        |length| simulated(SEEDS_MAX, length),
    );
    // neither spoils what the other has shown
    let found = match seeds {
        Ok(seeds) => note("sim", seeds, facts.clone(), &tree)?,
        Err(why) => {
            println!("the background simulation produced no result: {why:#}");
            0
        }
    };
    Ok(found + note(piece, came?, facts, &tree)?)
}

fn what_comes_of(piece: &str, tree: &str, end: Option<Instant>) -> Result<Came> {
    // whoever names a piece wants a whole one
    let missing = if end.is_some() { tally::missing_on(tree, piece)? } else { 0.0 };
    match piece {
        "sim" => {
            Program::Optimised.build()?;
            let length = Duration::from_secs(60 * piece_minutes(end.map(minutes_until)));
            simulated(enough(missing, SEEDS_MAX), Length::Until(Instant::now() + length))
        }
        "smoke" | "storm" | "random" | "zone" | "operator" | "rolling-upgrade" => {
            bad_day(piece, end, enough(missing, CHAOS_MINUTES))
        }
        "powercut" => power_cuts(),
        "bugs" => seeded_bugs(&tally::hunted_on(tree)?, end),
        _ => bail!(
            "unknown piece {piece}; expected one of sim, smoke, random, storm, zone, operator, rolling-upgrade, powercut, bugs"
        ),
    }
}

/// As much as is missing, and no more than usual. Where nothing is missing, a piece is wanted for other figures, and as usual.
fn enough(missing: f64, usual: u64) -> u64 {
    (1..usual).find(|&number| missing > 0.0 && number as f64 >= missing).unwrap_or(usual)
}

/// Writes down what came of a piece; how many findings. An error says why it counts for nothing.
fn note(piece: &str, came: Came, mut line: Value, tree: &str) -> Result<u64> {
    line["tree"] = json!(tree);
    line["piece"] = json!(piece);
    for (name, value) in came {
        line[name] = value;
    }
    tally::record(&line, tree)?;
    ensure!(!tally::is_inconclusive(&line), "the run is inconclusive and does not count");
    line["findings"].as_u64().context("a run counts its findings")
}

/// The name of all that `crates/` holds. Only what is committed can be named, and tested again by others.
fn tree() -> Result<String> {
    let git = |args: &[&str]| -> Result<String> {
        let output = Command::new("git").args(args).output().context("git")?;
        ensure!(output.status.success(), "git {}: this needs a checkout", args.join(" "));
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    // but for pages: runs like these write them
    let asked = ["status", "--porcelain", "--", "crates", "jepsen", "Cargo.lock", ":!*.md"];
    let changed = git(&asked)?;
    ensure!(
        changed.is_empty(),
        "commit these changes first, so that the run can be reproduced:\n{changed}"
    );
    git(&["rev-parse", "HEAD:crates"])
}

/// What a piece adds to its line.
type Came = Vec<(&'static str, Value)>;

/// How long a piece may take that could take any time. It is counted when all is built, which takes long once.
fn piece_minutes(left: Option<u64>) -> u64 {
    left.map_or(PIECE_MINUTES, |left| left.clamp(1, PIECE_MINUTES))
}

fn simulated(seeds_max: u64, length: Length<'_>) -> Result<Came> {
    let base = crate::sim::fresh_base();
    let seeds: Vec<u64> = (base..base + seeds_max).collect();
    // in half of the pieces what a node has of its map outlives a crash, as on a disk
    let maps = if (base / SEEDS_MAX).is_multiple_of(2) { " --kept-maps" } else { "" };
    let more: Vec<&str> = maps.split_whitespace().collect();
    let sweep = crate::sim::sweep(Program::Optimised, &seeds, &more, length)?;
    let count = |prefix: &str| -> u64 {
        let fitting = sweep.struck.iter().filter(|(name, _)| name.starts_with(prefix));
        fitting.map(|(_, count)| count).sum()
    };
    let command = format!("cargo xtask sim {OPTIMISED} --base {base} --seeds {}", sweep.seeds);
    Ok(vec![
        ("command", json!(command + maps)),
        ("seed", json!(base)),
        ("count", json!(sweep.seeds)),
        ("minutes", json!(rounded(sweep.real_seconds / 60.0))),
        ("simulated_minutes", json!(rounded(sweep.simulated_seconds / 60.0))),
        ("findings", json!(sweep.bad.len())),
        ("found_by", json!(sweep.bad)),
        ("kills", json!(count("kill"))),
        ("power_cuts", json!(count("power-"))),
        ("partitions", json!(count("partition"))),
        ("struck", json!(sweep.struck)),
    ])
}

/// A schedule on real processes of the release build, with a stock SDK beside our own clients; what is left of it is kept.
fn bad_day(schedule: &str, end: Option<Instant>, minutes_max: u64) -> Result<Came> {
    let zstd = Command::new("zstd").arg("--version").stdout(Stdio::null()).status();
    zstd.context("zstd is needed to keep histories")?;
    crate::python::with_clients()?;
    cargo("build --release -p ashlar")?;
    build("ashlar-chaos")?;
    let seed = crate::sim::fresh_base() / 1_000;
    let minutes = day_minutes(end.map(minutes_until), minutes_max).to_string();
    let seed_text = seed.to_string();
    let mut asked = vec![schedule, "--seed", &seed_text];
    // the others last as long as their plan
    if matches!(schedule, "storm" | "random" | "zone") {
        asked.extend(["--minutes", &minutes]);
    }
    asked.extend(["--ashlar", RELEASE]);
    let mut harness = Command::new("target/debug/ashlar-chaos");
    let passed = harness.args(&asked).args(chaos::besides(&asked)?).status()?.success();
    let left = Path::new("target/jepsen").join(format!("chaos-{schedule}-{seed}"));
    let verdict: Value = match fs::read_to_string(left.join("verdict.json")) {
        Ok(verdict) => serde_json::from_str(&verdict)?,
        Err(_) if passed => bail!("the test was skipped on this machine (see above)"),
        // it has not come so far that there was anything to judge
        Err(_) => json!({ "verdict": "inconclusive" }),
    };
    let name = format!("{seed}-{schedule}");
    keep(&left, &name)?;
    let mut came = told_by(&verdict, passed);
    came.extend([
        ("command", json!(format!("cargo xtask chaos {}", asked.join(" ")))),
        ("seed", json!(seed)),
        ("kept", json!(name)),
    ]);
    Ok(came)
}

/// How long a bad day may be where so many minutes are left. They are counted when all is built, which takes long once.
fn day_minutes(left: Option<u64>, minutes_max: u64) -> u64 {
    let there = left.map_or(minutes_max, |left| left.saturating_sub(AROUND_MINUTES));
    there.min(minutes_max).max(CHAOS_MINUTES_MIN)
}

/// What a verdict of the chaos harness says.
fn told_by(verdict: &Value, passed: bool) -> Came {
    let length = |path: &str| verdict.pointer(path).and_then(Value::as_array).map_or(0, Vec::len);
    // nothing is known to be broken, and not all was shown: no finding, and no proof
    let is_inconclusive = verdict["verdict"] == "inconclusive";
    let anomalies = length("/anomalies");
    let findings = if passed || is_inconclusive { anomalies } else { anomalies.max(1) };
    let (mut kills, mut power_cuts, mut partitions) = (0, 0, 0);
    let mut gaps_ms: BTreeMap<&str, u64> = BTreeMap::new();
    for gap in verdict.pointer("/availability/gaps").and_then(Value::as_array).into_iter().flatten()
    {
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
    vec![
        ("count", verdict["operations"].clone()),
        ("minutes", json!(rounded(length("/availability/seconds") as f64 / 60.0))),
        ("findings", json!(findings)),
        ("inconclusive", json!(is_inconclusive)),
        ("faults", json!(length("/availability/gaps"))),
        ("kills", json!(kills)),
        ("power_cuts", json!(power_cuts)),
        ("partitions", json!(partitions)),
        ("gaps_ms", json!(gaps_ms)),
    ]
}

/// Compresses a run's files and removes those of earlier runs.
fn keep(left: &Path, name: &str) -> Result<()> {
    fs::create_dir_all(KEPT)?;
    let histories = ["history.jsonl", "history-sdk.jsonl", "history-versions.jsonl"];
    let files = histories.into_iter().chain(["report.html", "verdict.json"]);
    for file in files.filter(|file| left.join(file).exists()) {
        let kept = Path::new(KEPT).join(format!("{name}.{file}.zst"));
        let mut zstd = Command::new("zstd");
        zstd.args(["-19", "--long=27", "--quiet", "--force"]).arg(left.join(file)).arg("-o");
        let status = zstd.arg(&kept).status().context("starting zstd")?;
        ensure!(status.success(), "zstd could not make {}", kept.display());
    }
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(KEPT)? {
        let entry = entry?;
        files.insert(entry.path(), entry.metadata()?.len());
    }
    for path in obsolete(&files, name) {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// The files to delete: those of other runs, then the largest ones until the rest fits. A run that left no history replaces nothing.
fn obsolete<'a>(files: &'a BTreeMap<PathBuf, u64>, name: &str) -> Vec<&'a PathBuf> {
    let prefix = format!("{name}.");
    let is_latest = |path: &Path| {
        path.file_name().is_some_and(|file| file.to_string_lossy().starts_with(&prefix))
    };
    let has_history = files.keys().any(|path| path.ends_with(format!("{name}.history.jsonl.zst")));
    let (mut kept, mut gone): (Vec<_>, Vec<_>) =
        files.keys().partition(|path| !has_history || is_latest(path));
    kept.sort_by_key(|path| files[*path]);
    while kept.iter().map(|path| files[*path]).sum::<u64>() > KEPT_BYTES_MAX {
        gone.extend(kept.pop());
    }
    gone
}

fn power_cuts() -> Result<Came> {
    build("ashlar-powercut")?;
    let seed = (crate::sim::fresh_base() / 1_000).to_string();
    // four engines take turns: 200 cuts are the shard store's; and one piece kills often enough
    let asked = ["--kills", "1000", "--cuts", "800", "--seed", &seed];
    let began = Instant::now();
    let (passed, lines) = listen(Command::new("target/debug/ashlar-powercut").args(asked))?;
    let sum = |means: &str, count: fn(&str) -> Option<u64>| -> u64 {
        let fitting = lines.iter().filter(|line| line.contains(means));
        fitting.filter_map(|line| count(line)).sum()
    };
    let lives = |means: &str| sum(means, lives_cut_short);
    let (write_log, shutdown) = (lives(" by write log"), lives(" by shutdown"));
    let of_store = |means: &str| sum(means, lives_of_store);
    let (store_write_log, store_shutdown) = (of_store(" by write log"), of_store(" by shutdown"));
    let failed = lines.iter().filter(|line| line.starts_with("FAIL ")).count();
    ensure!(
        !passed || write_log + shutdown > 0,
        "the test was skipped on this machine (see above)"
    );
    Ok(vec![
        ("command", json!(format!("cargo xtask powercut {}", asked.join(" ")))),
        ("seed", json!(seed.parse::<u64>()?)),
        ("minutes", json!(rounded(began.elapsed().as_secs_f64() / 60.0))),
        ("findings", json!(if passed { failed } else { failed.max(1) })),
        ("kills", json!(lives("kill -9"))),
        ("power_cuts", json!(write_log + shutdown)),
        ("write_log_cuts", json!(write_log)),
        ("store_cuts", json!(store_write_log + store_shutdown)),
        ("store_write_log_cuts", json!(store_write_log)),
    ])
}

/// What a line of the power cuts says that has passed.
fn lives_cut_short(line: &str) -> Option<u64> {
    let (before, _) = line.strip_prefix("PASS ")?.split_once(" lives cut short")?;
    before.rsplit(' ').next()?.parse().ok()
}

/// The same of the shard store alone: each engine is named behind the sum.
fn lives_of_store(line: &str) -> Option<u64> {
    let (_, rest) = line.strip_prefix("PASS ")?.split_once(" lives cut short (")?;
    let (engines, _) = rest.split_once(')')?;
    engines.split(", ").find_map(|one| one.strip_prefix("store "))?.parse().ok()
}

/// Looks for the seeded bugs that were not found before, behind the seeds that were tried for them. One that is still not
/// found is no finding: it only leaves the whole incomplete.
fn seeded_bugs(before: &Hunted, end: Option<Instant>) -> Result<Came> {
    let mut hunt = crate::bugs_hunt()?;
    let seeds = SEARCHED_MAX.saturating_sub(before.searched).to_string();
    let (after, minutes) =
        (before.searched.to_string(), piece_minutes(end.map(minutes_until)).to_string());
    let asked = ["--all", "--after", &after, "--seeds", &seeds, "--minutes", &minutes];
    hunt.args(asked);
    if !before.found.is_empty() {
        let found: Vec<&str> = before.found.keys().map(String::as_str).collect();
        hunt.arg("--but").arg(found.join(","));
    }
    let began = Instant::now();
    let (_, lines) = listen(&mut hunt)?;
    // its last words: without them it has broken off
    let known = lines.iter().find_map(|line| line.strip_suffix(" bugs stand in the catalogue"));
    let known: u64 = known.context("the hunt does not say how many bugs there are")?.parse()?;
    let found: BTreeMap<&str, u64> = lines.iter().filter_map(|line| found_bug(line)).collect();
    let unclean = lines.iter().filter(|line| line.starts_with("found without any bug: "));
    // it does not say how far it came where there is no bug left to look for
    let searched = lines.iter().find_map(|line| searched(line)).unwrap_or(SEARCHED_MAX);
    Ok(vec![
        ("command", json!(format!("cargo xtask bugs {}", asked.join(" ")))),
        ("minutes", json!(rounded(began.elapsed().as_secs_f64() / 60.0))),
        ("findings", json!(unclean.count())),
        ("bugs_found", json!(found)),
        ("bugs_known", json!(known)),
        ("searched", json!(searched)),
    ])
}

/// Behind which seed the search goes on for those that were not found.
fn searched(line: &str) -> Option<u64> {
    line.strip_prefix("the search goes on with --after ")?.parse().ok()
}

/// The bug that a line of the hunt says was found, and the seed.
fn found_bug(line: &str) -> Option<(&str, u64)> {
    let (id, rest) = line.split_once(" (")?;
    let (_, rest) = rest.split_once("): found by --seed ")?;
    Some((id, rest.split(' ').next()?.parse().ok()?))
}

/// Runs a harness; whether it passed, and its lines, which are printed too.
fn listen(command: &mut Command) -> Result<(bool, Vec<String>)> {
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

fn rounded(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_says_what_struck_how_many_nodes_and_how_long_nobody_could_write() {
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
        let came: BTreeMap<_, _> = told_by(&verdict, false).into_iter().collect();
        for (name, value) in [
            ("kills", json!(5)),
            ("power_cuts", json!(2)),
            ("partitions", json!(1)),
            ("minutes", json!(1.5)),
            ("findings", json!(1)),
            ("inconclusive", json!(false)),
        ] {
            assert_eq!(came[name], value, "{name}");
        }
        assert_eq!(came["gaps_ms"]["kill"], 1_201);
    }

    #[test]
    fn a_run_in_which_something_could_not_be_judged_is_neither_a_finding_nor_a_proof() {
        let verdict = json!({ "verdict": "inconclusive", "anomalies": [], "doubts": ["?"] });
        let came: BTreeMap<_, _> = told_by(&verdict, false).into_iter().collect();
        assert_eq!((&came["findings"], &came["inconclusive"]), (&json!(0), &json!(true)));
    }

    #[test]
    fn only_the_latest_history_is_kept_and_only_if_it_fits() {
        let names =
            ["1-storm.history.jsonl.zst", "2-zone.history.jsonl.zst", "2-zone.report.html.zst"];
        let [old, history, _] = &names.map(PathBuf::from);
        let mut files = BTreeMap::from(names.map(|name| (PathBuf::from(name), 1)));
        assert_eq!(obsolete(&files, "2-zone"), [old]);
        assert!(obsolete(&files, "3-aborted").is_empty());
        files.insert(history.clone(), KEPT_BYTES_MAX);
        assert_eq!(obsolete(&files, "2-zone"), [old, history]);
    }

    #[test]
    fn a_bad_day_is_as_long_as_there_is_time() {
        let whole = |left| day_minutes(left, CHAOS_MINUTES);
        assert_eq!([None, Some(60), Some(14), Some(0)].map(whole), [20, 20, 9, 5]);
        assert_eq!([None, Some(60), Some(3), Some(0)].map(piece_minutes), [10, 10, 3, 1]);
    }

    #[test]
    fn a_piece_is_no_longer_than_what_is_missing() {
        assert_eq!([0.0, 6.1, 20.0, 60.0].map(|missing| enough(missing, 20)), [20, 7, 20, 20]);
        assert_eq!([7, 1].map(|minutes_max| day_minutes(Some(60), minutes_max)), [7, 5]);
    }

    #[test]
    fn the_hunt_says_which_bug_was_found_by_which_seed() {
        let line = "log-without-sync (R5): found by --seed 12 --faults power-all --bug log-without-sync, the 1. try";
        assert_eq!(found_bug(line), Some(("log-without-sync", 12)));
        assert_eq!(found_bug("a-bug (R5): NOT FOUND by 60 seeds"), None);
        assert_eq!(searched("the search goes on with --after 25"), Some(25));
    }

    #[test]
    fn only_what_has_passed_counts() {
        let line = "PASS ext4 by write log: 100 lives cut short (store 25, wal 75), 7 steps kept";
        assert_eq!(lives_cut_short(line), Some(100));
        assert_eq!(lives_of_store(line), Some(25));
        assert_eq!(lives_of_store("PASS ext4 by write log: 9 lives cut short (wal 9)"), None);
        assert_eq!(lives_of_store(&line.replace("PASS", "FAIL")), None);
        assert_eq!(lives_cut_short("FAIL ext4 by write log: 100 lives cut short"), None);
        assert_eq!(lives_cut_short("PASS a liar is caught: after 3 cuts, a shard is lost"), None);
    }
}
