//! Measures the shard store of one disk: a program of `benches/`, one line of history, one section of the page.

use crate::bench::{append, described, facts, write_page};
use crate::goals::{Goal, Row, at, measure, row, table};
use crate::stages::build_release;
use anyhow::Result;
use serde_json::{Value, json};
use std::fmt::Write as _;

const PROGRAM: &str = "ashlar-store-bench";

/// What one line of history is made of: the field, and the arguments.
const PARTS: [(&str, &str); 3] =
    [("load", "load --seconds 10"), ("restart", "restart --shards 1000000"), ("churn", "churn")];

const ROWS: [Row; 21] = [
    row("shards of 4 KiB written, 32 writers", "/s", Goal::AtLeast(15_000.0), |run| {
        at(run, "/load/small_writes/operations_per_second")
    }),
    row("syncs for one of them", "", Goal::None, |run| {
        at(run, "/load/small_writes/syncs_per_shard")
    }),
    row("CPU for one of them, and its writer", "us", Goal::None, |run| {
        at(run, "/load/small_writes/cpu_us_per_operation")
    }),
    row("bytes given to the disk for a byte of them", "", Goal::AtMost(3.3), |run| {
        at(run, "/load/small_writes/written_factor")
    }),
    row("shards of 16 MiB written, 8 writers", "GiB/s", Goal::None, |run| {
        at(run, "/load/large_writes/gib_per_second")
    }),
    row("CPU for them", "s/GiB", Goal::None, |run| {
        at(run, "/load/large_writes/cpu_seconds_per_gib")
    }),
    row("bytes given to the disk for a byte of them", "", Goal::AtMost(1.02), |run| {
        at(run, "/load/large_writes/written_factor")
    }),
    row("shards of 4 KiB read, 32 readers", "/s", Goal::None, |run| {
        at(run, "/load/small_reads/operations_per_second")
    }),
    row("CPU for one of them, and its reader", "us", Goal::None, |run| {
        at(run, "/load/small_reads/cpu_us_per_operation")
    }),
    row("shards of 16 MiB read, 8 readers", "GiB/s", Goal::None, |run| {
        at(run, "/load/large_reads/gib_per_second")
    }),
    row("CPU for them", "s/GiB", Goal::None, |run| {
        at(run, "/load/large_reads/cpu_seconds_per_gib")
    }),
    row("scrub, from the disk", "GiB/s", Goal::None, |run| at(run, "/load/scrub/gib_per_second")),
    row("CPU for it", "s/GiB", Goal::None, |run| at(run, "/load/scrub/cpu_seconds_per_gib")),
    row("open after a clean stop", "s", Goal::AtMost(10.0), |run| {
        at(run, "/restart/clean/seconds")
    }),
    row("open after a crash", "s", Goal::AtMost(30.0), |run| at(run, "/restart/crashed/seconds")),
    row("memory for a shard, after an open", "bytes", Goal::None, |run| {
        at(run, "/restart/clean/bytes_per_shard")
    }),
    row("written with compaction, 40 % full, any shard dies", "times", Goal::AtMost(1.3), |run| {
        at(run, "/churn/any_40/write_amplification")
    }),
    row("… most die young", "times", Goal::AtMost(1.3), |run| {
        at(run, "/churn/mostly_young_40/write_amplification")
    }),
    row("written with compaction, 70 % full, any shard dies", "times", Goal::Floor(2.2), |run| {
        at(run, "/churn/any_70/write_amplification")
    }),
    row("… most die young", "times", Goal::Floor(1.5), |run| {
        at(run, "/churn/mostly_young_70/write_amplification")
    }),
    row("shards replaced meanwhile, 70 % full, any dies", "/s", Goal::None, |run| {
        at(run, "/churn/any_70/replaced_per_second")
    }),
];

/// Measures, and writes both files.
pub(crate) fn run() -> Result<()> {
    build_release(&[PROGRAM])?;
    let mut line = facts()?;
    line["store"] = json!(true);
    for (field, arguments) in PARTS {
        line[field] = measure(PROGRAM, arguments)?;
    }
    append(&line)?;
    write_page()
}

/// The section of the newest run; nothing where there is none.
pub(crate) fn section(page: &mut String, lines: &[Value]) -> Result<()> {
    let Some(run) = lines.iter().rev().find(|run| run["store"] == true) else { return Ok(()) };
    writeln!(
        page,
        "\n## The shard store of one disk\n\nWritten by `cargo xtask bench store`. Every shard is on stable storage before its writer goes on; the clients run in the \
         same process. Reads come from the page cache, the scrub and a restart from the disk. {} shards were there when it was opened after a clean stop, {} after the \
         crash, just before the next checkpoint. Compaction may write 0.3 for each byte that is put. That can be reached where less than half of the disk is full; on a fuller \
         one no choice of segments writes as little, if any shard dies as likely as any other ([ADR 11](adr/0011-what-compaction-keeps-and-when-it-runs.md)).\n",
        at(run, "/restart/clean/shards"),
        at(run, "/restart/crashed/shards"),
    )?;
    writeln!(page, "{}\n", described(run))?;
    table(page, run, &ROWS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_section_stands_on_the_page_when_there_are_figures() {
        let mut page = String::new();
        section(&mut page, &[json!({ "plane": true })]).unwrap();
        assert_eq!(page, "");
        let run = json!({
            "store": true,
            "load": { "small_writes": { "operations_per_second": 30_000.0 } },
            "restart": { "crashed": { "seconds": 60.0 } },
            "churn": { "any_70": { "write_amplification": 2.42 } },
        });
        section(&mut page, &[run]).unwrap();
        let written = "| shards of 4 KiB written, 32 writers | 30000.00 /s | >= 15000 | met |";
        assert!(page.contains(written), "{page}");
        assert!(page.contains("| open after a crash | 60.00 s | <= 30 | missed, 2.0x |"), "{page}");
        assert!(page.contains("| 2.42 times | 2.2 is the least | 1.1x that |"), "{page}");
        assert!(!page.contains("open after a clean stop"), "it was not measured: {page}");
    }
}
