"""Compares a 4 KiB GET by a user with one by the root key: access.py DEMO.json PID [USERS [REQUESTS]]

PID is that of `ashlar demo`, started without --processes so that it contains every node.
"""

import http.client
import json
import os
import statistics
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import boto3
from botocore.client import Config

BUCKET, KEY = "access-bench", "team-19/object"
ROUNDS, CONNECTIONS = 7, 4
# Every statement matches the action, and only the last one matches the key.
STATEMENTS = [
    {
        "Effect": "Allow",
        "Action": ["s3:PutObject", "s3:Get*"],
        "Resource": f"arn:aws:s3:::{BUCKET}/team-{number}/*",
        "Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
    }
    for number in range(20)
]


def client(demo: dict[str, Any], service: str, keys: tuple[str, str]) -> Any:
    session = boto3.Session(keys[0], keys[1], region_name=demo["region"])
    config = Config(signature_version="s3v4" if service == "s3" else "v4")
    return session.client(service, endpoint_url=demo["endpoints"][0], config=config)


def create_users(iam: Any, count: int) -> tuple[str, str]:
    """Creates the users, and returns the key of one that has the policy."""
    for number in range(count):
        iam.create_user(UserName=f"bench-{number}")
    document = json.dumps({"Version": "2012-10-17", "Statement": STATEMENTS})
    arn = iam.create_policy(PolicyName="bench", PolicyDocument=document)["Policy"]["Arn"]
    iam.attach_user_policy(UserName="bench-0", PolicyArn=arn)
    key = iam.create_access_key(UserName="bench-0")["AccessKey"]
    return key["AccessKeyId"], key["SecretAccessKey"]


def counters(demo: dict[str, Any], pid: str) -> tuple[float, float]:
    """The CPU microseconds and RPCs of the whole demo so far."""
    with urllib.request.urlopen(demo["admin"][0] + "/metrics", timeout=30) as answer:
        lines = answer.read().decode().splitlines()
    rpcs = sum(float(line.split()[-1]) for line in lines if line.startswith("ashlar_rpc_sent_total"))
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) * 1e6 / os.sysconf("SC_CLK_TCK"), rpcs


def read(url: str, count: int) -> None:
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=30)
    for _ in range(count):
        connection.request("GET", f"{parts.path}?{parts.query}")
        answer = connection.getresponse()
        if (answer.status, len(answer.read())) != (200, 4096):
            raise RuntimeError(f"GET failed with status {answer.status}")
    connection.close()


def main(path: str, pid: str, users: str = "10000", requests: str = "20000") -> None:
    demo = json.loads(Path(path).read_text(encoding="utf-8"))
    root = demo["access_key"], demo["secret_key"]
    s3, each = client(demo, "s3", root), int(requests) // CONNECTIONS
    s3.create_bucket(Bucket=BUCKET)
    s3.put_object(Bucket=BUCKET, Key=KEY, Body=bytes(4096))
    callers = {"root": s3, "user": client(demo, "s3", create_users(client(demo, "iam", root), int(users)))}
    samples: dict[str, list[list[float]]] = {name: [] for name in callers}
    for name, caller in list(callers.items()) * ROUNDS:
        url = caller.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": KEY})
        before = counters(demo, pid)
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(read, [url] * CONNECTIONS, [each] * CONNECTIONS))
        samples[name].append([(end - start) / (each * CONNECTIONS) for start, end in zip(before, counters(demo, pid), strict=True)])
    medians = {name: [statistics.median(column) for column in zip(*rows, strict=True)] for name, rows in samples.items()}
    for name, (cpu, rpcs) in medians.items():
        print(f"{name}: {cpu:.1f} us of CPU and {rpcs:.2f} RPCs per GET")
    print(f"extra CPU with {users} users and 20 statements: {medians['user'][0] / medians['root'][0] - 1:+.1%}")


if __name__ == "__main__":
    main(*sys.argv[1:])
