//! `ashlar-bugs`: looks for every seeded bug with a simulation that has them, two processes at a time.
//!
//! A bug is found if a run with it finds something and the same run without it does not. One that is not found within its
//! seeds is a hole in the harness, and fails. So does a run that finds something without any bug: that is a real one.
//!
//! All bugs are looked for side by side, each with one seed after another: whenever that ends, what is easy to find is found,
//! and `--after` goes on there.

#![expect(clippy::print_stdout, reason = "a command-line tool reports to its terminal")]

mod by_tests;

use anyhow::{Context, Result, ensure};
use ashlar_bugs::{Bug, CATALOGUE, MISSED, find, summary};
use clap::Parser;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const DIR: &str = "target/jepsen/bugs";
/// No run takes a tenth of it on an idle machine.
const PATIENCE: Duration = Duration::from_secs(180);
const AT_ONCE: usize = 2;
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// What `ashlar-sim` ends with when it has found something.
const FOUND: i32 = 3;
/// So many runs in a row without a verdict end a search: a thousand that hang would take days.
const SILENT_MAX: u32 = 3;
/// How a run begins to say how often it made the mistake (`jepsen/sim`).
const CAME_TO: &str = "it came to the seeded bug ";

/// Looks for seeded bugs.
#[derive(Parser)]
struct Args {
    /// The simulation, built with the feature `seeded-bugs`.
    #[arg(long, default_value = "target/sweep/ashlar-sim")]
    program: PathBuf,
    /// Check the bugs that the simulation misses against the tests that catch them.
    #[arg(long)]
    tests: bool,
    /// Only build those tests.
    #[arg(long)]
    build_tests: bool,
    /// Only this bug.
    #[arg(long)]
    id: Option<String>,
    /// Those that no seed is known to find.
    #[arg(long)]
    open: bool,
    /// Those, and all others. Only one that was found before has to be.
    #[arg(long, conflicts_with = "open")]
    all: bool,
    /// How many seeds each is looked for in, besides those that come first.
    #[arg(long, default_value_t = 60)]
    seeds: u64,
    /// So many of them were tried before: the search goes on behind.
    #[arg(long, default_value_t = 0)]
    after: u64,
    /// These were found before.
    #[arg(long, value_delimiter = ',')]
    but: Vec<String>,
    /// No new seed is tried after so many minutes.
    #[arg(long)]
    minutes: Option<u64>,
}

/// The search for one bug.
struct Hunt {
    bug: &'static Bug,
    /// Still to be tried, the next one last.
    seeds: Vec<u64>,
    /// All up to this one were tried, or are: the search may go on behind it.
    reached: u64,
    /// Those that have found something with the bug, and are to be clean without it.
    suspects: Vec<u64>,
    /// How many of its runs go on.
    running: u32,
    tried: u64,
    /// How many gave no verdict, one after another.
    silent: u32,
    /// Of those that were tried, how many made the mistake, and found nothing.
    unseen: u64,
    /// Seeds that find something without the bug.
    unclean: Vec<u64>,
    end: Option<End>,
}

/// A run that is to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Step {
    seed: u64,
    /// Without it, whatever is found says nothing about the bug.
    with_bug: bool,
}

struct Run {
    /// Its place among the hunts.
    hunt: usize,
    bug: &'static Bug,
    step: Step,
    child: Child,
    began: Instant,
}

/// What a run says.
#[derive(Clone, Copy)]
enum Verdict {
    Found,
    /// It found nothing, and made the mistake.
    Unseen,
    Clean,
    /// Nothing: it hung, or ended otherwise.
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    By(u64),
    NotFound,
}

fn main() -> Result<()> {
    let args = Args::parse();
    if args.build_tests {
        return by_tests::build();
    }
    if args.tests {
        return by_tests::run(args.id.as_deref());
    }
    let bugs: Vec<&'static Bug> = match &args.id {
        Some(id) => vec![find(id).with_context(|| format!("no bug is called {id}"))?],
        None if args.all => CATALOGUE.iter().collect(),
        None => CATALOGUE.iter().filter(|bug| bug.seed.is_known() != args.open).collect(),
    };
    fs::create_dir_all(DIR)?;
    let until = args.minutes.map(|minutes| Instant::now() + Duration::from_secs(60 * minutes));
    let wanted = bugs.into_iter().filter(|bug| !args.but.iter().any(|id| id == bug.id));
    let mut hunts: Vec<Hunt> = wanted.map(|bug| Hunt::new(bug, args.after, args.seeds)).collect();
    work(&mut hunts, &args.program, until)?;
    tell(&hunts, args.all)
}

