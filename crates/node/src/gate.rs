//! Tracks the open writes of each slot on each disk, by epoch. With this a node can acknowledge an
//! epoch, or delete a slot, without racing a write (R12, D2).
//!
//! A write *enters* the gate before its epoch is validated, and leaves when it is durable or has
//! failed. A caller that installs a newer map and then checks for open writes therefore sees every
//! write validated against the older map. A write's epoch is remembered only once it is *accepted*,
//! so a refused write leaves no state.

use ashlar_host::Clock;
use ashlar_types::{DiskId, Epoch, PgId, Slot};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// A slot of a group on a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SlotPlace {
    pub(crate) disk: DiskId,
    pub(crate) group: PgId,
    pub(crate) slot: Slot,
}

#[derive(Debug, Default)]
struct Writes {
    /// The number of open writes in each epoch.
    open: BTreeMap<Epoch, u32>,
    /// The newest epoch of an accepted write.
    newest: Epoch,
    /// Writes under older epochs must abort.
    broken_below: Epoch,
    /// New writes wait, because the slot is being deleted or redirected.
    closed: bool,
}

impl Writes {
    /// Whether this entry is equivalent to having none.
    fn is_vacant(&self) -> bool {
        self.open.is_empty() && self.newest == Epoch(0) && !self.closed
    }
}

/// The open writes of a node.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    slots: Mutex<BTreeMap<SlotPlace, Writes>>,
    /// Notified when a write ends or a slot reopens.
    changed: Notify,
    /// Notified when writes must abort. Separate from `changed`, because every long write waits on
    /// it.
    broken: Notify,
}

/// A guard for an open write.
#[derive(Debug)]
pub(crate) struct OpenWrite {
    gate: Arc<Gate>,
    at: SlotPlace,
    epoch: Epoch,
}

/// A guard that keeps writes out of a slot.
#[derive(Debug)]
pub(crate) struct Closed<'a> {
    gate: &'a Gate,
    at: SlotPlace,
    /// See [`Closed::stay`].
    stays: bool,
}

impl Gate {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<SlotPlace, Writes>> {
        self.slots.lock()
    }

    /// Opens a write under the sender's epoch, waiting while the slot is closed. Validate the epoch
    /// afterwards.
    pub(crate) async fn enter(self: &Arc<Self>, at: SlotPlace, epoch: Epoch) -> OpenWrite {
        let enter = || {
            let mut slots = self.slots();
            let writes = slots.entry(at).or_default();
            if !writes.closed {
                *writes.open.entry(epoch).or_default() += 1;
            }
            !writes.closed
        };
        until(&self.changed, enter).await;
        OpenWrite { gate: self.clone(), at, epoch }
    }

    /// Waits until no write under an older epoch is open, and aborts those that outlast `max_wait`.
    /// The node must already have this epoch, so that no such write is accepted later.
    pub(crate) async fn settle(
        &self,
        clock: &(dyn Clock + 'static),
        at: SlotPlace,
        epoch: Epoch,
        max_wait: Duration,
    ) {
        let is_settled = || self.oldest(at).is_none_or(|oldest| oldest >= epoch);
        if clock.timeout(max_wait, until(&self.changed, is_settled)).await.is_err() {
            self.change(at, |writes| writes.broken_below = writes.broken_below.max(epoch));
            self.broken.notify_waiters();
            until(&self.changed, is_settled).await;
        }
    }

    fn oldest(&self, at: SlotPlace) -> Option<Epoch> {
        self.slots().get(&at)?.open.keys().next().copied()
    }

    /// Closes a slot, based on a map with the group at epoch `known`. Returns `None` if the slot is
    /// already closed, a write is open, or one was accepted under a newer epoch, in which case the
    /// slot may be back on this disk.
    pub(crate) fn close(&self, at: SlotPlace, known: Epoch) -> Option<Closed<'_>> {
        let mut slots = self.slots();
        let writes = slots.entry(at).or_default();
        if !writes.open.is_empty() || writes.newest > known || writes.closed {
            return None;
        }
        writes.closed = true;
        Some(Closed { gate: self, at, stays: false })
    }

    /// Whether no write is open.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.slots().values().all(|writes| writes.open.is_empty())
    }

    fn change(&self, at: SlotPlace, change: impl FnOnce(&mut Writes)) {
        let mut slots = self.slots();
        if let Some(writes) = slots.get_mut(&at) {
            change(writes);
            if writes.is_vacant() {
                slots.remove(&at);
            }
        }
        drop(slots);
        self.changed.notify_waiters();
    }
}

/// Waits until `done` returns `true`, checking after each notification.
async fn until(changed: &Notify, mut done: impl FnMut() -> bool) {
    loop {
        let changed = changed.notified();
        tokio::pin!(changed);
        changed.as_mut().enable();
        if done() {
            return;
        }
        changed.await;
    }
}

