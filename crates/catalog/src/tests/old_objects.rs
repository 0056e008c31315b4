//! Pins the rows and replies that object changes produce under each apply version (R9), and the reads of a PUT.

use super::support::*;
use super::workload::{ENTRIES, SEEDS, Workload};
use crate::{KNOWN_VERSIONS, MapError, View, Visit};
use ashlar_types::*;
use std::cell::Cell;
use xxhash_rust::xxh3::Xxh3;

/// Apply version, digest of the writes, digest of the replies. A changed line means that old logs replay differently.
const DIGESTS: [&str; 18] = [
    "1 ea9d77a018cdc9f0 e90556f52cfce239",
    "2 c16afd37334a2460 e90556f52cfce239",
    "3 daf848c15f7fd0d0 75fd45f714a3504b",
    "4 48b367d8f7902415 75fd45f714a3504b",
    "5 f2bcfdff56f42d69 75fd45f714a3504b",
    "6 be4966f2b70df302 f189b2e86f5c8b8e",
    "7 22d166b1b102489d 004e7ab2c2acb859",
    "8 5874411df07cc644 004e7ab2c2acb859",
    "9 b8b788d325fc0f2b 004e7ab2c2acb859",
    "10 bf05b222e63ea01d 004e7ab2c2acb859",
    "11 963773d6c6a54c1d 004e7ab2c2acb859",
    "12 4f8b9cb205c30b96 004e7ab2c2acb859",
    "13 8ae432dff6861a83 004e7ab2c2acb859",
    "14 1b43e90a4b64e2c3 004e7ab2c2acb859",
    "15 2ed1210b4ac3ed18 004e7ab2c2acb859",
    "16 6703c70dc171a6a8 004e7ab2c2acb859",
    "17 580d1d5c63c56104 004e7ab2c2acb859",
    "18 77a37f645aa214cf 004e7ab2c2acb859",
];

#[test]
fn r9_seeded_logs_produce_the_recorded_rows_and_replies() {
    assert_eq!((1..=KNOWN_VERSIONS.ranges).map(digests).collect::<Vec<_>>(), DIGESTS);
}

fn digests(apply_version: u32) -> String {
    let (mut writes, mut replies) = (Xxh3::new(), Xxh3::new());
    for seed in 0..SEEDS {
        let mut log = Workload::new(apply_version, seed);
        for index in 0..ENTRIES {
            let ops = log.next_ops();
            let applied = log.apply(ops);
            writes.update(&postcard::to_vec(&applied.writes.0).unwrap());
            for outcome in applied.outcomes {
                replies.update(&encode(&CommandReply { index, outcome }));
            }
        }
    }
    format!("{apply_version} {:016x} {:016x}", writes.digest(), replies.digest())
}

#[test]
fn a_put_reads_a_fixed_number_of_rows() {
    let reads = [Versioning::Off, Versioning::On, Versioning::Suspended].map(|versioning| {
        let mut range = Replicas::applying_by(KNOWN_VERSIONS.ranges);
        let bucket_epoch = EPOCH.next();
        range.duty(RangeOp::SetBucket(BucketRow { versioning, ..bucket_row(bucket_epoch) }));
        // A new key, then an overwrite.
        [1, 2].map(|mark| {
            let op = RangeOp::Put(Box::new(Put { bucket_epoch, ..put("k", mark, inline("text")) }));
            let commands = vec![Command { caller: None, op }];
            let batch = Batch { epoch: descriptor().epoch, proposed_ms: 0, commands };
            let view = Counted(&range.rows, Cell::new(0));
            let applied = range.range.apply(&view, 2 + u64::from(mark), false, &batch).unwrap();
            assert!(matches!(applied.outcomes[..], [Outcome::Applied(_)]));
            let reads = view.1.get();
            range.rows.write(&applied.writes);
            reads
        })
    });
    assert_eq!(reads, [[10, 11], [10, 11], [13, 12]]);
}

/// Counts point reads and allows no scan.
struct Counted<'a>(&'a Rows, Cell<u32>);

impl View for Counted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MapError> {
        self.1.set(self.1.get() + 1);
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], _: Option<&[u8]>, _: Visit<'_>) -> Result<(), MapError> {
        panic!("unexpected scan from {from:?}")
    }
}
