"""The workload, certificates, images and runner of the tests that start their own servers."""

import contextlib
import os
import random
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from botocore.client import BaseClient
from launcher import SEPARATE_DEVICES, run
from suite import CHECKS, content

# The tests of systemd and Kubernetes pass it on.
os.environ.update(SEPARATE_DEVICES)
BUCKET = "deployment"
# Inline, replicated and erasure-coded.
SIZES = [100, 20_000, 300_000]


def certificate(stem: Path, ip: str) -> tuple[Path, Path]:
    """Writes a self-signed certificate and its key."""
    chain, key = stem.with_suffix(".crt"), stem.with_suffix(".key")
    subject = "-subj", "/CN=test", "-addext", f"subjectAltName=IP:{ip}"
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-keyout", key, "-out", chain)
    return chain, key


@contextlib.contextmanager
def images(name: str) -> Iterator[None]:
    """Builds the container images from the binary under test."""
    run(Path(__file__).resolve().parents[2] / "cluster/docker/build.sh", sys.argv[1], name)
    try:
        yield
    finally:
        run("docker", "image", "rm", name, f"{name}-root")


class Objects:
    """A bucket and the writes to it that were acknowledged."""

    def __init__(self, s3):
        s3.create_bucket(Bucket=BUCKET)
        self.written = []
        self.add(s3)

    def add(self, s3, sizes=SIZES):
        for size in sizes:
            key = f"object-{len(self.written)}"
            s3.put_object(Bucket=BUCKET, Key=key, Body=content(key, size))
            self.written.append((key, size))

    def verify(self, s3, which=None):
        for key, size in which or self.written:
            assert s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == content(key, size), key


@contextlib.contextmanager
def load(step: str, objects: Objects, s3: BaseClient) -> Iterator[None]:
    """Writes and verifies objects during the step and a little longer. Any failed request is fatal."""
    done, choices = threading.Event(), random.Random(step)

    def work() -> None:
        remaining = 3
        while remaining:
            objects.add(s3)
            objects.verify(s3, objects.written[-3:] + choices.sample(objects.written, 3))
            remaining -= done.wait(0.5)

    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        try:
            yield
        finally:
            done.set()
        working.result()
    print(f"{step}: no request failed, {len(objects.written)} objects")


def main(site):
    """Runs the checks whose names contain the second argument, each in a new `site()`."""
    chosen = [check for check in CHECKS if "".join(sys.argv[2:3]) in check.__name__]
    failed = 0
    for check in chosen:
        name, began = check.__name__.replace("_", " "), time.monotonic()
        try:
            with site() as place:
                check(place)
            print(f"PASS {name} in {time.monotonic() - began:.1f} s")
        except Exception:  # noqa: BLE001
            failed += 1
            print(f"FAIL {name}: {traceback.format_exc()}")
    print(f"{len(chosen) - failed} passed, {failed} failed")
    sys.exit(1 if failed else 0)
