//! The options of a run: its faults, workloads and features, and the topology that its seed determines.

use ashlar_host::{Random, SeededRandom, Weather};
use clap::ValueEnum;
use md5::{Digest as _, Md5};
use std::fmt;
use std::time::Duration;

/// A kind of fault. Each run enables a subset, from which its injectors draw.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Fault {
    /// A process is killed. Its writes are kept.
    Kill,
    /// One machine loses its power.
    PowerOne,
    /// Some machines lose power at the same moment.
    PowerSome,
    /// All machines lose power.
    PowerAll,
    /// A machine loses its power in the middle of its next writes.
    PowerMidWrite,
    /// A process is paused.
    Pause,
    /// Some links between machines are cut.
    Partition,
    /// Messages are late, lost, or break their connections.
    Storm,
    /// A disk is slow.
    SlowDisk,
    /// Clients open objects, and read them much later.
    SlowReader,
    /// Clients list the bucket continuously.
    Lister,
    /// Clients create the same objects at the same moments.
    Racers,
    /// Clients disconnect in the middle of a request.
    HangUp,
    /// All shards of one machine are corrupted at once.
    RotAll,
    /// A machine loses its power as soon as it has voted.
    CutVoter,
    /// A power cut loses the last batch of a node's key-value store.
    CutMap,
    /// A node is killed right after writing a snapshot of a busy range.
    KillBuilder,
    /// A node is killed right after installing a snapshot.
    KillFilled,
    /// A node loses power right after installing a snapshot.
    CutFilled,
    /// All followers of a range die, and return to a leader with uncommitted commands.
    LoneLeader,
    /// All followers of a range die, then replace a leader that has uncommitted commands.
    LateLeader,
    /// The logs of all voters end in half a batch, one after another.
    TearTails,
    /// A replica move is cancelled after it took effect, and then all nodes are partitioned.
    GiveUpMove,
    /// A leader is killed during a merge, while it cannot remove the merged range's replica.
    KillHeir,
    /// All disks but one fail to sync shards.
    LoneDisk,
    /// All machines lose power, and again right after the next write.
    CutTwice,
    /// Like `RotAll`, with large objects that are never overwritten.
    RotKept,
    /// The inline limit drops for a while, so that inline content moves to the data disks.
    MoveInline,
    /// Garbage waits for a read while slots move and a merge of its range is requested.
    WaitingGarbage,
    /// A range splits while two of its three replicas move.
    SplitMoving,
    /// A sync fails; the process is restarted later.
    FailedSync,
    /// A wall clock jumps.
    ClockJump,
    /// A few shard bytes of one machine are corrupted.
    Rot,
    /// A few log bytes of the same machine are corrupted.
    RotLog,
    /// A disk is full for a while.
    FullDisk,
    /// An operator drains a disk, and usually cancels the drain later.
    Drain,
    /// All slots of a disk move to another one at once, while clients write.
    MoveSlots,
    /// Slots return to a disk just when it is due to drop their old shards.
    ReturnSlots,
    /// An operator splits a range.
    Split,
    /// An operator merges a small range into its neighbour.
    Merge,
    /// An operator moves a replica to another node, or cancels a move.
    MoveReplica,
    /// A metadata node is offline until its replicas are replaced, and then returns.
    LoseNode,
    /// A data disk is missing or empty after a restart, and an operator replaces it.
    LoseDisk,
    /// The disks of a machine are declared dead while it is off. It returns before, during or after their rebuild.
    DeadDisks,
    /// A data disk is temporarily replaced by an old image of itself.
    OldDisk,
    /// A data disk is temporarily replaced by a copy of another machine's disk.
    ForeignDisk,
    /// A whole machine is temporarily replaced by an old image of itself.
    OldNode,
    /// The metadata of a machine is wiped while it is down.
    WipeMeta,
    /// Shard writes are lost or misdirected, but reported as successful.
    StrayWrite,
    /// Reads fail.
    ReadErrors,
    /// More clients than a gateway has memory for.
    Overload,
    /// An operator drains a node's disks and replicas, and later cancels the drain.
    DrainNode,
    /// An operator sets a quota on the bucket, and later removes it.
    Quota,
    /// An operator saves the metadata, and checks the backup.
    Backup,
    /// Spare nodes join during the faults instead of before them.
    JoinNode,
    /// A machine takes rarely used code paths (`Random::rarely`).
    RareTurns,
    /// The leader of a range is isolated.
    PartitionLeader,
    /// All machines of a zone lose their power at the same moment.
    PowerZone,
    /// The leadership of a range is transferred to another voter.
    HandOver,
    /// Two disks of a machine swap mount points during a restart.
    SwapDisks,
    /// A clone of a machine temporarily runs at another address.
    CloneNode,
    /// Writes fail, or stop half-way.
    WriteErrors,
    /// A sync hangs for seconds.
    HangingDisk,
    /// A machine is starved of CPU time.
    SlowNode,
    /// An access key is revoked while a node is cut off.
    Revoke,
    /// Bridge, ring and one-way partitions in turn, with a limit on stalls.
    PartialPartitions,
    /// Only the root range loses its quorum, with a limit on stalls.
    RootOutage,
    /// Each kind of node failure in turn, on a leader and on a follower, with a limit on stalls.
    NodeFailures,
    /// An operator adds a disk to a running node.
    AddDisk,
    /// An operator adds a data node, up to three times.
    AddNode,
    /// An operator drains and removes a node.
    RemoveNode,
}

