"""Time the rebuild of a modelled hard disk with small shards, beside MinIO's healing. Needs root."""

import argparse
import os
import shutil
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import hard_disks
import harness
import machine
import pages
from compare import log
from counts import Meter
from measure import Bench
from results import figure
from servers import Ashlar, Minio, Server
from workloads import TOPOLOGIES

TOPOLOGY = "hard-disks"
DATA_SHARDS = 4
DISK_BYTES = 20 * 10**12
TIMEOUT_SECONDS = 3600


def wait_for(server: Server, condition: Callable[[], bool]) -> float:
    """Return the time at which the condition holds."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        server.check_running()
        if time.monotonic() > deadline:
            raise server.failure(0, "the rebuild did not finish")
        time.sleep(0.25)
    return time.monotonic()


def rebuild(server: Server, disk: Path, objects: int) -> float:
    """Return the time from the first rebuilt shard to the last, which excludes the detection of the new disk."""
    if isinstance(server, Ashlar):
        ashlar = server
        ashlar.command("disk", "replace", str(disk), str(disk), "--detach")
        began = wait_for(server, lambda: ashlar.metric("ashlar_move_shards_total") > 0)
        return wait_for(server, lambda: ashlar.metric("ashlar_move_shards_total") >= objects) - began
    folder = disk / "ashlar-load/small/random"
    began = wait_for(server, folder.exists)
    return wait_for(server, lambda: len(os.listdir(folder)) >= objects) - began


def measure(bench: Bench, arguments: argparse.Namespace) -> list[str]:
    server, objects = bench.server, arguments.objects
    disks, seconds, reads = server.disks(0), [], []
    read = ["get", "--random-keys", "--prefix=small", f"--size={arguments.size}", f"--objects={objects}", "--concurrency=64"]
    with hard_disks.mounted(server.directory, disks):
        with bench.running():
            bench.load([*read, "--count=1"])
        for _ in range(arguments.rounds):
            for entry in Path(disks[-1]).iterdir():
                (shutil.rmtree if entry.is_dir() else os.unlink)(entry)
            # The inodes and directories of a full disk do not fit in memory either.
            for disk in disks:
                device = hard_disks.run("findmnt", "--noheadings", "--output=SOURCE", disk)
                hard_disks.run("umount", disk)
                hard_disks.run("mount", device, disk)
            try:
                server.start()
                server.wait_until_ready()
                meter = Meter([], disks)
                seconds.append(rebuild(server, Path(disks[-1]), objects))
                reads.append(meter.counts()["reads"] / objects)
                log(f"{server.name}: {seconds[-1]:.1f} s")
                if bench.load([*read, "--prepared", "--count=1000"])["errors"]:
                    raise server.failure(0, "objects are unreadable after the rebuild")
            finally:
                server.stop()
    days = [DISK_BYTES / (objects * arguments.size / DATA_SHARDS) * taken / 86400 for taken in seconds]
    return [server.name, *map(harness.spread, [[objects / taken for taken in seconds], reads, days])]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--objects", type=int, default=10000, help="each has one shard on the disk (default: %(default)s)")
    add("--size", type=int, default=100 * 1024, help="bytes per object, above 64 KiB (default: %(default)s)")
    add("--rounds", type=int, default=3)
    add("--servers", nargs="+", choices=["ashlar", "minio"], default=["ashlar", "minio"])
    harness.add_options(parser, "ashlar", "ashlar-load", "minio")
    arguments = parser.parse_args()
    if min(arguments.objects, arguments.rounds) <= 0 or arguments.size <= 64 * 1024:
        parser.error("--objects and --rounds must be positive, and --size above 64 KiB")
    programs = harness.prepare(arguments, "ashlar-load", *arguments.servers)
    rows = [["", "Shards per second", "Device reads per shard", "Days for 20 TB"]]
    for name in arguments.servers:
        with tempfile.TemporaryDirectory(dir=arguments.dir) as data:
            server = (Ashlar if name == "ashlar" else Minio)(programs[name], TOPOLOGIES[TOPOLOGY], Path(data))
            rows.append(measure(Bench(programs["ashlar-load"], 0, TOPOLOGY, server), arguments))
    print(f"{machine.describe(arguments.dir)}; shards of {figure(arguments.size / DATA_SHARDS / 1024)} KiB\n\n{pages.table(rows)}")


if __name__ == "__main__":
    main()
