"""A single node on fixed ports, and clients for it. The binary is the first argument."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import boto3
from botocore.client import Config
from deployment import KEYS, is_ready, run, wait
from suite import equal

S3, ADMIN, INTERNAL = (f"127.0.0.1:{port}" for port in (29950, 29951, 29952))
ROOT = {"access_key": KEYS["ASHLAR_ROOT_ACCESS_KEY"], "secret_key": KEYS["ASHLAR_ROOT_SECRET_KEY"]}


@contextlib.contextmanager
def server(directory, *flags, binary=None, settings="", disks=1):
    config = Path(directory, "node.toml")
    paths = [f"{directory}/disk{index or ''}" for index in range(disks)]
    config.write_text(f'dir = "{directory}/node"\ndata.disks = {paths}\n{settings}')
    ports = ["--listen", S3, "--admin-listen", ADMIN, "--internal-listen", INTERNAL]
    root_key = {name: value for name, value in KEYS.items() if "ROOT" in name}
    command = [binary or sys.argv[1], "server", "--config", config, *ports, *flags]
    environment = os.environ | root_key | {"ASHLAR_LOG": "error,openraft=off"}
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL) as process:
        try:
            wait("the node", lambda: process.poll() is not None or is_ready(ADMIN))
            yield
        finally:
            process.terminate()
    equal(process.returncode, 0, "exit status")


def ashlar(line, key=ROOT):
    keys = {"ASHLAR_ACCESS_KEY": key["access_key"], "ASHLAR_SECRET_KEY": key["secret_key"]}
    return run(sys.argv[1], *line.split(), "--endpoint", f"http://{ADMIN}", env=os.environ | keys)


def client(key, service="s3", address=S3, **config):
    return boto3.client(
        service,
        "us-east-1",
        endpoint_url=f"http://{address}",
        aws_access_key_id=key["access_key"],
        aws_secret_access_key=key["secret_key"],
        config=Config(retries={"total_max_attempts": 1}, **config),
    )
