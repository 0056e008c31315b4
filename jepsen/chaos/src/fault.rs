//! The atlas of faults: what each does, how it is seen to bite, how it heals, and what keeps it within the promise.
//!
//! At most f = 1 voter and m = 2 data nodes of six are away at once, but for faults that take the power of all and give
//! it back. Rot stays on one node, and counts as one node away for the rest of the run: [`Atlas`] remembers it.

use crate::cluster::{Cluster, NODES};
use crate::node::{Ground, Node, can_fake_time};
use crate::switch::{Counts, Trouble};
use anyhow::{Context, Result, ensure};
use ashlar_host::{Random, SeededRandom};
use ashlar_load::Call;
use ashlar_powercut::machine::run;
use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Bits that rot turns.
const ROTTEN_BITS: u64 = 200;
/// Headers lie before; a disk that has lost them is another fault.
const ROT_FROM: u64 = 64 << 10;
const FULL_LEAVES_BYTES: u64 = 256 << 10;
const THROTTLED_BYTES_A_SECOND: u64 = 1 << 20;
const CLOCK_JUMP_SECONDS: u64 = 3_600;
const DAY_SECONDS: u64 = 24 * 3_600;
/// The date of an answer is of about now.
const DATE_SECONDS_OFF_MAX: u64 = 60;
/// So long a node is asked for the date after its clock has jumped.
const DATE_PATIENCE: Duration = Duration::from_secs(20);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// SIGKILL of one node.
    Kill,
    /// SIGSTOP of one node.
    Pause,
    /// The cgroup freezer stops one node.
    Halt,
    /// SIGKILL of all nodes at once.
    KillAll,
    /// Every node stopped and started, one after another.
    Rolling,
    /// The power of one node.
    PowerCut,
    /// The power of a zone.
    PowerCutZone,
    /// The power of all.
    PowerCutAll,
    /// One node reaches no other, and none reaches it.
    Isolate,
    /// A zone reaches no other.
    IsolateZone,
    /// What one node sends reaches no other node.
    OneWay,
    /// Two halves that only one node joins.
    Bridge,
    /// Each node reaches its two neighbours only.
    Ring,
    /// Packets are lost.
    Loss,
    /// Packets are late and overtake one another.
    Delay,
    /// Packets come twice.
    Double,
    /// Packets are damaged.
    Damage,
    /// A disk is full.
    Full,
    /// A disk stands still.
    Freeze,
    /// A disk is slow.
    Throttle,
    /// Bits of data files turn.
    Rot,
    /// A clock jumps.
    Clock,
}

impl Kind {
    /// Every fault once: what follows rot must allow for it, so it is the last.
    pub(crate) const ALL: [Self; 22] = [
        Self::Kill,
        Self::Pause,
        Self::Halt,
        Self::Isolate,
        Self::OneWay,
        Self::Bridge,
        Self::Ring,
        Self::IsolateZone,
        Self::Loss,
        Self::Delay,
        Self::Double,
        Self::Damage,
        Self::PowerCut,
        Self::PowerCutZone,
        Self::PowerCutAll,
        Self::KillAll,
        Self::Rolling,
        Self::Full,
        Self::Freeze,
        Self::Throttle,
        Self::Clock,
        Self::Rot,
    ];

    /// What the history calls it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Halt => "frozen-process",
            Self::KillAll => "kill-all",
            Self::Rolling => "rolling-restart",
            Self::PowerCut => "power-cut",
            Self::PowerCutZone => "power-cut-zone",
            Self::PowerCutAll => "power-cut-all",
            Self::Isolate => "isolate",
            Self::IsolateZone => "isolate-zone",
            Self::OneWay => "one-way",
            Self::Bridge => "bridge",
            Self::Ring => "ring",
            Self::Loss => "loss",
            Self::Delay => "delay",
            Self::Double => "double",
            Self::Damage => "damage",
            Self::Full => "full-disk",
            Self::Freeze => "frozen-disk",
            Self::Throttle => "slow-disk",
            Self::Rot => "rot",
            Self::Clock => "clock-jump",
        }
    }

    /// Whether a node that it strikes may end by itself, and is to be started again when there is room.
    pub(crate) fn may_end_it(self) -> bool {
        self == Self::Full
    }

    /// Whether it keeps nodes apart that all go on.
    fn is_partition(self) -> bool {
        matches!(self, Self::Isolate | Self::IsolateZone | Self::OneWay | Self::Bridge | Self::Ring)
    }

    /// Why this machine cannot do it; none where it can.
    pub(crate) fn cannot(self, cluster: &Cluster) -> Option<&'static str> {
        let is_local = cluster.switch.is_none();
        let ground = cluster.nodes[0].ground.as_ref();
        let has = |cgroup: fn(&Ground) -> Option<&PathBuf>| ground.and_then(cgroup).is_some();
        match self {
            Self::Kill | Self::Pause | Self::KillAll | Self::Rolling | Self::Rot => None,
            Self::Clock if !can_fake_time() => Some("there is no libfaketime (Debian: faketime)"),
            Self::Clock => None,
            Self::Throttle if !is_local && !has(Ground::throttle) => {
                Some("there is no cgroup with a throttle for block devices")
            }
            Self::Halt if !is_local && !has(Ground::freezer) => {
                Some("there is no cgroup freezer (version 1)")
            }
            _ if is_local => Some("it needs network namespaces and disk images"),
            _ => None,
        }
    }
}

