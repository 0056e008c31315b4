"""Measure 4 KiB PUT throughput without a change feed, with one, and with a reader, on new clusters in rotating order."""

import argparse
import os
import statistics
import subprocess
import tempfile
from pathlib import Path

import harness
import machine
import pages
from compare import log
from measure import Bench
from results import Sample, figure
from servers import ACCESS_KEY, SECRET_KEY, Ashlar
from workloads import ROWS, TOPOLOGIES

[ROW] = [row for row in ROWS if row.name == "put-4k"]
BUCKET = "ashlar-load"
# A new cluster takes about five seconds to reach the apply version that a feed needs. All modes are measured after that.
WARM_UP_SECONDS = 6
OFF, ON, READ, BASELINE = "No feed", "Feed", "Feed and a reader", "Baseline"


def measure(bench: Bench, mode: str) -> Sample:
    server = bench.server
    endpoint = f"--endpoint={server.origin}:{Ashlar.ADMIN}"
    environment = os.environ | {"ASHLAR_ACCESS_KEY": ACCESS_KEY, "ASHLAR_SECRET_KEY": SECRET_KEY}
    watch = [str(server.program), "watch", BUCKET, "--from-oldest", endpoint]
    bench.load([*ROW.arguments(), f"--seconds={WARM_UP_SECONDS}"])
    if mode in (OFF, BASELINE):
        return bench.sample(ROW)
    subprocess.run([server.program, "bucket", "feed", BUCKET, "--keep=1h", endpoint], env=environment, stdout=subprocess.DEVNULL, check=True)
    if mode == ON:
        sample = bench.sample(ROW)
    else:
        with subprocess.Popen(watch, env=environment, stdout=subprocess.DEVNULL) as reader:
            try:
                sample = bench.sample(ROW)
                if reader.poll() is not None:
                    raise server.failure(0, "the reader exited")
            finally:
                reader.kill()
    events = subprocess.check_output([*watch, "--once"], env=environment).count(b"\n")
    if events < sample.operations:
        raise server.failure(0, f"{sample.operations} writes have {events} events")
    return sample


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--topology", choices=["one", "six"], default="six")
    add("--rounds", type=int, default=8)
    add("--seconds", type=float, default=5, help="length of a sample")
    add("--baseline", type=Path, metavar="PATH", help="also measure another build, without a feed")
    harness.add_options(parser, "ashlar", "ashlar-load")
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    program, load = harness.prepare(arguments, "ashlar", "ashlar-load").values()
    programs = dict.fromkeys([OFF, ON, READ], program) | ({BASELINE: arguments.baseline.resolve()} if arguments.baseline else {})
    modes = list(programs)
    samples: dict[str, list[Sample]] = {mode: [] for mode in modes}
    for number in range(arguments.rounds):
        first = number % len(modes)
        for mode in modes[first:] + modes[:first]:
            with tempfile.TemporaryDirectory(dir=arguments.dir) as data:
                server = Ashlar(programs[mode], TOPOLOGIES[arguments.topology], Path(data))
                bench = Bench(load, arguments.seconds, arguments.topology, server)
                with bench.running():
                    sample = measure(bench, mode)
                if sample.errors:
                    raise server.failure(0, f"{sample.errors} requests failed")
            samples[mode].append(sample)
            log(f"{mode}: {figure(sample.rate)} requests/s")
    rows = [["", "PUT/s", "Relative to no feed", "Server CPU per PUT, ms"]]
    for mode, ours in samples.items():
        ratios = [one.rate / off.rate for one, off in zip(ours, samples[OFF], strict=True)]
        cpu = [1000 * one.cpu_seconds / one.operations for one in ours]
        rows.append([mode, figure(statistics.median(one.rate for one in ours)), harness.spread(ratios), harness.spread(cpu)])
    print(f"{machine.describe(arguments.dir)}\n\n{pages.table(rows)}")


if __name__ == "__main__":
    main()
