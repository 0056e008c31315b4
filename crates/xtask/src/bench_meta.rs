//! Measures the metadata plane of a release build: three programs of `benches/`, one line of history, one section of
//! the page.

use crate::bench::{append, described, facts, write_page};
use crate::goals::{Goal, Row, at, measure, row, table};
use crate::stages::build_dist;
use anyhow::Result;
use serde_json::{Value, json};
use std::fmt::Write as _;

/// What one line of history is made of: the field, the program, its arguments.
const PARTS: [(&str, &str, &str); 5] = [
    ("load", "ashlar-meta-bench", "load --seconds 10"),
    ("idle", "ashlar-meta-bench", "idle"),
    ("lists", "ashlar-catalog-bench", "lists --keys 1000000 --between 1000000"),
    ("engines", "ashlar-catalog-bench", "engines --records 200000 --json"),
    ("instructions", "ashlar-icount", ""),
];

/// What the ordinary run has no time for: it has a run, a line of history and a section of its own.
pub(crate) struct Long {
    /// Of the line.
    field: &'static str,
    program: &'static str,
    arguments: &'static str,
    /// The heading, and what is to be known of the run.
    text: &'static str,
    rows: &'static [Row],
}

/// Pages of a bucket that takes minutes to fill, and gigabytes of disk. Nothing lies between its keys.
pub(crate) const LISTS: Long = Long {
    field: "long_lists",
    program: "ashlar-catalog-bench",
    arguments: "lists --keys 10000000 --between 1000",
    text: "Listing ten million keys\n\n`cargo xtask bench lists` takes several minutes and a few gigabytes of disk space.",
    rows: &[
        row("Listing 1,000 of 10,000 keys, p50", "us", Goal::AtMost(8000.0), |run| {
            at(run, "/long_lists/small/p50_us")
        }),
        row("Listing 1,000 of 10,000,000 keys, p50", "us", Goal::AtMost(8000.0), |run| {
            at(run, "/long_lists/large/p50_us")
        }),
        row("… relative to the small bucket", "x baseline", Goal::AtMost(1.5), |run| {
            at(run, "/long_lists/large/p50_us") / at(run, "/long_lists/small/p50_us")
        }),
    ],
};

/// Replicas that have been idle for longer than it takes until they have touched all of their memory.
pub(crate) const IDLE: Long = Long {
    field: "long_idle",
    program: "ashlar-meta-bench",
    arguments: "idle --seconds 620",
    text: "Idle replicas\n\n`cargo xtask bench idle` measures replicas after ten idle minutes.",
    rows: &[
        row("Memory per idle replica", "KiB", Goal::AtMost(100.0), |run| {
            at(run, "/long_idle/kib_per_replica")
        }),
        row("CPU per idle replica", "us/s", Goal::None, |run| {
            at(run, "/long_idle/cpu_us_per_second_per_replica")
        }),
    ],
};

/// How much longer a page takes than one of the small bucket.
fn times_the_small(run: &Value, which: &str) -> f64 {
    at(run, &format!("/lists/{which}/p50_us")) / at(run, "/lists/small/p50_us")
}

/// The same when nothing was written for a minute.
fn times_the_small_rested(run: &Value, which: &str) -> f64 {
    at(run, &format!("/lists/rested/{which}/p50_us")) / at(run, "/lists/rested/small/p50_us")
}

/// The longest write around one of the splits: that behind which so many percent of them lie, from the shortest on.
fn split_pause(run: &Value, percent: usize) -> f64 {
    let pauses = run.pointer("/load/split_pauses_ms").and_then(Value::as_array);
    let pauses = pauses.map(Vec::as_slice).unwrap_or_default();
    let last = pauses.len().saturating_sub(1);
    pauses.get(last * percent / 100).and_then(Value::as_f64).unwrap_or(f64::NAN)
}

