//! The registry of a node's replicas: running, waiting to be opened, damaged, or shutting down.
//!
//! Each set has its own lock. Only `groups` and `ending` are ever held together, in that order.

use crate::changes::{RangeChanges, Subscribers};
use crate::group::Group;
use crate::raft::WatchReceiver;
use crate::replica::creation::Created;
use crate::replica::machine::State;
use crate::replica::resync::{Damaged, Reason};
use ashlar_host::{Monotonic, TaskKind};
use ashlar_types::RangeId;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// The replicas of one node, by state.
pub(crate) struct Replicas {
    groups: RwLock<BTreeMap<RangeId, Arc<Group>>>,
    /// Not opened until their parent has applied the split, or until their retry delay is over.
    waiting: Mutex<BTreeMap<RangeId, Waiting>>,
    /// Not opened until they are resynced or become readable.
    damaged: Mutex<BTreeMap<RangeId, Damaged>>,
    /// Closed, but tasks may still use their state.
    ending: Mutex<BTreeMap<RangeId, Weak<State>>>,
    subscribers: Subscribers,
}

/// A replica waiting to open. Either its parent has not applied the split, and would overwrite its
/// rows, or it has failed and awaits a retry.
#[derive(Clone)]
pub(crate) struct Waiting {
    pub(crate) created: Created,
    pub(crate) state: Arc<State>,
    /// Whether it has run, and stopped, since the node started.
    pub(crate) has_run: bool,
    /// The number of consecutive stops or failures to open.
    pub(crate) failures: u32,
    /// The earliest time to open it.
    pub(crate) until: Monotonic,
}

impl Waiting {
    /// A replica that has not failed.
    pub(crate) fn new(created: Created, state: Arc<State>) -> Self {
        Self { created, state, has_run: false, failures: 0, until: Monotonic::default() }
    }
}

impl Replicas {
    pub(crate) fn new(
        groups: BTreeMap<RangeId, Arc<Group>>,
        waiting: BTreeMap<RangeId, Waiting>,
        damaged: BTreeMap<RangeId, Damaged>,
    ) -> Self {
        let subscribers = Subscribers::default();
        groups.values().for_each(|group| report_changes(group, subscribers.clone()));
        Self {
            subscribers,
            groups: groups.into(),
            waiting: waiting.into(),
            damaged: damaged.into(),
            ending: Mutex::default(),
        }
    }

    pub(crate) fn group(&self, range: RangeId) -> Option<Arc<Group>> {
        self.groups.read().get(&range).cloned()
    }

    pub(crate) fn groups(&self) -> Vec<Arc<Group>> {
        self.groups.read().values().cloned().collect()
    }

    /// Registers a running group. Returns a group that must be shut down: the one it replaces, or itself if the node `has_ended`.
    pub(crate) fn admit(
        &self,
        group: Arc<Group>,
        has_ended: impl FnOnce() -> bool,
    ) -> Option<Arc<Group>> {
        let range = group.range;
        report_changes(&group, self.subscribers.clone());
        let mut groups = self.groups.write();
        // Checked under the lock: shutdown sets its flag first and then takes all groups.
        let refused = if has_ended() { Some(group) } else { groups.insert(range, group) };
        drop(groups);
        self.clear_damaged(range);
        self.subscribers.notify(range);
        refused
    }

    pub(crate) fn changes(&self) -> RangeChanges {
        let changes = self.subscribers.subscribe();
        self.groups.read().keys().for_each(|range| changes.mark(*range));
        changes
    }

    pub(crate) fn take_groups(&self) -> Vec<Arc<Group>> {
        std::mem::take(&mut *self.groups.write()).into_values().collect()
    }

    /// Unregisters `group`, unless it was already replaced. The replica cannot reopen while any
    /// task still uses its state.
    pub(crate) fn withdraw(&self, group: &Arc<Group>) -> Option<Arc<Group>> {
        let mut groups = self.groups.write();
        let is_same = groups.get(&group.range).is_some_and(|known| Arc::ptr_eq(known, group));
        if is_same {
            // Under the lock, so that the replica always appears as running or ending.
            let state = Arc::downgrade(&group.state);
            self.ending.lock().insert(group.range, state);
        }
        let taken = is_same.then(|| groups.remove(&group.range)).flatten();
        self.subscribers.notify(group.range);
        taken.inspect(|closed| show_leader(closed, false))
    }

    /// Whether a task of a closed group may still write its rows.
    pub(crate) fn is_ending(&self, range: RangeId) -> bool {
        let mut ending = self.ending.lock();
        ending.retain(|_, state| state.strong_count() > 0);
        ending.contains_key(&range)
    }

    /// The state of a replica that runs here, or waits.
    pub(crate) fn state_of(&self, range: RangeId) -> Option<Arc<State>> {
        let waiting = self.waiting.lock();
        let waits = waiting.get(&range).map(|replica| replica.state.clone());
        drop(waiting);
        waits.or_else(|| self.group(range).map(|group| group.state.clone()))
    }

    pub(crate) fn waiting(&self) -> BTreeMap<RangeId, Waiting> {
        self.waiting.lock().clone()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.lock().is_empty()
    }

    pub(crate) fn is_waiting(&self, range: RangeId) -> bool {
        self.waiting.lock().contains_key(&range)
    }

