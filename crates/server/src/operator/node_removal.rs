//! Node removal: finds the replicas and disks that block it, and waits for them to drain.
//!
//! The root validates the removal again (`RootOp::RemoveNode`), so that data placed on the node in
//! the meantime is not lost.

use crate::operator::{Member, Overview};
use anyhow::{Context, Result, anyhow};
use ashlar_control::ops::disk_change::{ChangeDisks, DiskStep, DisksChange, slots_on};
use ashlar_control::ops::replica_change::ChangeReplicas;
use ashlar_host::Host;
use ashlar_types::{ClusterMap, DiskId, DiskState, NodeId, ReplicaDirectory};
use std::ops::ControlFlow;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The most consecutive failed calls to a member, which leaves it time to restart.
const UNANSWERED_MAX: u32 = 60;
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(60);

/// The replicas and disks that block the removal of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InTheWay {
    /// The number of ranges that it holds or is receiving.
    pub ranges: usize,
    /// Whether its replicas are being drained.
    pub is_drained: bool,
    /// Its disks that have not been removed, each with its state and number of slots.
    pub disks: Vec<(DiskId, DiskState, usize)>,
}

/// The next step towards removing a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Remove the node.
    StrikeOffNode,
    /// Remove these empty disks first.
    StrikeOffDisks(Vec<DiskId>),
    /// Wait for the drain.
    Wait,
    /// Waiting would never end, for this reason.
    Refuse(String),
}

/// The current obstacles; `None` if the node no longer exists.
pub async fn look(member: &Member, node: NodeId) -> Result<Option<InTheWay>> {
    let (overview, directory) = (member.overview().await?, member.replicas().await?);
    Ok(InTheWay::of(&overview.map, &directory, node))
}

/// Waits until a draining node has no ranges or slots, and removes its disks. `say` receives the
/// remaining work whenever it changes. It can be called again after an interruption.
pub async fn clear_the_way(
    host: &Host,
    member: &Member,
    node: NodeId,
    mut say: impl FnMut(&str),
) -> Result<()> {
    let mut said = String::new();
    let show = |way: &InTheWay| {
        let left = format!("waiting for {node}: {}", way.reasons().join("; "));
        if left != said {
            say(&left);
            said = left;
        }
    };
    wait_until_empty(host, member, node, show).await
}

/// Like [`clear_the_way`], but passes the remaining work to `show` every second.
pub async fn wait_until_empty(
    host: &Host,
    member: &Member,
    node: NodeId,
    mut show: impl FnMut(&InTheWay),
) -> Result<()> {
    let cleared = until_over(host, async || -> Result<ControlFlow<Result<()>>> {
        let Some(way) = look(member, node).await? else { return Ok(ControlFlow::Break(Ok(()))) };
        match way.next() {
            Next::StrikeOffNode => return Ok(ControlFlow::Break(Ok(()))),
            Next::Refuse(why) => {
                let refused = anyhow!("cannot remove {node}: {why}");
                return Ok(ControlFlow::Break(Err(refused)));
            }
            Next::StrikeOffDisks(disks) => {
                may_go_on(&strike_off(member, disks).await?)?;
            }
            Next::Wait => {}
        }
        show(&way);
        Ok(ControlFlow::Continue(()))
    });
    cleared.await.context("the node could not be removed yet: repeat the command")?
}

/// Removes a node that has no obstacles left, and returns the resulting state. An unknown outcome
/// is resolved by checking again.
pub async fn strike_off_node(host: &Host, member: &Member, node: NodeId) -> Result<Overview> {
    let struck_off = until_over(host, async || -> Result<ControlFlow<Result<Overview>>> {
        let (overview, directory) = (member.overview().await?, member.replicas().await?);
        let Some(way) = InTheWay::of(&overview.map, &directory, node) else {
            return Ok(ControlFlow::Break(Ok(overview)));
        };
        let reasons = way.reasons();
        if !reasons.is_empty() {
            let refused = anyhow!("cannot remove {node}: {}", reasons.join("; "));
            return Ok(ControlFlow::Break(Err(refused)));
        }
        member.change_replicas(&ChangeReplicas::RemoveNode(node)).await?;
        Ok(ControlFlow::Continue(()))
    });
    struck_off.await.context("cannot confirm that the node was removed: repeat the command")?
}

