//! Detects a blocked move, so that the root leader can start a few others and the reason is logged.

use ashlar_host::Monotonic;
use std::time::Duration;

/// A move counts as blocked after this long without progress. A busy disk or node responds sooner.
const LONG: Duration = Duration::from_secs(10);

/// The time since which the rounds of a move have failed without copying a shard. It is evaluated
/// only when a round fails, because a running round may be copying long shards, the more slowly the
/// more slots move at once.
#[derive(Debug, Default)]
pub(crate) struct Wait {
    since: Option<Monotonic>,
    is_long: bool,
}

impl Wait {
    /// Whether the move counted as blocked at its last failed round.
    pub(crate) fn is_long(&self) -> bool {
        self.is_long
    }

    /// Records a failed round. Returns `true` once, when the move becomes blocked.
    pub(crate) fn goes_on(&mut self, now: Monotonic) -> bool {
        let (since, was_long) = (*self.since.get_or_insert(now), self.is_long);
        self.is_long = now - since >= LONG;
        self.is_long && !was_long
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_are_told_once_of_a_slot_that_waits_for_long() {
        let (mut wait, at) = (Wait::default(), |s| Monotonic(Duration::from_secs(s)));
        let told: Vec<u64> = (100..200).filter(|&second| wait.goes_on(at(second))).collect();
        assert_eq!(told, [110]);
        assert!(wait.is_long());
    }
}
