"""Run writes, reads and deletes of four sizes together, and report throughput and memory over time."""

import argparse
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import harness
import machine
import pages
from compare import log
from measure import Bench
from results import figure
from servers import SERVERS
from workloads import KIB, MIB, TOPOLOGIES

# The objects of each size that one cycle writes.
OBJECTS = {4 * KIB: 1000, 64 * KIB: 200, MIB: 20, 8 * MIB: 4}
INTERVALS = 5


def run_cycle(bench: Bench, cycle: int) -> int:
    """Write a generation, read the previous one twice, and delete three quarters of the one before. Returns requests."""
    jobs, requests = [], 0
    for size, count in OBJECTS.items():
        # The first job writes its objects as preparation.
        steps = [("stat", 1), ("get", 2 * count), ("delete", 3 * count // 4)]
        for age, (mode, operations) in enumerate(steps[: cycle + 1]):
            job = [mode, f"--size={size}", f"--objects={count}", f"--prefix={size}-{cycle - age}", f"--count={operations}"]
            jobs.append([*job, "--prepared", "--concurrency=8"] if age else job)
            requests += operations if age else count + operations
    with ThreadPoolExecutor(len(jobs)) as pool:
        errors = sum(report["errors"] for report in pool.map(bench.load, jobs))
    if errors:
        raise bench.server.failure(0, f"{errors} requests failed")
    return requests


def measure(bench: Bench, minutes: float) -> list[list[str]]:
    server = bench.server
    rates, memory = [f"{server.name}, requests/s"], [f"{server.name}, largest node, MiB"]
    bench.load(["put", "--count=1"])
    run_cycle(bench, 0)
    run_cycle(bench, 1)
    cycle = 2
    for _ in range(INTERVALS):
        machine.reset_peak_memory(server.pids)
        started, requests = time.monotonic(), 0
        while time.monotonic() < started + 60 * minutes / INTERVALS:
            requests += run_cycle(bench, cycle)
            cycle += 1
        rates.append(figure(requests / (time.monotonic() - started)))
        memory.append(figure(max(machine.peak_memory_mib([pid]) for pid in server.pids)))
        log(f"{server.name}: {rates[-1]} requests/s, {memory[-1]} MiB")
    return [rates, memory]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--servers", nargs="+", choices=["ashlar", "minio"], default=["ashlar", "minio"])
    add("--topology", choices=["one", "six", "six-plain", "six-tls"], default="six")
    add("--minutes", type=float, default=10, help="time per server (default: %(default)s)")
    harness.add_options(parser, "ashlar", "ashlar-load", "minio")
    arguments = parser.parse_args()
    if arguments.minutes <= 0:
        parser.error("--minutes must be positive")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    programs = harness.prepare(arguments, *arguments.servers, "ashlar-load")
    load = programs.pop("ashlar-load")
    rows = [["Until minute", *(f"{arguments.minutes * (number + 1) / INTERVALS:g}" for number in range(INTERVALS))]]
    for name, program in programs.items():
        with tempfile.TemporaryDirectory(dir=arguments.dir) as data:
            server = SERVERS[name](program, TOPOLOGIES[arguments.topology], Path(data))
            bench = Bench(load, 0, arguments.topology, server)
            with bench.running():
                rows += measure(bench, arguments.minutes)
    print(f"{machine.describe(arguments.dir)}\n\n{pages.table(rows)}")


if __name__ == "__main__":
    main()