impl OpenWrite {
    /// Records that the write's epoch is valid, which stops a close based on an older one.
    pub(crate) fn accept(&self) {
        let mut slots = self.gate.slots();
        if let Some(writes) = slots.get_mut(&self.at) {
            writes.newest = writes.newest.max(self.epoch);
        }
    }

    /// Completes when the write must abort.
    pub(crate) async fn broken_off(&self) {
        let is_broken = || {
            let slots = self.gate.slots();
            slots.get(&self.at).is_some_and(|writes| self.epoch < writes.broken_below)
        };
        until(&self.gate.broken, is_broken).await;
    }
}

impl Drop for OpenWrite {
    fn drop(&mut self) {
        self.gate.change(self.at, |writes| {
            let left = writes.open.get_mut(&self.epoch).map(|count| {
                *count -= 1;
                *count
            });
            if left == Some(0) {
                writes.open.remove(&self.epoch);
            }
        });
    }
}

impl Closed<'_> {
    /// Sets whether dropping this guard leaves the slot closed until the process ends. Used while a
    /// cancellation would leave it unknown whether the slot still belongs to this disk.
    pub(crate) fn stay(&mut self, stays: bool) {
        self.stays = stays;
    }
}

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        if !self.stays {
            self.gate.change(self.at, |writes| writes.closed = false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::Host;
    use futures::FutureExt;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Context, Wake, Waker};

    const AT: SlotPlace = SlotPlace { disk: DiskId(1), group: PgId(2), slot: Slot(3) };

    #[tokio::test]
    async fn an_epoch_is_settled_when_the_last_write_under_an_older_one_has_ended() {
        let (gate, clock) = (Arc::new(Gate::default()), Host::real().clock);
        let old = gate.enter(AT, Epoch(4)).await;
        let new = gate.enter(AT, Epoch(5)).await;
        let settled = gate.settle(&*clock, AT, Epoch(5), Duration::from_secs(60));
        tokio::pin!(settled);
        assert!(settled.as_mut().now_or_never().is_none());
        drop(old);
        settled.await;
        drop(new);
    }

    #[tokio::test]
    async fn a_write_that_does_not_end_is_broken_off() {
        let (gate, clock) = (Arc::new(Gate::default()), Host::real().clock);
        let old = gate.enter(AT, Epoch(4)).await;
        let new = gate.enter(AT, Epoch(5)).await;
        let breaking = async {
            old.broken_off().await;
            drop(old);
        };
        futures::join!(gate.settle(&*clock, AT, Epoch(5), Duration::ZERO), breaking);
        assert!(new.broken_off().now_or_never().is_none(), "it came under the epoch itself");
    }

    #[tokio::test]
    async fn a_slot_closes_only_when_nobody_writes_it_or_knows_more() {
        let gate = Arc::new(Gate::default());
        let write = gate.enter(AT, Epoch(4)).await;
        assert!(gate.close(AT, Epoch(9)).is_none(), "a write is open");
        write.accept();
        drop(write);
        assert!(gate.close(AT, Epoch(3)).is_none(), "the slot may be ours again");
        let closed = gate.close(AT, Epoch(4)).expect("nobody is in the way");
        assert!(gate.close(AT, Epoch(4)).is_none());
        let entering = gate.enter(AT, Epoch(6));
        tokio::pin!(entering);
        assert!(entering.as_mut().now_or_never().is_none(), "it waits");
        drop(closed);
        entering.await.accept();
        assert!(gate.close(AT, Epoch(4)).is_none());
    }

    #[tokio::test]
    async fn d4_a_slot_of_which_nobody_knows_whose_it_is_stays_closed() {
        let gate = Arc::new(Gate::default());
        let mut closed = gate.close(AT, Epoch(4)).expect("nobody is in the way");
        closed.stay(true);
        drop(closed);
        assert!(gate.enter(AT, Epoch(4)).now_or_never().is_none());
        assert!(gate.close(AT, Epoch(4)).is_none());
    }

    #[tokio::test]
    async fn of_a_write_that_is_refused_nothing_is_kept() {
        let gate = Arc::new(Gate::default());
        let refused = gate.enter(AT, Epoch(u64::MAX)).await;
        assert!(gate.close(AT, Epoch(4)).is_none(), "it may still be accepted");
        drop(refused);
        assert!(gate.slots().is_empty());
        drop(gate.close(AT, Epoch(4)).expect("it held nothing up"));
        assert!(gate.slots().is_empty());
    }

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn a_write_that_ends_wakes_no_other_write() {
        let gate = Arc::new(Gate::default());
        let long = gate.enter(AT, Epoch(4)).await;
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(woken.clone());
        let mut broken_off = std::pin::pin!(long.broken_off());
        assert!(broken_off.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        drop(gate.enter(AT, Epoch(4)).await);
        assert!(!woken.0.load(Ordering::Relaxed), "nothing has changed for it");
        let clock = Host::real().clock;
        let settled = gate.settle(&*clock, AT, Epoch(5), Duration::ZERO);
        tokio::select! {
            biased;
            () = settled => panic!("it is open"),
            () = broken_off.as_mut() => {}
        }
    }
}
