//! One run, from empty disks to the verdict.
//!
//! The run bootstraps a cluster and starts the *safety phase*, in which clients work under faults.
//! It then heals all faults, checks that the cluster recovers, reads all data back, checks the
//! internal invariants, and stops the nodes gracefully.

use crate::client::{Client, Etags, bucket, lifecycle};
use crate::invariants::{Seen, arrived, d1, d3, d4, d7, l1, r4, watch, whole};
use crate::losses;
use crate::machines::Machines;
use crate::models::Models;
use crate::nemesis::Nemesis;
use crate::operations::{self, Admin, topology};
use crate::options::{Fault, Feature, Options, Part, Work};
use crate::record::{Finding, Recorder};
use crate::s3_port::Routing;
use crate::world::World;
use anyhow::{Result, bail};
use ashlar_check::{History, Report, Verdict, judge};
use ashlar_host::{CutStyle, DiskPace};
use ashlar_s3::Failure;
use ashlar_types::Versioning;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// How long a new cluster may take to serve.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How long an operator may wait for an answer when the faults are over.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// How long a read may fail when all nodes serve again.
const READ_MAX: Duration = Duration::from_secs(30);
/// How long the graceful stop of a node may take.
const STOP_MAX: Duration = Duration::from_secs(60);

/// The result of a run.
pub(crate) struct Outcome {
    pub(crate) report: Report,
    pub(crate) findings: Vec<Finding>,
    pub(crate) trace: String,
    pub(crate) history: History,
    /// How often each fault, rare code path and background action occurred. 0 marks one that was
    /// enabled but never took effect.
    pub(crate) struck: BTreeMap<String, usize>,
    pub(crate) virtual_time: Duration,
}

impl Outcome {
    /// Whether the run passed. Inconclusive availability results do not fail a simulation.
    pub(crate) fn is_good(&self) -> bool {
        self.findings.is_empty() && self.report.verdict == Verdict::Pass
    }
}

/// A planted bug: the disks falsely report syncs in this directory as done. It proves that the
/// checks detect such bugs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lie(pub(crate) &'static str);

/// Runs one simulation.
pub(crate) async fn run(options: Options, lie: Option<Lie>) -> Result<Outcome> {
    let began = Instant::now();
    let recorder = Recorder::begin();
    crate::content::IS_COMPRESSIBLE.set(options.has(Feature::Compression));
    let world = World::new(Machines::lay_out(&options)?, &recorder);
    found(&world, options.nodes.into()).await?;
    if !options.faults.contains(&Fault::JoinNode) {
        for spare in usize::from(options.nodes)..world.count() {
            world.join(spare, 0).await?;
        }
    }
    create_buckets(&world, options.clone()).await?;
    world.set_routing(Routing::new(&options, &recorder));
    let mut models = Models::start(&world, &recorder, &options).await?;
    if let Some(Lie(directory)) = lie {
        for index in 0..world.count() {
            world.hardware(index).conduct.lie_about(Some(directory));
        }
    }
    crate::sleep::begin(&world, &options);
    let etags = Etags::default();
    let seen = safety(&world, &recorder, &etags, &options).await?;
    let mut deeds = Vec::from(seen.deeds());
    heal(&world, &options).await;
    let is_over = Arc::new(AtomicBool::new(false));
    let supervisor = tokio::spawn(supervise(world.clone(), is_over.clone()));
    models.recover(&world, &recorder, &options).await?;
    if world.had_quota() && !world.lift_quota(RECOVERY_MAX).await {
        recorder.find("L1", format!("a quota cannot be taken back within {RECOVERY_MAX:?}"));
    }
    if let Err(why) = all_join(&world).await {
        recorder.find("L1", format!("a node cannot join: {why:#}"));
    }
    let mut auditor = Client::new(100, &world, &recorder, &etags, options.seed);
    let serves = l1::check(&world, &recorder, &mut auditor, &options).await;
    if serves {
        if let Err(disks) = losses::await_rejoin(&world, RECOVERY_MAX).await {
            recorder.find("L1", format!("intact disks stay dead: {disks:?}"));
        }
        if options.faults.contains(&Fault::LoseDisk)
            && let Err(why) = losses::end(&world, RECOVERY_MAX).await
        {
            recorder.find("L1", format!("a lost disk cannot be replaced: {why}"));
        }
        if let Err(why) = topology::finish_removal(&Admin::new(&world, options.seed)).await {
            recorder.find("L1", format!("a node cannot be removed: {why:#}"));
        }
        audit(&recorder, &mut auditor, &options).await;
        deeds.extend(models.check(&world, &recorder, &options).await?);
        d1::check(&world, &recorder).await;
        d4::check(&world, &recorder, &options).await;
        r4::check(&world, &recorder, &options).await;
        whole::check(&world, &recorder).await;
        d3::check(&world, &recorder, &options).await;
        arrived::check(&world, &recorder).await;
    }
    is_over.store(true, Ordering::Relaxed);
    supervisor.await?;
    if serves {
        d7::check(&world, &recorder);
        seen.check(&world, &recorder, &options);
        deeds.extend(Box::pin(operations::run(&world, &recorder, &options)).await);
        end(&world, &recorder).await;
    }
    recorder.note(&format!("{} sends", world.fabric().sends()));
    if options.has(Feature::KeptMaps) {
        recorder.took_effect(Part::Feature(Feature::KeptMaps), crashes(&recorder, &options));
    }
    let to_strike = options.strikes().into_iter().map(|name| (name, 0));
    let history = recorder.history();
    Ok(Outcome {
        report: judge(&history),
        findings: recorder.findings(),
        trace: recorder.trace(),
        history,
        struck: to_strike
            .chain(recorder.struck())
            .chain(turns_taken(&world))
            .chain(deeds)
            .collect(),
        virtual_time: began.elapsed(),
    })
}

