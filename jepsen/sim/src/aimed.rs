//! Faults that are timed to one step of a protocol, which random faults hardly ever hit.
//!
//! Each scenario records a *strike* when it starts. It ends as *healed* if it reached the intended
//! state, or as *missed* otherwise. A violated guarantee is recorded as a *finding*.
//!
//! | fault | the bugs that it exposes |
//! |---|---|
//! | `rot-all` | data that is served, counted or repaired unverified, or has no second copy |
//! | `slow-reader` | garbage that is deleted while it is being read |
//! | `lister` | listings that a majority has not confirmed |
//! | `racers` | conditions that are evaluated before the write is ordered |
//! | `hang-up` (`client`) | mishandled writes of a disconnected client |
//! | `move-slots` (`moves`) | writes that a slot move misses, or that go to the old disk |
//! | `return-slots` (`returns`) | disks that drop a slot while it moves back to them |
//! | `cut-voter` | votes that are granted before they are durable |
//! | `kill-builder` (`builder`) | snapshots whose rows do not match their log index |
//! | `kill-filled`, `cut-filled` (`filled`) | stale rows or a lost snapshot after a snapshot install |
//! | `cut-map` (`map`) | rows that are not stored atomically with the applied index |
//! | `kill-heir` (`heir`) | merged keys that a leftover replica overwrites |
//! | `lone-disk` (`lone`) | acknowledgements with refused, unsynced or too few shards |
//! | `cut-twice` (`twice`) | files whose directory entries are not durable |
//! | `rot-kept` (`kept`) | shards that are repaired with the wrong content |
//! | `move-inline` (`inline`) | inline content that changes while it moves to the data disks |
//! | `waiting-garbage` (`garbage`) | a collector that acts on state it read before a wait |
//! | `split-moving` (`moving`) | a new range that inherits an unfinished membership change |
//! | `lone-leader` (`alone`) | commands that are reported as not applied too early |
//! | `late-leader` (`alone`) | commands that are answered or applied before they are committed |
//! | `revoke` (`revoke`) | keys and settings that a node still uses after their removal was acknowledged |
//! | `partial-partitions`, `root-outage`, `node-failures` (`availability`) | requests that stall although their range has a quorum |
//! | `tear-tails` (`torn_tails`) | replicas that never vote again |
//! | `give-up-move` (`given_up`) | replicas that remove themselves although they are needed |

mod alone;
mod availability;
mod builder;
mod filled;
mod garbage;
mod given_up;
mod heir;
mod inline;
mod kept;
mod lone;
mod map;
mod moves;
mod moving;
mod returns;
mod revoke;
mod torn_tails;
mod twice;

pub(crate) use alone::{late_leader, lone_leader};
pub(crate) use availability::{node_failures, partial_partitions, root_outage};
pub(crate) use builder::kill_builder;
pub(crate) use filled::end_filled;
pub(crate) use garbage::keep_garbage_waiting;
pub(crate) use given_up::give_up_move;
pub(crate) use heir::kill_heir;
pub(crate) use inline::move_inline;
pub(crate) use kept::rot_kept;
pub(crate) use lone::spare_one_disk;
pub(crate) use map::cut_map;
pub(crate) use moves::move_slots;
pub(crate) use moving::split_moving;
pub(crate) use returns::return_slots;
pub(crate) use revoke::revoke;
pub(crate) use torn_tails::tear_tails;
pub(crate) use twice::cut_twice;

