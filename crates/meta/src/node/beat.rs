//! Triggers the heartbeats of all groups at once, so that `heartbeats` can send them in one call per peer.

use super::failover::Failover;
use super::inner::Inner;
use super::sleep::Followers;
use crate::group::Group;
use ashlar_host::{TaskHandle, TaskKind};
use futures::future::join_all;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Triggers the heartbeats of all awake groups that this node leads, until they are closed.
pub(crate) async fn run(node: Weak<Inner>, every: Duration) {
    let mut resigning: Option<TaskHandle> = None;
    let mut failover = Failover::default();
    let mut followers = Followers::default();
    loop {
        let Some(inner) = node.upgrade() else { return };
        if inner.closed.is_requested() {
            return;
        }
        inner.check_reads();
        if resigning.as_ref().is_none_or(TaskHandle::is_finished) && inner.should_resign() {
            let task = Box::pin(inner.clone().resign());
            resigning = Some(inner.host.tasks.spawn(TaskKind::Background("resign"), task));
        }
        inner.expire_sessions();
        failover.check(&inner);
        // A range that falls asleep now still sends this heartbeat, in case a follower refuses to sleep.
        let awake = inner.awake_groups();
        followers.beat(&inner, &awake);
        let clock = inner.host.clock.clone();
        // A group with a full queue delays the others by at most one interval.
        if clock.timeout(every, beat(&inner, awake)).await.is_err() {
            tracing::debug!("heartbeat skipped: a range's queue is full");
        }
        drop(inner);
        clock.tick(every).await;
    }
}

async fn beat(inner: &Inner, groups: Vec<Arc<Group>>) {
    let node = inner.node;
    let beats = groups.into_iter().map(|group| async move {
        let is_led_here = group.leader() == Some(node);
        // openraft sends a new leader's heartbeats until this loop notices it. Its first entry
        // announces it at once.
        let config = group.raft.runtime_config();
        // Setting the switch wakes the group, even if the value is the same.
        if config.is_heartbeat_enabled() == is_led_here {
            config.heartbeat(!is_led_here);
        }
        if is_led_here {
            // An error means that the group has stopped, and should be silent.
            drop(group.raft.trigger().heartbeat().await);
        }
    });
    join_all(beats).await;
}
