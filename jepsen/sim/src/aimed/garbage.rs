//! `waiting-garbage`: delays the garbage collector, and changes everything it has read (D2, D3).
//!
//! A collector reads its queue and the cluster map, waits for the open reads, then deletes. Usually
//! nothing happens in between. This scenario stalls a read, and later the slot moves:
//!
//! 1. Some objects are split into their own range. A read stalls before it knows its extents, and
//!    the objects are deleted, so their extents must wait for it. A download of another object
//!    stays open until step 6 and must delay nothing.
//! 2. Some of their slots move. The collector's map is now stale, so it must keep those extents
//!    queued.
//! 3. Another object is opened and deleted. It was freed after the wait began, so it must be kept.
//! 4. The range is now empty, but must refuse to merge, which would lose its queue.
//! 5. The first read ends and the collector deletes. The second read then fetches its content.
//! 6. Moves are paused halfway. Objects are written and deleted, and their shards in those slots
//!    exist only on the destinations.
//!
//! Leaked shards are detected at the end of the run (`invariants/d3`).

use super::heir::{Sides, ask, part};
use super::{is_calm, is_written};
use crate::client::{Client, Etags, place};
use crate::machines::Door;
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use ashlar_s3::{Failure, Found};
use ashlar_types::{
    ClusterMap, Disk, DiskId, DiskState, PgId, PlacementGroup, RangeId, RootOp, SlotMove, Span,
    WorkKind,
};
use futures::StreamExt as _;
use std::time::Duration;
use tokio::time::Instant;

/// The number of the client that writes and deletes the objects.
const OWNER: u64 = 80;
/// The gateway of that client and of the downloads.
const GATEWAY: usize = 0;
/// The stalled read uses another gateway, so that the collector gets the pins of [`GATEWAY`] before step 3.
const STALLED_GATEWAY: usize = 1;
const KEYS: usize = 8;
/// All but the two that are read.
const GARBAGE: usize = KEYS - 2;
/// Large enough to be stored in shards, as one extent.
const BYTES: usize = 20_000;
/// The page size for reading a garbage queue.
const EXTENTS_MAX: u32 = 100;
/// The slots to pause halfway through a move: one in every fifth group of the largest simulation.
const SLOTS: usize = 48;
/// The objects that are written and deleted during the pause.
const PASSING: usize = 16;
/// The collector runs every second, or a little later after a round with an unresponsive node.
const COLLECTOR_COMES: Duration = Duration::from_secs(5);
/// Every node polls the pauses once a second.
const PAUSE_HEARD: Duration = Duration::from_secs(2);
/// For how long a merge of the range is requested.
const ASKED_TO_END: Duration = Duration::from_secs(1);
/// How long the cluster may take for a step.
const STEP_MAX: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Runs the scenario.
pub(crate) async fn keep_garbage_waiting(world: &World, recorder: &Recorder, options: &Options) {
    let at = recorder.now_us();
    // Sorts after all other keys and earlier strikes, so that the new range holds nothing else.
    let name = format!("waiting-{at:012}");
    let strike = recorder.strike("waiting-garbage", name.clone());
    let mut owner = Client::new(OWNER, world, recorder, &Etags::default(), options.seed);
    let came = match wait_for_a_read(world, recorder, options, &mut owner, &name).await {
        Ok(range) => pass_paused_moves(world, &mut owner, &name, range).await,
        Err(why) => Err(why),
    };
    match came {
        Ok(()) => recorder.healed(strike, at, "slots moved while it waited, and while it came"),
        Err(why) => recorder.missed(strike, why),
    }
}

