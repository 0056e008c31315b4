//! The effect of holds on the commands of operators.

use crate::ops::disk_change::{ChangeDisks, DiskStep, slots_on};
use ashlar_client::{Client, Failure};
use ashlar_types::{DiskId, KeptFrom};

/// Adds the hold of a backup, and returns the generations at which it starts.
pub async fn keep_from_now(client: &Client) -> Result<Vec<KeptFrom>, Failure> {
    client.add_hold(None).await
}

/// Refuses to remove a drained disk while a recovery can be redone with a cluster map that still uses it.
pub async fn removal_refusal(
    client: &Client,
    change: &ChangeDisks,
) -> Result<Option<String>, Failure> {
    if change.step != DiskStep::Remove {
        return Ok(None);
    }
    let holds = client.holds().await?;
    let Some(hold) = holds.recovery() else { return Ok(None) };
    let map = client.map_now().await?;
    let is_held =
        |&disk: &DiskId| map.is_read(disk) && !client.has_failed(disk) && slots_on(&map, disk) == 0;
    Ok(change.disks.iter().copied().find(is_held).map(|disk| {
        format!(
            "disk {disk} is drained, but the hold {} keeps its old shards: check the recovered data, then run `ashlar backup release --recovery`",
            hold.name
        )
    }))
}
