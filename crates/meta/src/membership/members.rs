//! Changes the membership of the ranges that this node leads to match the root's directory.
//!
//! ```text
//! root                       leader of the range              target node
//! BeginReplicaMove ───────▶  learns of the move          ───▶ learns of it; has no replica
//!                            confirms it is no member    ◀─── Refill{damaged} (see `replica::resync`)
//!                            adds it as a learner        ◀─── Refill{emptied}
//!                            once it has caught up, makes one joint change
//! EndReplicaMove   ◀───────  a quorum has confirmed the change
//! ```
//!
//! A joint change adds and removes voters together, so no intermediate quorum is larger than
//! before. A departing leader transfers leadership first. Changes run one at a time, and a new
//! leader resumes from the membership and the directory. `docs/adr/0021` shows why no step can
//! create two majorities or lose an acknowledged entry.

use super::directory::Directory;
use super::successors::Successors;
use crate::codec::ResyncAnswer;
use crate::group::Group;
use crate::group::replicas::Replicas;
use crate::network::Sender;
use crate::raft::{ChangeMembers, ReadPolicy, StoredMembership, Vote, WatchReceiver, peer_node};
use crate::replica::machine::Raft;
use ashlar_host::TaskKind;
use ashlar_types::{NodeId, ReplicaMove, bug};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for a membership change. A quorum normally answers within a few heartbeats.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// A replica less than this many entries behind counts as caught up, since a busy log keeps
/// growing.
pub(crate) const CAUGHT_UP_ENTRIES: u64 = 64;

pub(crate) fn members(raft: &Raft) -> StoredMembership {
    (*raft.metrics().borrow_watched().membership_config).clone()
}

/// Unlike `voter_ids`, this does not allocate, which matters in a pass over all replicas.
pub(crate) fn is_voter(members: &StoredMembership, node: NodeId) -> bool {
    members.membership().get_joint_config().iter().any(|voters| voters.contains(&node.0))
}

/// Whether `node` is the only voter, so that no other replica can repair it.
pub(crate) fn is_alone(group: &Group, node: NodeId) -> bool {
    let members = members(&group.raft);
    let voters: BTreeSet<u64> = members.membership().voter_ids().collect();
    voters == BTreeSet::from([node.0])
}

/// The leader's side of a resync: removes `from`, or adds it if `emptied`, and reports the
/// committed state.
pub(crate) async fn answer(
    sender: &Sender,
    directory: &Directory,
    group: &Group,
    from: NodeId,
    emptied: bool,
) -> ResyncAnswer {
    if group.leader() != Some(sender.node) {
        return ResyncAnswer::NotLeader(group.leader().map(|leader| leader.0));
    }
    if emptied && !is_wanted(directory, group, from) {
        return is_outside(sender, group, from).await;
    }
    let Ok(_one) = group.changing.try_lock() else {
        return ResyncAnswer::NotYet("another membership change is in progress".to_owned());
    };
    let changed = async {
        group.wake_with_lease().await;
        if emptied {
            add_member(group, from.0).await
        } else {
            remove_member(&group.raft, from.0).await
        }
    };
    match sender.host.clock.timeout(CHANGE_TIMEOUT, changed).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(why)) => ResyncAnswer::NotYet(why),
        Err(_) => {
            ResyncAnswer::NotYet("timed out waiting for a quorum of the other voters".to_owned())
        }
    }
}

/// Answers `Outside` only if a quorum confirms that `from` is not a member, because the replica
/// then closes.
async fn is_outside(sender: &Sender, group: &Group, from: NodeId) -> ResyncAnswer {
    let asked = sender.host.clock.timeout(CHANGE_TIMEOUT, confirmed(&group.raft)).await;
    let members = match asked {
        Ok(Ok(confirmed)) => confirmed.members,
        Ok(Err(why)) => return ResyncAnswer::NotYet(why),
        Err(_) => {
            return ResyncAnswer::NotYet("cannot confirm the membership with a quorum".to_owned());
        }
    };
    let is_member = members.membership().nodes().any(|(&id, _)| id == from.0);
    if is_member || is_joint(&members) {
        return ResyncAnswer::NotYet(format!("{from} has not been removed from the range yet"));
    }
    ResyncAnswer::Outside
}

async fn change(raft: &Raft, changes: ChangeMembers, what: &str) -> Result<(), String> {
    let changed = raft.change_membership(changes, false).await;
    changed.map(|_| ()).map_err(|error| format!("{what}: {error}"))
}

