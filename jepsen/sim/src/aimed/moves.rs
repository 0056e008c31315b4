//! `move-slots`: moves all slots of a disk at once while clients write (D4, R12, `docs/adr/0012`).
//!
//! A write that is acknowledged during a move must reach the destination: either the copier finds
//! it in the source's listing, or the source refuses it as too late. A normal drain moves two of
//! over a hundred slots at a time, and rarely overlaps a write. Here every second write meets a
//! move.
//!
//! 1. Some uploads pause halfway, holding the old state of their groups.
//! 2. The slots start to move. The destination node learns that at once, the others within half a
//!    second.
//! 3. Clients write through all gateways.
//! 4. When the slots have moved, the uploads continue.
//! 5. Every referenced shard must be on its assigned disk.

use super::heir::ask;
use super::{LOOK_EVERY, comes_true};
use crate::client::{Client, Etags, Halt};
use crate::invariants::named;
use crate::machines::{Machine, Process};
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use ashlar_types::{ClusterMap, DiskId, DiskState, Epoch, PgId, PlacementDiff, RootOp, Slot};
use futures::future::{join, join_all};
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of the first client that pauses its upload.
const UPLOADER: u64 = 200;
const UPLOADS: usize = 12;
/// The number of the first client that writes meanwhile.
const WRITER: u64 = 220;
const WRITERS: usize = 6;
const WRITES: usize = 30;
const WRITE_EVERY: Duration = Duration::from_millis(10);
/// An object of this size is buffered, so the disks check its epoch only at the end of the upload.
const SHORT_BYTES: usize = 20_000;
/// An object of this size is streamed, so the disks check its epoch at the start.
const LONG_BYTES: usize = 1_200_000;
/// Limits each wait of the paused uploads to two seconds, including the last poll. After 5 s the
/// disks would abort a write with an old epoch.
const HALT_MAX: Duration = Duration::from_secs(2).saturating_sub(LOOK_EVERY);
/// How long the cluster may take for a step.
const STEP_MAX: Duration = Duration::from_secs(15);
/// The same for a polled condition, allowing for the last poll.
pub(super) const LOOK_MAX: Duration = STEP_MAX.saturating_sub(LOOK_EVERY);

/// Slots that go from one disk to another.
pub(super) struct Way {
    pub(super) from: DiskId,
    pub(super) to: DiskId,
    pub(super) slots: Vec<(PgId, Slot)>,
}

impl Way {
    /// The largest set of slots that can move between two disks of one zone. Staying in the zone
    /// preserves its fault tolerance, and lets the slots move back.
    fn longest(map: &ClusterMap) -> Option<Self> {
        let zone = |disk| map.node_of(disk).map(|node| &node.zone);
        let mut ways: BTreeMap<(DiskId, DiskId), Vec<(PgId, Slot)>> = BTreeMap::new();
        for group in map.groups.values().filter(|group| group.moving.is_none()) {
            for (slot, &from) in group.profile.slots().zip(&group.homes) {
                let others = map.disks.values().filter(|disk| disk.state == DiskState::Healthy);
                let others = others.map(|disk| disk.id).filter(|to| !group.homes.contains(to));
                for to in others.filter(|to| zone(*to) == zone(from)) {
                    ways.entry((from, to)).or_default().push((group.id, slot));
                }
            }
        }
        let ((from, to), slots) = ways.into_iter().max_by_key(|(_, slots)| slots.len())?;
        Some(Self { from, to, slots })
    }

    /// Whether any of the slots is still moving, in the newest map of any node.
    pub(super) fn is_under_way(&self, world: &World) -> bool {
        let Some(map) = world.newest_map() else { return false };
        let moves = |(group, slot): &(PgId, Slot)| {
            map.groups.get(group).is_some_and(|group| group.target(*slot) == Some(self.to))
        };
        self.slots.iter().any(moves)
    }
}

/// Runs the scenario.
pub(crate) async fn move_slots(world: &World, recorder: &Recorder, options: &Options) {
    let strike = recorder.strike("move-slots", "all of a disk".to_owned());
    let (at, halt) = (recorder.now_us(), Halt::default());
    let uploads = (0..UPLOADS).map(|number| upload(world, recorder, options, number, &halt));
    let moving = async {
        comes_true(HALT_MAX, || halt.reached() == UPLOADS).await;
        let way = begin(world).await;
        if let Some(way) = &way {
            let moved = async {
                comes_true(HALT_MAX, || !way.is_under_way(world)).await;
                halt.end();
            };
            join(moved, write_many(world, recorder, options)).await;
        }
        halt.end();
        way
    };
    let (way, _) = join(moving, join_all(uploads)).await;
    let Some(way) = way else { return recorder.missed(strike, "nothing could begin to move") };
    comes_true(LOOK_MAX, || !way.is_under_way(world)).await;
    named::check(world, recorder, options).await;
    recorder.healed(strike, at, &format!("{} slots have moved", way.slots.len()));
}

async fn upload(world: &World, recorder: &Recorder, options: &Options, number: usize, halt: &Halt) {
    let client = UPLOADER + number as u64;
    let client = Client::new(client, world, recorder, &Etags::default(), options.seed);
    let length = if number.is_multiple_of(2) { SHORT_BYTES } else { LONG_BYTES };
    let gateway = number / 2 % usize::from(options.gateways);
    client.put_in_halves(gateway, &format!("halted-{number:02}"), length, halt).await;
}

/// Writes enough small objects to reach most of the groups for small objects.
pub(super) async fn write_many(world: &World, recorder: &Recorder, options: &Options) {
    let writers = (0..WRITERS).map(|number| async move {
        let client = WRITER + number as u64;
        let mut client = Client::new(client, world, recorder, &Etags::default(), options.seed);
        let gateway = number % usize::from(options.gateways);
        for turn in 0..WRITES {
            client.put_of(gateway, &format!("beside-{number}-{turn:02}"), SHORT_BYTES).await;
            tokio::time::sleep(WRITE_EVERY).await;
        }
    });
    join_all(writers).await;
}

/// Starts all moves of [`Way::longest`] at once, and has the destination node fetch the new map.
pub(super) async fn begin(world: &World) -> Option<Way> {
    let (before, way) = ask(world, STEP_MAX, place).await?;
    if let Some((client, process)) = node_of(world, way.to) {
        let hearing = async move { client.map_after(before, STEP_MAX).await };
        drop(process.life.spawn(hearing).await);
    }
    Some(way)
}

/// Starts the moves with one root entry. Also returns the previous map epoch.
async fn place(client: ashlar_client::Client) -> Option<(Epoch, Way)> {
    let map = client.map_now().await.ok()?;
    let way = Way::longest(&map)?;
    let moved = way.slots.iter().map(|&(group, slot)| (group, slot, way.to)).collect();
    let diff = PlacementDiff { base: map.epoch, moved, ..PlacementDiff::default() };
    let placed = client.root(RootOp::Place(diff)).await;
    placed.ok().map(|_| (map.epoch, way))
}

/// The node that serves a disk.
pub(super) fn node_of(world: &World, disk: DiskId) -> Option<(ashlar_client::Client, Process)> {
    let serves = |machine: &Machine| machine.served_disks().iter().any(|(_, its)| *its == disk);
    let index = (0..world.count()).find(|&index| world.look(index, serves) == Some(true))?;
    world.client(index).zip(world.process(index))
}
