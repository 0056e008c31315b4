//! What a run is: everything that its seed decides before it begins.

use ashlar_host::{Random, SeededRandom, Weather};
use clap::ValueEnum;
use std::fmt;
use std::time::Duration;

/// What may strike. A run knows some of them, and draws among these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Fault {
    /// A process is killed: what it has written stays.
    Kill,
    /// One machine loses its power.
    PowerOne,
    /// Some machines do, at the same moment.
    PowerSome,
    /// All machines do.
    PowerAll,
    /// A machine loses its power in the middle of its next writes.
    PowerMidWrite,
    /// A process stands still.
    Pause,
    /// Machines do not hear some others.
    Partition,
    /// Messages are late, lost, or break their connections.
    Storm,
    /// A disk takes its time.
    SlowDisk,
    /// Clients open objects, and read them much later. No seed draws it.
    SlowReader,
    /// Clients list all the time. No seed draws it.
    Lister,
    /// Clients create the same objects at the same moments. No seed draws it.
    Racers,
    /// Clients go away in the middle of a request. No seed draws it.
    HangUp,
    /// All that one machine has stored of shards rots at once. No seed draws it.
    RotAll,
    /// A machine loses its power as soon as it has voted. No seed draws it.
    CutVoter,
    /// A machine loses its power, and its map the last batch. No seed draws it.
    CutMap,
    /// Whoever has just written a snapshot is killed, while its range goes on. No seed draws it.
    KillBuilder,
    /// Whoever has just been filled by a snapshot is killed. No seed draws it.
    KillFilled,
    /// The same, but it loses its power. No seed draws it.
    CutFilled,
    /// All others of a range die, and come back to its leader, which has commands in its log. No seed draws it.
    LoneLeader,
    /// All others of a range die, and have another leader when the old one comes back with commands in its log. No seed draws it.
    LateLeader,
    /// The logs of all voters end in half a batch, one after another. No seed draws it.
    TearTails,
    /// A move of replicas is given up when they have moved, and then nobody hears anybody. No seed draws it.
    GiveUpMove,
    /// Whoever leads a range is killed while it cannot get rid of another one, which has ended, and whose keys it is to take.
    /// No seed draws it.
    KillHeir,
    /// All disks but one fail to sync shards. No seed draws it.
    LoneDisk,
    /// All machines lose their power, and once more right behind the first write that follows. No seed draws it.
    CutTwice,
    /// The same as with `RotAll`, where long objects lie there that nobody overwrites. No seed draws it.
    RotKept,
    /// Garbage has to wait for a read, and meanwhile slots move, and its range is asked to end. No seed draws it.
    WaitingGarbage,
    /// A range is to split while two of its three replicas change places. No seed draws it.
    SplitMoving,
    /// A sync fails; the process is restarted later.
    FailedSync,
    /// A wall clock jumps.
    ClockJump,
    /// Stored shards of one machine rot.
    Rot,
    /// The log of that machine rots.
    RotLog,
    /// A disk has no more room for a while.
    FullDisk,
    /// An operator lets a disk be emptied, and mostly uses it again later: slots move meanwhile.
    Drain,
    /// All slots of a disk move to another one at once, while clients write. No seed draws it.
    MoveSlots,
    /// Slots come back to a disk just when it drops what it has left of them. No seed draws it.
    ReturnSlots,
    /// An operator lets a range be split.
    Split,
    /// An operator lets an empty range end, whose keys its neighbour takes.
    Merge,
    /// An operator lets a replica of a range move to another node, or gives a move up.
    MoveReplica,
    /// A machine of the metadata is away for so long that others take over what it held; then it comes back.
    LoseNode,
    /// A data disk is gone for good, or empty, when its machine comes back; an operator replaces it.
    LoseDisk,
    /// The disks of a machine are declared dead while it is off. It returns before, during or after their rebuild.
    DeadDisks,
    /// For a while an older image of a data disk stands in its place.
    OldDisk,
    /// For a while a copy of another machine's data disk does.
    ForeignDisk,
    /// For a while a whole machine is an older image of itself.
    OldNode,
    /// The metadata of a machine is wiped while it is down.
    WipeMeta,
    /// Writes of shards are lost, or go elsewhere, and the disk says that all is well.
    StrayWrite,
    /// Reads fail.
    ReadErrors,
    /// More clients than a gateway has memory for.
    Overload,
    /// An operator lets a node be emptied of disks and ranges, and uses it again later.
    DrainNode,
    /// An operator limits what the bucket may hold, and takes that back later.
    Quota,
    /// An operator saves the metadata, and checks the backup.
    Backup,
    /// The nodes that join do so while other things strike, not before.
    JoinNode,
    /// A machine takes turns that code hardly ever takes (`Random::rarely`).
    RareTurns,
    /// Whoever leads a range does not hear the others, nor they it.
    PartitionLeader,
    /// All machines of a zone lose their power at the same moment.
    PowerZone,
    /// Another voter is to lead a range.
    HandOver,
    /// Two disks of a machine have changed places when it comes back.
    SwapDisks,
    /// For a while a copy of a machine is there beside it, at another address.
    CloneNode,
    /// Writes fail, or stop half-way.
    WriteErrors,
    /// A call to a disk takes seconds, and whoever waits for it stands still.
    HangingDisk,
    /// A machine has hardly any processor: whatever it does takes many times as long.
    SlowNode,
    /// An access key is revoked while a node is cut off. No seed draws it.
    Revoke,
    /// Bridge, ring and one-way partitions in turn, with a limit on stalls. No seed draws it.
    PartialPartitions,
    /// Only the root range loses its quorum, with a limit on stalls. No seed draws it.
    RootOutage,
    /// Each kind of node failure in turn, on a leader and on a follower, with a limit on stalls. No seed draws it.
    NodeFailures,
}

