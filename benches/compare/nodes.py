"""Measure what a real node spends, idle and under light writes, by the number of nodes, ranges and buckets."""

import argparse
import itertools
import json
import random
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path

import harness
import machine
import pages
import writer
from compare import log
from counts import Meter
from results import figure
from servers import Ashlar
from workloads import Topology

KEYS = 10**6
FIRST_RANGES = 8
# Inline objects alternate with objects on data disks.
BODIES = [bytes(100), bytes(10000)]
# The balancer pauses between its rounds.
QUIET_SECONDS = 20
SETTLE_ATTEMPTS = 90


def prepare(server: Ashlar, ranges: int, buckets: int) -> None:
    """Create the buckets, split one of them evenly, and wait until no replica or leader moves."""
    with writer.connect(server.S3) as connection:
        for bucket in [writer.BUCKET, *(f"bucket-{number}" for number in range(1, buckets))]:
            if (answer := writer.request(connection, "PUT", bucket=bucket))[0] != 200:
                raise server.failure(0, f"cannot create a bucket: {answer}")
    parts = ranges - FIRST_RANGES + 1

    def split(part: int) -> str:
        words = "range", "split", f"--bucket={writer.BUCKET}", f"--key={part * KEYS // parts:06}"
        # A range refuses a split until its previous one has finished.
        for _ in range(SETTLE_ATTEMPTS):
            try:
                return server.command(*words)
            except subprocess.CalledProcessError:
                time.sleep(0.5)
        return server.command(*words)

    # Each level splits different ranges.
    with ThreadPoolExecutor(8) as pool:
        for level in reversed(range(parts.bit_length())):
            list(pool.map(split, range(2**level, parts, 2 ** (level + 1))))
    before = None
    for _ in range(SETTLE_ATTEMPTS):
        now = [(each["voters"], each["leader"]) for each in json.loads(server.command("range", "ls", "--json"))]
        time.sleep(QUIET_SECONDS)
        if now == before:
            return
        before = now
    raise server.failure(0, "the ranges keep moving")


def write(port: int, seconds: int, rate: int) -> None:
    began = time.monotonic() + random.random() / rate
    with writer.connect(port) as connection:
        for number in range(seconds * rate):
            time.sleep(max(0, began + number / rate - time.monotonic()))
            writer.put(connection, f"{random.randrange(KEYS):06}", body=BODIES[number % 2])


def sample(server: Ashlar, seconds: int, rate: int) -> dict[str, float]:
    root_reads = server.metric("ashlar_root_reads_total")
    meter, cpu, began = Meter(server.pids, server.disks(0)), machine.cpu_seconds(server.pids), time.monotonic()
    sent = machine.loopback_bytes()
    if rate:
        with ThreadPoolExecutor(server.nodes) as pool:
            list(pool.map(lambda port: write(port, seconds, rate), server.s3_ports))
    else:
        time.sleep(seconds)
    elapsed, counts = time.monotonic() - began, meter.counts()
    totals = {
        "CPU per node, % of a core": 100 * (machine.cpu_seconds(server.pids) - cpu),
        "packets/s per node": counts["packets"],
        "kB/s per node": (machine.loopback_bytes() - sent) / 1000,
        "device flushes/s per node": counts.get("flushes", 0),
        "root reads/s per node": server.metric("ashlar_root_reads_total") - root_reads,
    }
    return {f"{'Writing' if rate else 'Idle'}: {title}": total / elapsed / server.nodes for title, total in totals.items()}


def snapshots(server: Ashlar, count: int) -> dict[str, str]:
    """Take snapshots while one client per node writes to random ranges without a pause."""
    stopped = threading.Event()
    # The duration of each operation, and whether it succeeded.
    puts: list[tuple[float, bool]] = []
    commands: list[tuple[float, bool]] = []

    def client(port: int) -> None:
        with writer.connect(port) as connection:
            while not stopped.is_set():
                began = time.monotonic()
                try:
                    writer.put(connection, f"{random.randrange(KEYS):06}", body=random.choice(BODIES))
                    puts.append((time.monotonic() - began, True))
                except (OSError, HTTPException) as error:
                    puts.append((time.monotonic() - began, False))
                    log(f"a PUT failed: {error}")
                    connection.close()
                    stopped.wait(0.1)

    with ThreadPoolExecutor(server.nodes) as pool:
        try:
            clients = pool.map(client, server.s3_ports)
            for number in range(count):
                began = time.monotonic()
                try:
                    server.command("bucket", "snapshot", "create", writer.BUCKET, f"snapshot-{number}")
                    commands.append((time.monotonic() - began, True))
                except subprocess.CalledProcessError as error:
                    commands.append((time.monotonic() - began, False))
                    log(f"a snapshot failed: {error}")
        finally:
            stopped.set()
        list(clients)
    return {
        "Snapshots: command, s": harness.spread([seconds for seconds, _ in commands]),
        "Snapshots: failed commands": f"{sum(not ok for _, ok in commands)} of {count}",
        "Snapshots: longest PUT, s": figure(max(seconds for seconds, _ in puts)),
        "Snapshots: failed PUTs": f"{sum(not ok for _, ok in puts)} of {len(puts)}",
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--nodes", type=int, nargs="+", default=[3])
    add("--ranges", type=int, nargs="+", default=[10, 500], help="in the cluster (default: %(default)s)")
    add("--buckets", type=int, nargs="+", default=[1])
    add("--writes", type=int, default=1, help="PUTs per second and node (default: %(default)s)")
    add("--seconds", type=int, default=20, help="length of a sample (default: %(default)s)")
    add("--rounds", type=int, default=3)
    add("--snapshots", type=int, default=0, metavar="N", help="also time N bucket snapshots under continuous writes")
    harness.add_options(parser, "ashlar")
    arguments = parser.parse_args()
    if min(*arguments.nodes, *arguments.buckets, arguments.seconds, arguments.rounds, arguments.writes + 1, arguments.snapshots + 1) <= 0:
        parser.error("the counts must be positive")
    if max(arguments.nodes) > 100 or min(arguments.ranges) < FIRST_RANGES:
        parser.error(f"use at most 100 nodes and at least {FIRST_RANGES} ranges")
    program = harness.prepare(arguments, "ashlar")["ashlar"]
    rows: dict[str, list[str]] = {"Nodes, ranges, buckets": []}
    for nodes, ranges, buckets in itertools.product(arguments.nodes, arguments.ranges, arguments.buckets):
        rows["Nodes, ranges, buckets"].append(f"{nodes}, {ranges}, {buckets}")
        with tempfile.TemporaryDirectory(dir=arguments.dir) as data:
            server = Ashlar(program, Topology("", nodes, 1, []), Path(data))
            try:
                server.start()
                server.wait_until_ready()
                prepare(server, ranges, buckets)
                for rate in sorted({0, arguments.writes}):
                    rounds = [sample(server, arguments.seconds, rate) for _ in range(arguments.rounds)]
                    log("; ".join(f"{title}: {figure(value)}" for title, value in rounds[-1].items()))
                    for title in rounds[0]:
                        rows.setdefault(title, []).append(harness.spread([figures[title] for figures in rounds]))
                if arguments.snapshots:
                    for title, cell in snapshots(server, arguments.snapshots).items():
                        rows.setdefault(title, []).append(cell)
                server.check_running()
            finally:
                server.stop()
    print(f"{machine.describe(arguments.dir)}\n\n{pages.table([[title, *cells] for title, cells in rows.items()])}")


if __name__ == "__main__":
    main()