/// Steps 1 to 5. Returns the new range.
async fn wait_for_a_read(
    world: &World,
    recorder: &Recorder,
    options: &Options,
    owner: &mut Client,
    name: &str,
) -> Result<RangeId, &'static str> {
    let keys: [String; KEYS] = std::array::from_fn(|number| format!("{name}-{number}"));
    let [outside, garbage @ .., late] = &keys;
    write(owner, &keys).await?;
    let parted = part(world, &garbage[0]).await;
    let Sides { child, .. } = parted.ok_or("the keys did not become a range")?;
    let download = open(world, outside).await?;
    let awaited = world.client(STALLED_GATEWAY).ok_or("the gateway has died")?.open_read();
    delete(owner, garbage).await?;
    tokio::time::sleep(COLLECTOR_COMES).await;
    let groups = waiting(world, child, |extents| extents >= GARBAGE).await;
    let groups = groups.ok_or("the garbage did not wait")?;
    let steps = begin_moves(world, groups[..GARBAGE / 2].to_vec()).await?;
    until(world, &steps, |group, step| group.homes.contains(&step.to)).await?;
    let beside = open(world, late).await?;
    delete(owner, std::slice::from_ref(late)).await?;
    let ending =
        move |client: ashlar_client::Client| async move { client.begin_merge(child).await.ok() };
    ask(world, ASKED_TO_END, ending).await;
    drop(awaited);
    // The extents whose slots did not move are deleted now, so the queue shrinks.
    let left = waiting(world, child, |extents| extents <= GARBAGE).await;
    left.ok_or("the collector has not come behind the read")?;
    read(world, recorder, options, beside).await;
    read(world, recorder, options, download).await;
    Ok(child)
}

/// Step 6.
async fn pass_paused_moves(
    world: &World,
    owner: &mut Client,
    name: &str,
    range: RangeId,
) -> Result<(), &'static str> {
    let pausing = |client: ashlar_client::Client| async move {
        client.pause_work(WorkKind::Rebalance, None, false).await.ok()
    };
    ask(world, STEP_MAX, pausing).await.ok_or("moves could not be paused")?;
    let came = come_and_go(world, owner, name, range).await;
    let resuming = |client: ashlar_client::Client| async move {
        client.resume_work(WorkKind::Rebalance).await.ok()
    };
    ask(world, STEP_MAX, resuming).await.ok_or("moves could not be resumed")?;
    came
}

async fn come_and_go(
    world: &World,
    owner: &mut Client,
    name: &str,
    range: RangeId,
) -> Result<(), &'static str> {
    tokio::time::sleep(PAUSE_HEARD).await;
    let map = world.client(GATEWAY).ok_or("the gateway has died")?.map();
    let small = map.groups.values().filter(|group| map.is_for_small(group.profile));
    let groups: Vec<PgId> = small.map(|group| group.id).take(SLOTS).collect();
    let steps = begin_moves(world, groups).await?;
    until(world, &steps, |group, step| group.epoch > step.epoch).await?;
    let keys: Vec<String> =
        (0..PASSING).map(|number| format!("{name}-passing-{number:02}")).collect();
    write(owner, &keys).await?;
    delete(owner, &keys).await?;
    let left = waiting(world, range, |extents| extents == 0).await;
    left.map(drop).ok_or("the garbage was not collected")
}

async fn write(owner: &mut Client, keys: &[String]) -> Result<(), &'static str> {
    for key in keys {
        if !owner.put_of(GATEWAY, key, BYTES).await {
            return Err("an object was not written");
        }
    }
    Ok(())
}

async fn delete(owner: &mut Client, keys: &[String]) -> Result<(), &'static str> {
    for key in keys {
        if !owner.delete(GATEWAY, key).await {
            return Err("an object was not deleted");
        }
    }
    Ok(())
}

/// Opens a read without fetching any content.
async fn open(world: &World, key: &str) -> Result<Found, &'static str> {
    let Door { backend, life } = world.door(GATEWAY).ok_or("the gateway has died")?;
    let of = place(key);
    let opening = life.spawn(async move { backend.get(&of, None, Span::All).await.ok() });
    opening.await.ok().flatten().ok_or("an object could not be opened")
}

