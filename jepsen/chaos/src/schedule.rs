//! What happens on a bad day, one fault after another, while clients work.

use crate::availability;
use crate::cluster::{Cluster, Place};
use crate::company::Company;
use crate::fault::{Atlas, Kind};
use crate::operator::{self, Chore};
use crate::report::{self, Run, Table};
use crate::soak::{self, Growth};
use crate::steps::{self, Step};
use crate::stock_sdk::StockSdk;
use crate::switch::Trouble;
use crate::upgrade;
use anyhow::{Context, Result, anyhow, bail, ensure};
use ashlar_check::{Operation, Report, Sort, Verdict};
use ashlar_load::Outcome;
use ashlar_record::{Recorder, Workload};
use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long clients work between faults.
pub(crate) const CALM: Duration = Duration::from_secs(2);
/// How long a fault lasts.
const HOLD: Duration = Duration::from_secs(4);
/// A minute after a fault all writes succeed (L1): nobody waits for longer than that and the fault together.
const GAP_MAX: Duration = HOLD.saturating_add(Duration::from_secs(60));
/// What clients beside the mix leave, where there were any.
const OF_OTHERS: [&str; 3] = ["history-versions.jsonl", "history-sdk.jsonl", "sdk.log"];
/// Objects that are written first, read all the time, and read last.
const BULK: usize = 128;
/// One of so many is large enough to be kept at full width; the others have all sizes by turns.
const LARGE_EVERY: usize = 8;
/// Attempts at something that must succeed on a healed cluster.
const ATTEMPTS: usize = 40;
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(500);
/// So much must succeed, or the run shows nothing.
const OPERATIONS_MIN: u64 = 500;

/// A kind of bad day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Schedule {
    /// Every fault once.
    Smoke,
    /// Any fault, as the seed says.
    Random,
    /// Any fault, on a network that is never quite well.
    Storm,
    /// Zones lose their power or their network, by turns.
    Zone,
    /// Disks and nodes die, come and go, by the commands of an operator.
    Operator,
    /// Nodes are restarted one by one into another program, back, and forward again.
    RollingUpgrade,
    /// A long calm day: nothing may grow.
    Soak,
    /// One fault at a time, with the read and write gap of each.
    Availability,
}

/// What a run is asked to do.
pub(crate) struct Order {
    pub(crate) schedule: Schedule,
    pub(crate) seed: u64,
    pub(crate) length: Duration,
    /// Of `operator`: these steps, in the order of the day.
    pub(crate) chores: Vec<Chore>,
    /// The names of the faults to use; all if empty.
    pub(crate) faults: Vec<String>,
    /// Of `rolling-upgrade`: to which program.
    pub(crate) to: PathBuf,
    /// … and that it knows later versions, which have to be raised.
    pub(crate) must_raise: bool,
}

impl Order {
    /// What the nodes run.
    fn programs(&self, place: &Place) -> String {
        let program = crate::named(&place.binary);
        if self.schedule == Schedule::RollingUpgrade {
            format!("{program}, then {}", crate::named(&self.to))
        } else {
            program
        }
    }
}

/// What was played.
enum Played {
    /// So many faults.
    Faults(usize),
    /// So many faults, with probes at each gateway.
    Probed(usize),
    /// A plan, step by step.
    Steps(Vec<Step>),
    /// A long day with so many faults.
    Soak(usize, Growth),
}

impl Played {
    /// Judges what a schedule promises besides; the tables of it.
    fn judge(&self, operations: &[Operation], found: &mut Report) -> Vec<Table> {
        match self {
            Self::Faults(_) => Vec::new(),
            Self::Probed(_) => {
                let table = availability::table(operations);
                println!("{table}");
                vec![table]
            }
            Self::Steps(done) => vec![steps::judge(done, operations, found)],
            Self::Soak(_, growth) => {
                let (table, findings) = growth.judge();
                findings.into_iter().for_each(|what| steps::broken(found, Sort::Waste, what));
                vec![table]
            }
        }
    }

    /// Counts all that there is, where a plan says that everything has its full margins in the end.
    async fn last_count(&self, cluster: &Cluster) -> Result<String> {
        match self {
            Self::Faults(_) | Self::Probed(_) | Self::Soak(..) => Ok(String::new()),
            Self::Steps(_) => Ok(format!(", {}", operator::last_count(cluster).await?)),
        }
    }

