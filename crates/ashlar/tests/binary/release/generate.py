"""Write the data fixture of a release: generate.py ASHLAR_BINARY OUTPUT_DIRECTORY.

Requires boto3 and the free loopback ports 21900 to 21902. The keys in the fixture protect nothing.
"""

import hashlib
import json
import os
import random
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from typing import Any

import boto3

ACCESS_KEY, SECRET_KEY = "fixture", "fixture-secret"
MIB = 1 << 20
CONFIG = """\
dir = "node"
[internal]
listen = "127.0.0.1:21900"
[s3]
listen = "127.0.0.1:21901"
[admin]
listen = "127.0.0.1:21902"
[meta]
wal_file_bytes = 1048576
snapshot_log_bytes = 4096
reserve_bytes = 1048576
abort_uploads_after_seconds = 0
[data]
disks = ["d1", "d2", "d3", "d4"]
small_segment_bytes = 1048576
large_segment_bytes = 8388608
reserve_bytes = 4194304
profile = "2+2"
"""
VOLATILE_HEADERS = {"date", "x-amz-request-id", "x-amz-id-2"}


def content(size: int) -> bytes:
    """Return compressible data whose period is prime, so that misplaced blocks differ."""
    return (random.Random(size).randbytes(1021) * (size // 1021 + 1))[:size]


@contextmanager
def server(binary: Path, stop: signal.Signals) -> Iterator[None]:
    """Run a node in the current directory."""
    keys = {"ASHLAR_ROOT_ACCESS_KEY": ACCESS_KEY, "ASHLAR_ROOT_SECRET_KEY": SECRET_KEY}
    command = [str(binary), "server", "--config", "node.toml"]
    with subprocess.Popen(command, env=os.environ | keys) as process:
        try:
            deadline = time.monotonic() + 120
            while not is_ready():
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit("the node did not become ready")
                time.sleep(0.2)
            yield
        finally:
            process.send_signal(stop)


def is_ready(ip: str = "127.0.0.1") -> bool:
    try:
        with urllib.request.urlopen(f"http://{ip}:21902/health/ready", timeout=5):
            return True
    except OSError:
        return False


def write_plain(s3: Any) -> None:
    s3.create_bucket(Bucket="plain")
    sizes = {"empty": 0, "inline": 5000, "replicated": 30_000, "erasure-coded": 1_300_000}
    for key, size in (sizes | {"dir/ü +%": 10, "deleted": 100_000}).items():
        s3.put_object(
            Bucket="plain",
            Key=key,
            Body=content(size),
            ContentType="text/x-fixture",
            CacheControl="no-cache",
            WebsiteRedirectLocation="/elsewhere",
            Metadata={"size": str(size)},
            ChecksumAlgorithm="SHA256",
        )
    s3.copy_object(Bucket="plain", Key="copy", CopySource="plain/deleted")
    s3.delete_object(Bucket="plain", Key="deleted")
    upload, parts = upload_parts(s3, "multipart", [5 * MIB, 20_000])
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def write_versioned(s3: Any) -> None:
    s3.create_bucket(Bucket="versioned")
    s3.put_object(Bucket="versioned", Key="history", Body=b"the null version")
    s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
    for key, size in [("history", 200_000), ("history", 20_000), ("hidden", 300)]:
        s3.put_object(Bucket="versioned", Key=key, Body=content(size))
    s3.delete_object(Bucket="versioned", Key="hidden")


def upload_parts(s3: Any, key: str, sizes: list[int]) -> tuple[dict[str, str], list[Any]]:
    upload = {"Bucket": "plain", "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = []
    for number, size in enumerate(sizes, 1):
        etag = s3.upload_part(**upload, PartNumber=number, Body=content(size))["ETag"]
        parts.append({"PartNumber": number, "ETag": etag})
    return upload, parts


def record_bucket(s3: Any, bucket: str) -> dict[str, Any]:
    """Return what the release serves for each version in the bucket."""
    listing = s3.list_object_versions(Bucket=bucket)
    versions = []
    for row in listing["Versions"]:
        key, version = row["Key"], row["VersionId"]
        got = s3.get_object(Bucket=bucket, Key=key, VersionId=version, ChecksumMode="ENABLED")
        sent = got["ResponseMetadata"]["HTTPHeaders"]
        headers = {name: sent[name] for name in sorted(sent.keys() - VOLATILE_HEADERS)}
        sha256 = hashlib.sha256(got["Body"].read()).hexdigest()
        versions.append({"key": key, "id": version, "sha256": sha256, "headers": headers})
    markers = [row["VersionId"] for row in listing.get("DeleteMarkers", [])]
    return {"versions": versions, "delete_markers": markers}


def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    return entry.replace(uid=0, gid=0, uname="", gname="", mtime=1, deep=False)


def generate(binary: Path, output: Path) -> None:
    def ashlar(command: str) -> None:
        subprocess.run([binary, *command.split(), "--member", "node.toml"], check=True)

    Path("node.toml").write_text(CONFIG)
    s3 = boto3.client(
        "s3",
        endpoint_url="http://127.0.0.1:21901",
        region_name="us-east-1",
        aws_access_key_id=ACCESS_KEY,
        aws_secret_access_key=SECRET_KEY,
    )
    with server(binary, signal.SIGTERM):
        write_plain(s3)
    # The second run ends in a crash, so that opening the fixture has logs to replay.
    with server(binary, signal.SIGKILL):
        write_versioned(s3)
        upload_parts(s3, "open", [150_000])
        ashlar("bucket quota plain 1GiB")
        ashlar("cluster snapshot save backup")
        expected = {
            "buckets": {name: record_bucket(s3, name) for name in ["plain", "versioned"]},
            "open_upload_sha256": hashlib.sha256(content(150_000)).hexdigest(),
        }
    (output / "expected.json").write_text(json.dumps(expected, indent=2) + "\n")
    with tarfile.open(output / "data.tar.gz", "w:gz") as archive:
        archive.add(".", filter=anonymous)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    paths = [Path(argument).resolve() for argument in sys.argv[1:]]
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        generate(*paths)
