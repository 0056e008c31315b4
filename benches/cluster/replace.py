"""Times `ashlar disk replace --wait` on six processes: replace.py PATH/TO/ashlar [DISK_MIB]

Replaces a working disk under light load and without clients, then a lost disk under load.
Needs boto3, and 15 times DISK_MIB (default 966) of free space in the temporary directory.
"""

import http.client
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from access import client

sys.path.append(str(Path(__file__).resolve().parents[2] / "jepsen/clients"))
from launcher import Demo

BUCKET, FILL_MIB, HOT_KEYS, HOT = "replace-bench", 4, 64, os.urandom(128 << 10)
METHODS, THINK_SECONDS, BASELINE_SECONDS = ["GET", "GET", "PUT"], 0.02, 10


class Cluster:
    def __init__(self, binary: str, directory: str, demo: dict[str, Any]) -> None:
        self.binary, self.directory, self.member = binary, directory, demo["nodes"][0]["config"]
        self.s3 = client(demo, "s3", (demo["access_key"], demo["secret_key"]))
        self.address = urlsplit(demo["endpoints"][0]).netloc
        self.node = next(node for node in demo["nodes"] if node["roles"] == ["data"])
        self.path = self.node["dirs"][-1]

    def run(self, *args: str) -> bytes:
        target = ["--dir", self.directory] if args[0] == "demo" else ["--member", self.member]
        return subprocess.check_output([self.binary, *args, *target], timeout=600)

    def disk(self) -> Any:
        return next(disk for disk in json.loads(self.run("disk", "ls", "--json")) if disk["directory"] == self.path)

    def url(self, method: str, key: str) -> str:
        url = urlsplit(self.s3.generate_presigned_url(f"{method.lower()}_object", {"Bucket": BUCKET, "Key": key}))
        return f"{url.path}?{url.query}"

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.address, timeout=60)

    def transfer(self, method: str, keys: list[str], body: bytes) -> None:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda key: request(self.connect(), method, self.url(method, key), body), keys))

    def replace(self, disk: Any) -> dict[str, Any]:
        self.path = tempfile.mkdtemp(dir=self.directory)
        started = time.monotonic()
        self.run("disk", "replace", disk["disk"], self.path, "--wait", "--json")
        seconds = round(time.monotonic() - started, 1)
        return {"seconds": seconds, "mib": disk["shard_bytes"] >> 20, "slots": disk["slots"]}

    def lose_disk(self) -> None:
        self.run("demo", "kill", self.node["name"])
        shutil.rmtree(self.path)
        self.run("demo", "start", self.node["name"])

    def send_until(self, stop: threading.Event, method: str) -> list[float]:
        connection, latencies = self.connect(), []
        urls = [self.url(method, f"{method}-{number}") for number in range(HOT_KEYS)]
        while not stop.wait(THINK_SECONDS):
            started = time.monotonic()
            request(connection, method, random.choice(urls), HOT)
            latencies.append(time.monotonic() - started)
        return latencies

    def under_load(self, action: Callable[[], dict[str, Any] | None]) -> dict[str, Any]:
        stop = threading.Event()
        with ThreadPoolExecutor(len(METHODS)) as pool:
            clients = [(method, pool.submit(self.send_until, stop, method)) for method in METHODS]
            try:
                result = action() or {}
            finally:
                stop.set()
        for method in ["GET", "PUT"]:
            latencies = sorted(value for used, task in clients if used == method for value in task.result())
            result[f"{method.lower()}_p99_ms"] = round(latencies[len(latencies) * 99 // 100] * 1000, 1)
        return result


def request(connection: http.client.HTTPConnection, method: str, url: str, body: bytes) -> None:
    connection.request(method, url, body if method == "PUT" else None)
    response = connection.getresponse()
    received = response.read()
    if response.status != 200 or (method == "GET" and received != body):
        raise RuntimeError(f"{method} returned status {response.status} and {received[:400]!r}")


def report(phase: str, result: dict[str, Any]) -> None:
    print(json.dumps({"phase": phase, **result}), flush=True)


def measure(cluster: Cluster, disk_mib: int) -> None:
    # With 4+2 on twelve disks, each disk holds an eighth of the object bytes.
    keys, body = [f"fill-{number}" for number in range(disk_mib * 8 // FILL_MIB)], os.urandom(FILL_MIB << 20)
    cluster.s3.create_bucket(Bucket=BUCKET)
    cluster.transfer("PUT", keys, body)
    cluster.transfer("PUT", [f"GET-{number}" for number in range(HOT_KEYS)], HOT)
    report("baseline", cluster.under_load(partial(time.sleep, BASELINE_SECONDS)))
    report("drain under load", cluster.under_load(partial(cluster.replace, cluster.disk())))
    time.sleep(5)  # Moves yield for three seconds after the last request.
    report("drain idle", cluster.replace(cluster.disk()))
    disk = cluster.disk()
    cluster.lose_disk()
    report("rebuild under load", cluster.under_load(partial(cluster.replace, disk)))
    cluster.transfer("GET", keys, body)


def main(binary: str, disk_mib: str = "966") -> None:
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    with Demo(19400, "--processes", **os.environ) as demo:
        measure(Cluster(binary, str(demo.dir), demo.facts), int(disk_mib))


if __name__ == "__main__":
    main(*sys.argv[1:])