/// Completes a joint change left by an earlier leader or attempt.
async fn finish(raft: &Raft) -> Result<(), String> {
    if is_joint(&members(raft)) {
        change(
            raft,
            ChangeMembers::AddVoterIds(BTreeSet::new()),
            "an earlier membership change is waiting for a quorum",
        )
        .await?;
    }
    Ok(())
}

pub(crate) fn is_joint(members: &StoredMembership) -> bool {
    members.membership().get_joint_config().len() > 1
}

async fn remove_member(raft: &Raft, node: u64) -> Result<ResyncAnswer, String> {
    if bug!("emptied-while-a-voter") {
        let vote = raft.metrics().borrow_watched().vote;
        return Ok(ResyncAnswer::Removed { vote, confirmed: 0 });
    }
    finish(raft).await?;
    let now = members(raft);
    let one = BTreeSet::from([node]);
    if now.membership().voter_ids().any(|id| id == node) {
        change(
            raft,
            ChangeMembers::RemoveVoters(one),
            "removing the replica needs a quorum of the other voters",
        )
        .await?;
    } else if now.membership().non_write_voter_ids().any(|id| id == node) {
        // A learner was damaged again. Removing it discards the leader's record of its progress.
        change(
            raft,
            ChangeMembers::RemoveNodes(one),
            "removing the replica needs a quorum of the other voters",
        )
        .await?;
    }
    // Any leader may have removed it, so have a quorum confirm that the removal is committed.
    let Confirmed { members, vote, index } = confirmed(raft).await?;
    if members.membership().nodes().any(|(&id, _)| id == node) || is_joint(&members) {
        return Err("the replica's removal is not confirmed yet".to_owned());
    }
    Ok(ResyncAnswer::Removed { vote, confirmed: index })
}

/// A membership that a quorum has confirmed to be committed.
struct Confirmed {
    members: StoredMembership,
    vote: Vote,
    index: u64,
}

async fn confirmed(raft: &Raft) -> Result<Confirmed, String> {
    let confirmed = raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
    let confirmed = confirmed
        .map_err(|error| format!("cannot confirm the membership with a quorum: {error}"))?;
    let index = confirmed.log_id().index;
    let metrics = raft.metrics().borrow_watched().clone();
    let members = (*metrics.membership_config).clone();
    let committed = members.log_id().as_ref().is_some_and(|id| id.index <= index);
    let leads = metrics.vote.committed && metrics.vote.leader_id.voted_for == *raft.node_id();
    if !committed || !leads {
        return Err("the membership is not confirmed yet".to_owned());
    }
    Ok(Confirmed { members, vote: metrics.vote, index })
}

async fn add_member(group: &Group, node: u64) -> Result<ResyncAnswer, String> {
    let raft = &group.raft;
    finish(raft).await?;
    let now = members(raft);
    if now.membership().voter_ids().any(|id| id == node) {
        // A voter that missed the split also starts from a snapshot.
        if has_nothing(raft, node) {
            renew_snapshot(group).await?;
        }
        return Ok(ResyncAnswer::Voter);
    }
    if now.membership().non_write_voter_ids().any(|id| id == node) {
        return Err("the replica is catching up".to_owned());
    }
    let has_first_entry = raft.metrics().borrow_watched().purged.is_none();
    if !has_first_entry && group.state.newest().is_none() {
        // A new child range serves requests before it has a snapshot.
        return Err("the range's first snapshot is still being written".to_owned());
    }
    renew_snapshot(group).await?;
    if has_first_entry && !bug!("anew-from-the-first-entry") {
        // Purge before adding the learner, because entries being sent to it cannot be purged.
        lose_first_entry(group).await?;
        return Err("taking a snapshot to initialise the replica".to_owned());
    }
    let added = raft.add_learner(node, peer_node(), false).await;
    added.map_err(|error| format!("cannot add the replica: {error}"))?;
    tracing::info!(node, "replica added as a learner");
    Err("the replica was added and is catching up".to_owned())
}

/// Whether the leader knows of no entry replicated to `node`.
fn has_nothing(raft: &Raft, node: u64) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.replication.as_ref().and_then(|progress| *progress.get(&node)?).is_none()
}

