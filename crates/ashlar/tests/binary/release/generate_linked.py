"""Write the data fixture of commit 6d50f151: generate_linked.py ASHLAR_BINARY OUTPUT_DIRECTORY.

Requires boto3. `linked.rs` describes the three clusters. The keys in them protect nothing.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import boto3
import generate as base
from generate_mirrored import exchange, save, wait

# A node stores absolute paths. These stay valid wherever the fixture is unpacked.
HERE = "/proc/self/cwd"
WEBHOOK = "http://127.109.80.4:21903/"
# The longest time that a commit takes to reach the archive.
ARCHIVE_SECONDS = 10
ENVIRONMENT = {
    "ASHLAR_ASSUME_SEPARATE_DEVICES": "1",
    "ASHLAR_MEMBER": "node.toml",
    "ASHLAR_ROOT_ACCESS_KEY": base.ACCESS_KEY,
    "ASHLAR_ROOT_SECRET_KEY": base.SECRET_KEY,
    "ASHLAR_PEER_SECRET_KEY": base.SECRET_KEY,
    "ASHLAR_SOURCE_SECRET_KEY": base.SECRET_KEY,
    "ASHLAR_TARGET_PASSWORD": base.SECRET_KEY,
}


@dataclass
class Cluster:
    """A single node in the directory `name`."""

    binary: Path
    name: str
    ip: str

    @property
    def url(self) -> str:
        return f"http://{self.ip}:21901"

    @cached_property
    def s3(self) -> Any:
        return boto3.client(
            "s3",
            endpoint_url=self.url,
            region_name="us-east-1",
            aws_access_key_id=base.ACCESS_KEY,
            aws_secret_access_key=base.SECRET_KEY,
        )

    def configure(self, data: int, parity: int) -> None:
        disks = str([f"{HERE}/d{number + 1}/disk" for number in range(data + parity)])
        text = base.CONFIG.replace('["d1", "d2", "d3", "d4"]', disks)
        text = text.replace("2+2", f"{data}+{parity}").replace("127.0.0.1", self.ip)
        text = text.replace("[s3]", "[s3]\naccess_log_interval_seconds = 86400")
        Path(self.name).mkdir()
        Path(self.name, "node.toml").write_text(text.replace('"node"', f'"{HERE}/d1/node"\nname = "node-1"'))

    @contextmanager
    def running(self, stop: signal.Signals = signal.SIGTERM) -> Iterator[None]:
        command = [str(self.binary), "server", "--config", "node.toml"]
        with subprocess.Popen(command, cwd=self.name) as process:
            try:
                wait(lambda: process.poll() is not None or base.is_ready(self.ip))
                yield
            finally:
                process.send_signal(stop)

    def run(self, command: str) -> None:
        subprocess.run([self.binary, *command.split()], cwd=self.name, check=True)

    def create(self, bucket: str, *, versioned: bool = False) -> None:
        self.s3.create_bucket(Bucket=bucket)
        if versioned:
            self.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})

    def put(self, path: str, size: int, **options: str) -> None:
        """Write an object that repeats its own path."""
        bucket, key = path.split("/", 1)
        self.s3.put_object(Bucket=bucket, Key=key, Body=(path * size)[:size].encode(), **options)


def write_objects(east: Cluster) -> None:
    east.create("plain")
    for number in range(4):
        east.put(f"plain/value-{number}", 5000, Tagging=f"number={number}")
    east.put("plain/value-0", 600)
    east.put("plain/encrypted", 700, ServerSideEncryption="AES256")
    east.put("plain/deleted-by-release", 100_000)
    east.put("plain/deleted-by-test", 100_000)


def write_history(east: Cluster) -> str:
    """Return a time whose state only the window keeps. The window covers it for ten years."""
    east.create("history")
    east.run("bucket history history --keep 3650d")
    east.run("bucket snapshot schedule history --every 365d --keep 2")
    east.put("history/changed", 100_000)
    east.put("history/removed", 2000)
    east.run("bucket snapshot create history first")
    east.put("history/changed", 20_000)
    # A bucket name has whole seconds.
    time.sleep(2)
    moment = time.strftime("%Y%m%dt%H%M%Sz", time.gmtime())
    time.sleep(2)
    east.put("history/changed", 30)
    east.put("history/added", 40)
    east.s3.delete_object(Bucket="history", Key="removed")
    return moment


def write_events(east: Cluster) -> None:
    """Nothing listens at the webhook's address, so its events wait."""
    east.create("events")
    east.run("bucket feed events --keep 30d")
    east.run(f"target add hook {WEBHOOK}")
    events = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]
    rules = {"QueueConfigurations": [{"QueueArn": "arn:aws:sqs:us-east-1:000000000000:hook", "Events": events}]}
    east.s3.put_bucket_notification_configuration(Bucket="events", NotificationConfiguration=rules)
    east.put("events/read", 11)
    east.run("watch events --once --from-oldest --cursor-file cursor")
    east.put("events/unread", 20)
    east.s3.delete_object(Bucket="events", Key="unread")


