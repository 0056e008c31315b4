"""Measure bucket replication between two nodes: the lag, the drain of a backlog beside MinIO's, and the memory that a backlog needs."""

import argparse
import json
import math
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import quote

import harness
import machine
import pages
import writer
from compare import log
from measure import Bench
from notify import percentile, put_when_ready, start
from results import figure
from servers import ACCESS_KEY, SECRET_KEY, Ashlar, Minio, Server
from workloads import TOPOLOGIES
from writer import BUCKET

CLIENTS = 32
LAG_P99_MS_MAX = 2000
DRAIN_RATIO_MIN = 3
# The lag counts only if the writes reach this share of their rate.
RATE_SHARE_MIN = 0.95
POLL_SECONDS = 0.02
# While a backlog drains, only one key in so many is polled.
POLL_STRIDE = 100
# The longest wait for one replica. Either product may pause for a minute before it starts or retries.
STALL_SECONDS = 180
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"

Programs = dict[str, Path]
Rows = list[dict[str, str]]


class SecondAshlar(Ashlar):
    S3, INTERNAL, ADMIN = 7010, 7110, 7210


class SecondMinio(Minio):
    S3 = 9010


@dataclass
class Sites:
    programs: Programs
    source: Server
    destination: Server

    def fill(self, limit: str) -> float:
        """Write objects to the source as fast as it takes them, and return their rate."""
        arguments = ["put", f"--bucket={BUCKET}", f"--size={len(writer.BODY)}", f"--concurrency={CLIENTS}", limit]
        report = Bench(self.programs["ashlar-load"], 0, "one", self.source).load(arguments)
        if report["errors"]:
            raise self.source.failure(0, "writes failed")
        machine.flush(self.source.directory)
        return float(report["operations"] / report["seconds"])

    def ashlar(self, *words: str) -> bytes:
        keys = {"ASHLAR_ACCESS_KEY": ACCESS_KEY, "ASHLAR_SECRET_KEY": SECRET_KEY, "ASHLAR_TARGET_PASSWORD": SECRET_KEY}
        return subprocess.check_output([self.source.program, *words, f"--endpoint={self.source.origin}:{Ashlar.ADMIN}"], env=keys)

    def add_rule(self) -> None:
        """Start to replicate the existing and the new objects."""
        if isinstance(self.source, Ashlar):
            self.ashlar("target", "add", "far", f"{self.destination.origin}:{SecondAshlar.S3}", f"--store-access-key={ACCESS_KEY}")
            self.ashlar("replication", "add", BUCKET, "far")
            return
        source, destination = (f"http://{ACCESS_KEY}:{SECRET_KEY}@{machine.ADDRESS}:{kind.S3}" for kind in (Minio, SecondMinio))
        environment = {"HOME": str(self.source.directory), "MC_CONFIG_DIR": f"{self.source.directory}/mc", "MC_HOST_source": source}

        def replicate(*words: str) -> bytes:
            return subprocess.check_output([self.programs["mc"], "--json", "replicate", *words], env=environment)

        replicate("add", f"source/{BUCKET}", f"--remote-bucket={destination}/{BUCKET}", "--replicate=existing-objects")
        arn = json.loads(replicate("ls", f"source/{BUCKET}"))["rule"]["Destination"]["Bucket"]
        replicate("resync", "start", f"source/{BUCKET}", f"--remote-bucket={arn}")

    def wait_for(self, condition: Callable[[], bool]) -> float:
        """Return the time at which the condition was seen to hold."""
        deadline = time.monotonic() + STALL_SECONDS
        while not condition():
            if time.monotonic() > deadline:
                raise self.source.failure(0, f"replicas are missing after {STALL_SECONDS} s")
            time.sleep(POLL_SECONDS)
        return time.monotonic()

    def wait_for_replicas(self, keys: list[str]) -> tuple[float, float]:
        """Return the times of the first replica and of the last. `keys` has all objects, in the order in which they are sent."""
        with writer.connect(self.destination.s3_ports[0]) as connection:
            first_at = last_at = self.wait_for(lambda: bool(list_page(connection, limit=1)))
            # A listing would slow the destination down.
            for key in keys[::POLL_STRIDE] + keys[-POLL_STRIDE:]:
                last_at = self.wait_for(partial(exists, connection, key))
            for key in set(keys) - set(list_keys(self.destination)):
                last_at = self.wait_for(partial(exists, connection, key))
        return first_at, last_at


