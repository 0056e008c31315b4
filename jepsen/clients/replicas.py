"""What the replication suites share: buckets that replicate, their full state, and a link that can be slow or hang."""

import base64
import contextlib
import hashlib
import json
import queue
import secrets
import socket
import socketserver
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from suite import content, equal
from tenants import SharedSite, Tenant, started

DEADLINE_SECONDS = 60
MIB = 1 << 20
# Empty, inline, sent in a batch, and streamed.
SIZES = [0, 100, 20_000, 300_000]
CUSTOMER_KEY = b"the customer's key has 32 bytes."
# boto3 does not encode the key for every operation.
CUSTOMER = {
    "SSECustomerAlgorithm": "AES256",
    "SSECustomerKey": base64.b64encode(CUSTOMER_KEY).decode(),
    "SSECustomerKeyMD5": base64.b64encode(hashlib.md5(CUSTOMER_KEY).digest()).decode(),
}
# SSE-C needs TLS, so the tests act as a proxy that has terminated it.
SETTINGS = "s3.outbound_allow = ['127.0.0.0/8']\ns3.trusted_proxies = ['127.0.0.0/8']\ns3.access_log_interval_seconds = 1"
TARGET = "far"


def eventually(observe, wanted, what="value"):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while (seen := observe()) != wanted and time.monotonic() < deadline:
        time.sleep(0.1)
    equal(seen, wanted, f"{what} after {DEADLINE_SECONDS} s")


def start(node, **environment):
    return started(node, SETTINGS, **environment)


def start_with_master_key(node):
    """Server-side encryption is refused until the master key has been exported."""
    start(node).ask("master-key", "export", "master.key")
    return node


def tag_set(**tags):
    return {"TagSet": [{"Key": key, "Value": value} for key, value in tags.items()]}


def put_parts(s3, where, sizes, secret=None, **options):
    """Uploads an object in parts. Their numbers have gaps, unless there are checksums."""
    upload = where | (secret or {}) | {"UploadId": s3.create_multipart_upload(**where, **secret or {}, **options)["UploadId"]}
    checksum = {name: value for name, value in options.items() if name == "ChecksumAlgorithm"}
    parts = []
    for index, size in enumerate(sizes):
        number = 1 + index * (1 if checksum else 3)
        part = s3.upload_part(**upload, **checksum, PartNumber=number, Body=content(f"{where['Key']}{number}", size))
        parts.append({"PartNumber": number} | {name: value for name, value in part.items() if name == "ETag" or checksum and "Checksum" in name})
    return s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def without_metadata(response):
    return {name: value for name, value in response.items() if name != "ResponseMetadata"}


class Bucket(Tenant):
    """A bucket, with the key of a user who works on it. Objects whose keys start with `customer` use SSE-C."""

    @property
    def url(self):
        return f"http://{self.node.public}"

    def versioned(self, **options):
        self.with_bucket(**options).s3.put_bucket_versioning(**self.where, VersioningConfiguration={"Status": "Enabled"})
        return self

    def sibling(self):
        """Another bucket of the same account, which does not exist yet."""
        return Bucket(self.node, self.keys, self.name)

    def user(self, *statements):
        """The same bucket, for a new user with this policy."""
        iam, name = self.client("iam"), f"user-{secrets.token_hex(4)}"
        iam.create_user(UserName=name)
        key = iam.create_access_key(UserName=name)["AccessKey"]
        user = Bucket(self.node, (key["AccessKeyId"], key["SecretAccessKey"]), name)
        user.bucket = self.bucket
        self.permit(user, *statements)
        return user

    def permit(self, user, *statements):
        document = json.dumps({"Version": "2012-10-17", "Statement": statements})
        self.client("iam").put_user_policy(UserName=user.name, PolicyName="policy", PolicyDocument=document)

    def at(self, key, version=None):
        return self.where | {"Key": key} | ({"VersionId": version} if version else {})

    def put(self, key, size=100, **options):
        """Returns the version id. Every version has its own content."""
        return self.s3.put_object(**self.at(key), Body=secrets.token_bytes(size), **options).get("VersionId")

    def delete(self, key, version=None, **options):
        return self.s3.delete_object(**self.at(key, version), **options).get("VersionId")

    def add_target(self, to, *flags, name=TARGET, url=None):
        return self.command("target", "add", name, url or to.url, "--store-access-key", to.keys[0], *flags, ASHLAR_TARGET_PASSWORD=to.keys[1])

    def replication(self, verb, *words, **options):
        return self.command("replication", verb, self.bucket, *words, **options)

    def add_rule(self, to, *flags, name=TARGET, **options):
        return self.replication("add", f"{name}/{to.bucket}", *flags, **options)

    def replicate(self, to, *flags, name=TARGET, url=None):
        self.add_target(to, name=name, url=url)
        self.add_rule(to, *flags, name=name)

    def status(self):
        return json.loads(self.replication("status", "--json"))

    def backlog(self):
        [destination] = self.status()["destinations"]
        return destination["backlog"]

    def settle(self):
        """Waits until every destination has acknowledged every change."""

        def unsent():
            status = self.status()
            backlogs = [one["backlog"] for one in status["destinations"]]
            waiting = [(one["events"], one["last_error"]) for one in backlogs if one["events"] or one["is_scanning"]]
            return waiting if status["is_complete"] else "incomplete"

        eventually(unsent, [], "backlogs")

    def differences(self, *destination):
        done = self.run("replication", "compare", self.bucket, *destination, "--json")
        found = [(one["kind"], one["key"], one["version"]) for one in map(json.loads, done.stdout.splitlines())]
        assert (done.returncode != 0) == bool(found), done.stderr
        return found

    def state(self, key, version=None):
        """The value of x-amz-replication-status."""
        return self.s3.head_object(**self.at(key, version)).get("ReplicationStatus")

    def listing(self):
        """The versions and delete markers. Each account is the owner of its own."""
        pages = list(self.s3.get_paginator("list_object_versions").paginate(**self.where))
        return [entry | {"Owner": None} for kind in ("Versions", "DeleteMarkers") for page in pages for entry in page.get(kind, [])]

    def versions(self):
        return {(entry["Key"], entry["VersionId"]) for entry in self.listing()}

    def current_keys(self):
        return [entry["Key"] for page in self.s3.get_paginator("list_objects_v2").paginate(**self.where) for entry in page.get("Contents", [])]

    def describe(self, entry):
        """All that a client can read of a version, except its replication status."""
        if "ETag" not in entry:
            return entry
        where, secret = self.at(entry["Key"], entry["VersionId"]), CUSTOMER if entry["Key"].startswith("customer") else {}
        found = entry | without_metadata(self.s3.get_object(**where, **secret, ChecksumMode="ENABLED"))
        found |= {"Body": hashlib.sha256(found["Body"].read()).hexdigest(), "ReplicationStatus": None}
        if found.get("TagCount"):
            found["Tags"] = self.s3.get_object_tagging(**where)["TagSet"]
        if "-" in entry["ETag"]:
            found["Parts"] = self.s3.get_object_attributes(**where, **secret, ObjectAttributes=["ObjectParts"])["ObjectParts"]
        return found