def write_settings(east: Cluster) -> None:
    east.create("reports")
    east.run("bucket transform events upper --target hook")
    inventory = {
        "Id": "all",
        "IsEnabled": False,
        "IncludedObjectVersions": "Current",
        "Schedule": {"Frequency": "Daily"},
        "Destination": {"S3BucketDestination": {"Bucket": "arn:aws:s3:::reports", "Format": "CSV"}},
    }
    east.s3.put_bucket_inventory_configuration(Bucket="plain", Id="all", InventoryConfiguration=inventory)
    logging = {"LoggingEnabled": {"TargetBucket": "reports", "TargetPrefix": "logs/"}}
    east.s3.put_bucket_logging(Bucket="events", BucketLoggingStatus=logging)


def link(east: Cluster, west: Cluster, other: Cluster) -> None:
    east.create("replicated", versioned=True)
    east.run(f"target add other {other.url} --store-access-key {base.ACCESS_KEY}")
    east.run("replication add replicated other/replicated --deletes")
    east.put("replicated/sent", 20_000)
    east.put("replicated/erased", 50)
    wait(lambda: other.s3.list_objects_v2(Bucket="replicated")["KeyCount"] == 2)

    east.run(f"site pair {west.url} --own-url {east.url} --peer-access-key {base.ACCESS_KEY}")
    east.run("site status --wait 600")

    other.create("migrated", versioned=True)
    other.put("migrated/copied", 60)
    other.put("migrated/copied", 100_000)
    source = f"{other.url} --source-access-key {base.ACCESS_KEY}"
    east.run(f"migrate start {source} --bucket migrated --no-identities --wait")


def write_backlogs(east: Cluster) -> None:
    east.run("user create unsent")
    east.put("replicated/unsent", 100_000)
    erased = {"Bucket": "replicated", "Key": "erased"}
    east.s3.delete_object(**erased, VersionId=east.s3.head_object(**erased)["VersionId"])
    east.run("cluster snapshot save backup --keep-deleted")
    east.s3.delete_object(Bucket="plain", Key="deleted-by-release")
    east.put("plain/after-backup", 3000)


def record(east: Cluster, moment: str) -> Iterator[dict[str, Any]]:
    get = partial(exchange, "GET", address=east.url.removeprefix("http://"))
    for bucket in ["plain", "history", "history--at--first", f"history--at--{moment}", "replicated", "migrated"]:
        yield get(f"/{bucket}", {"versions": ""})
        for row in east.s3.list_object_versions(Bucket=bucket)["Versions"]:
            yield get(f"/{bucket}/{row['Key']}", {"versionId": row["VersionId"]})
    for setting in ["changeFeed", "notification", "logging"]:
        yield get("/events", {setting: ""})
    yield get("/replicated", {"replication": ""})
    yield get("/plain", {"inventory": ""})


def populate(binary: Path) -> list[dict[str, Any]]:
    names = enumerate(["east", "west", "other"], 1)
    east, west, other = (Cluster(binary, name, f"127.109.80.{number}") for number, name in names)
    east.configure(2, 1)
    west.configure(1, 0)
    other.configure(1, 0)
    with west.running(), other.running():
        # A migration takes its source for this cluster if both have created a bucket in the same second.
        other.create("replicated", versioned=True)
        with east.running():
            east.run("master-key export master.key")
            west.run("master-key export master.key")
            write_objects(east)
            moment = write_history(east)
            write_events(east)
            write_settings(east)
            link(east, west, other)
        west.put("reports/from-west", 20_000)
        other.put("migrated/uncopied", 20_000)
    # The last run ends in a crash, so that opening the fixture has logs to replay.
    with east.running(signal.SIGKILL):
        write_backlogs(east)
        expected = list(record(east, moment))
        time.sleep(ARCHIVE_SECONDS)
    return expected


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    program, directory = (Path(argument).resolve() for argument in sys.argv[1:])
    os.environ.update(ENVIRONMENT)
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        save(populate(program), directory)
