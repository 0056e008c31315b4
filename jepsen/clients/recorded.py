"""boto3 at work while a cluster has bad days: what it did and saw becomes a history for `ashlar-check`.

Run: recorded.py CLUSTER.json HISTORY.jsonl. It works until its input ends, looks at everything a last time, and exits with 0
if all of that was answered. One bucket has registers, one keeps versions, and clients race for others of a few names.
"""

import json
import random
import re
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import (
    BotoCoreError,
    ClientError,
    ConnectTimeoutError,
    EndpointConnectionError,
    FlexibleChecksumError,
)

from suite import Cluster, md5

# a history has one space of keys: each prefix has a bucket of its own
BUCKETS = {"key": "stock", "version": "stock-versions"}
# new names from time to time: with every unknown outcome, more orders have to be tried of what happened to a name
TURN_SECONDS = 120
KEYS, RACED, VERSIONED = 6, 2, 2
SIZES = (8, 300, 9_000, 70_000)
# between two calls of a client: the load is that of our own clients
PAUSE_SECONDS = 0.1
# a cluster that has healed answers within a minute
PATIENCE_SECONDS = 90
OK, UNKNOWN = ("ok", None), ("info", None)


def body_of(value):
    """The bytes of a value: its number, then what follows from it."""
    size = SIZES[value % len(SIZES)]
    return value.to_bytes(8, "little") + random.Random(value).randbytes(size - 8)


def place(key):
    """Where a key lies."""
    return {"Bucket": BUCKETS[key.split("-")[0]], "Key": key}


class History:
    """Lines as `jepsen/check/README.md` describes them."""

    def __init__(self, path):
        self.file = open(path, "w", encoding="utf-8")  # pylint: disable=consider-using-with
        self.lock = threading.Lock()
        self.began = time.monotonic_ns()
        self.operations = 0
        self.values = 0
        self.tags = {}

    def write(self, operation, client, kind, why, action):
        """One line. Times grow from line to line, because they are taken under the lock."""
        with self.lock:
            if operation is None:
                self.operations += 1
                operation = self.operations
            at_us = (time.monotonic_ns() - self.began) // 1000
            line = {"at_us": at_us, "operation": operation, "kind": kind, "client": client.number, "gateway": client.gateway}
            line |= {"why": why} if why else {}
            self.file.write(json.dumps(line | {"action": action}) + "\n")
            return operation

    def names(self, prefix, count, since=None):
        """Those of now, or all since a turn."""
        now = (time.monotonic_ns() - self.began) // (TURN_SECONDS * 10**9)
        turns = range(now if since is None else since, now + 1)
        return [f"{prefix}-{turn:03}-{number}" for turn in turns for number in range(count)]

    def new_value(self):
        """A value that was never written, and its bytes; lists of versions name it by its tag."""
        with self.lock:
            self.values += 1
            value = self.values
        body = body_of(value)
        self.tags[md5(body)] = value
        return value, body


def end_of(error):
    """How an operation ended that raised this: what is not known is never called refused (C7)."""
    if isinstance(error, (EndpointConnectionError, ConnectTimeoutError)):
        return "fail", "unavailable"
    if not isinstance(error, ClientError):
        return UNKNOWN
    status, code = error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]["Code"]
    if status in (503, 507) or code in ("OperationAborted", "RequestTimeTooSkewed"):
        return "fail", "unavailable"
    if status >= 500 and status != 501:
        return UNKNOWN
    if status == 404:
        return "fail", "missing"
    return "fail", "condition" if status == 412 else "refused"


def version_of(answer):
    """The version that a write became, where versions are kept."""
    return {"version": answer["VersionId"]} if "VersionId" in answer else {}


def keep_order(response_dict, customized_response_dict, **_):
    """boto3 sorts versions and delete markers apart; their order is in the answer itself."""
    customized_response_dict["Order"] = re.findall(r"<VersionId>([^<]+)</VersionId>", response_dict["body"].decode())