impl Fault {
    fn needs_spares(&self) -> bool {
        matches!(
            self,
            Self::MoveReplica
                | Self::LoseNode
                | Self::JoinNode
                | Self::SplitMoving
                | Self::GiveUpMove
        )
    }

    /// Whether it waits for snapshots each time that it strikes.
    fn needs_snapshots(&self) -> bool {
        matches!(self, Self::KillHeir | Self::KillBuilder | Self::KillFilled | Self::CutFilled)
    }

    /// Whether shards may be missing afterwards that others of their extents make up for.
    pub(crate) fn costs_shards(&self) -> bool {
        match self {
            Self::Rot
            | Self::RotAll
            | Self::RotKept
            | Self::LoseDisk
            | Self::DeadDisks
            | Self::OldDisk
            | Self::ForeignDisk
            | Self::OldNode
            | Self::StrayWrite => true,
            Self::Kill
            | Self::PowerOne
            | Self::PowerSome
            | Self::PowerAll
            | Self::PowerMidWrite
            | Self::Pause
            | Self::Partition
            | Self::Storm
            | Self::SlowDisk
            | Self::SlowReader
            | Self::Lister
            | Self::Racers
            | Self::HangUp
            | Self::CutVoter
            | Self::CutMap
            | Self::KillBuilder
            | Self::KillFilled
            | Self::CutFilled
            | Self::LoneLeader
            | Self::LateLeader
            | Self::TearTails
            | Self::Revoke
            | Self::PartialPartitions
            | Self::RootOutage
            | Self::NodeFailures
            | Self::GiveUpMove
            | Self::KillHeir
            | Self::LoneDisk
            | Self::CutTwice
            | Self::WaitingGarbage
            | Self::SplitMoving
            | Self::FailedSync
            | Self::ClockJump
            | Self::RotLog
            | Self::FullDisk
            | Self::Drain
            | Self::MoveSlots
            | Self::ReturnSlots
            | Self::Split
            | Self::Merge
            | Self::MoveReplica
            | Self::LoseNode
            | Self::WipeMeta
            | Self::ReadErrors
            | Self::Overload
            | Self::DrainNode
            | Self::Quota
            | Self::Backup
            | Self::JoinNode
            | Self::RareTurns
            | Self::PartitionLeader
            | Self::PowerZone
            | Self::HandOver
            | Self::SwapDisks
            | Self::CloneNode
            | Self::WriteErrors
            | Self::HangingDisk
            | Self::SlowNode => false,
        }
    }
}

