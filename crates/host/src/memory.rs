//! The memory available to this process.

use std::path::{Path, PathBuf};

/// The machine's memory in bytes, or the limit of the process's control groups if that is lower. `None` if unknown.
pub fn memory_limit() -> Option<u64> {
    let read = |path: PathBuf| std::fs::read_to_string(path).ok();
    let groups = read("/proc/self/cgroup".into()).unwrap_or_default();
    let limits = limit_files(&groups).into_iter().filter_map(read);
    lowest_limit(&read("/proc/meminfo".into())?, limits)
}

/// The memory limit files of the process's control group and its ancestors, given the text of
/// `/proc/self/cgroup`. cgroup v1 has a separate hierarchy for memory.
fn limit_files(groups: &str) -> Vec<PathBuf> {
    let files = |line: &str| {
        let (kinds, own) = line.split_once(':')?.1.split_once(":/")?;
        let (root, name) = if kinds.is_empty() {
            ("/sys/fs/cgroup", "memory.max")
        } else if kinds.split(',').any(|kind| kind == "memory") {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
        } else {
            return None;
        };
        let within = Path::new(own).ancestors();
        Some(within.map(|group| Path::new(root).join(group).join(name)).collect::<Vec<_>>())
    };
    groups.lines().filter_map(files).flatten().collect()
}

fn lowest_limit(meminfo: &str, limits: impl Iterator<Item = String>) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let total: u64 = total.trim().strip_suffix(" kB")?.parse().ok()?;
    // a group without a limit says "max"
    let limits = limits.filter_map(|limit| limit.trim().parse::<u64>().ok());
    Some(limits.fold(total * 1024, u64::min))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_applies() {
        let lowest = |limit: &str| {
            let limits = ["max\n", limit].map(str::to_owned).into_iter();
            lowest_limit("MemTotal:       8 kB\nMemFree:        1 kB\n", limits)
        };
        assert_eq!(["max\n", "4096\n", "9999\n"].map(lowest), [8192, 4096, 8192].map(Some));
    }

    /// S5: a container under cgroup v1 must use its own limit, not the machine's memory.
    #[test]
    fn s5_limits_of_memory_are_found_also_where_it_has_control_groups_of_its_own() {
        let newer = ["/sys/fs/cgroup/a/memory.max", "/sys/fs/cgroup/memory.max"];
        assert_eq!(limit_files("0::/a\n"), newer.map(PathBuf::from));
        let older = [
            "/sys/fs/cgroup/memory/a/memory.limit_in_bytes",
            "/sys/fs/cgroup/memory/memory.limit_in_bytes",
        ];
        let groups = "9:cpu,cpuacct:/b\n8:memory:/a\n1:name=systemd:/c\n";
        assert_eq!(limit_files(groups), older.map(PathBuf::from));
    }
}
