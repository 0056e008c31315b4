//! The fault injectors. Each repeatedly draws a fault, applies it, and heals it.
//!
//! Faults are combined so that the cluster must keep all its guarantees:
//! - Kills, power cuts, pauses, and network and clock faults destroy no durable data, and overlap
//!   freely.
//! - Faults that destroy stored data (corruption, lost disks, old images, stray writes) hit only
//!   one machine per run, which is within the cluster's fault tolerance.
//! - An old image or clone of a whole node runs alone, because healthy peers must detect it. So
//!   does the failure of all disks but one.

mod images;
mod operator;
mod overload;

use crate::aimed;
use crate::client::bucket;
use crate::machines::{Machine, ZONES};
use crate::options::{Dice, Fault, Options};
use crate::record::{Recorder, Strike};
use crate::world::World;
use ashlar::node::RunningNode;
use ashlar_client::{Client, Failure};
use ashlar_host::{
    CutStyle, Disk as _, DiskPace, Fault as WentWrong, Life, Operation, Passage, SimDisk, Trouble,
    Weather,
};
use ashlar_placement::LeaderStep;
use ashlar_types::{
    ClusterMap, Disk, DiskId, DiskState, KeyPoint, Node, NodeId, PlacementGroup, ReplicaMove, Role,
    RootAnswer, RootOp, RootQuery, Slot,
};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long an armed power cut waits for its write before it happens anyway.
const MID_WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a sync that can be made to hang.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// The free space of a full disk: the next log file, the shard reserve, and little more.
const SPARE_BYTES: u64 = 7 << 20;
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// How long a slow machine runs between its pauses.
const TURN: Duration = Duration::from_millis(5);
/// Matches the path of every segment file.
const SEGMENTS: &str = "/seg/";
/// Matches the path of every metadata log file.
const LOG: &str = "/meta/wal/";

/// Injects and heals one fault at a time.
pub(crate) struct Nemesis {
    world: World,
    recorder: Recorder,
    dice: Dice,
    options: Options,
    faults: Vec<Fault>,
}

/// The category of a fault, which selects the injector that runs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Field {
    /// Takes exclusive control of machines.
    Machines,
    /// Affects the network, clocks or disks, concurrently with the machine faults.
    Surroundings,
    /// Sends requests to the cluster.
    Cluster,
    /// Injected by the clients themselves.
    Clients,
}

fn field(fault: Fault) -> Field {
    match fault {
        Fault::Partition
        | Fault::Storm
        | Fault::ClockJump
        | Fault::SlowDisk
        | Fault::FullDisk
        | Fault::StrayWrite
        | Fault::ReadErrors
        | Fault::Overload
        | Fault::RareTurns
        | Fault::CutVoter
        | Fault::CutMap
        | Fault::KillBuilder
        | Fault::KillFilled
        | Fault::CutFilled
        | Fault::LoneLeader
        | Fault::LateLeader
        | Fault::TearTails
        | Fault::GiveUpMove
        | Fault::MoveInline
        | Fault::Revoke
        | Fault::PartialPartitions
        | Fault::RootOutage
        | Fault::NodeFailures
        | Fault::PartitionLeader
        | Fault::WriteErrors
        | Fault::HangingDisk => Field::Surroundings,
        Fault::Drain
        | Fault::MoveSlots
        | Fault::ReturnSlots
        | Fault::Split
        | Fault::Merge
        | Fault::MoveReplica
        | Fault::DrainNode
        | Fault::Quota
        | Fault::Backup
        | Fault::JoinNode
        | Fault::SlowReader
        | Fault::Lister
        | Fault::Racers
        | Fault::KillHeir
        | Fault::LoneDisk
        | Fault::CutTwice
        | Fault::RotKept
        | Fault::WaitingGarbage
        | Fault::SplitMoving
        | Fault::AddDisk
        | Fault::AddNode
        | Fault::RemoveNode
        | Fault::HandOver => Field::Cluster,
        Fault::HangUp => Field::Clients,
        Fault::Kill
        | Fault::PowerOne
        | Fault::PowerSome
        | Fault::PowerAll
        | Fault::PowerMidWrite
        | Fault::Pause
        | Fault::FailedSync
        | Fault::LoseNode
        | Fault::Rot
        | Fault::RotAll
        | Fault::RotLog
        | Fault::LoseDisk
        | Fault::DeadDisks
        | Fault::OldDisk
        | Fault::ForeignDisk
        | Fault::OldNode
        | Fault::WipeMeta
        | Fault::PowerZone
        | Fault::SwapDisks
        | Fault::CloneNode
        | Fault::SlowNode => Field::Machines,
    }
}

