//! Reports to background workers which local replicas have changed, so that they need not poll idle ones.

use ashlar_types::RangeId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

/// One consumer's record of the replicas that have changed.
#[derive(Debug)]
pub struct RangeChanges(Arc<Inbox>);

#[derive(Debug, Default)]
struct Inbox {
    ranges: Mutex<BTreeSet<RangeId>>,
    added: Notify,
}

impl Inbox {
    fn add(&self, range: RangeId) {
        let is_new = self.ranges.lock().insert(range);
        if is_new {
            self.added.notify_one();
        }
    }
}

impl RangeChanges {
    /// The replicas that applied an entry, installed a snapshot, changed their leader, or were opened or closed since the last
    /// call. The first call returns all. The root is included.
    pub fn take(&self) -> BTreeSet<RangeId> {
        std::mem::take(&mut *self.0.ranges.lock())
    }

    /// Completes once [`Self::take`] would return something. It is cancel safe. Only one task may wait.
    pub async fn changed(&self) {
        while self.is_empty() {
            self.0.added.notified().await;
        }
    }

    /// Includes `range` in the next [`Self::take`], for example to retry it.
    pub fn mark(&self, range: RangeId) {
        self.0.add(range);
    }

    fn is_empty(&self) -> bool {
        self.0.ranges.lock().is_empty()
    }
}

/// All consumers on one node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Subscribers(Arc<Mutex<Vec<Weak<Inbox>>>>);

impl Subscribers {
    pub(crate) fn subscribe(&self) -> RangeChanges {
        let inbox = Arc::<Inbox>::default();
        self.0.lock().push(Arc::downgrade(&inbox));
        RangeChanges(inbox)
    }

    /// Must be called after the change has become visible.
    pub(crate) fn notify(&self, range: RangeId) {
        self.0.lock().retain(|inbox| inbox.upgrade().inspect(|inbox| inbox.add(range)).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn each_consumer_gets_a_change_once() {
        let subscribers = Subscribers::default();
        let consumers = [subscribers.subscribe(), subscribers.subscribe()];
        for range in [1, 2, 1] {
            subscribers.notify(RangeId(range));
        }
        for changes in consumers {
            assert!(changes.changed().now_or_never().is_some());
            assert_eq!(changes.take(), BTreeSet::from([RangeId(1), RangeId(2)]));
            assert!(changes.changed().now_or_never().is_none());
        }
        subscribers.notify(RangeId(1));
        assert!(subscribers.0.lock().is_empty());
    }
}