def assert_same(source, destination, count=None):
    """Both buckets have the same versions in the same order, by what clients read and by `compare`."""
    ours, theirs = source.listing(), destination.listing()
    assert len(ours) == count or count is None and ours, f"the source has {len(ours)} versions"
    equal(source.versions() ^ destination.versions(), set(), "versions on one side only")
    for own, copy in zip(map(source.describe, ours), map(destination.describe, theirs), strict=True):
        differing = {name: (own.get(name), copy.get(name)) for name in own | copy if own.get(name) != copy.get(name)}
        equal(differing, {}, f"differences in {own['Key']!r}")
    equal(source.differences(), [])


def write_many(bucket, keys, size=100):
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda key: bucket.put(key, size), keys))


class Sites(SharedSite):
    """Two shared clusters of one node each."""

    account = Bucket

    def accounts(self):
        return self.new_account(0), self.new_account(1)

    def versioned(self, **options):
        return [bucket.versioned(**options) for bucket in self.accounts()]

    def unversioned(self):
        return [bucket.with_bucket() for bucket in self.accounts()]

    def link(self, to, delay_seconds=0):
        return self.stack.enter_context(Link(to.url.removeprefix("http://"), delay_seconds))


def in_background(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


class Relay(socketserver.BaseRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError), socket.create_connection(self.server.upstream) as upstream:
            threads = []
            for reader, writer in (self.request, upstream), (upstream, self.request):
                writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                pieces = queue.SimpleQueue()
                threads += [in_background(self.read, reader, pieces), in_background(self.write, pieces, writer)]
            for thread in threads:
                thread.join()

    def read(self, reader, pieces):
        with contextlib.suppress(OSError):
            while piece := reader.recv(MIB):
                if reader is self.request:
                    self.server.count(len(piece))
                pieces.put((time.monotonic() + self.server.delay_seconds, piece))
        pieces.put(None)

    def write(self, pieces, writer):
        with contextlib.suppress(OSError):
            for due_at, piece in iter(pieces.get, None):
                time.sleep(max(0, due_at - time.monotonic()))
                self.server.is_open.wait()
                writer.sendall(piece)
        with contextlib.suppress(OSError):
            writer.shutdown(socket.SHUT_RDWR)


class Link(socketserver.ThreadingTCPServer):
    """A TCP proxy on the loopback address. It delays each direction, and holds all bytes while `is_open` is clear."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, upstream, delay_seconds):
        super().__init__(("127.0.0.1", 0), Relay)
        host, port = upstream.split(":")
        self.upstream, self.delay_seconds = (host, int(port)), delay_seconds
        self.received_bytes, self.closes_at_bytes, self.lock = 0, None, threading.Lock()
        self.url, self.is_open = f"http://127.0.0.1:{self.server_address[1]}", threading.Event()
        self.is_open.set()
        in_background(self.serve_forever, 0.02)

    def count(self, size):
        """Counts the bytes of requests, and closes the link once when they pass `closes_at_bytes`."""
        with self.lock:
            self.received_bytes += size
            if self.closes_at_bytes and self.received_bytes >= self.closes_at_bytes:
                self.closes_at_bytes = None
                self.is_open.clear()

    def server_close(self):
        self.is_open.set()
        self.shutdown()
        super().server_close()
