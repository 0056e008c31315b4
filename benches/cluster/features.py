"""Measures the CPU cost of SSE-S3 and the rate of lifecycle expiry: features.py DEMO.json PID [OBJECTS]

PID is that of `ashlar demo`, started without --processes so that it contains every node.
"""

import http.client
import json
import os
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from access import client, counters

BUCKET = "features-bench"
ROUNDS, CONNECTIONS = 5, 32
OBJECT_MIB, OBJECTS_PER_ROUND = 64, 4


def encryption(demo: dict[str, Any], pid: str, s3: Any) -> None:
    body = os.urandom(OBJECT_MIB << 20)
    samples: dict[str, list[float]] = {}
    for name, options in [("plain", {}), ("SSE-S3", {"ServerSideEncryption": "AES256"})] * ROUNDS:
        for method in ["PUT", "GET"]:
            before, _ = counters(demo, pid)
            for _ in range(OBJECTS_PER_ROUND):
                if method == "PUT":
                    s3.put_object(Bucket=BUCKET, Key="large", Body=body, **options)
                elif s3.get_object(Bucket=BUCKET, Key="large")["Body"].read() != body:
                    raise RuntimeError("GET returned other bytes")
            seconds = (counters(demo, pid)[0] - before) / 1e6
            samples.setdefault(f"{method} {name}", []).append(seconds * 1024 / OBJECT_MIB / OBJECTS_PER_ROUND)
    for name, costs in sorted(samples.items()):
        print(f"{name}: {statistics.median(costs):.2f} cpu-s per GiB ({min(costs):.2f} to {max(costs):.2f})")


def fill(endpoint: str, numbers: range) -> None:
    connection = http.client.HTTPConnection(endpoint.removeprefix("http://"), timeout=30)
    for number in numbers:
        connection.request("PUT", f"/{BUCKET}/old/{number:08}", b"")
        answer = connection.getresponse()
        if answer.read() or answer.status != 200:
            raise RuntimeError(f"PUT failed with status {answer.status}")


def time_of_expiry(s3: Any, number: int) -> float:
    deadline = time.monotonic() + 600
    while s3.list_objects_v2(Bucket=BUCKET, Prefix=f"old/{number:08}")["KeyCount"]:
        if time.monotonic() > deadline:
            raise TimeoutError(f"object {number} did not expire")
        time.sleep(0.02)
    return time.monotonic()


def expiry(demo: dict[str, Any], s3: Any, count: int) -> None:
    # Unsigned requests fill the bucket several times faster than boto3 does.
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{BUCKET}/old/*"}
    s3.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Statement": allow}))
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(lambda first: fill(demo["endpoints"][0], range(first, count, CONNECTIONS)), range(CONNECTIONS)))
    s3.delete_bucket_policy(Bucket=BUCKET)
    rule = {"Status": "Enabled", "Filter": {"Prefix": "old/"}, "Expiration": {"Date": "2020-01-01"}}
    s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]})
    first, last = time_of_expiry(s3, 0), time_of_expiry(s3, count - 1)
    if s3.list_objects_v2(Bucket=BUCKET, Prefix="old/")["KeyCount"]:
        raise RuntimeError("objects remain after the last one expired")
    print(f"expiry: {count / (last - first):.0f} objects per second, from the first of {count} to the last")


def main(path: str, pid: str, objects: str = "50000") -> None:
    demo = json.loads(Path(path).read_text(encoding="utf-8"))
    s3 = client(demo, "s3", (demo["access_key"], demo["secret_key"]))
    s3.create_bucket(Bucket=BUCKET)
    encryption(demo, pid, s3)
    expiry(demo, s3, int(objects))


if __name__ == "__main__":
    main(*sys.argv[1:])