/// What some clients do beside those that read and write objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Work {
    /// They upload objects in parts, complete them more than once, or abort.
    Uploads,
    /// They write, list, read and delete versions by their ids.
    Versions,
    /// They make, fill and delete the same buckets.
    Buckets,
    /// They overwrite or untag objects that are due to expire. No seed draws it.
    Expiry,
    /// They lock versions that are due to expire, and try to delete them. No seed draws it.
    Locks,
    /// They write and read objects of 1 to 12 MiB, on six nodes with direct I/O. No seed draws it.
    Large,
    /// They read the bucket's change feed. It cannot be combined with `uploads` or `versions`. No seed draws it.
    Feed,
    /// Two webhooks receive the bucket's notifications. It has the restrictions of `feed`.
    Notify,
    /// Buckets replicate to and from a second cluster. No seed draws it.
    Replicate,
    /// A second cluster is paired as a site, and both are promoted at random. It allows no other work, and no quota.
    Failover,
    /// They write to a bucket whose snapshots are taken, read, restored and removed. No seed draws it.
    History,
}

impl Work {
    pub(crate) fn has_lifecycle(&self) -> bool {
        matches!(self, Self::Expiry | Self::Locks)
    }
}

/// Something that a run may be without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Fault(Fault),
    Work(Work),
}

impl Part {
    /// Reads its name.
    pub(crate) fn parse(name: &str) -> Result<Self, String> {
        let fault = Fault::from_str(name, false).map(Self::Fault);
        fault.or_else(|_| Work::from_str(name, false).map(Self::Work))
    }

    /// Its name, as it is read.
    fn name(self) -> String {
        let value = match self {
            Self::Fault(fault) => fault.to_possible_value(),
            Self::Work(work) => work.to_possible_value(),
        };
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

/// Makes the dice of drains other than all else.
pub(crate) const DRAINS: u64 = 0x00d2_a115;
/// And those of splits.
const SPLITS: u64 = 0x0051_7117;
/// And those of merges.
const MERGES: u64 = 0x03e2_6e5a;
/// And those of machines that may take over what others hold of the metadata.
const SPARES: u64 = 0x05ba_4e50;
/// And those of whether the bucket keeps versions.
const VERSIONS: u64 = 0x0e25_1055;
/// And those of what came later still.
const LATER: u64 = 0x1a7e_2b0b;
/// And those of what was thought of last.
const LAST: u64 = 0x4a4e_0dd5;
/// Drawn by them.
const LAST_FAULTS: [Fault; 2] = [Fault::RareTurns, Fault::PartitionLeader];
/// And those of what came after that.
const MORE: u64 = 0x0a0d_1706;
/// Drawn by them. A run `--without` these is what its seed meant before.
const MORE_FAULTS: [Fault; 8] = [
    Fault::PowerZone,
    Fault::HandOver,
    Fault::SwapDisks,
    Fault::CloneNode,
    Fault::WriteErrors,
    Fault::HangingDisk,
    Fault::SlowNode,
    Fault::DeadDisks,
];

const FAULTS: [Fault; 14] = [
    Fault::Kill,
    Fault::PowerOne,
    Fault::PowerSome,
    Fault::PowerAll,
    Fault::PowerMidWrite,
    Fault::Pause,
    Fault::Partition,
    Fault::Storm,
    Fault::SlowDisk,
    Fault::FailedSync,
    Fault::ClockJump,
    Fault::Rot,
    Fault::RotLog,
    Fault::FullDisk,
];

/// What product code takes rarely, by the names that it has there.
const RARE_TURNS: [&str; 10] = [
    "answer-lost",
    "audit-short-batch",
    "bucket-forgotten",
    "checkpoint-early",
    "collection-unanswered",
    "directory-read-again",
    "log-file-ends-early",
    "log-index-early",
    "prefill-large",
    "snapshot-early",
];

/// Each strikes in some runs only: together they would leave nothing that works.
const LATER_FAULTS: [Fault; 12] = [
    Fault::LoseDisk,
    Fault::OldDisk,
    Fault::ForeignDisk,
    Fault::OldNode,
    Fault::WipeMeta,
    Fault::StrayWrite,
    Fault::ReadErrors,
    Fault::Overload,
    Fault::DrainNode,
    Fault::Quota,
    Fault::Backup,
    Fault::JoinNode,
];

/// The options of a run.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    pub(crate) seed: u64,
    /// Added to the last part of each address.
    pub(crate) address_offset: u8,
    pub(crate) nodes: u8,
    pub(crate) disks: usize,
    pub(crate) voters: u8,
    /// Nodes that join before anything strikes, with the role meta and no other.
    pub(crate) spares: u8,
    /// The bucket keeps versions: what a key has now must not show it.
    pub(crate) keeps_versions: bool,
    /// What a node has of its ordered map outlives a crash up to some batch, as on a disk; else it is empty then.
    pub(crate) keeps_maps: bool,
    /// A node that is silent for so long is lost to the metadata.
    pub(crate) node_lost_after_seconds: u64,
    pub(crate) ranges: u64,
    pub(crate) gateways: u8,
    pub(crate) clients: u64,
    pub(crate) keys: u64,
    pub(crate) safety: Duration,
    pub(crate) think_ms_max: u64,
    pub(crate) snapshot_log_bytes: u64,
    pub(crate) small_segment_bytes: u64,
    pub(crate) scrub_cycle_seconds: u64,
    pub(crate) faults: Vec<Fault>,
    pub(crate) work: Vec<Work>,
    /// Before the audit the power of all machines is cut, and nothing un-synced survives.
    pub(crate) last_cut: bool,
    pub(crate) weather: Weather,
}

/// Draws. The order of draws is part of what a seed means.
pub(crate) struct Dice(SeededRandom);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SeededRandom::new(seed))
    }

    /// Below `end`, which is not 0.
    pub(crate) fn below(&self, end: u64) -> u64 {
        self.0.next_u64() % end
    }

    pub(crate) fn between(&self, first: u64, last: u64) -> u64 {
        first + self.below(last - first + 1)
    }

    pub(crate) fn percent(&self, chance: u64) -> bool {
        self.below(100) < chance
    }

    pub(crate) fn pick<T: Copy>(&self, from: &[T]) -> T {
        let at = self.below(from.len() as u64);
        from[usize::try_from(at).expect("an index of a slice")]
    }

    pub(crate) fn index(&self, count: usize) -> usize {
        usize::try_from(self.below(count as u64)).expect("an index of a slice")
    }

    pub(crate) fn u64(&self) -> u64 {
        self.0.next_u64()
    }

    pub(crate) fn millis(&self, first: u64, last: u64) -> Duration {
        Duration::from_millis(self.between(first, last))
    }
}