impl Fault {
    pub(crate) fn needs_spares(&self) -> bool {
        matches!(
            self,
            Self::MoveReplica
                | Self::LoseNode
                | Self::JoinNode
                | Self::SplitMoving
                | Self::GiveUpMove
        )
    }

    /// Whether the fault waits for a snapshot each time it runs.
    fn needs_snapshots(&self) -> bool {
        matches!(self, Self::KillHeir | Self::KillBuilder | Self::KillFilled | Self::CutFilled)
    }

    /// Whether the fault can destroy shards, which must then be rebuilt from the others.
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
            | Self::MoveInline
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
            | Self::AddDisk
            | Self::AddNode
            | Self::RemoveNode
            | Self::SlowNode => false,
        }
    }
}

/// A workload that runs in addition to the basic reads and writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Work {
    /// Clients upload objects in parts, complete them more than once, or abort.
    Uploads,
    /// Clients write, list, read and delete versions by their ids.
    Versions,
    /// Clients make, fill and delete the same buckets.
    Buckets,
    /// Clients overwrite or untag objects that are due to expire.
    Expiry,
    /// Clients lock versions that are due to expire, and try to delete them.
    Locks,
    /// Clients write and read objects of 1 to 12 MiB, on six nodes with direct I/O.
    Large,
    /// Clients read the bucket's change feed.
    Feed,
    /// Two webhooks receive the bucket's notifications.
    Notify,
    /// Buckets replicate to and from a second cluster.
    Replicate,
    /// A second cluster is paired as a site, and both are promoted at random.
    Failover,
    /// Clients write to a bucket whose snapshots are taken, read, restored and removed.
    History,
    /// A bucket is migrated from another store.
    Migrate,
    /// After the other checks, backups are restored and lost metadata is recovered, repeatedly.
    Recovery,
    /// After the other checks, nodes and disks are taken away as far as the cluster's advice allows.
    Advice,
    /// A key with only `s3:*` damages a bucket at random, and one restore undoes that.
    Runaway,
}

impl Work {
    pub(crate) fn has_lifecycle(&self) -> bool {
        matches!(self, Self::Expiry | Self::Locks)
    }
}

/// A setting that applies to all workloads of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Feature {
    /// Buckets keep versions.
    Versioning,
    /// The key-value store keeps a prefix of its batches after a crash, instead of none.
    KeptMaps,
    /// Ranges sleep as soon as they can, and clients pause together for half of the time.
    Sleep,
    /// Clients request SSE-S3 or SSE-KMS through the S3 port, and the keys are rotated.
    Encryption,
    /// A share of the requests is signed and sent to the S3 port.
    Http,
    /// Most content is compressible, and compression is switched on and off.
    Compression,
    /// The disks have two device classes, and the device rules keep changing.
    Devices,
}

/// Anything that a seed can switch on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Fault(Fault),
    Work(Work),
    Feature(Feature),
}

impl Part {
    pub(crate) fn all() -> Vec<Self> {
        Self::list(Fault::value_variants(), Work::value_variants(), Feature::value_variants())
    }

    pub(crate) fn list(faults: &[Fault], work: &[Work], features: &[Feature]) -> Vec<Self> {
        let faults = faults.iter().copied().map(Self::Fault);
        let work = work.iter().copied().map(Self::Work);
        faults.chain(work).chain(features.iter().copied().map(Self::Feature)).collect()
    }

    pub(crate) fn parse(name: &str) -> Result<Self, String> {
        let found = Self::all().into_iter().find(|part| part.name() == name);
        found.ok_or_else(|| format!("{name} is not a fault, workload or feature"))
    }

