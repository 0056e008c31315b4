"""Large restores and purges, snapshots of a Delta Lake table, and the end of a window. Run: test_history_scale.py BINARY [WORD]

HISTORY_OBJECTS sets the number of small objects to restore, HISTORY_LARGE_OBJECTS that of objects of 1 MiB, and HISTORY_MARKERS
that of delete markers on one key.
"""

import json
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import launcher
import obstore
import pyarrow
from deltalake import DeltaTable, write_deltalake
from deployment import main
from launcher import TIMEOUT_SECONDS, wait
from obstore.store import S3Store
from suite import check, content, equal, refused
from tenants import Tenant, started

OBJECTS = int(os.environ.get("HISTORY_OBJECTS", "100000"))
LARGE_OBJECTS = int(os.environ.get("HISTORY_LARGE_OBJECTS", "1000"))
MARKERS = int(os.environ.get("HISTORY_MARKERS", "1000000"))
CLIENTS = 32
RESTORE_SECONDS_MAX = TIMEOUT_SECONDS + OBJECTS / 100
SNAPSHOTS = 30
SHARDS = 4
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"


def options(tenant):
    return {"endpoint": f"http://{tenant.node.public}", "region": "us-east-1", "access_key_id": tenant.keys[0], "secret_access_key": tenant.keys[1]}


def store(tenant):
    """boto3 would be slower than the server."""
    return S3Store(tenant.bucket, **options(tenant), client_options={"allow_http": True, "timeout": "60s"}, retry_config={"max_retries": 0})


def split(tenant, key):
    """A range refuses a split until its previous one has been cleaned up."""

    def attempt():
        done = tenant.run("range", "split", "--bucket", tenant.bucket, "--key", key)
        assert done.returncode == 0 or "is being split" in done.stderr, done
        return done.returncode == 0

    wait("the split", attempt)


def key_of(number):
    return f"{number:08}"


def body_of(number):
    return content(key_of(number), 300_000 if number % 1000 == 1 else 20_000 if number % 50 == 2 else number % 700)


def for_each_object(what, action, count=OBJECTS):
    def work(first):
        for number in range(first, count, CLIENTS):
            action(number)

    began = time.monotonic()
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(work, range(CLIENTS)))
    print(f"{what} {count} objects in {time.monotonic() - began:.1f} s")


def versions(tenant):
    pages = tenant.s3.get_paginator("list_object_versions").paginate(**tenant.where)
    found = (one for page in pages for one in page.get("Versions", []) + page.get("DeleteMarkers", []))
    return [{"Key": one["Key"], "VersionId": one["VersionId"]} for one in found]


def has_object(tenant, number):
    return tenant.s3.list_objects_v2(**tenant.where, Prefix=key_of(number))["KeyCount"] > 0


def destroy(owner):
    """Overwrites every object and deletes every version, with a key that has `s3:*`."""
    key = json.loads(owner.command("key", "create", "application", "--policy=readwrite", "--json"))
    application = Tenant(owner.node, (key["access_key"], key["secret_key"]))
    application.bucket = owner.bucket
    objects = store(application)
    for_each_object("overwrote", lambda number: obstore.put(objects, key_of(number), b"overwritten"))
    doomed = versions(application)
    equal(len(doomed), 2 * OBJECTS)
    for first in range(0, len(doomed), 1000):
        result = application.s3.delete_objects(**owner.where, Delete={"Objects": doomed[first : first + 1000], "Quiet": True})
        equal(result.get("Errors"), None)
    equal(versions(application), [])
    application.command("bucket", "history", owner.bucket, "--off", "--accept", fails="history:Manage")


