"""Compare `ashlar migrate` with `mc mirror`, from one MinIO node to a new ashlar node, in alternating order."""

import argparse
import json
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import harness
import machine
from compare import log
from measure import Bench
from servers import ACCESS_KEY, SECRET_KEY, Ashlar, Minio
from workloads import TOPOLOGIES

# The number of objects and their size.
ROWS = {"small": (10_000, 4096), "small-10x": (100_000, 4096), "large": (32, 64 << 20)}
BUCKET = "migrated"
PROGRAMS = ["ashlar", "ashlar-load", "minio", "mc"]


@dataclass
class Copy:
    seconds: float
    memory_mib: float


def copy(programs: dict[str, Path], parent: Path, row: str, tool: str) -> Copy:
    with tempfile.TemporaryDirectory(dir=parent) as data:
        server = Ashlar(programs["ashlar"], TOPOLOGIES["one"], Path(data))
        environment = {
            "HOME": data,
            "MC_CONFIG_DIR": f"{data}/mc",
            "MC_HOST_old": f"http://{ACCESS_KEY}:{SECRET_KEY}@{machine.ADDRESS}:{Minio.S3}",
            "MC_HOST_new": f"http://{ACCESS_KEY}:{SECRET_KEY}@{machine.ADDRESS}:{Ashlar.S3}",
            "ASHLAR_SOURCE_ACCESS_KEY": ACCESS_KEY,
            "ASHLAR_SOURCE_SECRET_KEY": SECRET_KEY,
            "ASHLAR_MEMBER": server.disks(0)[0],
        }

        def run(program: str, *words: str) -> bytes:
            return subprocess.check_output([programs[program], *words], env=environment)

        try:
            server.start()
            server.wait_until_ready()
            machine.flush(parent)
            began = time.monotonic()
            if tool == "mc":
                run("mc", "mb", f"new/{BUCKET}")
                run("mc", "mirror", "--quiet", f"old/{BUCKET}", f"new/{BUCKET}")
            else:
                run("ashlar", "migrate", "start", f"http://{machine.ADDRESS}:{Minio.S3}", "--wait", "--json")
            result = Copy(time.monotonic() - began, machine.peak_memory_mib(server.pids))
            stored, (count, size) = json.loads(run("mc", "du", "--json", f"new/{BUCKET}")), ROWS[row]
            if (stored["objects"], stored["size"]) != (count, count * size):
                raise server.failure(0, f"{tool} copied {stored}")
            log(f"{row}, {tool}: {result}")
            return result
        finally:
            server.stop()


def measure(programs: dict[str, Path], parent: Path, row: str, rounds: int) -> None:
    source, (count, size) = Minio(programs["minio"], TOPOLOGIES["one"], parent), ROWS[row]
    copies: dict[str, list[Copy]] = {"migrate": [], "mc": []}
    try:
        source.start()
        source.wait_until_ready()
        Bench(programs["ashlar-load"], 0, "one", source).load(
            ["put", f"--bucket={BUCKET}", f"--count={count}", f"--size={size}", "--concurrency=8"]
        )
        for number in range(rounds):
            for tool in sorted(copies, reverse=number % 2 == 0):
                copies[tool].append(copy(programs, parent, row, tool))
    finally:
        source.stop()
    ratios = [theirs.seconds / ours.seconds for ours, theirs in zip(copies["migrate"], copies["mc"], strict=True)]
    print(f"{row}: speed of migrate / mc mirror {harness.spread(ratios)}")
    for tool, results in copies.items():
        print(f"  peak MiB of the ashlar node with {tool}: {harness.spread([one.memory_mib for one in results])}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=list(ROWS), default=list(ROWS))
    parser.add_argument("--rounds", type=int, default=3)
    harness.add_options(parser, *PROGRAMS)
    arguments = parser.parse_args()
    programs = harness.prepare(arguments, *PROGRAMS)
    for row in arguments.rows:
        with tempfile.TemporaryDirectory(dir=arguments.dir) as data:
            measure(programs, Path(data), row, arguments.rounds)


if __name__ == "__main__":
    main()