/// Repeats a step until it finishes. A step can fail while the member restarts or the root has no
/// leader, so only many consecutive failures are an error.
pub(crate) async fn until_over<T>(
    host: &Host,
    mut turn: impl AsyncFnMut() -> Result<ControlFlow<T>>,
) -> Result<T> {
    let mut unanswered = 0;
    loop {
        match turn().await {
            Ok(ControlFlow::Break(end)) => return Ok(end),
            Ok(ControlFlow::Continue(())) => unanswered = 0,
            Err(error) if unanswered >= UNANSWERED_MAX => return Err(error),
            Err(_) => unanswered += 1,
        }
        host.clock.sleep(LOOK_EVERY).await;
    }
}

/// Turns refusals to remove disks into an error, so that the step is retried. A refusal may only
/// mean that the root had no leader; the next check detects a permanent one.
pub(super) fn may_go_on(refusals: &[String]) -> Result<()> {
    if refusals.is_empty() {
        return Ok(());
    }
    Err(anyhow!("cannot remove the node's disks: {}", refusals.join("; ")))
}

/// Removes disks, and returns the refusals. After an error the outcome is unknown until the next
/// check.
pub(super) async fn strike_off(member: &Member, disks: Vec<DiskId>) -> Result<Vec<String>> {
    if let Some(refusal) = Box::pin(needed_dead_disk(member, &disks)).await? {
        return Ok(vec![refusal]);
    }
    let asked = ChangeDisks { disks, step: DiskStep::Remove, dry_run: false };
    let DisksChange { refusals, .. } = member.change_disks(&asked).await?;
    Ok(refusals)
}

/// Why a replacement or a node removal must keep one of these disks. A dead disk may have shards that its rebuild skipped,
/// and cannot return once it is removed (O2). So may a disk that has returned, if its node is now unreachable.
pub(super) async fn needed_dead_disk(member: &Member, disks: &[DiskId]) -> Result<Option<String>> {
    Ok(objects_at_risk(member, disks).await?.map(|(id, state, count)| format!("{count} objects are unreachable and may need the {state} disk {id}: bring the missing disks back, or give this one up with `ashlar disk remove {id}`")))
}

/// What to tell an operator who asks for the removal of this disk, if that may lose objects.
pub async fn removal_warning(member: &Member, disk: DiskId) -> Option<String> {
    match Box::pin(objects_at_risk(member, &[disk])).await {
        Ok(found) => found.map(|(_, _, count)| format!("{count} objects are unreachable and may need this disk. A removed disk cannot return, so they may be lost permanently")),
        Err(error) => Some(format!("cannot tell whether unreachable objects need this disk: {error:#}")),
    }
}

/// The first dead or offline one of these disks, which of the two it is, and the number of unreachable objects, unless there
/// are none.
async fn objects_at_risk(
    member: &Member,
    disks: &[DiskId],
) -> Result<Option<(DiskId, &'static str, u64)>> {
    let overview = member.overview().await?;
    let absent = |&id: &DiskId| {
        let disk = overview.map.disks.get(&id)?;
        match disk.state {
            DiskState::Dead => Some((id, "dead")),
            DiskState::Suspect | DiskState::Draining => {
                overview.answer_of(disk.node).is_none().then_some((id, "offline"))
            }
            DiskState::Healthy | DiskState::Removed => None,
        }
    };
    let Some((id, state)) = disks.iter().find_map(absent) else { return Ok(None) };
    // Callers retry for as long as the disk is needed, so a recent audit may refuse. Only a new one may allow.
    let recent = member.audit(REFUSAL_AGE_MAX).await?;
    let mut count = recent.durability.unreachable().objects;
    if count == 0 && recent.age_ms > 0 {
        count = member.audit(Duration::ZERO).await?.durability.unreachable().objects;
    }
    Ok((count > 0).then_some((id, state, count)))
}