impl Options {
    /// What `seed` decides.
    pub(crate) fn of(seed: u64) -> Self {
        let dice = Dice::new(seed);
        let nodes = dice.pick(&[3, 3, 3, 4, 5, 6]);
        let voters = if nodes >= 5 && dice.percent(30) { 5 } else { 3 };
        let mut faults: Vec<Fault> = FAULTS.into_iter().filter(|_| dice.percent(30)).collect();
        if faults.is_empty() {
            faults.push(dice.pick(&FAULTS));
        }
        // drawn apart, so that nothing else of a seed depends on it
        if Dice::new(seed ^ DRAINS).percent(40) {
            faults.push(Fault::Drain);
        }
        if Dice::new(seed ^ SPLITS).percent(50) {
            faults.push(Fault::Split);
        }
        if Dice::new(seed ^ MERGES).percent(50) {
            faults.push(Fault::Merge);
        }
        let spare_dice = Dice::new(seed ^ SPARES);
        let spares = spare_dice.pick(&[0, 0, 1, 1, 2]);
        let node_lost_after_seconds = spare_dice.pick(&[3, 8, 300]);
        if spares > 0 {
            let both = [Fault::MoveReplica, Fault::LoseNode];
            faults.extend(both.into_iter().filter(|_| spare_dice.percent(60)));
        }
        let keeps_versions = Dice::new(seed ^ VERSIONS).percent(40);
        let later = Dice::new(seed ^ LATER);
        let drawn = LATER_FAULTS.into_iter().filter(|_| later.percent(15));
        faults.extend(drawn.filter(|fault| spares > 0 || !fault.needs_spares()));
        let last = Dice::new(seed ^ LAST);
        faults.extend(LAST_FAULTS.into_iter().filter(|_| last.percent(30)));
        let mut work = vec![Work::Uploads, Work::Buckets];
        work.retain(|_| later.percent(40));
        if keeps_versions && later.percent(75) {
            work.push(Work::Versions);
        }
        let mut options = Self {
            seed,
            address_offset: 0,
            nodes,
            spares,
            keeps_versions,
            keeps_maps: false,
            work,
            node_lost_after_seconds,
            disks: dice.pick(&[1, 1, 2]),
            voters,
            ranges: dice.between(1, 3),
            gateways: nodes.min(3),
            clients: dice.between(3, 5),
            keys: dice.pick(&[1, 3, 6, 16]),
            safety: Duration::from_secs(dice.between(10, 30)),
            think_ms_max: dice.pick(&[20, 50, 200, 200]),
            snapshot_log_bytes: dice.pick(&[32 << 10, 256 << 10, 4 << 20]),
            small_segment_bytes: dice.pick(&[256 << 10, 512 << 10, 1 << 20]),
            scrub_cycle_seconds: dice.pick(&[10, 600]),
            faults,
            last_cut: dice.percent(50),
            weather: Weather {
                latency: Duration::from_micros(dice.pick(&[300, 1_000, 5_000])),
                jitter: Duration::from_micros(dice.pick(&[400, 3_000])),
                ..Weather::default()
            },
        };
        let more = Dice::new(seed ^ MORE);
        options.faults.extend(MORE_FAULTS.into_iter().filter(|_| more.percent(20)));
        // one has nothing to change places with
        options.faults.retain(|fault| options.disks > 1 || *fault != Fault::SwapDisks);
        options
    }
}

