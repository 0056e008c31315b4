//! The loop that asks leaders to resync, add or remove this node's replicas. `replica::resync` describes the protocol.

use super::inner::Inner;
use crate::codec::ResyncAnswer;
use crate::group::Group;
use crate::group::sleep::Role;
use crate::membership::members::{CHANGE_TIMEOUT, is_alone, members};
use crate::network::Peers;
use crate::raft::{Instant, Vote, WatchReceiver};
use crate::replica::creation::NEVER_HERE;
use crate::replica::resync::{Damaged, Reason, Removal, show_damaged};
use ashlar_types::{NodeId, RangeDescriptor, RangeId, bug};
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The interval between requests.
const PERIOD: Duration = Duration::from_millis(500);
/// The timeout for a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const _: () = assert!(CHANGE_TIMEOUT.as_secs() < REQUEST_TIMEOUT.as_secs());
/// After this long without a leader, a replica checks whether it was removed, by a move or by its
/// own delayed request. Longer than an election.
const SILENCE: Duration = Duration::from_secs(5);
/// The same for a replica that the directory assigns to other nodes.
const SILENCE_OF_OTHERS: Duration = Duration::from_secs(2);

/// Sends the requests that this node's replicas need, until the node stops.
pub(crate) async fn run(node: Weak<Inner>) {
    let mut all_running_at = None;
    loop {
        let Some(inner) = node.upgrade() else { return };
        if inner.has_ended() {
            return;
        }
        // Skipped while a replica is being opened.
        if has_closed_replica(&inner, &mut all_running_at)
            && let Ok(_one) = inner.opening_due.try_lock()
            && let Err(error) = inner.note_leaving()
        {
            tracing::error!(%error, "cannot check for replicas to remove");
        }
        let damaged = inner.replicas.damaged();
        alarm(&inner, &damaged);
        let resyncs = damaged.into_iter().map(|replica| resync(&inner, replica));
        let groups = inner.awake_groups().into_iter();
        let (inside, outside): (Vec<_>, Vec<_>) =
            groups.partition(|group| !may_be_outside(&inner, group));
        drop(inside);
        let joins = outside.into_iter().map(|group| join_or_leave(&inner, group));
        futures::future::join(futures::future::join_all(resyncs), futures::future::join_all(joins))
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

/// Whether the running group's membership does not list this node as a voter.
fn is_outside(inner: &Inner, group: &Group) -> bool {
    !members(&group.raft).membership().voter_ids().any(|id| id == inner.node.0)
}

/// Whether this replica has reason to suspect that it is not a member.
fn may_be_outside(inner: &Inner, group: &Group) -> bool {
    let timeout = if is_others(inner, group.range) { SILENCE_OF_OTHERS } else { SILENCE };
    is_outside(inner, group)
        || inner.directory.has_ended(group.range)
        || silence(inner, group) > timeout
}

/// The time since this replica heard from a leader or, if it leads, from a quorum.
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

/// Whether the directory assigns a range to other nodes. An unlisted range may be new.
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

/// Has a closed replica removed from the membership, then deletes it or replaces it with an empty
/// one.
async fn resync(inner: &Arc<Inner>, replica: Damaged) {
    let range = replica.descriptor.id;
    let leaves = is_others(inner, range) || replica.reason == Reason::Leaves;
    // A new range would be in the WAL. An unknown one that is not comes from a changed bootstrap
    // list.
    if (leaves || inner.directory.lacks(range)) && !inner.is_stored(range) {
        return inner.forget_lacking(range);
    }
    if inner.directory.has_ended(range) {
        // An ended range no longer relies on this replica's acknowledgements, and may have no
        // leader to ask.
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
        Ok(ResyncAnswer::Removed { vote: Vote::new(0, inner.node.0), confirmed: NEVER_HERE })
    } else {
        ask(inner, &replica.descriptor, false).await
    };
    let standing = match answer {
        Ok(ResyncAnswer::Removed { vote, confirmed }) => {
            let Damaged { descriptor, origin, .. } = replica;
            let removal = Removal::told(descriptor, origin, vote, confirmed);
            let done = match leaves {
                true => inner.drop_replica(removal.descriptor()).await,
                false => inner.reinitialise(removal).await,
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

/// Asks to rejoin the membership, or closes a replica that is assigned elsewhere. Success shows in
/// the membership.
///
/// The replica closes only once a leader confirms that it is not a member. Its own log is no proof:
/// only the others may have the entry that made it a voter, and they would need it for an election
/// (L1).
async fn join_or_leave(inner: &Inner, group: Arc<Group>) {
    let is_others = is_others(inner, group.range);
    if inner.directory.has_ended(group.range) {
        // An ended range holds no more elections.
        return inner.close_to_leave(&group).await;
    }
    match ask(inner, &group.descriptor(), true).await {
        // Silence alone is not enough: a range without a leader may need this replica's vote.
        Ok(ResyncAnswer::Outside) if is_others => inner.close_to_leave(&group).await,
        Err(_) if is_others && bug!("leaves-unasked") => inner.close_to_leave(&group).await,
        Ok(answer) => tracing::debug!(range = %group.range, ?answer, "resync response received"),
        Err(standing) => {
            tracing::debug!(range = %group.range, standing, "not a member yet");
        }
    }
}

/// Sends the request to the range's leader, trying its assigned nodes and following their
/// redirects.
async fn ask(
    inner: &Inner,
    descriptor: &RangeDescriptor,
    emptied: bool,
) -> Result<ResyncAnswer, String> {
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
        match peers.peer(voter.0).ask_resync(emptied, REQUEST_TIMEOUT).await {
            Ok(ResyncAnswer::NotLeader(leader)) => {
                said.push(format!("{voter} is not the leader"));
                leader.into_iter().for_each(|leader| next.push_front(NodeId(leader)));
            }
            Ok(ResyncAnswer::NotYet(why)) => return Err(format!("leader {voter}: {why}")),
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
