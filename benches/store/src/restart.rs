//! How long a disk takes to open: after a clean stop, and after a crash at the worst moment, just before a checkpoint.
//! Each life is a process of its own, and the page cache is empty, as after a restart of the machine.

use crate::subject::{Until, clients, content, forget_pages, meta, open as open_store, round};
use anyhow::{Context, Result, ensure};
use ashlar_catalog_bench::process::{cpu_seconds, resident_bytes};
use ashlar_host::Host;
use ashlar_store::StoreConfig;
use serde_json::{Value, json};
use std::ops::Range;
use std::path::Path;
use std::process::Command;

const SHARD_BYTES: usize = 1024;
/// As many as a busy node has under way.
const WRITERS: u64 = 512;

/// Puts shards, opens, puts some more, dies, opens again.
pub(crate) fn measure(dir: &Path, shards: u64) -> Result<Value> {
    child(dir, &["fill", "--from", "0", "--to", &shards.to_string()])?;
    let clean = opened(dir)?;
    ensure!(clean["clean"] == true, "it was closed: {clean}");
    // the next checkpoint is taken after 65,536 records
    let more = (shards + 65_000).to_string();
    child(dir, &["fill", "--from", &shards.to_string(), "--to", &more, "--crash"])?;
    let crashed = opened(dir)?;
    ensure!(crashed["clean"] == false, "it was killed: {crashed}");
    Ok(json!({ "shards": shards, "clean": clean, "crashed": crashed }))
}

pub(crate) fn opened(dir: &Path) -> Result<Value> {
    forget_pages(dir)?;
    serde_json::from_str(&child(dir, &["open"])?).context("a report of an open disk")
}

/// Runs a part in another process; what it said.
pub(crate) fn child(dir: &Path, args: &[&str]) -> Result<String> {
    let output =
        Command::new(std::env::current_exe()?).args(args).arg("--dir").arg(dir).output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {said}", args.join(" "));
    Ok(String::from_utf8(output.stdout)?)
}

/// Puts shards; then closes the disk, or not.
pub(crate) async fn fill(dir: &Path, counters: Range<u64>, is_crash: bool) -> Result<()> {
    let (store, _) = open_store(&Host::real(), StoreConfig::new(dir)).await?;
    let (writing, bytes, first) = (store.clone(), content(SHARD_BYTES), counters.start);
    let put = move |number| {
        let (store, bytes) = (writing.clone(), bytes.clone());
        async move { Ok(store.put_small(meta(first + number, 0), bytes).await?) }
    };
    clients(WRITERS, Until::Done(counters.end - first), put).await?;
    if !is_crash {
        store.close().await;
    }
    std::process::exit(0)
}

/// Opens the disk; the process ends without closing it.
pub(crate) async fn open(dir: &Path) -> Result<Value> {
    let (memory, cpu) = (resident_bytes(), cpu_seconds());
    let (store, took) = open_store(&Host::real(), StoreConfig::new(dir)).await?;
    let cpu = cpu_seconds() - cpu;
    let (recovered, shards) = (store.recovered(), store.usage().shards);
    ensure!(recovered.damaged == 0, "shards were lost: {recovered:?}");
    let memory = resident_bytes().saturating_sub(memory);
    Ok(json!({
        "seconds": round(took.as_secs_f64()),
        "cpu_seconds": round(cpu),
        "clean": recovered.clean,
        "shards": shards,
        "records": recovered.records,
        "scanned_bytes": recovered.scanned_bytes,
        "bytes_per_shard": (memory as f64 / shards as f64).round(),
    }))
}
