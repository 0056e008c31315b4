//! Snapshots of a past time, and their races with the pruner (C17).

use super::fixture::*;
use super::{DONE, ERASED, command, configure, erase, keeping, prune, snapshot};
use crate::tests::feed::{LEFT, RIGHT};
use crate::tests::merge::split;
use ashlar_types::history::*;
use ashlar_types::*;

const PINNED: Point = Point::Pinned { number: 4, time_ms: 25 };

/// Writes at the times 10, 20, 30 and 40, and does all that precedes the command `Pin`.
fn released() -> Fixture {
    let mut bucket = Fixture::new(Versioning::Off);
    for mark in [10, 20, 30, 40] {
        bucket.put(mark);
    }
    snapshot(&mut bucket.range, 4);
    bucket
}

fn pin(bucket: &mut Fixture) -> Outcome {
    bucket.range.duty(command(HistoryOp::Pin { time_ms: 25, removals: 1 }))
}

#[test]
fn a_prune_that_does_not_know_the_pin_frees_nothing_even_after_a_split() {
    let mut bucket = released();
    assert_eq!([pin(&mut bucket), pin(&mut bucket)], [DONE, DONE]);
    split(&mut bucket.range, LEFT, RIGHT, "b");
    prune(&mut bucket.range, Some(&keeping(&[], 0, 0)), None);
    assert_eq!(bucket.range.usage(), (4, 20));
    erase(&mut bucket.range, &Erasure::Unneeded(keeping(&[], 4, 1), vec![PINNED]));
    assert_eq!(bucket.range.garbage(), [10, 30]);
    prune(&mut bucket.range, Some(&keeping(&[], 4, 2)), None);
    assert_eq!(bucket.range.garbage(), [10, 20, 30]);
}

#[test]
fn a_pin_is_refused_after_a_prune_without_a_window_and_before_the_upgrade() {
    let (mut pruned, mut ended) = (released(), released());
    prune(&mut pruned.range, Some(&keeping(&[], 0, 0)), None);
    ended.range.duty(configure(2, Mode::Snapshots));
    assert_eq!([pin(&mut pruned), pin(&mut ended)], [ERASED, ERASED]);
    let outcome = pin(&mut Fixture::before_upgrade(Versioning::Off));
    assert_eq!(outcome, Outcome::Refused(Refusal::Unsupported));
}

#[test]
fn a_pinned_time_excludes_a_backdated_write_and_outlives_the_window() {
    let mut bucket = released();
    assert_eq!(pin(&mut bucket), DONE);
    bucket.put(22);
    bucket.range.duty(configure(2, Mode::Snapshots));
    erase(&mut bucket.range, &Erasure::Unneeded(keeping(&[], 4, 1), vec![PINNED]));
    assert_eq!(bucket.read(None, Some(PINNED)).unwrap().record.object, ObjectId(20));
    assert_eq!(bucket.range.garbage(), [10, 30, 40]);
}
