//! A day of an operator: disks and nodes die, come, are emptied and go, by the commands that an operator types, while clients
//! work. Each step ends when everything has its full margins again.

use crate::cluster::Cluster;
use crate::desk::{Desk, DiskLine};
use crate::fault::{FILLER, fill};
use crate::figures::Figures;
use crate::named;
use crate::steps::{Moved, Step};
use anyhow::{Context, Result, ensure};
use ashlar_load::{Call, Client, Content, Payload};
use ashlar_powercut::machine::shut_down;
use ashlar_record::{BUCKET, Recorder};
use http::Method;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Votes, and is no gateway: what clients need of the last zone is only what the cluster promises.
const VOTER: usize = 4;
/// Has disks, and nothing else.
const STORE: usize = 5;
/// Where the node is that joins, in the list of nodes.
const JOINER: usize = 6;
/// How long what has died stays away.
const AWAY: Duration = Duration::from_secs(5);
/// What `any-one-node-may-die` promises, too. A leader is replaced well before, on a machine that runs everything at once.
const GAP_MAX: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// After so long without a slot that moves, none is to move.
const QUIET: Duration = Duration::from_secs(3);
/// Some hundred slots move, an entry of the root at the beginning and at the end of each.
const FULL_PATIENCE: Duration = Duration::from_secs(300);
/// What is refused because a node has only just started is said again.
const SAID_AGAIN_FOR: Duration = Duration::from_secs(60);
/// Objects that are kept as copies: for one of these a full disk has no room, but for larger shards it has what it has reserved.
const COPIED: u64 = 200;
const COPIED_BYTES: u64 = 50_000;
const COPIES: &str = "copies";

/// What happens, in the order of the day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Chore {
    /// A disk answers with errors from now on; nobody does anything.
    DiskDies,
    /// A disk is replaced by a new one in another directory (the one that has died, where one has).
    DiskReplaced,
    /// A disk is emptied while its node is stopped, and taken for a new one where it is.
    DiskWiped,
    /// A disk runs full, so that its groups close, and has room again.
    DiskFilled,
    /// A node gets one more disk while it runs.
    DiskAdded,
    /// One more node joins by a token.
    NodeJoins,
    /// The new node is being emptied, and that is taken back.
    NodeUndrained,
    /// The new node is emptied, struck off and switched off.
    NodeRemoved,
    /// A node that votes dies, and is started again.
    NodeDies,
    /// All nodes of a zone die at once, and are started again.
    ZoneDies,
}

/// What is to move because of a step.
enum Due {
    /// Nothing is promised of it.
    Open,
    /// All that these disks had, whoever takes it, and what was written to them until these figures.
    Leaves(Vec<DiskLine>, Figures),
    /// What the disks in these directories have in the end.
    Arrives(Vec<PathBuf>),
}

impl fmt::Display for Chore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DiskDies => "disk-dies",
            Self::DiskReplaced => "disk-replaced",
            Self::DiskWiped => "disk-wiped",
            Self::DiskFilled => "disk-filled",
            Self::DiskAdded => "disk-added",
            Self::NodeJoins => "node-joins",
            Self::NodeUndrained => "node-undrained",
            Self::NodeRemoved => "node-removed",
            Self::NodeDies => "node-dies",
            Self::ZoneDies => "zone-dies",
        })
    }
}

impl Chore {
    /// The whole day. What comes later builds on what comes before.
    pub(crate) const ALL: [Self; 10] = [
        Self::DiskDies,
        Self::DiskReplaced,
        Self::DiskWiped,
        Self::DiskFilled,
        Self::DiskAdded,
        Self::NodeJoins,
        Self::NodeUndrained,
        Self::NodeRemoved,
        Self::NodeDies,
        Self::ZoneDies,
    ];

