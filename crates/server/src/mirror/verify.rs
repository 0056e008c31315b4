//! Background comparison of the files that a start skipped.

use super::disk::Link;
use super::settled::{common, mark_suspect};
use super::tree::BLOCK_BYTES;
use ashlar_host::{Disk, Host, OpenMode};
use std::io;
use std::path::Path;
use std::sync::Arc;

enum Damage {
    Source(io::Error),
    Target(io::Error),
}

/// Uses the disks at most a quarter of the time, because the metadata role verifies the same files meanwhile.
pub(super) async fn compare_skipped(host: &Host, link: &Arc<Link>) {
    for path in &link.skipped {
        if link.failure.get().is_some() {
            return;
        }
        let (link, path, began) = (link.clone(), path.clone(), host.clock.now());
        if let Err(error) = host.tasks.run_blocking(move || check(&link, &path)).await {
            tracing::warn!(%error, "cannot record that a copy of the metadata is damaged");
        }
        host.clock.sleep((host.clock.now() - began) * 3).await;
    }
}

/// Marks an unreadable source as suspect, and ends the mirroring to a target that is unreadable or differs.
fn check(link: &Link, path: &Path) -> io::Result<()> {
    let (disk, source, target) = (&*link.disk, link.source.join(path), link.target.join(path));
    let Some(before) = common(disk, &source, &target) else { return Ok(()) };
    let Err(damage) = compare(disk, &source, &target, before.length) else { return Ok(()) };
    if common(disk, &source, &target) != Some(before) {
        // The file was replaced, reused or removed meanwhile.
        return Ok(());
    }
    match damage {
        Damage::Source(error) => {
            tracing::error!(path = %source.display(), %error, "cannot read a metadata file");
            mark_suspect(disk, &link.source)
        }
        Damage::Target(error) => link.repeat(|| Err::<(), _>(error)).map(drop),
    }
}

fn compare(disk: &dyn Disk, source: &Path, target: &Path, length: u64) -> Result<(), Damage> {
    let original = disk.open(source, OpenMode::Read).map_err(Damage::Source)?;
    let copy = disk.open(target, OpenMode::Read).map_err(Damage::Target)?;
    copy.forget_cached().map_err(Damage::Target)?;
    let (mut expected, mut found) = (vec![0; BLOCK_BYTES], vec![0; BLOCK_BYTES]);
    for offset in (0..length).step_by(BLOCK_BYTES) {
        let left = usize::try_from(length - offset).unwrap_or(usize::MAX);
        expected.truncate(left);
        found.truncate(left);
        original.read_exact_at(&mut expected, offset).map_err(Damage::Source)?;
        copy.read_exact_at(&mut found, offset).map_err(Damage::Target)?;
        if found != expected {
            let why = format!("the copies of {} differ", source.display());
            return Err(Damage::Target(io::Error::other(why)));
        }
    }
    Ok(())
}
