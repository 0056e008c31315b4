//! Reports which ranges this node leads or may lead, and transfers leadership.
//!
//! A range accepts no commands between a transfer order and the election, so the target is checked
//! first.

use super::inner::Inner;
use crate::group::Group;
use crate::membership::members::{self, CAUGHT_UP_ENTRIES, is_joint};
use crate::membership::successors::{Successors, ask_one};
use crate::raft::WatchReceiver;
use ashlar_types::{NodeId, RangeId};
use std::time::Duration;

/// The timeout for a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a target may take to become leader before the next order is sent.
const TRANSFER_RETRY: Duration = Duration::from_millis(200);

impl Inner {
    /// The ranges that this node leads, each with its total load (in object reads per second) and
    /// its commands per second.
    pub(crate) fn leads(&self) -> Vec<(RangeId, (u32, u32))> {
        let groups = self.groups().into_iter();
        let led = groups.filter(|group| group.leader() == Some(self.node));
        led.map(|group| (group.range, (group.load.pace(), group.load.writes()))).collect()
    }

    /// The ranges in which this node is a healthy voter and may lead. Empty while it is stopping.
    pub(crate) fn may_lead(&self) -> Vec<RangeId> {
        if self.has_ended() {
            return Vec::new();
        }
        let is_fit = |group: &Group| {
            let metrics = group.raft.metrics();
            let votes = members::is_voter(&metrics.borrow_watched().membership_config, self.node);
            let is_trusted = !group.state.has_mismatch() && group.disputed().is_none();
            votes && group.may_vote() && is_trusted && group.stopped().is_none()
        };
        let groups = self.groups().into_iter();
        groups.filter(|group| is_fit(group)).map(|group| group.range).collect()
    }

    /// The ranges that have a replica in the WAL, running or not.
    pub(crate) fn holds(&self) -> Vec<RangeId> {
        self.wal.groups()
    }

    /// Transfers leadership to `to`, which must be a caught-up voter. If it does not take over
    /// promptly, any other voter is tried, because the range is unavailable until one does.
    pub(crate) async fn transfer_leadership(
        &self,
        range: RangeId,
        to: NodeId,
    ) -> Result<(), String> {
        let group = self.group(range).ok_or("the range is not running on this node")?;
        // Excludes concurrent membership changes.
        let _one = group.changing.try_lock().map_err(|_| "a membership change is in progress")?;
        self.check_successor(&group, to)?;
        // A voter whose reads hang still acknowledges entries.
        if ask_one(&self.sender, range, to.0).await != Some(true) {
            return Err(format!("{to} does not confirm that it can lead"));
        }
        self.until_acknowledged(&group, to).await?;
        group.order_transfer(to.0).await?;
        let mut metrics = group.raft.metrics();
        let handed = async {
            while metrics.borrow_watched().current_leader == Some(self.node.0)
                && metrics.changed().await.is_ok()
            {}
        };
        if self.host.clock.timeout(TRANSFER_RETRY, handed).await.is_err() {
            tracing::info!(%range, %to, "the chosen replica is not leader yet; trying the others");
            self.hand_over(&group).await;
            if group.leader() == Some(self.node) {
                return Err("no other replica has taken over".to_owned());
            }
        } else {
            tracing::info!(%range, %to, "leadership transferred to balance the load");
        }
        Ok(())
    }

    /// Transfers leadership to any eligible voter. One that lacks the last entry declines, and is
    /// retried after the others.
    pub(crate) async fn hand_over(&self, group: &Group) {
        if let Some(successors) = self.successors(group).await {
            self.hand_over_to(group, &successors).await;
        }
    }

    /// `None` unless this node leads the range.
    pub(super) async fn successors(&self, group: &Group) -> Option<Successors> {
        if group.leader() != Some(self.node) {
            return None;
        }
        let members = members::members(&group.raft);
        let others = members.membership().voter_ids().filter(|&id| id != self.node.0).collect();
        Some(Successors::ask(&self.sender, group.range, others).await)
    }

