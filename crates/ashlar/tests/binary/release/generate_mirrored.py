"""Write the data fixture of commit ff765750: generate_mirrored.py ASHLAR_BINARY OUTPUT_DIRECTORY.

Requires what generate.py does, and 2 GiB of temporary space. The keys in it protect nothing.
"""

import base64
import hashlib
import json
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

import boto3
import generate as base
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

ADDRESS = "127.0.0.1:21901"
ROOT = (base.ACCESS_KEY, base.SECRET_KEY)
# `disk add` stores an absolute path. This one stays valid wherever the fixture is unpacked.
ADDED_DISK = "/proc/self/cwd/d4"
# An index moves to disk at 65,536 shards.
FILLERS, FILLERS_KEPT = 66_000, 200
CUSTOMER_KEY = b"k" * 32
SSE_C = "x-amz-server-side-encryption-customer"
CUSTOMER_HEADERS = {
    f"{SSE_C}-algorithm": "AES256",
    f"{SSE_C}-key": base64.b64encode(CUSTOMER_KEY).decode(),
    f"{SSE_C}-key-md5": base64.b64encode(hashlib.md5(CUSTOMER_KEY).digest()).decode(),
    "x-forwarded-proto": "https",
}
Key = tuple[str, str]


def configure(disks: int, profile: str) -> None:
    paths = json.dumps([f"d{number + 1}/disk" for number in range(disks)])
    text = base.CONFIG.replace('["d1", "d2", "d3", "d4"]', paths).replace("2+2", profile)
    text = text.replace("[s3]", '[s3]\ntrusted_proxies = ["127.0.0.0/8"]')
    Path("node.toml").write_text(text.replace('"node"', '"d1/node"\nname = "node-1"'))


def ashlar(binary: Path, command: str) -> bytes:
    arguments = [str(binary), *command.split(), "--member", "node.toml", "--json"]
    return subprocess.check_output(arguments)


def report(binary: Path, command: str) -> Any:
    return json.loads(ashlar(binary, command))


def client() -> Any:
    return boto3.client(
        "s3",
        endpoint_url=f"http://{ADDRESS}",
        region_name="us-east-1",
        aws_access_key_id=base.ACCESS_KEY,
        aws_secret_access_key=base.SECRET_KEY,
    )