/// Sets a disk's capacity so that `free_bytes` are free.
fn set_free_space(disk: &SimDisk, free_bytes: u64) {
    // An overfull disk does not report its true usage, so remove the limit first.
    disk.set_capacity(None);
    let used = disk.usage(Path::new("/")).map_or(0, |usage| usage.total_bytes - usage.free_bytes);
    disk.set_capacity(Some(used + free_bytes));
}

/// The number of slots that are assigned to a disk and are not moving away.
fn slots_of(map: &ClusterMap, disk: DiskId) -> usize {
    let stays = |group: &&PlacementGroup| {
        let home = |slot: Slot| group.homes.get(usize::from(slot.0)).copied();
        group.homes.contains(&disk) && group.moving.is_none_or(|(slot, _)| home(slot) != Some(disk))
    };
    map.groups.values().filter(stays).count()
}

fn pick<T>(from: &[T], drawn: u64) -> Option<&T> {
    from.get(usize::try_from(drawn % from.len().max(1) as u64).unwrap_or(0))
}

impl Nemesis {
    /// The four concurrent injectors: two for machines, one for their surroundings, one for the
    /// cluster.
    pub(crate) fn all(world: &World, recorder: &Recorder, options: &Options) -> [Self; 4] {
        let parts = [
            (Field::Machines, 0x5555),
            (Field::Machines, 0x3333),
            (Field::Surroundings, 0xaaaa),
            (Field::Cluster, 0x00d2_a115),
        ];
        parts.map(|(own, salt)| {
            let faults = options.faults.iter().copied();
            let faults = faults.filter(|&fault| field(fault) == own).collect();
            Self {
                world: world.clone(),
                recorder: recorder.clone(),
                dice: Dice::new(options.seed ^ salt),
                options: options.clone(),
                faults,
            }
        })
    }

    pub(crate) async fn work(self) {
        if self.faults.is_empty() {
            return;
        }
        while !self.world.is_safety_over() {
            tokio::time::sleep(self.dice.millis(200, 4_000)).await;
            if self.world.is_safety_over() {
                return;
            }
            let fault = self.dice.pick(&self.faults);
            let strikes = self.world.strikes();
            let (_alone, _one_of_many) = match fault {
                Fault::OldNode | Fault::CloneNode | Fault::LoneDisk => {
                    (Some(strikes.write().await), None)
                }
                _ => (None, Some(strikes.read().await)),
            };
            if self.world.is_safety_over() {
                return;
            }
            crate::sleep::count_fault(&self.world, &self.recorder, &self.options);
            self.strike(fault).await;
        }
    }