use crate::client::{Client, Etags, place};
use crate::content::{claimed, content_of};
use crate::invariants::{Standing, standings};
use crate::machines::{Door, Machine};
use crate::options::{Dice, Fault, Options};
use crate::record::Recorder;
use crate::world::World;
use ashlar_host::{CutStyle, Passage};
use ashlar_meta::GroupStatus;
use ashlar_s3::{Failure, Found};
use ashlar_types::{ClusterMap, Node, NodeId, RangeDescriptor, RangeId, ReplicaMove, Role, Span};
use futures::StreamExt as _;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const PAGE_BYTES: u64 = 4096;
/// The most pages in a simulated segment.
const PAGES: u64 = (8 << 20) / PAGE_BYTES;
const READERS: usize = 3;
/// The number of the first client that only lists.
const LISTER: u64 = 50;
const LISTS: usize = 40;
const LIST_EVERY: Duration = Duration::from_millis(25);
/// The number of the first client that races.
const RACER: u64 = 60;
const RACES: usize = 10;
/// The polling interval. A new leader requests its next write no sooner than this after a vote.
const TICK: Duration = Duration::from_millis(1);
/// The most ticks that an election takes.
const TICKS_MAX: usize = 5_000;
/// Short enough to catch a moment without entries in flight.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// A restarted node reports its term within this time.
const TOLD_AFTER: Duration = Duration::from_millis(50);

/// Whether the run's faults leave all processes, links and disks working, so that no read may fail
/// and nothing may leak. A rare turn may still drop a reply, which causes a retry.
pub(crate) fn is_calm(options: &Options) -> bool {
    options.faults.iter().all(is_harmless)
}

/// Whether a run with this fault can be [calm](is_calm).
pub(crate) fn is_harmless(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::ClockJump
            | Fault::SlowDisk
            | Fault::Drain
            | Fault::Split
            | Fault::Merge
            | Fault::SlowReader
            | Fault::Lister
            | Fault::Racers
            | Fault::HangUp
            | Fault::WaitingGarbage
            | Fault::RareTurns
    )
}

/// Flips one byte in every page of every segment, except the header page. Returns the number of
/// segments.
pub(crate) fn rot_all(machine: &Machine, within_page: u64) -> usize {
    let segments = machine.segments();
    for path in &segments {
        for page in 1..PAGES {
            // Flips beyond the end of the file fail harmlessly.
            drop(machine.host.disk().flip(path, page * PAGE_BYTES + within_page));
        }
    }
    segments.len()
}

/// A client that opens an object and reads its content later.
struct Reader {
    gateway: usize,
    key: String,
    begins_after: Duration,
    open_for: Duration,
}

/// Opens objects and reads them seconds later, when they may have been overwritten. Garbage
/// collection must wait for these reads (D2, C5).
pub(crate) async fn read_slowly(
    world: &World,
    recorder: &Recorder,
    dice: &Dice,
    options: &Options,
) {
    let strike = recorder.strike("slow-reader", format!("{READERS} clients"));
    let at = recorder.now_us();
    let readers: Vec<Reader> = (0..READERS)
        .map(|_| Reader {
            gateway: dice.index(options.gateways.into()),
            key: format!("key-{:02}", dice.below(options.keys)),
            begins_after: dice.millis(0, 2_000),
            open_for: dice.millis(2_000, 8_000),
        })
        .collect();
    let is_calm = is_calm(options);
    join_all(readers.into_iter().map(|reader| reader.read(world, recorder, is_calm))).await;
    recorder.healed(strike, at, "they read what they had opened before");
}

impl Reader {
    async fn read(self, world: &World, recorder: &Recorder, is_calm: bool) {
        let Self { gateway, key, begins_after, open_for } = self;
        tokio::time::sleep(begins_after).await;
        let Some(Door { backend, life }) = world.door(gateway) else { return };
        let of = place(&key);
        let reading = life.spawn(async move {
            let Found { mut content, .. } = backend.get(&of, None, Span::All).await.ok()?;
            tokio::time::sleep(open_for).await;
            let mut bytes = Vec::new();
            while let Some(piece) = content.next().await {
                match piece {
                    Ok(piece) => bytes.extend_from_slice(&piece),
                    Err(failure) => return Some(Err::<Vec<u8>, Failure>(failure)),
                }
            }
            Some(Ok(bytes))
        });
        match reading.await {
            Ok(Some(Err(failure))) if is_calm => {
                let what = format!("{key} was lost after {open_for:?} of an open read: {failure}");
                recorder.find("D2", what);
            }
            Ok(Some(Ok(bytes))) if !is_written(recorder, &bytes) => {
                recorder.find("C5", format!("{key}: a slow reader got bytes of no write"));
            }
            // The object did not exist, a fault explains the failure, or the gateway died.
            Ok(_) | Err(_) => {}
        }
    }
}

