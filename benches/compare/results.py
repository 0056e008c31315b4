"""The results of a run. They are stored as JSON lines: the setup, then one line per sample."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median

from workloads import TOPOLOGIES, Row


@dataclass
class Setup:
    date: str
    commit: str
    machine: str
    rounds: int
    seconds: float
    versions: dict[str, str]
    # Writing and reading all hard disks at once.
    dd_mib_per_second: list[int] = field(default_factory=list)


@dataclass
class Sample:
    topology: str
    row: str
    server: str
    seconds: float
    operations: int
    errors: int
    p99_ms: float
    cpu_seconds: float
    memory_mib: float
    disk_read_mib: float
    counts: dict[str, int] = field(default_factory=dict)

    @property
    def rate(self) -> float:
        return self.operations / self.seconds


@dataclass
class Results:
    setup: Setup
    samples: list[Sample]

    @staticmethod
    def load(path: Path) -> "Results":
        setup, *samples = map(json.loads, path.read_text().splitlines())
        return Results(Setup(**setup), [Sample(**sample) for sample in samples])

    def save(self, path: Path) -> None:
        records = [asdict(self.setup), *map(asdict, self.samples)]
        temporary = path.with_suffix(".tmp")
        temporary.write_text("".join(json.dumps(record) + "\n" for record in records))
        temporary.replace(path)

    def servers(self, topology: str) -> list[str]:
        return list(dict.fromkeys(sample.server for sample in self.samples if sample.topology == topology))

    def rivals(self, topology: str) -> list[str]:
        servers = self.servers(topology)
        return [server for server in servers if server != "ashlar"] if "ashlar" in servers else []

    @property
    def topologies(self) -> list[str]:
        return [topology for topology in TOPOLOGIES if self.rows(topology)]

    def rows(self, topology: str) -> list[Row]:
        """The rows for which every server has completed the same number of rounds."""

        def is_complete(row: Row) -> bool:
            rounds = {len(self.select(topology, row, server)) for server in self.servers(topology)}
            return len(rounds) == 1 and 0 not in rounds

        return list(filter(is_complete, TOPOLOGIES[topology].rows))

    def select(self, topology: str, row: Row, server: str) -> list[Sample]:
        return [s for s in self.samples if (s.topology, s.row, s.server) == (topology, row.name, server)]

    def ratio(self, topology: str, row: Row, rival: str) -> float:
        """ashlar's median throughput divided by the rival's."""
        ours, theirs = (median(s.rate for s in self.select(topology, row, name)) for name in ("ashlar", rival))
        return ours / theirs


def figure(value: float) -> str:
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"
