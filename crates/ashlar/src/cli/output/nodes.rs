//! The list of nodes.

use crate::cli::output::format::{as_json, table};
use anyhow::Result;
use ashlar::operator::Overview;
use ashlar::operator::views;

/// All nodes.
pub(crate) fn nodes(overview: &Overview, json: bool) -> Result<String> {
    let lines = views::nodes(overview);
    if json {
        return as_json(&lines);
    }
    let rows = lines.iter().map(|line| {
        vec![
            line.node.clone(),
            line.name.clone(),
            line.zone.clone(),
            line.roles.join(","),
            line.address.clone(),
            line.disks.to_string(),
            line.state.to_owned(),
        ]
    });
    Ok(table(&["NODE", "NAME", "ZONE", "ROLES", "ADDRESS", "DISKS", "STATE"], rows))
}