impl Options {
    /// Other faults than those that were drawn. Where they need no spare nodes there are none, so that the run is the one
    /// that the seed meant before there were any.
    pub(crate) fn under(&mut self, faults: &[Fault]) {
        self.faults = faults.to_vec();
        self.work.clear();
        self.keeps_versions = false;
        if !faults.iter().any(Fault::needs_spares) {
            self.spares = 0;
        }
        if faults.iter().any(Fault::needs_snapshots) {
            self.snapshot_log_bytes = 32 << 10;
        }
        if faults.contains(&Fault::MoveSlots) || faults.contains(&Fault::ReturnSlots) {
            // two disks of one zone share a slot of each group, and every slot of the one has a place on the other
            (self.nodes, self.disks, self.voters) = (4, 1, 3);
        }
        if faults.contains(&Fault::CutTwice) {
            // the name of a file that is used again is synced in another way: so none is full soon
            self.small_segment_bytes = 1 << 20;
        }
        if faults.contains(&Fault::RotKept) {
            // it waits until all is healed
            self.scrub_cycle_seconds = 10;
        }
        if faults.contains(&Fault::WaitingGarbage) {
            // slots move from one disk of a node to the other, and what is left over is judged where no cut comes last
            (self.disks, self.last_cut) = (2, false);
        }
        if faults.contains(&Fault::SplitMoving) {
            // two of three replicas move at once, to nodes that have none
            (self.voters, self.spares) = (3, 2);
        }
        if faults.contains(&Fault::PartialPartitions) || faults.contains(&Fault::NodeFailures) {
            (self.nodes, self.voters, self.gateways) = (5, 5, 5);
            self.measure_stalls();
        }
        if faults.contains(&Fault::RootOutage) {
            (self.nodes, self.voters, self.spares) = (3, 3, 2);
            self.measure_stalls();
        }
        self.keeps_maps = faults.contains(&Fault::CutMap);
        if faults.contains(&Fault::GiveUpMove) {
            // all replicas of a range but one have another node to go to
            (self.voters, self.spares) = (3, 2);
            // who starts again has forgotten that it was to leave
            self.last_cut = false;
        }
    }

    /// For faults that bring their own clients and strike once, on one data range whose replicas stay in place.
    fn measure_stalls(&mut self) {
        (self.ranges, self.disks, self.clients, self.think_ms_max) = (1, 1, 1, 200);
        (self.safety, self.node_lost_after_seconds) = (Duration::from_secs(5), 300);
    }

    /// Whether change feeds are so small that they lose events during the run.
    pub(crate) fn trims_feeds(&self) -> bool {
        self.seed % 4 == 3
    }

    /// Whether gateways stop serving as soon as their identity lease ends.
    pub(crate) fn has_strict_revocation(&self) -> bool {
        self.seed.is_multiple_of(2) && !self.faults.contains(&Fault::RootOutage)
    }

