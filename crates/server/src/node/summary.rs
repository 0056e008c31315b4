//! The line about free space and fault tolerance that a node prints when it is ready.

use crate::api::status::capacity;
use crate::member::duties::without_failed_disks;
use crate::operator::{Overview, views};
use ashlar_client::Client;
use ashlar_placement::Planner;
use ashlar_types::{ClusterMap, Profile, ReplicaDirectory};
use bytesize::ByteSize;

pub(super) async fn storage(
    client: &Client,
    replicas: &ReplicaDirectory,
    copies: usize,
) -> Option<String> {
    let map = &without_failed_disks(client, &client.map());
    let profile = map.wide?;
    let data = Planner::new(map, &client.devices()).survived(profile)?;
    let voters = replicas.ranges.iter().map(|one| one.range.voters.len()).min()?;
    let metadata = match voters.saturating_sub(1) / 2 {
        0 if copies > 1 => format!("survives the loss of {}", counted(copies - 1, "disk")),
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
    let free_bytes = usable_free_bytes(client, profile).await;
    Some(format!(
        "Storage: profile {}+{}, {} usable free space; data {data}; metadata {metadata}",
        profile.data,
        profile.parity,
        ByteSize(free_bytes)
    ))
}

/// The figure that `ashlar status` reports. The size of the disks would overstate it, because other files may share them.
async fn usable_free_bytes(client: &Client, profile: Profile) -> u64 {
    let map = ClusterMap::clone(&client.map());
    let nodes = Box::pin(client.ping_nodes(&map)).await;
    capacity(&views::disks(&Overview { map, nodes }), Some(profile)).usable_free_bytes
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
