//! The removals that a full range refuses.

use super::fixture::*;
use super::{DONE, configure};
use crate::RangeReader;
use crate::tests::attributes::retag;
use crate::tests::support::*;
use crate::tests::workload::delete_version;
use ashlar_types::history::Mode;
use ashlar_types::*;

fn adds_rows(bucket: &Fixture, op: RangeOp) -> bool {
    let reader = RangeReader::open(&bucket.range.rows, descriptor().id).unwrap().unwrap();
    reader.removal_adds_rows(&request(9, op).op).unwrap()
}

#[test]
fn markers_on_objects_and_removals_of_tags_count_only_with_a_history() {
    let mut bucket = Fixture::new(Versioning::On);
    let version = bucket.put(1);
    let untag = RangeOp::ChangeAttribute(retag("k", None, None));
    let ops = [delete_key(), untag, delete_version("k", version)];
    assert_eq!(ops.clone().map(|op| adds_rows(&bucket, op)), [true, true, false]);
    assert_eq!(bucket.range.duty(configure(2, Mode::Off)), DONE);
    assert_eq!(ops.map(|op| adds_rows(&bucket, op)), [false; 3]);
    assert!(!adds_rows(&Fixture::new(Versioning::Off), delete_key()));
}

#[test]
fn c7_a_marker_that_hides_no_object_counts_unless_it_is_a_retry() {
    let with_token = |mark| {
        let RangeOp::Delete(delete) = delete_key() else { unreachable!() };
        RangeOp::Delete(Delete { token: token(mark), ..delete })
    };
    let mut bucket = Fixture::new(Versioning::On);
    assert!(adds_rows(&bucket, with_token(1)));
    bucket.send(1, with_token(1));
    let ops = [with_token(1), with_token(2), delete_key()];
    assert_eq!(ops.map(|op| adds_rows(&bucket, op)), [false, true, true]);
}
