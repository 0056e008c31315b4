//! Puts the idle ranges that this node leads to sleep, and sends one heartbeat per peer in their place.
//!
//! The follower's side is `sleep_service`. See `docs/internals/raft.md`.

use super::inner::Inner;
use crate::group::Group;
use crate::group::session::Session;
use crate::group::sleep::Role;
use crate::identity::boots::Boot;
use crate::membership::members::{is_joint, members};
use crate::raft::{Instant, LogId, WatchReceiver};
use ashlar_host::{Monotonic, TaskHandle, TaskKind};
use ashlar_types::RangeId;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tonic::Code;

/// The processes whose release lacks node heartbeats.
type OldPeers = Arc<Mutex<BTreeMap<u64, Boot>>>;

/// This node's sessions with its followers.
#[derive(Default)]
pub(super) struct Followers {
    peers: BTreeMap<u64, Follower>,
    old: OldPeers,
}

struct Follower {
    session: Arc<Session>,
    /// When a range last wanted to sleep.
    wanted: Monotonic,
    /// One call runs at a time, which orders the changes and silences a node that receives no replies.
    call: Option<TaskHandle>,
}

impl Followers {
    /// Runs once per heartbeat interval.
    pub(super) fn beat(&mut self, inner: &Arc<Inner>, awake: &[Arc<Group>]) {
        let (now, timing) = (inner.host.clock.now(), inner.opening.config.timing);
        // Waking costs about one heartbeat, so a longer wait would save nothing.
        let idle_time = timing.election_max;
        self.peers.retain(|_, Follower { session, wanted, .. }| {
            !session.is_closed() && (!session.is_empty() || now - *wanted < idle_time)
        });
        for group in awake {
            let is_led = group.range != RangeId::ROOT && group.leader() == Some(inner.node);
            if is_led
                && let Some(last) = group.settled_at()
                && (group.idle_for(last) >= idle_time || inner.host.random.rarely("sleep-early"))
                && let Some(followers) = followers_at(inner, group, last)
                && inner.may_sleep(group)
                && let Some(sessions) = self.sessions(inner, &followers)
            {
                group.fall_asleep((Role::Leader, last), sessions, inner.roster.clone(), timing);
            }
        }
        for (&peer, follower) in &mut self.peers {
            if follower.call.as_ref().is_none_or(TaskHandle::is_finished) {
                let task =
                    Box::pin(call(inner.clone(), peer, follower.session.clone(), self.old.clone()));
                follower.call =
                    Some(inner.host.tasks.spawn(TaskKind::Background("node heartbeat"), task));
            }
        }
    }

    /// Starts the missing sessions. Returns `None` unless all have been confirmed recently.
    fn sessions(&mut self, inner: &Inner, followers: &[u64]) -> Option<Vec<Arc<Session>>> {
        if followers.iter().any(|peer| self.old.lock().get(peer) == Some(&inner.boots.known(*peer)))
        {
            return None;
        }
        let now = inner.host.clock.now();
        let mut sessions = Vec::new();
        for &peer in followers {
            let follower = self.peers.entry(peer).or_insert_with(|| {
                let session = Arc::new(Session::new(inner.host.random.next_u64()));
                Follower { session, wanted: now, call: None }
            });
            follower.wanted = now;
            if follower
                .session
                .confirmed()
                .is_some_and(|when| now - when < inner.sender.append_timeout)
            {
                sessions.push(follower.session.clone());
            }
        }
        (sessions.len() == followers.len()).then_some(sessions)
    }
}

/// The other voters, if all have the `last` entry and answer heartbeats.
fn followers_at(inner: &Inner, group: &Group, last: LogId) -> Option<Vec<u64>> {
    let metrics = group.raft.metrics();
    let now = metrics.borrow_watched();
    let (matched, heard) = (now.replication.as_ref()?, now.heartbeat.as_ref()?);
    let followers: Vec<u64> =
        now.membership_config.voter_ids().filter(|&id| id != inner.node.0).collect();
    let are_current = followers.iter().all(|id| {
        let answered = heard.get(id).and_then(Option::as_ref);
        matched.get(id).copied().flatten() == Some(last)
            && answered.is_some_and(|when| when.elapsed() < inner.sender.append_timeout)
    });
    are_current.then_some(followers)
}

async fn call(inner: Arc<Inner>, peer: u64, session: Arc<Session>, old: OldPeers) {
    // Its followers must not hear of a session again that has lost changes.
    if session.is_closed() {
        return;
    }
    let (sent, boot) = (inner.host.clock.now(), inner.boots.known(peer));
    let reply = tokio::select! {
        biased;
        () = inner.closed.requested() => return,
        reply = Box::pin(inner.sender.node_heartbeat(peer, &session)) => reply,
    };
    let woken = match reply {
        Ok(awake) => {
            let woken =
                inner.wake(awake.into_iter().map(RangeId).filter(|&range| session.covers(range)));
            session.confirm(sent);
            woken
        }
        Err(status) => {
            tracing::debug!(peer, %status, "node heartbeat failed; waking its ranges");
            if status.code() == Code::Unimplemented {
                old.lock().insert(peer, boot);
            }
            inner.wake(session.close())
        }
    };
    // The followers' election timeouts may end before the next interval.
    let beats = woken.into_iter().map(|group| async move {
        drop(group.raft.trigger().heartbeat().await);
    });
    let beats = join_all(beats);
    drop(inner.host.clock.timeout(inner.opening.config.timing.heartbeat / 2, beats).await);
}

impl Inner {
    pub(super) fn awake_groups(&self) -> Vec<Arc<Group>> {
        self.roster.awake(&self.replicas)
    }

    /// Wakes those of the ranges that run here, and returns them.
    pub(super) fn wake(&self, ranges: impl IntoIterator<Item = RangeId>) -> Vec<Arc<Group>> {
        let groups: Vec<_> = ranges.into_iter().filter_map(|range| self.group(range)).collect();
        groups.iter().for_each(|group| group.wake());
        groups
    }

    /// Whether the replica is a healthy voter of a data range whose leader and members are not about to change.
    pub(super) fn may_sleep(&self, group: &Group) -> bool {
        let members = members(&group.raft);
        let voters: BTreeSet<u64> = members.membership().voter_ids().collect();
        let is_as_assigned = self.directory.find(group.range).is_none_or(|known| {
            let wanted: BTreeSet<u64> = known.wanted().iter().map(|node| node.0).collect();
            known.moving.is_none() && !known.has_ended() && wanted == voters
        });
        group.range != RangeId::ROOT
            && is_as_assigned
            && voters.contains(&self.node.0)
            && !is_joint(&members)
            && members.membership().non_write_voter_ids().next().is_none()
            && group.may_vote()
            && group.disputed().is_none()
            && !group.has_ordered_transfer()
    }
}

#[cfg(test)]
mod tests {
    use crate::node::lifecycle::tests::{PATIENCE, RANGE, alone};
    use crate::node::shutdown::shut;
    use std::time::Duration;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn l1_a_replica_that_stops_no_longer_sleeps() {
        let meta = alone().await;
        let (clock, group) = (&meta.0.host.clock, meta.0.group(RANGE).expect("it runs"));
        let until_asleep_is = async |expected: bool| {
            while group.is_asleep() != expected {
                clock.sleep(Duration::from_millis(5)).await;
            }
        };
        clock.timeout(PATIENCE, until_asleep_is(true)).await.expect("it sleeps");
        shut(&group).await;
        clock.timeout(PATIENCE, until_asleep_is(false)).await.expect("it wakes");
        drop(group);
        meta.abandon().await;
    }
}
