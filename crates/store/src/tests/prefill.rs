//! Zeros ahead of short records in large segments.

use super::io_paths::local_store;
use super::sim::{Known, assert_knows, new_disk, note_put, open, open_on, style};
use super::{content, meta};
use crate::Store;
use crate::commit::prefill::{Prefill, SLOW_BATCHES_MIN, SLOW_SYNC};
use crate::device::buffer::FRAME_BYTES;
use ashlar_host::{Host, Operation, Random, RealRandom};
use std::collections::BTreeMap;
use std::sync::Arc;

struct AlwaysPrefills;

impl Random for AlwaysPrefills {
    fn fill(&self, bytes: &mut [u8]) {
        RealRandom.fill(bytes);
    }

    fn rarely(&self, what: &'static str) -> bool {
        what == "prefill-large"
    }
}

#[tokio::test]
async fn only_a_series_of_small_batches_with_slow_syncs_is_prefilled() {
    for (length, sync, writes) in
        [(70_000, SLOW_SYNC, 1), (70_000, SLOW_SYNC / 2, 0), (FRAME_BYTES + 1, SLOW_SYNC, 0)]
    {
        let (_, disk, store) = local_store().await;
        let (mut prefill, before) = (Prefill::default(), disk.asked(Operation::Write));
        for _ in 0..3 * SLOW_BATCHES_MIN {
            let reservation = store.core.try_reserve(meta(1, length)).unwrap();
            prefill.extend(&store.core, &[&reservation]).unwrap();
            prefill.record_sync(sync);
        }
        assert_eq!(disk.asked(Operation::Write) - before, writes);
    }
}

/// Shard 1 starts the prefill while shard 2, which follows it, is written but not committed.
async fn put_around_a_prefill(store: &Store, known: &mut BTreeMap<u64, Known>) -> Option<()> {
    let mut writers = Vec::new();
    for counter in [1, 2] {
        let mut writer = store.begin(meta(counter, 80_000)).await.ok()?;
        writer.write(content(counter, 70_000)).await.ok()?;
        writer.finish().await.ok()?;
        writers.push((counter, writer));
    }
    for (counter, writer) in writers {
        known.insert(counter, Known::Either(70_000));
        writer.commit().await.ok()?;
        known.insert(counter, Known::There(70_000));
    }
    note_put(store, known, 3, 70_000).await.then_some(())
}

#[tokio::test]
async fn a_cut_at_any_step_of_a_prefill_loses_nothing() {
    for step in 0.. {
        let disk = new_disk();
        let host = Host { random: Arc::new(AlwaysPrefills), ..Host::real() };
        let store = open_on(&host.with_disk(Arc::new(disk.boot())), 0).await;
        disk.cut_after(step, style(step));
        let mut known = BTreeMap::new();
        let is_done = put_around_a_prefill(&store, &mut known).await.is_some();
        disk.cut(style(step));
        assert_knows(&open(&disk).await, &known, &format!("cut at step {step}")).await;
        if is_done {
            assert!(step > 10, "only {step} steps");
            return;
        }
    }
}
