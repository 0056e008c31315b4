//! A disk is taken away for good while clients work: what it had is computed from the others. Then a node is emptied.

use crate::desk::{Desk, configure, plain_node};
use crate::drain;
use crate::reads::LargeReads;
use crate::traffic::{Time, Traffic};
use anyhow::{Context, Result, ensure};
use ashlar_load::workload::{self, Mode, Plan};
use ashlar_load::{Call, Client, Demo};
use http::Method;
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};

const OBJECT_BYTES: u64 = 4 << 20;
const WRITERS: u64 = 4;
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(500);
const PATIENCE: Duration = Duration::from_secs(180);
const MOVED_BYTES: &str = "ashlar_move_bytes_total";

/// Measures it.
pub(crate) async fn measure(demo: &Demo, objects: u64, usual: Duration) -> Result<Value> {
    let (desk, client) = (Desk::of(demo)?, Client::new(&demo.endpoints, demo.credentials()));
    fill(&client, objects).await?;
    desk.insist(&["job", "pause", "scrub"]).await?;
    let node = plain_node(demo)?;
    let directory = node.dirs.last().context("it has disks")?;

    let traffic = Traffic::start(client).await?;
    look_on(&desk, usual).await?;
    traffic.turn(Time::Between);
    let lost = desk.disk_in(directory).await?;
    desk.unplug(node).await?;
    configure(node, |config| {
        let disks = config.get_mut("data")?.get_mut("disks")?.as_array_mut()?;
        disks.retain(|disk| disk.as_str().map(Path::new) != Some(directory));
        Some(())
    })?;
    desk.plug_in(node).await?;

    // the first directory of a node is its own
    let disks = demo.nodes.iter().flat_map(|node| node.dirs.iter().skip(1));
    let reads = LargeReads::watch(disks.filter(|disk| *disk != directory))?;
    let (watched, before) = (reads.watched(), counted(demo, MOVED_BYTES).await?);
    desk.insist(&["disk", "lose", &lost.disk]).await?;
    traffic.turn(Time::Troubled);
    let took = until_left(&desk, &lost.disk).await?;
    let (moved, read_from) = (counted(demo, MOVED_BYTES).await? - before, reads.seen()?);
    traffic.turn(Time::Between);
    let [slots_left, slots_back] = drain::there_and_back(demo, &desk, &traffic, usual).await?;
    let clients = traffic.end().await?;
    Ok(json!({
        "slots": lost.slots,
        "lost_bytes": lost.shard_bytes,
        "rebuilt_bytes": moved,
        "seconds": took.as_secs_f64(),
        "mb_per_second": moved as f64 / 1e6 / took.as_secs_f64(),
        "disks_read": read_from,
        "disks_left": watched,
        "clients": clients.report(Time::Troubled),
        "drain": {
            "slots_left": slots_left,
            "slots_back": slots_back,
            "leaving": clients.report(Time::Leaving),
            "returning": clients.report(Time::Returning),
        },
    }))
}

async fn fill(client: &Client, objects: u64) -> Result<()> {
    let plan = Plan {
        mode: Mode::Put,
        size: OBJECT_BYTES,
        concurrency: WRITERS,
        seconds: None,
        count: Some(objects),
        objects: 0,
        verify: false,
        bucket: "filled".to_owned(),
        seed: 1,
        pids: Vec::new(),
        admin: Vec::new(),
    };
    let report = workload::run(client.clone(), plan).await?;
    ensure!(report.errors == 0, "filling the cluster: {:?}", report.first_error);
    Ok(())
}

/// Looks at the disks as often as while data moves: each look is a process that asks every node, and clients feel that too.
async fn look_on(desk: &Desk, length: Duration) -> Result<()> {
    let began = Instant::now();
    while began.elapsed() < length {
        desk.disks().await?;
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

/// Waits until no group counts on a disk any more: all that it had is elsewhere.
async fn until_left(desk: &Desk, disk: &str) -> Result<Duration> {
    let began = Instant::now();
    loop {
        let disks = desk.disks().await?;
        let lost = disks.iter().find(|line| line.disk == disk).context("a dead disk is listed")?;
        if lost.slots == 0 {
            return Ok(began.elapsed());
        }
        ensure!(
            began.elapsed() < PATIENCE,
            "{} slots are not rebuilt after {PATIENCE:?}",
            lost.slots
        );
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// What all nodes have counted under a name since each of them started.
pub(crate) async fn counted(demo: &Demo, name: &str) -> Result<u64> {
    let mut sum = 0;
    for admin in &demo.admin {
        let node = Client::new(std::slice::from_ref(admin), demo.credentials());
        let answer = node.expect(Call::new(Method::GET, "metrics", "")).await?;
        sum += counter(&String::from_utf8_lossy(&answer.body), name);
    }
    Ok(sum)
}

/// A counter without labels; one that has counted nothing is not on the page.
fn counter(page: &str, name: &str) -> u64 {
    let lines = page.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    lines.filter_map(|count| count.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_read_by_its_whole_name() {
        let page = format!("# TYPE {MOVED_BYTES} counter\n{MOVED_BYTES} 17\n{MOVED_BYTES}_x 5\n");
        assert_eq!(counter(&page, MOVED_BYTES), 17);
        assert_eq!(counter("", MOVED_BYTES), 0);
    }
}