@contextmanager
def running(product: str, programs: Programs, parent: Path) -> Iterator[Sites]:
    """Two new servers, each with an empty versioned bucket."""
    kinds: list[type[Server]] = [Ashlar, SecondAshlar] if product == "ashlar" else [Minio, SecondMinio]
    with tempfile.TemporaryDirectory(dir=parent) as data:
        servers = [kind(programs[product], TOPOLOGIES["one"], Path(data, kind.__name__)) for kind in kinds]
        try:
            for server in servers:
                start(server)
                put_when_ready(server)
                put_when_ready(server, query="versioning=", body=VERSIONING)
            yield Sites(programs, *servers)
        finally:
            for server in servers:
                server.stop()


def exists(connection: HTTPConnection, key: str) -> bool:
    return writer.request(connection, "HEAD", key)[0] == 200


def list_page(connection: HTTPConnection, after: str = "", limit: int = 1000) -> list[str]:
    status, body = writer.request(connection, "GET", query=f"list-type=2&max-keys={limit}&start-after={quote(after, safe='')}")
    if status != 200:
        raise RuntimeError(f"a listing failed: {status} {body!r}")
    return re.findall(r"<Key>([^<]*)</Key>", body.decode())


def list_keys(server: Server) -> list[str]:
    keys: list[str] = []
    with writer.connect(server.s3_ports[0]) as connection:
        while page := list_page(connection, keys[-1] if keys else ""):
            keys += page
    return keys


def sample_lags(sites: Sites, writes: writer.Writes) -> list[float]:
    """Follow the latest write of each moment to the destination, until the writes end. Return milliseconds."""
    pending: deque[tuple[str, float]] = deque()
    lags, sampled = [], ""
    with writer.connect(sites.destination.s3_ports[0]) as connection:
        while not all(client.done() for client in writes.clients):
            if writes.latest != sampled:
                sampled = writes.latest
                pending.append((sampled, writes.acknowledged[sampled][1]))
            while pending and exists(connection, pending[0][0]):
                lags.append(time.monotonic() - pending.popleft()[1])
            time.sleep(POLL_SECONDS)
        lags += [sites.wait_for(partial(exists, connection, key)) - written_at for key, written_at in pending]
    return [1000 * lag for lag in lags]


def measure_lag(programs: Programs, arguments: argparse.Namespace) -> tuple[Rows, bool]:
    with running("ashlar", programs, arguments.dir) as sites:
        peak = sites.fill(f"--seconds={min(10, arguments.seconds)}")
    with running("ashlar", programs, arguments.dir) as sites:
        sites.add_rule()
        with writer.writing(sites.source.s3_ports[0], math.ceil(peak / 2 * arguments.seconds), peak / 2, CLIENTS) as writes:
            lags = sample_lags(sites, writes)
            writes.wait()
        sites.wait_for_replicas(list(writes.acknowledged))
    starts, ends = zip(*writes.acknowledged.values(), strict=True)
    rate = len(starts) / (max(ends) - min(starts))
    row = {"Peak PUT/s": figure(peak), "Intended PUT/s": figure(peak / 2), "Achieved PUT/s": figure(rate), "Samples": f"{len(lags):,}"}
    row |= {f"{name}, ms": figure(percentile(lags, share)) for name, share in [("p50", 0.5), ("p99", 0.99), ("Maximum", 1)]}
    if is_too_slow := rate < RATE_SHARE_MIN * peak / 2:
        row["Achieved PUT/s"] += ", which is too few"
    return [row], percentile(lags, 0.99) < LAG_P99_MS_MAX and not is_too_slow


def drain(sites: Sites, backlog: int) -> tuple[float, dict[str, str]]:
    """Return the objects per second, and a row of the table."""
    sites.fill(f"--count={backlog}")
    keys = list_keys(sites.source)
    machine.reset_peak_memory(sites.source.pids)
    began = time.monotonic()
    sites.add_rule()
    first_at, last_at = sites.wait_for_replicas(keys)
    rate = len(keys) / (last_at - began)
    return rate, {
        "Server": sites.source.name,
        "Objects/s": figure(rate),
        "First replica, s": f"{first_at - began:.1f}",
        "Last replica, s": f"{last_at - began:.1f}",
        "Peak RSS of the source, MiB": f"{machine.peak_memory_mib(sites.source.pids):.0f}",
    }


