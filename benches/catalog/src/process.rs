//! What this process has cost so far, from `/proc`, and its disk, from `/sys`. Linux only.

use procfs::process::Process;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// CPU seconds of all threads, user and system.
pub fn cpu_seconds() -> f64 {
    let stat = Process::myself().and_then(|process| process.stat());
    stat.map_or(0, |stat| stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64
}

/// Bytes in memory now.
pub fn resident_bytes() -> u64 {
    Process::myself().ok().and_then(|process| process.status().ok()?.vmrss).unwrap_or(0) * 1024
}

/// Bytes that were given to the disk on which a path lies, by anybody. What waits in memory is written first, so that it counts
/// before whatever comes next. What the system counts for a process will not do: there a page that is written again counts as
/// all of the folio in which it is cached, and one of those may have hundreds of pages. It has to where nobody knows the disk.
pub fn written_bytes(path: &Path) -> u64 {
    rustix::fs::sync();
    let device = path.metadata().map(|file| file.dev()).unwrap_or_default();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat"));
    let written = stat.ok().and_then(|stat| written_by(&stat));
    written.or_else(|| Some(Process::myself().ok()?.io().ok()?.write_bytes)).unwrap_or(0)
}

/// The seventh number of a disk's `stat`: units of 512 bytes, however long its sectors are.
fn written_by(stat: &str) -> Option<u64> {
    stat.split_whitespace().nth(6)?.parse::<u64>().ok()?.checked_mul(512)
}

/// Bytes that the files below a directory take on its disk.
pub fn disk_bytes(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let bytes = |path: std::path::PathBuf| match path.metadata() {
        Ok(file) if file.is_dir() => disk_bytes(&path),
        Ok(file) => file.blocks() * 512,
        Err(_) => 0,
    };
    entries.filter_map(|entry| entry.ok().map(|entry| bytes(entry.path()))).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_told_from_what_was_read_and_from_the_time_it_took() {
        let stat =
            "  104542    22023  2931106    14476    45562    51743  6611808    86076        0";
        assert_eq!(written_by(stat), Some(6_611_808 * 512));
        assert_eq!(written_by("1 2 3"), None);
    }
}
