//! Visits a collection a few items at a time, so that the cost of a periodic check does not grow with it.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

const ITEMS_PER_TURN: usize = 16;

/// The next values after the key `last`, continuing from the start. Advances `last`.
pub(super) fn next_in_rotation<K: Ord + Copy, V: Clone>(
    items: &BTreeMap<K, V>,
    last: &mut Option<K>,
) -> Vec<V> {
    let after = items.range::<K, _>((last.map_or(Unbounded, Excluded), Unbounded));
    let mut values = Vec::new();
    for (key, value) in after.chain(items).take(ITEMS_PER_TURN.min(items.len())) {
        *last = Some(*key);
        values.push(value.clone());
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_have_a_fixed_size_and_reach_every_item() {
        let (items, mut last) = ((0..20).zip(0..20).collect::<BTreeMap<u8, u8>>(), None);
        assert_eq!(next_in_rotation(&items, &mut last), (0..16).collect::<Vec<u8>>());
        assert_eq!(next_in_rotation(&items, &mut last), (16..20).chain(0..12).collect::<Vec<u8>>());
    }
}