impl InTheWay {
    /// The obstacles according to the map and directory; `None` if the node no longer exists.
    pub fn of(map: &ClusterMap, directory: &ReplicaDirectory, node: NodeId) -> Option<Self> {
        map.nodes.get(&node)?;
        let own = map.disks.values().filter(|disk| disk.node == node);
        let left = own.filter(|disk| disk.state != DiskState::Removed);
        Some(Self {
            ranges: directory.ranges.iter().filter(|one| one.names(node)).count(),
            is_drained: directory.drained.contains(&node),
            disks: left.map(|disk| (disk.id, disk.state, slots_on(map, disk.id))).collect(),
        })
    }

    /// One sentence per obstacle.
    pub fn reasons(&self) -> Vec<String> {
        let ranges = match (self.ranges, self.is_drained) {
            (0, _) => None,
            (count, true) => {
                Some(format!("{count} metadata replicas are still moving off the node"))
            }
            (count, false) => {
                Some(format!("the node holds {count} metadata replicas (ashlar node drain)"))
            }
        };
        let disk = |(disk, state, slots): &(DiskId, DiskState, usize)| match (state, slots) {
            (DiskState::Healthy, _) => format!("disk {disk} is in use (ashlar node drain)"),
            (_, 0) => format!("disk {disk} is empty but not removed (ashlar disk remove)"),
            (DiskState::Dead, slots) => {
                format!("{slots} slots of the dead disk {disk} are not rebuilt elsewhere yet")
            }
            (DiskState::Suspect | DiskState::Draining | DiskState::Removed, slots) => {
                format!("{slots} slots are still moving off disk {disk}")
            }
        };
        ranges.into_iter().chain(self.disks.iter().map(disk)).collect()
    }

