//! Measures what clients notice of a lost disk, of a slow node, and of shards that rot or are gone: a program of `benches/` on
//! three demos, one line of history, one section of the page.

use crate::bench::{append, described, facts, write_page};
use crate::demo::Demo;
use crate::goals::{Goal, Row, at, measure, row, table};
use crate::stages::build_dist;
use anyhow::Result;
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

const PROGRAM: &str = "ashlar-cluster-bench";
const PLACE: &str = "target/bench/cluster";

/// What one line of history is made of: the field, and the arguments. Each has a demo of its own.
const PARTS: [(&str, &str); 3] =
    [("rebuild", "rebuild"), ("slow_node", "slow-node"), ("shards", "shards --seconds 6")];

const ROWS: [Row; 20] = [
    row("Rebuild rate after losing a disk", "MB/s", Goal::None, |run| {
        at(run, "/rebuild/mb_per_second")
    }),
    row("Rebuild time", "s", Goal::None, |run| at(run, "/rebuild/seconds")),
    row("Source disks used", "", Goal::None, |run| at(run, "/rebuild/disks_read")),
    row("GET p99 before the rebuild", "ms", Goal::None, |run| {
        at(run, "/rebuild/clients/usual/get/p99_ms")
    }),
    row("GET p99 during the rebuild", "x baseline", Goal::None, |run| {
        at(run, "/rebuild/clients/get_p99_times")
    }),
    row("PUT p99 before the rebuild", "ms", Goal::None, |run| {
        at(run, "/rebuild/clients/usual/put/p99_ms")
    }),
    row("PUT p99 during the rebuild", "x baseline", Goal::None, |run| {
        at(run, "/rebuild/clients/put_p99_times")
    }),
    row("Failed requests, including the node restart", "", Goal::None, |run| {
        at(run, "/rebuild/clients/failed")
    }),
    row("GET p99, no slow node", "ms", Goal::None, |run| {
        at(run, "/slow_node/clients/usual/get/p99_ms")
    }),
    row("GET p99, one node delayed by 100 ms", "x baseline", Goal::AtMost(3.0), |run| {
        at(run, "/slow_node/clients/get_p99_times")
    }),
    row("GET p50, one node delayed by 100 ms", "ms", Goal::None, |run| {
        at(run, "/slow_node/clients/troubled/get/p50_ms")
    }),
    row("PUT p99, no slow node", "ms", Goal::None, |run| {
        at(run, "/slow_node/clients/usual/put/p99_ms")
    }),
    row("PUT p99, one node delayed by 100 ms", "x baseline", Goal::AtMost(2.0), |run| {
        at(run, "/slow_node/clients/put_p99_times")
    }),
    row("Failed requests", "", Goal::None, |run| at(run, "/slow_node/clients/failed")),
    row("GET p99, all shards intact", "ms", Goal::None, |run| {
        at(run, "/shards/off/usual/get/p99_ms")
    }),
    row("GET p99, one corrupt shard per object", "x baseline", Goal::AtMost(1.5), |run| {
        at(run, "/shards/rotting/get_p99_times")
    }),
    row("Corrupt shards repaired", "", Goal::None, |run| at(run, "/shards/healed")),
    row("GET p99, one missing shard per object", "x baseline", Goal::AtMost(1.15), |run| {
        at(run, "/shards/off/get_p99_times")
    }),
    row("Restart time of a killed node", "s", Goal::AtMost(3.0), |run| {
        at(run, "/shards/start_seconds")
    }),
    row("Failed requests", "", Goal::None, |run| {
        at(run, "/shards/off/failed") + at(run, "/shards/rotting/troubled/failed")
    }),
];