/// Fails until there is a snapshot from which an empty replica can start, and triggers one.
async fn renew_snapshot(group: &Group) -> Result<(), String> {
    if group.state.needs_snapshot() {
        // After an older snapshot, the replica would replay the last merge and any later split. If
        // the range has merged keys and split them off again, another range owns them on that node
        // and would block the merge forever (L1).
        //
        // Respect the retry delay: the replica asks twice a second, and each attempt on a full disk
        // fills it.
        if group.state.may_build() {
            group.raft.trigger().snapshot().await.map_err(|error| error.to_string())?;
        }
        return Err("taking a snapshot, because the newest one is from an earlier epoch".to_owned());
    }
    Ok(())
}

/// Whether the directory assigns the range to `node`. Falls back to the descriptor's voters for an
/// unlisted range.
fn is_wanted(directory: &Directory, group: &Group, node: NodeId) -> bool {
    let wanted = directory.wanted(group.range);
    wanted.unwrap_or_else(|| group.descriptor().voters.clone()).contains(&node)
}

/// The next membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Due {
    /// Complete an unfinished joint change.
    End,
    /// Add these voters, and remove none.
    Come(BTreeSet<u64>),
    /// Replace the voters with this set.
    Vote(BTreeSet<u64>),
    /// Remove a learner that is unwanted, or is empty and must rejoin.
    Forget(u64),
    /// This leader is leaving: transfer leadership to one of these first.
    HandOver(BTreeSet<u64>),
}

/// Starts the next due membership change in the background, if this node leads.
pub(crate) fn reconcile_members(sender: &Sender, directory: &Directory, group: &Arc<Group>) {
    if group.leader() != Some(sender.node) {
        return;
    }
    let Some(due) = due_change(sender, directory, group) else { return };
    let Ok(one) = group.changing.clone().try_lock_owned() else { return };
    let tasks = &sender.host.tasks;
    let (group, sender) = (group.clone(), sender.clone());
    let changing = async move {
        let _one = one;
        let range = group.range;
        let made = make(&sender, &group, due.clone());
        match sender.host.clock.timeout(CHANGE_TIMEOUT, made).await {
            Ok(Ok(())) => tracing::info!(%range, ?due, "range membership changed"),
            Ok(Err(why)) => tracing::debug!(%range, ?due, why, "range membership change failed"),
            Err(_) => tracing::debug!(%range, ?due, "range membership change is still in progress"),
        }
    };
    let _changing = tasks.spawn(TaskKind::Background("change members"), Box::pin(changing));
}

async fn make(sender: &Sender, group: &Group, due: Due) -> Result<(), String> {
    let changes = match due {
        Due::End => ChangeMembers::AddVoterIds(BTreeSet::new()),
        Due::Come(nodes) => ChangeMembers::AddVoterIds(nodes),
        Due::Vote(voters) => ChangeMembers::ReplaceAllVoters(voters),
        Due::Forget(learner) => ChangeMembers::RemoveNodes(BTreeSet::from([learner])),
        Due::HandOver(voters) => return hand_over(sender, group, voters).await,
    };
    change(&group.raft, changes, "membership change").await
}

/// Works towards purging the first entry, which forces empty replicas to start from a snapshot.
/// Other followers still use the log.
async fn lose_first_entry(group: &Group) -> Result<(), String> {
    let raft = &group.raft;
    let has_snapshot = raft.metrics().borrow_watched().snapshot.is_some();
    let triggered = match has_snapshot {
        true => raft.trigger().purge_log(0).await,
        false if group.state.may_build() => raft.trigger().snapshot().await,
        false => Ok(()),
    };
    triggered.map_err(|error| error.to_string())
}

/// Transfers leadership to one of `voters`. One that lacks the last entry declines, and the next
/// call tries another.
async fn hand_over(sender: &Sender, group: &Group, voters: BTreeSet<u64>) -> Result<(), String> {
    let successors = Successors::ask(sender, group.range, voters).await;
    let successor = successors.best(group).ok_or("no other voter can take over leadership")?;
    group.order_transfer(successor).await
}

/// Whether this node leads a learner that needs a snapshot from after the last split. Without a
/// learner none is taken: it would allow a purge, and a briefly offline follower would then miss
/// the split.
pub(crate) fn waits_for_newer(node: NodeId, group: &Group) -> bool {
    let has_learner = || members(&group.raft).membership().non_write_voter_ids().next().is_some();
    group.state.needs_snapshot() && group.leader() == Some(node) && has_learner()
}

