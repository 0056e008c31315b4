//! Simulated runs, one process a seed, two at a time: `cargo xtask sim [--seed N | --seeds N [--base B]] [--optimised]
//! [--shrink]`. All other arguments are for the runs themselves, as `--kept-maps`.
//!
//! Each process has a timeout, because a run that hangs is a finding. Runs with a finding print it and the command that
//! repeats them; with `--shrink`, also the smallest run that has the same finding.

mod known_failures;
mod pairs;
mod scenarios;

use anyhow::{Context, Result, anyhow, bail, ensure};
use procfs::process::Process;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const DIR: &str = "target/jepsen/sim";
/// Time spent waiting for a processor does not count, so a sweep can share the machine with other work.
const RUN_TIMEOUT: Duration = Duration::from_secs(180);
const AT_ONCE: usize = 2;
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// So many seeds together are to show everything that was drawn for them.
const MANY_SEEDS: usize = 200;
/// What was to strike in so many runs, and did in none, cannot strike: a fault that comes in a quarter of its runs is missing
/// in all of these once in 100,000 sweeps.
const SURE_RUNS: u64 = 40;

/// CI runs these scenarios twice, and compares their traces.
const REPEATED: [&str; 2] = ["swarm-1", "encrypted-feed"];

/// A build of the simulation. A seed is the same run in both.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Program {
    /// Made of what the tests are made of, so that it costs them next to nothing.
    #[default]
    OfTests,
    /// By the profile `sweep`: a build of its own, which pays where thousands of seeds are run. It has the seeded bugs, each
    /// off unless it is named.
    Optimised,
}

impl Program {
    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::OfTests => "target/debug/ashlar-sim",
            Self::Optimised => "target/sweep/ashlar-sim",
        }
    }

    pub(crate) fn build(self) -> Result<()> {
        match self {
            Self::OfTests => crate::stages::build("ashlar-sim"),
            Self::Optimised => {
                crate::stages::cargo("build --profile sweep -p ashlar-sim --features seeded-bugs")
            }
        }
    }

    pub(crate) fn start(self, seed: u64, more: &[&str]) -> Result<Running> {
        self.start_job(&Job::new(seed, more))
    }

    fn start_job(self, job: &Job) -> Result<Running> {
        self.start_by(Command::new(self.path()), job)
    }

    fn start_by(self, mut command: Command, job: &Job) -> Result<Running> {
        fs::create_dir_all(DIR)?;
        let file = fs::File::create(job.output())?;
        let child = command
            .args(["--seed", &job.seed.to_string()])
            .args(&job.more)
            .env_remove("ASHLAR_SEEDED_BUG")
            .stdout(Stdio::from(file.try_clone()?))
            .stderr(Stdio::from(file))
            .spawn()
            .with_context(|| format!("{}: build it first", self.path()))?;
        Ok(Running::new(job.clone(), child))
    }
}

/// The command line of one run.
#[derive(Clone)]
struct Job {
    /// The name of its scenario, or its seed.
    name: String,
    seed: u64,
    more: Vec<String>,
}

impl Job {
    fn new(seed: u64, more: &[&str]) -> Self {
        Self {
            name: seed.to_string(),
            seed,
            more: more.iter().map(|&word| word.to_owned()).collect(),
        }
    }

    fn parse(name: &str, arguments: &str) -> Result<Self> {
        let words: Vec<_> = arguments.split_whitespace().collect();
        let ["--seed", seed, more @ ..] = &words[..] else {
            bail!("the options of {name} must start with --seed")
        };
        let seed = seed.parse().with_context(|| format!("the seed of {name}"))?;
        Ok(Self { name: name.to_owned(), ..Self::new(seed, more) })
    }

    fn output(&self) -> String {
        format!("{DIR}/{}.txt", self.name)
    }
}