@check
def one_command_restores_every_object_across_a_crash(new_node):
    node = started(new_node())
    owner = Tenant(node).with_bucket()
    owner.s3.put_bucket_versioning(**owner.where, VersioningConfiguration={"Status": "Enabled"})
    objects = store(owner)
    for_each_object("wrote", lambda number: obstore.put(objects, key_of(number), body_of(number)))
    split(owner, key_of(OBJECTS // 2))
    owner.command("bucket", "history", owner.bucket, "--keep=7d")
    moment = datetime.now(UTC).isoformat()
    destroy(owner)

    command = [launcher.ASHLAR, "bucket", "restore", owner.bucket, "--at", moment, "--json", f"--endpoint=http://{node.admin}"]
    keys = {"ASHLAR_ACCESS_KEY": owner.keys[0], "ASHLAR_SECRET_KEY": owner.keys[1]}
    began = time.monotonic()
    with subprocess.Popen(command, env=launcher.ENV | keys, stdout=subprocess.PIPE) as restore:
        try:
            while not has_object(owner, OBJECTS // 3):
                assert restore.poll() is None and time.monotonic() - began < RESTORE_SECONDS_MAX, "the restore has stopped"
                time.sleep(0.02)
            assert not has_object(owner, OBJECTS - 1), "the restore ended before the crash; raise HISTORY_OBJECTS"
            node.kill()
            started(node)
            output, _ = restore.communicate(timeout=RESTORE_SECONDS_MAX)
        finally:
            restore.kill()
    print(f"restored {OBJECTS} objects in {time.monotonic() - began:.1f} s, including the restart")
    equal(restore.returncode, 0, output)
    info, size = json.loads(output), sum(len(body_of(number)) for number in range(OBJECTS))
    equal((info["state"], info["total_keys"], info["written"], info["written_bytes"]), ("finished", OBJECTS, OBJECTS, size))

    objects = store(owner)
    for_each_object("verified", lambda number: equal(bytes(obstore.get(objects, key_of(number)).bytes()), body_of(number), key_of(number)))
    # The keys that were visited again after the crash have no second version.
    equal([one["Key"] for one in versions(owner)], list(map(key_of, range(OBJECTS))))


def long_command(owner, verb, *words, **options):
    """Runs `ashlar bucket VERB BUCKET WORDS --json`, and prints how long it took."""
    command = [launcher.ASHLAR, "bucket", verb, owner.bucket, *words, "--json", f"--endpoint=http://{owner.node.admin}"]
    keys, began = {"ASHLAR_ACCESS_KEY": owner.keys[0], "ASHLAR_SECRET_KEY": owner.keys[1]}, time.monotonic()
    seconds = TIMEOUT_SECONDS + max(OBJECTS, LARGE_OBJECTS, MARKERS / 10) / 100
    output = subprocess.check_output(command, env=launcher.ENV | keys, text=True, timeout=seconds, **options)
    print(f"{verb} {' '.join(words)} took {time.monotonic() - began:.1f} s")
    return output


def emptied(node, count, body):
    """A bucket whose objects exist only in the snapshot `full`."""
    owner = Tenant(node).with_bucket()
    owner.command("bucket", "snapshot", "create", owner.bucket, "empty")
    objects = store(owner)
    for_each_object(f"wrote {len(body)} bytes to each of", lambda number: obstore.put(objects, key_of(number), body), count)
    owner.command("bucket", "snapshot", "create", owner.bucket, "full")
    equal(json.loads(long_command(owner, "restore", "--at=empty"))["deleted"], count)
    return owner


@check
def a_restore_of_large_objects_stores_no_bytes(new_node):
    node = started(new_node())
    for body in b"", content("large", 1 << 20):
        owner = emptied(node, LARGE_OBJECTS, body)
        owner.command("bucket", "quota", owner.bucket, "1")
        equal(json.loads(long_command(owner, "restore", "--at=full"))["written"], LARGE_OBJECTS)
        equal(sum(one["bytes"] for one in json.loads(owner.command("bucket", "ls", "--json"))), LARGE_OBJECTS * len(body))
        equal(owner.s3.get_object(**owner.where, Key=key_of(LARGE_OBJECTS - 1))["Body"].read(), body)


@check
def a_long_list_is_restored_across_a_crash_and_purged_in_pages(new_node):
    node = started(new_node())
    owner = emptied(node, OBJECTS, b"x")
    listed = owner.command("find", owner.bucket, "--at=full")
    with ThreadPoolExecutor(1) as pool:
        restore = pool.submit(long_command, owner, "restore", "--at=full", "--keys=-", input=listed)
        wait("a third of the keys", lambda: restore.done() or has_object(owner, OBJECTS // 3), RESTORE_SECONDS_MAX)
        node.kill()
        started(node)
        equal(json.loads(restore.result())["written"], OBJECTS)
    equal(json.loads(long_command(owner, "history", "--purge-prefix=0", "--accept"))["versions"], OBJECTS)
    equal([owner.command("find", owner.bucket, *words) for words in ([], ["--at=full"])], [listed, ""])


@check
def a_million_delete_markers_hold_up_no_other_key(new_node):
    owner, keys = Tenant(started(new_node())).with_bucket(), ["a", "b", "c"]
    owner.s3.put_bucket_versioning(**owner.where, VersioningConfiguration={"Status": "Enabled"})
    owner.write(*keys)
    owner.command("bucket", "history", owner.bucket, "--keep=7d")
    owner.command("bucket", "snapshot", "create", owner.bucket, "good")
    owner.s3.delete_objects(**owner.where, Delete={"Objects": [{"Key": key} for key in keys]})
    owner.add_markers("b", MARKERS // 1000)
    equal([one["objects"] for one in json.loads(owner.command("bucket", "ls", "--json"))], [MARKERS + 2 * len(keys)])
    changes = map(json.loads, long_command(owner, "log").splitlines())
    equal({one["key"] for one in changes if one["action"] == "delete-marker"}, set(keys))
    equal(json.loads(long_command(owner, "restore", "--at=good"))["written"], len(keys))
    for bucket in owner.bucket, f"{owner.bucket}--at--good":
        equal([one["Key"] for one in owner.s3.list_objects_v2(Bucket=bucket)["Contents"]], keys)
        began = time.monotonic()
        equal(owner.s3.get_object(Bucket=bucket, Key="b")["Body"].read(), b"")
        print(f"a read from {bucket} took {time.monotonic() - began:.3f} s")


class Table:
    """A Delta table, and the rows of each version that its writer has committed."""

    def __init__(self, owner):
        self.owner, self.options = owner, options(owner) | {"allow_http": "true", "conditional_put": "etag"}
        self.rows, self.vacuumed = [], 0
        self.commit(0)

    def open(self, bucket):
        return DeltaTable(f"s3://{bucket}/table", storage_options=self.options)

    def commit(self, number):
        """Every other commit replaces all files, and deletes the old ones at once."""
        ids, mode = list(range(100 * number, 100 * number + 100)), "append" if number % 2 else "overwrite"
        data = pyarrow.table({"id": ids, "shard": [one % SHARDS for one in ids]})
        write_deltalake(f"s3://{self.owner.bucket}/table", data, mode=mode, partition_by=["shard"], storage_options=self.options)
        self.rows.append(self.rows[-1] + ids if mode == "append" else ids)
        if mode == "overwrite":
            table = self.open(self.owner.bucket)
            self.vacuumed += len(table.vacuum(retention_hours=0, dry_run=False, enforce_retention_duration=False))
            table.create_checkpoint()
            # A vacuum commits too.
            self.rows += [ids] * (self.open(self.owner.bucket).version() + 1 - len(self.rows))

    def write_until(self, stop):
        number = 0
        while not stop.is_set():
            self.commit(number := number + 1)


@check
def snapshots_during_delta_lake_commits_are_valid_tables(new_node):
    owner = Tenant(started(new_node())).with_bucket()
    table, stop, acknowledged = Table(owner), threading.Event(), {}
    # The log sorts before the data files, so it and each shard get a range.
    splits = {f"table/shard={shard}" for shard in range(SHARDS)}
    for key in sorted(splits):
        split(owner, key)
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(table.write_until, stop)
        try:
            while not writer.done() and (len(acknowledged) < SNAPSHOTS or len(set(acknowledged.values())) < SNAPSHOTS // 2):
                name = f"s{len(acknowledged)}"
                before = len(table.rows) - 1
                owner.command("bucket", "snapshot", "create", owner.bucket, name)
                acknowledged[name] = before
        finally:
            stop.set()
        writer.result()
    ranges = json.loads(owner.command("range", "ls", "--json"))
    assert splits <= {one["from"]["key"] for one in ranges if one["from"]} and table.vacuumed, (ranges, table.vacuumed)
    seen = []
    for name, before in acknowledged.items():
        past = table.open(f"{owner.bucket}--at--{name}")
        seen.append(past.version())
        assert seen[-1] >= before, f"{name} lacks the acknowledged version {before}"
        equal(sorted(past.to_pyarrow_table(engine="datafusion")["id"].to_pylist()), table.rows[seen[-1]], name)
    assert seen == sorted(seen) and len(set(seen)) > SNAPSHOTS // 4, seen
    print(f"{len(seen)} snapshots show {len(set(seen))} of {len(table.rows)} table versions")


@check
def a_version_that_leaves_the_window_is_freed_unless_a_snapshot_shows_it(new_node):
    owner = Tenant(started(new_node())).with_bucket()

    def history(*words):
        info = json.loads(owner.command("bucket", "history", owner.bucket, *words, "--json"))
        return info["versions"], info["bytes"]

    def read(at):
        return owner.s3.get_object(Bucket=f"{owner.bucket}--at--{at}", Key="k")["Body"].read()

    owner.s3.put_object(**owner.where, Key="k", Body=b"1")
    history("--keep=1h")
    owner.command("bucket", "snapshot", "create", owner.bucket, "good")
    owner.s3.put_object(**owner.where, Key="k", Body=bytes(20_000))
    equal(history(), (1, 1))
    moment = f"{datetime.now(UTC):%Y%m%dt%H%M%S.%f}z"
    equal(read(moment), bytes(20_000))
    owner.s3.delete_object(**owner.where, Key="k")
    equal(history(), (2, 20_001))
    history("--keep=1s", "--accept")
    # Cluster time advances once a minute.
    wait("the space", lambda: history() == (1, 1))
    history("--keep=1h")
    assert "outside" in str(refused(400, "InvalidArgument", read, moment))
    equal(read("good"), b"1")


if __name__ == "__main__":
    main(launcher.site)
