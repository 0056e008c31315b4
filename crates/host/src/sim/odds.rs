//! Controls and counts the rare code paths that a simulated machine takes.

use crate::random::{Random, SeededRandom};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;

/// While enabled, one call in this many takes its rare path, so that several coincide within
/// seconds.
const ONE_IN: u64 = 10;

/// A machine's setting for rare paths, which persists across boots. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Odds(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// `None` while rare paths are disabled.
    dice: Option<SeededRandom>,
    taken: BTreeMap<&'static str, usize>,
    always: Vec<&'static str>,
}

impl Odds {
    /// Enables rare paths with this seed; `None` disables them.
    pub fn set(&self, seed: Option<u64>) {
        self.state().dice = seed.map(SeededRandom::new);
    }

    /// From now on this turn is always taken, and no longer counted.
    pub fn always(&self, turn: &'static str) {
        self.state().always.push(turn);
    }

    /// How often each turn has been taken.
    pub fn taken(&self) -> BTreeMap<&'static str, usize> {
        self.state().taken.clone()
    }

    fn takes(&self, turn: &'static str) -> bool {
        let mut state = self.state();
        if state.always.contains(&turn) {
            return true;
        }
        let takes = state.dice.as_ref().is_some_and(|dice| dice.next_u64().is_multiple_of(ONE_IN));
        if takes {
            *state.taken.entry(turn).or_default() += 1;
        }
        takes
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

/// The randomness of one process run. Rare paths use a separate generator, so that they do not
/// shift other draws.
pub(super) struct SimRandom {
    pub(super) stream: SeededRandom,
    pub(super) odds: Odds,
}

impl Random for SimRandom {
    fn fill(&self, bytes: &mut [u8]) {
        self.stream.fill(bytes);
    }

    fn rarely(&self, turn: &'static str) -> bool {
        self.odds.takes(turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_turns_are_taken_while_they_are_likely_and_change_no_other_draw() {
        let odds = Odds::default();
        let random = || SimRandom { stream: SeededRandom::new(7), odds: odds.clone() };
        let (calm, odd) = (random(), random());
        assert!((0..1_000).all(|_| !calm.rarely("a turn")));
        odds.set(Some(1));
        let taken = (0..1_000).filter(|_| odd.rarely("a turn")).count();
        assert!((50..200).contains(&taken), "{taken}");
        assert_eq!(odds.taken(), BTreeMap::from([("a turn", taken)]));
        assert_eq!(calm.next_u64(), odd.next_u64());
        odds.set(None);
        assert!((0..1_000).all(|_| !odd.rarely("a turn")));
    }
}
