"""Counts of events, which depend less on the machine's speed and noise than times do."""

import contextlib
import os
from collections import Counter
from pathlib import Path

TITLES = {
    "syscalls": "System calls",
    "instructions": "Instructions",
    "packets": "Packets",
    "switches": "Context switches",
    "reads": "Device reads",
    "writes": "Device writes",
    "flushes": "Device flushes",
    "written_kib": "KiB written",
}
PERF_EVENTS = {"raw_syscalls:sys_enter": "syscalls", "instructions": "instructions"}
# Columns of /sys/block/*/stat.
DEVICE_COLUMNS = {"reads": 0, "writes": 4, "flushes": 15}
SECTORS_WRITTEN = 6


class Meter:
    """Counts from its creation. Packets are those of the network namespace, and devices are counted as a whole."""

    def __init__(self, pids: list[int], directories: list[str]) -> None:
        self.pids = pids
        self.devices = {os.stat(directory).st_dev for directory in directories}
        self.start = self.read()

    def read(self) -> dict[tuple[str, int], int]:
        """Each counter by name and source. Sources are kept apart because threads can end."""
        interfaces = Path("/proc/self/net/dev").read_text()
        values = {("packets", 0): int(interfaces.partition(" lo:")[2].split()[1])}
        for pid in self.pids:
            for thread in Path(f"/proc/{pid}/task").iterdir():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    lines = (thread / "status").read_text().splitlines()
                    values["switches", int(thread.name)] = sum(int(line.split()[1]) for line in lines if "ctxt" in line)
        for device in self.devices:
            stat = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
            if stat.exists():
                columns = stat.read_text().split()
                values |= {(name, device): int(columns[column]) for name, column in DEVICE_COLUMNS.items()}
                values["written_kib", device] = int(columns[SECTORS_WRITTEN]) // 2
        return values

    def counts(self) -> dict[str, int]:
        totals: Counter[str] = Counter()
        for (name, source), value in self.read().items():
            totals[name] += value - self.start.get((name, source), 0)
        return dict(totals)


def perf_command(pids: list[int], output: Path) -> list[str]:
    """A prefix for a command, during which perf counts the events of the processes."""
    return ["perf", "stat", "-x,", "-e", ",".join(PERF_EVENTS), "-p", ",".join(map(str, pids)), "-o", str(output), "--"]


def parse_perf(output: str) -> dict[str, int]:
    """Events that the machine cannot count are left out."""
    records = (line.split(",") for line in output.splitlines() if line[:1].isdigit())
    return {PERF_EVENTS[event]: int(count) for count, _, event, *_ in records if event in PERF_EVENTS}
