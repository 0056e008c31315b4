"""Compare ashlar with MinIO and SeaweedFS. docs/benchmarks.md describes the method."""

import argparse
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import machine
import pages
from measure import Bench
from results import Results, Sample, Setup, figure
from servers import SERVERS
from workloads import ROWS, TOPOLOGIES


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask bench compare", description=__doc__)
    add = parser.add_argument
    selections = {"servers": list(SERVERS), "topologies": list(TOPOLOGIES), "rows": [row.name for row in ROWS]}
    for option, names in selections.items():
        add(f"--{option}", nargs="+", choices=names, default=names, metavar="NAME", help="any of %(choices)s")
    add("--rounds", type=int, default=5, help="samples per row and server (default: %(default)s)")
    add("--seconds", type=float, default=1, help="length of a sample (default: %(default)s)")
    add("--minutes", type=float, help="omit rounds that are not expected to end within this time")
    for program in ["ashlar", "ashlar-load"]:
        add(f"--{program}", dest=program, metavar="PATH", help="prebuilt program (default: build a release)")
    for program in ["minio", "weed"]:
        add(f"--{program}", default=program, metavar="PATH", help="program (default: search PATH)")
    add("--commit", help="the commit of a prebuilt ashlar (default: the working tree's)")
    add("--dir", type=Path, default=pages.ROOT / "target/bench", help="directory for data and compare.jsonl")
    add("--publish", action="store_true", help="record the results in the repository and regenerate the docs")
    add("--report", type=Path, metavar="FILE", help="use saved results instead of measuring")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    return arguments


def find_program(name: str, path: str | None) -> Path:
    if path is None:
        subprocess.run(["cargo", "build", "--release", "--locked", "-p", name], cwd=pages.ROOT, check=True)
        path = str(pages.ROOT / "target/release" / name)
    found = shutil.which(path)
    if found is None:
        raise RuntimeError(f"{path} not found; install it as docs/benchmarks.md describes, or give --{name}")
    return Path(found).resolve()


def run(arguments: argparse.Namespace) -> Results:
    kinds = [kind for name, kind in SERVERS.items() if name in arguments.servers]
    programs = {kind: find_program(kind.program_name, getattr(arguments, kind.program_name)) for kind in kinds}
    load = find_program("ashlar-load", getattr(arguments, "ashlar-load"))
    directory = arguments.dir.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    describe = ["git", "describe", "--always", "--dirty"]
    commit = arguments.commit or subprocess.check_output(describe, cwd=pages.ROOT, text=True).strip()
    date = time.strftime("%Y-%m-%d", time.gmtime())
    results = Results(Setup(date, commit, machine.describe(directory), 0, arguments.seconds, {}), [])
    machine.isolate_network()
    with tempfile.TemporaryDirectory(dir=directory) as data:
        benches = [
            Bench(load, arguments.seconds, topology, kind(program, TOPOLOGIES[topology], Path(data)))
            for topology in dict.fromkeys(arguments.topologies)
            for kind, program in programs.items()
        ]
        results.setup.versions = {bench.server.name: bench.server.version() for bench in benches}
        run_rounds(benches, arguments, results)
    return results


def run_rounds(benches: list[Bench], arguments: argparse.Namespace, results: Results) -> None:
    started = time.monotonic()
    while results.setup.rounds < arguments.rounds:
        round_started = time.monotonic()
        for bench in benches:
            results.samples += run_server(bench, arguments.rows)
        results.setup.rounds += 1
        results.save(arguments.dir / "compare.jsonl")
        duration = time.monotonic() - round_started
        log(f"round {results.setup.rounds} took {duration:.0f} s")
        if arguments.minutes and time.monotonic() + duration > started + 60 * arguments.minutes:
            return


def run_server(bench: Bench, rows: list[str]) -> list[Sample]:
    """A server runs only during its turn, because even an idle one takes CPU time from the others."""
    server, samples = bench.server, []
    try:
        server.start()
        server.wait_until_ready()
        log(f"{server.name}, {bench.topology}: ready, processes {','.join(map(str, server.pids))}")
        for sample in bench.samples([row for row in ROWS if row.name in rows]):
            log(f"  {sample.row}: {figure(sample.rate)} op/s")
            samples.append(sample)
    finally:
        server.stop()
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
        if not results.rivals or not results.topologies:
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