    fn facts(&self) -> String {
        match self {
            Self::Faults(struck) | Self::Probed(struck) | Self::Soak(struck, _) => {
                format!("{struck} faults")
            }
            Self::Steps(done) => format!("{} steps", done.len()),
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Smoke => "smoke",
            Self::Random => "random",
            Self::Storm => "storm",
            Self::Zone => "zone",
            Self::Operator => "operator",
            Self::RollingUpgrade => "rolling-upgrade",
            Self::Soak => "soak",
            Self::Availability => "availability",
        })
    }
}

impl Schedule {
    /// Whether clients work beside the mix. A day of an operator counts what moves, and a long one what grows.
    fn has_company(self) -> bool {
        match self {
            Self::Smoke | Self::Random | Self::Storm | Self::Zone | Self::RollingUpgrade => true,
            Self::Operator | Self::Soak | Self::Availability => false,
        }
    }

    /// The fault of a turn; none when the day is over.
    fn fault(self, turn: usize, kinds: &[Kind], atlas: &Atlas) -> Option<Kind> {
        match self {
            Self::Smoke => kinds.get(turn).copied(),
            Self::Random | Self::Storm => Some(atlas.draw(kinds)),
            Self::Zone => Some([Kind::PowerCutZone, Kind::IsolateZone][turn % 2]),
            // these have plans of their own
            Self::Operator | Self::RollingUpgrade | Self::Soak | Self::Availability => None,
        }
    }
}

/// Plays a schedule on a cluster of its own; the facts, or what went wrong.
pub(crate) async fn play(order: &Order, place: &Place) -> Result<String> {
    let schedule = order.schedule;
    let mut cluster = Cluster::start(place).await?;
    println!("{} nodes are ready", cluster.nodes.len());
    let recorder = Recorder::begin(cluster.client()).await?;
    let kinds = select(kinds(schedule, &cluster)?, &order.faults)?;
    let planned: Vec<&str> = match schedule {
        Schedule::Smoke => kinds.iter().map(|kind| kind.name()).collect(),
        _ => Vec::new(),
    };
    recorder.plan(&planned, OPERATIONS_MIN);
    // versions can be kept some seconds after a first start: meanwhile there is enough to write
    let (versions, ()) = tokio::try_join!(versions(schedule, &recorder), fill(&recorder))?;
    let workload = Workload::start(&recorder);
    // a plan counts what moves, and a long day what grows: there our own clients work alone
    let stock = if kinds.is_empty() || !schedule.has_company() {
        None
    } else {
        StockSdk::start(&cluster, place)?
    };
    let mut keys: Vec<String> = bulk_keys().chain(Workload::keys()).collect();
    let company = versions.map(|versions| {
        keys.extend(Company::keys());
        Company::start(&recorder, versions, bulk_keys().collect(), order.length)
    });
    let played = under_load(order, place, &kinds, &mut cluster, &recorder).await;
    let gap = workload.stop().await?;
    let stock = match (&played, stock) {
        (Ok(_), Some(stock)) => Some(stock.stop().await),
        _ => None,
    };
    let versions = match (&played, company) {
        (Ok(_), Some(company)) => Some(company.stop(&place.results).await),
        _ => None,
    };
    let counted = match &played {
        Ok(played) => match verify(&recorder, &keys).await {
            Ok(()) => played.last_count(&cluster).await,
            Err(why) => Err(why),
        },
        Err(_) => Ok(String::new()),
    };
    let (history, mut found) = recorder.report(&place.results)?;
    let operations = history.operations().map_err(|why| anyhow!("no history: {why}"))?;
    let tables = played.as_ref().map(|played| played.judge(&operations, &mut found));
    let tables = tables.unwrap_or_default();
    for (whose, judged) in [("stock SDK", stock), ("versions", versions)] {
        match judged {
            Some(Ok(report)) => found.add(whose, report),
            Some(Err(why)) => steps::broken(&mut found, Sort::Failed, format!("{whose}: {why:#}")),
            None => {}
        }
    }
    add_troubles(&mut found, &played, &counted);
    let of_nodes = cluster.nodes.iter().map(|node| format!("{}.log", node.name()));
    let of_others = OF_OTHERS.iter().filter(|file| place.results.join(file).exists());
    let logs = of_nodes.chain(of_others.map(|&file| file.to_owned())).collect();
    let run = Run {
        schedule: schedule.to_string(),
        seed: order.seed,
        commit: place.commit.clone(),
        program: order.programs(place),
        logs,
    };
    let page = report::page(&run, &operations, &found, &tables)?;
    std::fs::write(place.results.join("report.html"), page)?;
    std::fs::write(place.results.join("verdict.json"), report::verdict(&run, &found, &tables)?)?;
    let (played, counted) = (played?, counted.unwrap_or_default());
    if found.verdict != Verdict::Pass {
        bail!("{found}");
    }
    Ok(format!(
        "{}, {} operations judged{counted}, longest wait of a probe {:.1} s",
        played.facts(),
        found.operations,
        gap.as_secs_f64()
    ))
}

