"""The topologies and the rows of the comparison."""

from dataclasses import dataclass

KIB = 2**10
MIB = 2**20
# The number of objects of each size that are prepared for reading: 2 GiB of each size from 1 MiB.
OBJECTS = {1: 1000, 4 * KIB: 2048, 64 * KIB: 2048, 256 * KIB: 2048, MIB: 2048, 4 * MIB: 512, 64 * MIB: 32}


@dataclass(frozen=True)
class Row:
    name: str
    operation: str
    mode: str
    size: int
    clients: int
    range_size: int | None = None
    part_size: int | None = None
    cold: bool = False
    working_set: float = 1

    @property
    def title(self) -> str:
        return f"{self.operation}, {self.clients} client{'s' if self.clients > 1 else ''}"

    @property
    def is_bulk(self) -> bool:
        """Whether results are given per byte instead of per request."""
        return (self.range_size or self.size) >= 256 * KIB

    @property
    def objects(self) -> int:
        return OBJECTS[self.size] if self.mode == "list" else max(1, round(OBJECTS[self.size] * self.working_set))

    @property
    def prefix(self) -> str:
        return f"size-{self.size}"

    def arguments(self) -> list[str]:
        """The arguments for ashlar-load."""
        arguments = [self.mode, f"--size={self.size}", f"--concurrency={self.clients}"]
        if self.mode != "put":
            arguments += [f"--objects={self.objects}", f"--prefix={self.prefix}"]
        if self.range_size:
            arguments.append(f"--range={self.range_size}")
        if self.part_size:
            arguments.append(f"--part-size={self.part_size}")
        return arguments


# Reads run first, so that background work caused by the writes does not disturb them.
ROWS = [
    Row("get-4k", "GET 4 KiB", "get", 4 * KIB, 32),
    Row("get-64k", "GET 64 KiB", "get", 64 * KIB, 32),
    Row("get-1m", "GET 1 MiB", "get", MIB, 16),
    Row("get-64m", "GET 64 MiB", "get", 64 * MIB, 4),
    Row("get-64m-single", "GET 64 MiB", "get", 64 * MIB, 1),
    Row("range", "GET 64 KiB of 64 MiB", "get", 64 * MIB, 32, range_size=64 * KIB),
    Row("list", "LIST 1,000 keys", "list", 1, 1),
    Row("cold", "GET 64 MiB, cold cache", "get", 64 * MIB, 2, cold=True),
    Row("put-4k", "PUT 4 KiB", "put", 4 * KIB, 32),
    Row("put-64k", "PUT 64 KiB", "put", 64 * KIB, 32),
    Row("put-1m", "PUT 1 MiB", "put", MIB, 16),
    Row("put-64m", "PUT 64 MiB", "put", 64 * MIB, 4),
    Row("put-64m-single", "PUT 64 MiB", "put", 64 * MIB, 1),
    Row("multipart", "Signed multipart 64 MiB", "put", 64 * MIB, 1, part_size=8 * MIB),
]
MAIN_ROWS = [row for row in ROWS if row.clients > 2 and not row.range_size]
HARD_DISK_ROWS = [
    Row("disk-get-256k", "GET 256 KiB, cold cache", "get", 256 * KIB, 16, cold=True),
    Row("disk-get-4m", "GET 4 MiB, cold cache", "get", 4 * MIB, 16, cold=True),
    Row("disk-get-64m", "GET 64 MiB, cold cache", "get", 64 * MIB, 8, cold=True),
    Row("disk-put-256k", "PUT 256 KiB", "put", 256 * KIB, 16),
    Row("disk-put-4m", "PUT 4 MiB", "put", 4 * MIB, 16),
    Row("disk-put-64m", "PUT 64 MiB", "put", 64 * MIB, 8),
]


@dataclass(frozen=True)
class Topology:
    title: str
    nodes: int
    disks: int
    rows: list[Row]
    # Whether all connections use TLS or none does. None leaves each server at its default.
    tls: bool | None = None
    node_down: bool = False
    hard_disks: bool = False

    @property
    def is_default(self) -> bool:
        return self.tls is None and not self.node_down and not self.hard_disks


TOPOLOGIES = {
    "one": Topology("One node", 1, 1, ROWS),
    "six": Topology("Six nodes", 6, 2, ROWS),
    "six-plain": Topology("Six nodes, no TLS", 6, 2, MAIN_ROWS, tls=False),
    "six-tls": Topology("Six nodes, TLS everywhere", 6, 2, MAIN_ROWS, tls=True),
    "six-down": Topology("Six nodes, one down, no TLS", 6, 2, MAIN_ROWS, tls=False, node_down=True),
    "hard-disks": Topology("One node, six hard disks", 1, 6, HARD_DISK_ROWS, hard_disks=True),
}