#[derive(Debug, clap::Parser)]
#[command(no_binary_name = true)]
pub(crate) struct SimArgs {
    /// Run this seed only
    #[arg(long)]
    seed: Option<u64>,
    /// The number of seeds (default 20)
    #[arg(long)]
    seeds: Option<u64>,
    /// The first seed (default: from the clock)
    #[arg(long)]
    base: Option<u64>,
    /// Run all scenarios, or those whose name contains WORD
    #[arg(long, value_name = "WORD", num_args = 0..=1, default_missing_value = "")]
    #[arg(conflicts_with_all = ["seed", "seeds", "base", "shrink", "run_options"])]
    scenarios: Option<String>,
    /// Check that the known failures still fail as listed
    #[arg(long, conflicts_with_all = ["scenarios", "seed", "seeds", "base", "shrink", "run_options"])]
    known_failures: bool,
    /// Use the optimised build
    #[arg(long)]
    optimised: bool,
    /// Reduce each failing run to the faults that it needs
    #[arg(long)]
    shrink: bool,
    /// Options for each run, such as --faults or --kept-maps
    #[arg(allow_hyphen_values = true)]
    run_options: Vec<String>,
}

impl SimArgs {
    /// Clap takes everything after the first unknown option as a run option; this picks our own options out again.
    fn in_any_order(mut self) -> Result<Self> {
        let mut run_options = Vec::new();
        while !self.run_options.is_empty() {
            run_options.push(self.run_options.remove(0));
            let rest = <Self as clap::Parser>::try_parse_from(&self.run_options)?;
            self = Self {
                scenarios: rest.scenarios.or(self.scenarios),
                known_failures: rest.known_failures || self.known_failures,
                seed: rest.seed.or(self.seed),
                seeds: rest.seeds.or(self.seeds),
                base: rest.base.or(self.base),
                optimised: rest.optimised || self.optimised,
                shrink: rest.shrink || self.shrink,
                run_options: rest.run_options,
            };
        }
        Ok(Self { run_options, ..self })
    }
}

/// Runs `cargo xtask sim`.
pub(crate) fn run(args: SimArgs) -> Result<()> {
    let args = args.in_any_order()?;
    let program = if args.optimised { Program::Optimised } else { Program::OfTests };
    program.build()?;
    if args.known_failures {
        return known_failures::check(program);
    }
    if let Some(word) = &args.scenarios {
        return run_scenarios(program, word);
    }
    let seeds = match args.seed {
        Some(seed) => vec![seed],
        None => {
            let base = args.base.unwrap_or_else(fresh_base);
            (base..base + args.seeds.unwrap_or(20)).collect()
        }
    };
    let more: Vec<&str> = args.run_options.iter().map(String::as_str).collect();
    let found = sweep(program, &seeds, &more, Length::Whole)?;
    if args.shrink {
        for &seed in &found.bad {
            crate::shrink::shrink(program, seed, &more)?;
        }
    }
    judge(&found)
}

/// Runs the scenarios of all tiers whose name contains `word`.
pub(crate) fn run_scenarios(program: Program, word: &str) -> Result<()> {
    let mut jobs = scenarios::all()?;
    jobs.retain(|job| job.name.contains(word));
    ensure!(!jobs.is_empty(), "no scenario has {word} in its name");
    judge(&run_jobs(program, &jobs, Length::Whole)?)
}

/// How many scenarios the quick tier runs.
const QUICK: usize = 10;

/// The simulated runs of a test tier.
pub(crate) struct Simulation {
    jobs: Vec<Job>,
    sweep: Sweep,
    /// The output of the runs that found something.
    failures: String,
    /// Also run the known failures, and check that runs are deterministic and that lost syncs are detected.
    checks_itself: bool,
}

impl Simulation {
    /// The first few scenarios, without the checks of the simulator itself.
    pub(crate) fn quick() -> Result<Self> {
        let mut quick = Self { checks_itself: false, ..Self::regressions()? };
        quick.jobs.truncate(QUICK);
        Ok(quick)
    }

    /// The scenarios of the cluster tier, and the known failures.
    pub(crate) fn regressions() -> Result<Self> {
        Ok(Self {
            jobs: scenarios::of_cluster_tier()?,
            sweep: Sweep::default(),
            failures: String::new(),
            checks_itself: true,
        })
    }

    fn go_on(&mut self, length: Length<'_>) -> Result<()> {
        self.sweep.go_on(&self.jobs, length, |output| self.failures.push_str(output))
    }

    /// Does something else, and runs seeds behind it where this machine can. Only [`Self::finish`] tells what they come to.
    pub(crate) fn behind<T>(&mut self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        if !can_stand_behind() {
            return work();
        }
        let (done, seeds) = beside(work, |length| self.go_on(length));
        let done = done?;
        seeds?;
        Ok(done)
    }