    pub(crate) fn add_waiting(&self, replica: Waiting) {
        self.waiting.lock().insert(replica.created.range(), replica);
    }

    pub(crate) fn update_waiting(&self, range: RangeId, update: impl FnOnce(&mut Waiting)) {
        if let Some(replica) = self.waiting.lock().get_mut(&range) {
            update(replica);
        }
    }

    /// Removes a replica that is now registered as running or damaged.
    pub(crate) fn remove_waiting(&self, range: RangeId) {
        self.waiting.lock().remove(&range);
    }

    pub(crate) fn clear_waiting(&self) {
        self.waiting.lock().clear();
    }

    pub(crate) fn wait_again(&self, replica: Waiting, has_ended: impl FnOnce() -> bool) {
        let range = replica.created.range();
        let mut waiting = self.waiting.lock();
        // Checked under the lock: shutdown sets its flag first and then clears this set.
        if !has_ended() {
            waiting.insert(range, replica);
        }
        drop(waiting);
        // Remove it last, because this entry keeps its rows from being deleted.
        self.ending.lock().remove(&range);
    }

    /// Whether a replica has stopped and will restart with its current rows.
    pub(crate) fn rests(&self, range: RangeId) -> bool {
        let waiting = self.waiting.lock();
        waiting.get(&range).is_some_and(|replica| replica.has_run)
    }

    /// The replicas that wait for `parent`.
    pub(crate) fn waiting_for(&self, parent: RangeId) -> Vec<Arc<State>> {
        let waiting = self.waiting.lock();
        let is_child =
            |created: &Created| created.origin().is_some_and(|origin| origin.parent == parent);
        let children = waiting.values().filter(|child| is_child(&child.created));
        children.map(|child| child.state.clone()).collect()
    }

    /// Cancels a replica's opening. It counts as ending while its state is in use, for example by a
    /// parent that is writing its snapshot.
    pub(crate) fn cancel_waiting(&self, range: RangeId) {
        let waited = self.waiting.lock().remove(&range);
        if let Some(Waiting { state, .. }) = waited {
            let state = Arc::downgrade(&state);
            self.ending.lock().insert(range, state);
        }
    }

    /// The replicas that stay closed until they are resynced or become readable.
    pub(crate) fn damaged(&self) -> Vec<Damaged> {
        self.damaged.lock().values().cloned().collect()
    }

    /// Records the progress of a damaged replica's resync.
    pub(crate) fn note_standing(&self, range: RangeId, standing: String) {
        let mut damaged = self.damaged.lock();
        let Some(replica) = damaged.get_mut(&range) else { return };
        if replica.standing != standing {
            match replica.reason {
                Reason::Damaged => {
                    tracing::error!(%range, why = replica.why, standing, "the replica is damaged and waiting for a resync");
                }
                Reason::Comes => tracing::info!(%range, standing, "waiting to add the replica"),
                // An unreadable replica contacts the leader only in order to leave.
                Reason::Leaves | Reason::Unread { .. } => {
                    tracing::info!(%range, standing, "waiting to remove the replica");
                }
            }
            replica.standing = standing;
        }
    }

    pub(crate) fn is_out(&self, range: RangeId, is_it: impl FnOnce(&Damaged) -> bool) -> bool {
        let damaged = self.damaged.lock();
        damaged.get(&range).is_some_and(is_it)
    }

    pub(crate) fn note_damaged(&self, replica: Damaged) {
        let mut damaged = self.damaged.lock();
        damaged.entry(replica.descriptor.id).or_insert(replica);
    }

    /// As `note_damaged`, but replaces an earlier record.
    pub(crate) fn set_damaged(&self, replica: Damaged) {
        self.damaged.lock().insert(replica.descriptor.id, replica);
    }

    pub(crate) fn clear_damaged(&self, range: RangeId) {
        self.damaged.lock().remove(&range);
    }

    pub(crate) fn is_damaged(&self, range: RangeId) -> bool {
        self.damaged.lock().contains_key(&range)
    }

    /// Whether the replica is damaged or `is_stored`. Both are checked under one lock, because a resync moves it from one to the other.
    pub(crate) fn is_damaged_or(&self, range: RangeId, is_stored: impl FnOnce() -> bool) -> bool {
        let damaged = self.damaged.lock();
        damaged.contains_key(&range) || is_stored()
    }
}

/// Reports the changes of a group until it stops.
fn report_changes(group: &Group, subscribers: Subscribers) {
    group.state.subscribers.get_or_init(|| subscribers.clone());
    let (range, mut server) = (group.range, group.raft.server_metrics());
    let following = Box::pin(async move {
        let mut known = None;
        while server.changed().await.is_ok() {
            // These metrics also change with every heartbeat.
            let leader = Some(server.borrow_watched().current_leader);
            if known != leader {
                known = leader;
                subscribers.notify(range);
            }
        }
        subscribers.notify(range);
    });
    drop(group.host.tasks.spawn(TaskKind::Background("report leader changes"), following));
}

/// Sets the gauge that shows whether this node leads a group.
pub(crate) fn show_leader(group: &Group, leads: bool) {
    let range = group.range.0.to_string();
    metrics::gauge!("ashlar_raft_leader", "range" => range).set(f64::from(u8::from(leads)));
}
