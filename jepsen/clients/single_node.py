"""Clients of the single node that `launcher.server` runs. The binary is the first argument."""

import os
import sys

import boto3
from botocore.client import Config
from launcher import ADMIN, KEYS, S3, run

ROOT = {"access_key": KEYS["ASHLAR_ROOT_ACCESS_KEY"], "secret_key": KEYS["ASHLAR_ROOT_SECRET_KEY"]}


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