/// A client at each gateway lists the bucket again and again.
pub(crate) async fn list_often(world: &World, recorder: &Recorder, options: &Options) {
    let strike = recorder.strike("lister", "a client at each gateway".to_owned());
    let at = recorder.now_us();
    let listers = (0..usize::from(options.gateways)).map(|gateway| async move {
        let number = LISTER + gateway as u64;
        let lister = Client::new(number, world, recorder, &Etags::default(), options.seed);
        for _ in 0..LISTS {
            drop(lister.list(gateway).await);
            tokio::time::sleep(LIST_EVERY).await;
        }
    });
    join_all(listers).await;
    recorder.healed(strike, at, "their lists are in the history");
}

/// Creates the same keys concurrently through all gateways. At most one client may succeed (C3).
pub(crate) async fn race(world: &World, recorder: &Recorder, options: &Options) {
    let strike = recorder.strike("racers", "a client at each gateway".to_owned());
    let at = recorder.now_us();
    let gateways = 0..usize::from(options.gateways);
    let mut racers: Vec<(usize, Client)> = gateways
        .map(|gateway| {
            let number = RACER + gateway as u64;
            (gateway, Client::new(number, world, recorder, &Etags::default(), options.seed))
        })
        .collect();
    for race in 0..RACES {
        // The timestamp makes the key unique to this strike.
        let key = format!("race-{at}-{race}");
        join_all(racers.iter_mut().map(|(gateway, racer)| racer.create(*gateway, &key))).await;
        if world.is_safety_over() {
            break;
        }
    }
    recorder.healed(strike, at, "who won is in the history");
}

/// Isolates a leader, and cuts the power of the first node that votes in the resulting election.
/// After restarting in isolation, that node must remember the term of its vote (R7).
pub(crate) async fn cut_voter(world: &World, recorder: &Recorder, dice: &Dice) {
    let all = standings(world);
    let leads = all.iter().filter(|(node, group)| group.leader == Some(NodeId(*node as u64)));
    let leaders: Vec<usize> = leads.map(|(node, _)| *node).collect();
    if leaders.is_empty() {
        return;
    }
    let (leader, before) = (dice.pick(&leaders), terms(world));
    let strike = recorder.strike("cut-voter", format!("node-{leader} leads"));
    let at = recorder.now_us();
    cut_off(world, leader);
    let Some((node, range, term)) = first_vote(world, leader, &before).await else {
        world.fabric().heal();
        return recorder.missed(strike, "nobody has voted");
    };
    world.cut(node - 1, CutStyle::DropAll).await;
    cut_off(world, node);
    world.start(node - 1).await;
    tokio::time::sleep(TOLD_AFTER).await;
    // 0 means that the node has not reported yet, or no longer has the replica.
    let now = terms(world).get(&(node, range)).copied().unwrap_or_default();
    if (1..term).contains(&now) {
        let what = format!("{range} on node-{node} had voted in term {term}, and is in {now}");
        recorder.find("R7", what);
    }
    world.fabric().heal();
    recorder.healed(strike, at, &format!("node-{node} lost its power in term {term}"));
}

/// The term of each replica, by node number and range.
type Terms = BTreeMap<(usize, RangeId), u64>;

fn terms(world: &World) -> Terms {
    let standings = standings(world).into_iter();
    standings.map(|(node, group)| ((node, group.range), group.term)).collect()
}

/// Waits for a node other than `but` to enter a later term. Returns the node, range and term.
async fn first_vote(world: &World, but: usize, before: &Terms) -> Option<(usize, RangeId, u64)> {
    for _ in 0..TICKS_MAX {
        tokio::time::sleep(TICK).await;
        for ((node, range), term) in terms(world) {
            let is_later = before.get(&(node, range)).is_some_and(|before| term > *before);
            if node != but && is_later {
                return Some((node, range, term));
            }
        }
    }
    None
}