/// What went wrong beside the history: without it the page of a day that broke off would say that nothing did.
fn add_troubles(found: &mut Report, played: &Result<Played>, counted: &Result<String>) {
    if let Err(why) = played {
        steps::broken(found, Sort::Failed, format!("the day broke off: {why:#}"));
    }
    if let Err(why) = counted {
        steps::broken(found, Sort::Lost, format!("{why:#}"));
    }
}

async fn under_load(
    order: &Order,
    place: &Place,
    kinds: &[Kind],
    cluster: &mut Cluster,
    recorder: &Recorder,
) -> Result<Played> {
    let Order { schedule, seed, length, chores, to, must_raise, .. } = order;
    match schedule {
        Schedule::Operator => {
            operator::play(chores, cluster, recorder, *length).await.map(Played::Steps)
        }
        Schedule::RollingUpgrade => {
            let steps = upgrade::play(&place.binary, to, *must_raise, cluster, recorder).await;
            steps.map(Played::Steps)
        }
        Schedule::Availability => {
            availability::play(kinds, cluster, recorder, *seed, *length).await.map(Played::Probed)
        }
        Schedule::Soak => {
            let (struck, growth) = soak::play(cluster, recorder, *seed, *length).await?;
            Ok(Played::Soak(struck, growth))
        }
        Schedule::Smoke | Schedule::Random | Schedule::Storm | Schedule::Zone => {
            let struck = faults(*schedule, kinds, cluster, recorder, *seed, *length).await?;
            Ok(Played::Faults(struck))
        }
    }
}

/// The named faults, or all available ones if there are no names.
fn select(available: Vec<Kind>, names: &[String]) -> Result<Vec<Kind>> {
    if names.is_empty() {
        return Ok(available);
    }
    let find = |name: &String| {
        available.iter().copied().find(|kind| kind.name() == name).with_context(|| {
            let known: Vec<_> = available.iter().map(|kind| kind.name()).collect();
            format!("fault {name:?} is not available; choose from {known:?}")
        })
    };
    names.iter().map(find).collect()
}

/// The faults that this machine can do, where the schedule is made of them.
fn kinds(schedule: Schedule, cluster: &Cluster) -> Result<Vec<Kind>> {
    let mut kinds = Vec::new();
    if matches!(schedule, Schedule::Operator | Schedule::RollingUpgrade | Schedule::Soak) {
        return Ok(kinds);
    }
    for kind in Kind::ALL {
        match kind.cannot(cluster) {
            None => kinds.push(kind),
            Some(why) => println!("SKIP {}: {why}", kind.name()),
        }
    }
    ensure!(
        schedule != Schedule::Zone || kinds.contains(&Kind::IsolateZone),
        "zones need network namespaces and disk images"
    );
    Ok(kinds)
}

/// One fault after another; how many.
async fn faults(
    schedule: Schedule,
    kinds: &[Kind],
    cluster: &mut Cluster,
    recorder: &Recorder,
    seed: u64,
    length: Duration,
) -> Result<usize> {
    let began = Instant::now();
    let mut atlas = Atlas::new(seed);
    let mut turn = 0;
    while schedule == Schedule::Smoke || began.elapsed() < length {
        let Some(kind) = schedule.fault(turn, kinds, &atlas) else { break };
        if schedule == Schedule::Storm {
            unsettle(cluster)?;
        }
        tokio::time::sleep(CALM).await;
        let nodes = atlas.aim(kind, cluster);
        let names: Vec<String> = nodes.iter().map(|node| cluster.nodes[*node].name()).collect();
        let target = names.join(" ");
        one(kind, &nodes, &target, &atlas, cluster, recorder)
            .await
            .with_context(|| format!("fault {} ({} of {target})", turn + 1, kind.name()))?;
        turn += 1;
    }
    if let Some(switch) = &cluster.switch {
        switch.heal();
    }
    tokio::time::sleep(CALM).await;
    Ok(turn)
}