    async fn strike(&self, fault: Fault) {
        let index = self.dice.index(self.world.count());
        match fault {
            Fault::Drain => self.drain(index).await,
            Fault::MoveSlots => aimed::move_slots(&self.world, &self.recorder, &self.options).await,
            Fault::ReturnSlots => {
                aimed::return_slots(&self.world, &self.recorder, &self.options).await;
            }
            Fault::Split => self.split(index).await,
            Fault::Merge => self.merge(index).await,
            Fault::MoveReplica => self.move_replica(index).await,
            Fault::LoseNode => self.lose_node(index).await,
            Fault::Kill => self.kill(index).await,
            Fault::PowerOne => self.power_one(index).await,
            Fault::PowerSome => self.power_some().await,
            Fault::PowerAll => {
                let all: Vec<usize> = (0..self.world.count()).collect();
                self.power_many("power-all", &all).await;
            }
            Fault::PowerMidWrite => self.power_mid_write(index).await,
            Fault::Pause => self.pause(index).await,
            Fault::Partition => self.partition().await,
            Fault::Storm => self.storm().await,
            Fault::SlowDisk => self.slow_disk(index).await,
            Fault::FailedSync => self.failed_sync(index).await,
            Fault::ClockJump => self.clock_jump(index).await,
            Fault::Rot => self.rot("rot", Machine::segments).await,
            Fault::RotLog => self.rot("rot-log", Machine::log_files).await,
            Fault::RotAll => self.rot_all().await,
            Fault::SlowReader => {
                aimed::read_slowly(&self.world, &self.recorder, &self.dice, &self.options).await;
            }
            Fault::Lister => aimed::list_often(&self.world, &self.recorder, &self.options).await,
            Fault::Racers => aimed::race(&self.world, &self.recorder, &self.options).await,
            Fault::CutVoter => aimed::cut_voter(&self.world, &self.recorder, &self.dice).await,
            Fault::CutMap => {
                aimed::cut_map(&self.world, &self.recorder, &self.dice, &self.options).await;
            }
            Fault::KillBuilder => {
                aimed::kill_builder(&self.world, &self.recorder, &self.options).await;
            }
            Fault::KillFilled | Fault::CutFilled => {
                aimed::end_filled(&self.world, &self.recorder, &self.options, fault).await;
            }
            Fault::LoneLeader => {
                aimed::lone_leader(&self.world, &self.recorder, &self.options).await;
            }
            Fault::LateLeader => {
                aimed::late_leader(&self.world, &self.recorder, &self.options).await;
            }
            Fault::TearTails => aimed::tear_tails(&self.world, &self.recorder, &self.options).await,
            Fault::Revoke => {
                aimed::revoke(&self.world, &self.recorder, &self.dice, &self.options).await;
            }
            Fault::PartialPartitions => {
                aimed::partial_partitions(&self.world, &self.recorder).await;
            }
            Fault::RootOutage => aimed::root_outage(&self.world, &self.recorder).await,
            Fault::NodeFailures => aimed::node_failures(&self.world, &self.recorder).await,
            Fault::GiveUpMove => aimed::give_up_move(&self.world, &self.recorder).await,
            Fault::KillHeir => aimed::kill_heir(&self.world, &self.recorder, &self.options).await,
            Fault::LoneDisk => {
                aimed::spare_one_disk(&self.world, &self.recorder, &self.dice, &self.options).await;
            }
            Fault::CutTwice => aimed::cut_twice(&self.world, &self.recorder, &self.options).await,
            Fault::MoveInline => {
                aimed::move_inline(&self.world, &self.recorder, &self.dice, &self.options).await;
            }
            Fault::RotKept => {
                aimed::rot_kept(&self.world, &self.recorder, &self.dice, &self.options).await;
            }
            Fault::WaitingGarbage => {
                aimed::keep_garbage_waiting(&self.world, &self.recorder, &self.options).await;
            }
            Fault::SplitMoving => {
                aimed::split_moving(&self.world, &self.recorder, &self.options).await;
            }
            // The clients inject this fault.
            Fault::HangUp => {}
            Fault::FullDisk => self.full_disk(index).await,
            Fault::LoseDisk => self.lose_disk().await,
            Fault::DeadDisks => self.dead_disks().await,
            Fault::OldDisk => self.old_disk().await,
            Fault::ForeignDisk => self.foreign_disk().await,
            Fault::OldNode => self.old_node().await,
            Fault::WipeMeta => self.wipe_meta().await,
            Fault::StrayWrite => self.stray_writes().await,
            Fault::ReadErrors => self.read_errors(index).await,
            Fault::Overload => self.overload(index).await,
            Fault::DrainNode => self.drain_node(index).await,
            Fault::Quota => self.quota(index).await,
            Fault::Backup => self.backup(index).await,
            Fault::JoinNode => self.join_node(index).await,
            Fault::AddDisk | Fault::AddNode | Fault::RemoveNode => {
                self.change_topology(fault).await;
            }
            Fault::RareTurns => self.rare_turns(index).await,
            Fault::PartitionLeader => self.partition_leader().await,
            Fault::PowerZone => {
                let machines = 0..self.world.count();
                let zone = machines.filter(|other| other % ZONES == index % ZONES);
                self.power_many("power-zone", &zone.collect::<Vec<_>>()).await;
            }
            Fault::HandOver => self.hand_over(index).await,
            Fault::SwapDisks => self.swap_disks(index).await,
            Fault::CloneNode => self.clone_node().await,
            Fault::WriteErrors => self.write_errors(index).await,
            Fault::HangingDisk => self.hanging_disk(index).await,
            Fault::SlowNode => self.slow_node(index).await,
        }
    }

    fn style(&self) -> CutStyle {
        match self.dice.below(3) {
            0 => CutStyle::DropAll,
            1 => CutStyle::KeepAll,
            _ => CutStyle::Torn { seed: self.dice.u64() },
        }
    }

    fn name(index: usize) -> String {
        format!("node-{}", index + 1)
    }

    async fn rest(&self, first: u64, last: u64) {
        tokio::time::sleep(self.dice.millis(first, last)).await;
    }

    /// Records the end of a fault that counts only if a process died.
    fn ended(&self, strike: Strike, at: u64, has_died: bool) {
        match has_died {
            true => self.recorder.healed(strike, at, "its tasks are dropped"),
            false => self.recorder.missed(strike, "it was down, or somebody works on the machine"),
        }
    }

    async fn kill(&self, index: usize) {
        let strike = self.recorder.strike("kill", Self::name(index));
        let at = self.recorder.now_us();
        let has_died = self.world.kill(index).await;
        self.rest(0, 5_000).await;
        self.world.start(index).await;
        self.ended(strike, at, has_died);
    }

