"""Measure one account's small GETs on an idle node, and while another account saturates it."""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import harness
import machine
from servers import ACCESS_KEY, SECRET_KEY, Ashlar
from workloads import KIB, ROWS, TOPOLOGIES, Row

RATIO_MAX = 3
PROBE = Row("probe", "GET 4 KiB", "get", 4 * KIB, 1)
# The load starts this long before the probe, and ends this long after it.
MARGIN_SECONDS = 0.5
# A gateway gives way to an account for this long after its last request.
ACTIVE_SECONDS = 1


class Configured(Ashlar):
    """Takes its directories and further settings from a configuration file."""

    settings = ""

    def spawn(self, node: int, arguments: list[str], environment: dict[str, str]) -> None:
        disks, config = self.disks(node), self.directory / "node.toml"
        config.write_text(f'dir = "{self.directory}/node"\ndata.disks = {json.dumps(disks)}\n{self.settings}')
        super().spawn(node, [*(word for word in arguments if word not in disks), f"--config={config}"], environment)


class Tenant:
    """A new account with one bucket."""

    def __init__(self, server: Ashlar, load: Path, name: str, niceness: int) -> None:
        command = [str(server.program), "account", "create", name]
        root = {"ASHLAR_ACCESS_KEY": ACCESS_KEY, "ASHLAR_SECRET_KEY": SECRET_KEY}
        key = run_json([*command, f"--endpoint=http://{machine.ADDRESS}:{server.ADMIN}"], root)
        self.keys = {"AWS_ACCESS_KEY_ID": key["access_key"], "AWS_SECRET_ACCESS_KEY": key["secret_key"]}
        endpoint = f"--endpoint=http://{machine.ADDRESS}:{server.S3}"
        self.command = ["nice", f"-n{niceness}", str(load), endpoint, f"--bucket={name}"]

    def prepare(self, row: Row) -> None:
        run_json([*self.command, *row.arguments(), f"--count={row.clients}"], self.keys)

    def measure(self, row: Row, seconds: float) -> dict[str, Any]:
        prepared = [] if row.mode == "put" else ["--prepared"]
        return run_json([*self.command, *row.arguments(), *prepared, f"--seconds={seconds}"], self.keys)


def run_json(command: list[str], environment: dict[str, str]) -> dict[str, Any]:
    environment = {"AWS_EC2_METADATA_DISABLED": "true", **environment}
    done = subprocess.run([*command, "--json"], env=environment, capture_output=True, text=True, check=False)
    if not done.stdout:
        raise RuntimeError(f"{' '.join(command)} failed: {done.stderr}")
    return dict(json.loads(done.stdout))


def meets_target(quiet: Tenant, busy: Tenant, row: Row, seconds: float, idle_ms: float) -> bool:
    busy.prepare(row)
    time.sleep(ACTIVE_SECONDS)
    alone = busy.measure(row, seconds / 2)
    with ThreadPoolExecutor() as pool:
        load = pool.submit(busy.measure, row, seconds + 2 * MARGIN_SECONDS)
        time.sleep(MARGIN_SECONDS)
        probe, shared = quiet.measure(PROBE, seconds), load.result()
    ratio = probe["p99_ms"] / idle_ms
    kept = shared["operations"] / shared["seconds"] / (alone["operations"] / alone["seconds"])
    print(
        f"{row.title}: p99 {probe['p99_ms']:.2f} ms, {ratio:.1f} times idle, "
        f"{probe['errors']} errors in {probe['operations']} GETs; "
        f"the load keeps {kept:.0%} of its throughput, with {shared['errors']} errors"
    )
    return bool(ratio <= RATIO_MAX and not probe["errors"])


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    rows = ["get-4k", "get-1m", "list", "put-4k", "put-1m"]
    add("--rows", nargs="+", choices=[row.name for row in ROWS if not row.cold], default=rows)
    add("--clients", type=int, default=64, help="concurrent requests of the busy account")
    add("--seconds", type=float, default=5, help="length of a sample")
    add("--delay-micros", type=int, help="s3.fairness_delay_micros; 0 turns the scheduling off")
    add("--nice", type=int, default=0, help="niceness of the busy client, which shares the node's processors")
    harness.add_options(parser, "ashlar", "ashlar-load")
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    program, load = harness.prepare(arguments, "ashlar", "ashlar-load").values()
    with tempfile.TemporaryDirectory(dir=arguments.dir) as data:
        server = Configured(program, TOPOLOGIES["one"], Path(data))
        if arguments.delay_micros is not None:
            server.settings = f"s3.fairness_delay_micros = {arguments.delay_micros}"
        try:
            server.start()
            server.wait_until_ready()
            quiet, busy = Tenant(server, load, "quiet", 0), Tenant(server, load, "busy", arguments.nice)
            quiet.prepare(PROBE)
            idle_ms = quiet.measure(PROBE, arguments.seconds)["p99_ms"]
            print(f"idle: p99 {idle_ms:.2f} ms")
            rows = [replace(row, clients=arguments.clients) for row in ROWS if row.name in arguments.rows]
            missed = [row.name for row in rows if not meets_target(quiet, busy, row, arguments.seconds, idle_ms)]
        finally:
            server.stop()
    if missed:
        sys.exit(f"errors, or p99 above {RATIO_MAX} times idle: {', '.join(missed)}")


if __name__ == "__main__":
    main()