/// Strikes once, and heals. A fault that nothing showed leaves the verdict inconclusive: it has found nothing, and proves nothing.
pub(crate) async fn one(
    kind: Kind,
    nodes: &[usize],
    target: &str,
    atlas: &Atlas,
    cluster: &mut Cluster,
    recorder: &Recorder,
) -> Result<()> {
    let mut strike = recorder.strike(kind.name(), target, true).with_gap_max(GAP_MAX);
    // when the last node is away nobody has anything in flight any more: it bites when it strikes
    strike.bites();
    let (struck, seen) = atlas.strike(kind, nodes, cluster).await?;
    tokio::time::sleep(HOLD).await;
    if !kind.may_end_it() {
        cluster.assert_all_run()?;
    }
    let seen = struck.heal(cluster).await?.or(seen);
    let back = cluster.wait_ready().await?;
    let told = seen.as_deref().unwrap_or("nothing showed that it bit");
    println!("{:<16} {target}: {told}; ready again after {:.1} s", kind.name(), back.as_secs_f64());
    if let Some(seen) = seen {
        strike.bit(seen);
    }
    strike.healed();
    Ok(())
}

/// A network that is never quite well: all that happens to packets happens to a few.
fn unsettle(cluster: &Cluster) -> Result<()> {
    let hosts = cluster.nodes.len() + 1;
    let directions = (0..hosts).flat_map(|from| (0..hosts).map(move |to| (from, to)));
    let all: Vec<(usize, usize)> = directions.filter(|(from, to)| from != to).collect();
    let ms = Duration::from_millis;
    let trouble =
        Trouble { is_cut: false, loss: 5, double: 10, damage: 2, delay: ms(1), jitter: ms(4) };
    if let Some(switch) = &cluster.switch {
        switch.trouble(&all, trouble);
    }
    Ok(())
}

/// Clients of a bucket that keeps versions, where there is company.
async fn versions(schedule: Schedule, recorder: &Recorder) -> Result<Option<Recorder>> {
    if schedule.has_company() { recorder.begin_versions().await.map(Some) } else { Ok(None) }
}

fn bulk_key(number: usize) -> String {
    format!("{}bulk-{number:03}", char::from(b'a' + u8::try_from(number % 26).unwrap_or_default()))
}

fn bulk_keys() -> impl Iterator<Item = String> {
    (0..BULK).map(bulk_key)
}

async fn fill(recorder: &Recorder) -> Result<()> {
    for (number, key) in bulk_keys().enumerate() {
        let mut attempts = 0;
        loop {
            let outcome = match number % LARGE_EVERY {
                0 => recorder.put_large(&key).await,
                _ => recorder.put(&key).await,
            };
            if outcome == Outcome::Applied {
                break;
            }
            attempts += 1;
            ensure!(attempts < ATTEMPTS, "writing on a healthy cluster");
        }
    }
    Ok(())
}

/// Reads all that was written: the last word of the history. Attempts that fail are in it too.
async fn verify(recorder: &Recorder, keys: &[String]) -> Result<()> {
    for key in keys {
        let mut attempts = 0;
        while let Err(trouble) = recorder.get(key).await {
            attempts += 1;
            ensure!(attempts < ATTEMPTS, "reading {key} on a healed cluster: {trouble}");
            tokio::time::sleep(BETWEEN_ATTEMPTS).await;
        }
    }
    recorder.list("").await.context("listing on a healed cluster")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_check::judge_operations;

    #[test]
    fn a_day_that_breaks_off_or_ends_without_an_object_fails_in_what_is_kept_of_it() {
        let nothing = || Ok(String::new());
        let verdict = |played, counted| {
            let mut found = judge_operations(&[]);
            add_troubles(&mut found, &played, &counted);
            found.verdict
        };
        assert_eq!(verdict(Ok(Played::Faults(1)), nothing()), Verdict::Inconclusive);
        assert_eq!(verdict(Err(anyhow!("node-3 ended by itself")), nothing()), Verdict::Fail);
        let unread = Err(anyhow!("reading a-key on a healed cluster"));
        assert_eq!(verdict(Ok(Played::Faults(1)), unread), Verdict::Fail);
    }
}
