"""What the site failover suites share: paired clusters, a write load, and the client's record of its writes."""

import contextlib
import hashlib
import json
import random
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import BotoCoreError, ClientError
from launcher import KEYS
from replicas import DEADLINE_SECONDS, SIZES, Bucket, eventually, start
from suite import equal
from tenants import SharedSite

ABSENT, MARKER = "absent", "delete marker"
EVERYTHING = {"Effect": "Allow", "Action": "*", "Resource": "*"}
WRITERS, KEYS_PER_WRITER, WRITES_MAX = 2, 8, 5000


class Site(Bucket):
    """A cluster, with its root key."""

    def view(self, bucket):
        """The same bucket with the same key, at this site."""
        same = Bucket(self.node, bucket.keys, bucket.name)
        same.bucket = bucket.bucket
        return same

    def new_account(self):
        name = f"tenant-{secrets.token_hex(4)}"
        key = json.loads(self.command("account", "create", name, "--json"))
        return Bucket(self.node, (key["access_key"], key["secret_key"]), name)

    def site(self, *words):
        return json.loads(self.command("site", *words, "--json"))

    def roles(self):
        status = self.site("status")
        return status["role"], status["peer_role"], status["term"]

    def pair(self, other, *flags, url=None, own_url=None, keys=None, fails=None):
        access_key, secret_key = keys or other.keys
        words = "site", "pair", url or other.url, "--own-url", own_url or self.url, "--peer-access-key", access_key, *flags
        return self.command(*words, fails=fails, ASHLAR_PEER_SECRET_KEY=secret_key)

    def sync(self, seconds=DEADLINE_SECONDS):
        return self.site("status", "--wait", str(seconds))

    def compare(self):
        """Returns the number of versions, which must not differ between the sites."""
        return int(self.command("site", "compare").removeprefix("Compared ").removesuffix(", no differences.\n"))


class SingleNode(Site):
    """A cluster of one node that shares no secret with any other."""

    def __init__(self, node):
        super().__init__(node, (f"root-{secrets.token_hex(4)}", secrets.token_hex(20)))
        self.environment = dict(zip(KEYS, [*self.keys, secrets.token_hex(32)], strict=True))

    def start(self):
        start(self.node, **self.environment)
        return self

    def kill(self):
        self.node.kill()

    def export_master_key(self):
        self.command("master-key", "export", self.node.dir / "master.key")


class Clusters(SharedSite):
    """Each check has its own two clusters."""

    def unpaired(self):
        with ThreadPoolExecutor(2) as pool:
            return list(pool.map(SingleNode.start, [SingleNode(self.new_node()) for _ in range(2)]))

    def paired(self):
        primary, secondary = self.unpaired()
        for site in primary, secondary:
            site.export_master_key()
        primary.pair(secondary)
        primary.sync()
        return primary, secondary


def digest(data):
    return hashlib.sha256(data).hexdigest()


def contents(bucket, listing):
    def read(entry):
        return digest(bucket.s3.get_object(**bucket.at(entry["Key"], entry["VersionId"]))["Body"].read()) if "ETag" in entry else MARKER

    return {(entry["Key"], entry["VersionId"]): read(entry) for entry in listing}


