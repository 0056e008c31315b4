//! One end of a heartbeat session between a leader's node and a follower's node, with the sleeping
//! ranges that it covers.
//!
//! Messages carry only changes. After any failure the session is closed and its ranges wake, so
//! nothing is ever resent.

use crate::raft::LogId;
use ashlar_host::Monotonic;
use ashlar_types::RangeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Session {
    pub(crate) id: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    confirmed: Option<Monotonic>,
    ranges: BTreeSet<RangeId>,
    changes: BTreeMap<RangeId, Option<LogId>>,
    is_closed: bool,
}

impl Session {
    pub(crate) fn new(id: u64) -> Self {
        Self { id, state: Mutex::default() }
    }

    /// When the follower received the last heartbeat, or when the leader sent the last one that was answered.
    pub(crate) fn confirmed(&self) -> Option<Monotonic> {
        self.state.lock().confirmed
    }

    pub(crate) fn confirm(&self, when: Monotonic) {
        self.state.lock().confirmed = Some(when);
    }

    /// Returns `false` if the session is closed.
    pub(super) fn add(&self, range: RangeId, last: LogId) -> bool {
        let mut state = self.state.lock();
        if !state.is_closed {
            state.ranges.insert(range);
            state.changes.insert(range, Some(last));
        }
        !state.is_closed
    }

    /// The next message reports the range as awake.
    pub(crate) fn remove(&self, range: RangeId) {
        let mut state = self.state.lock();
        state.ranges.remove(&range);
        state.changes.insert(range, None);
    }

    /// Whether the range sleeps and that change has been taken for sending to the peer.
    pub(crate) fn covers(&self, range: RangeId) -> bool {
        let state = self.state.lock();
        state.ranges.contains(&range) && !state.changes.contains_key(&range)
    }

    pub(crate) fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.ranges.is_empty() && state.changes.is_empty()
    }

    /// The entry at which each changed range sleeps, or `None` if it is awake.
    pub(crate) fn take_changes(&self) -> BTreeMap<RangeId, Option<LogId>> {
        std::mem::take(&mut self.state.lock().changes)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Returns the ranges that the caller must wake.
    pub(crate) fn close(&self) -> BTreeSet<RangeId> {
        let mut state = self.state.lock();
        state.is_closed = true;
        std::mem::take(&mut state.ranges)
    }
}
