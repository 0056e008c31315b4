//! The line about capacity and fault tolerance that a node prints when it is ready.

use ashlar_types::{ClusterMap, ReplicaDirectory};
use bytesize::ByteSize;

pub(super) fn storage(
    map: &ClusterMap,
    replicas: &ReplicaDirectory,
    is_mirrored: bool,
    reserve_bytes: u64,
) -> Option<String> {
    let profile = map.wide?;
    let data = ashlar_placement::survived(map, profile)?;
    let voters = replicas.ranges.iter().map(|one| one.range.voters.len()).min()?;
    let metadata = match voters.saturating_sub(1) / 2 {
        0 if is_mirrored => "survives the loss of 1 disk".to_owned(),
        0 => "has no redundancy".to_owned(),
        nodes => format!("survives the loss of {}", counted(nodes, "node")),
    };
    let losses = [(data.disks, "disk"), (data.nodes, "node"), (data.zones, "zone")];
    let losses: Vec<String> = losses
        .iter()
        .filter(|loss| loss.0 > 0)
        .map(|&(count, noun)| counted(count, noun))
        .collect();
    let data = if losses.is_empty() {
        "has no redundancy".to_owned()
    } else {
        format!("survives the loss of {}", losses.join(" or "))
    };
    Some(format!(
        "Storage: profile {}+{}, {} usable; data {data}; metadata {metadata}",
        profile.data,
        profile.parity,
        ByteSize(ashlar_placement::usable_bytes(map, profile, reserve_bytes))
    ))
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