    async fn power_one(&self, index: usize) {
        let style = self.style();
        let strike = self.recorder.strike("power-one", format!("{} {style:?}", Self::name(index)));
        let at = self.recorder.now_us();
        let has_died = self.world.cut(index, style).await;
        self.rest(0, 5_000).await;
        self.world.start(index).await;
        self.ended(strike, at, has_died);
    }

    async fn power_some(&self) {
        let all: Vec<usize> = (0..self.world.count()).collect();
        let some: Vec<usize> = all.into_iter().filter(|_| self.dice.percent(50)).collect();
        self.power_many("power-some", &some).await;
    }

    async fn power_many(&self, name: &str, machines: &[usize]) {
        let style = self.style();
        let strike = self.recorder.strike(name, format!("{machines:?} {style:?}"));
        let (at, mut has_died) = (self.recorder.now_us(), false);
        for &index in machines {
            let style = match style {
                CutStyle::Torn { seed } => CutStyle::Torn { seed: seed ^ index as u64 },
                CutStyle::DropAll | CutStyle::KeepAll => style,
            };
            has_died |= self.world.cut(index, style).await;
        }
        self.rest(0, 3_000).await;
        let starts = machines.iter().map(|&index| self.world.start(index));
        futures::future::join_all(starts).await;
        self.ended(strike, at, has_died);
    }

    async fn power_mid_write(&self, index: usize) {
        let (style, steps) = (self.style(), self.dice.below(30));
        let target = format!("{} {style:?} after {steps} steps", Self::name(index));
        let strike = self.recorder.strike("power-mid-write", target);
        self.world.look(index, |machine| machine.host.disk().cut_after(steps, style));
        let deadline = tokio::time::Instant::now() + MID_WRITE_TIMEOUT;
        let is_dark = || self.world.look(index, |machine| machine.is_dark()).unwrap_or(true);
        while !is_dark() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        // Wait for other faults to release the machine: they do not know about the armed power cut.
        while self.world.look(index, |_| ()).is_none() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let at = self.recorder.now_us();
        let has_died = self.world.cut(index, style).await;
        if !has_died {
            // The machine was down. Disarm the cut, so that it does not hit the next start.
            self.world.look(index, |machine| machine.host.disk().cut_after(u64::MAX, style));
        }
        self.rest(0, 3_000).await;
        self.world.start(index).await;
        self.ended(strike, at, has_died);
    }

    fn life(&self, index: usize) -> Option<Life> {
        self.world.look(index, |machine| machine.life().cloned()).flatten()
    }

    async fn pause(&self, index: usize) {
        let Some(life) = self.life(index) else { return };
        let strike = self.recorder.strike("pause", Self::name(index));
        let at = self.recorder.now_us();
        life.pause();
        self.rest(100, 12_000).await;
        life.resume();
        self.recorder.healed(strike, at, "its tasks are not polled");
    }

    async fn slow_node(&self, index: usize) {
        let Some(life) = self.life(index) else { return };
        let strike = self.recorder.strike("slow-node", Self::name(index));
        let (at, still) = (self.recorder.now_us(), self.dice.millis(20, 150));
        let until = tokio::time::Instant::now() + self.dice.millis(1_000, 8_000);
        while tokio::time::Instant::now() < until {
            life.pause();
            tokio::time::sleep(still).await;
            life.resume();
            tokio::time::sleep(TURN).await;
        }
        self.recorder.healed(strike, at, &format!("its tasks are polled every {still:?}"));
    }

    async fn partition(&self) {
        let all = self.world.addresses();
        let passage = if self.dice.percent(75) { Passage::Held } else { Passage::Refused };
        let alone = self.dice.index(all.len());
        let kind = self.dice.below(4);
        self.divide("partition", kind, alone, passage).await;
    }

    /// Isolates the leader of a range, which may still believe that it leads.
    async fn partition_leader(&self) {
        let leads = |index: &usize| {
            let status = |node: &RunningNode| node.meta().map(|meta| meta.status());
            let groups = self.world.look(*index, |machine| machine.node().and_then(status));
            let id = Some(NodeId(*index as u64 + 1));
            groups.flatten().unwrap_or_default().iter().any(|group| group.leader == id)
        };
        let leaders: Vec<usize> = (0..self.world.count()).filter(leads).collect();
        if let Some(&leader) = pick(&leaders, self.dice.u64()) {
            self.divide("partition-leader", 0, leader, Passage::Held).await;
        }
    }

