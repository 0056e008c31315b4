"""Measure how the cost of requests, idle CPU and restart time depend on the number of objects."""

import argparse
import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path

import harness
import machine
import pages
from compare import log
from counts import Meter
from measure import Bench
from results import figure
from servers import START_SECONDS, Ashlar, Server
from workloads import TOPOLOGIES

Round = dict[str, float]
BATCH_MAX = 10**6
# For the compactions and snapshots that follow the writes.
SETTLE_SECONDS = 45


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask bench scale", description=__doc__)
    add = parser.add_argument
    add("--objects", type=int, nargs="+", default=[10**6, 10**7], metavar="N", help="counts to measure at (default: %(default)s)")
    add("--size", default="100", help="bytes per object (default: %(default)s)")
    add("--topology", choices=["one", "six"], default="one", help="number of nodes (default: %(default)s)")
    add("--rounds", type=int, default=3, help="samples per figure (default: %(default)s)")
    add("--seconds", type=float, default=5, help="length of a sample (default: %(default)s)")
    add("--keep", type=Path, metavar="DIR", help="keep the store here, and resume if it exists; needs ASHLAR_BENCH_SECRET")
    add("--cgroup", type=Path, metavar="DIR", help="run the nodes in this control group, to limit their memory")
    harness.add_options(parser, "ashlar", "ashlar-load")
    arguments = parser.parse_args()
    if min(*arguments.objects, arguments.rounds, arguments.seconds) <= 0:
        parser.error("--objects, --rounds and --seconds must be positive")
    if arguments.keep and not os.environ.get("ASHLAR_BENCH_SECRET"):
        parser.error("--keep needs the store's secret key in ASHLAR_BENCH_SECRET")
    arguments.objects.sort()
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


def costs(bench: Bench, mode: str, *options: str) -> Round:
    """What the server spends on one request."""
    pids, name = bench.server.pids, mode.upper()
    # Writes are counted at the device, because the kernel charges a process for the whole of each large page that it dirties.
    read, meter = machine.disk_read_mib(pids), Meter([], bench.server.disks(0))
    report = bench.load([mode, "--random-keys", "--prefix=scale", *options])
    if report["errors"]:
        raise bench.server.failure(0, f"{report['errors']} requests failed")
    device_mib = machine.disk_read_mib(pids) - read + meter.counts().get("written_kib", 0) / 1024
    return {
        f"CPU per {name}, µs": report["server_cpu_us_per_operation"],
        f"Device bytes per {name}": device_mib * 2**20 / report["operations"],
    }


def measure_round(bench: Bench, dataset: list[str]) -> Round:
    server = bench.server
    figures: Round = {}
    for mode, clients in [("get", 32), ("list", 1)]:
        figures |= costs(bench, mode, *dataset, "--prepared", f"--concurrency={clients}", f"--seconds={bench.seconds}")
    before = machine.cpu_seconds(server.pids)
    time.sleep(bench.seconds)
    figures["Idle CPU, % of a core"] = 100 * (machine.cpu_seconds(server.pids) - before) / bench.seconds
    figures["Peak memory, MiB"] = machine.peak_memory_mib(server.pids)
    figures["Disk space, MiB"] = allocated_mib(server.directory, "*")
    return figures


@dataclass
class Progress:
    """What a resumed run needs. It repeats the interrupted batch."""

    size: str
    topology: str
    objects: int = 0
    # The samples by number of objects and title.
    samples: dict[str, dict[str, list[float]]] = field(default_factory=dict)

    def record(self, objects: int, figures: Round) -> None:
        log(f"{self.objects:,} objects: " + "; ".join(f"{title}: {figure(value)}" for title, value in figures.items()))
        for title, value in figures.items():
            self.samples.setdefault(str(objects), {}).setdefault(title, []).append(value)

    def save(self, file: Path) -> None:
        temporary = file.with_suffix(".new")
        temporary.write_text(json.dumps(asdict(self)))
        temporary.replace(file)


def grow(bench: Bench, progress: Progress, file: Path, objects: int, rounds: int) -> None:
    """Fill the store to `objects`, and measure it. PUT is sampled in the second half, including the compactions."""
    while progress.objects < objects:
        progress.save(file)
        count = min(objects - progress.objects, max(objects // 10, 1), BATCH_MAX)
        figures = costs(bench, "put", f"--size={progress.size}", f"--objects={progress.objects}", f"--count={count}", "--concurrency=64")
        progress.objects += count
        if 2 * progress.objects > objects:
            progress.record(objects, figures)
    time.sleep(SETTLE_SECONDS)
    for _ in range(rounds):
        progress.record(objects, measure_round(bench, [f"--size={progress.size}", f"--objects={objects}"]))
    for stop_signal in [signal.SIGKILL, signal.SIGTERM] * rounds:
        progress.record(objects, {f"Restart after {stop_signal.name}, s": restart(bench.server, stop_signal)})
    progress.save(file)


def measure(arguments: argparse.Namespace, ashlar: Path, load: Path, data: Path) -> Progress:
    file = data / "progress.json"
    progress = Progress(**json.loads(file.read_text())) if file.exists() else Progress(arguments.size, arguments.topology)
    if (progress.size, progress.topology) != (arguments.size, arguments.topology):
        raise RuntimeError(f"{data} was filled with --size {progress.size} --topology {progress.topology}")
    if any(objects <= progress.objects and str(objects) not in progress.samples for objects in arguments.objects):
        raise RuntimeError(f"{data} already holds {progress.objects:,} objects")
    server = Ashlar(ashlar, TOPOLOGIES[arguments.topology], data)
    if arguments.cgroup:
        server.wrapper = ["/bin/sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', str(arguments.cgroup.resolve())]
    bench = Bench(load, arguments.seconds, arguments.topology, server)
    with bench.running():
        for objects in arguments.objects:
            if objects > progress.objects:
                grow(bench, progress, file, objects, arguments.rounds)
    return progress


def cell(values: list[float]) -> str:
    spread = f" ({figure(min(values))} to {figure(max(values))})" if min(values) < max(values) else ""
    return figure(statistics.mean(values)) + spread


def main() -> None:
    arguments = parse_arguments()
    ashlar, load = harness.prepare(arguments, "ashlar", "ashlar-load").values()
    with tempfile.TemporaryDirectory(dir=arguments.dir) as temporary:
        progress = measure(arguments, ashlar, load, (arguments.keep or Path(temporary)).resolve())
    columns = [progress.samples[str(objects)] for objects in arguments.objects]
    rows = [["", *(f"{objects:,} objects" for objects in arguments.objects)]]
    rows += [[title, *(cell(column[title]) for column in columns)] for title in columns[0]]
    print(f"{machine.describe(arguments.dir)}\n\n{pages.table(rows)}")


if __name__ == "__main__":
    try:
        main()
    except (OSError, RuntimeError, subprocess.SubprocessError) as error:
        sys.exit(f"scale: {error}")
    except KeyboardInterrupt:
        sys.exit("scale: interrupted")
