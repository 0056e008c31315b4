//! The CPU time and resident memory of processes. Linux only.

use procfs::process::Process;

/// CPU seconds, user and system, that the processes have used so far.
pub fn cpu_seconds(pids: &[u32]) -> f64 {
    let stats = pids.iter().filter_map(|pid| Process::new(pid.cast_signed()).ok()?.stat().ok());
    let ticks: u64 = stats.map(|stat| stat.utime + stat.stime).sum();
    ticks as f64 / procfs::ticks_per_second() as f64
}

/// Resident bytes of a process now.
pub fn resident_bytes(pid: u32) -> Option<u64> {
    Some(Process::new(pid.cast_signed()).ok()?.status().ok()?.vmrss? * 1024)
}
