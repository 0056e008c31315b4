//! Measures the shard store of one disk: a program of `benches/`, one line of history, one section of the page.

use crate::bench::{append, described, facts, write_page};
use crate::goals::{Goal, Row, at, measure, row, table};
use crate::stages::build_dist;
use anyhow::Result;
use serde_json::{Value, json};
use std::fmt::Write as _;

const PROGRAM: &str = "ashlar-store-bench";

/// What one line of history is made of: the field, and the arguments.
const PARTS: [(&str, &str); 3] =
    [("load", "load --seconds 10"), ("restart", "restart --shards 1000000"), ("churn", "churn")];

const ROWS: [Row; 21] = [
    row("4 KiB shard writes, 32 writers", "/s", Goal::AtLeast(15_000.0), |run| {
        at(run, "/load/small_writes/operations_per_second")
    }),
    row("… syncs per shard", "", Goal::None, |run| at(run, "/load/small_writes/syncs_per_shard")),
    row("… CPU per shard, including the writer", "us", Goal::None, |run| {
        at(run, "/load/small_writes/cpu_us_per_operation")
    }),
    row("… write amplification", "", Goal::AtMost(3.3), |run| {
        at(run, "/load/small_writes/written_factor")
    }),
    row("16 MiB shard writes, 8 writers", "GiB/s", Goal::None, |run| {
        at(run, "/load/large_writes/gib_per_second")
    }),
    row("… CPU", "s/GiB", Goal::None, |run| at(run, "/load/large_writes/cpu_seconds_per_gib")),
    row("… write amplification", "", Goal::AtMost(1.02), |run| {
        at(run, "/load/large_writes/written_factor")
    }),
    row("4 KiB shard reads, 32 readers", "/s", Goal::None, |run| {
        at(run, "/load/small_reads/operations_per_second")
    }),
    row("… CPU per shard, including the reader", "us", Goal::None, |run| {
        at(run, "/load/small_reads/cpu_us_per_operation")
    }),
    row("16 MiB shard reads, 8 readers", "GiB/s", Goal::None, |run| {
        at(run, "/load/large_reads/gib_per_second")
    }),
    row("… CPU", "s/GiB", Goal::None, |run| at(run, "/load/large_reads/cpu_seconds_per_gib")),
    row("Scrub", "GiB/s", Goal::None, |run| at(run, "/load/scrub/gib_per_second")),
    row("… CPU", "s/GiB", Goal::None, |run| at(run, "/load/scrub/cpu_seconds_per_gib")),
    row("Open after a clean stop", "s", Goal::AtMost(10.0), |run| {
        at(run, "/restart/clean/seconds")
    }),
    row("Open after a crash", "s", Goal::AtMost(30.0), |run| at(run, "/restart/crashed/seconds")),
    row("Memory per shard after opening", "bytes", Goal::None, |run| {
        at(run, "/restart/clean/bytes_per_shard")
    }),
    row(
        "Write amplification with compaction, 40% full, uniform deletion",
        "times",
        Goal::AtMost(1.3),
        |run| at(run, "/churn/any_40/write_amplification"),
    ),
    row("… mostly recent shards deleted", "times", Goal::AtMost(1.3), |run| {
        at(run, "/churn/mostly_young_40/write_amplification")
    }),
    row(
        "Write amplification with compaction, 70% full, uniform deletion",
        "times",
        Goal::Floor(2.2),
        |run| at(run, "/churn/any_70/write_amplification"),
    ),
    row("… mostly recent shards deleted", "times", Goal::Floor(1.5), |run| {
        at(run, "/churn/mostly_young_70/write_amplification")
    }),
    row("Shards replaced, 70% full, uniform deletion", "/s", Goal::None, |run| {
        at(run, "/churn/any_70/replaced_per_second")
    }),
];

/// Measures, and writes both files.
pub(crate) fn run() -> Result<()> {
    build_dist(&[PROGRAM])?;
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
        "\n## Shard store\n\n`cargo xtask bench store` runs one disk and its clients in one process, syncing every write. Reads hit the page \
         cache; scrubs and restarts do not. The disk held {} shards after the clean stop and {} after the crash, which came just before a \
         checkpoint. With uniform deletion, the amplification goal of 1.3 is [attainable](../docs/internals/shard-store.md#compaction) only below \
         about 50% utilisation.\n",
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
        let written = "| 4 KiB shard writes, 32 writers | 30000.00 /s | >= 15000 | met |";
        assert!(page.contains(written), "{page}");
        assert!(page.contains("| Open after a crash | 60.00 s | <= 30 | missed, 2.0x |"), "{page}");
        assert!(page.contains("| 2.42 times | model minimum 2.2 | 1.1x minimum |"), "{page}");
        assert!(!page.contains("Open after a clean stop"), "it was not measured: {page}");
    }
}
