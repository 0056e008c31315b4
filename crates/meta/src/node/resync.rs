//! The loop that asks leaders to resync, add or remove this node's replicas. `refill` describes the protocol.

use super::inner::Inner;
use crate::codec::RefillAnswer;
use crate::group::Group;
use crate::group::sleep::Role;
use crate::membership::members::{CHANGE_PATIENCE, is_alone, members};
use crate::network::Peers;
use crate::raft::{Instant, Vote, WatchReceiver};
use crate::replica::birth::NEVER_HERE;
use crate::replica::refill::{Damaged, Reason, Removal, show_damaged};
use ashlar_types::{NodeId, RangeDescriptor, RangeId, bug};
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often a replica asks.
const PERIOD: Duration = Duration::from_millis(500);
/// How long the answer may take.
const ASK_PATIENCE: Duration = Duration::from_secs(4);
const _: () = assert!(CHANGE_PATIENCE.as_secs() < ASK_PATIENCE.as_secs());
/// A replica that has heard no leader for so long may have been taken out without knowing it, by a wish of its own that
/// came late, or because it is to be held elsewhere: it asks. Longer than an election takes.
const SILENCE: Duration = Duration::from_secs(5);
/// The same for one that the directory gives to others.
const SILENCE_OF_OTHERS: Duration = Duration::from_secs(2);

/// Asks for what the replicas of this node need, until the node is gone or stops.
pub(crate) async fn run(node: Weak<Inner>) {
    let mut all_running_at = None;
    loop {
        let Some(inner) = node.upgrade() else { return };
        if inner.has_ended() {
            return;
        }
        // not while one of them is being opened
        if has_closed_replica(&inner, &mut all_running_at)
            && let Ok(_one) = inner.opening_due.try_lock()
            && let Err(error) = inner.note_leaving()
        {
            tracing::error!(%error, "cannot check for replicas to remove");
        }
        let damaged = inner.replicas.damaged();
        alarm(&inner, &damaged);
        let refills = damaged.into_iter().map(|replica| refill(&inner, replica));
        let groups = inner.awake_groups().into_iter();
        let (inside, outside): (Vec<_>, Vec<_>) =
            groups.partition(|group| !may_be_outside(&inner, group));
        drop(inside);
        let joins = outside.into_iter().map(|group| join_or_leave(&inner, group));
        futures::future::join(futures::future::join_all(refills), futures::future::join_all(joins))
            .await;
        let clock = inner.host.clock.clone();
        drop(inner);
        clock.tick(PERIOD).await;
    }
}

/// Whether a stored replica does not run. `all_running_at` is the roster's revision at which there was none.
fn has_closed_replica(inner: &Inner, all_running_at: &mut Option<u64>) -> bool {
    let revision = inner.roster.revision();
    if *all_running_at == Some(revision) && inner.roster.is_idle() && !inner.replicas.has_waiting()
    {
        return false;
    }
    let is_closed =
        |range: RangeId| inner.group(range).is_none() && inner.wal.state(range).created.is_some();
    let has_closed = inner.wal.groups().into_iter().any(is_closed);
    *all_running_at = (!has_closed).then_some(revision);
    has_closed
}

/// Whether the group runs here, and its members, as this node knows them, do not have this node as a voter.
fn is_outside(inner: &Inner, group: &Group) -> bool {
    !members(&group.raft).membership().voter_ids().any(|id| id == inner.node.0)
}

/// Whether this node's replica may be no member, as far as it knows.
fn may_be_outside(inner: &Inner, group: &Group) -> bool {
    let patience = if is_others(inner, group.range) { SILENCE_OF_OTHERS } else { SILENCE };
    is_outside(inner, group)
        || inner.directory.has_ended(group.range)
        || silence(inner, group) > patience
}

/// For how long nobody has led this replica; one that takes itself for the leader: for how long no quorum has answered it.
pub(super) fn silence(inner: &Inner, group: &Group) -> Duration {
    if group.leader() != Some(inner.node) {
        return group.silence();
    }
    if is_alone(group, inner.node) {
        return Duration::ZERO;
    }
    let acked = group.raft.metrics().borrow_watched().last_quorum_acked;
    let silence = acked.map_or(Duration::ZERO, |when| when.elapsed());
    silence.min(group.contact_age(Role::Leader).unwrap_or(Duration::MAX))
}

/// Whether the directory gives a range to others. One that it does not know may be new.
fn is_others(inner: &Inner, range: RangeId) -> bool {
    inner.directory.names(range, inner.node) == Some(false)
}

fn alarm(inner: &Inner, damaged: &[Damaged]) {
    inner
        .awake_groups()
        .iter()
        .for_each(|group| show_damaged(group.range, is_outside(inner, group)));
    let is_alarm =
        |replica: &Damaged| matches!(replica.reason, Reason::Damaged | Reason::Unread { .. });
    damaged.iter().for_each(|replica| show_damaged(replica.descriptor.id, is_alarm(replica)));
}