    /// The name on the command line.
    pub(crate) fn name(self) -> String {
        let value = match self {
            Self::Fault(fault) => fault.to_possible_value(),
            Self::Work(work) => work.to_possible_value(),
            Self::Feature(feature) => feature.to_possible_value(),
        };
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

/// Separates the generator of the spare nodes from that of the other topology.
const SPARES: u64 = 0x05ba_4e50;

/// The names under which the product calls `Random::rarely`.
const RARE_TURNS: [&str; 11] = [
    "answer-lost",
    "audit-short-batch",
    "bucket-forgotten",
    "checkpoint-early",
    "collection-unanswered",
    "directory-read-again",
    "log-file-ends-early",
    "log-index-early",
    "prefill-large",
    "sleep-early",
    "snapshot-early",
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
    /// Metadata-only nodes that join before the faults, or during them with `JoinNode`.
    pub(crate) spares: u8,
    /// A metadata node that is unreachable for this long counts as lost.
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
    pub(crate) features: Vec<Feature>,
    /// Whether all machines lose power, and all unsynced writes, before the final checks.
    pub(crate) last_cut: bool,
    pub(crate) weather: Weather,
}

/// A seeded random generator. Changing the order of draws changes the run that a seed produces.
pub(crate) struct Dice(SeededRandom);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SeededRandom::new(seed))
    }

    /// A generator that is independent of those with other names.
    pub(crate) fn named(seed: u64, name: &str) -> Self {
        let digest = Md5::new().chain_update(seed.to_le_bytes()).chain_update(name).finalize();
        Self::new(digest.iter().fold(0, |word, &byte| (word << 8) | u64::from(byte)))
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
    /// The topology and timing of `seed`, without faults, workloads or features.
    pub(crate) fn of(seed: u64) -> Self {
        let dice = Dice::new(seed);
        let nodes = dice.pick(&[3, 3, 3, 4, 5, 6]);
        let voters = if nodes >= 5 && dice.percent(30) { 5 } else { 3 };
        // The topologies of the scenarios and of the seeded bugs depend on these draws being skipped.
        if (0..14).filter(|_| dice.percent(30)).count() == 0 {
            dice.u64();
        }
        let spare_dice = Dice::new(seed ^ SPARES);
        let spares = spare_dice.pick(&[0, 0, 1, 1, 2]);
        let node_lost_after_seconds = spare_dice.pick(&[3, 8, 300]);
        Self {
            seed,
            address_offset: 0,
            nodes,
            spares,
            work: Vec::new(),
            features: Vec::new(),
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
            faults: Vec::new(),
            last_cut: dice.percent(50),
            weather: Weather {
                latency: Duration::from_micros(dice.pick(&[300, 1_000, 5_000])),
                jitter: Duration::from_micros(dice.pick(&[400, 3_000])),
                ..Weather::default()
            },
        }
    }

    /// Sets the faults, and the topology that they need.
    pub(crate) fn under(&mut self, faults: &[Fault]) {
        self.faults = faults.to_vec();
        if !faults.iter().any(Fault::needs_spares) {
            self.spares = 0;
        }
        if faults.iter().any(Fault::needs_snapshots) {
            self.snapshot_log_bytes = 32 << 10;
        }
        if faults.contains(&Fault::MoveSlots) || faults.contains(&Fault::ReturnSlots) {
            // Two disks then share a zone and one slot of each group, so each can take all of the
            // other's slots.
            (self.nodes, self.disks, self.voters) = (4, 1, 3);
        }
        if faults.contains(&Fault::CutTwice) {
            // A reused file is synced differently, so keep segments from filling up soon.
            self.small_segment_bytes = 1 << 20;
        }
        if faults.contains(&Fault::RotKept) {
            // The fault waits for the scrub to repair everything.
            self.scrub_cycle_seconds = 10;
        }
        if faults.contains(&Fault::WaitingGarbage) {
            // Slots move between the two disks of a node, and D3 is checked only without a last
            // power cut.
            (self.disks, self.last_cut) = (2, false);
        }
        if faults.contains(&Fault::SplitMoving) {
            // Two of three replicas move at once, to nodes that have none.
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
        if faults.contains(&Fault::CutMap) {
            self.enable(Feature::KeptMaps);
        }
        if faults.contains(&Fault::GiveUpMove) {
            // All replicas of a range but one need a node to move to.
            (self.voters, self.spares) = (3, 2);
            // A restarted replica forgets that it was about to remove itself.
            self.last_cut = false;
        }
    }

    /// For faults that bring their own clients and strike once, on one data range whose replicas stay in place.
    fn measure_stalls(&mut self) {
        (self.ranges, self.disks, self.clients, self.think_ms_max) = (1, 1, 1, 200);
        (self.safety, self.node_lost_after_seconds) = (Duration::from_secs(5), 300);
    }

    /// Added to the pauses of workloads with their own pace, if the other clients are slower than any topology makes them.
    pub(crate) fn extra_pause_ms(&self) -> u64 {
        self.think_ms_max.saturating_sub(200)
    }

    /// Whether stored content is converted during the run.
    pub(crate) fn converts_content(&self) -> bool {
        self.faults.contains(&Fault::MoveInline)
            || self.has(Feature::Compression)
            || self.has(Feature::Devices)
    }

    /// Whether change feeds are so small that they lose events during the run.
    pub(crate) fn trims_feeds(&self) -> bool {
        self.seed % 4 == 3
    }

    /// Whether ranges grow from three to five voters once enough nodes have joined. Some faults need exactly three.
    pub(crate) fn voters_follow_profile(&self) -> bool {
        let adds_nodes = |fault: &Fault| fault.needs_spares() || *fault == Fault::AddNode;
        let needs_three = |fault: &Fault| {
            matches!(fault, Fault::SplitMoving | Fault::GiveUpMove | Fault::RootOutage)
        };
        self.voters == 3
            && self.faults.iter().any(adds_nodes)
            && !self.faults.iter().any(needs_three)
    }

    /// Whether gateways stop serving as soon as their identity lease ends.
    pub(crate) fn has_strict_revocation(&self) -> bool {
        self.seed.is_multiple_of(2) && !self.faults.contains(&Fault::RootOutage)
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(crate) fn enable(&mut self, feature: Feature) {
        if !self.has(feature) {
            self.features.push(feature);
        }
        if feature == Feature::Devices {
            // Each node needs a disk of each class.
            self.disks = 2;
        }
    }

    /// Removes these parts, and keeps the topology.
    pub(crate) fn without(&mut self, parts: &[Part]) {
        self.faults.retain(|fault| !parts.contains(&Part::Fault(*fault)));
        self.work.retain(|work| !parts.contains(&Part::Work(*work)));
        self.features.retain(|feature| !parts.contains(&Part::Feature(*feature)));
        if !self.has(Feature::Versioning) {
            self.work.retain(|work| *work != Work::Versions);
        }
    }

    /// Sets the workloads, and the topology and features that they need.
    pub(crate) fn with_work(&mut self, work: &[Work]) {
        self.work = work.to_vec();
        if work.contains(&Work::Versions) {
            self.enable(Feature::Versioning);
        }
        if work.contains(&Work::Large) {
            // Enough for 4+2.
            self.nodes = 6;
        }
    }

    /// The index of the victim machine. Only its stored data is ever destroyed, so that the damage
    /// stays within the cluster's fault tolerance.
    pub(crate) fn victim(&self) -> usize {
        let machines = usize::from(self.nodes + self.spares);
        usize::try_from(self.seed).unwrap_or_default() % machines
    }

    /// The names of the parts and rare code paths that this run should exercise.
    pub(crate) fn strikes(&self) -> Vec<String> {
        let mut all = self.names();
        if self.faults.contains(&Fault::RareTurns) {
            all.extend(RARE_TURNS.map(|turn| format!("turn {turn}")));
        }
        all
    }

    fn names(&self) -> Vec<String> {
        Part::list(&self.faults, &self.work, &self.features).into_iter().map(Part::name).collect()
    }

    fn parts(&self) -> String {
        self.names().join(", ")
    }
}

/// Prints all drawn values, so that a run can be understood without decoding its seed.
impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seed,
            address_offset: _,
            nodes,
            disks,
            voters,
            spares,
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
            features: _,
            last_cut,
            weather: Weather { latency, jitter, .. },
        } = self;
        let last_cut = if *last_cut { ", a last cut" } else { "" };
        write!(
            f,
            "seed {seed}: {nodes} nodes with {disks} disks, {voters} voters, {spares} spares, {ranges} ranges, {clients} clients on {keys} keys, {} s of [{}]{last_cut}; \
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
        options.under(&[super::Fault::Kill, super::Fault::CutMap]);
        (options.scrub_cycle_seconds, options.snapshot_log_bytes) = (123, 45 << 10);
        let printed = options.to_string();
        for part in ["seed 7: ", " 45 KiB of log, ", " a scrub in 123 s, "] {
            assert!(printed.contains(part), "{part} is missing in {printed}");
        }
        let (_, behind) = printed.split_once('[').expect("a list");
        assert_eq!(behind.split_once(']').map(|(list, _)| list), Some("kill, cut-map, kept-maps"));
    }
}