    /// Runs what is left, and tells what all have come to.
    pub(crate) fn finish(mut self) -> Result<()> {
        self.go_on(Length::Whole)?;
        print!("{}", self.failures);
        self.sweep.tell()?;
        judge(&self.sweep)?;
        if !self.checks_itself {
            return Ok(());
        }
        known_failures::check(Program::OfTests)?;
        for name in REPEATED {
            let job = self.jobs.iter().find(|job| job.name == name);
            repeats(job.with_context(|| format!("no scenario is named {name}"))?)?;
        }
        finds_lies()
    }
}

/// Seeds that differ from run to run.
pub(crate) fn fresh_base() -> u64 {
    let base = base_from_clock();
    println!("fresh seeds from {base} on");
    base
}

pub(crate) fn base_from_clock() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.unwrap_or_default().as_secs() * 1_000
}

/// A run that goes on.
pub(crate) struct Running {
    job: Job,
    child: Child,
    polled: Instant,
    /// The sum of the polling intervals after which the process was neither running nor ready to run.
    blocked: Duration,
    cpu_seconds: f64,
}

pub(crate) fn output(seed: u64) -> String {
    Job::new(seed, &[]).output()
}

/// Begins a program behind all other processes: it gets what these leave of the processors.
fn behind(program: &str) -> Command {
    let mut command = Command::new("chrt");
    command.args(["-i", "0", program]);
    command
}

/// Whether this machine can do that; it is said where it cannot.
pub(crate) fn can_stand_behind() -> bool {
    let can = behind("true").status().is_ok_and(|status| status.success());
    if !can {
        println!("SKIP seeds behind other work: `chrt -i 0 true` fails here");
    }
    can
}

/// How a run ended.
#[must_use = "a run that has found something is no success"]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Clean,
    Found,
    /// It was ended from here: of a lie that is no proof that it was found.
    Hung,
}

impl Running {
    fn new(job: Job, child: Child) -> Self {
        Self { job, child, polled: Instant::now(), blocked: Duration::ZERO, cpu_seconds: 0.0 }
    }

    /// How it ended, or `None` if it is still running.
    fn poll(&mut self) -> Result<Option<End>> {
        // The statistics disappear when the process is reaped. Without `/proc`, all time counts as blocked.
        let stat = Process::new(self.child.id().cast_signed()).and_then(|it| it.stat()).ok();
        let interval = std::mem::replace(&mut self.polled, Instant::now()).elapsed();
        if stat.as_ref().is_none_or(|stat| stat.state != 'R') {
            self.blocked += interval;
        }
        let ticks = stat.map_or(0, |stat| stat.utime + stat.stime);
        self.cpu_seconds = ticks as f64 / procfs::ticks_per_second() as f64;
        if let Some(status) = self.child.try_wait()? {
            return Ok(Some(if status.success() { End::Clean } else { End::Found }));
        }
        if self.blocked + Duration::from_secs_f64(self.cpu_seconds) > RUN_TIMEOUT {
            self.child.kill()?;
            self.child.wait()?;
            println!("run {} hangs: ended after {RUN_TIMEOUT:?}", self.job.name);
            return Ok(Some(End::Hung));
        }
        Ok(None)
    }

