//! What compaction writes while shards are replaced by others, on a disk that is 40 % full and on one that is 70 % full.

use crate::small_disk::SmallDisk;
use crate::subject::{Until, clear, clients, content, key, meta, open, round};
use anyhow::Result;
use ashlar_host::Host;
use ashlar_store::{Store, StoreConfig};
use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use serde_json::{Map, Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

const DISK_BYTES: u64 = 1 << 30;
/// Segments and reserve are so many times smaller than the usual ones: as on a disk of 16 GiB, which has as many. Where there are
/// fewer, the eight that compaction takes at once are so much of the disk that some of them have little garbage.
const SCALE: u64 = 16;
const SHARD_BYTES: usize = 4096;
/// What a shard of that length takes in a segment.
const SPAN_BYTES: u64 = 4224;
const WRITERS: u64 = 256;
/// Deleted at once.
const DELETED: u64 = 64;

/// Which shards die.
#[derive(Clone, Copy)]
enum Dying {
    /// Any is as likely as any other: the hardest case, in which no order of segments helps.
    Any,
    /// Nine of ten are among the youngest tenth, as where most is temporary.
    MostlyYoung,
}

/// Name, how full the disk is in percent, and which shards die.
const CASES: [(&str, u64, Dying); 4] = [
    ("any_40", 40, Dying::Any),
    ("mostly_young_40", 40, Dying::MostlyYoung),
    ("any_70", 70, Dying::Any),
    ("mostly_young_70", 70, Dying::MostlyYoung),
];

/// Each case on a disk of its own. `turns`: how often as many shards are replaced as there are.
pub(crate) async fn measure(dir: &Path, turns: u64) -> Result<Value> {
    let mut report = Map::new();
    for (name, percent, dying) in CASES {
        let disk = dir.join(name);
        report.insert(name.to_owned(), measure_one(&disk, percent, dying, turns).await?);
        clear(&disk)?;
    }
    Ok(Value::Object(report))
}

async fn measure_one(dir: &Path, percent: u64, dying: Dying, turns: u64) -> Result<Value> {
    std::fs::create_dir_all(dir)?;
    let host = Host::real().with_disk(Arc::new(SmallDisk { total_bytes: DISK_BYTES }));
    let usual = StoreConfig::new(dir);
    let config = StoreConfig {
        small_segment_bytes: usual.small_segment_bytes / SCALE,
        reserve_bytes: usual.reserve_bytes / SCALE,
        ..usual
    };
    let (store, _) = open(&host, config).await?;
    let (shards, bytes) = (DISK_BYTES * percent / 100 / SPAN_BYTES, content(SHARD_BYTES));
    put(&store, 0, shards, &bytes).await?;
    let living = Living {
        shards: (0..shards).map(Some).collect(),
        dead: 0,
        random: ChaCha8Rng::seed_from_u64(1),
    };
    let mut churn = Churn { store, bytes, dying, living, next: shards };
    // at first there is room that was never used, and what lies together is of one age: that says nothing of later
    churn.replace(turns * shards).await?;
    let (from, moved, began) = (churn.next, churn.store.space().moved_bytes, Instant::now());
    churn.replace(turns * shards).await?;
    let (replaced, took) = (churn.next - from, began.elapsed());
    let moved = churn.store.space().moved_bytes - moved;
    churn.store.close().await;
    Ok(json!({
        "write_amplification": round(1.0 + moved as f64 / (replaced * SPAN_BYTES) as f64),
        "replaced_per_second": (replaced as f64 / took.as_secs_f64()).round(),
    }))
}

/// A disk on which as many shards come as go.
struct Churn {
    store: Store,
    bytes: Bytes,
    dying: Dying,
    living: Living,
    /// The number of the next one.
    next: u64,
}

impl Churn {
    /// At least so many.
    async fn replace(&mut self, count: u64) -> Result<()> {
        let end = self.next + count;
        while self.next < end {
            for _ in 0..WRITERS / DELETED {
                let dead = self.living.take(self.dying, DELETED);
                let keys: Vec<_> = dead.into_iter().map(key).collect();
                self.store.delete_many(&keys).await.into_iter().collect::<Result<Vec<_>, _>>()?;
            }
            put(&self.store, self.next, WRITERS, &self.bytes).await?;
            self.living.shards.extend((self.next..self.next + WRITERS).map(Some));
            self.next += WRITERS;
        }
        Ok(())
    }
}

/// A disk that says that it is full ends the run: it is not.
async fn put(store: &Store, first: u64, count: u64, bytes: &Bytes) -> Result<()> {
    let (store, bytes) = (store.clone(), bytes.clone());
    let put = move |number| {
        let (store, bytes) = (store.clone(), bytes.clone());
        async move { Ok(store.put_small(meta(first + number, 0), bytes).await?) }
    };
    clients(WRITERS, Until::Done(count), put).await.map(drop)
}

/// In the order in which they came, with gaps where some have died.
struct Living {
    shards: Vec<Option<u64>>,
    dead: usize,
    random: ChaCha8Rng,
}

impl Living {
    fn take(&mut self, dying: Dying, count: u64) -> Vec<u64> {
        let mut taken = Vec::new();
        while (taken.len() as u64) < count {
            let at = self.choose(dying);
            taken.extend(self.shards[at].take());
        }
        self.dead += taken.len();
        if self.dead * 4 > self.shards.len() {
            self.shards.retain(Option::is_some);
            self.dead = 0;
        }
        taken
    }

    fn choose(&mut self, dying: Dying) -> usize {
        let all = self.shards.len();
        let some = match dying {
            Dying::MostlyYoung if !self.next().is_multiple_of(10) => all / 10,
            Dying::MostlyYoung | Dying::Any => all,
        };
        all - 1 - self.next() % some
    }

    fn next(&mut self) -> usize {
        self.random.next_u32() as usize
    }
}