/// How many kills and power cuts have made a node reopen its key-value store.
fn crashes(recorder: &Recorder, options: &Options) -> usize {
    let mut faults = recorder.struck();
    faults.retain(|name, _| ["kill", "power-", "cut-"].iter().any(|kind| name.starts_with(kind)));
    faults.values().sum::<usize>() + usize::from(options.last_cut)
}

/// How often each rare code path was taken, over all machines.
fn turns_taken(world: &World) -> BTreeMap<String, usize> {
    let mut all = BTreeMap::new();
    for (turn, count) in (0..world.count()).flat_map(|index| world.hardware(index).odds.taken()) {
        *all.entry(format!("turn {turn}")).or_default() += count;
    }
    all
}

pub(crate) async fn found(world: &World, nodes: usize) -> Result<()> {
    let began = Instant::now();
    world.start_first(nodes).await;
    while let Err(why) = world.first_ready(nodes).await {
        if began.elapsed() > BOOTSTRAP_TIMEOUT {
            bail!("a new cluster does not serve after {BOOTSTRAP_TIMEOUT:?}: {why}");
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

async fn create_buckets(world: &World, options: Options) -> Result<()> {
    let Some(door) = world.door(0) else { bail!("the first gateway does not serve") };
    let backend = door.backend;
    let made = door.life.spawn(async move {
        backend.create_bucket(&bucket(), "ashlar").await?;
        if options.has(Feature::Versioning) {
            let name = bucket();
            once_supported(|| backend.set_versioning(&name, Versioning::On)).await?;
        }
        for work in options.work {
            if work.has_lifecycle() {
                once_supported(|| lifecycle::create_bucket(&*backend, work)).await?;
            }
        }
        Ok::<(), Failure>(())
    });
    made.await??;
    Ok(())
}

/// Retries a request while the cluster is unavailable, as it is for newer features until all nodes
/// have reported their versions.
pub(crate) async fn once_supported<F: Future<Output = Result<(), Failure>>>(
    request: impl Fn() -> F,
) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        match request().await {
            Err(Failure::Unavailable(_) | Failure::Unknown(_))
                if began.elapsed() < BOOTSTRAP_TIMEOUT =>
            {
                tokio::time::sleep(LOOK_EVERY).await;
            }
            other => return other,
        }
    }
}

/// The safety phase: runs the clients and the fault injectors together.
async fn safety(
    world: &World,
    recorder: &Recorder,
    etags: &Etags,
    options: &Options,
) -> Result<Seen> {
    let clients = (1..=options.clients).map(|number| {
        let client = Client::new(number, world, recorder, etags, options.seed);
        tokio::spawn(client.work(options.clone()))
    });
    let beside =
        options.work.iter().flat_map(|&work| client_numbers(work).map(move |hand| (work, hand)));
    let beside = beside.map(|(work, number)| {
        let client = Client::new(number, world, recorder, etags, options.seed);
        tokio::spawn(client.do_beside(work, options.clone()))
    });
    let nemeses = Nemesis::all(world, recorder, options);
    let mut tasks: Vec<_> = clients.chain(beside).collect();
    tasks.extend(nemeses.map(|nemesis| tokio::spawn(nemesis.work())));
    let watching = tokio::spawn(watch(world.clone(), recorder.clone(), options.clone()));
    tokio::time::sleep(options.safety).await;
    world.end_safety();
    for task in tasks {
        // A panic has already ended the process.
        drop(task.await);
    }
    Ok(watching.await?)
}

/// The numbers of a workload's clients.
fn client_numbers(work: Work) -> Range<u64> {
    match work {
        Work::Uploads => 20..21,
        Work::Versions => 30..32,
        Work::Buckets => 40..43,
        Work::Expiry => 50..53,
        Work::Locks => 60..62,
        Work::Large => 24..26,
        Work::Feed
        | Work::Notify
        | Work::Replicate
        | Work::Failover
        | Work::History
        | Work::Migrate
        | Work::Recovery
        | Work::Advice
        | Work::Runaway => 0..0,
    }
}

pub(crate) async fn heal(world: &World, options: &Options) {
    world.fabric().heal();
    for index in 0..world.count() {
        let hardware = world.hardware(index);
        hardware.disk.set_capacity(None);
        hardware.conduct.set_pace(DiskPace::default());
        world.restart_failed(index).await;
    }
    if options.last_cut {
        for index in 0..world.count() {
            world.cut(index, CutStyle::DropAll).await;
        }
    }
    world.start_all().await;
}

/// Joins the nodes that did not join during the faults.
pub(crate) async fn all_join(world: &World) -> Result<()> {
    let began = Instant::now();
    while let Some(outsider) = world.outsider() {
        match world.join(outsider, 0).await {
            Ok(()) => {}
            Err(why) if began.elapsed() > RECOVERY_MAX => return Err(why),
            Err(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
    Ok(())
}

/// Restarts failed nodes until `is_over` is set. A node can fail long after the last fault, when it
/// becomes leader and reads a corrupt part of its log.
pub(crate) async fn supervise(world: World, is_over: Arc<AtomicBool>) {
    while !is_over.load(Ordering::Relaxed) {
        for index in 0..world.count() {
            world.restart_failed(index).await;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Lists and reads every key through every gateway. After a finding, failed reads are not retried.
async fn audit(recorder: &Recorder, auditor: &mut Client, options: &Options) {
    let mut timeout = READ_MAX;
    for gateway in 0..usize::from(options.gateways) {
        let mut keys: Vec<String> = (0..options.keys).map(|at| format!("key-{at:02}")).collect();
        keys.extend(auditor.list(gateway).await.unwrap_or_default());
        keys.sort();
        keys.dedup();
        for key in keys {
            if !in_time(timeout, async || auditor.get(gateway, &key).await).await {
                let gateway = gateway + 1;
                let what = format!("{key} cannot be read through node-{gateway} in {timeout:?}");
                recorder.find("C1", what);
                timeout = Duration::ZERO;
            }
        }
        for &work in &options.work {
            if !in_time(timeout, async || auditor.audit_beside(work, gateway).await).await {
                let gateway = gateway + 1;
                let what =
                    format!("{work:?} cannot be looked at through node-{gateway} in {timeout:?}");
                recorder.find("L1", what);
                timeout = Duration::ZERO;
            }
        }
    }
}

/// Retries `work` until it succeeds or the timeout expires, which gives repairs time to finish.
async fn in_time(timeout: Duration, mut work: impl AsyncFnMut() -> bool) -> bool {
    let began = Instant::now();
    while !work().await {
        if began.elapsed() > timeout {
            return false;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    true
}

pub(crate) async fn end(world: &World, recorder: &Recorder) {
    for index in 0..world.count() {
        let began = Instant::now();
        if tokio::time::timeout(STOP_MAX, world.stop(index)).await.is_err() {
            recorder.find("L1", format!("node-{} does not stop within {STOP_MAX:?}", index + 1));
        }
        recorder.note(&format!("node-{} stopped in {:?}", index + 1, began.elapsed()));
    }
}
