//! Accepted losses. `Roots` reloads the root from its rows after every entry.

use super::format::is_kept;
use super::root::{Roots, done};
use ashlar_types::*;

fn extents(counters: &[u64]) -> Vec<ExtentId> {
    counters.iter().map(|&counter| ExtentId { session: SessionId(5), counter }).collect()
}

#[test]
fn overlapping_and_repeated_commands_accept_exactly_their_extents() {
    let mut root = Roots::bootstrapped();
    for counters in [[1, 2], [2, 4], [2, 4]] {
        assert_eq!(root.send(RootOp::AcceptLosses(extents(&counters))), done());
    }
    let found = root.root.query(&RootQuery::AcceptedLosses(extents(&[1, 2, 3, 4])));
    assert_eq!(found, RootAnswer::AcceptedLosses(extents(&[1, 2, 4])));
}

#[test]
fn the_messages_keep_their_bytes() {
    is_kept(&RootCommand { nonce: 7, op: RootOp::AcceptLosses(extents(&[6])) }, "010730010506");
    is_kept(&RootQuery::AcceptedLosses(extents(&[6])), "0119010506");
    is_kept(&RootAnswer::AcceptedLosses(extents(&[6])), "0119010506");
}
