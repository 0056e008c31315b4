"""Linux facilities: network namespaces, the page cache and process statistics."""

import ctypes
import os
import subprocess
import time
from pathlib import Path

# Distributed MinIO refuses loopback addresses in a container. This one exists only in our namespace.
ADDRESS = "192.0.2.1"
CLONE_NEWUSER = 0x10000000
CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)


def call_libc(function: str, argument: int) -> None:
    if getattr(LIBC, function)(argument) != 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{function}: {os.strerror(code)}")


def isolate_network() -> None:
    """Move this process into a new network namespace that has only a loopback device."""
    uid, gid = os.geteuid(), os.getegid()
    if uid != 0:
        call_libc("unshare", CLONE_NEWUSER)
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"0 {uid} 1")
        Path("/proc/self/gid_map").write_text(f"0 {gid} 1")
    call_libc("unshare", CLONE_NEWNET)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["ip", "address", "add", f"{ADDRESS}/32", "dev", "lo"], check=True)


def flush(directory: Path) -> None:
    """Write out the dirty pages of the directory's file system."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        call_libc("syncfs", descriptor)
    finally:
        os.close(descriptor)


def read_files(directory: Path) -> None:
    """Load the files below a directory into the page cache."""
    buffer = bytearray(2**20)
    for parent, _, names in os.walk(directory):
        for name in names:
            with open(os.path.join(parent, name), "rb", buffering=0) as file:
                while file.readinto(buffer):
                    pass


def evict(directory: Path) -> None:
    """Drop the clean pages of the files below a directory from the page cache."""
    for parent, _, names in os.walk(directory):
        for name in names:
            try:
                descriptor = os.open(os.path.join(parent, name), os.O_RDONLY)
            except FileNotFoundError:  # The server has deleted it.
                continue
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            os.close(descriptor)


def proc_field(file: str, name: str) -> str:
    for line in Path("/proc", file).read_text().splitlines():
        key, _, value = line.partition(":")
        if key.strip() == name:
            return value.strip().removesuffix(" kB")
    raise RuntimeError(f"/proc/{file} has no {name}")


def cpu_seconds(pids: list[int]) -> float:
    """More precise than /proc, which counts in ticks."""
    total, clock = 0.0, ctypes.c_int()
    for pid in pids:
        if code := LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
            raise OSError(code, f"clock_getcpuclockid: {os.strerror(code)}")
        total += time.clock_gettime(clock.value)
    return total


def disk_read_mib(pids: list[int]) -> float:
    return sum(int(proc_field(f"{pid}/io", "read_bytes")) for pid in pids) / 2**20


def loopback_bytes() -> int:
    return int(proc_field("self/net/dev", "lo").split()[0])


def reset_peak_memory(pids: list[int]) -> None:
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")


def peak_memory_mib(pids: list[int]) -> float:
    return sum(int(proc_field(f"{pid}/status", "VmHWM")) for pid in pids) / 1024


def describe(directory: Path) -> str:
    cores, model = len(os.sched_getaffinity(0)), proc_field("cpuinfo", "model name")
    memory = int(proc_field("meminfo", "MemTotal")) / 2**20
    filesystem = subprocess.check_output(["df", "--output=fstype", directory], text=True).split()[-1]
    return f"{cores} cores of {model}, {memory:.0f} GiB of memory, one {filesystem} file system"
