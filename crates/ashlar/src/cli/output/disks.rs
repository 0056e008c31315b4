//! The list of disks.

use crate::cli::output::format::{as_json, bytes, table};
use anyhow::Result;
use ashlar::operator::{Overview, views};

/// All disks.
pub(crate) fn disks(overview: &Overview, json: bool) -> Result<String> {
    let lines = views::disks(overview);
    if json {
        return as_json(&lines);
    }
    let known = |figure: Option<String>| figure.unwrap_or_else(|| "?".to_owned());
    let rows = lines.iter().map(|line| {
        vec![
            line.disk.clone(),
            line.node.clone(),
            line.zone.clone(),
            line.state.to_owned(),
            bytes(line.capacity_bytes),
            known(line.free_bytes.map(bytes)),
            known(line.shards.map(|shards| shards.to_string())),
            known(line.shard_bytes.map(bytes)),
            known(line.damaged_shards.map(|damaged| damaged.to_string())),
            line.slots.to_string(),
            format!("-{} +{}", line.leaving, line.arriving),
            known(line.directory.clone()),
        ]
    });
    let heads = [
        "DISK",
        "NODE",
        "ZONE",
        "STATE",
        "SIZE",
        "FREE",
        "SHARDS",
        "DATA",
        "DAMAGED",
        "SLOTS",
        "MOVING",
        "DIRECTORY",
    ];
    Ok(table(&heads, rows))
}