def measure_drain(programs: Programs, arguments: argparse.Namespace) -> tuple[Rows, bool]:
    rows, ratios = [], []
    for number in range(arguments.rounds):
        rates = {}
        for product in sorted(["ashlar", "minio"], reverse=number % 2 == 1):
            log(f"round {number + 1}: {product}")
            with running(product, programs, arguments.dir) as sites:
                rates[product], row = drain(sites, arguments.backlog)
            rows.append({"Round": str(number + 1)} | row)
        ratios.append(rates["ashlar"] / rates["minio"])
    summary = dict.fromkeys(rows[0], "") | {"Round": "All", "Server": "ashlar / MinIO", "Objects/s": harness.spread(ratios)}
    return [*rows, summary], statistics.median(ratios) >= DRAIN_RATIO_MIN


def memory_mib(server: Server) -> float:
    """The present RSS. The peak starts again from it."""
    machine.reset_peak_memory(server.pids)
    return machine.peak_memory_mib(server.pids)


def measure_memory(programs: Programs, arguments: argparse.Namespace) -> tuple[Rows, bool]:
    rows = []
    for backlog in arguments.backlogs:
        log(f"{backlog:,} objects")
        with running("ashlar", programs, arguments.dir) as sites:
            sites.fill(f"--count={backlog}")
            without_rule = memory_mib(sites.source)
        with running("ashlar", programs, arguments.dir) as sites:
            sites.add_rule()
            sites.destination.stop()
            sites.fill(f"--count={backlog}")
            waiting = memory_mib(sites.source)
            start(sites.destination)
            seconds = wait_for_empty_backlog(sites)
            peak = machine.peak_memory_mib(sites.source.pids)
            if (count := len(list_keys(sites.destination))) != backlog:
                raise sites.source.failure(0, f"the destination has {count} of {backlog} objects")
        memory = {"RSS without a rule": without_rule, "RSS with the backlog": waiting, "Peak RSS in the drain": peak}
        rows.append({"Objects": f"{backlog:,}"} | {f"{name}, MiB": f"{mib:.0f}" for name, mib in memory.items()} | {"Drain, s": f"{seconds:.0f}"})
    return rows, True


def wait_for_empty_backlog(sites: Sites) -> float:
    """Return the seconds that it took."""
    began = progress_at = time.monotonic()
    smallest = math.inf
    while True:
        status = json.loads(sites.ashlar("replication", "status", BUCKET, "--json"))
        events = status["destinations"][0]["backlog"]["events"] if status["is_complete"] else math.inf
        if events == 0:
            return time.monotonic() - began
        if events < smallest:
            smallest, progress_at = events, time.monotonic()
        if time.monotonic() > progress_at + STALL_SECONDS:
            raise sites.source.failure(0, f"the backlog stays at {smallest}")
        time.sleep(1)


MEASURES = {
    "lag": ("Lag at half the peak PUT rate", measure_lag),
    "drain": ("Backlog of {backlog:,} existing objects", measure_drain),
    "memory": ("Memory of the source while the destination is down", measure_memory),
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--measures", nargs="+", choices=list(MEASURES), default=list(MEASURES))
    add("--seconds", type=float, default=30, help="length of the lag sample (default: %(default)s)")
    add("--backlog", type=int, default=20_000, help="objects to drain (default: %(default)s)")
    add("--rounds", type=int, default=3, help="drains of each server (default: %(default)s)")
    add("--backlogs", type=int, nargs="+", default=[10_000, 200_000], help="objects in the memory samples (default: %(default)s)")
    harness.add_options(parser, "ashlar", "ashlar-load", "minio", "mc")
    arguments = parser.parse_args()
    if min(arguments.seconds, arguments.backlog, arguments.rounds, *arguments.backlogs) <= 0:
        parser.error("--seconds, --backlog, --rounds and --backlogs must be positive")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    programs = harness.prepare(arguments, "ashlar", "ashlar-load", *["minio", "mc"] * ("drain" in arguments.measures))
    print(machine.describe(arguments.dir))
    for name in sorted(programs.keys() & {"ashlar", "minio"}):
        print(subprocess.check_output([programs[name], "--version"], text=True).splitlines()[0])
    missed = []
    for kind in arguments.measures:
        title, measure = MEASURES[kind]
        log(kind)
        rows, meets_target = measure(programs, arguments)
        print(f"\n{title.format_map(vars(arguments))}\n\n{pages.table([list(rows[0]), *(list(row.values()) for row in rows)])}", flush=True)
        if not meets_target:
            missed.append(kind)
    if missed:
        sys.exit(f"ashlar missed its target: {', '.join(missed)}")


if __name__ == "__main__":
    main()
