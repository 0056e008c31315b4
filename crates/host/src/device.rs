//! Finds the physical device that holds a path. Without Linux's `/proc` and `/sys`, each file system counts as a device.

use rustix::fs::{major, makedev, minor};
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// See [`crate::Disk::device`].
pub(crate) fn of(path: &Path) -> Option<u64> {
    let number = path.metadata().ok()?.dev();
    let whole = whole_device(number).or_else(|| whole_device(mount_source(path)?));
    Some(machine() ^ whole.unwrap_or(number))
}

/// See [`crate::Disk::is_rotational`]. A volume on several devices is rotational if any of them is.
pub(crate) fn is_rotational(path: &Path) -> Option<bool> {
    let entry = lowest_entry(path.metadata().ok()?.dev());
    let entry = entry.or_else(|| lowest_entry(mount_source(path)?))?;
    Some(fs::read_to_string(entry.join("queue/rotational")).ok()?.trim() == "1")
}

/// Distinguishes the device numbers of different machines. Containers share it with their host.
fn machine() -> u64 {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let boot = boot.replace('-', "");
    let boot = boot.get(..16).and_then(|digits| u64::from_str_radix(digits, 16).ok());
    boot.unwrap_or_else(|| u64::from(std::process::id()) << 32)
}

/// The directory in `/sys` of the whole device.
#[allow(clippy::useless_conversion, reason = "the type of a device number depends on the system")]
fn lowest_entry(number: u64) -> Option<PathBuf> {
    let number = number.try_into().ok()?;
    let entry = fs::canonicalize(format!("/sys/dev/block/{}:{}", major(number), minor(number)));
    std::iter::successors(entry.ok(), |entry| underlying(entry)).last()
}

#[allow(clippy::useless_conversion, reason = "the type of a device number depends on the system")]
fn whole_device(number: u64) -> Option<u64> {
    let text = fs::read_to_string(lowest_entry(number)?.join("dev")).ok()?;
    let (major, minor) = text.trim().split_once(':')?;
    makedev(major.parse().ok()?, minor.parse().ok()?).try_into().ok()
}

/// The device that holds all of a partition, logical volume or encrypted volume.
fn underlying(entry: &Path) -> Option<PathBuf> {
    if entry.join("partition").exists() {
        return entry.parent().map(Path::to_owned);
    }
    let lower: Vec<_> = fs::read_dir(entry.join("slaves")).ok()?.flatten().collect();
    let [only] = &lower[..] else { return None };
    only.path().canonicalize().ok()
}

/// Each btrfs subvolume has a number of its own, so the device comes from the mount table.
fn mount_source(path: &Path) -> Option<u64> {
    let mounts = fs::read_to_string("/proc/self/mounts").ok()?;
    let source = fs::metadata(source_in(&mounts, &path.canonicalize().ok()?)?).ok()?;
    source.file_type().is_block_device().then(|| source.rdev())
}

fn source_in<'a>(mounts: &'a str, path: &Path) -> Option<&'a str> {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.next()?, fields.next()?.replace("\\040", " ")))
    });
    let above = mounts.filter(|(_, point)| path.starts_with(point));
    above.max_by_key(|(_, point)| point.len()).map(|(source, _)| source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_and_latest_mount_holds_a_path() {
        let mounts = "/dev/a / ext4\n/dev/b /my\\040disk xfs\n/dev/c /my\\040disk btrfs\n";
        assert_eq!(source_in(mounts, Path::new("/my disk/volume")), Some("/dev/c"));
        assert_eq!(source_in(mounts, Path::new("/my disk2")), Some("/dev/a"));
    }

    #[test]
    fn a_volume_on_a_partition_belongs_to_the_whole_device() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().canonicalize().unwrap().join(name);
        fs::create_dir_all(at("sda/sda1/partition")).unwrap();
        fs::create_dir_all(at("dm-0/slaves")).unwrap();
        std::os::unix::fs::symlink(at("sda/sda1"), at("dm-0/slaves/sda1")).unwrap();
        let found = ["dm-0", "sda/sda1", "sda"].map(|name| underlying(&at(name)));
        assert_eq!(found, [Some(at("sda/sda1")), Some(at("sda")), None]);
    }
}
