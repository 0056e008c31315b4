//! The list of disks.

use crate::cli::output::format::{as_json, bytes, table};
use anyhow::Result;
use ashlar::operator::{Overview, views};
use ashlar_api::disk_health::DiskHealth;
use ashlar_api::topology::DiskInfo;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Serialize)]
struct Line {
    #[serde(flatten)]
    info: DiskInfo,
    node_name: Option<String>,
    device: Option<String>,
    #[serde(flatten)]
    health: DiskHealth,
}

/// All disks.
pub(crate) fn disks(
    overview: &Overview,
    health: &BTreeMap<String, DiskHealth>,
    classes: &BTreeMap<String, String>,
    json: bool,
) -> Result<String> {
    let names: BTreeMap<_, _> =
        views::nodes(overview).into_iter().map(|node| (node.node, node.name)).collect();
    let line = |info: DiskInfo| Line {
        node_name: names.get(&info.node).cloned(),
        device: classes.get(&info.disk).cloned(),
        health: health.get(&info.disk).copied().unwrap_or_default(),
        info,
    };
    let lines: Vec<Line> = views::disks(overview).into_iter().map(line).collect();
    if json {
        return as_json(&lines);
    }
    let known = |figure: Option<String>| figure.unwrap_or_else(|| "?".to_owned());
    let rows = lines.iter().map(|Line { info: line, node_name, device, health }| {
        let errors = health.read_errors.zip(health.write_errors);
        vec![
            line.disk.clone(),
            line.node.clone(),
            known(node_name.clone()),
            line.zone.clone(),
            line.state.to_owned(),
            bytes(line.capacity_bytes),
            known(line.free_bytes.map(bytes)),
            known(line.shards.map(|shards| shards.to_string())),
            known(line.shard_bytes.map(bytes)),
            known(line.damaged_shards.map(|damaged| damaged.to_string())),
            known(errors.map(|(reads, writes)| (reads + writes).to_string())),
            known(health.latency_ms.map(|latency| format!("{latency:.1} ms"))),
            line.slots.to_string(),
            format!("-{} +{}", line.leaving, line.arriving),
            known(device.clone()),
            known(line.directory.clone()),
        ]
    });
    let heads = [
        "DISK",
        "NODE",
        "NAME",
        "ZONE",
        "STATE",
        "SIZE",
        "FREE",
        "SHARDS",
        "DATA",
        "DAMAGED",
        "ERRORS",
        "LATENCY",
        "SLOTS",
        "MOVING",
        "CLASS",
        "DIRECTORY",
    ];
    Ok(table(&heads, rows))
}
