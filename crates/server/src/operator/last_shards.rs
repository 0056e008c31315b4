//! Refuses to declare disks dead while data that awaits repair needs them. The rebuild would skip that data.

use ashlar_client::{Client, Failure};
use ashlar_types::{DiskId, PlacementGroup, SlotSet};

/// Entries that are checked in each range. The repair index lists the weakest extents first.
const ENTRIES_MAX: u32 = 1000;
const REFUSAL: &str = "some objects that await repair are unreadable without these disks: bring a failed disk back first; if that is impossible, accept the data loss with `ashlar disk lose --accept`";

/// Covers only groups that stay readable. The others are refused from the map alone.
pub(super) async fn refusal(client: &Client, disks: &[DiskId]) -> Result<Option<String>, Failure> {
    let map = client.map_now().await?;
    let shards = |group: &PlacementGroup, missing: SlotSet, without: &[DiskId]| {
        let homes = group.profile.slots().zip(group.homes.iter().copied());
        homes
            .filter(|&(slot, disk)| {
                !missing.contains(slot) && map.is_read(disk) && !without.contains(&disk)
            })
            .count()
    };
    // Every write has at least one spare shard.
    let is_at_risk = |group: &PlacementGroup| {
        let left = shards(group, SlotSet::EMPTY, disks);
        left >= usize::from(group.profile.data) && left + 1 < group.homes.len()
    };
    if !map.groups.values().any(is_at_risk) {
        return Ok(None);
    }
    for range in client.ranges_now().await? {
        let (entries, _) = client.missing(&range.interval.start, None, ENTRIES_MAX).await?;
        for entry in entries {
            let (missing, needed) = (entry.extent.missing, usize::from(entry.extent.profile.data));
            if let Some(group) = map.groups.get(&entry.extent.pg)
                && is_at_risk(group)
                && shards(group, missing, &[]) >= needed
                && shards(group, missing, disks) < needed
            {
                return Ok(Some(REFUSAL.to_owned()));
            }
        }
    }
    Ok(None)
}