    pub(super) async fn hand_over_to(&self, group: &Group, successors: &Successors) {
        let began = self.host.clock.now();
        let mut metrics = group.raft.metrics();
        while let Some(successor) = successors.best(group) {
            if self.host.clock.now() - began > TRANSFER_TIMEOUT {
                tracing::info!(range = %group.range, "leadership transfer timed out; the remaining voters will hold an election");
                return;
            }
            if group.order_transfer(successor).await.is_err() {
                return;
            }
            let handed = async {
                while metrics.borrow_watched().current_leader == Some(self.node.0)
                    && metrics.changed().await.is_ok()
                {}
            };
            if self.host.clock.timeout(TRANSFER_RETRY, handed).await.is_err() {
                tracing::debug!(range = %group.range, successor, "the chosen voter is not leader yet");
            }
        }
    }

    /// Waits until `to` has the present end of the log. A voter whose disk has just hung is only a few entries behind.
    async fn until_acknowledged(&self, group: &Group, to: NodeId) -> Result<(), String> {
        let mut metrics = group.raft.metrics();
        let last = metrics.borrow_watched().last_log_index;
        let is_behind = || {
            let metrics = group.raft.metrics();
            let now = metrics.borrow_watched();
            let matched = now.replication.as_ref().and_then(|all| all.get(&to.0).copied());
            matched.flatten().map(|id| id.index) < last
        };
        let acknowledged = async { while is_behind() && metrics.changed().await.is_ok() {} };
        let outcome = self.host.clock.timeout(TRANSFER_TIMEOUT, acknowledged).await;
        outcome.map_err(|_| format!("{to} does not acknowledge new entries"))
    }

    fn check_successor(&self, group: &Group, to: NodeId) -> Result<(), String> {
        // `leader` reads the metrics too, so call it before borrowing them.
        let is_led_here = group.leader() == Some(self.node);
        let metrics = group.raft.metrics();
        let now = metrics.borrow_watched();
        let progress = now.replication.as_ref().filter(|_| is_led_here);
        let progress = progress.ok_or("this node does not lead the range")?;
        if is_joint(&now.membership_config)
            || !now.membership_config.voter_ids().any(|id| id == to.0)
        {
            return Err(format!(
                "{to} is not a voter of the range, or a membership change is in progress"
            ));
        }
        let has = progress.get(&to.0).copied().flatten().map_or(0, |has| has.index);
        match now.last_log_index {
            Some(last) if has + CAUGHT_UP_ENTRIES <= last => {
                Err(format!("{to} has entries up to {has} of {last}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::{Addresses, Sender};
    use crate::node::lifecycle::tests::{PATIENCE, RANGE, alone};
    use ashlar_host::TaskKind;
    use ashlar_wire::Security;
    use std::sync::Arc;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn l1_a_voter_that_is_about_to_stop_says_that_it_may_not_lead() {
        let meta = alone().await;
        let (inner, host) = (&meta.0, meta.0.host.clone());
        let addresses: Addresses = Arc::new(|_: NodeId| Some("alone".to_owned()));
        let sender = Sender { addresses, ..inner.sender.clone() };
        assert_eq!(ask_one(&sender, RANGE, 1).await, None, "nobody is there");
        let listener = host.network.listen("alone").await.expect("a port");
        let router = meta.routes().into_axum_router();
        let serve = ashlar_wire::serve(host.clone(), listener, Security::Plain, router);
        let serving = host.tasks.spawn(TaskKind::Background("port"), Box::pin(serve));
        let until_it_says = async |expected| {
            while ask_one(&sender, RANGE, 1).await != Some(expected) {
                host.clock.sleep(Duration::from_millis(5)).await;
            }
        };
        host.clock.timeout(PATIENCE, until_it_says(true)).await.expect("it may");
        assert_ne!(ask_one(&sender, RangeId(77), 1).await, Some(true), "it has it not");
        inner.stopping.request();
        host.clock.timeout(PATIENCE, until_it_says(false)).await.expect("it may not");
        serving.abort();
        meta.abandon().await;
    }
}