    /// The next step for a caller that waits. It never starts a drain, which the operator must
    /// request.
    pub fn next(&self) -> Next {
        let stays = self.disks.iter().any(|(_, state, _)| *state == DiskState::Healthy);
        if stays || (self.ranges > 0 && !self.is_drained) {
            return Next::Refuse(format!(
                "the node is not draining: drain it first, or declare its disks dead if it is permanently lost (ashlar disk lose): {}",
                self.reasons().join("; ")
            ));
        }
        let empty = self.disks.iter().filter(|(.., slots)| *slots == 0);
        let empty: Vec<DiskId> = empty.map(|(disk, ..)| *disk).collect();
        match (empty.is_empty(), self.ranges + self.disks.len()) {
            (true, 0) => Next::StrikeOffNode,
            (true, _) => Next::Wait,
            // Disks are removed only once the whole node is empty. Until then the drain can be
            // cancelled.
            (false, left) if left > empty.len() => Next::Wait,
            (false, _) => Next::StrikeOffDisks(empty),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_control::fixture::{Hurried, set, two_disk_nodes};
    use ashlar_types::{
        Epoch, Interval, KeyPoint, PgId, PlacementGroup, Profile, RangeDescriptor, RangeId,
        RangeReplicas,
    };
    use std::sync::Arc;

    const NODE: NodeId = NodeId(2);

    fn holds(voters: &[u64], drained: &[u64]) -> ReplicaDirectory {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let interval = Interval { start: KeyPoint::least(), end: None };
        let voters = nodes(voters);
        let range = RangeDescriptor { id: RangeId(1), epoch: Epoch(1), interval, voters };
        ReplicaDirectory {
            ranges: vec![RangeReplicas { range, moving: None }],
            drained: nodes(drained),
        }
    }

    fn next(map: &ClusterMap, directory: &ReplicaDirectory) -> Next {
        InTheWay::of(map, directory, NODE).expect("a member").next()
    }

    #[test]
    fn a_node_is_struck_off_when_its_ranges_and_slots_have_left_and_its_disks_are_struck_off() {
        let mut map = two_disk_nodes(&["a", "b", "c"]);
        let refused = |next| matches!(next, Next::Refuse(why) if why.contains("drain it first"));
        assert!(refused(next(&map, &holds(&[1, 2], &[]))), "it is in use");
        set(&mut map, 20, DiskState::Draining);
        set(&mut map, 21, DiskState::Draining);
        assert!(refused(next(&map, &holds(&[1, 2], &[]))), "its ranges would stay");
        assert_eq!(next(&map, &holds(&[1, 2], &[2])), Next::Wait);

        let (id, profile, epoch) = (PgId(1), Profile { data: 1, parity: 1 }, Epoch(1));
        let homes = vec![DiskId(10), DiskId(20)];
        let group = PlacementGroup { id, profile, epoch, homes, moving: None, open: true };
        map.groups.insert(id, group);
        assert_eq!(next(&map, &holds(&[1, 3], &[2])), Next::Wait, "one slot is left");
        map.groups.clear();
        let empty = Next::StrikeOffDisks(vec![DiskId(20), DiskId(21)]);
        assert_eq!(next(&map, &holds(&[1, 3], &[2])), empty);
        set(&mut map, 20, DiskState::Removed);
        set(&mut map, 21, DiskState::Removed);
        assert_eq!(next(&map, &holds(&[1, 3], &[2])), Next::StrikeOffNode);
        // A retry after a lost response.
        map.nodes.remove(&NODE);
        assert_eq!(InTheWay::of(&map, &holds(&[1, 3], &[]), NODE), None);
    }

    #[tokio::test]
    async fn l1_a_node_is_waited_for_also_while_the_root_has_no_leader() {
        let host = Host { clock: Arc::new(Hurried), ..Host::real() };
        let (mut turns, no_leader) = (0, || anyhow!("the root has no leader"));
        // This holds for any step, including the removal of disks.
        let answered_late = until_over(&host, async || -> Result<ControlFlow<&'static str>> {
            turns += 1;
            if turns <= UNANSWERED_MAX { Err(no_leader()) } else { Ok(ControlFlow::Break("over")) }
        });
        assert_eq!(answered_late.await.expect("answered in the end"), "over");
        let never = until_over(&host, async || Err::<ControlFlow<()>, _>(no_leader()));
        assert!(never.await.is_err());
    }

    /// The root loses its leader between the check of the disks and their removal.
    #[tokio::test]
    async fn l1_a_node_is_waited_for_also_when_its_disks_cannot_be_struck_off_at_once() {
        let host = Host { clock: Arc::new(Hurried), ..Host::real() };
        let mut refusals = vec!["unavailable, and surely not applied: no leader".to_owned()];
        let struck_off = until_over(&host, async || -> Result<ControlFlow<()>> {
            may_go_on(&std::mem::take(&mut refusals))?;
            Ok(ControlFlow::Break(()))
        });
        struck_off.await.expect("it is tried again");
    }

    #[test]
    fn what_is_in_the_way_is_said_with_what_to_do() {
        let mut map = two_disk_nodes(&["a", "b"]);
        set(&mut map, 21, DiskState::Dead);
        let way = InTheWay::of(&map, &holds(&[2], &[]), NODE).expect("a member");
        let [ranges, used, empty] = &way.reasons()[..] else { panic!("three: {way:?}") };
        assert_eq!(ranges, "the node holds 1 metadata replicas (ashlar node drain)");
        assert!(used.contains("is in use (ashlar node drain)"), "{used}");
        assert!(empty.contains("not removed (ashlar disk remove)"), "{empty}");
    }
}
