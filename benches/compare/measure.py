"""Runs ashlar-load against a server."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import counts
import machine
from results import Sample
from servers import ACCESS_KEY, SECRET_KEY, START_SECONDS, Minio, Server
from workloads import MIB, Row

FREE_GIB_MIN = 8
# Samples with a node down start after this time, so that they do not measure the failover.
FAILOVER_SECONDS = 3


@dataclass
class Bench:
    program: Path
    seconds: float
    topology: str
    server: Server
    perf: bool = False
    prepared_sizes: set[int] = field(default_factory=set)

    @contextmanager
    def running(self) -> Iterator[None]:
        server = self.server
        try:
            server.start()
            server.wait_until_ready()
            if isinstance(server, Minio) and server.nodes > 1:
                self.wait_for_drives(server)
            yield
        finally:
            server.stop()

    def samples(self, rows: list[Row]) -> Iterator[Sample]:
        """Measure each row once on the server, which has just started. The first round writes the objects to be read."""
        for row in rows:
            if row.mode != "put" and row.size not in self.prepared_sizes:
                self.prepared_sizes.add(row.size)
                self.load([*row.arguments(), "--count=1"])
        if self.server.topology.node_down:
            self.server.kill_last_node()
            time.sleep(FAILOVER_SECONDS)
        warm = set()
        for row in rows:
            if (row.mode, row.size) not in warm:
                warm.add((row.mode, row.size))
                self.warm_up(row)
            yield self.sample(row)

    def wait_for_drives(self, server: Minio) -> None:
        """MinIO reports itself healthy before each node has connected to every drive, so test that with writes."""
        count, deadline = 4 * server.nodes, time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            prefix = f"probe-{time.monotonic_ns()}"
            self.execute(["put", f"--count={count}", f"--concurrency={count}", f"--prefix={prefix}"])
            if server.shards(prefix) == count * server.nodes:
                return
            time.sleep(1)
        raise server.failure(0, "some drives stay offline")

    def warm_up(self, row: Row) -> None:
        """Open internal connections and fill the caches."""
        if row.mode == "put":
            self.load([*replace(row, size=min(row.size, MIB)).arguments(), f"--count={row.clients}"])
            return
        if row.mode == "list" or row.cold:
            limit = "--count=1"
        elif isinstance(self.server, Minio):
            self.server.fill_page_cache(row.prefix)
            limit = "--seconds=1"
        else:
            # ashlar caches a large shard on its second read.
            limit = f"--count={2 * row.objects}"
        self.load([*replace(row, range_size=None).arguments(), limit, "--prepared"])

    def sample(self, row: Row) -> Sample:
        server = self.server
        # No sample should pay for writes that an earlier one left in the page cache.
        # The images of modelled disks are in the server's directory, which is therefore flushed last.
        for directory in [*map(Path, server.disks(0)), server.directory]:
            machine.flush(directory)
        arguments = [*row.arguments(), f"--seconds={self.seconds}"]
        if row.cold:
            for node in range(server.nodes):
                for disk in server.disks(node):
                    machine.evict(Path(disk))
            arguments.append(f"--count={row.objects}")
        if row.mode != "put":
            arguments.append("--prepared")
        machine.reset_peak_memory(server.pids)
        read = machine.disk_read_mib(server.pids)
        meter, perf_output = counts.Meter(server.pids, server.disks(0)), server.directory / "perf.csv"
        report = self.load(arguments, counts.perf_command(server.pids, perf_output) if self.perf else ())
        return Sample(
            topology=self.topology,
            row=row.name,
            server=server.name,
            seconds=round(report["seconds"], 4),
            operations=report["operations"],
            errors=report["errors"],
            p99_ms=report["p99_ms"],
            cpu_seconds=round(report["server_cpu_seconds"], 2),
            memory_mib=round(machine.peak_memory_mib(server.pids)),
            disk_read_mib=round(machine.disk_read_mib(server.pids) - read),
            counts=meter.counts() | (counts.parse_perf(perf_output.read_text()) if self.perf else {}),
        )

    def execute(self, arguments: list[str], wrapper: Sequence[str] = ()) -> subprocess.CompletedProcess[str]:
        server = self.server
        if shutil.disk_usage(server.directory).free < FREE_GIB_MIN * 2**30:
            raise RuntimeError(f"less than {FREE_GIB_MIN} GiB of disk space is left; reduce --seconds or change --dir")
        if "--prepared" not in arguments:
            server.wait_until_writable()
        endpoints = [f"--endpoint={server.origin}:{port}" for port in server.s3_ports]
        if server.topology.tls:
            endpoints.append(f"--ca-file={server.certificate}")
        pids = [f"--pids={pid}" for pid in server.pids]
        done = subprocess.run(
            [*wrapper, self.program, *arguments, *endpoints, *pids, "--verify", "--json"],
            env={"PATH": os.environ["PATH"], "AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY},
            capture_output=True,
            text=True,
            check=False,
        )
        server.check_running()
        return done

    def load(self, arguments: list[str], wrapper: Sequence[str] = ()) -> dict[str, Any]:
        server, done = self.server, self.execute(arguments, wrapper)
        report: dict[str, Any] = json.loads(done.stdout or "{}")
        if not report.get("operations"):
            raise server.failure(0, f"ashlar-load {' '.join(arguments)} failed: {done.stderr}")
        if report["errors"]:
            print(f"{server.name}: {done.stderr}", file=sys.stderr)
        return report