/// Lets runs go on, as many at once as there may be, until there is none left to begin. Behind `until` no new seed is tried.
fn work(hunts: &mut [Hunt], program: &Path, until: Option<Instant>) -> Result<()> {
    let mut running: Vec<Run> = Vec::new();
    loop {
        let is_over = until.is_some_and(|until| Instant::now() >= until);
        while running.len() < AT_ONCE
            && let Some((hunt, bug, step)) = next(hunts, is_over)
        {
            running.push(Run::start(program, hunt, bug, step)?);
        }
        if running.is_empty() {
            return Ok(());
        }
        std::thread::sleep(LOOK_EVERY);
        let mut going = Vec::new();
        for mut run in running {
            let hunt = &mut hunts[run.hunt];
            if hunt.end.is_some() {
                // another seed has found it
                run.stop()?;
            } else if let Some(verdict) = run.poll()? {
                hunt.take(run.step, verdict);
            } else {
                going.push(run);
            }
        }
        running = going;
    }
}

/// What is to run next, and for which bug: first what may have found one, then the bug that was looked for least.
fn next(hunts: &mut [Hunt], is_over: bool) -> Option<(usize, &'static Bug, Step)> {
    let waiting = hunts.iter_mut().enumerate().filter(|(_, hunt)| hunt.waits(is_over));
    let order = |hunt: &Hunt| (hunt.suspects.is_empty(), hunt.running, hunt.reached);
    let (at, hunt) = waiting.min_by_key(|(_, hunt)| order(hunt))?;
    Some((at, hunt.bug, hunt.begin()?))
}

fn print_totals() {
    println!("on record: {}", summary());
    for what in MISSED {
        println!("missed: {what}");
    }
}

fn tell(hunts: &[Hunt], all: bool) -> Result<()> {
    let missed: Vec<&Hunt> = hunts.iter().filter(|hunt| hunt.is_missed()).collect();
    println!(
        "this run found {} of the {} bugs it searched for",
        hunts.len() - missed.len(),
        hunts.len()
    );
    print_totals();
    println!("{} bugs stand in the catalogue", CATALOGUE.len());
    for hunt in missed.iter().filter(|hunt| hunt.end.is_none()) {
        println!("{}: not found yet by {}", hunt.bug.id, hunt.so_far());
    }
    if let Some(reached) = reached(hunts) {
        println!("the search goes on with --after {reached}");
    }
    let mut unclean: BTreeSet<String> = BTreeSet::new();
    for Hunt { bug, unclean: seeds, .. } in hunts {
        unclean.extend(seeds.iter().map(|seed| format!("--seed {seed}{}", options(bug))));
    }
    for run in &unclean {
        println!("found without any bug: {run}");
    }
    // whoever asks for all of them has asked for open ones too, and sees in the numbers how many there are
    let ended = missed.iter().filter(|hunt| hunt.end.is_some());
    let holes = ended.filter(|hunt| !all || hunt.bug.seed.is_known());
    let holes: Vec<&str> = holes.map(|hunt| hunt.bug.id).collect();
    ensure!(holes.is_empty(), "not found, which is a hole in the harness: {}", holes.join(", "));
    ensure!(unclean.is_empty(), "{} runs find something without any bug", unclean.len());
    Ok(())
}

/// Up to which seed every bug was looked for that was not found. A search that was given up holds up no other.
fn reached(hunts: &[Hunt]) -> Option<u64> {
    let open = hunts.iter().filter(|hunt| hunt.is_missed() && hunt.silent < SILENT_MAX);
    open.map(|hunt| hunt.reached).min()
}