def wait(is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 600
    while not is_done():
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(0.5)


def put_fillers(numbers: range) -> None:
    with closing(HTTPConnection(ADDRESS, timeout=60)) as connection:
        for number in numbers:
            connection.request("PUT", f"/filler/{number}", b"%09d" % number * 911)
            response = connection.getresponse()
            assert (response.read(), response.status) == (b"", 200)


def grow_index(binary: Path) -> None:
    configure(2, "1+1")
    with base.server(binary, signal.SIGTERM), ThreadPoolExecutor(32) as pool:
        s3 = client()
        s3.create_bucket(Bucket="filler")
        s3.delete_public_access_block(Bucket="filler")
        allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject"}
        policy = {"Statement": [allow | {"Resource": "arn:aws:s3:::filler/*"}]}
        s3.put_bucket_policy(Bucket="filler", Policy=json.dumps(policy))
        list(pool.map(put_fillers, [range(first, FILLERS, 32) for first in range(32)]))


def shrink_index(binary: Path, count: int) -> None:
    """An index stays on disk only while each checkpoint changes fewer shards than remain."""
    kept = max(count * 6 // 10, FILLERS_KEPT)
    with base.server(binary, signal.SIGTERM):
        s3 = client()
        for first in range(kept, count, 1000):
            keys = [{"Key": str(number)} for number in range(first, min(first + 1000, count))]
            s3.delete_objects(Bucket="filler", Delete={"Objects": keys, "Quiet": True})
        wait(lambda: all(disk["shards"] == kept for disk in report(binary, "disk ls")))
    if kept > FILLERS_KEPT:
        shrink_index(binary, kept)


def shrink_metadata(binary: Path) -> None:
    """Drop the history of the deleted objects from the log and the key-value store."""
    with base.server(binary, signal.SIGTERM):
        ashlar(binary, "cluster snapshot save compact")
    shutil.rmtree("d1/node/meta")
    ashlar(binary, "cluster snapshot restore compact")
    shutil.rmtree("compact")
    with base.server(binary, signal.SIGTERM):
        ashlar(binary, "cluster confirm-restore")
        ashlar(binary, "cluster snapshot release")


def write_encrypted(binary: Path, s3: Any) -> None:
    ashlar(binary, "master-key export master.key")
    ashlar(binary, "kms create named")
    s3.create_bucket(Bucket="encrypted")
    rules = [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]
    s3.put_bucket_encryption(Bucket="encrypted", ServerSideEncryptionConfiguration={"Rules": rules})
    s3.put_object(Bucket="encrypted", Key="inline", Body=base.content(100))
    s3.put_object(Bucket="encrypted", Key="two-frames", Body=base.content(66_000))
    named = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "named"}
    s3.put_object(Bucket="encrypted", Key="named", Body=base.content(9000), **named)
    ashlar(binary, "kms rotate named")
    s3.put_object(Bucket="encrypted", Key="rotated", Body=base.content(200), **named)
    exchange("PUT", "/encrypted/customer", headers=CUSTOMER_HEADERS, body=base.content(300))


def write_locked(s3: Any) -> None:
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    for mode in ["COMPLIANCE", "GOVERNANCE"]:
        lock = {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": "2200-01-01"}
        s3.put_object(Bucket="locked", Key=mode.lower(), Body=base.content(20_000), **lock)
    s3.put_object(Bucket="locked", Key="held", ObjectLockLegalHoldStatus="ON", Tagging="case=7")
    rule = {"ID": "old", "Status": "Enabled", "Prefix": "tmp/", "Expiration": {"Days": 30}}
    s3.put_bucket_lifecycle_configuration(Bucket="locked", LifecycleConfiguration={"Rules": [rule]})


def exchange(
    method: str,
    path: str,
    query: dict[str, str] | None = None,
    *,
    headers: dict[str, str] | None = None,
    key: Key = ROOT,
    body: bytes = b"",
    status: int = 200,
    address: str = ADDRESS,
) -> dict[str, Any]:
    """Send a request, and return it together with its response."""
    query, headers, path = query or {}, headers or {}, quote(path)
    target = f"{path}?{urlencode(query)}"
    request = AWSRequest(method, f"http://{address}{target}", headers, body)
    S3SigV4Auth(Credentials(*key), "s3", "us-east-1").add_auth(request)
    with closing(HTTPConnection(address, timeout=60)) as connection:
        connection.request(method, target, body, dict(request.headers))
        response = connection.getresponse()
        received = response.read()
    assert response.status == status, (method, target, received)
    sent = {"method": method, "path": path, "query": query, "headers": headers, "key": key}
    if status != 200:
        return sent | {"status": status}
    stable = {k: v for k, v in response.getheaders() if k not in base.VOLATILE_HEADERS}
    sha256 = hashlib.sha256(received).hexdigest()
    return sent | {"status": status, "sha256": sha256, "response_headers": stable}


def record_objects(s3: Any) -> Iterator[dict[str, Any]]:
    for bucket in ["plain", "versioned", "encrypted", "locked"]:
        yield exchange("GET", f"/{bucket}", {"versions": ""})
        for row in s3.list_object_versions(Bucket=bucket)["Versions"]:
            path, version = f"/{bucket}/{row['Key']}", {"versionId": row["VersionId"]}
            headers = {"x-amz-checksum-mode": "ENABLED"}
            headers |= CUSTOMER_HEADERS if row["Key"] == "customer" else {}
            if bucket == "locked":
                yield exchange("DELETE", path, version, status=403)
            yield exchange("GET", path, version, headers=headers)
    for path, setting in [
        ("/filler", "policy"),
        ("/filler", "versions"),
        ("/plain", "uploads"),
        ("/encrypted", "encryption"),
        ("/locked", "object-lock"),
        ("/locked", "lifecycle"),
        ("/locked/held", "tagging"),
    ]:
        yield exchange("GET", path, {setting: ""})


def record_identities(binary: Path) -> Iterator[dict[str, Any]]:
    def create(command: str) -> Key:
        created = report(binary, command)
        return created["access_key"], created["secret_key"]

    reader = create("key create reader --bucket plain --read")
    disabled, tenant = create("key create reader"), create("account create tenant")
    ashlar(binary, f"key disable {disabled[0]}")
    exchange("PUT", "/tenant", key=tenant)
    exchange("PUT", "/tenant/own", key=tenant, body=base.content(400))
    yield exchange("GET", "/tenant/own", key=tenant)
    yield exchange("GET", "/plain/inline", key=reader)
    for method, key in [("DELETE", reader), ("GET", disabled), ("GET", tenant)]:
        yield exchange(method, "/plain/inline", key=key, status=403)


def populate(binary: Path) -> list[dict[str, Any]]:
    configure(3, "2+1")
    with base.server(binary, signal.SIGTERM):
        Path("d4").mkdir()
        ashlar(binary, f"disk add node-1 {ADDED_DISK}")
        wait(lambda: all(disk["slots"] > 100 for disk in report(binary, "disk ls")))
        base.write_plain(client())
    # The last run ends in a crash, so that opening the fixture has logs to replay.
    with base.server(binary, signal.SIGKILL):
        s3 = client()
        base.write_versioned(s3)
        base.upload_parts(s3, "open", [150_000])
        write_encrypted(binary, s3)
        write_locked(s3)
        expected = [*record_objects(s3), *record_identities(binary)]
        assert all(disk["shards"] for disk in report(binary, "disk ls"))
        ashlar(binary, "cluster snapshot save backup")
    return expected


def save(expected: list[dict[str, Any]], output: Path) -> None:
    lines = [json.dumps(one) + "\n" for one in expected]
    (output / "requests.jsonl").write_text("".join(lines))
    with tarfile.open(output / "data.tar.gz", "w:gz") as archive:
        archive.add(".", filter=base.anonymous)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    program, directory = (Path(argument).resolve() for argument in sys.argv[1:])
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        grow_index(program)
        shrink_index(program, FILLERS)
        shrink_metadata(program)
        save(populate(program), directory)