const ROWS: [Row; 23] = [
    row("PUT, 64 clients", "/s", Goal::AtLeast(3500.0), |run| {
        at(run, "/load/put_64/operations_per_second")
    }),
    row("CPU per PUT, all voters and the client", "us", Goal::None, |run| {
        at(run, "/load/put_64/cpu_us_per_operation")
    }),
    row("Syncs per PUT and voter, 64 clients", "", Goal::AtMost(0.3), |run| {
        at(run, "/load/syncs_per_put_64")
    }),
    row("PUT, one client, p50", "us", Goal::AtMost(1200.0), |run| at(run, "/load/put_1/p50_us")),
    row("Record reads, 64 clients", "/s", Goal::AtLeast(10_000.0), |run| {
        at(run, "/load/read_64/operations_per_second")
    }),
    row("CPU per read, including the client", "us", Goal::None, |run| {
        at(run, "/load/read_64/cpu_us_per_operation")
    }),
    row("Longest write during a 128 MiB split, median", "ms", Goal::AtMost(100.0), |run| {
        split_pause(run, 50)
    }),
    row("… maximum", "ms", Goal::AtMost(100.0), |run| split_pause(run, 100)),
    row("… without a split", "ms", Goal::None, |run| at(run, "/load/put_8/max_us") / 1000.0),
    row("Longest write when the leader is killed", "ms", Goal::AtMost(3000.0), |run| {
        at(run, "/load/put_8_leader_killed/max_us") / 1000.0
    }),
    row("Memory per idle replica 5 s after startup", "KiB", Goal::AtMost(100.0), |run| {
        at(run, "/idle/kib_per_replica")
    }),
    row("CPU per idle replica", "us/s", Goal::None, |run| {
        at(run, "/idle/cpu_us_per_second_per_replica")
    }),
    row("Listing 1,000 of 10,000 keys, p50", "us", Goal::AtMost(8000.0), |run| {
        at(run, "/lists/small/p50_us")
    }),
    row("… in the large bucket", "x baseline", Goal::AtMost(1.5), |run| {
        times_the_small(run, "large")
    }),
    row("… with older versions between the keys", "x baseline", Goal::AtMost(2.0), |run| {
        times_the_small(run, "versions")
    }),
    row("… with delete markers between them", "x baseline", Goal::AtMost(2.0), |run| {
        times_the_small(run, "markers")
    }),
    row("… with deleted keys between them", "x baseline", Goal::AtMost(2.0), |run| {
        times_the_small(run, "deleted")
    }),
    row(
        "After an idle minute: listing 1,000 of 10,000 keys, p50",
        "us",
        Goal::AtMost(8000.0),
        |run| at(run, "/lists/rested/small/p50_us"),
    ),
    row("… in the large bucket", "x baseline", Goal::AtMost(1.5), |run| {
        times_the_small_rested(run, "large")
    }),
    row("… with older versions between the keys", "x baseline", Goal::AtMost(2.0), |run| {
        times_the_small_rested(run, "versions")
    }),
    row("… with delete markers between them", "x baseline", Goal::AtMost(2.0), |run| {
        times_the_small_rested(run, "markers")
    }),
    row("… with deleted keys between them", "x baseline", Goal::AtMost(2.0), |run| {
        times_the_small_rested(run, "deleted")
    }),
    row("CPU to apply a PUT", "us", Goal::None, |run| {
        at(run, "/lists/apply_put/cpu_us_per_operation")
    }),
];

/// Measures, and writes both files.
pub(crate) fn run() -> Result<()> {
    build_dist(&["ashlar-meta-bench", "ashlar-catalog-bench", "ashlar-icount"])?;
    let mut line = facts()?;
    line["plane"] = json!(true);
    for (field, program, arguments) in PARTS {
        line[field] = measure(program, arguments)?;
    }
    append(&line)?;
    write_page()
}

impl Long {
    /// Measures, and writes both files.
    pub(crate) fn run(&self) -> Result<()> {
        build_dist(&[self.program])?;
        let mut line = facts()?;
        line[self.field] = measure(self.program, self.arguments)?;
        append(&line)?;
        write_page()
    }

    /// The section of its newest run; nothing where there is none.
    pub(crate) fn section(&self, page: &mut String, lines: &[Value]) -> Result<()> {
        let newest = lines.iter().rev().find(|run| run[self.field].is_object());
        let Some(run) = newest else { return Ok(()) };
        writeln!(page, "\n## {}\n\n{}\n", self.text, described(run))?;
        table(page, run, self.rows)
    }
}

