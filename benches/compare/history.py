"""Measure what a bucket's history costs PUT and LIST, and how long a snapshot and a restore take.

`rates` compares new clusters in alternating order. `buckets` alternates between two buckets of one cluster: its samples are closer in time,
but both buckets share the cost of compaction.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import harness
import machine
import pages
from compare import log
from measure import Bench
from results import figure
from servers import ACCESS_KEY, SECRET_KEY, Ashlar
from workloads import ROWS, TOPOLOGIES

[PUT] = [row for row in ROWS if row.name == "put-4k"]
BUCKET = "ashlar-load"
# A new cluster takes about five seconds to reach the apply version that a history needs.
WARM_UP_SECONDS = 6
# Each listed key has this many overwritten versions.
LIST_OVERWRITES = 3
BUCKET_SAMPLES_PER_ROUND = 4
LIST_TITLE, NEW_TITLE, OVERWRITE_TITLE = "LIST 1,000 keys", "PUT 4 KiB, new keys", "PUT 4 KiB, overwrites"
Rates = dict[str, float]


@contextmanager
def cluster(arguments: argparse.Namespace, program: Path, load: Path) -> Iterator[Bench]:
    with tempfile.TemporaryDirectory(dir=arguments.dir) as data:
        bench = Bench(load, arguments.seconds, arguments.topology, Ashlar(program, TOPOLOGIES[arguments.topology], Path(data)))
        with bench.running():
            yield bench


def bucket_command(bench: Bench, *words: str) -> str:
    server = bench.server
    environment = os.environ | {"ASHLAR_ACCESS_KEY": ACCESS_KEY, "ASHLAR_SECRET_KEY": SECRET_KEY}
    command = [str(server.program), "bucket", *words, "--json", f"--endpoint={server.origin}:{Ashlar.ADMIN}"]
    return subprocess.check_output(command, env=environment, text=True)


def rate(bench: Bench, *arguments: str) -> float:
    machine.flush(bench.server.directory)
    report = bench.load(list(arguments))
    if report["errors"]:
        raise bench.server.failure(0, f"{report['errors']} requests failed")
    return float(report["operations_per_second"])


def measure_rates(bench: Bench, keys: int, has_history: bool) -> Rates:
    rate(bench, *PUT.arguments(), f"--seconds={WARM_UP_SECONDS}")
    if has_history:
        bucket_command(bench, "history", BUCKET, "--keep=7d")
    # Without --prepared, a listing first writes its keys.
    listing = ["list", "--size=1", f"--objects={keys}", "--prefix=list"]
    for _ in range(1 + LIST_OVERWRITES):
        rate(bench, *listing, "--count=1", "--concurrency=64")
    rates = {LIST_TITLE: rate(bench, *listing, "--prepared", f"--seconds={bench.seconds}")}
    put = [*PUT.arguments(), "--prefix=put", f"--count={keys}"]
    rates[NEW_TITLE] = rate(bench, *put)
    rates[OVERWRITE_TITLE] = rate(bench, *put)
    check_held(bench, BUCKET, has_history * keys * (LIST_OVERWRITES + 1))
    return rates


def check_held(bench: Bench, bucket: str, expected: int) -> None:
    held = json.loads(bucket_command(bench, "history", bucket))["versions"]
    if held != expected:
        raise bench.server.failure(0, f"the history holds {held} versions instead of {expected}")


def rates_table(arguments: argparse.Namespace, program: Path, load: Path) -> str:
    rounds: dict[bool, list[Rates]] = {False: [], True: []}
    for number in range(arguments.rounds):
        for has_history in (True, False) if number % 2 else (False, True):
            with cluster(arguments, program, load) as bench:
                rates = measure_rates(bench, arguments.keys, has_history)
            rounds[has_history].append(rates)
            log(f"history {'on' if has_history else 'off'}: " + "; ".join(f"{title}: {figure(one)}/s" for title, one in rates.items()))
    return comparison(rounds)


def buckets_table(arguments: argparse.Namespace, program: Path, load: Path) -> str:
    rounds: dict[bool, list[Rates]] = {False: [], True: []}
    buckets, keys = {False: "plain", True: "recorded"}, arguments.keys // BUCKET_SAMPLES_PER_ROUND
    listing = ["list", "--size=1", f"--objects={keys}", "--prefix=list"]
    with cluster(arguments, program, load) as bench:
        for has_history, bucket in buckets.items():
            rate(bench, *PUT.arguments(), f"--bucket={bucket}", f"--seconds={WARM_UP_SECONDS}")
            if has_history:
                bucket_command(bench, "history", bucket, "--keep=7d")
            for _ in range(1 + LIST_OVERWRITES):
                rate(bench, *listing, f"--bucket={bucket}", "--count=1", "--concurrency=64")
        for number in range(arguments.rounds * BUCKET_SAMPLES_PER_ROUND):
            put = [*PUT.arguments(), f"--prefix=put{number}", f"--count={keys}"]
            pages_read = [*listing, "--prepared", f"--seconds={bench.seconds / BUCKET_SAMPLES_PER_ROUND}"]
            for samples in rounds.values():
                samples.append({})
            for title, words in [(LIST_TITLE, pages_read), (NEW_TITLE, put), (OVERWRITE_TITLE, put)]:
                for has_history in (True, False) if number % 2 else (False, True):
                    rounds[has_history][-1][title] = rate(bench, *words, f"--bucket={buckets[has_history]}")
        check_held(bench, buckets[True], keys * (LIST_OVERWRITES + len(rounds[True])))
    return comparison(rounds)


def comparison(rounds: dict[bool, list[Rates]]) -> str:
    rows = [["", "No history, requests/s", "History, requests/s", "Ratio"]]
    for title in rounds[False][0]:
        off, on = ([rates[title] for rates in rounds[has_history]] for has_history in (False, True))
        rows.append([title, figure(statistics.median(off)), figure(statistics.median(on)), ratio(on, off)])
    return pages.table(rows)


def snapshot_seconds(bench: Bench) -> float:
    """Time the command on a bucket without a history, so that it includes starting one."""
    machine.flush(bench.server.directory)
    started = time.monotonic()
    bucket_command(bench, "snapshot", "create", BUCKET, "timed")
    seconds = time.monotonic() - started
    bucket_command(bench, "snapshot", "rm", BUCKET, "timed")
    return seconds


def snapshot_table(arguments: argparse.Namespace, program: Path, load: Path) -> str:
    times: dict[int, list[float]] = {}
    with cluster(arguments, program, load) as bench:
        time.sleep(WARM_UP_SECONDS)
        for count in sorted(set(arguments.objects)):
            log(f"filling the bucket to {count:,} objects")
            rate(bench, "put", "--size=100", "--concurrency=256", f"--count={count - max(times, default=0)}")
            times[count] = [snapshot_seconds(bench) for _ in range(arguments.rounds)]
    rows = [["Objects", "Snapshot, s", f"Relative to {min(times):,} objects"]]
    return pages.table(rows + [[f"{count:,}", harness.spread(ours), ratio(ours, times[min(times)])] for count, ours in times.items()])


def restore_seconds(bench: Bench, size: int, count: int) -> float:
    """Delete the objects of one size, and time the command that brings them back."""
    restore = "restore", BUCKET, f"--prefix=size{size}-"
    bucket_command(bench, *restore, "--at=empty")
    machine.flush(bench.server.directory)
    started = time.monotonic()
    written = json.loads(bucket_command(bench, *restore, "--at=full"))["written"]
    if written != count:
        raise bench.server.failure(0, f"the restore wrote {written} objects instead of {count}")
    return time.monotonic() - started


def restore_table(arguments: argparse.Namespace, program: Path, load: Path) -> str:
    count = arguments.restore_objects
    times: dict[int, list[float]] = {0: [], arguments.restore_bytes: []}
    with cluster(arguments, program, load) as bench:
        rate(bench, *PUT.arguments(), f"--seconds={WARM_UP_SECONDS}")
        bucket_command(bench, "snapshot", "create", BUCKET, "empty")
        for size in times:
            log(f"writing {count:,} objects of {size:,} bytes")
            rate(bench, "put", f"--size={size}", f"--prefix=size{size}-", "--concurrency=32", f"--count={count}")
        bucket_command(bench, "snapshot", "create", BUCKET, "full")
        for number in range(arguments.rounds):
            for size in sorted(times, reverse=number % 2 == 1):
                times[size].append(restore_seconds(bench, size, count))
    rows = [["Bytes per object", f"Restore of {count:,} objects, s", "Relative to empty objects"]]
    return pages.table(rows + [[f"{size:,}", harness.spread(ours), ratio(ours, times[0])] for size, ours in times.items()])


def ratio(values: list[float], baseline: list[float]) -> str:
    return harness.spread([one / base for one, base in zip(values, baseline, strict=True)])


MEASURES = {"rates": rates_table, "buckets": buckets_table, "snapshot": snapshot_table, "restore": restore_table}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--measures", nargs="+", choices=MEASURES, default=["rates", "buckets", "snapshot"])
    add("--topology", choices=["one", "six"], default="one")
    add("--rounds", type=int, default=6)
    add("--keys", type=int, default=20_000, help="keys that a PUT sample writes, and that LIST pages through (default: %(default)s)")
    add("--seconds", type=float, default=3, help="length of a LIST sample (default: %(default)s)")
    add("--objects", type=int, nargs="+", default=[10**5, 10**6], metavar="N", help="bucket sizes for snapshots (default: %(default)s)")
    add("--restore-objects", type=int, default=10**5, metavar="N", help="objects of each size that are restored (default: %(default)s)")
    add("--restore-bytes", type=int, default=1 << 20, metavar="N", help="the size that is compared with empty objects (default: %(default)s)")
    harness.add_options(parser, "ashlar", "ashlar-load")
    arguments = parser.parse_args()
    if min(*arguments.objects, arguments.rounds, arguments.keys, arguments.seconds, arguments.restore_objects, arguments.restore_bytes) <= 0:
        parser.error("counts, sizes and times must be positive")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    program, load = harness.prepare(arguments, "ashlar", "ashlar-load").values()
    print(machine.describe(arguments.dir))
    for name in arguments.measures:
        print(f"\n{MEASURES[name](arguments, program, load)}", flush=True)


if __name__ == "__main__":
    try:
        main()
    except (OSError, RuntimeError, subprocess.SubprocessError) as error:
        sys.exit(f"history: {error}")