/// A fault that has struck.
pub(crate) struct Struck {
    kind: Kind,
    nodes: Vec<usize>,
    before: Counts,
}

/// Chooses targets within the promise, and remembers what does not heal at once.
pub(crate) struct Atlas {
    random: SeededRandom,
    rotten: Option<usize>,
}

impl Atlas {
    /// Of a seed.
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: SeededRandom::new(seed), rotten: None }
    }

    /// A number below.
    fn roll(&self, sides: usize) -> usize {
        usize::try_from(self.random.next_u64() % sides as u64).unwrap_or_default()
    }

    /// Any of these faults.
    pub(crate) fn draw(&self, kinds: &[Kind]) -> Kind {
        let lots = lots(kinds);
        lots[self.roll(lots.len())]
    }

    /// Which nodes a fault is to strike.
    pub(crate) fn aim(&mut self, kind: Kind, cluster: &Cluster) -> Vec<usize> {
        match kind {
            Kind::KillAll | Kind::Rolling | Kind::PowerCutAll | Kind::Ring => (0..NODES).collect(),
            Kind::Loss | Kind::Delay | Kind::Double | Kind::Damage => (0..NODES).collect(),
            Kind::PowerCutZone | Kind::IsolateZone => {
                // beside a rotten node a whole zone may only be the one that it stands in
                cluster.of_zone(self.rotten.map_or_else(|| self.roll(3), |node| node / 2))
            }
            Kind::Rot => vec![*self.rotten.get_or_insert(NODES - 1)],
            Kind::Kill
            | Kind::Pause
            | Kind::Halt
            | Kind::PowerCut
            | Kind::Isolate
            | Kind::OneWay
            | Kind::Bridge
            | Kind::Full
            | Kind::Freeze
            | Kind::Throttle
            | Kind::Clock => vec![self.roll(NODES)],
        }
    }

    /// Strikes. What shows that it bit, where that is known at once.
    pub(crate) async fn strike(
        &self,
        kind: Kind,
        nodes: &[usize],
        cluster: &mut Cluster,
    ) -> Result<(Struck, Option<String>)> {
        let before = cluster.switch.as_ref().map(|switch| switch.counts()).unwrap_or_default();
        let evidence = match kind {
            Kind::Kill | Kind::KillAll => Some(kill(cluster, nodes).await?),
            Kind::Pause => Some(cluster.nodes[nodes[0]].pause().await?),
            Kind::Halt => Some(cluster.nodes[nodes[0]].freeze().await?),
            Kind::Rolling => None,
            Kind::PowerCut | Kind::PowerCutZone | Kind::PowerCutAll => {
                Some(cut_power(cluster, nodes).await?)
            }
            Kind::Isolate
            | Kind::IsolateZone
            | Kind::OneWay
            | Kind::Bridge
            | Kind::Ring
            | Kind::Loss
            | Kind::Delay
            | Kind::Double
            | Kind::Damage => {
                trouble(kind, nodes, cluster)?;
                None
            }
            Kind::Full => Some(fill(&cluster.nodes[nodes[0]].home)?),
            Kind::Freeze => {
                freeze(&cluster.nodes[nodes[0]].home, true)?;
                Some("the file system is frozen".to_owned())
            }
            Kind::Throttle => throttle(cluster, nodes[0])?,
            Kind::Rot => Some(self.rot(&cluster.nodes[nodes[0]].config.data.disks)?),
            Kind::Clock => jump(&cluster.nodes[nodes[0]]).await?,
        };
        Ok((Struck { kind, nodes: nodes.to_vec(), before }, evidence))
    }

    /// Turns bits in the segments of a node's disks, and reads back that they have turned.
    fn rot(&self, disks: &[PathBuf]) -> Result<String> {
        let mut files = Vec::new();
        for disk in disks {
            segments(disk, &mut files)?;
        }
        ensure!(!files.is_empty(), "there is no segment in which a bit could turn");
        for _ in 0..ROTTEN_BITS {
            let file = &files[self.roll(files.len())];
            // what has been written lies at the beginning
            let room = (file.metadata()?.len() - ROT_FROM).min(8 << 20);
            let at = ROT_FROM + self.random.next_u64() % room;
            let mut byte = [0];
            file.read_exact_at(&mut byte, at)?;
            let turned = byte[0] ^ 1 << self.roll(8);
            file.write_all_at(&[turned], at)?;
            file.read_exact_at(&mut byte, at)?;
            ensure!(byte[0] == turned, "a bit did not turn");
        }
        Ok(format!("{ROTTEN_BITS} bits turned in {} files", files.len()))
    }
}