    async fn divide(&self, name: &str, kind: u64, alone: usize, passage: Passage) {
        let all = self.world.addresses();
        let bridge = (alone + 1) % all.len();
        let strike = self.recorder.strike(name, format!("{kind} {alone} {passage:?}"));
        let (at, mut closed) = (self.recorder.now_us(), 0);
        let half = all.len() / 2;
        for (i, from) in all.iter().enumerate() {
            for (j, to) in all.iter().enumerate().filter(|(j, _)| *j != i) {
                let is_closed = match kind {
                    // One machine is isolated.
                    0 => i == alone || j == alone,
                    // One machine receives nothing.
                    1 => j == alone,
                    // Two halves, and a bridge that reaches both.
                    2 => i != bridge && j != bridge && (i < half) != (j < half),
                    // A ring: each machine reaches only its neighbours.
                    _ => (i + 1) % all.len() != j && (j + 1) % all.len() != i,
                };
                if is_closed {
                    self.world.fabric().set_passage(*from, *to, passage);
                    closed += 1;
                }
            }
        }
        // Wait even if no link was closed, so that existing seeds keep their timing.
        self.rest(300, 10_000).await;
        self.world.fabric().heal();
        if closed == 0 {
            return self.recorder.missed(strike, "so few machines see each other all the same");
        }
        self.recorder.healed(strike, at, &format!("{closed} passages are closed"));
    }

    async fn storm(&self) {
        let strike = self.recorder.strike("storm", "all".to_owned());
        let at = self.recorder.now_us();
        let weather = Weather {
            latency: self.dice.millis(1, 60),
            jitter: self.dice.millis(1, 120),
            lost_per_million: u32::try_from(self.dice.below(100_000)).unwrap_or(0),
            broken_per_million: u32::try_from(self.dice.below(5_000)).unwrap_or(0),
            ..self.options.weather
        };
        self.world.fabric().set_weather(weather);
        self.rest(500, 8_000).await;
        self.world.fabric().set_weather(self.options.weather);
        self.recorder.healed(strike, at, "delays are drawn from it");
    }

    async fn slow_disk(&self, index: usize) {
        let strike = self.recorder.strike("slow-disk", Self::name(index));
        let at = self.recorder.now_us();
        let sync = self.dice.millis(10, 400);
        let pace = DiskPace { sync, call: self.dice.millis(1, 20), bytes_per_ms: 10_000 };
        let conduct = &self.world.hardware(index).conduct;
        let before = conduct.taken();
        conduct.set_pace(pace);
        self.rest(1_000, 8_000).await;
        conduct.set_pace(DiskPace::default());
        if conduct.taken().saturating_sub(before) < pace.call {
            return self.recorder.missed(strike, "nothing was read or written");
        }
        self.recorder.healed(strike, at, "calls take their time");
    }

    /// Hangs one sync, or a few simultaneous ones. Tasks that do not wait for it continue.
    async fn hanging_disk(&self, index: usize) {
        let strike = self.recorder.strike("hanging-disk", Self::name(index));
        let hangs = self.dice.millis(1_000, 6_000);
        let conduct = &self.world.hardware(index).conduct;
        let (at, before) = (self.recorder.now_us(), conduct.taken());
        let has_hung = || conduct.taken().saturating_sub(before) >= hangs;
        let deadline = tokio::time::Instant::now() + SYNC_TIMEOUT;
        conduct.set_pace(DiskPace { sync: hangs, ..DiskPace::default() });
        while !has_hung() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        conduct.set_pace(DiskPace::default());
        if !has_hung() {
            return self.recorder.missed(strike, "nothing was synced");
        }
        tokio::time::sleep(hangs).await;
        self.recorder.healed(strike, at, "a sync takes seconds");
    }

