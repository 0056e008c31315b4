"""Real S3 stores to migrate from. `.ci/packages` installs them."""

import contextlib
import os
import secrets
import socket
import subprocess
import tempfile
from pathlib import Path

import boto3
from botocore.client import Config
from botocore.exceptions import BotoCoreError, ClientError
from launcher import run, wait

TARGET = Path(__file__).resolve().parents[2] / "target"


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class Source:
    """A context manager that runs the store in a temporary directory."""

    def __init__(self, **environment):
        self.access_key, self.secret_key = "source-root", secrets.token_hex(16)
        self.port, *self.other_ports = free_ports(8)
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"http://{self.address}"
        self.environment = os.environ | {"AWS_EC2_METADATA_DISABLED": "true"} | environment
        self.s3 = self.client(self.access_key, self.secret_key)

    def client(self, access_key, secret_key):
        config = Config(retries={"total_max_attempts": 1}, proxies={}, max_pool_connections=32)
        keys = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key}
        return boto3.client("s3", "us-east-1", endpoint_url=self.url, config=config, **keys)

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            self.dir = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            stack.callback(self.stop)
            self.start()
            self.cleanup = stack.pop_all()
        return self

    def __exit__(self, *_):
        self.cleanup.close()

    def start(self):
        command, environment = self.command()
        with open(self.dir / "log", "wb") as log:
            self.process = subprocess.Popen(command, env=self.environment | environment, cwd=self.dir, stdout=log, stderr=log)
        wait("the source", self.is_ready)

    def stop(self):
        self.process.kill()
        self.process.wait()

    def is_ready(self):
        assert self.process.poll() is None, (self.dir / "log").read_text()[-2000:]
        try:
            self.s3.list_buckets()
        except (BotoCoreError, ClientError):
            return False
        return True


class Minio(Source):
    def command(self):
        command = [TARGET / "tools/bin/minio", "server", "--quiet", "--certs-dir", "certs", "--address", self.address, "data"]
        keys = {"MINIO_ROOT_USER": self.access_key, "MINIO_ROOT_PASSWORD": self.secret_key}
        return command, keys | {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}

    def mc(self, *words, **options):
        """Runs mc, in which this server has the alias `old`."""
        alias = {"MC_HOST_old": f"http://{self.access_key}:{self.secret_key}@{self.address}"}
        return run(TARGET / "tools/bin/mc", "--config-dir", self.dir / "mc", *words, env=self.environment | alias, **options)


class SeaweedFs(Source):
    def command(self):
        names = [f"-{service}.port{kind}" for service in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
        ports = [f"{name}={port}" for name, port in zip(names, [self.port, *self.other_ports], strict=True)]
        command = [TARGET / "tools-seaweedfs/bin/weed", "server", "-s3", f"-dir={self.dir}", *ports]
        command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-volume.max=100", "-master.volumeSizeLimitMB=256"]
        command += ["-master.telemetry=false", "-master.peers=none", "-s3.port.iceberg=0"]
        return command, {"AWS_ACCESS_KEY_ID": self.access_key, "AWS_SECRET_ACCESS_KEY": self.secret_key}