/// Partitions have two lots, and all else one: whom they keep apart, and what is under way there, differs most.
fn lots(kinds: &[Kind]) -> Vec<Kind> {
    let partitions = kinds.iter().filter(|kind| kind.is_partition());
    kinds.iter().chain(partitions).copied().collect()
}

impl Struck {
    /// Heals it. What showed that it bit, where that is known only now.
    pub(crate) async fn heal(self, cluster: &mut Cluster) -> Result<Option<String>> {
        let first = self.nodes[0];
        match self.kind {
            Kind::Kill | Kind::KillAll => start(cluster, &self.nodes)?,
            Kind::Pause => cluster.nodes[first].resume()?,
            Kind::Halt => cluster.nodes[first].thaw()?,
            Kind::Rolling => return roll(cluster).await.map(Some),
            Kind::PowerCut | Kind::PowerCutZone | Kind::PowerCutAll => {
                for node in &self.nodes {
                    cluster.nodes[*node].regain_power()?;
                }
                start(cluster, &self.nodes)?;
            }
            Kind::Isolate
            | Kind::IsolateZone
            | Kind::OneWay
            | Kind::Bridge
            | Kind::Ring
            | Kind::Loss
            | Kind::Delay
            | Kind::Double
            | Kind::Damage => return self.calm(cluster),
            Kind::Full => {
                std::fs::remove_file(cluster.nodes[first].home.join(FILLER))?;
                return cluster.nodes[first].supervise().await;
            }
            Kind::Freeze => freeze(&cluster.nodes[first].home, false)?,
            Kind::Throttle => ground(&cluster.nodes[first])?.bound_writes(None)?,
            Kind::Rot => {}
            Kind::Clock => set_ahead(&cluster.nodes[first], 0)?,
        }
        Ok(None)
    }

    /// The network is well again; which packets it had troubled.
    fn calm(&self, cluster: &Cluster) -> Result<Option<String>> {
        let switch = cluster.network()?;
        let now = switch.counts();
        switch.heal();
        Ok(troubled(self.kind, self.before, now))
    }
}

/// Which packets a fault has troubled between two counts; none where it did not bite.
fn troubled(kind: Kind, before: Counts, now: Counts) -> Option<String> {
    let (count, what) = match kind {
        Kind::Loss => (now.lost - before.lost, "lost"),
        Kind::Delay => (now.delayed - before.delayed, "late"),
        Kind::Double => (now.doubled - before.doubled, "doubled"),
        Kind::Damage => (now.damaged - before.damaged, "damaged"),
        _ => (now.cut - before.cut, "held back"),
    };
    (count > 0).then(|| format!("{count} packets were {what}"))
}

async fn kill(cluster: &mut Cluster, nodes: &[usize]) -> Result<String> {
    let mut seen = Vec::new();
    for node in nodes {
        seen.push(cluster.nodes[*node].kill().await?);
    }
    Ok(seen.join(", "))
}

fn start(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    nodes.iter().try_for_each(|node| cluster.nodes[*node].start())
}

