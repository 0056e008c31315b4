"""The topologies and the rows of the comparison."""

from dataclasses import dataclass

KIB = 2**10
MIB = 2**20
TOPOLOGIES = {"one": 1, "six": 6}
# The number of objects of each size that are prepared for reading.
OBJECTS = {1: 1000, 4 * KIB: 128, 64 * KIB: 64, MIB: 32, 64 * MIB: 2}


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

    @property
    def title(self) -> str:
        return f"{self.operation}, {self.clients} client{'s' if self.clients > 1 else ''}"

    @property
    def is_bulk(self) -> bool:
        """Whether results are given per byte instead of per request."""
        return (self.range_size or self.size) >= MIB

    def arguments(self) -> list[str]:
        """The arguments for ashlar-load."""
        arguments = [self.mode, f"--size={self.size}", f"--concurrency={self.clients}"]
        if self.mode != "put":
            arguments += [f"--objects={OBJECTS[self.size]}", f"--prefix=size-{self.size}"]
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
