"""Compare `ashlar find --tag` with `mc find --tags` on MinIO, and measure how search scales with the size of a bucket."""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import harness
import machine
import pages
import writer
from compare import log
from measure import Bench
from results import figure
from servers import ACCESS_KEY, SECRET_KEY, Ashlar, Minio, Server
from workloads import TOPOLOGIES

# One object in so many matches.
MATCH_EVERY = 1000
CLIENTS = 8


def fill(server: Server, count: int) -> None:
    """Write objects with two tags and one metadata entry, 1,000 to a folder. Unsigned requests keep the client cheap."""
    statement = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:PutObject", "s3:PutObjectTagging"]}
    policy = {"Version": "2012-10-17", "Statement": [statement | {"Resource": [f"arn:aws:s3:::{writer.BUCKET}/*"]}]}
    with writer.connect(server.s3_ports[0]) as connection:
        writer.put(connection)
        status, answer = writer.request(connection, "PUT", query="policy=", body=json.dumps(policy).encode())
        if status >= 300:
            raise server.failure(0, f"the policy was refused: {answer!r}")

    def write(first: int) -> None:
        with writer.connect(server.s3_ports[0]) as connection:
            for number in range(first, count, CLIENTS):
                headers = {"x-amz-tagging": f"batch=b{number % MATCH_EVERY}&team=red", "x-amz-meta-author": "ana"}
                connection.request("PUT", f"/{writer.BUCKET}/{number // 1000:04}/object-{number:07}.jpg", bytes(100), headers)
                response = connection.getresponse()
                if response.read() or response.status != 200:
                    raise server.failure(0, f"a write failed with {response.status}")

    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(write, range(CLIENTS)))


def timed(server: Server, command: list[str], matches: int) -> tuple[float, float]:
    """The elapsed seconds of a search, and the server's CPU seconds."""
    environment = {"ASHLAR_ACCESS_KEY": ACCESS_KEY, "ASHLAR_SECRET_KEY": SECRET_KEY, "MC_CONFIG_DIR": str(server.directory / "mc")}
    environment["MC_HOST_store"] = f"http://{ACCESS_KEY}:{SECRET_KEY}@{machine.ADDRESS}:{server.s3_ports[0]}"
    started, used = time.monotonic(), machine.cpu_seconds(server.pids)
    found = subprocess.check_output(command, env=os.environ | environment, text=True).splitlines()
    measured = time.monotonic() - started, machine.cpu_seconds(server.pids) - used
    if len(found) != matches:
        raise server.failure(0, f"{command[0]} found {len(found)} objects instead of {matches}")
    return measured


def find(server: Server, *conditions: str) -> list[str]:
    return [str(server.program), "find", writer.BUCKET, *conditions, f"--endpoint={server.origin}:{Ashlar.ADMIN}"]


def comparison(arguments: argparse.Namespace, ours: Server, theirs: Server, mc: Path) -> str:
    by_mc = [str(mc), "find", f"store/{writer.BUCKET}", "--tags=batch=^b0$"]
    cases = {"`mc find` on MinIO": (theirs, by_mc), "`mc find` on ashlar": (ours, by_mc), "`ashlar find`": (ours, find(ours, "--tag=batch=b0"))}
    matches = len(range(0, arguments.tagged, MATCH_EVERY))
    # The first round fills the caches.
    rounds = [[timed(server, command, matches)[0] for server, command in cases.values()] for _ in range(1 + arguments.rounds)][1:]
    rows = [[f"{arguments.tagged:,} tagged objects", "Seconds", "Speed relative to MinIO"]]
    for index, title in enumerate(cases):
        rows.append([title, harness.spread([one[index] for one in rounds]), harness.spread([one[0] / one[index] for one in rounds])])
    return pages.table(rows)


def scale_rows(arguments: argparse.Namespace, server: Server, count: int) -> list[list[str]]:
    rows = []
    for condition, matches in [("--tag=batch=b0", len(range(0, arguments.tagged, MATCH_EVERY))), ("--name=*-*000001?.jpg", 10)]:
        command = find(server, condition)
        timed(server, command, matches)
        machine.reset_peak_memory(server.pids)
        before = machine.peak_memory_mib(server.pids)
        # CPU time is counted in ticks, so each sample covers at least a million objects.
        repeats = -(-(10**6) // count)
        samples = [sum(timed(server, command, matches)[1] for _ in range(repeats)) for _ in range(arguments.rounds)]
        rates = [count * repeats / seconds for seconds in samples]
        spread = f"{figure(statistics.median(rates))} ({figure(min(rates))} to {figure(max(rates))})"
        rows.append([f"{count:,}", f"`{condition}`", spread, f"{machine.peak_memory_mib(server.pids) - before:.0f}"])
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tagged", type=int, default=100_000, help="tagged objects in both servers (default: %(default)s)")
    parser.add_argument("--objects", type=int, default=10**6, help="size of ashlar's bucket at the end (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5)
    harness.add_options(parser, "ashlar", "ashlar-load", "minio", "mc")
    arguments = parser.parse_args()
    if not MATCH_EVERY <= arguments.tagged < arguments.objects or arguments.rounds < 1:
        parser.error(f"--tagged must be at least {MATCH_EVERY} and below --objects, and --rounds must be positive")
    program, load, minio, mc = harness.prepare(arguments, "ashlar", "ashlar-load", "minio", "mc").values()
    print(machine.describe(arguments.dir))
    with ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=arguments.dir)))
        ours, theirs = (Bench(load, 0, "one", kind(path, TOPOLOGIES["one"], data)) for kind, path in [(Ashlar, program), (Minio, minio)])
        stack.enter_context(ours.running())
        with theirs.running():
            for bench in (theirs, ours):
                log(f"filling {bench.server.name}")
                fill(bench.server, arguments.tagged)
            print(f"\n{comparison(arguments, ours.server, theirs.server, mc)}", flush=True)
        rows = [["Objects", "Condition", "Objects per CPU second of the server", "Growth of peak memory, MiB"]]
        rows += scale_rows(arguments, ours.server, arguments.tagged)
        ours.load(["put", "--size=100", "--concurrency=256", f"--bucket={writer.BUCKET}", f"--count={arguments.objects - arguments.tagged}"])
        print(f"\n{pages.table(rows + scale_rows(arguments, ours.server, arguments.objects))}")


if __name__ == "__main__":
    try:
        main()
    except (OSError, RuntimeError, subprocess.SubprocessError) as error:
        sys.exit(f"search: {error}")