/// Of the same clients, beside the same usual figures.
const MOVES: [Row; 5] = [
    row("GET p99 while a node is drained", "x baseline", Goal::AtMost(1.5), |run| {
        at(run, "/rebuild/drain/leaving/get_p99_times")
    }),
    row("PUT p99 while a node is drained", "x baseline", Goal::AtMost(1.5), |run| {
        at(run, "/rebuild/drain/leaving/put_p99_times")
    }),
    row("GET p99 while it is refilled", "x baseline", Goal::AtMost(1.5), |run| {
        at(run, "/rebuild/drain/returning/get_p99_times")
    }),
    row("PUT p99 while it is refilled", "x baseline", Goal::AtMost(1.5), |run| {
        at(run, "/rebuild/drain/returning/put_p99_times")
    }),
    row("Failed requests", "", Goal::None, |run| {
        let failed = |way: &str| at(run, &format!("/rebuild/drain/{way}/troubled/failed"));
        failed("leaving") + failed("returning")
    }),
];

/// Measures, and writes both files.
pub(crate) fn run() -> Result<()> {
    build_dist(&[PROGRAM])?;
    let mut line = facts()?;
    line["cluster"] = json!(true);
    for (field, arguments) in PARTS {
        line[field] = on_a_demo(arguments)?;
    }
    append(&line)?;
    write_page()
}

/// Nothing of the demo is left afterwards, whatever came of it.
fn on_a_demo(arguments: &str) -> Result<Value> {
    let place = Path::new(PLACE);
    let args = ["--processes", "--no-internal-tls", "--port", "9400"];
    let demo = Demo::start(Path::new("target/dist/ashlar"), place, &args)?;
    let measured = measure(PROGRAM, &format!("{arguments} --demo-json {}", demo.json.display()));
    // its nodes are processes of their own: only a stop ends them
    let stopped = demo.stop();
    fs::remove_dir_all(place)?;
    let measured = measured?;
    stopped?;
    Ok(measured)
}

/// The section of the newest run; nothing where there is none.
pub(crate) fn section(page: &mut String, lines: &[Value]) -> Result<()> {
    let Some(run) = lines.iter().rev().find(|run| run["cluster"] == true) else { return Ok(()) };
    writeln!(
        page,
        "\n## Latency during failures\n\n`cargo xtask bench cluster` runs a demo with one process per node and internal TLS off. Eight readers and \
         four writers use 128 KiB objects, pause between requests and verify every byte. `ashlar disk ls` runs twice a second before and during \
         moves. The lost disk had {:.0} MB in {} slots, and {} other disks held related shards. Rebuilds do not yield to clients.\n",
        at(run, "/rebuild/lost_bytes") / 1e6,
        at(run, "/rebuild/slots"),
        at(run, "/rebuild/disks_left"),
    )?;
    writeln!(page, "{}\n", described(run))?;
    table(page, run, &ROWS)?;
    // older lines of the history do not have it
    if MOVES.iter().all(|moves| moves.is_known(run)) {
        writeln!(page, "\nDraining a node and returning it to service:\n")?;
        table(page, run, &MOVES)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_section_compares_what_clients_notice_with_the_goals() {
        let mut page = String::new();
        section(&mut page, &[json!({ "store": true })]).unwrap();
        assert_eq!(page, "");
        let mut run = json!({
            "cluster": true,
            "rebuild": { "lost_bytes": 64e6, "clients": { "get_p99_times": 1.2, "put_p99_times": 3.0 } },
        });
        section(&mut page, std::slice::from_ref(&run)).unwrap();
        assert!(page.contains("had 64 MB"), "{page}");
        assert!(page.contains("| GET p99 during the rebuild | 1.20 x baseline |  |  |"));
        let put = "| PUT p99 during the rebuild | 3.00 x baseline |  |  |";
        assert!(page.contains(put) && !page.contains("drained"), "{page}");
        let way = json!({ "get_p99_times": 1.2, "put_p99_times": 1, "troubled": { "failed": 0 } });
        run["rebuild"]["drain"] = json!({ "leaving": way, "returning": way });
        run["shards"] = json!({ "start_seconds": 4.5, "off": { "get_p99_times": 1.1 } });
        section(&mut page, &[run]).unwrap();
        let met = "| GET p99 while a node is drained | 1.20 x baseline | <= 1.5 | met |";
        assert!(page.contains(met), "{page}");
        let gone = "| GET p99, one missing shard per object | 1.10 x baseline | <= 1.15 | met |";
        assert!(page.contains(gone) && page.contains("| 4.50 s | <= 3 | missed, 1.5x |"), "{page}");
    }
}
