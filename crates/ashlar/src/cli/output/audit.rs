//! What an audit has found, and what it means, for people.

use crate::cli::output::format::{as_json, bytes, table};
use crate::cli::output::verified::Verified;
use anyhow::Result;
use ashlar::audit::{AuditReport, CanStop, Count, DOMAINS, Domain, ObjectStanding};
use serde::Serialize;

pub(crate) const UNREACHABLE_ADVICE: &str =
    "bring back the offline and failed disks that `ashlar status` lists, and keep their contents";

/// An audit as JSON.
#[derive(Debug, Serialize)]
struct AuditLine<'a> {
    #[serde(flatten)]
    report: &'a AuditReport,
    unreachable: Count,
}

impl<'a> AuditLine<'a> {
    fn of(report: &'a AuditReport) -> Self {
        Self { report, unreachable: report.durability.unreachable() }
    }
}

/// What is said of durability.
#[derive(Debug, Serialize)]
struct DurabilityLine<'a> {
    #[serde(flatten)]
    audit: AuditLine<'a>,
    verified: &'a Verified,
}

/// What survives what, how old that knowledge is, and the objects that survive least.
pub(crate) fn durability(
    report: &AuditReport,
    verified: &Verified,
    worst: usize,
    json: bool,
) -> Result<String> {
    if json {
        return as_json(&DurabilityLine { audit: AuditLine::of(report), verified });
    }
    let all = report.durability.all;
    let mut text = format!(
        "{} objects, {}; counted {} ago by {}\n{}\n\n",
        all.objects,
        bytes(all.bytes),
        age(report.age_ms),
        report.by,
        verified.sentence()
    );
    text.push_str(&margins(report));
    text.push('\n');
    if !report.without_majority.is_empty() {
        let nodes: Vec<String> = report.without_majority.iter().map(ToString::to_string).collect();
        text.push_str(&format!(
            "metadata is unavailable if {} fails (see `ashlar range ls`)\n",
            nodes.join(" or ")
        ));
    }
    for sentence in troubles(report) {
        text.push_str(&sentence);
        text.push('\n');
    }
    if !report.lost.is_empty() {
        text.push_str("\nPermanently lost objects:\n");
        text.push_str(&objects(&report.lost, report.lost.len()));
        let unnamed = report.durability.lost.objects.saturating_sub(report.lost.len() as u64);
        if unnamed > 0 {
            text.push_str(&format!("… and {unnamed} more: `ashlar cluster lost` lists them all\n"));
        }
    }
    if worst > 0 && !report.worst.is_empty() {
        text.push_str("\nObjects with the lowest fault tolerance:\n");
        text.push_str(&objects(&report.worst, worst));
    }
    Ok(text)
}

/// What a pass has found.
pub(crate) fn audit(report: &AuditReport, json: bool) -> Result<String> {
    if json {
        return as_json(&AuditLine::of(report));
    }
    let shards = report.shards;
    let mut text = format!(
        "audited {} ranges in {} ms: {} extents referenced, {} awaiting deletion\n\
         shards: {} present, {} known missing, {} newly missing, {} damaged, {} unknown\n\
         orphans: {} extents queued for deletion, {} unreferenced but retained, {} misplaced shards\n\
         closed placement groups: {}, with {} extents awaiting re-encoding\n",
        report.ranges,
        report.took_ms,
        report.extents,
        report.garbage,
        shards.found,
        shards.missing,
        shards.lost,
        shards.damaged,
        shards.unknown,
        report.orphans,
        report.unnamed,
        report.strays,
        report.closed.len(),
        report.closed.values().sum::<u64>(),
    );
    for sentence in troubles(report) {
        text.push_str(&sentence);
        text.push('\n');
    }
    Ok(text)
}

/// Whether a node can be stopped, and what to know.
pub(crate) fn can_stop(verdict: &CanStop, report: &AuditReport, json: bool) -> Result<String> {
    if json {
        return Ok(format!("{}\n", serde_json::to_string_pretty(verdict)?));
    }
    let word = if verdict.can() { "can be stopped" } else { "cannot be stopped" };
    let mut text = format!("{} {word} (counted {} ago)\n", verdict.node, age(report.age_ms));
    for line in verdict.refusals.iter().chain(&verdict.remarks) {
        text.push_str(&format!("- {line}\n"));
    }
    Ok(text)
}

