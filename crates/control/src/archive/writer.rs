//! Archives the ranges that this node leads, and reports how far behind they are.

use super::peers::Peers;
use super::progress::{LedRange, Progress};
use super::sender::Sender;
use ashlar_host::Readiness;
use ashlar_meta::MetaNode;
use ashlar_types::{DiskId, RangeId, bug};
use futures::StreamExt;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

const TICK: Duration = Duration::from_millis(500);
/// Entries of this size are sent without waiting for more.
const BATCH_BYTES: usize = 1 << 20;
const BASES_AT_ONCE: usize = 4;

/// Runs until it is dropped.
pub(super) async fn run(peers: Arc<Peers>, meta: Arc<MetaNode>, readiness: Readiness) {
    let bases = Semaphore::new(BASES_AT_ONCE);
    let mut ranges = FuturesUnordered::new();
    loop {
        let has_disks = peers.client.map().wide.is_some();
        for range in meta.led_ranges().into_iter().filter(|_| has_disks) {
            if let Entry::Vacant(vacant) = peers.led.lock().entry(range)
                && let Some(source) = meta.archive_source(range)
            {
                let led = vacant
                    .insert(Arc::new(LedRange { source, progress: watch::Sender::default() }));
                ranges.push(archive_range(&peers, led.clone(), &bases));
            }
        }
        report(&peers, &readiness);
        run_for_a_tick(&peers, &mut ranges).await;
    }
}

async fn archive_range(peers: &Peers, led: Arc<LedRange>, bases: &Semaphore) {
    tokio::select! {
        biased;
        () = run_senders(peers, &led, bases) => {}
        () = clear_entries(peers, &led) => {}
    }
    peers.led.lock().remove(&led.source.stream().range);
}

/// Keeps one sender running for each planned copy, while this node leads.
async fn run_senders(peers: &Peers, led: &Arc<LedRange>, bases: &Semaphore) {
    let mut senders = FuturesUnordered::new();
    let mut running: BTreeMap<DiskId, AbortHandle> = BTreeMap::new();
    while let Some(applied) = led.source.applied() {
        led.progress.send_modify(|progress| update(peers, led, progress, applied));
        let disks: Vec<DiskId> = led.progress.borrow().copies.keys().copied().collect();
        running
            .iter()
            .filter(|(disk, _)| !disks.contains(disk))
            .for_each(|(_, sender)| sender.abort());
        running.retain(|disk, _| disks.contains(disk));
        for disk in disks {
            running.entry(disk).or_insert_with(|| {
                let (sender, handle) = abortable(Sender::new(peers, led, bases, disk).run());
                senders.push(sender);
                handle
            });
        }
        run_for_a_tick(peers, &mut senders).await;
    }
}

fn update(peers: &Peers, led: &LedRange, progress: &mut Progress, applied: u64) {
    let now = peers.host.clock.now();
    progress.plan(&peers.client.map(), &peers.client.devices(), led.source.stream().range, now);
    progress.observe(applied, now);
    led.source.release(progress.delivered().unwrap_or(0));
    if led.source.buffered_bytes() >= BATCH_BYTES {
        progress.requested = progress.requested.max(applied);
    }
}

/// Clears requested entries for sending. Whatever they reference was committed in the root before they were applied, so a flush
/// of the root that starts afterwards includes it.
async fn clear_entries(peers: &Peers, led: &LedRange) {
    loop {
        let index = led
            .until(|progress| Some(progress.requested).filter(|index| *index > progress.cleared))
            .await;
        let is_independent =
            led.source.stream().range == RangeId::ROOT || bug!("archived-before-the-root");
        if !is_independent && let Err(fault) = peers.flush_root().await {
            led.progress.send_modify(|progress| progress.root_fault = Some(fault));
            peers.host.clock.sleep(TICK).await;
        } else {
            led.progress
                .send_modify(|progress| (progress.cleared, progress.root_fault) = (index, None));
        }
    }
}

fn report(peers: &Peers, readiness: &Readiness) {
    let now = peers.host.clock.now();
    let (mut oldest, mut problems) = (Duration::ZERO, Vec::new());
    for (range, led) in peers.led.lock().iter() {
        let progress = led.progress.borrow();
        oldest = oldest.max(progress.age(now));
        problems.extend(
            progress.problem(now).map(|problem| (progress.age(now), format!("{range} {problem}"))),
        );
    }
    metrics::gauge!("ashlar_metadata_archive_age_seconds").set(oldest.as_secs_f64());
    let remark = problems.iter().max().map(|(_, worst)| match problems.len() {
        1 => worst.clone(),
        count => format!("{worst}; {count} ranges are affected"),
    });
    readiness.remark("metadata archive", remark);
}

async fn run_for_a_tick(peers: &Peers, tasks: &mut FuturesUnordered<impl Future>) {
    let mut tick = peers.host.clock.tick(TICK);
    loop {
        tokio::select! {
            biased;
            () = &mut tick => return,
            Some(_) = tasks.next() => {}
        }
    }
}
