//! The store that is measured, its shards, and many clients at once.

use anyhow::{Context, Result};
use ashlar_catalog_bench::Timings;
use ashlar_host::Host;
use ashlar_store::{Owner, ShardKey, ShardMeta, Store, StoreConfig};
use ashlar_types::{BucketId, ClusterId, Epoch, ExtentId, NodeId, PgId, Profile, SessionId, Slot};
use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Opens it, or makes it; how long that took.
pub(crate) async fn open(host: &Host, config: StoreConfig) -> Result<(Store, Duration)> {
    let owner = Owner { cluster: ClusterId(1), node: NodeId(1) };
    let (opening, began) = (host.clone(), Instant::now());
    let opened = host
        .tasks
        .run_blocking(move || Store::open(&opening, config, owner))
        .await
        .inspect(Store::coalesce_writes);
    Ok((opened?, began.elapsed()))
}

/// The name of a shard; one gateway has written all of them.
pub(crate) fn key(counter: u64) -> ShardKey {
    ShardKey { extent: ExtentId { session: SessionId(1), counter }, slot: Slot(0) }
}

pub(crate) fn meta(counter: u64, length: u64) -> ShardMeta {
    ShardMeta {
        key: key(counter),
        profile: Profile::RS_4_2,
        pg: PgId(1),
        pg_epoch: Epoch(1),
        bucket: BucketId(1),
        length,
        created_ms: 0,
    }
}

/// Bytes that nothing compresses.
pub(crate) fn content(length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    ChaCha8Rng::seed_from_u64(0).fill_bytes(&mut bytes);
    bytes.into()
}

/// Until when clients work.
#[derive(Clone, Copy)]
pub(crate) enum Until {
    Passed(Duration),
    /// So many times, all together.
    Done(u64),
}

/// So many clients at once, each of which waits for each of its acts; each act gets a number of its own, from 0 on.
pub(crate) async fn clients<F>(
    count: u64,
    until: Until,
    act: impl Fn(u64) -> F + Clone + Send + 'static,
) -> Result<Timings>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let mut timings = Timings::default();
    let (next, began) = (Arc::new(AtomicU64::new(0)), Instant::now());
    let mut working = JoinSet::new();
    for _ in 0..count {
        let (next, act) = (next.clone(), act.clone());
        working.spawn(async move {
            let mut took = Vec::new();
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                let is_over = match until {
                    Until::Passed(span) => began.elapsed() >= span,
                    Until::Done(count) => number >= count,
                };
                if is_over {
                    return anyhow::Ok(took);
                }
                let began = Instant::now();
                act(number).await?;
                took.push(began.elapsed());
            }
        });
    }
    while let Some(done) = working.join_next().await {
        done.context("a client has panicked")??.into_iter().for_each(|took| timings.note(took));
    }
    Ok(timings)
}

/// Removes all that a run has made.
pub(crate) fn clear(dir: &Path) -> Result<()> {
    if dir.exists() {
        std::fs::remove_dir_all(dir)?;
    }
    Ok(())
}

/// Has the system forget the files below a directory, so that they are read from the disk again.
pub(crate) fn forget_pages(dir: &Path) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            forget_pages(&path)?;
            continue;
        }
        let file = std::fs::File::open(&path)?;
        // what is not on the disk yet cannot be forgotten
        file.sync_all()?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}

/// As a JSON number that people can read.
pub(crate) fn round(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}
