"""What the migration tests share: objects, their comparison, the commands and a verifying application."""

import base64
import hmac
import json
import random
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from email.utils import formatdate
from http.client import HTTPConnection

from botocore.exceptions import BotoCoreError, ClientError
from launcher import ASHLAR, ENV, wait
from suite import content, equal

ODD_KEYS = ["a b", "a+b", "100%", "%2F", "q?x=1&y#z", "<&>\"'", "ünï/日本/🙂", "tab\there", "x" * 200, "end.", "~=;,:@$"]
HEADERS = ["ContentType", "ContentLength", "CacheControl", "ContentDisposition", "ETag", "LastModified", "Metadata"]
HEADERS += ["ObjectLockMode", "ObjectLockRetainUntilDate", "ObjectLockLegalHoldStatus"]
CONNECTIONS = 8


def in_bulk(address, access_key, secret_key, count, work):
    """Calls `work(request, number)` for each number. boto3 is too slow for so many requests."""

    def share(first):
        def request(method, path, body=None):
            date = formatdate(usegmt=True)
            digest = hmac.digest(secret_key.encode(), f"{method}\n\n\n{date}\n{path}".encode(), "sha1")
            signature = f"AWS {access_key}:{base64.b64encode(digest).decode()}"
            connection.request(method, path, body, {"Date": date, "Authorization": signature})
            response = connection.getresponse()
            return response.status, response.read()

        with closing(HTTPConnection(address, timeout=120)) as connection:
            for number in range(first, count, CONNECTIONS):
                work(request, number)

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(share, range(CONNECTIONS)))


def history(number):
    """The path of a numbered object and its successive contents. `None` is a deletion."""
    path = f"/{'plain' if number % 2 else 'versioned'}/bulk/{number % 97}/{number}"
    bodies = [content(number, 30_000 if number % 51 == 0 else number % 900)]
    if number % 20 == 0:
        bodies.append(content(path, 100))
    if number % 50 == 0:
        bodies.append(None)
    return path, bodies


def write_numbered(request, number):
    path, bodies = history(number)
    for body in bodies:
        status, answer = request("DELETE" if body is None else "PUT", path, body)
        assert status in (200, 204), answer


def read_numbered(request, number):
    path, bodies = history(number)
    status, body = request("GET", path)
    equal(None if status == 404 else body, bodies[-1], path)


def enable_versioning(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})


def put_parts(s3, bucket, key, sizes):
    upload = {"Bucket": bucket, "Key": key, "UploadId": s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"]}
    parts = [
        {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=content(number, size))["ETag"]}
        for number, size in enumerate(sizes, 1)
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def populate(source, count):
    """Returns the names of the buckets."""
    s3 = source.s3
    s3.create_bucket(Bucket="plain")
    s3.create_bucket(Bucket="versioned")
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket="versioned", Key="null-first", Body=b"before versioning")
    enable_versioning(s3, "versioned")
    s3.put_object(Bucket="versioned", Key="null-first", Body=b"after versioning")
    for bucket in ["plain", "versioned"]:
        for key in ODD_KEYS:
            s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
        described = {"ContentType": "text/csv", "CacheControl": "no-cache", "Metadata": {"colour": "dark red"}}
        s3.put_object(Bucket=bucket, Key="described", Body=content(0, 700_000), Tagging="a=1&b=two", **described)
        put_parts(s3, bucket, "parts", [(5 << 20) + 1, 6 << 20, 77])
        put_parts(s3, bucket, "one-part", [1000])
    for number in range(3):
        s3.put_object(Bucket="versioned", Key="revived", Body=content(number, 10))
        s3.delete_object(Bucket="versioned", Key="revived")
    until = datetime.now(UTC).replace(microsecond=0) + timedelta(days=3)
    for mode in ["GOVERNANCE", "COMPLIANCE"]:
        s3.put_object(Bucket="locked", Key="retained", Body=mode, ObjectLockMode=mode, ObjectLockRetainUntilDate=until)
    s3.put_object(Bucket="locked", Key="held", Body=b"held", ObjectLockLegalHoldStatus="ON")
    in_bulk(source.address, source.access_key, source.secret_key, count, write_numbered)
    return ["plain", "versioned", "locked"]


def is_seaweedfs(response):
    return response["ResponseMetadata"]["HTTPHeaders"].get("server", "").startswith("SeaweedFS")


def listing(s3, bucket):
    """The versions and the delete markers of each key, in listed order."""
    found, fields = {}, ["VersionId", "IsLatest", "LastModified", "ETag", "Size"]
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
        for kind in ["Versions", "DeleteMarkers"]:
            for entry in page.get(kind, []):
                # Like AWS, and unlike MinIO, ashlar lists whole seconds.
                entry["LastModified"] = entry["LastModified"].replace(microsecond=0)
                if is_seaweedfs(page) and entry["VersionId"] == "null" and not entry["Key"].startswith("bulk/"):
                    # Its version listing contradicts its own HEAD responses here.
                    at = {"Bucket": bucket, "Key": entry["Key"]}
                    entry["ETag"] = s3.head_object(**at, VersionId="null")["ETag"]
                    entry["IsLatest"] = s3.head_object(**at).get("VersionId", "null") == "null"
                found.setdefault((entry["Key"], kind), []).append([entry.get(field) for field in fields])
    return found