fn due_change(sender: &Sender, directory: &Directory, group: &Group) -> Option<Due> {
    let metrics = group.raft.metrics().borrow_watched().clone();
    let progress = metrics.replication.as_ref()?;
    let committed = metrics.local_committed.map(|id| id.index)?;
    let members = metrics.membership_config.membership();
    // A learner cannot vote until it has the entry that added it. Promoting it earlier could block
    // elections forever (L1).
    let changed = metrics.membership_config.log_id().as_ref().map(|id| id.index);
    let caught_up = |id: &u64| {
        let has = progress.get(id).copied().flatten();
        has.is_some_and(|has| {
            has.index + CAUGHT_UP_ENTRIES > committed && Some(has.index) >= changed
        })
    };
    let fresh = directory.wanted_now(group.range, sender.host.clock.now());
    let known = fresh.clone().or_else(|| directory.wanted(group.range));
    let wanted = known.unwrap_or_else(|| group.descriptor().voters.clone());
    MembershipStatus {
        own: sender.node.0,
        is_joint: is_joint(&metrics.membership_config),
        voters: members.voter_ids().collect(),
        learners: members.non_write_voter_ids().collect(),
        caught_up: members.non_write_voter_ids().filter(caught_up).collect(),
        has_first_entry: metrics.purged.is_none()
            && (members.non_write_voter_ids().next().is_none()
                || !bug!("anew-from-the-first-entry")),
        empty: members
            .non_write_voter_ids()
            .filter(|id| progress.get(id).copied().flatten().is_none())
            .collect(),
        wanted: wanted.iter().map(|id| id.0).collect(),
        is_fresh: fresh.is_some(),
    }
    .due()
}

/// The inputs that determine a group's next membership change.
struct MembershipStatus {
    own: u64,
    is_joint: bool,
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
    /// The learners that have caught up.
    caught_up: BTreeSet<u64>,
    wanted: BTreeSet<u64>,
    /// Whether the log still has the range's first entry.
    has_first_entry: bool,
    /// The learners with no known replicated entry.
    empty: BTreeSet<u64>,
    /// Whether the directory is recent enough to justify removing members.
    is_fresh: bool,
}

impl MembershipStatus {
    /// No voter is removed until all new ones have caught up, so a move to an offline node costs no
    /// fault tolerance.
    fn due(&self) -> Option<Due> {
        if self.is_joint {
            return Some(Due::End);
        }
        let come: BTreeSet<u64> = self.caught_up.intersection(&self.wanted).copied().collect();
        let has_all = self.wanted.difference(&self.voters).all(|id| come.contains(id));
        let goes = |id: &u64| !self.wanted.contains(id);
        if self.is_fresh && has_all && self.voters.iter().any(goes) && !self.wanted.is_empty() {
            let successors: BTreeSet<u64> =
                self.voters.intersection(&self.wanted).copied().collect();
            // If no remaining voter could lead, add the new ones first.
            return match (goes(&self.own), successors.is_empty()) {
                (true, false) => Some(Due::HandOver(successors)),
                (true, true) => Some(Due::Come(come)),
                (false, _) => Some(Due::Vote(self.wanted.clone())),
            };
        }
        // Avoid even counts: two voters are less available than one, and four tolerate no more
        // failures than three.
        let then = self.voters.len() + come.len();
        let is_odd = then % 2 == 1;
        // A stale directory must not grow the group beyond its wanted size.
        let fits = self.is_fresh || then <= self.wanted.len();
        if !come.is_empty() && fits && (has_all || is_odd) {
            return Some(Due::Come(come));
        }
        // An empty learner added by a leader without the first entry would be sent that entry by
        // this one, and refuse it forever.
        let is_stuck = |id: &u64| self.has_first_entry && self.empty.contains(id);
        let is_over = |id: &&u64| (self.is_fresh && goes(id)) || is_stuck(id);
        self.learners.iter().find(is_over).map(|&learner| Due::Forget(learner))
    }
}