    async fn rare_turns(&self, index: usize) {
        let strike = self.recorder.strike("rare-turns", Self::name(index));
        let odds = &self.world.hardware(index).odds;
        let (at, before) = (self.recorder.now_us(), odds.taken());
        odds.set(Some(self.dice.u64()));
        // The first scheduled audit starts after the faults have ended, so its turns need audits on request.
        let audits = async {
            loop {
                crate::invariants::d4::audited(&self.world, index).await;
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        };
        tokio::select! {
            biased;
            () = self.rest(1_000, 8_000) => {}
            () = audits => {}
        }
        odds.set(None);
        if odds.taken() == before {
            self.recorder.missed(strike, "none came");
        } else {
            self.recorder.healed(strike, at, "turns were counted");
        }
    }

    /// Makes a few shard writes report success although they are lost or misdirected. Always on the
    /// same machine.
    async fn stray_writes(&self) {
        let index = self.options.victim();
        let trouble = match self.dice.below(2) {
            0 => Trouble::Lost,
            _ => Trouble::Misdirected(4096 * self.dice.between(1, 64)),
        };
        let (after, count) = (self.dice.below(20), Some(self.dice.between(1, 3)));
        let (operation, path) = (Operation::Write, SEGMENTS.to_owned());
        let going_wrong = WentWrong { operation, path, after, count, trouble };
        self.go_wrong("stray-write", index, going_wrong, (500, 5_000)).await;
    }

    /// Fails shard reads for a while, or one log read, which is fatal to the node.
    async fn read_errors(&self, index: usize) {
        let trouble = Trouble::Error(io::ErrorKind::Other);
        let operation = Operation::Read;
        let going_wrong = match self.dice.below(4) {
            0 => WentWrong::once(operation, trouble, self.dice.below(5)).on(LOG),
            1 => WentWrong { count: Some(3), ..WentWrong::always(operation, trouble).on(SEGMENTS) },
            _ => WentWrong::always(operation, trouble).on(SEGMENTS),
        };
        self.go_wrong("read-errors", index, going_wrong, (300, 4_000)).await;
    }

    /// Fails shard writes for a while, or one log write, which is fatal to the node.
    async fn write_errors(&self, index: usize) {
        let trouble = match self.dice.below(2) {
            0 => Trouble::Short,
            _ => Trouble::Error(io::ErrorKind::Other),
        };
        let operation = Operation::Write;
        let going_wrong = match self.dice.below(4) {
            0 => WentWrong::once(operation, trouble, self.dice.below(5)).on(LOG),
            _ => WentWrong::always(operation, trouble).on(SEGMENTS),
        };
        if self.go_wrong("write-errors", index, going_wrong, (300, 4_000)).await {
            // A disk that has failed a write accepts none until its node restarts.
            self.world.kill(index).await;
            self.world.start(index).await;
        }
    }

    /// Injects a disk fault for `first` to `last` milliseconds, or until the machine reboots.
    /// Returns whether any operation was hit.
    async fn go_wrong(
        &self,
        name: &str,
        index: usize,
        what: WentWrong,
        (first, last): (u64, u64),
    ) -> bool {
        let running = |machine: &Machine| machine.node().and_then(|_| machine.host.faulty());
        let Some(disk) = self.world.look(index, running).flatten() else { return false };
        let strike =
            self.recorder.strike(name, format!("{} {:?}", Self::name(index), what.trouble));
        let (at, before) = (self.recorder.now_us(), disk.struck());
        disk.add(what);
        self.rest(first, last).await;
        disk.heal();
        self.world.restart_failed(index).await;
        let wrong = disk.struck() - before;
        match wrong {
            0 => self.recorder.missed(strike, "no such operation came"),
            _ => self.recorder.healed(strike, at, &format!("{wrong} operations went wrong")),
        }
        wrong > 0
    }

    async fn failed_sync(&self, index: usize) {
        let good = self.dice.below(20);
        let arm = |machine: &Machine| {
            machine.node().map(|_| machine.host.disk().fail_sync_after(good)).is_some()
        };
        // Skip a node that is down: starting on a disk that cannot sync is not guaranteed.
        if self.world.look(index, arm) != Some(true) {
            return;
        }
        let strike = self.recorder.strike("failed-sync", Self::name(index));
        let at = self.recorder.now_us();
        self.rest(500, 5_000).await;
        // A failed log is fatal to the process.
        let has_died = self.world.kill(index).await;
        self.world.start(index).await;
        self.ended(strike, at, has_died);
    }

    async fn clock_jump(&self, index: usize) {
        let strike = self.recorder.strike("clock-jump", Self::name(index));
        let at = self.recorder.now_us();
        let hours = self.dice.below(48);
        let ahead = i64::try_from(hours * 3_600_000).unwrap_or_default() - 24 * 3_600_000;
        let skew = &self.world.hardware(index).skew;
        skew.set_ms(ahead);
        self.rest(100, 5_000).await;
        if self.dice.percent(50) {
            skew.set_ms(0);
        }
        self.recorder.healed(strike, at, "its wall clock shows it");
    }

    async fn full_disk(&self, index: usize) {
        let strike = self.recorder.strike("full-disk", Self::name(index));
        let at = self.recorder.now_us();
        let disk = &self.world.hardware(index).disk;
        set_free_space(disk, SPARE_BYTES);
        self.rest(1_000, 8_000).await;
        disk.set_capacity(None);
        self.world.restart_failed(index).await;
        self.recorder.healed(strike, at, "its disk has hardly more room than its reserve");
    }

    /// Drains a random disk after cancelling any earlier drain. Usually cancels this one too after
    /// a while.
    async fn drain(&self, index: usize) {
        let Some((client, _)) = self.asked(index) else { return };
        let map = client.map();
        let disks: Vec<&Disk> = map.disks.values().filter(|disk| disk.state.is_read()).collect();
        if disks.is_empty() {
            return;
        }
        let disk = disks[self.dice.index(disks.len())].id;
        let before = slots_of(&map, disk);
        for other in disks.iter().filter(|other| other.state == DiskState::Draining) {
            self.set_state(other.id, DiskState::Healthy).await;
        }
        let strike = self.recorder.strike("drain", disk.to_string());
        let at = self.recorder.now_us();
        self.set_state(disk, DiskState::Draining).await;
        self.rest(2_000, 12_000).await;
        let left = self.world.newest_map().map_or(before, |map| slots_of(&map, disk));
        if self.dice.percent(70) {
            self.set_state(disk, DiskState::Healthy).await;
        }
        if left >= before {
            return self.recorder.missed(strike, "its slots have no other place now");
        }
        self.recorder.healed(strike, at, &format!("{} of its {before} slots move", before - left));
    }

    /// Splits a range at a random key of the workload.
    async fn split(&self, index: usize) {
        let Some((client, life)) = self.asked(index) else { return };
        let key = format!("key-{:02}", self.dice.below(self.options.keys));
        let strike = self.recorder.strike("split", key.clone());
        let at = self.recorder.now_us();
        let asking = life.spawn(async move {
            let found = client.root_query(RootQuery::Bucket(bucket())).await;
            let Ok(RootAnswer::Bucket(Some(found))) = found else { return None };
            client.begin_split(&KeyPoint::new(found.row.bucket, key)).await.ok()
        });
        let begun = asking.await.ok().flatten();
        self.rest(0, 2_000).await;
        match begun {
            Some(child) => self.recorder.healed(strike, at, &format!("{child} is to be")),
            None => self.recorder.missed(strike, "it was not begun"),
        }
    }

    /// Merges the first range that allows it, searching from a random position.
    async fn merge(&self, index: usize) {
        let Some((client, life)) = self.asked(index) else { return };
        let first = self.dice.index(16);
        let strike = self.recorder.strike("merge", format!("from {first} on"));
        let at = self.recorder.now_us();
        let asking = life.spawn(async move {
            let ranges = client.ranges_now().await.ok()?;
            for range in ranges.iter().cycle().skip(first).take(ranges.len()) {
                if client.begin_merge_with_rows(range.id).await.is_ok() {
                    return Some(range.id);
                }
            }
            None
        });
        let ended = asking.await.ok().flatten();
        self.rest(0, 2_000).await;
        match ended {
            Some(range) => self.recorder.healed(strike, at, &format!("{range} ends")),
            None => self.recorder.missed(strike, "none can be merged"),
        }
    }

    /// Moves a random replica to a node without one, or cancels the range's running move.
    async fn move_replica(&self, index: usize) {
        let Some((client, life)) = self.asked(index) else { return };
        let (range, from, to) = (self.dice.u64(), self.dice.u64(), self.dice.u64());
        let strike = self.recorder.strike("move-replica", Self::name(index));
        let at = self.recorder.now_us();
        let asking = life.spawn(async move {
            let directory = client.replicas_now().await.ok()?;
            let one = pick(&directory.ranges, range)?;
            if let Some(step) = one.moving.clone() {
                let given_up = client.root(RootOp::CancelReplicaMove(step.clone())).await;
                return given_up.ok().map(|_| format!("given up: {step}"));
            }
            let map = client.map();
            let is_free = |node: &&Node| {
                node.roles.contains(&Role::Meta) && !one.range.voters.contains(&node.id)
            };
            let free: Vec<&Node> = map.nodes.values().filter(is_free).collect();
            let step = ReplicaMove {
                range: one.range.id,
                from: vec![*pick(&one.range.voters, from)?],
                to: vec![pick(&free, to)?.id],
            };
            let begun = client.begin_replica_move(one.range.voters.clone(), step.clone()).await;
            begun.ok().map(|()| format!("begun: {step}"))
        });
        let came = asking.await.ok().flatten();
        self.rest(0, 3_000).await;
        match came {
            Some(came) => self.recorder.healed(strike, at, &came),
            None => self.recorder.missed(strike, "no replica could move"),
        }
    }

    /// Requests a leadership transfer of a random range to another voter. Its leader may refuse.
    async fn hand_over(&self, index: usize) {
        let Some((client, life)) = self.asked(index) else { return };
        let (range, heir) = (self.dice.u64(), self.dice.u64());
        let strike = self.recorder.strike("hand-over", Self::name(index));
        let at = self.recorder.now_us();
        let asking = life.spawn(async move {
            let directory = client.replicas_now().await.ok()?;
            let range = &pick(&directory.ranges, range)?.range;
            let leaders = client.leaders_now().await;
            let (from, _) = leaders.iter().find(|(_, node)| node.leads.contains(&range.id))?;
            let others = range.voters.iter().filter(|voter| *voter != from);
            let to = **pick(&others.collect::<Vec<_>>(), heir)?;
            let step = LeaderStep { range: range.id, from: *from, to };
            client.hand_over(step).await.ok().map(|()| step)
        });
        match asking.await.ok().flatten() {
            Some(step) => self.recorder.healed(strike, at, &format!("done: {step:?}")),
            None => self.recorder.missed(strike, "no leader has handed over"),
        }
    }

    /// Kills a node until it counts as lost, if that timeout is at most 10 s. For a machine without
    /// metadata this is only an outage.
    async fn lose_node(&self, index: usize) {
        let lost_after = self.options.node_lost_after_seconds.min(10);
        let strike = self.recorder.strike("lose-node", Self::name(index));
        let at = self.recorder.now_us();
        let has_died = self.world.kill(index).await;
        self.rest(lost_after * 1_000, lost_after * 1_000 + 8_000).await;
        self.world.start(index).await;
        self.ended(strike, at, has_died);
    }

    async fn set_state(&self, disk: DiskId, state: DiskState) {
        self.send_to_root(RootOp::SetDiskState { disk, state }).await;
    }

    /// Sends a command through random nodes until the root accepts or refuses it, or the faults
    /// end.
    async fn send_to_root(&self, op: RootOp) {
        while !self.world.is_safety_over() {
            let index = self.dice.index(self.world.count());
            if let Some((client, life)) = self.asked(index) {
                let op = op.clone();
                let asking = life.spawn(async move { client.root(op).await });
                if let Ok(Ok(_) | Err(Failure::Root(_))) = asking.await {
                    return;
                }
            }
            self.rest(100, 500).await;
        }
    }

    /// The id of a machine's node, if it runs.
    fn node(&self, index: usize) -> Option<NodeId> {
        let node = |machine: &Machine| machine.node().map(RunningNode::node);
        self.world.look(index, node).flatten()
    }

    fn asked(&self, index: usize) -> Option<(Client, Life)> {
        self.world.client(index).zip(self.life(index))
    }

    /// Corrupts all shards of the machine that takes the run's data loss.
    async fn rot_all(&self) {
        let index = self.options.victim();
        let strike = self.recorder.strike("rot-all", Self::name(index));
        let (at, within_page) = (self.recorder.now_us(), self.dice.between(128, 4_000));
        let rotten = self.world.look(index, |machine| aimed::rot_all(machine, within_page));
        self.rest(2_000, 8_000).await;
        match rotten.unwrap_or(0) {
            0 => self.recorder.missed(strike, "it has no segments, or somebody works on it"),
            count => self.recorder.healed(strike, at, &format!("{count} segments have rotted")),
        }
    }

    /// Flips a few bytes in `files` of the machine that takes the run's data loss.
    async fn rot(&self, name: &str, files: fn(&Machine) -> Vec<PathBuf>) {
        let index = self.options.victim();
        let strike = self.recorder.strike(name, Self::name(index));
        let (at, mut flipped) = (self.recorder.now_us(), 0);
        for _ in 0..self.dice.between(1, 8) {
            let place = self.dice.u64();
            let flip = |machine: &Machine| {
                let files = files(machine);
                // Skip the header page to hit records. A flip beyond the end of the file does
                // nothing.
                let offset = 4096 + (place >> 32) % (256 << 10);
                machine.host.disk().flip(pick(&files, place)?, offset).ok()
            };
            flipped += u64::from(self.world.look(index, flip).flatten().is_some());
        }
        self.rest(100, 2_000).await;
        self.world.restart_failed(index).await;
        if flipped == 0 {
            return self.recorder.missed(strike, "it has no such files, or somebody works on it");
        }
        self.recorder.healed(strike, at, &format!("{flipped} bytes were flipped"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{Epoch, PgId, Profile};

    #[test]
    fn a_slot_is_of_its_home_until_it_begins_to_leave() {
        let [home, other, new] = [1, 2, 3].map(DiskId);
        let of = |moving| {
            let (id, homes) = (PgId(1), vec![home, other]);
            let group = PlacementGroup {
                id,
                profile: Profile::RS_1_1,
                epoch: Epoch(1),
                homes,
                moving,
                open: true,
            };
            let map = ClusterMap { groups: [(id, group)].into(), ..ClusterMap::default() };
            [home, other, new].map(|disk| slots_of(&map, disk))
        };
        assert_eq!(of(None), [1, 1, 0]);
        assert_eq!(of(Some((Slot(0), new))), [0, 1, 0]);
    }
}
