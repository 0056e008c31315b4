//! Detects nodes that answer no metadata calls. The state is shared by all calls, so that a stopped
//! node costs one wait in total and not one per call.
//!
//! A node is *silent* once a call has waited [`SILENCE_MAX`] for it and it has answered no other
//! call in that time. All calls that are waiting for it then try another node at once. The state
//! ends with the next answer or after [`SILENT_FOR`], because a node that all others report as
//! leader must eventually be tried again. It affects only routing, never correctness.

use ashlar_host::Monotonic;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;

/// Shorter than the time after which the voters replace a slow leader (1.2 s), longer than a sync on a busy disk.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How long a node counts as silent. Longer than the rest of an election.
const SILENT_FOR: Duration = Duration::from_millis(1500);

/// The last answer and silence state of each address.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    nodes: Mutex<BTreeMap<String, Heard>>,
    /// Notified whenever a node is found to be silent.
    noticed: Notify,
}

#[derive(Debug, Clone, Copy, Default)]
struct Heard {
    last: Option<Monotonic>,
    silent_until: Option<Monotonic>,
}

impl Silence {
    fn get(&self, address: &str) -> Heard {
        let nodes = self.nodes.lock();
        nodes.get(address).copied().unwrap_or_default()
    }

    fn update(&self, address: &str, change: impl FnOnce(Heard) -> Heard) {
        let mut nodes = self.nodes.lock();
        match nodes.get_mut(address) {
            Some(known) => *known = change(*known),
            None => drop(nodes.insert(address.to_owned(), change(Heard::default()))),
        }
    }

    /// An answer shows that the node was serving calls `at` this time.
    pub(crate) fn heard(&self, address: &str, at: Monotonic) {
        self.update(address, |heard| Heard { last: heard.last.max(Some(at)), silent_until: None });
    }

    pub(crate) fn has_answered_since(&self, address: &str, then: Monotonic) -> bool {
        self.get(address).last > Some(then)
    }

    /// When the node will count as silent, if a call sent at `sent` is still waiting and no answer
    /// arrives.
    pub(crate) fn silent_from(&self, address: &str, sent: Monotonic) -> Monotonic {
        self.get(address).last.map_or(sent, |last| last.max(sent)) + SILENCE_MAX
    }

    /// Checks whether the node has become silent for a call sent at `sent`. If so, marks it and
    /// wakes all waiting calls.
    pub(crate) fn detect(&self, address: &str, sent: Monotonic, now: Monotonic) -> bool {
        if now < self.silent_from(address, sent) {
            return false;
        }
        metrics::counter!("ashlar_client_silent_nodes_total").increment(1);
        tracing::info!(address, "a metadata node is not responding; trying other nodes");
        self.update(address, |heard| Heard { silent_until: Some(now + SILENT_FOR), ..heard });
        self.noticed.notify_waiters();
        true
    }

    /// Whether the node counts as silent at `now`.
    pub(crate) fn is_silent(&self, address: &str, now: Monotonic) -> bool {
        self.get(address).silent_until.is_some_and(|until| now < until)
    }

    /// Waits until any call finds the node silent.
    pub(crate) async fn noticed(&self, address: &str, sent: Monotonic) {
        loop {
            // Register before checking, so that no notification is missed.
            let noticed = self.noticed.notified();
            if self.is_silent(address, sent) {
                return;
            }
            noticed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "n1:7000";

    fn at(ms: u64) -> Monotonic {
        Monotonic::default() + Duration::from_millis(ms)
    }

    #[test]
    fn a_node_is_silent_only_when_nothing_at_all_was_heard_while_a_call_waited() {
        let silence = Silence::default();
        silence.heard(NODE, at(700));
        assert!(!silence.detect(NODE, at(0), at(1600)), "another call was answered meanwhile");
        assert!(!silence.is_silent(NODE, at(1600)));
        assert!(silence.detect(NODE, at(0), at(1700)));
        assert!(silence.is_silent(NODE, at(1700)) && !silence.is_silent("n2:7000", at(1700)));
        assert!(!silence.detect(NODE, at(1700), at(2600)), "a later call has not waited yet");
    }

    #[test]
    fn the_belief_ends_with_an_answer_or_after_a_while() {
        let silence = Silence::default();
        assert!(silence.detect(NODE, at(0), at(1000)));
        assert!(silence.is_silent(NODE, at(2499)) && !silence.is_silent(NODE, at(2500)));
        assert!(silence.detect(NODE, at(2500), at(3500)), "it is asked again and found so again");
        silence.heard(NODE, at(3600));
        assert!(!silence.is_silent(NODE, at(3600)));
    }
}
