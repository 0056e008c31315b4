//! A rolling upgrade: nodes are restarted one by one into another program, go back, and go forward for good, while clients
//! work, to whom none of it may show.
//!
//! While some nodes have the new program and others the old one, both must be seen to serve, and the cluster applies its
//! logs as before. What only the new one knows is raised by an entry when the last voter has it.

use crate::cluster::{Cluster, NODES};
use crate::desk::{Desk, Versions};
use crate::operator::until_full;
use crate::steps::{Moved, Step};
use anyhow::{Context, Result, ensure};
use ashlar::config::NodeConfig;
use ashlar_record::Recorder;
use ashlar_types::Role;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// So many run the new program before they go back: two voters of three, and a gateway.
const FIRST: usize = 3;
/// The last one is a voter: until then nothing may be raised.
const FORWARD: [usize; NODES] = [0, 1, 2, 3, 5, 4];
/// How long both programs run side by side.
const MIXED: Duration = Duration::from_secs(10);
/// How long clients go on when the versions are raised.
const RAISED: Duration = Duration::from_secs(5);
/// A balancer lets the requests end that a gateway has.
const EBB: Duration = Duration::from_secs(1);
/// Until a node may be stopped: what the one before it missed is made whole first.
const PATIENCE: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// From one program to the other, back, and forward again; the steps. `must_raise`: the other one knows later versions, and
/// nothing is shown if they are not raised.
pub(crate) async fn play(
    from: &Path,
    to: &Path,
    must_raise: bool,
    cluster: &mut Cluster,
    recorder: &Recorder,
) -> Result<Vec<Step>> {
    let before = until_raised(cluster).await?;
    let mut steps = Vec::new();
    for node in 0..FIRST {
        steps.push(exchange("upgrade", node, to, cluster, recorder).await?);
    }
    steps.push(side_by_side(&before, cluster, recorder).await?);
    // the nodes that still have the old program hold up what only the new one knows: so there is a way back
    for node in 0..FIRST {
        steps.push(exchange("downgrade", node, from, cluster, recorder).await?);
    }
    for node in FORWARD {
        steps.push(exchange("upgrade", node, to, cluster, recorder).await?);
    }
    steps.push(raise(&before, must_raise, cluster, recorder).await?);
    // what the last node missed is made whole
    until_full(cluster).await?;
    Ok(steps)
}

/// Both programs at work in one cluster, each with voters and a gateway.
async fn side_by_side(
    before: &Versions,
    cluster: &mut Cluster,
    recorder: &Recorder,
) -> Result<Step> {
    let gateways = cluster.client().gateways();
    let served = || (0..gateways).map(|gateway| recorder.acknowledged(gateway)).collect::<Vec<_>>();
    let (began, served_before) = (Instant::now(), served());
    let mut strike = recorder.strike("side-by-side", "cluster", true);
    strike.bites();
    tokio::time::sleep(MIXED).await;
    cluster.assert_all_run()?;
    let programs = programs(cluster)?;
    ensure!(
        programs.len() == 2,
        "two programs are to run side by side, and there are {programs:?}"
    );
    let served: Vec<usize> =
        served().iter().zip(&served_before).map(|(now, before)| now - before).collect();
    ensure!(!served.contains(&0), "a gateway served nobody: {served:?} operations");
    let now = Desk::at(&cluster.nodes[0]).versions().await?;
    ensure!(
        now.used() == before.used(),
        "it applies by the versions {:?}, which the old program does not know",
        now.used()
    );
    let seen = format!(
        "nodes by their programs: {programs:?}; versions that they know: {:?}; applied: {:?}; operations that each gateway \
         served: {served:?}",
        now.known(),
        now.used()
    );
    println!("mixed      {seen}");
    strike.bit(seen);
    strike.healed();
    Ok(step("side-by-side", "cluster", began.elapsed()))
}

