"""Measure how restart time, memory and throughput depend on the number of objects."""

import argparse
import contextlib
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import harness
import machine
from compare import log
from measure import Bench
from results import figure
from servers import START_SECONDS, Ashlar, Server
from workloads import TOPOLOGIES

Round = dict[str, float]
# Title, mode, clients, and length as a multiple of --seconds.
REQUESTS = [
    ("GET per second, directly after the restart", "get", 32, 1),
    ("GET per second, afterwards", "get", 32, 5),
    ("LIST of 1,000 keys per second", "list", 1, 1),
    ("PUT per second", "put", 32, 1),
]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask bench scale", description=__doc__)
    add = parser.add_argument
    add("--objects", type=int, nargs=2, default=[10**6, 10**7], metavar="N", help="two counts (default: %(default)s)")
    add("--size", default="100", help="bytes per object (default: %(default)s)")
    add("--topology", choices=["one", "six"], default="one", help="number of nodes (default: %(default)s)")
    add("--rounds", type=int, default=3, help="samples per figure (default: %(default)s)")
    add("--seconds", type=float, default=2, help="length of a sample (default: %(default)s)")
    harness.add_options(parser, "ashlar", "ashlar-load")
    arguments = parser.parse_args()
    if min(*arguments.objects, arguments.rounds, arguments.seconds) <= 0:
        parser.error("--objects, --rounds and --seconds must be positive")
    return arguments


def allocated_mib(directory: Path, pattern: str) -> float:
    blocks = 0
    for path in directory.rglob(pattern):
        with contextlib.suppress(FileNotFoundError):
            blocks += path.stat().st_blocks
    return blocks * 512 / 2**20


def restart(server: Server, stop_signal: signal.Signals) -> float:
    """Stop all nodes, and return the time from their start until they are ready."""
    for process in server.processes:
        process.send_signal(stop_signal)
    for process in server.processes:
        process.wait(START_SECONDS)
    server.stop()
    started = time.monotonic()
    server.start()
    server.wait_until_ready()
    return time.monotonic() - started


def measure_round(bench: Bench, dataset: list[str]) -> Round:
    server = bench.server
    figures = {"Restart after a stop, s": restart(server, signal.SIGTERM)}
    for title, mode, clients, length in REQUESTS:
        options = ["--prepared", f"--concurrency={clients}", f"--seconds={length * bench.seconds}"]
        report = bench.load([mode, *dataset, *options])
        if report["errors"]:
            raise server.failure(0, f"{report['errors']} requests failed")
        figures[title] = report["operations_per_second"]
    figures["Peak memory, MiB"] = machine.peak_memory_mib(server.pids)
    figures["Restart after SIGKILL, s"] = restart(server, signal.SIGKILL)
    log("; ".join(f"{title}: {figure(value)}" for title, value in figures.items()))
    return figures


def measure(arguments: argparse.Namespace, ashlar: Path, load: Path, objects: int) -> list[Round]:
    dataset = [f"--objects={objects}", f"--size={arguments.size}", "--prefix=scale"]
    with tempfile.TemporaryDirectory(dir=arguments.dir) as data:
        server = Ashlar(ashlar, TOPOLOGIES[arguments.topology], Path(data))
        bench = Bench(load, arguments.seconds, arguments.topology, server)
        try:
            server.start()
            server.wait_until_ready()
            log(f"writing {objects:,} objects")
            bench.load(["get", *dataset, "--count=1", "--concurrency=256"])
            rounds = [measure_round(bench, dataset) for _ in range(arguments.rounds)]
        finally:
            server.stop()
        disk_mib = allocated_mib(server.directory, "*")
        return [figures | {"Disk space, MiB": disk_mib} for figures in rounds]


def cell(values: list[float]) -> str:
    spread = f" ({figure(min(values))} to {figure(max(values))})" if min(values) < max(values) else ""
    return figure(statistics.median(values)) + spread


def main() -> None:
    arguments = parse_arguments()
    ashlar, load = harness.prepare(arguments, "ashlar", "ashlar-load").values()
    results = [measure(arguments, ashlar, load, objects) for objects in arguments.objects]
    print(f"{machine.describe(arguments.dir)}\n")
    print(f"| | {arguments.objects[0]:,} objects | {arguments.objects[1]:,} objects | Ratio |\n|---|---|---|---|")
    for title in results[0][0]:
        small, large = ([figures[title] for figures in rounds] for rounds in results)
        ratio = statistics.median(large) / statistics.median(small)
        print(f"| {title} | {cell(small)} | {cell(large)} | {ratio:.2f} |")


if __name__ == "__main__":
    try:
        main()
    except (OSError, RuntimeError, subprocess.SubprocessError) as error:
        sys.exit(f"scale: {error}")
    except KeyboardInterrupt:
        sys.exit("scale: interrupted")