impl Hunt {
    fn new(bug: &'static Bug, after: u64, count: u64) -> Self {
        let first = bug.seed.first();
        let others = (after + 1..=after + count).filter(|seed| !first.contains(seed));
        // a search that goes on has tried them, but for one that is known since
        let is_new = after == 0 || bug.seed.is_known();
        let first = first.iter().copied().filter(|_| is_new);
        let mut seeds: Vec<u64> = first.chain(others).collect();
        seeds.reverse();
        Self {
            bug,
            seeds,
            reached: after,
            suspects: Vec::new(),
            running: 0,
            tried: 0,
            silent: 0,
            unseen: 0,
            unclean: Vec::new(),
            end: None,
        }
    }

    fn is_missed(&self) -> bool {
        matches!(self.end, Some(End::NotFound) | None)
    }

    /// Whether there is something to run for it.
    fn waits(&self, is_over: bool) -> bool {
        let has_seeds = !is_over && !self.seeds.is_empty();
        self.end.is_none() && (has_seeds || !self.suspects.is_empty())
    }

    /// The next run; it goes on from now on.
    fn begin(&mut self) -> Option<Step> {
        let step = match self.suspects.pop() {
            Some(seed) => Step { seed, with_bug: false },
            None => Step { seed: self.seeds.pop()?, with_bug: true },
        };
        if step.with_bug && !self.bug.seed.first().contains(&step.seed) {
            self.reached = step.seed;
        }
        self.running += 1;
        Some(step)
    }

    /// Takes what a run has said.
    fn take(&mut self, step: Step, verdict: Verdict) {
        let Step { seed, with_bug } = step;
        self.running -= 1;
        self.tried += u64::from(with_bug);
        let silent = std::mem::take(&mut self.silent);
        match (with_bug, verdict) {
            // the same run without it has to be clean
            (true, Verdict::Found) => self.suspects.push(seed),
            (false, Verdict::Clean | Verdict::Unseen) => self.end(End::By(seed)),
            (true, Verdict::Unseen) => self.unseen += 1,
            (true, Verdict::Clean) => {}
            (true, Verdict::None) => {
                println!("seed {seed} gives no verdict with {}: see {DIR}", self.bug.id);
                self.silent = silent + 1;
            }
            (false, Verdict::Found | Verdict::None) => {
                println!("seed {seed} is not clean without {} either", self.bug.id);
                self.unclean.push(seed);
            }
        }
        let is_tried = self.running == 0 && self.seeds.is_empty() && self.suspects.is_empty();
        if self.end.is_none() && (is_tried || self.silent == SILENT_MAX) {
            self.end(End::NotFound);
        }
    }

    fn end(&mut self, end: End) {
        let (Bug { id, breaks, what, .. }, options) = (self.bug, options(self.bug));
        match end {
            End::By(seed) => println!(
                "{id} ({breaks}): found by --seed {seed}{options} --bug {id}, the {}. try",
                self.tried
            ),
            End::NotFound => println!("{id} ({breaks}): NOT FOUND by {}: {what}", self.so_far()),
        }
        self.end = Some(end);
    }

    fn so_far(&self) -> String {
        format!("{} seeds, of which {} made the mistake", self.tried, self.unseen)
    }
}

/// The options after the seed, with a leading space.
fn options(bug: &Bug) -> String {
    if bug.faults.is_empty() { String::new() } else { format!(" --faults {}", bug.faults) }
}

/// Where a run says what it found.
fn output(bug: &Bug, Step { seed, with_bug }: Step) -> String {
    format!("{DIR}/{}-{seed}-{with_bug}.txt", bug.id)
}

/// Whether a run has made the mistake at all. If not, its faults do not reach it, and no checker could have seen it.
fn has_come_to_it(said: &str) -> bool {
    let times = said.lines().find_map(|line| line.strip_prefix(CAME_TO));
    times.is_some_and(|times| !times.starts_with("0 "))
}