/// First the power of all, then their processes: what these still do cannot become durable.
async fn cut_power(cluster: &mut Cluster, nodes: &[usize]) -> Result<String> {
    let mut seen = Vec::new();
    for node in nodes {
        seen.push(cluster.nodes[*node].lose_power()?);
    }
    kill(cluster, nodes).await?;
    Ok(seen.join(", "))
}

async fn roll(cluster: &mut Cluster) -> Result<String> {
    let mut seen = Vec::new();
    for node in &mut cluster.nodes {
        seen.push(node.stop().await?);
        node.start()?;
        node.wait_ready().await?;
    }
    Ok(seen.join(", "))
}

fn trouble(kind: Kind, nodes: &[usize], cluster: &Cluster) -> Result<()> {
    let ms = Duration::from_millis;
    let calm = Trouble::default();
    let trouble = match kind {
        Kind::Loss => Trouble { loss: 50, ..calm },
        Kind::Delay => Trouble { delay: ms(5), jitter: ms(20), ..calm },
        Kind::Double => Trouble { double: 100, ..calm },
        Kind::Damage => Trouble { damage: 30, ..calm },
        _ => Trouble { is_cut: true, ..calm },
    };
    let struck = |from: usize, to: usize| match kind {
        Kind::Isolate | Kind::IsolateZone => nodes.contains(&from) != nodes.contains(&to),
        Kind::OneWay => from == nodes[0],
        // the halves are the three nodes behind the bridge and the two before it
        Kind::Bridge => {
            let side = |node: usize| match (node + NODES - nodes[0]) % NODES {
                0 => None,
                place => Some(place <= 3),
            };
            side(from).zip(side(to)).is_some_and(|(from, to)| from != to)
        }
        Kind::Ring => !matches!((from + NODES - to) % NODES, 1 | 5),
        _ => true,
    };
    // all directions between nodes; what lies between them and the client is troubled by chances only
    let with_client = matches!(kind, Kind::Loss | Kind::Delay | Kind::Double | Kind::Damage);
    let hosts = if with_client { NODES + 1 } else { NODES };
    let directions = (0..hosts).flat_map(|from| (0..hosts).map(move |to| (from, to)));
    let directions: Vec<(usize, usize)> =
        directions.filter(|&(from, to)| from != to && struck(from, to)).collect();
    cluster.network()?.trouble(&directions, trouble);
    Ok(())
}

/// The file that takes all room.
pub(crate) const FILLER: &str = "filler";

/// Takes all room but a little.
pub(crate) fn fill(home: &Path) -> Result<String> {
    let free = || -> Result<u64> {
        let facts = rustix::fs::statvfs(home)?;
        Ok(facts.f_bavail * facts.f_frsize)
    };
    let file = OpenOptions::new().create_new(true).write(true).open(home.join(FILLER))?;
    let mut length = 0;
    // a file system keeps some room for itself: in steps, down to small ones
    for step in [64 << 20, 4 << 20, 256 << 10] {
        while free()? > step.max(FULL_LEAVES_BYTES) {
            let flags = rustix::fs::FallocateFlags::empty();
            if rustix::fs::fallocate(&file, flags, length, step).is_err() {
                break;
            }
            length += step;
        }
    }
    let left = free()?;
    ensure!(left < 16 << 20, "{left} bytes are still free");
    Ok(format!("{} MiB taken, {} KiB free", length >> 20, left >> 10))
}

fn freeze(home: &Path, is_frozen: bool) -> Result<()> {
    let flag = if is_frozen { "--freeze" } else { "--unfreeze" };
    run(Command::new("fsfreeze").arg(flag).arg(home)).map(drop)
}

fn ground(node: &Node) -> Result<&Ground> {
    node.ground.as_ref().context("a slow disk needs a disk image")
}

/// Bounds what a node may write a second. A write within the bound shows that it holds; none where it does not.
fn throttle(cluster: &Cluster, node: usize) -> Result<Option<String>> {
    let node = &cluster.nodes[node];
    let ground = ground(node)?;
    let cgroup = ground.throttle().context("there is no cgroup")?;
    ground.bound_writes(Some(THROTTLED_BYTES_A_SECOND))?;
    let began = Instant::now();
    let probe = node.home.join("probe");
    let write = "echo $$ > $0/cgroup.procs && dd if=/dev/zero of=$1 bs=1M count=2 oflag=direct";
    run(Command::new("sh").args(["-c", write]).arg(cgroup).arg(&probe))?;
    std::fs::remove_file(probe)?;
    let took = began.elapsed();
    let is_slow = took > Duration::from_millis(900);
    Ok(is_slow.then(|| format!("2 MiB take {:.1} s", took.as_secs_f64())))
}

