"""Measure what a real node spends, idle and under light writes, by the number of nodes, ranges and buckets."""

import argparse
import itertools
import json
import random
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException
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
SPLIT_ATTEMPTS = 100
PAUSE_SECONDS = 4
FAILOVER_CLIENTS = 32
# The duration of an operation, and whether it succeeded.
Timed = tuple[float, bool]


def prepare(server: Ashlar, ranges: int, buckets: int) -> None:
    """Create the buckets, and split one of them evenly."""
    with writer.connect(server.S3) as connection:
        for bucket in [writer.BUCKET, *(f"bucket-{number}" for number in range(1, buckets))]:
            if (answer := writer.request(connection, "PUT", bucket=bucket))[0] != 200:
                raise server.failure(0, f"cannot create a bucket: {answer}")
    parts = ranges - FIRST_RANGES + 1

    def split(part: int) -> None:
        body = json.dumps({"bucket": writer.BUCKET, "key": f"{part * KEYS // parts:06}"}).encode()
        with writer.connect(server.ADMIN) as connection:
            for _ in range(SPLIT_ATTEMPTS):
                answer = writer.request(connection, "POST", "v1/ranges/split", body=body, bucket="api")
                # This paces the splits, which continue in the background. A range refuses one until its last has finished.
                time.sleep(0.2)
                if answer[0] == 200:
                    return
        raise server.failure(0, f"cannot split a range: {answer}")

    # Each level splits different ranges.
    with ThreadPoolExecutor(8) as pool:
        for level in reversed(range(parts.bit_length())):
            list(pool.map(split, range(2**level, parts, 2 ** (level + 1))))


def settle(server: Ashlar) -> None:
    """Wait until no replica or leader moves."""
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


def timed_put(connection: HTTPConnection, number: int) -> Timed:
    began = time.monotonic()
    try:
        writer.put(connection, f"{number:06}", body=random.choice(BODIES))
    except (OSError, HTTPException) as error:
        log(f"a PUT failed: {error}")
        connection.close()
        return time.monotonic() - began, False
    return time.monotonic() - began, True


@contextmanager
def continuous_writes(ports: list[int]) -> Iterator[list[Timed]]:
    """One client per port writes to random ranges without a pause."""
    stopped = threading.Event()
    puts: list[Timed] = []

    def client(port: int) -> None:
        with writer.connect(port) as connection:
            while not stopped.is_set():
                puts.append(put := timed_put(connection, random.randrange(KEYS)))
                stopped.wait(0 if put[1] else 0.1)

    with ThreadPoolExecutor(len(ports)) as pool:
        try:
            clients = pool.map(client, ports)
            yield puts
        finally:
            stopped.set()
        list(clients)


def put_figures(title: str, puts: list[Timed]) -> dict[str, str]:
    return {
        f"{title}: longest PUT, s": figure(max(seconds for seconds, _ in puts)),
        f"{title}: failed PUTs": f"{sum(not ok for _, ok in puts)} of {len(puts)}",
    }


def snapshots(server: Ashlar, count: int) -> dict[str, str]:
    commands: list[Timed] = []
    with continuous_writes(server.s3_ports) as puts:
        for number in range(count):
            began = time.monotonic()
            try:
                server.command("bucket", "snapshot", "create", writer.BUCKET, f"snapshot-{number}")
                commands.append((time.monotonic() - began, True))
            except subprocess.CalledProcessError as error:
                commands.append((time.monotonic() - began, False))
                log(f"a snapshot failed: {error}")
    return {
        "Snapshots: command, s": harness.spread([seconds for seconds, _ in commands]),
        "Snapshots: failed commands": f"{sum(not ok for _, ok in commands)} of {count}",
    } | put_figures("Snapshots", puts)


def connections_to(port: int) -> set[str]:
    """The local addresses of the established TCP connections to a port."""
    rows = (line.split() for line in Path("/proc/self/net/tcp").read_text().splitlines()[1:])
    return {local for _, local, remote, state, *_ in rows if state == "01" and int(remote[-4:], 16) == port}


def pause(server: Ashlar) -> dict[str, str]:
    """Stop the last node's process for a while, under writes through the first."""
    process, port = server.processes[-1], server.INTERNAL + server.nodes - 1
    with continuous_writes([server.S3] * 8) as puts:
        time.sleep(PAUSE_SECONDS)
        before = connections_to(port)
        process.send_signal(signal.SIGSTOP)
        time.sleep(PAUSE_SECONDS)
        process.send_signal(signal.SIGCONT)
        time.sleep(PAUSE_SECONDS)
        closed = before - connections_to(port)
    return {"Pause: closed connections to the node": f"{len(closed)} of {len(before)}"} | put_figures("Pause", puts)


def failover(server: Ashlar) -> dict[str, str]:
    """Kill the last node while the ranges are idle, and write to many ranges at once."""

    def put(number: int) -> Timed:
        with writer.connect(server.S3) as connection:
            return timed_put(connection, number)

    settle(server)
    server.kill_last_node()
    with ThreadPoolExecutor(FAILOVER_CLIENTS) as pool:
        return put_figures("Failover", list(pool.map(put, range(0, KEYS, KEYS // FAILOVER_CLIENTS))))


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
    add("--faults", action="store_true", help=f"also pause a node for {PAUSE_SECONDS} s, and then kill it")
    harness.add_options(parser, "ashlar")
    arguments = parser.parse_args()
    if min(*arguments.nodes, *arguments.buckets, arguments.seconds, arguments.rounds, arguments.writes + 1, arguments.snapshots + 1) <= 0:
        parser.error("the counts must be positive")
    if max(arguments.nodes) > 100 or min(arguments.ranges) < FIRST_RANGES:
        parser.error(f"use at most 100 nodes and at least {FIRST_RANGES} ranges")
    if arguments.faults and min(arguments.nodes) < 3:
        parser.error("--faults needs at least three nodes")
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
                settle(server)
                for rate in sorted({0, arguments.writes}):
                    rounds = [sample(server, arguments.seconds, rate) for _ in range(arguments.rounds)]
                    log("; ".join(f"{title}: {figure(value)}" for title, value in rounds[-1].items()))
                    for title in rounds[0]:
                        rows.setdefault(title, []).append(harness.spread([figures[title] for figures in rounds]))
                cells = snapshots(server, arguments.snapshots) if arguments.snapshots else {}
                if arguments.faults:
                    cells |= pause(server) | failover(server)
                for title, cell in cells.items():
                    rows.setdefault(title, []).append(cell)
                server.check_running()
            finally:
                server.stop()
    print(f"{machine.describe(arguments.dir)}\n\n{pages.table([[title, *cells] for title, cells in rows.items()])}")


if __name__ == "__main__":
    main()