    /// No more nodes than those that found the cluster, and no versions: what a seed meant before there were any.
    pub(crate) fn without_spares(&mut self) {
        self.without_losses();
        self.faults.retain(|fault| !fault.needs_spares());
        self.spares = 0;
        self.keeps_versions = false;
    }

    /// No lost disks and whatever came with them, and nobody who does more than read and write objects: what a seed meant
    /// before there was that.
    pub(crate) fn without_losses(&mut self) {
        let later = [&LATER_FAULTS[..], &LAST_FAULTS[..], &MORE_FAULTS[..]].concat();
        self.faults.retain(|fault| !later.contains(fault));
        self.work.clear();
    }

    /// Everything as it is, but for these.
    pub(crate) fn without(&mut self, parts: &[Part]) {
        self.faults.retain(|fault| !parts.contains(&Part::Fault(*fault)));
        self.work.retain(|work| !parts.contains(&Part::Work(*work)));
    }

    /// Other work than was drawn.
    pub(crate) fn with_work(&mut self, work: &[Work]) {
        self.work = work.to_vec();
        self.keeps_versions |= work.contains(&Work::Versions);
        if work.contains(&Work::Large) {
            // Enough for 4+2.
            self.nodes = 6;
        }
    }

    /// The machine on which stored bytes are destroyed: always the same one, so that no more is ever lost than every margin
    /// allows.
    pub(crate) fn sufferer(&self) -> usize {
        let machines = usize::from(self.nodes + self.spares);
        usize::try_from(self.seed).unwrap_or_default() % machines
    }

    /// What is to strike, by the names under which it is counted.
    pub(crate) fn strikes(&self) -> Vec<String> {
        // clients hang up by themselves
        let faults = self.faults.iter().filter(|fault| **fault != Fault::HangUp);
        let mut all: Vec<String> = faults.map(|fault| Part::Fault(*fault).name()).collect();
        if self.faults.contains(&Fault::RareTurns) {
            all.extend(RARE_TURNS.map(|turn| format!("turn {turn}")));
        }
        all
    }

    fn parts(&self) -> String {
        let faults = self.faults.iter().map(|fault| Part::Fault(*fault));
        let all = faults.chain(self.work.iter().map(|work| Part::Work(*work)));
        all.map(Part::name).collect::<Vec<_>>().join(", ")
    }
}

/// All that is drawn, so that a reader of a run need not know what its seed means.
impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seed,
            address_offset: _,
            nodes,
            disks,
            voters,
            spares,
            keeps_versions,
            keeps_maps,
            node_lost_after_seconds,
            ranges,
            gateways,
            clients,
            keys,
            safety,
            think_ms_max,
            snapshot_log_bytes,
            small_segment_bytes,
            scrub_cycle_seconds,
            faults: _,
            work: _,
            last_cut,
            weather: Weather { latency, jitter, .. },
        } = self;
        let versions = if *keeps_versions { " with versions" } else { "" };
        let maps = if *keeps_maps { ", kept maps" } else { "" };
        let last_cut = if *last_cut { ", a last cut" } else { "" };
        write!(
            f,
            "seed {seed}: {nodes} nodes with {disks} disks, {voters} voters, {spares} spares, {ranges} ranges, {clients} clients on {keys} keys{versions}{maps}, {} s of [{}]{last_cut}; \
             {gateways} gateways, up to {think_ms_max} ms between calls, {latency:?} and up to {jitter:?} more from node to node, a snapshot after {} KiB of log, small segments of {} KiB, \
             a scrub in {scrub_cycle_seconds} s, a node lost after {node_lost_after_seconds} s",
            safety.as_secs(),
            self.parts(),
            snapshot_log_bytes >> 10,
            small_segment_bytes >> 10,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::Options;

    #[test]
    fn what_a_seed_has_drawn_is_printed_and_faults_and_work_alone_stand_in_brackets() {
        let mut options = Options::of(7);
        (options.scrub_cycle_seconds, options.snapshot_log_bytes) = (123, 45 << 10);
        let printed = options.to_string();
        for part in ["seed 7: ", " 45 KiB of log, ", " a scrub in 123 s, "] {
            assert!(printed.contains(part), "{part} is missing in {printed}");
        }
        let (_, behind) = printed.split_once('[').expect("a list");
        assert_eq!(behind.split_once(']').map(|(list, _)| list), Some(options.parts().as_str()));
    }
}