impl Run {
    fn start(program: &Path, hunt: usize, bug: &'static Bug, step: Step) -> Result<Self> {
        let file = fs::File::create(output(bug, step))?;
        let mut command = Command::new(program);
        command.args(["--seed", &step.seed.to_string()]);
        command.args(options(bug).split_whitespace());
        if step.with_bug {
            command.args(["--bug", bug.id]);
        }
        let child = command
            .stdout(Stdio::from(file.try_clone()?))
            .stderr(Stdio::from(file))
            .spawn()
            .with_context(|| format!("{}: build it first", program.display()))?;
        Ok(Self { hunt, bug, step, child, began: Instant::now() })
    }

    /// How it has ended; `None`: it goes on.
    fn poll(&mut self) -> Result<Option<Verdict>> {
        if let Some(status) = self.child.try_wait()? {
            return Ok(Some(match status.code() {
                Some(FOUND) => Verdict::Found,
                Some(0) if self.has_come_to_it()? => Verdict::Unseen,
                Some(0) => Verdict::Clean,
                Some(_) | None => Verdict::None,
            }));
        }
        if self.began.elapsed() > PATIENCE {
            self.stop()?;
            return Ok(Some(Verdict::None));
        }
        Ok(None)
    }

    fn has_come_to_it(&self) -> Result<bool> {
        Ok(has_come_to_it(&fs::read_to_string(output(self.bug, self.step))?))
    }

    fn stop(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Hunt, SILENT_MAX, Verdict, has_come_to_it, next, reached};
    use ashlar_bugs::{Bug, Seed};

    const BUG: Bug = Bug {
        id: "a-bug",
        what: "nothing",
        breaks: "L1",
        faults: "kill",
        seed: Seed::Sought(&[7, 2]),
    };

    #[test]
    fn a_search_begins_where_the_catalogue_says_and_tries_no_seed_twice() {
        let order = |after, count| {
            let mut seeds = Hunt::new(&BUG, after, count).seeds;
            seeds.reverse();
            seeds
        };
        assert_eq!(order(0, 3), [7, 2, 1, 3]);
        assert_eq!(order(3, 5), [4, 5, 6, 8], "where another search has ended");
    }

    #[test]
    fn both_processes_work_on_the_last_bug_and_otherwise_on_one_each() {
        let mut hunts = [Hunt::new(&BUG, 3, 9), Hunt::new(&BUG, 3, 9)];
        let mut begin = |is_over| next(&mut hunts, is_over).map(|(at, _, step)| (at, step.seed));
        assert_eq!([begin(false), begin(false)], [Some((0, 4)), Some((1, 4))]);
        assert_eq!(begin(true), None, "there is no time for another seed");
        let mut last = [Hunt::new(&BUG, 3, 9)];
        let mut begin = || next(&mut last, false).map(|(_, _, step)| step.seed);
        assert_eq!([begin(), begin()], [Some(4), Some(5)]);
    }

    #[test]
    fn what_may_have_found_a_bug_is_run_without_it_though_time_is_over() {
        let mut hunts = [Hunt::new(&BUG, 3, 9)];
        let (_, _, with) = next(&mut hunts, false).unwrap();
        hunts[0].take(with, Verdict::Found);
        assert_eq!(reached(&hunts), Some(4));
        let (_, _, without) = next(&mut hunts, true).unwrap();
        assert_eq!((without.seed, without.with_bug), (4, false));
        hunts[0].take(without, Verdict::Clean);
        assert!(!hunts[0].is_missed());
        assert_eq!(reached(&hunts), None);
    }

    #[test]
    fn a_search_whose_runs_hang_is_given_up_and_holds_up_no_other() {
        let mut hunts = [Hunt::new(&BUG, 3, 9)];
        for _ in 0..SILENT_MAX {
            let (_, _, step) = next(&mut hunts, false).unwrap();
            hunts[0].take(step, Verdict::None);
        }
        assert!(next(&mut hunts, false).is_none());
        assert_eq!(reached(&hunts), None);
    }

    #[test]
    fn a_run_whose_faults_do_not_reach_a_bug_is_told_from_one_that_does_not_see_it() {
        assert!(has_come_to_it("pass\nit came to the seeded bug 10 times\n"));
        assert!(!has_come_to_it("pass\nit came to the seeded bug 0 times\n"));
        assert!(!has_come_to_it("pass\n"));
    }
}