class Client:
    """One client: it does one thing after another, through all gateways by turns."""

    def __init__(self, history, cluster, number):
        self.history, self.number = history, number
        self.dice = random.Random(number)
        count = len(cluster.endpoints)
        config = {"read_timeout": 20, "connect_timeout": 5}
        self.gateways = [cluster.client(gateway, config=config) for gateway in range(count)]
        for s3 in self.gateways:
            s3.meta.events.register("before-parse.s3.ListObjectVersions", keep_order)
        self.gateway = number % count
        self.known = []
        self.objects = []

    def call(self, action, call, seen=lambda answer: {}, end=end_of):
        """Does a thing and records it; what was answered, or None. `seen`: what the answer adds to the action."""
        self.gateway = (self.gateway + 1) % len(self.gateways)
        operation = self.history.write(None, self, "invoke", None, action)
        try:
            answer = call(self.gateways[self.gateway])
            action = action | seen(answer)
            kind, why = OK
        except Exception as error:  # pylint: disable=broad-except
            answer, (kind, why) = None, end(error)
        self.history.write(operation, self, kind, why, action)
        return answer if kind == "ok" else None

    def look(self, action, call, seen, nothing):
        """As `call`, for what changes nothing: it was answered, also where there was nothing, or it says nothing."""

        def ask(s3):
            try:
                return call(s3)
            except ClientError as error:
                if error.response["ResponseMetadata"]["HTTPStatusCode"] in nothing:
                    return {}
                raise

        return self.call(action, ask, seen, lambda error: UNKNOWN) is not None

    def put(self, key, **condition):
        """Writes a new value."""
        value, body = self.history.new_value()
        action = {"do": "create" if condition else "put", "key": key, "value": value, "bytes": len(body)}
        shown = (lambda answer: {}) if condition else version_of
        self.call(action, lambda s3: s3.put_object(**place(key), Body=body, **condition), shown)

    def delete(self, key):
        """Deletes a key, or hides it behind a delete marker."""
        self.call({"do": "delete", "key": key}, lambda s3: s3.delete_object(**place(key)), version_of)

    def get(self, key, **version):
        """Reads a key, or a version of it; whether that was answered."""
        wrong = []

        def read(s3):
            try:
                body = s3.get_object(**place(key), **version)["Body"].read()
            except FlexibleChecksumError:
                wrong.append(0)
                raise
            value = int.from_bytes(body[:8], "little")
            if not 0 < value <= self.history.values or body != body_of(value):
                wrong.append(len(body))
                raise ValueError("bytes of no write")
            return {"value": value}

        action = {"do": "get-version", "key": key, "version": version["VersionId"]} if version else {"do": "get", "key": key}
        answered = self.look(action, read, lambda answer: {"value": answer.get("value")}, (404, 405))
        for length in wrong:
            pieces = [{"at": 0, "length": max(length, 1), "value": None}]
            self.call({"do": "slice", "key": key, "from": 0, "length": 1 << 50, "pieces": pieces}, lambda s3: {})
        return answered

    def versions(self, key):
        """Lists the versions of a key; whether that was answered."""

        def shown(answer):
            entries = {entry["VersionId"]: entry for entry in answer.get("Versions", []) + answer.get("DeleteMarkers", [])}
            ordered = [entries[name] for name in answer["Order"]]
            self.known = [(key, entry["VersionId"]) for entry in ordered]
            tags = self.history.tags
            # a tag that is no write's names a value that nobody wrote
            value = lambda entry: tags.get(entry["ETag"], 0) if "ETag" in entry else None
            return {"versions": [{"id": e["VersionId"], "value": value(e), "latest": e["IsLatest"]} for e in ordered]}

        ask = lambda s3: s3.list_object_versions(Bucket=BUCKETS["version"], Prefix=key)
        return self.look({"do": "versions", "key": key}, ask, shown, ())

    def list(self):
        """Lists the registers; whether that was answered."""
        shown = lambda answer: {"keys": [entry["Key"] for entry in answer.get("Contents", [])], "more": answer["IsTruncated"]}
        ask = lambda s3: s3.list_objects_v2(Bucket=BUCKETS["key"], Prefix="key-")
        return self.look({"do": "list", "prefix": "key-"}, ask, shown, ())

    def race(self, name, step, call):
        """Does something with a bucket of which there is one at a time (C11); how it ended."""
        ends = []

        def end(error):
            code = error.response["Error"]["Code"] if isinstance(error, ClientError) else ""
            is_met = (step, code) in (("make", "BucketAlreadyOwnedByYou"), ("remove", "BucketNotEmpty"))
            # others are just deleting it, or have taken that back
            is_busy = code == "BucketAlreadyOwnedByYou"
            ends.append(("fail", "condition") if is_met else ("fail", "unavailable") if is_busy else end_of(error))
            return ends[0]

        self.call({"do": "bucket", "bucket": name, "step": step}, call, end=end)
        return ends[0] if ends else OK

    def see(self, name):
        """Looks whether a bucket is there; whether that was answered."""
        shown = lambda answer: {"present": bool(answer)}
        return self.look({"do": "bucket", "bucket": name, "step": "look"}, lambda s3: s3.head_bucket(Bucket=name), shown, (404,))


