"""Measure the CPU time, packets and context switches of a cluster that serves no requests."""

import argparse
import tempfile
import time
from pathlib import Path

import harness
import machine
import pages
from counts import Meter
from results import figure
from servers import Ashlar
from workloads import TOPOLOGIES

# A new cluster first spreads its replicas and leaders.
SETTLE_SECONDS = 45


def measure(pids: list[int], seconds: float) -> list[list[str]]:
    meter, before = Meter(pids, []), machine.cpu_seconds(pids)
    time.sleep(seconds)
    used, counts = machine.cpu_seconds(pids) - before, meter.counts()
    totals = [100 * used, counts["packets"], counts["switches"]]
    return [["CPU, % of a core", "Packets/s", "Context switches/s"], [figure(total / seconds) for total in totals]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--topology", choices=["one", "six", "six-plain"], default="six")
    add("--seconds", type=float, default=30, help="length of the sample (default: %(default)s)")
    harness.add_options(parser, "ashlar")
    arguments = parser.parse_args()
    if arguments.seconds <= 0:
        parser.error("--seconds must be positive")
    program = harness.prepare(arguments, "ashlar")["ashlar"]
    with tempfile.TemporaryDirectory(dir=arguments.dir) as data:
        server = Ashlar(program, TOPOLOGIES[arguments.topology], Path(data))
        try:
            server.start()
            server.wait_until_ready()
            time.sleep(SETTLE_SECONDS)
            rows = measure(server.pids, arguments.seconds)
            server.check_running()
        finally:
            server.stop()
    print(f"{machine.describe(arguments.dir)}\n\n{pages.table(rows)}")


if __name__ == "__main__":
    main()