fn margins(report: &AuditReport) -> String {
    let by_margin = &report.durability.by_margin;
    let of = |domain: Domain, margin: i16| {
        by_margin.get(&domain).and_then(|margins| margins.get(&margin)).copied().unwrap_or_default()
    };
    let keys = by_margin.values().flat_map(|margins| margins.keys().copied());
    let keys: std::collections::BTreeSet<i16> = keys.collect();
    let rows = keys.into_iter().map(|margin| {
        let mut row = vec![match margin {
            -1 => "unreadable now".to_owned(),
            0 => "no more".to_owned(),
            more => format!("{more} more"),
        }];
        for domain in DOMAINS {
            let count = of(domain, margin);
            row.push(format!("{} objects, {}", count.objects, bytes(count.bytes)));
        }
        row
    });
    table(&["SURVIVES", "DISK FAILURES", "NODE FAILURES", "ZONE FAILURES"], rows)
}

fn troubles(report: &AuditReport) -> Vec<String> {
    let mut sentences = Vec::new();
    let lost = report.durability.lost;
    if lost.objects > 0 {
        sentences.push(format!(
            "{} objects ({}) are lost: `ashlar cluster lost` lists their versions",
            lost.objects,
            bytes(lost.bytes)
        ));
    }
    let Count { objects, bytes: size } = report.durability.unreachable();
    if objects > 0 {
        sentences.push(format!(
            "{objects} objects ({}) are unreachable: {UNREACHABLE_ADVICE}",
            bytes(size)
        ));
    }
    if report.lost_parts.objects > 0 {
        let count = report.lost_parts.objects;
        sentences.push(format!("{count} parts of open uploads are lost"));
    }
    for silent in &report.silent {
        sentences.push(format!(
            "disk {} on {} did not respond: {}",
            silent.disk, silent.node, silent.reason
        ));
    }
    if report.cells_left > 0 {
        sentences.push(format!(
            "{} batches of shards were deferred to the next audit and count as unknown",
            report.cells_left
        ));
    }
    sentences
}

fn objects(objects: &[ObjectStanding], limit: usize) -> String {
    let word = |margin: i16| if margin < 0 { "-".to_owned() } else { margin.to_string() };
    let rows = objects.iter().take(limit).map(|object| {
        vec![
            word(object.margins.disk),
            word(object.margins.node),
            word(object.margins.zone),
            bytes(object.bytes),
            format!("{}/{}", object.bucket, object.key),
        ]
    });
    table(&["DISKS", "NODES", "ZONES", "SIZE", "OBJECT"], rows)
}

fn age(milliseconds: u64) -> String {
    let seconds = milliseconds / 1000;
    format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar::audit::Margins;

    fn report() -> AuditReport {
        let mut report = AuditReport { age_ms: 61_000, ..AuditReport::default() };
        let count = Count { objects: 2, bytes: 2048 };
        report.durability.all = count;
        for domain in DOMAINS {
            report.durability.by_margin.entry(domain).or_default().insert(1, count);
        }
        report.worst.push(ObjectStanding {
            margins: Margins { node: 1, zone: -1, disk: 1 },
            bucket: "b".to_owned(),
            key: "k".to_owned(),
            bytes: 5,
        });
        report
    }

    #[test]
    fn all_that_is_lost_is_named_or_it_says_how_many_are_not() {
        let mut report = report();
        report.lost.clone_from(&report.worst);
        report.durability.lost = Count { objects: 1, bytes: 5 };
        let said =
            |report: &AuditReport| durability(report, &Verified::default(), 0, false).unwrap();
        assert!(said(&report).contains("b/k") && !said(&report).contains("more:"));
        report.durability.lost.objects = 8;
        assert!(said(&report).contains("… and 7 more: "), "{}", said(&report));
    }

    #[test]
    fn what_survives_what_is_a_table_and_json_has_the_same() {
        let verified = Verified::default();
        let text = durability(&report(), &verified, 1, false).unwrap();
        let head = format!(
            "2 objects, 2.0 KiB; counted 00:01:01 ago by node-0\n{}\n\n",
            verified.sentence()
        );
        assert!(text.starts_with(&head), "{text}");
        assert!(
            text.contains("1 more    2 objects, 2.0 KiB  2 objects, 2.0 KiB  2 objects, 2.0 KiB"),
            "{text}"
        );
        assert!(text.contains("1      1      -      5 B   b/k"), "{text}");
        let value: serde_json::Value =
            serde_json::from_str(&durability(&report(), &verified, 0, true).unwrap()).unwrap();
        assert_eq!(value["durability"]["by_margin"]["node"]["1"]["objects"], 2);
        assert_eq!(value["verified"], serde_json::to_value(&verified).unwrap());
    }
}