    fn target(self) -> &'static str {
        match self {
            Self::DiskDies | Self::DiskReplaced | Self::DiskWiped | Self::DiskFilled => "node-6",
            Self::DiskAdded | Self::NodeDies => "node-5",
            Self::NodeJoins | Self::NodeUndrained | Self::NodeRemoved => "node-7",
            Self::ZoneDies => "zone-3",
        }
    }

    /// How long requests may fail: where a leader dies, until there is another one.
    fn may_fail(self) -> Duration {
        match self {
            Self::NodeDies | Self::ZoneDies => GAP_MAX,
            Self::DiskDies
            | Self::DiskReplaced
            | Self::DiskWiped
            | Self::DiskFilled
            | Self::DiskAdded
            | Self::NodeJoins
            | Self::NodeUndrained
            | Self::NodeRemoved => Duration::ZERO,
        }
    }

    /// Why this machine cannot do it; none where it can.
    fn cannot(self, cluster: &Cluster) -> Option<&'static str> {
        let needs_disk = matches!(self, Self::DiskDies | Self::DiskFilled);
        (needs_disk && cluster.switch.is_none()).then_some("it needs disk images")
    }
}

/// Does what is asked for, one step after the other, until the time is over; what was done.
pub(crate) async fn play(
    chores: &[Chore],
    cluster: &mut Cluster,
    recorder: &Recorder,
    length: Duration,
) -> Result<Vec<Step>> {
    let began = Instant::now();
    until_all_know_how(&desk(cluster)).await?;
    until_full(cluster).await.context("before the first step")?;
    let mut steps = Vec::new();
    for &chore in chores {
        if let Some(why) = chore.cannot(cluster) {
            println!("SKIP {chore}: {why}");
        } else if began.elapsed() > length {
            println!("LEFT {chore}: the time is over");
        } else {
            let step = one(chore, cluster, recorder).await;
            steps.push(step.with_context(|| format!("{chore} of {}", chore.target()))?);
        }
    }
    Ok(steps)
}

/// Counts everything once more, when nobody writes: nothing is lost, nothing is left over, and all counts agree (D7).
pub(crate) async fn last_count(cluster: &Cluster) -> Result<String> {
    let desk = desk(cluster);
    let audit = desk.audit().await?;
    if let Some(why) = audit.why_not_full() {
        anyhow::bail!("the last audit: {why}");
    }
    let (lost, orphans) = (audit.durability.lost.objects, audit.orphans);
    ensure!(lost + orphans == 0, "the last audit: {lost} objects lost, {orphans} orphans");
    desk.say(&["meta", "verify"]).await.context("the replicas")?;
    let (counted, listed) = (desk.objects(BUCKET).await?, listed(&cluster.client()).await?);
    ensure!(counted == listed, "the bucket counts {counted} objects, and lists {listed}");
    Ok(format!(
        "{} shards where they belong, {counted} objects counted and listed",
        audit.shards.found
    ))
}

async fn listed(client: &Client) -> Result<u64> {
    let (mut count, mut after) = (0, String::new());
    loop {
        let page = client.list_page(BUCKET, "", &after, 1_000).await?;
        let Some(last) = page.last() else { return Ok(count) };
        count += page.len() as u64;
        after.clone_from(last);
    }
}

/// The first node is never touched: it answers the operator.
fn desk(cluster: &Cluster) -> Desk {
    Desk::at(&cluster.nodes[0])
}

async fn one(chore: Chore, cluster: &mut Cluster, recorder: &Recorder) -> Result<Step> {
    let mut strike = recorder.strike(&chore.to_string(), chore.target(), true);
    strike.bites();
    let (began, before) = (Instant::now(), Figures::of(cluster).await?);
    let (seen, due) = does(chore, cluster).await?;
    cluster.assert_all_run()?;
    until_full(cluster).await?;
    let now = Figures::of(cluster).await?;
    let (took, moved) = (began.elapsed(), now.moved_since(&before));
    let needed = match due {
        Due::Open => None,
        Due::Leaves(disks, last) => Some(last.left_since(&before, &disks)),
        Due::Arrives(directories) => Some(arrived(cluster, &directories, &before, &now).await?),
    };
    let (seconds, mebibytes) = (took.as_secs_f64(), moved.bytes >> 20);
    println!(
        "{chore:<15} {seen}; full again after {seconds:.1} s, {} slots with {mebibytes} MiB moved",
        moved.slots
    );
    strike.bit(seen);
    strike.healed();
    let (name, target) = (chore.to_string(), chore.target().to_owned());
    Ok(Step { name, target, took, moved, needed, may_fail: chore.may_fail() })
}

