"""Compare ashlar with MinIO and SeaweedFS. docs/benchmarks.md describes the method."""

import argparse
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import hard_disks
import machine
import pages
from measure import Bench
from results import Results, Sample, Setup, figure
from servers import SERVERS, Baseline, Seaweed
from workloads import HARD_DISK_ROWS, ROWS, TOPOLOGIES, Row


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask bench compare", description=__doc__)
    add = parser.add_argument
    rows = [row.name for row in ROWS + HARD_DISK_ROWS]
    selections = {"servers": list(SERVERS), "topologies": list(TOPOLOGIES), "rows": rows}
    for option, names in selections.items():
        add(f"--{option}", nargs="+", choices=names, default=names, metavar="NAME", help="any of %(choices)s")
    add("--rounds", type=int, default=3, help="samples per row and server (default: %(default)s)")
    add("--seconds", type=float, default=5, help="length of a sample (default: %(default)s)")
    add("--minutes", type=float, help="omit rounds that are not expected to end within this time")
    for program in ["ashlar", "ashlar-load"]:
        add(f"--{program}", dest=program, metavar="PATH", help="prebuilt program (default: build a release)")
    for program in ["minio", "weed"]:
        add(f"--{program}", default=program, metavar="PATH", help="program (default: search PATH)")
    add("--baseline", metavar="PATH", help="another build of ashlar to compare with")
    add("--working-set", type=float, default=1, metavar="FACTOR", help="scale the number of objects that are read")
    add("--perf", action="store_true", help="also count system calls and instructions, with perf")
    add("--commit", help="the commit of a prebuilt ashlar (default: the working tree's)")
    add("--dir", type=Path, default=pages.ROOT / "target/bench", help="directory for data and compare.jsonl")
    add("--publish", action="store_true", help="record the results in the repository and regenerate the docs")
    add("--report", type=Path, metavar="FILE", help="use saved results instead of measuring")
    arguments = parser.parse_args()
    if min(arguments.rounds, arguments.seconds, arguments.working_set) <= 0:
        parser.error("--rounds, --seconds and --working-set must be positive")
    if arguments.publish and (arguments.baseline or arguments.working_set != 1):
        parser.error("--publish cannot be combined with --baseline or --working-set")
    return arguments


def find_program(name: str, path: str | None) -> Path:
    if path is None:
        subprocess.run(["cargo", "build", "--profile", "dist", "--locked", "-p", name], cwd=pages.ROOT, check=True)
        path = str(pages.ROOT / "target/dist" / name)
    found = shutil.which(path)
    if found is None:
        raise RuntimeError(f"{path} not found; install it as docs/benchmarks.md describes, or give --{name}")
    return Path(found).resolve()


def run(arguments: argparse.Namespace) -> Results:
    kinds = [kind for name, kind in SERVERS.items() if name in arguments.servers] + ([Baseline] if arguments.baseline else [])
    programs = {kind: find_program(kind.program_name, getattr(arguments, kind.program_name)) for kind in kinds}
    load = find_program("ashlar-load", getattr(arguments, "ashlar-load"))
    directory = arguments.dir.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    describe = ["git", "describe", "--always", "--dirty"]
    commit = arguments.commit or subprocess.check_output(describe, cwd=pages.ROOT, text=True).strip()
    date = time.strftime("%Y-%m-%d", time.gmtime())
    results = Results(Setup(date, commit, machine.describe(directory), 0, arguments.seconds, {}), [])
    machine.isolate_network()
    topologies = [name for name in dict.fromkeys(arguments.topologies) if selected_rows(arguments, name)]
    deadline = time.monotonic() + 60 * (arguments.minutes or float("inf"))
    for number, name in enumerate(topologies):
        topology = TOPOLOGIES[name]
        with tempfile.TemporaryDirectory(dir=directory) as data, ExitStack() as mounts:
            servers = [kind(programs[kind], topology, Path(data)) for kind in kinds if topology.is_default or kind is not Seaweed]
            results.setup.versions |= {server.name: server.version() for server in servers}
            if topology.hard_disks and servers:
                for server in servers:
                    mounts.enter_context(hard_disks.mounted(server.directory, server.disks(0)))
                results.setup.dd_mib_per_second = [round(rate) for rate in hard_disks.dd_mib_per_second(servers[0].disks(0))]
            benches = [Bench(load, arguments.seconds, name, server, arguments.perf) for server in servers]
            run_rounds(benches, arguments, results, (deadline - time.monotonic()) / (len(topologies) - number))
    return results


def selected_rows(arguments: argparse.Namespace, topology: str) -> list[Row]:
    return [replace(row, working_set=arguments.working_set) for row in TOPOLOGIES[topology].rows if row.name in arguments.rows]


def run_rounds(benches: list[Bench], arguments: argparse.Namespace, results: Results, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    for number in range(1, arguments.rounds + 1):
        started = time.monotonic()
        for bench in benches:
            results.samples += run_server(bench, selected_rows(arguments, bench.topology))
        results.setup.rounds = max(results.setup.rounds, number)
        results.save(arguments.dir / "compare.jsonl")
        duration = time.monotonic() - started
        log(f"round {number} took {duration:.0f} s")
        if time.monotonic() + duration > deadline:
            return


def run_server(bench: Bench, rows: list[Row]) -> list[Sample]:
    """A server runs only during its turn, because even an idle one takes CPU time from the others."""
    server, samples = bench.server, []
    with bench.running():
        log(f"{server.name}, {bench.topology}: ready, processes {','.join(map(str, server.pids))}")
        for sample in bench.samples(rows):
            log(f"  {sample.row}: {figure(sample.rate)} op/s")
            samples.append(sample)
    return samples


def log(message: str) -> None:
    print(time.strftime("%H:%M:%S"), message, file=sys.stderr)


def main() -> None:
    arguments = parse_arguments()
    # Stop the servers and delete their data on SIGTERM too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    results = Results.load(arguments.report) if arguments.report else run(arguments)
    print(pages.tables(results))
    if arguments.publish:
        if not results.topologies or not all(map(results.rivals, results.topologies)):
            raise RuntimeError("--publish needs a complete row for ashlar and another server")
        results.save(pages.PUBLISHED)
        for path, content in pages.generate(results).items():
            path.write_text(content)
    if any(sample.errors for sample in results.samples):
        raise RuntimeError("some requests failed; the tables give their number")


if __name__ == "__main__":
    try:
        main()
    except (OSError, RuntimeError, subprocess.CalledProcessError) as error:
        sys.exit(f"compare: {error}")
    except KeyboardInterrupt:
        sys.exit("compare: interrupted")