class Record:
    """The writes to one bucket. A request without a response may or may not have taken effect."""

    def __init__(self, bucket):
        self.bucket, self.is_versioned = bucket, "Status" in bucket.s3.get_bucket_versioning(**bucket.where)
        # The possible contents of each key and version id, in the order of their creation.
        self.allowed = {}
        # The keys and contents of versions whose id the client has not received.
        self.unanswered = []
        # Without versioning, the contents of each key that only the lost site may have.
        self.unsent = {}
        self.acknowledged = []

    def move_to(self, site):
        self.bucket = site.view(self.bucket)

    def fail_over_to(self, site):
        """A delete removes only what its site has, so an unsent write survives it unless the key is first written again."""
        self.move_to(site)
        if not self.is_versioned:
            found = contents(self.bucket, self.bucket.listing())
            self.unsent = {key: wanted - {found.get((key, version))} for (key, version), wanted in self.allowed.items()}

    def put(self, key, size=100):
        body = secrets.token_bytes(size)
        return self.create(key, digest(body), lambda: self.bucket.s3.put_object(**self.bucket.at(key), Body=body).get("VersionId"))

    def delete(self, key):
        return self.create(key, MARKER if self.is_versioned else ABSENT, lambda: self.bucket.delete(key))

    def delete_version(self, key, version):
        self.replace(key, version, ABSENT, lambda: self.bucket.delete(key, version))

    def create(self, key, content, request):
        if not self.is_versioned:
            self.replace(key, "null", content, request)
            if content == ABSENT:
                self.allowed[key, "null"] |= self.unsent.get(key, set())
            else:
                self.unsent.pop(key, None)
            return "null"
        self.unanswered.append((key, content))
        version = request()
        self.unanswered.remove((key, content))
        assert (key, version) not in self.allowed, f"the version id {version} of {key} was issued twice"
        self.allowed[key, version] = {content}
        self.acknowledged.append(key)
        return version

    def replace(self, key, version, content, request):
        self.allowed.setdefault((key, version), {ABSENT}).add(content)
        request()
        self.allowed[key, version] = {content}
        self.acknowledged.append(key)

    def verify(self, site):
        """The site has every acknowledged write, nothing that was deleted or never written, and the last write as the current version."""
        bucket = site.view(self.bucket)
        listing = bucket.listing()
        found = contents(bucket, listing)
        wrong = [(name, found.get(name, ABSENT), wanted) for name, wanted in self.allowed.items() if found.get(name, ABSENT) not in wanted]
        equal(wrong, [], f"{len(wrong)} lost, changed or returned versions at {site.url}")
        unknown = [name for name, content in found.items() if name not in self.allowed and (name[0], content) not in self.unanswered]
        equal(unknown, [], f"versions that no client wrote at {site.url}")
        last = {key: version for key, version in self.allowed if (key, version) in found}
        current = [(entry["Key"], entry["VersionId"]) for entry in listing if entry["IsLatest"]]
        equal([(key, version) for key, version in current if (key, version) in self.allowed and version != last[key]], [], "outdated current versions")


class Load:
    """Threads that write, overwrite and delete their own keys until the block ends. Only `interrupt` may fail a request."""

    def __init__(self, *records):
        self.records, self.is_over, self.is_interrupted = records, threading.Event(), False
        self.pool = ThreadPoolExecutor(WRITERS)

    def __enter__(self):
        self.writers = [self.pool.submit(self.write, writer) for writer in range(WRITERS)]
        return self

    def __exit__(self, *_):
        self.is_over.set()
        self.pool.shutdown()
        for writer in self.writers:
            writer.result()

    def write(self, writer):
        choices, versions = random.Random(f"{writer}/{self.count()}"), []
        try:
            for _ in range(WRITES_MAX):
                if self.is_over.is_set():
                    return
                record, key, kind = choices.choice(self.records), f"load/{writer}/{choices.randrange(KEYS_PER_WRITER)}", choices.randrange(6)
                if kind == 0 and versions:
                    record, key, version = versions.pop(choices.randrange(len(versions)))
                    record.delete_version(key, version)
                    continue
                version = record.delete(key) if kind == 1 else record.put(key, choices.choice(SIZES))
                versions += [(record, key, version)] if record.is_versioned else []
        except (BotoCoreError, ClientError):
            if not self.is_interrupted:
                raise

    def count(self):
        return sum(len(record.acknowledged) for record in self.records)

    def await_writes(self, count):
        wanted = self.count() + count
        eventually(lambda: self.count() >= wanted or any(writer.done() for writer in self.writers), True, f"{count} more writes")
        assert not any(writer.done() for writer in self.writers), "a writer has stopped"

    def interrupt(self, kill):
        self.is_interrupted = True
        kill()


def application(account):
    """The records of a versioned and an unversioned bucket, both with the key of a new user."""
    user = account.user(EVERYTHING)
    return Record(user.versioned()), Record(user.sibling().with_bucket())


@contextlib.contextmanager
def stopped(site):
    site.kill()
    yield
    site.start()


@contextlib.contextmanager
def own_clusters():
    with contextlib.ExitStack() as stack:
        yield Clusters([], stack)