/// Sets a node's clock an hour ahead. The date of an answer shows it; none where it does not.
async fn jump(node: &Node) -> Result<Option<String>> {
    set_ahead(node, CLOCK_JUMP_SECONDS)?;
    let began = Instant::now();
    while began.elapsed() < DATE_PATIENCE {
        let call = Call::new(http::Method::GET, "health", "live").within(Duration::from_secs(5));
        if let Ok(answer) = node.admin().send(call).await {
            let date = answer.header("date").unwrap_or("no date");
            let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
            if is_ahead(date, now, CLOCK_JUMP_SECONDS) {
                return Ok(Some(format!("its answers are of {date}")));
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(None)
}

fn set_ahead(node: &Node, seconds: u64) -> Result<()> {
    std::fs::write(&node.clock, format!("+{seconds}")).context("setting a clock")
}

/// Whether a date of HTTP is about so many seconds ahead of a moment, whatever day it is.
fn is_ahead(date: &str, now: u64, seconds: u64) -> bool {
    let part = |sum: u64, part: &str| Some(60 * sum + part.parse::<u64>().ok()?);
    let time = date.split(' ').nth(4).and_then(|time| time.split(':').try_fold(0, part));
    let ahead = |time: u64| (time + DAY_SECONDS - now % DAY_SECONDS) % DAY_SECONDS;
    time.is_some_and(|time| ahead(time).abs_diff(seconds) <= DATE_SECONDS_OFF_MAX)
}

/// Opens the large files below `dir`. The running node may delete any of them at any time.
fn segments(dir: &Path, files: &mut Vec<File>) -> Result<()> {
    for entry in std::fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            segments(&path, files)?;
            continue;
        }
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            opened => opened.with_context(|| format!("opening {}", path.display()))?,
        };
        if file.metadata()?.len() > 1 << 20 {
            files.push(file);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_may_be_deleted_during_and_after_the_listing() {
        let dir = tempfile::tempdir().unwrap();
        let (segment, gone) = (dir.path().join("segment"), dir.path().join("gone"));
        File::create(&segment).unwrap().set_len(2 << 20).unwrap();
        // A dangling link is listed but not found, like a file that was deleted in between.
        std::os::unix::fs::symlink("absent", gone).unwrap();
        let mut files = Vec::new();
        segments(dir.path(), &mut files).unwrap();
        std::fs::remove_file(segment).unwrap();
        assert_eq!(files.len(), 1);
        files[0].write_all_at(&[1], ROT_FROM).unwrap();
    }

    #[test]
    fn partitions_are_drawn_twice_as_often_as_any_other_fault() {
        let lots = lots(&Kind::ALL);
        for kind in Kind::ALL {
            let count = lots.iter().filter(|lot| **lot == kind).count();
            assert_eq!(count, if kind.is_partition() { 2 } else { 1 }, "{}", kind.name());
        }
    }

    #[test]
    fn a_network_in_which_no_packet_was_troubled_shows_no_fault() {
        let (before, now) = (Counts::default(), Counts { lost: 3, passed: 9, ..Counts::default() });
        assert_eq!(troubled(Kind::Loss, before, now).as_deref(), Some("3 packets were lost"));
        assert_eq!(troubled(Kind::Loss, now, now), None);
        assert_eq!(troubled(Kind::Isolate, before, now), None);
    }

    #[test]
    fn a_clock_has_jumped_when_a_date_says_so() {
        let hour = CLOCK_JUMP_SECONDS;
        // 07:49:30, and half an hour before midnight
        let (morning, night) = (784_108_170, 784_078_170);
        assert!(is_ahead("Sun, 06 Nov 1994 08:49:37 GMT", morning, hour));
        assert!(!is_ahead("Sun, 06 Nov 1994 07:49:30 GMT", morning, hour), "it has not");
        assert!(is_ahead("Sun, 06 Nov 1994 00:29:30 GMT", night, hour), "beyond midnight");
        assert!(!is_ahead("no date", morning, hour));
    }
}