/// All nodes have the new program: what it knows is raised, and clients go on.
async fn raise(
    before: &Versions,
    must_raise: bool,
    cluster: &mut Cluster,
    recorder: &Recorder,
) -> Result<Step> {
    let began = Instant::now();
    let mut strike = recorder.strike("raise", "cluster", true);
    strike.bites();
    let now = until_raised(cluster).await?;
    let is_raised = now.used() > before.used();
    ensure!(is_raised || !must_raise, "the new program knows no later versions than the old one");
    let seen = match is_raised {
        true => format!("applied by the versions {:?}, now by {:?}", before.used(), now.used()),
        false => format!("both programs know the versions {:?}: none is raised", now.used()),
    };
    println!("raised     {seen}, after {:.1} s", began.elapsed().as_secs_f64());
    tokio::time::sleep(RAISED).await;
    cluster.assert_all_run()?;
    strike.bit(seen);
    strike.healed();
    Ok(step("raise", "cluster", began.elapsed()))
}

/// Waits until the cluster applies by all that all of its nodes know.
async fn until_raised(cluster: &Cluster) -> Result<Versions> {
    let (desk, began) = (Desk::at(&cluster.nodes[0]), Instant::now());
    loop {
        let why = match desk.versions().await {
            Ok(versions) => match versions.why_not_raised() {
                None => return Ok(versions),
                Some(why) => why,
            },
            Err(error) => format!("{error:#}"),
        };
        ensure!(began.elapsed() < PATIENCE, "after {PATIENCE:?}: {why}");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// How many nodes run which program: what their processes are, not what they were told.
fn programs(cluster: &Cluster) -> Result<BTreeMap<String, usize>> {
    let mut programs: BTreeMap<String, usize> = BTreeMap::new();
    for node in &cluster.nodes {
        let program = procfs::process::Process::new(node.pid()?.cast_signed())?.exe()?;
        *programs.entry(crate::named(&program)).or_default() += 1;
    }
    Ok(programs)
}

/// Stops a node when that may be, and starts it with another program.
async fn exchange(
    name: &str,
    number: usize,
    program: &Path,
    cluster: &mut Cluster,
    recorder: &Recorder,
) -> Result<Step> {
    until_it_may_stop(number, cluster).await?;
    let gateway = gateway(cluster, number);
    let target = cluster.nodes[number].name();
    let mut strike = recorder.strike(name, &target, true);
    strike.bites();
    let began = Instant::now();
    if gateway.is_some() {
        recorder.take_out(gateway);
        tokio::time::sleep(EBB).await;
    }
    let node = &mut cluster.nodes[number];
    let seen = node.stop().await?;
    node.install(program);
    node.start()?;
    node.wait_ready().await.with_context(|| format!("{target} after its {name}"))?;
    recorder.take_out(None);
    cluster.assert_all_run()?;
    let took = began.elapsed();
    println!("{name:<10} {target}: {seen}, ready again after {:.1} s", took.as_secs_f64());
    strike.bit(format!("{seen}; then {}", crate::named(program)));
    strike.healed();
    Ok(step(name, &target, took))
}

/// One in which nothing has to move, and no request may fail.
fn step(name: &str, target: &str, took: Duration) -> Step {
    let (name, target, moved) = (name.to_owned(), target.to_owned(), Moved::default());
    Step { name, target, took, moved, needed: None, may_fail: Duration::ZERO }
}

/// Which of the clients' gateways a node is.
fn gateway(cluster: &Cluster, number: usize) -> Option<usize> {
    let is_gateway = |config: &NodeConfig| config.has(Role::Gateway);
    let before = cluster.nodes[..number].iter().filter(|node| is_gateway(&node.config)).count();
    is_gateway(&cluster.nodes[number].config).then_some(before)
}

async fn until_it_may_stop(number: usize, cluster: &Cluster) -> Result<()> {
    // another one answers: it goes on to run
    let desk = Desk::at(&cluster.nodes[(number + 1) % NODES]);
    let (name, began) = (cluster.nodes[number].name(), Instant::now());
    loop {
        let said = desk.say(&["node", "can-stop", &name, "--age-seconds", "0"]).await;
        if said.is_ok() {
            return Ok(());
        }
        if began.elapsed() > PATIENCE {
            return said.map(drop).with_context(|| format!("waited {PATIENCE:?}"));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
