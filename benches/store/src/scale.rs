//! Memory, opening time and request costs of one store with many shards. Each phase is a separate process.

use crate::restart::{child, opened};
use crate::subject::{Until, clients, content, forget_pages, meta, open, round};
use anyhow::{Result, ensure};
use ashlar_catalog_bench::process::resident_bytes;
use ashlar_host::Host;
use ashlar_store::{ShardMeta, Store, StoreConfig};
use ashlar_types::{PgId, SessionId, Slot};
use serde_json::{Value, json};
use std::ops::Range;
use std::path::Path;
use std::time::Instant;

/// Small, so that the index dominates and 20 million shards fit in 8 GB.
const SHARD_BYTES: usize = 64;
const GATEWAYS: u64 = 4;
const GROUPS: u32 = 64;
const CLIENTS: u64 = 32;
const FILL_CLIENTS: u64 = 512;
const GETS: u64 = 100_000;
/// One checkpoint, and most of the way to the next.
const PUTS: u64 = 125_000;

pub(crate) fn measure(dir: &Path, shards: u64) -> Result<Value> {
    ensure!(shards > 0, "--shards must be at least 1");
    let phase = |name| -> Result<Value> {
        Ok(serde_json::from_str(&child(dir, &[name, &shards.to_string()])?)?)
    };
    let fill = phase("scale-fill")?;
    let mut index_bytes = 0;
    for file in std::fs::read_dir(dir.join("idx"))? {
        index_bytes += file?.metadata()?.len();
    }
    forget_pages(dir)?;
    let mut report = phase("scale-serve")?;
    report["fill"] = fill;
    report["index_disk_bytes"] = index_bytes.into();
    report["crashed"] = opened(dir)?;
    ensure!(report["crashed"]["shards"] == shards + PUTS, "shards were lost: {report}");
    Ok(report)
}

pub(crate) async fn fill(dir: &Path, shards: u64) -> Result<Value> {
    let (store, _) = open(&Host::real(), StoreConfig::new(dir)).await?;
    let mut report = put(&store, FILL_CLIENTS, 0..shards).await?;
    let began = Instant::now();
    store.close().await;
    report["close_seconds"] = round(began.elapsed().as_secs_f64()).into();
    Ok(report)
}

/// Opens the store, reads random shards, lists every slot's first page and writes. It does not close the store.
pub(crate) async fn serve(dir: &Path, shards: u64) -> Result<Value> {
    let baseline = resident_bytes();
    let memory = || resident_bytes().saturating_sub(baseline);
    let (store, took) = open(&Host::real(), StoreConfig::new(dir)).await?;
    ensure!(store.recovered().clean, "the store was not closed cleanly");
    let (after_open, reader) = (memory(), store.clone());
    let get = move |number: u64| {
        let (store, key) = (reader.clone(), shard(scatter(number) % shards).key);
        async move { Ok(store.read(key, 0, SHARD_BYTES as u64).await.map(drop)?) }
    };
    let get_cold = clients(CLIENTS, Until::Done(GETS), get.clone()).await?.report(1);
    let get_warm = clients(CLIENTS, Until::Done(GETS), get).await?.report(1);
    let (after_gets, began) = (memory(), Instant::now());
    for pg in (0..GROUPS).map(PgId) {
        store.slot_page(pg, Slot(0), None, 1000).await?;
    }
    let list_ms = began.elapsed().as_secs_f64() * 1e3 / f64::from(GROUPS);
    let put = put(&store, CLIENTS, shards..shards + PUTS).await?;
    Ok(json!({
        "shards": shards,
        "open_seconds": round(took.as_secs_f64()),
        "memory_bytes": { "after_open": after_open, "after_gets": after_gets, "after_puts": memory() },
        "get_cold": get_cold,
        "get_warm": get_warm,
        "list_page_ms": round(list_ms),
        "put": put,
    }))
}

async fn put(store: &Store, writers: u64, numbers: Range<u64>) -> Result<Value> {
    let (store, bytes, first) = (store.clone(), content(SHARD_BYTES), numbers.start);
    let put = move |number: u64| {
        // Distinct content gives distinct checksums, which the index cannot compress.
        let bytes = [&number.to_le_bytes(), &bytes[8..]].concat();
        let store = store.clone();
        async move { Ok(store.put_small(shard(first + number), bytes.into()).await?) }
    };
    Ok(clients(writers, Until::Done(numbers.end - first), put).await?.report(1))
}

fn shard(number: u64) -> ShardMeta {
    let mut shard = meta(number, SHARD_BYTES as u64);
    shard.key.extent.session = SessionId(number % GATEWAYS);
    shard.pg = PgId(u32::from(scatter(number).to_le_bytes()[0]) % GROUPS);
    shard.created_ms = number;
    shard
}

fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24
}