/// The way out of the group, and the beginning of an empty one, where this node is to hold one.
async fn refill(inner: &Arc<Inner>, replica: Damaged) {
    let range = replica.descriptor.id;
    let leaves = is_others(inner, range) || replica.reason == Reason::Leaves;
    // what is new is in the log. Else the list of founders was changed, and names what was never founded
    if (leaves || inner.directory.lacks(range)) && !inner.is_stored(range) {
        return inner.forget_lacking(range);
    }
    if inner.directory.has_ended(range) {
        // nobody counts on what it had acknowledged any more, and nobody may be left who could be asked
        if let Err(error) = inner.drop_replica(&replica.descriptor).await {
            inner.replicas.note_standing(range, error.to_string());
        }
        return;
    }
    if let Reason::Unread { failures, until } = replica.reason
        && !leaves
    {
        return inner.read_again(range, failures, until).await;
    }
    if !leaves && !inner.may_open(replica.origin.as_ref()) {
        let waits = "waiting for the parent range to apply the split on this node";
        return inner.replicas.note_standing(range, waits.to_owned());
    }
    let answer = if !leaves && inner.has_missed_split(&replica) {
        Ok(RefillAnswer::Removed { vote: Vote::new(0, inner.node.0), confirmed: NEVER_HERE })
    } else {
        ask(inner, &replica.descriptor, false).await
    };
    let standing = match answer {
        Ok(RefillAnswer::Removed { vote, confirmed }) => {
            let Damaged { descriptor, origin, .. } = replica;
            let removal = Removal::told(descriptor, origin, vote, confirmed);
            let done = match leaves {
                true => inner.drop_replica(removal.descriptor()).await,
                false => inner.begin_anew(removal).await,
            };
            match done {
                Ok(()) => return,
                Err(error) => error.to_string(),
            }
        }
        Ok(other) => format!("unexpected response from the leader: {other:?}"),
        Err(standing) => standing,
    };
    inner.replicas.note_standing(range, standing);
}

/// The way back into the members; or out of this node, where others are to hold the range. That it has ended shows in the
/// members.
///
/// It closes only when a leader says that a quorum does without it. Its own log is no proof: the entry that made it a voter
/// may be with the others alone, and then they cannot elect a leader without it (L1).
async fn join_or_leave(inner: &Inner, group: Arc<Group>) {
    let is_others = is_others(inner, group.range);
    if inner.directory.has_ended(group.range) {
        // nobody elects anybody in it any more
        return inner.close_to_leave(&group).await;
    }
    match ask(inner, &group.descriptor(), true).await {
        // not for silence alone: where nobody leads, it may be one of those who are needed for an election
        Ok(RefillAnswer::Outside) if is_others => inner.close_to_leave(&group).await,
        Err(_) if is_others && bug!("leaves-unasked") => inner.close_to_leave(&group).await,
        Ok(answer) => tracing::debug!(range = %group.range, ?answer, "resync response received"),
        Err(standing) => {
            tracing::debug!(range = %group.range, standing, "not a member yet");
        }
    }
}

/// The answer of whoever leads the range; an error says why there is none. Asked are those who hold it, and whoever they say
/// leads it.
async fn ask(
    inner: &Inner,
    descriptor: &RangeDescriptor,
    emptied: bool,
) -> Result<RefillAnswer, String> {
    let range = descriptor.id;
    let peers = Peers::new(inner.sender.clone(), range);
    let holders = inner.directory.holders(range).unwrap_or_else(|| descriptor.voters.clone());
    let (mut said, mut asked) = (Vec::new(), vec![inner.node]);
    let mut next: VecDeque<NodeId> = holders.into();
    while let Some(voter) = next.pop_front() {
        if asked.contains(&voter) {
            continue;
        }
        asked.push(voter);
        match peers.peer(voter.0).ask_refill(emptied, ASK_PATIENCE).await {
            Ok(RefillAnswer::NotLeader(leader)) => {
                said.push(format!("{voter} is not the leader"));
                leader.into_iter().for_each(|leader| next.push_front(NodeId(leader)));
            }
            Ok(RefillAnswer::NotYet(why)) => return Err(format!("leader {voter}: {why}")),
            Ok(decided) => return Ok(decided),
            Err(error) => said.push(format!("cannot reach {voter}: {error}")),
        }
    }
    if said.is_empty() {
        return Err(
            "no other node has this range: stop the node and run `ashlar recover`".to_owned()
        );
    }
    Err(format!(
        "no leader is available for the resync, which needs a quorum of the other voters: {}",
        said.join("; ")
    ))
}