async fn arrived(
    cluster: &Cluster,
    directories: &[PathBuf],
    before: &Figures,
    now: &Figures,
) -> Result<Moved> {
    let mut arrived = Moved::default();
    for directory in directories {
        let disk = desk(cluster).disk_in(directory).await?;
        arrived.slots += disk.slots;
        arrived.bytes += now.written_since(before, &disk.disk);
    }
    ensure!(arrived.slots > 0, "nothing has come to the new disks");
    Ok(arrived)
}

/// Does it; what was seen, and what has to move because of it.
async fn does(chore: Chore, cluster: &mut Cluster) -> Result<(String, Due)> {
    match chore {
        Chore::DiskDies => disk_dies(cluster).await,
        Chore::DiskReplaced => disk_is_replaced(cluster).await,
        Chore::DiskWiped => disk_is_wiped(cluster).await,
        Chore::DiskFilled => disk_is_filled(cluster).await,
        Chore::DiskAdded => disk_is_added(cluster).await,
        Chore::NodeJoins => node_joins(cluster).await,
        Chore::NodeUndrained => node_is_undrained(cluster).await,
        Chore::NodeRemoved => node_is_removed(cluster).await,
        Chore::NodeDies => nodes_die(cluster, &[VOTER]).await,
        Chore::ZoneDies => nodes_die(cluster, &[VOTER, STORE]).await,
    }
}

async fn disk_dies(cluster: &Cluster) -> Result<(String, Due)> {
    let directory = &cluster.nodes[STORE].config.data.disks[0];
    let disk = desk(cluster).disk_in(directory).await?;
    shut_down(directory)?;
    let refused = std::fs::File::create(directory.join("probe")).err();
    let refused = refused.context("the disk still takes writes")?;
    // nobody tells the cluster: it has to notice, and to give what the disk had to others
    wait_for("the dead disk is left", || async {
        let now = desk(cluster).disk_in(directory).await?;
        Ok(now.slots + now.arriving == 0)
    })
    .await?;
    let last = Figures::of(cluster).await?;
    Ok((format!("disk {} says: {refused}", disk.disk), Due::Leaves(vec![disk], last)))
}

async fn disk_is_replaced(cluster: &mut Cluster) -> Result<(String, Due)> {
    let node = &mut cluster.nodes[STORE];
    let (old, new) = (node.config.data.disks[0].clone(), node.build_in("disk-3")?);
    node.config.data.disks[0].clone_from(&new);
    node.keep_config()?;
    let desk = desk(cluster);
    let disk = desk.disk_in(&old).await?;
    insist(&desk, &["disk", "replace", &disk.disk, path(&new)?, "--wait"]).await?;
    Ok((
        format!("disk {} is replaced by that in {}", disk.disk, named(&new)),
        Due::Arrives(vec![new]),
    ))
}

async fn disk_is_wiped(cluster: &mut Cluster) -> Result<(String, Due)> {
    let directory = cluster.nodes[STORE].config.data.disks[1].clone();
    let disk = desk(cluster).disk_in(&directory).await?;
    let last = Figures::of(cluster).await?;
    let node = &mut cluster.nodes[STORE];
    node.stop().await?;
    let files = empty(&directory)?;
    node.start()?;
    node.wait_ready().await?;
    let place = path(&directory)?;
    insist(&desk(cluster), &["disk", "replace", &disk.disk, place, "--wait"]).await?;
    Ok((format!("{files} files of disk {} are gone", disk.disk), Due::Leaves(vec![disk], last)))
}

