//! Chooses the locations that should hold the copies.

use super::location::Location;
use super::set::CopySet;
use ashlar_host::{Host, OpenMode};
use std::cell::LazyCell;
use std::cmp::Reverse;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// On average, no more files are opened in five seconds.
const FILES_PER_MEASUREMENT: usize = 64;

pub(super) struct Candidate {
    pub(super) location: Arc<Location>,
    pub(super) is_current: bool,
    /// As the primary, it would have less free space than the metadata reserve.
    pub(super) is_short: bool,
    is_primary: bool,
    device: Option<u64>,
    free_bytes: u64,
}

/// The healthy locations that have a copy or the space for one. Blocks.
pub(super) fn candidates(
    set: &CopySet,
    reserve_bytes: u64,
    device: impl Fn(&Location) -> Option<u64>,
) -> Vec<Candidate> {
    let (copies, size) = (set.members().copies, LazyCell::new(|| copy_bytes(set)));
    let describe = |location: Arc<Location>| {
        let is_current = copies.iter().any(|copy| copy.id == location.id);
        let (free_bytes, reserve_bytes) = space(&set.host, &location, reserve_bytes);
        let needed = if is_current { 0 } else { *size + reserve_bytes / 8 };
        let free_bytes = free_bytes.checked_sub(needed)?;
        let (is_primary, device) = (location.id == set.primary.id, device(&location));
        // A new primary needs a key-value store, and must not be given up again at once.
        let margin = if is_primary { 0 } else { 2 * *size + reserve_bytes / 8 };
        Some(Candidate {
            location,
            is_current,
            is_short: free_bytes.saturating_sub(margin) < reserve_bytes,
            is_primary,
            device,
            free_bytes,
        })
    };
    set.locations()
        .into_iter()
        .filter(|location| location.is_healthy())
        .filter_map(describe)
        .collect()
}

/// Up to `count` locations on different disks, with the primary first. Empty if every disk is leaving.
pub(super) fn choose(mut candidates: Vec<Candidate>, count: usize) -> Vec<Arc<Location>> {
    candidates.retain(|one| !one.location.is_leaving());
    candidates.sort_by_cached_key(|one| {
        let (is_dedicated, free_gib) = (one.location.is_dedicated(), one.free_bytes >> 30);
        (
            one.is_short,
            !one.is_primary,
            !is_dedicated,
            !one.is_current,
            one.location.is_data_dir,
            Reverse(free_gib),
        )
    });
    let mut chosen: Vec<&Candidate> = Vec::new();
    for may_share_device in [false, true] {
        for one in &candidates {
            let conflicts = |other: &&Candidate| {
                other.location.domain() == one.location.domain()
                    || (!may_share_device && one.device.is_some() && other.device == one.device)
            };
            // The next start returns to a disk that the operator has set aside for the metadata.
            let is_wanted = chosen.len() < count || (one.location.is_dedicated() && !one.is_short);
            if is_wanted && !chosen.iter().any(conflicts) {
                chosen.push(one);
            }
        }
    }
    chosen.into_iter().map(|one| one.location.clone()).collect()
}

pub(super) fn is_short(host: &Host, location: &Location, reserve_bytes: u64) -> bool {
    let (free_bytes, reserve_bytes) = space(host, location, reserve_bytes);
    free_bytes < reserve_bytes
}

/// The free space and the reserve. Space is unlimited if the disk does not report it: a failed disk is found by writing to it.
fn space(host: &Host, location: &Location, reserve_bytes: u64) -> (u64, u64) {
    let (disk, dir) = (host.disk.clone(), location.dir.clone());
    location.run(host, move || disk.usage(&dir)).map_or((u64::MAX, 0), |usage| {
        (usage.free_bytes, ashlar_meta::fitted_reserve(reserve_bytes, usage.total_bytes))
    })
}

/// Measuring opens every file, so the result stays valid for longer if there are many.
fn copy_bytes(set: &CopySet) -> u64 {
    let (now, known) = (set.host.clock.now(), *set.measured_size.lock());
    if let Some((bytes, _)) = known.filter(|(_, until)| now < *until) {
        return bytes;
    }
    let names: Vec<PathBuf> = set.files.lock().keys().cloned().collect();
    let length = |name| set.host.disk.open(&set.root.join(name), OpenMode::Read).ok()?.len().ok();
    let bytes = names.iter().filter_map(length).sum();
    let validity = Duration::from_secs((names.len() / FILES_PER_MEASUREMENT * 5) as u64);
    *set.measured_size.lock() = Some((bytes, now + validity));
    bytes
}