/// Finishes an open read, and checks its content.
async fn read(world: &World, recorder: &Recorder, options: &Options, opened: Found) {
    let Some(Door { life, .. }) = world.door(GATEWAY) else { return };
    let reading = life.spawn(async move {
        let (mut content, mut bytes) = (opened.content, Vec::new());
        while let Some(piece) = content.next().await {
            bytes.extend_from_slice(&piece?);
        }
        Ok::<_, Failure>(bytes)
    });
    match reading.await {
        Ok(Err(failure)) if is_calm(options) => {
            recorder.find("D2", format!("an object was lost while it was read: {failure}"));
        }
        Ok(Ok(bytes)) if !is_written(recorder, &bytes) => {
            recorder.find("C5", "a read that took long got bytes of no write".to_owned());
        }
        // A fault explains the failure, or the gateway died.
        Ok(_) | Err(_) => {}
    }
}

/// Waits until the length of a range's garbage queue satisfies a condition, and returns the groups
/// of its extents. `None` on timeout.
async fn waiting(
    world: &World,
    range: RangeId,
    are_so_many: fn(usize) -> bool,
) -> Option<Vec<PgId>> {
    let looking = move |client: ashlar_client::Client| async move {
        let ranges = client.ranges_now().await.ok()?;
        let start = ranges.into_iter().find(|own| own.id == range)?.interval.start;
        let page = client.garbage(&start, None, EXTENTS_MAX).await.ok()?;
        let groups: Vec<PgId> = page.extents.iter().map(|(extent, _)| extent.pg).collect();
        are_so_many(groups.len()).then_some(groups)
    };
    ask(world, STEP_MAX, looking).await
}

/// Starts a slot move in each group, as the root leader would. Returns the moves that started.
async fn begin_moves(world: &World, groups: Vec<PgId>) -> Result<Vec<SlotMove>, &'static str> {
    let beginning = move |client: ashlar_client::Client| {
        let groups = groups.clone();
        async move {
            let map = client.map_now().await.ok()?;
            let steps: Vec<SlotMove> =
                groups.into_iter().filter_map(|group| within_node(&map, group)).collect();
            let mut begun = Vec::new();
            for step in steps {
                if client.root(RootOp::BeginMove(step)).await.is_ok() {
                    begun.push(step);
                }
            }
            (!begun.is_empty()).then_some(begun)
        }
    };
    ask(world, STEP_MAX, beginning).await.ok_or("no slot could begin to move")
}

/// A move of one slot to another disk of the same node, which preserves the fault tolerance.
fn within_node(map: &ClusterMap, group: PgId) -> Option<SlotMove> {
    let group = map.groups.get(&group)?;
    let beside = |home: DiskId| {
        let node = map.disks.get(&home)?.node;
        let takes = |disk: &&Disk| disk.node == node && disk.state == DiskState::Healthy;
        let mut others = map.disks.values().filter(takes).map(|disk| disk.id);
        others.find(|disk| !group.names(*disk))
    };
    let mut places = group.profile.slots().zip(group.homes.iter().copied());
    let (slot, to) = places.find_map(|(slot, home)| Some((slot, beside(home)?)))?;
    Some(SlotMove { group: group.id, epoch: group.epoch, slot, to })
}

/// Waits until `is_so` holds for the group of every move, in the gateway's map.
async fn until(
    world: &World,
    steps: &[SlotMove],
    is_so: fn(&PlacementGroup, &SlotMove) -> bool,
) -> Result<(), &'static str> {
    let began = Instant::now();
    while began.elapsed() < STEP_MAX {
        let client = world.client(GATEWAY).ok_or("the gateway has died")?;
        if are_so(&client.map(), steps, is_so) {
            return Ok(());
        }
        client.want_map();
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Err("slots that were to move did not")
}

fn are_so(
    map: &ClusterMap,
    steps: &[SlotMove],
    is_so: fn(&PlacementGroup, &SlotMove) -> bool,
) -> bool {
    steps.iter().all(|step| map.groups.get(&step.group).is_some_and(|group| is_so(group, step)))
}