async fn disk_is_filled(cluster: &Cluster) -> Result<(String, Due)> {
    let directory = &cluster.nodes[STORE].config.data.disks[0];
    let disk = desk(cluster).disk_in(directory).await?.disk;
    let seen = fill(directory)?;
    tokio::time::sleep(AWAY).await;
    // one of four disks in its zone: a quarter of the objects have a copy there if its groups are open, or else lack it
    let (short, _) = write_copies(cluster, &disk).await?;
    ensure!(short < COPIED / 8, "{short} extents lack a shard: groups of the full disk are open");
    std::fs::remove_file(directory.join(FILLER))?;
    wait_for("the groups of the disk that was full are open again", || async {
        let (_, written) = write_copies(cluster, &disk).await?;
        Ok(written > COPIED / 8 * COPIED_BYTES)
    })
    .await?;
    Ok((format!("{seen}, {short} extents written without a shard"), Due::Open))
}

/// Writes objects that are kept as copies. How many extents were acknowledged meanwhile that lack a shard, and what was written
/// to a disk.
async fn write_copies(cluster: &Cluster, disk: &str) -> Result<(u64, u64)> {
    let (client, before) = (cluster.client(), Figures::of(cluster).await?);
    client.create_bucket(COPIES).await?;
    for number in 0..COPIED {
        let (key, content) = (number.to_string(), Content::new(number, COPIED_BYTES));
        let call = Call::new(Method::PUT, COPIES, &key).payload(Payload::Content(content));
        client.expect(call).await?;
    }
    let now = Figures::of(cluster).await?;
    Ok((now.short_since(&before), now.written_since(&before, disk)))
}

async fn disk_is_added(cluster: &Cluster) -> Result<(String, Due)> {
    let node = &cluster.nodes[VOTER];
    let new = node.build_in("disk-3")?;
    // its configuration does not name it: the node has to remember it when it is started again later that day
    insist(&desk(cluster), &["disk", "add", &node.name(), path(&new)?]).await?;
    Ok((format!("{} uses {}, and runs on", node.name(), named(&new)), Due::Arrives(vec![new])))
}

async fn node_joins(cluster: &mut Cluster) -> Result<(String, Due)> {
    let token = desk(cluster).token().await?;
    cluster.join(&token).await?;
    let config = &cluster.nodes[JOINER].config;
    Ok((
        format!("{} serves {} disks", config.name(), config.data.disks.len()),
        Due::Arrives(config.data.disks.clone()),
    ))
}

async fn node_is_undrained(cluster: &Cluster) -> Result<(String, Due)> {
    let (desk, disks) = (desk(cluster), disks_of_joiner(cluster).await?);
    let slots = |disks: &[DiskLine]| disks.iter().map(|disk| disk.slots).sum::<u64>();
    let had = slots(&disks);
    insist(&desk, &["node", "drain", "node-7"]).await?;
    wait_for("the node is half empty", || async {
        Ok(slots(&disks_of_joiner(cluster).await?) * 2 <= had)
    })
    .await?;
    insist(&desk, &["node", "undrain", "node-7"]).await?;
    Ok((format!("half of its {had} slots had left when the drain was taken back"), Due::Open))
}

async fn node_is_removed(cluster: &mut Cluster) -> Result<(String, Due)> {
    let (desk, disks) = (desk(cluster), disks_of_joiner(cluster).await?);
    insist(&desk, &["node", "drain", "node-7", "--wait"]).await?;
    // nothing is written to it any more, and what it has counted ends with it
    let last = Figures::of(cluster).await?;
    for disk in &disks {
        insist(&desk, &["disk", "remove", &disk.disk]).await?;
    }
    insist(&desk, &["node", "remove", "node-7"]).await?;
    let mut node = cluster.nodes.pop().context("a node has joined")?;
    let seen = node.stop().await?;
    Ok((format!("emptied and struck off; {seen}"), Due::Leaves(disks, last)))
}

