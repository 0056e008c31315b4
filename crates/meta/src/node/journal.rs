//! The root leader's side of the journal: holds polls, grants leases and acknowledges changes.

use super::inner::Inner;
use super::leases::Leases;
use crate::group::NotDone;
use crate::raft::WatchReceiver;
use ashlar_host::Monotonic;
use ashlar_types::identity::{Entity, IdentityChange};
use ashlar_types::journal::{IdentityOp, JournalAnswer, JournalQuery, JournalStatus, Poll};
use ashlar_types::{RangeId, RootAnswer, RootOp, RootQuery};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::Notify;

/// The longest that a request is held. A client suspects a node that is silent for a second.
const HOLD: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Journal {
    leases: Mutex<Leases>,
    /// Wakes held polls: a change awaits acknowledgement.
    changed: Notify,
    /// Wakes held acknowledgements: a node has applied more.
    advanced: Notify,
}

impl Inner {
    pub(super) async fn poll_journal(&self, poll: Poll) -> Result<JournalAnswer, NotDone> {
        let changed = self.journal.changed.notified();
        // One confirmation is enough: the lease counts from the send, which preceded it.
        let (term, status) = self.confirmed_status().await?;
        if poll.applied <= status.revision
            && self.with_leases(term, |leases, now| leases.note(&poll, now))?
        {
            self.journal.advanced.notify_waiters();
        }
        if poll.wait && poll.applied == status.revision {
            // All polls end together, so the next ones share their leadership confirmation.
            self.hold(changed, self.host.clock.tick(HOLD)).await;
        }
        let group = self.group(RangeId::ROOT).ok_or(NotDone::Leader(None))?;
        let query = RootQuery::Journal(JournalQuery::Changes(poll.applied));
        let RootAnswer::Journal(JournalAnswer::Changes(page)) =
            self.read_root(&group, &query).await?
        else {
            return Err(not_ready());
        };
        self.with_leases(term, |leases, now| {
            let leased = status.holders.contains_key(&poll.node)
                && page.as_ref().is_some_and(|page| {
                    page.complete && leases.grant(poll.node, page.through, now)
                });
            JournalAnswer::Poll { page, leased, demand: leases.demand(&status, now) }
        })
    }

    pub(super) async fn acknowledge(&self, revision: u64) -> Result<JournalAnswer, NotDone> {
        let (term, status) = self.confirmed_status().await?;
        self.journal.changed.notify_waiters();
        let mut timeout = self.host.clock.sleep(HOLD);
        loop {
            let advanced = self.journal.advanced.notified();
            let done =
                self.with_leases(term, |leases, now| leases.acknowledge(revision, &status, now))?;
            if done || !self.hold(advanced, &mut timeout).await {
                return Ok(JournalAnswer::Acknowledged(done));
            }
        }
    }

    /// Whether a command would create an identity. A full root still changes and deletes them, so
    /// that keys can be revoked.
    pub(super) async fn adds_identity(&self, op: &RootOp) -> Result<bool, NotDone> {
        let RootOp::Identity(IdentityOp::Change { changes, .. }) = op else { return Ok(false) };
        let keys = changes.iter().filter_map(|change| match change {
            IdentityChange::Put(Entity::Disabled(_)) | IdentityChange::Delete(_) => None,
            IdentityChange::Put(entity) => Some(entity.key()),
        });
        let query = RootQuery::Journal(JournalQuery::Exist(keys.collect()));
        Ok(self.confirmed_root_read(query).await?
            != RootAnswer::Journal(JournalAnswer::Exist(true)))
    }

    /// A linearizable read of the status, and the term in which this node led throughout it.
    async fn confirmed_status(&self) -> Result<(u64, JournalStatus), NotDone> {
        let term = || Some(self.group(RangeId::ROOT)?.raft.metrics().borrow_watched().current_term);
        let before = term();
        let answer = self.confirmed_root_read(RootQuery::Journal(JournalQuery::Status)).await?;
        match (answer, term()) {
            (RootAnswer::Journal(JournalAnswer::Status(status)), Some(term))
                if before == Some(term) =>
            {
                Ok((term, status))
            }
            _ => Err(not_ready()),
        }
    }

    fn with_leases<T>(
        &self,
        term: u64,
        action: impl FnOnce(&mut Leases, Monotonic) -> T,
    ) -> Result<T, NotDone> {
        let mut leases = self.journal.leases.lock();
        let now = self.host.clock.now();
        Ok(action(leases.in_term(term, now).ok_or_else(not_ready)?, now))
    }

    /// Whether `event` happened before the timeout and before the node closed.
    async fn hold(
        &self,
        event: impl Future<Output = ()>,
        timeout: impl Future<Output = ()>,
    ) -> bool {
        tokio::select! {
            biased;
            () = self.closed.requested() => false,
            () = timeout => false,
            () = event => true,
        }
    }
}

fn not_ready() -> NotDone {
    NotDone::Busy { retry_after_ms: 50, reason: "the root range's leader is not ready".to_owned() }
}