    /// Waits for its end.
    pub(crate) fn wait(mut self) -> Result<End> {
        loop {
            if let Some(end) = self.poll()? {
                return Ok(end);
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// Waits for its end. An error says what it has found.
    fn wait_clean(self) -> Result<()> {
        let output = self.job.output();
        let end = self.wait()?;
        ensure!(end == End::Clean, "{}", fs::read_to_string(output)?);
        Ok(())
    }
}

/// Whoever fails leaves no run behind.
impl Drop for Running {
    fn drop(&mut self) {
        let _unless_ended = self.child.kill();
        let _reaped = self.child.wait();
    }
}

/// For how long a sweep begins seeds.
#[derive(Clone, Copy)]
pub(crate) enum Length<'a> {
    /// Until there is none left.
    Whole,
    /// Up to this moment.
    Until(Instant),
    /// While something else goes on that is not to be disturbed: they stand behind it.
    Beside(&'a AtomicBool),
}

impl Length<'_> {
    fn is_over(self) -> bool {
        match self {
            Self::Whole => false,
            Self::Until(end) => Instant::now() >= end,
            Self::Beside(goes_on) => !goes_on.load(Ordering::Relaxed),
        }
    }

    /// Begins a seed as it is to be begun now.
    fn start(self, program: Program, job: &Job) -> Result<Running> {
        match self {
            Self::Beside(_) if !self.is_over() => program.start_by(behind(program.path()), job),
            Self::Whole | Self::Until(_) | Self::Beside(_) => program.start_job(job),
        }
    }
}

/// Does something, and simulates behind it for as long as that takes.
pub(crate) fn beside<T, S: Send>(
    work: impl FnOnce() -> T,
    simulate: impl FnOnce(Length<'_>) -> Result<S> + Send,
) -> (T, Result<S>) {
    let goes_on = AtomicBool::new(true);
    std::thread::scope(|scope| {
        let seeds = scope.spawn(|| simulate(Length::Beside(&goes_on)));
        let over = Over(&goes_on);
        let done = work();
        drop(over);
        (done, seeds.join().unwrap_or_else(|_| Err(anyhow!("their sweep panicked"))))
    })
}

/// Says that something is over when it is dropped: also by a panic, behind which a scope waits for its threads as ever.
struct Over<'a>(&'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// What many seeds have come to.
#[derive(Default)]
pub(crate) struct Sweep {
    program: Program,
    /// So many were run.
    pub(crate) seeds: usize,
    /// Those that found something.
    pub(crate) bad: Vec<u64>,
    pub(crate) real_seconds: f64,
    pub(crate) simulated_seconds: f64,
    pub(crate) cpu_seconds: f64,
    /// How often each fault has struck in all runs together: one that never does shows nothing.
    pub(crate) struck: BTreeMap<String, u64>,
    /// In how many runs it was to.
    drawn: BTreeMap<String, u64>,
    /// For each run, the names of what took effect.
    effective: Vec<BTreeSet<String>>,
}

impl Sweep {
    /// Runs those of the seeds that have not been run yet, and hands over what each says that finds something.
    fn go_on(
        &mut self,
        jobs: &[Job],
        length: Length<'_>,
        mut found: impl FnMut(&str),
    ) -> Result<()> {
        let (began, mut running) = (Instant::now(), Vec::<Running>::new());
        loop {
            let is_over = length.is_over();
            while running.len() < AT_ONCE
                && let Some(job) = jobs.get(self.seeds)
                && is_time_for(self.seeds, is_over)
            {
                running.push(length.start(self.program, job)?);
                self.seeds += 1;
            }
            if running.is_empty() {
                break;
            }
            let mut going = Vec::new();
            for mut run in running {
                let end = run.poll()?;
                if end.is_some() {
                    self.cpu_seconds += run.cpu_seconds;
                    self.count(&fs::read_to_string(run.job.output())?);
                }
                match end {
                    None => going.push(run),
                    Some(End::Clean) => {}
                    Some(End::Found | End::Hung) => {
                        let output = fs::read_to_string(run.job.output())?;
                        found(&format!("run {} failed:\n{output}", run.job.name));
                        self.bad.push(run.job.seed);
                    }
                }
            }
            running = going;
            std::thread::sleep(LOOK_EVERY);
        }
        self.real_seconds += began.elapsed().as_secs_f64();
        Ok(())
    }

    /// Adds the totals that a run has printed.
    fn count(&mut self, output: &str) {
        let line =
            output.lines().find_map(|line| line.strip_prefix("struck: ")).unwrap_or_default();
        let mut effective = BTreeSet::new();
        for (name, count) in line.split(", ").filter_map(|one| one.rsplit_once(' ')) {
            let count: u64 = count.parse().unwrap_or(0);
            *self.struck.entry(name.to_owned()).or_default() += count;
            *self.drawn.entry(name.to_owned()).or_default() += 1;
            effective.extend((count > 0).then(|| name.to_owned()));
        }
        self.effective.push(effective);
        self.simulated_seconds += simulated_seconds(output);
    }

    pub(crate) fn seeds_a_minute(&self) -> f64 {
        self.seeds as f64 * 60.0 / self.real_seconds
    }

    fn tell(&self) -> Result<()> {
        println!(
            "{} seeds, {} found something; {:.0} seeds a minute, {:.0} simulated s a real second, {:.1} cpu-s a seed",
            self.seeds,
            self.bad.len(),
            self.seeds_a_minute(),
            self.simulated_seconds / self.real_seconds,
            self.cpu_seconds / self.seeds as f64
        );
        let told = self.struck.iter().map(|(name, count)| format!("{name} {count}"));
        println!("struck: {}", told.collect::<Vec<_>>().join(", "));
        let idle = self.idle(1);
        if !idle.is_empty() {
            println!("never struck: {}", idle.join(", "));
        }
        pairs::report(self.program, &self.effective)
    }

    /// What was to strike in so many runs or more, and did in none; nothing, where there are too few seeds to say so.
    fn idle(&self, runs: u64) -> Vec<String> {
        let is_idle = |name: &str| self.struck.get(name).is_none_or(|count| *count == 0);
        let drawn = self.drawn.iter().filter(|_| self.seeds >= MANY_SEEDS);
        let idle = drawn.filter(|(name, drawn)| **drawn >= runs && is_idle(name));
        idle.map(|(name, drawn)| format!("{name} (drawn for {drawn} runs)")).collect()
    }
}

pub(crate) fn judge(found: &Sweep) -> Result<()> {
    let bad = &found.bad;
    ensure!(bad.is_empty(), "the simulation found something at the seeds {bad:?}");
    let mut idle = found.idle(SURE_RUNS);
    // whether code comes to a rare turn, or a node to do something by itself, is not for the options to say
    idle.retain(|name| !name.starts_with("turn ") && !name.starts_with("did "));
    ensure!(idle.is_empty(), "these faults strike no more: {}", idle.join(", "));
    Ok(())
}

/// Runs the seeds one after another, and prints what those say that find something. Where its length is over none is begun.
pub(crate) fn sweep(
    program: Program,
    seeds: &[u64],
    more: &[&str],
    length: Length<'_>,
) -> Result<Sweep> {
    let jobs: Vec<_> = seeds.iter().map(|&seed| Job::new(seed, more)).collect();
    run_jobs(program, &jobs, length)
}

fn run_jobs(program: Program, jobs: &[Job], length: Length<'_>) -> Result<Sweep> {
    let mut sweep = Sweep { program, ..Sweep::default() };
    sweep.go_on(jobs, length, |said| println!("{said}"))?;
    sweep.tell()?;
    Ok(sweep)
}

/// Whether one more seed may begin. The first one always does: a sweep of none says nothing.
fn is_time_for(begun: usize, is_over: bool) -> bool {
    begun == 0 || !is_over
}

/// What the last line of a run says.
fn simulated_seconds(text: &str) -> f64 {
    let before = text.split(" simulated s").next().unwrap_or_default();
    before.rsplit(' ').next().and_then(|number| number.parse().ok()).unwrap_or(0.0)
}

/// The same seed in two processes leaves the same trace, byte for byte.
fn repeats(job: &Job) -> Result<()> {
    let name = &job.name;
    let traces = ["first", "second"].map(|run| format!("{DIR}/{name}-{run}.trace"));
    for trace in &traces {
        let mut job = job.clone();
        job.more.extend(["--trace".to_owned(), trace.clone()]);
        Program::OfTests.start_job(&job)?.wait_clean().with_context(|| trace.clone())?;
    }
    let [first, second] = traces.map(fs::read);
    let (first, second) = (first?, second?);
    ensure!(!first.is_empty() && first == second, "{name} is not the same run twice");
    println!("{name} twice: the same {} bytes", first.len());
    Ok(())
}

/// Disks that lie about their syncs lose acknowledged writes: a simulation that does not find that finds nothing.
fn finds_lies() -> Result<()> {
    for lie in ["wal", "shards"] {
        let mut found = None;
        for seed in LIE_SEEDS {
            if Program::OfTests.start(seed, &["--lie", lie, "--faults", "power-all"])?.wait()?
                == End::Found
            {
                found = Some(seed);
                break;
            }
        }
        match found {
            Some(seed) => println!("a lie about syncs of {lie} is found by seed {seed}"),
            None => bail!("no seed finds that the disks lie about {lie}"),
        }
    }
    Ok(())
}

const LIE_SEEDS: [u64; 5] = [7, 9, 16, 5, 2];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_seed_begins_behind_the_end_but_the_first() {
        let over = Length::Until(Instant::now()).is_over();
        assert!(is_time_for(0, over) && is_time_for(7, Length::Whole.is_over()));
        assert!(!is_time_for(1, over));
        let goes_on = AtomicBool::new(true);
        let beside = Length::Beside(&goes_on);
        assert!(!beside.is_over());
        goes_on.store(false, Ordering::Relaxed);
        assert!(beside.is_over());
    }

    #[test]
    fn a_sweep_goes_on_behind_the_seeds_that_have_been_run() {
        let mut sweep = Sweep { seeds: 2, bad: vec![8], real_seconds: 1.0, ..Sweep::default() };
        // there is no program here: to begin a seed would be an error
        sweep
            .go_on(&[7, 8].map(|seed| Job::new(seed, &[])), Length::Whole, |said| {
                panic!("again: {said}")
            })
            .unwrap();
        assert_eq!((sweep.seeds, &sweep.bad[..]), (2, &[8][..]));
        assert!(sweep.real_seconds >= 1.0);
    }

    #[test]
    fn the_timeout_counts_blocked_and_processor_time_but_not_waiting() {
        let start = |script: &str| {
            let child = Command::new("sh").args(["-c", script]).spawn().unwrap();
            Running::new(Job::new(7, &[]), child)
        };
        let long_ago = Instant::now().checked_sub(2 * RUN_TIMEOUT).unwrap();

        let mut sleeping = start("exec sleep 600");
        let end = std::iter::repeat_with(|| {
            sleeping.polled = long_ago;
            sleeping.poll().unwrap()
        });
        assert_eq!(end.flatten().next(), Some(End::Hung));

        let mut busy = start("while :; do :; done");
        while busy.cpu_seconds < 0.05 {
            assert_eq!(busy.poll().unwrap(), None);
        }
        busy.polled = long_ago;
        assert_eq!(busy.poll().unwrap(), None);
        busy.blocked = RUN_TIMEOUT;
        assert_eq!(busy.poll().unwrap(), Some(End::Hung));
    }

    #[test]
    fn only_a_run_that_found_nothing_is_clean() {
        let run = |program| Running::new(Job::new(7, &[]), Command::new(program).spawn().unwrap());
        run("true").wait_clean().unwrap();
        assert!(run("false").wait_clean().is_err());
    }

    #[test]
    fn what_goes_on_beside_other_work_is_told_when_that_panics() {
        let was_told = AtomicBool::new(false);
        let work: fn() = || panic!("the work fails");
        let end = std::panic::catch_unwind(|| {
            beside(work, |length| {
                let began = Instant::now();
                while !length.is_over() && began.elapsed() < RUN_TIMEOUT {
                    std::thread::sleep(LOOK_EVERY);
                }
                was_told.store(length.is_over(), Ordering::Relaxed);
                Ok(())
            })
        });
        assert!(end.is_err() && was_told.load(Ordering::Relaxed));
    }

    #[test]
    fn what_is_not_for_the_sweep_is_for_its_runs() {
        let args = ["--seeds", "9", "--faults", "kill", "--shrink", "--kept-maps", "--optimised"];
        let args = <SimArgs as clap::Parser>::parse_from(args).in_any_order().unwrap();
        assert!(args.seeds == Some(9) && args.shrink && args.optimised);
        assert_eq!(args.run_options, ["--faults", "kill", "--kept-maps"]);
    }

    #[test]
    fn what_was_to_strike_in_many_runs_and_never_did_fails_a_sweep() {
        let of = |old_node, pause, turn| {
            let counts =
                [("kill", 60), ("old-node", old_node), ("pause", pause), ("turn late", turn)];
            BTreeMap::from(counts.map(|(name, count)| (name.to_owned(), count)))
        };
        let mut sweep = Sweep {
            program: Program::OfTests,
            seeds: MANY_SEEDS,
            bad: Vec::new(),
            real_seconds: 1.0,
            simulated_seconds: 1.0,
            cpu_seconds: 1.0,
            effective: Vec::new(),
            struck: of(0, 0, 0),
            drawn: of(SURE_RUNS - 1, SURE_RUNS, SURE_RUNS),
        };
        assert_eq!(sweep.idle(1).len(), 3, "they are told");
        assert_eq!(sweep.idle(SURE_RUNS).len(), 2);
        let why = judge(&sweep).expect_err("pauses are gone").to_string();
        assert!(why.ends_with(": pause (drawn for 40 runs)"), "{why}");
        sweep.seeds -= 1;
        judge(&sweep).expect("too few seeds to say so");
    }
}