/// The status of a range's replica on a node, if it runs there.
fn standing(world: &World, node: usize, range: RangeId) -> Option<GroupStatus> {
    let mut all = standings(world).into_iter();
    let found = all.find(|(other, group)| *other == node && group.range == range);
    found.map(|(_, group)| group)
}

/// A follower of the data range with the longest log, which clients write to, and that range.
fn follower(world: &World) -> Option<(usize, RangeId)> {
    let all = standings(world);
    let data = all.iter().filter(|(_, group)| group.range != RangeId::ROOT);
    let range = data.max_by_key(|(_, group)| group.last)?.1.range;
    let follows = |(node, group): &&Standing| {
        let own = NodeId(*node as u64);
        group.range == range && group.leader.is_some_and(|leader| leader != own)
    };
    all.iter().find(follows).map(|(node, _)| (*node, range))
}

/// A move of all replicas except `stays` to the metadata nodes that have none. `None` unless the
/// map has exactly as many such nodes, so that the number of replicas is kept.
fn move_of_others(map: &ClusterMap, range: &RangeDescriptor, stays: NodeId) -> Option<ReplicaMove> {
    let voters = &range.voters;
    let is_free = |node: &&Node| node.roles.contains(&Role::Meta) && !voters.contains(&node.id);
    let from: Vec<NodeId> = voters.iter().copied().filter(|voter| *voter != stays).collect();
    let to: Vec<NodeId> = map.nodes.values().filter(is_free).map(|node| node.id).collect();
    (to.len() == from.len()).then_some(ReplicaMove { range: range.id, from, to })
}

/// Isolates a node in both directions. `node` counts from 1.
fn cut_off(world: &World, node: usize) {
    let (all, fabric) = (world.addresses(), world.fabric());
    let own = all[node - 1];
    for other in all.iter().copied().filter(|other| *other != own) {
        fabric.set_passage(other, own, Passage::Held);
        fabric.set_passage(own, other, Passage::Held);
    }
}

/// Cuts the power of all machines, losing all unsynced writes, and restarts them.
async fn cut_all(world: &World) {
    for index in 0..world.count() {
        world.cut(index, CutStyle::DropAll).await;
    }
    world.start_all().await;
}

/// Polls a condition, and returns `false` if it is still false after the timeout.
async fn comes_true(timeout: Duration, is_true: impl Fn() -> bool) -> bool {
    let began = Instant::now();
    while !is_true() {
        if began.elapsed() > timeout {
            return false;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    true
}

/// Whether `bytes` are the complete content of one write.
fn is_written(recorder: &Recorder, bytes: &[u8]) -> bool {
    claimed(bytes).is_some_and(|value| {
        recorder.length(value) == Some(bytes.len()) && content_of(value, bytes.len()) == bytes
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{Epoch, Interval, KeyPoint};

    fn node(id: u64) -> Node {
        let (name, roles) = (format!("node-{id}"), vec![Role::Meta]);
        let (zone, address) = (name.clone(), name.clone());
        Node { id: NodeId(id), name, zone, address, roles, incarnation: 1 }
    }

    #[test]
    fn replicas_move_only_when_all_of_them_have_a_place() {
        let range = RangeDescriptor {
            id: RangeId(4),
            epoch: Epoch(1),
            interval: Interval { start: KeyPoint::least(), end: None },
            voters: [1, 2, 3].map(NodeId).to_vec(),
        };
        let among = |nodes: u64| {
            let nodes = (1..=nodes).map(|id| (NodeId(id), node(id))).collect();
            let map = ClusterMap { nodes, ..ClusterMap::default() };
            move_of_others(&map, &range, NodeId(2)).map(|step| (step.from, step.to))
        };
        assert_eq!(among(4), None);
        assert_eq!(among(5), Some(([1, 3].map(NodeId).to_vec(), [4, 5].map(NodeId).to_vec())));
    }
}