/// The section of the newest run; nothing where there is none.
pub(crate) fn section(page: &mut String, lines: &[Value]) -> Result<()> {
    let Some(run) = lines.iter().rev().find(|run| run["plane"] == true) else { return Ok(()) };
    writeln!(
        page,
        "\n## Metadata\n\n`cargo xtask bench meta` runs one range with three voters and its clients in one process. Entries are synced before \
         they are acknowledged. Eight clients write for three seconds around each split. Listings read the key-value store directly, just \
         after loading and again a minute later. The large bucket has {} keys. Each sparse bucket has its own store, with {} rows \
         between its keys. Their baseline is the bucket of 10,000 keys.\n",
        at(run, "/lists/keys"),
        at(run, "/lists/between"),
    )?;
    writeln!(page, "{}\n", described(run))?;
    table(page, run, &ROWS)?;
    engines(page, run)?;
    instructions(page, run)
}

fn engines(page: &mut String, run: &Value) -> Result<()> {
    let Some(engines) = run["engines"].as_array() else { return Ok(()) };
    writeln!(
        page,
        "\nKey-value engines, {} records of 412 bytes, batches of 100 (`ashlar-catalog-bench engines`; up to commit ff765750, each batch is synced to a journal):\n\n\
         | | load, records/s (CPU us) | get/s (CPU us) | 1,000-row page, us | churn, rows/s (CPU us) | written x | space x | memory MiB |\n|---|---|---|---|---|---|---|---|",
        at(run, "/engines/0/records")
    )?;
    for engine in engines {
        let rate = |step: &str| {
            let (rate, cpu) = ("operations_per_second", "cpu_us_per_operation");
            format!(
                "{:.0} ({:.1})",
                at(engine, &format!("/{step}/{rate}")),
                at(engine, &format!("/{step}/{cpu}"))
            )
        };
        writeln!(
            page,
            "| {} | {} | {} | {:.0} | {} | {:.1} | {:.2} | {:.0} |",
            engine["engine"].as_str().unwrap_or("unknown"),
            rate("load"),
            rate("get"),
            at(engine, "/page/p50_us"),
            rate("churn"),
            at(engine, "/written_factor"),
            at(engine, "/space_factor"),
            at(engine, "/resident_mib"),
        )?;
    }
    Ok(())
}

fn instructions(page: &mut String, run: &Value) -> Result<()> {
    let Some(counts) = run["instructions"].as_object() else { return Ok(()) };
    writeln!(
        page,
        "\nInstructions per catalog operation (`ashlar-icount`, independent of machine load):\n\n| | instructions |\n|---|---|"
    )?;
    for (operation, count) in counts {
        writeln!(page, "| {} | {count} |", operation.replace('_', " "))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_is_met_from_its_own_side() {
        let run = json!({
            "plane": true,
            "load": {
                "put_64": { "operations_per_second": 7000.0 },
                "put_1": { "p50_us": 2400.0 },
                "split_pauses_ms": [60.0, 90.0, 120.0],
            },
            "lists": { "small": { "p50_us": 500.0 }, "large": { "p50_us": 600.0 } },
        });
        let mut page = String::new();
        section(&mut page, &[run]).unwrap();
        assert!(page.contains("| PUT, 64 clients | 7000.00 /s | >= 3500 | met |"), "{page}");
        assert!(page.contains("2400.00 us | <= 1200 | missed, 2.0x |"), "{page}");
        assert!(page.contains("1.20 x baseline | <= 1.5 | met |"), "{page}");
        assert!(page.contains("128 MiB split, median | 90.00 ms | <= 100 | met |"), "{page}");
        assert!(page.contains("maximum | 120.00 ms | <= 100 | missed, 1.2x |"), "{page}");
    }

    #[test]
    fn a_page_of_ten_million_keys_is_compared_with_one_of_ten_thousand() {
        let lists = json!({ "small": { "p50_us": 500.0 }, "large": { "p50_us": 1000.0 } });
        let mut page = String::new();
        LISTS
            .section(&mut page, &[json!({ "long_lists": lists }), json!({ "plane": true })])
            .unwrap();
        assert!(page.contains("2.00 x baseline | <= 1.5 | missed, 1.3x |"), "{page}");
    }
}