def registers(client):
    """Writes, reads and deletes keys, and lists them."""
    key, what = client.dice.choice(client.history.names("key", KEYS)), client.dice.random()
    if what < 0.4:
        client.put(key)
    elif what < 0.45:
        client.put(key, IfNoneMatch="*")
    elif what < 0.5:
        client.delete(key)
    elif what < 0.6:
        client.list()
    else:
        client.get(key)


def versions(client):
    """Writes versions; lists, reads and deletes them by their ids: more are deleted than written, as long as there are many."""
    key, what = f"version-{client.dice.randrange(VERSIONED)}", client.dice.random()
    if what < 0.25:
        client.put(key)
    elif what < 0.3:
        client.delete(key)
    elif what < 0.5 or not client.known:
        client.versions(key)
    elif what < 0.65:
        key, version = client.dice.choice(client.known)
        client.get(key, VersionId=version)
    else:
        key, version = client.known.pop(client.dice.randrange(len(client.known)))
        action = {"do": "delete-version", "key": key, "version": version}
        client.call(action, lambda s3: s3.delete_object(**place(key), VersionId=version))


def buckets(client):
    """Makes, fills, empties and deletes buckets that others want too."""
    name, what = client.dice.choice(client.history.names("race", RACED)), client.dice.random()
    if what < 0.25:
        client.race(name, "make", lambda s3: s3.create_bucket(Bucket=name))
    elif what < 0.45:
        client.race(name, "remove", lambda s3: s3.delete_bucket(Bucket=name))
    elif what < 0.6 or (what > 0.8 and not client.objects):
        client.see(name)
    elif what < 0.8:
        number, _ = client.history.new_value()
        kind, _ = client.race(name, {"fill": number}, lambda s3: s3.put_object(Bucket=name, Key=str(number), Body=b"x"))
        client.objects += [(name, number)] if kind != "fail" else []
    else:
        name, number = client.objects.pop()
        kind, why = client.race(name, {"clear": number}, lambda s3: s3.delete_object(Bucket=name, Key=str(number)))
        client.objects += [(name, number)] if kind != "ok" and why != "missing" else []


def work(client, what, stop):
    """One thing after another until it is told to stop."""
    while not stop.wait(PAUSE_SECONDS):
        what(client)


def until(done, what):
    """Tries until it is done."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not done():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.5)


def prepare(s3):
    """Makes the buckets. Versions are kept as soon as all nodes have said that they can."""

    def is_done(call, **parameters):
        try:
            call(**parameters)
        except ClientError as error:
            return error.response["Error"]["Code"] == "BucketAlreadyOwnedByYou"
        except BotoCoreError:
            # the first fault may already have this node
            return False
        return True

    for name in BUCKETS.values():
        until(lambda name=name: is_done(s3.create_bucket, Bucket=name), f"bucket {name} is not made")
    keep = {"Bucket": BUCKETS["version"], "VersioningConfiguration": {"Status": "Enabled"}}
    until(lambda: is_done(s3.put_bucket_versioning, **keep), "versions are not kept")


def look_again(client):
    """Asks for everything until it is answered."""
    asks = [(client.get, key) for key in client.history.names("key", KEYS, since=0)]
    asks += [(client.versions, f"version-{number}") for number in range(VERSIONED)]
    asks += [(client.see, name) for name in client.history.names("race", RACED, since=0)]
    for ask, name in asks:
        until(lambda ask=ask, name=name: ask(name), f"{name} is not answered")
    until(client.list, "the list is not answered")


def main():
    """Works until the input ends."""
    cluster = Cluster(sys.argv[1])
    prepare(cluster.client())
    history, stop = History(sys.argv[2]), threading.Event()
    kinds = [registers, registers, registers, versions, versions, buckets, buckets]
    clients = [Client(history, cluster, number) for number in range(len(kinds))]
    with ThreadPoolExecutor(len(kinds)) as pool:
        works = [pool.submit(work, client, what, stop) for client, what in zip(clients, kinds)]
        sys.stdin.read()
        stop.set()
    for done in works:
        done.result()
    look_again(clients[0])
    history.file.close()
    print(f"{history.operations} operations")


if __name__ == "__main__":
    main()