def describe(s3, **version):
    response = s3.get_object(**version)
    tags = {tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(**version)["TagSet"]}
    response["Metadata"] = {name.lower(): value for name, value in response["Metadata"].items()}
    response.setdefault("ObjectLockLegalHoldStatus", "OFF")
    return {name: response.get(name) for name in HEADERS} | {"tags": tags, "body": response["Body"].read()}


def compare(old, new, bucket):
    """Compares the whole version listing, and reads the versions of all special keys and of one numbered folder."""
    wanted, seen = listing(old, bucket), listing(new, bucket)
    assert wanted, f"{bucket} is empty"
    equal(seen.keys() ^ wanted.keys(), set(), f"keys of {bucket} on one side only")
    for (key, kind), versions in wanted.items():
        equal(seen[key, kind], versions, f"{kind} of {bucket}/{key}")
        if kind == "Versions" and (key.startswith("bulk/0/") or not key.startswith("bulk/")):
            for version_id, *_ in versions:
                here, there = (describe(s3, Bucket=bucket, Key=key, VersionId=version_id) for s3 in (new, old))
                for name, value in there.items():
                    equal(here[name], value, f"{name} of {bucket}/{key}")


class Migration:
    """The `ashlar migrate` commands of a node."""

    timeout_seconds = 300

    def __init__(self, node, source, url=None):
        self.node, self.url = node, url or source.url
        self.environment = ENV | {"ASHLAR_SOURCE_ACCESS_KEY": source.access_key, "ASHLAR_SOURCE_SECRET_KEY": source.secret_key}

    def spawn(self, *words):
        command = [ASHLAR, "migrate", *words, "--json", "--member", self.node.disks]
        return subprocess.Popen(command, env=self.environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def run(self, *words, fails=False):
        with self.spawn(*words) as process:
            try:
                output, errors = process.communicate(timeout=self.timeout_seconds)
            finally:
                process.kill()
        assert bool(process.returncode) == fails, f"{words}: {output}{errors}"
        return output + errors if fails else json.loads(output)

    def start(self, *flags, **options):
        return self.run("start", self.url, *flags, **options)

    def until(self, what, condition):
        try:
            wait(what, lambda: condition(self.run("status")))
        except AssertionError:
            print(self.run("status"))
            raise

    def pauses(self, cause):
        self.until(f"a pause for {cause!r}", lambda status: cause in (status["paused"] or ""))

    def complete(self):
        self.run("switch", "--wait")
        equal(self.run("finish")["phase"], "finished")


class Application:
    """Writes, deletes, lists and reads by version id, and checks every answer. Hold `lock` to change `clients`."""

    BUCKET = "work"
    KEYS = tuple(f"{folder}/{number}" for folder in "abcdefgh" for number in range(8))

    def __init__(self, s3):
        s3.create_bucket(Bucket=self.BUCKET)
        enable_versioning(s3, self.BUCKET)
        self.clients, self.lock, self.stop = [s3], threading.Lock(), threading.Event()
        self.current, self.versions, self.steps, self.random = {}, [], 0, random.Random(1)
        for key in self.KEYS:
            self.write(key)

    def __enter__(self):
        self.running = ThreadPoolExecutor(1).submit(self.run)
        return self

    def __exit__(self, error, *_):
        self.stop.set()
        self.running.result()
        if not error:
            for key in self.KEYS:
                self.read(key)
            for version in self.versions:
                self.read_version(*version)

    def run(self):
        while not self.stop.wait(0.05):
            with self.lock:
                operation = self.random.choice([self.write, self.delete, self.read, self.read, self.list])
                operation(self.random.choice(self.KEYS))
                self.read_version(*self.random.choice(self.versions))
                self.steps += 1

    def advance(self):
        goal = self.steps + 30
        wait("the application", lambda: self.steps >= goal or self.running.done())
        if self.running.done():
            self.running.result()

    def call(self, operation, **arguments):
        """Tries another node when one is down or answers 503."""
        answers = []

        def attempt():
            try:
                answer = getattr(self.random.choice(self.clients), operation)(Bucket=self.BUCKET, **arguments)
                answers.append(answer["Body"].read() if "Body" in answer else answer)
            except ClientError as error:
                if error.response["Error"]["Code"] == "NoSuchKey":
                    answers.append(None)
                elif error.response["ResponseMetadata"]["HTTPStatusCode"] != 503:
                    raise
            except BotoCoreError:
                return False
            return answers

        wait(operation, attempt)
        return answers[0]

    def write(self, key):
        self.current[key] = body = self.random.randbytes(self.random.choice([20, 20_000]))
        self.versions.append((key, self.call("put_object", Key=key, Body=body)["VersionId"], body))

    def delete(self, key):
        self.call("delete_object", Key=key)
        self.current.pop(key, None)

    def read(self, key):
        equal(self.call("get_object", Key=key), self.current.get(key), key)

    def read_version(self, key, version_id, body):
        equal(self.call("get_object", Key=key, VersionId=version_id), body, f"{key} at {version_id}")

    def list(self, key):
        listed = [entry["Key"] for entry in self.call("list_objects_v2", Prefix=key[:2]).get("Contents", [])]
        equal(listed, sorted(name for name in self.current if name[:2] == key[:2]), "listing")
