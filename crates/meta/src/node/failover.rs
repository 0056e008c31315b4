//! Starts an election as soon as the lease of an unreachable leader has expired.
//!
//! openraft waits for the lease and then for a random election timeout, in case the leader is only slow. A TCP connection tells
//! the two apart: the kernel accepts it for an overloaded process, but not for a dead or disconnected one. Only the timing of a
//! pre-vote depends on this. Every voter still refuses to vote during the lease.

use super::inner::Inner;
use crate::group::Group;
use crate::membership::members::members;
use ashlar_host::{TaskHandle, TaskKind};
use ashlar_types::NodeId;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How late a heartbeat may be before its sender is checked.
const HEARTBEAT_SLACK: Duration = Duration::from_millis(50);
/// With the default timing, the check ends no later than the lease.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// Other voters may have received the last heartbeat slightly later.
const LEASE_SLACK: Duration = Duration::from_millis(10);
/// Voters stand in turn to avoid split votes. A turn covers a round trip and a log sync.
const TURN: Duration = Duration::from_millis(60);

/// The running checks, by leader.
#[derive(Default)]
pub(super) struct Failover(BTreeMap<NodeId, TaskHandle>);

impl Failover {
    /// Starts a check of each leader that has missed a heartbeat.
    pub(super) fn check(&mut self, inner: &Arc<Inner>) {
        self.0.retain(|_, task| !task.is_finished());
        let late = inner.opening.config.timing.heartbeat + HEARTBEAT_SLACK;
        let silent = inner.awake_groups().into_iter().filter(|group| group.silence() > late);
        let leaders = silent.filter_map(|group| recent_leader(inner, &group));
        for leader in leaders.chain(inner.silent_leaders(late)) {
            self.0.entry(leader).or_insert_with(|| {
                let inner = inner.clone();
                let tasks = inner.host.tasks.clone();
                let task = async move {
                    tokio::select! {
                        biased;
                        () = inner.until_stopping() => {}
                        () = replace_if_unreachable(&inner, leader) => {}
                    }
                };
                tasks.spawn(TaskKind::Background("failover"), Box::pin(task))
            });
        }
    }
}

/// The node that this replica follows, until openraft's own election timer takes over.
fn recent_leader(inner: &Inner, group: &Group) -> Option<NodeId> {
    let timing = inner.opening.config.timing;
    let is_recent = group.follows(timing.election_max + timing.election_min);
    group.leader().filter(|leader| is_recent && *leader != inner.node)
}

async fn replace_if_unreachable(inner: &Inner, leader: NodeId) {
    let Some(address) = (inner.sender.addresses)(leader) else { return };
    let connecting = inner.host.network.connect(&address);
    if matches!(inner.host.clock.timeout(CONNECT_TIMEOUT, connecting).await, Ok(Ok(_))) {
        return;
    }
    tracing::debug!(%leader, "a range leader accepts no connections");
    let led = inner.groups().into_iter().filter(|group| group.leader() == Some(leader));
    join_all(led.map(|group| async move {
        tokio::select! {
            biased;
            () = group.closed.requested() => {}
            () = campaign(inner, &group, leader) => {}
        }
    }))
    .await;
}

/// Asks for pre-votes in each turn of this node, until it votes or hears from a leader.
async fn campaign(inner: &Inner, group: &Group, lost: NodeId) {
    let voters: Vec<u64> =
        members(&group.raft).membership().voter_ids().filter(|&id| id != lost.0).collect();
    let Some(position) = voters.iter().position(|&id| id == inner.node.0) else { return };
    let turns = |count: u64| TURN * u32::try_from(count).unwrap_or(0);
    let count = voters.len() as u64;
    // The order differs between ranges, which spreads their new leaders.
    let first = turns((position as u64 + group.range.0 % count) % count);
    let (clock, lease) = (&inner.host.clock, inner.opening.config.timing.election_max);
    clock.sleep(lease.saturating_sub(group.silence()) + LEASE_SLACK + first).await;
    while group.silence() >= lease
        && recent_leader(inner, group) == Some(lost)
        && group.may_stand()
        && group.stand(true).await
    {
        clock.sleep(turns(count)).await;
    }
}