async fn disks_of_joiner(cluster: &Cluster) -> Result<Vec<DiskLine>> {
    let node = cluster.nodes.get(JOINER).context("no node has joined: do node-joins before")?;
    let mut disks = Vec::new();
    for directory in &node.config.data.disks {
        disks.push(desk(cluster).disk_in(directory).await?);
    }
    Ok(disks)
}

async fn nodes_die(cluster: &mut Cluster, nodes: &[usize]) -> Result<(String, Due)> {
    let mut seen = Vec::new();
    for &node in nodes {
        seen.push(cluster.nodes[node].kill().await?);
    }
    tokio::time::sleep(AWAY).await;
    for &node in nodes {
        cluster.nodes[node].start()?;
    }
    cluster.wait_ready().await?;
    Ok((seen.join(", "), Due::Open))
}

/// Says it again while it is refused because something has only just begun.
async fn insist(desk: &Desk, words: &[&str]) -> Result<String> {
    let began = Instant::now();
    loop {
        match desk.say(words).await {
            Err(_) if began.elapsed() < SAID_AGAIN_FOR => tokio::time::sleep(LOOK_EVERY).await,
            said => return said,
        }
    }
}

/// Disks come into nodes that run when all nodes know how: a moment after the first start.
async fn until_all_know_how(desk: &Desk) -> Result<()> {
    wait_for("the cluster applies by what all nodes know", || async {
        Ok(desk.versions().await?.why_not_raised().is_none())
    })
    .await
}

/// Waits until no slot moves, or is to, and everything has all of its shards and survives the loss of any node.
pub(crate) async fn until_full(cluster: &Cluster) -> Result<()> {
    let (began, desk) = (Instant::now(), desk(cluster));
    let mut quiet_since = Instant::now();
    loop {
        let why = match why_not_quiet(&desk).await {
            Some(why) => {
                quiet_since = Instant::now();
                Some(why)
            }
            None if quiet_since.elapsed() < QUIET => Some("slots have only just moved".to_owned()),
            None => match desk.durability().await {
                Ok(audit) => audit.why_not_full(),
                Err(error) => Some(format!("{error:#}")),
            },
        };
        let Some(why) = why else { return Ok(()) };
        ensure!(
            began.elapsed() < FULL_PATIENCE,
            "margins are not full after {FULL_PATIENCE:?}: {why}"
        );
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn why_not_quiet(desk: &Desk) -> Option<String> {
    let disks = match desk.disks().await {
        Ok(disks) => disks,
        Err(error) => return Some(format!("{error:#}")),
    };
    let moves = |disk: &&DiskLine| {
        disk.leaving + disk.arriving > 0 || (disk.slots > 0 && disk.state != "healthy")
    };
    let Some(moving) = disks.iter().find(moves) else {
        let jobs = desk.jobs().await;
        return jobs.map_or_else(|error| Some(format!("{error:#}")), |jobs| jobs.moves_left());
    };
    let DiskLine { disk, node, state, slots, .. } = moving;
    Some(format!("disk {disk} of {node} is {state}, has {slots} slots, and some move"))
}

/// Looks until it is so.
async fn wait_for<L>(what: &str, is_so: impl Fn() -> L) -> Result<()>
where
    L: Future<Output = Result<bool>>,
{
    let began = Instant::now();
    loop {
        let looked = is_so().await;
        if matches!(looked, Ok(true)) {
            return Ok(());
        }
        if began.elapsed() > FULL_PATIENCE {
            looked?;
            anyhow::bail!("waited {FULL_PATIENCE:?} until {what}");
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Removes all that a disk has; how many files and directories that were.
fn empty(directory: &Path) -> Result<usize> {
    let mut count = 0;
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            std::fs::remove_dir_all(path)?;
        } else {
            std::fs::remove_file(path)?;
        }
        count += 1;
    }
    Ok(count)
}

fn path(directory: &Path) -> Result<&str> {
    directory.to_str().context("a path in UTF-8")
}
