//! `ashlar disk add`: one more disk comes into a node that goes on running.

use crate::cli::output::format::{as_json, bytes};
use anyhow::Result;
use ashlar::disk_add::{self, Addition};
use ashlar::operator::Member;
use ashlar::operator::select;
use ashlar_types::NodeId;
use serde::Serialize;

/// What is said of a disk that is added.
#[derive(Debug, Serialize)]
struct AdditionLine<'a> {
    /// `None`: it was only asked whether it may be.
    disk: Option<String>,
    node: String,
    directory: &'a str,
    /// Whether this has made it a disk; `false`: it was one before, or it was only asked.
    added: bool,
    /// How large it would be.
    capacity_bytes: Option<u64>,
}

/// Makes a directory of a node a disk, or says whether it may be one.
pub(crate) async fn add(
    member: &Member,
    node: &str,
    directory: &str,
    dry_run: bool,
    json: bool,
) -> Result<()> {
    let node = select::node_named(&member.overview().await?, node)?;
    let addition = disk_add::add(member, node, directory, dry_run).await?;
    print!("{}", told(addition, node, directory, json)?);
    Ok(())
}

fn told(addition: Addition, node: NodeId, directory: &str, json: bool) -> Result<String> {
    if json {
        let (disk, capacity_bytes) = match addition {
            Addition::Added(disk) | Addition::WasThere(disk) => (Some(disk.to_string()), None),
            Addition::Possible(usage) => (None, Some(usage.total_bytes)),
        };
        let added = matches!(addition, Addition::Added(_));
        let node = node.to_string();
        return as_json(&AdditionLine { disk, node, directory, added, capacity_bytes });
    }
    Ok(match addition {
        Addition::Added(disk) => format!(
            "added disk {disk} at {directory} on {node}; data is rebalanced automatically\n{node} keeps the disk across restarts; no configuration change is needed\n"
        ),
        Addition::WasThere(disk) => {
            format!("disk {disk} at {directory} on {node} is already in use; nothing was changed\n")
        }
        Addition::Possible(usage) => {
            let (size, free) = (bytes(usage.total_bytes), bytes(usage.free_bytes));
            format!("{directory} on {node} can be added: {size} total, {free} free\n")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::DiskId;

    #[test]
    fn people_and_programs_are_told_whether_a_disk_was_added_or_was_there() {
        let disk = DiskId(7);
        let text = |addition| told(addition, NodeId(3), "/new", false).expect("text");
        assert!(text(Addition::Added(disk)).contains("node-3 keeps the disk across restarts"));
        assert!(text(Addition::WasThere(disk)).ends_with("already in use; nothing was changed\n"));
        let json = |addition| -> serde_json::Value {
            let text = told(addition, NodeId(3), "/new", true).expect("JSON");
            serde_json::from_str(&text).expect("JSON")
        };
        let (added, there) = (json(Addition::Added(disk)), json(Addition::WasThere(disk)));
        assert_eq!((&added["added"], &there["added"]), (&true.into(), &false.into()));
        assert_eq!(added["disk"], there["disk"]);
    }
}