/// The replica moves that a quorum has confirmed as complete, in ranges that this node leads.
pub(crate) async fn settled(
    sender: &Sender,
    directory: &Directory,
    replicas: &Replicas,
) -> Vec<ReplicaMove> {
    let mut settled = Vec::new();
    for range in directory.moving() {
        let Some(group) = replicas.group(range) else { continue };
        let Some(known) = directory.find(group.range) else { continue };
        let wanted: BTreeSet<u64> = known.wanted().iter().map(|id| id.0).collect();
        let Some(step) = known.moving.filter(|_| group.leader() == Some(sender.node)) else {
            continue;
        };
        let is_wanted = |members: &StoredMembership| {
            !is_joint(members)
                && members.membership().voter_ids().collect::<BTreeSet<_>>() == wanted
        };
        // Check locally first, to avoid a quorum round for an unfinished move.
        if !is_wanted(&members(&group.raft)) {
            continue;
        }
        let asked = sender.host.clock.timeout(CHANGE_TIMEOUT, confirmed(&group.raft)).await;
        if let Ok(Ok(confirmed)) = asked
            && is_wanted(&confirmed.members)
        {
            settled.push(step);
        }
    }
    settled
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 1 leads.
    fn standing(voters: &[u64], caught_up: &[u64], wanted: &[u64]) -> MembershipStatus {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        MembershipStatus {
            own: 1,
            is_joint: false,
            voters: set(voters),
            learners: set(caught_up),
            caught_up: set(caught_up),
            wanted: set(wanted),
            has_first_entry: false,
            empty: set(&[]),
            is_fresh: true,
        }
    }

    fn set(ids: impl IntoIterator<Item = u64>) -> BTreeSet<u64> {
        ids.into_iter().collect()
    }

    #[test]
    fn one_takes_the_place_of_another_in_one_change_once_it_has_caught_up() {
        let mut late = standing(&[1, 2, 3], &[], &[1, 2, 4]);
        late.learners.insert(4);
        assert_eq!(late.due(), None);
        (late.has_first_entry, late.empty) = (true, set([4]));
        assert_eq!(late.due(), Some(Due::Forget(4)), "it may not begin with the first entry");
        assert_eq!(standing(&[1, 2, 3], &[4], &[1, 2, 4]).due(), Some(Due::Vote(set([1, 2, 4]))));
        assert_eq!(standing(&[1, 2, 4], &[], &[1, 2, 4]).due(), None);
    }

    #[test]
    fn nobody_goes_before_all_have_come_nor_by_a_directory_of_long_ago() {
        // Node 3 is resynced while the replica on 2 moves to 4.
        assert_eq!(standing(&[1, 2], &[4], &[1, 3, 4]).due(), Some(Due::Come(set([4]))));
        assert_eq!(standing(&[1, 2], &[], &[1, 3, 4]).due(), None);
        assert_eq!(standing(&[1, 2, 4], &[3], &[1, 3, 4]).due(), Some(Due::Vote(set([1, 3, 4]))));
        let old = MembershipStatus { is_fresh: false, ..standing(&[1, 2, 3], &[5], &[1, 2]) };
        assert_eq!(old.due(), None);
        let old = MembershipStatus { is_fresh: false, ..standing(&[1, 2, 4], &[3], &[1, 2, 3]) };
        assert_eq!(old.due(), None, "four of three");
        assert_eq!(standing(&[1, 2], &[], &[]).due(), None, "a range that nobody holds is none");
    }

    #[test]
    fn one_becomes_three_and_is_never_two() {
        let mut one = standing(&[1], &[2], &[1, 2, 3]);
        one.learners.insert(3);
        assert_eq!(one.due(), None);
        assert_eq!(standing(&[1], &[2, 3], &[1, 2, 3]).due(), Some(Due::Come(set([2, 3]))));
        assert_eq!(
            standing(&[1], &[2], &[1, 2]).due(),
            Some(Due::Come(set([2]))),
            "as it was said"
        );
    }

    #[test]
    fn who_leads_and_is_to_go_lets_another_lead_first() {
        let moved = standing(&[1, 2, 3], &[4], &[2, 3, 4]);
        assert_eq!(moved.due(), Some(Due::HandOver(set([2, 3]))));
        assert_eq!(standing(&[1], &[2], &[2]).due(), Some(Due::Come(set([2]))), "no heir yet");
        assert_eq!(standing(&[1, 2], &[], &[2]).due(), Some(Due::HandOver(set([2]))));
    }

    #[test]
    fn a_joint_change_is_ended_first_and_a_learner_of_no_use_goes_last() {
        let joint = MembershipStatus { is_joint: true, ..standing(&[1, 2, 3], &[4], &[1, 2, 4]) };
        assert_eq!(joint.due(), Some(Due::End));
        assert_eq!(standing(&[1, 2], &[4, 3], &[1, 2, 3]).due(), Some(Due::Come(set([3]))));
        assert_eq!(standing(&[1, 2, 3], &[4], &[1, 2, 3]).due(), Some(Due::Forget(4)));
    }
}
