"""Bucket replication over a slow link, with a bandwidth limit, and to MinIO. Run: test_replication_remote.py BINARY [WORD]"""

import secrets
import time

from replicas import (
    CUSTOMER,
    MIB,
    SIZES,
    TARGET,
    Bucket,
    Sites,
    assert_same,
    eventually,
    put_parts,
    start,
    start_with_master_key,
    tag_set,
    write_many,
)
from sources import Minio
from suite import check, equal
from tenants import SETUP, main

DELAY_SECONDS = 0.05
MIRRORED = "ETag", "ContentLength", "ContentType", "CacheControl", "Metadata"


class MinioBucket(Bucket):
    """A bucket in a new MinIO server. It has no `ashlar` commands."""

    def __init__(self, sites, **environment):
        with SETUP:
            self.server = Minio(**environment)
        sites.stack.enter_context(self.server)
        self.s3, self.keys, self.bucket = self.server.s3, (self.server.access_key, self.server.secret_key), "mirror"

    @property
    def url(self):
        return self.server.url


def current_object(bucket, key):
    found = bucket.s3.get_object(**bucket.at(key))
    tags = {tag["Key"]: tag["Value"] for tag in bucket.s3.get_object_tagging(**bucket.at(key))["TagSet"]}
    return [found.get(name) for name in MIRRORED], tags, found["Body"].read()


def assert_mirrored(source, mirror, count):
    keys = source.current_keys()
    equal([len(keys), mirror.current_keys()], [count, keys])
    for key in keys:
        equal(current_object(mirror, key), current_object(source, key), key)
    equal(source.differences(), [])


@check
def minio_gets_the_current_objects_with_their_metadata_and_tags(sites):
    source, mirror = sites.new_account(0).versioned(), MinioBucket(sites).with_bucket()
    options = {"ContentType": "text/csv", "CacheControl": "max-age=9", "Metadata": {"origin": "a b"}, "Tagging": "a=b&c=d%20e"}

    def write(prefix):
        for size in SIZES:
            source.put(f"{prefix}/{size}", size, **options)
            source.put(f"{prefix}/versions", size, **options)
        source.put(f"{prefix}/a b+%2F&?#\u00e9", **options)
        put_parts(source.s3, source.at(f"{prefix}/parts"), [5 * MIB, 1000], **options)

    write("existing")
    source.add_target(mirror)
    source.command("target", "test", TARGET)
    source.add_rule(mirror, "--deletes")
    write("new")
    source.settle()
    assert_mirrored(source, mirror, 14)
    equal([source.status()["destinations"][0]["mode"], source.state("new/parts")], ["mirror", "COMPLETED"])

    source.s3.put_object_tagging(**source.at("new/100"), Tagging=tag_set(e="f"))
    source.s3.delete_object_tagging(**source.at("new/parts"))
    source.delete("new/versions", source.s3.head_object(**source.at("new/versions"))["VersionId"])
    marker = source.delete("existing/100")
    source.settle()
    assert_mirrored(source, mirror, 13)
    source.delete("existing/100", marker)
    source.settle()
    assert_mirrored(source, mirror, 14)


@check
def without_deletes_a_mirror_loses_nothing(sites):
    source, mirror = sites.new_account(0).versioned(), MinioBucket(sites).with_bucket()
    source.replicate(mirror)
    source.delete("uncovered")
    versions = {key: source.put(key) for key in ("marked", "removed", "suspended", "uncovered", "versioned")}
    source.settle()
    source.delete("marked")
    for key in "removed", "uncovered":
        source.delete(key, versions[key])
    source.s3.put_bucket_versioning(**source.where, VersioningConfiguration={"Status": "Suspended"})
    source.delete("suspended")
    source.replication("resync")
    source.settle()
    equal(mirror.current_keys(), list(versions))

    mirror.s3.put_bucket_versioning(**mirror.where, VersioningConfiguration={"Status": "Enabled"})
    source.delete("versioned")
    source.settle()
    equal([mirror.current_keys(), [one["Key"] for one in mirror.listing() if "ETag" in one]], [list(versions)[:-1], list(versions)])


@check
def a_mirror_is_compared_and_repaired_and_catches_up_after_a_kill(sites):
    source, mirror = sites.new_account(0).with_bucket(), MinioBucket(sites).with_bucket()
    write_many(source, [f"key-{number:03}" for number in range(300)])
    source.replicate(mirror)
    source.settle()
    mirror.delete("key-001")
    mirror.put("key-299")
    mirror.put("own")
    equal(source.differences(), [("missing", "key-001", None), ("content", "key-299", None), ("extra", "own", None)])
    source.replication("resync")
    source.settle()
    equal(source.differences(), [("extra", "own", None)])

    mirror.server.stop()
    source.put("own", 300_000)
    source.put("key-002")
    eventually(lambda: source.backlog()["is_failing"], True, "failing")
    equal(source.state("own"), "PENDING")
    mirror.server.start()
    source.settle()
    equal(source.replication("compare"), "Compared 301, no differences.\n")


@check
def a_mirror_never_stores_an_encrypted_object_as_plaintext_or_gets_an_ambiguous_key(sites):
    source, mirror = sites.new_account(0).with_bucket(), MinioBucket(sites).with_bucket()
    source.replicate(mirror)
    unsent = {"customer": CUSTOMER, "a/../other": {}, "managed": {"ServerSideEncryption": "AES256"}}
    for key, options in (unsent | {"plain": {}}).items():
        source.put(key, **options)
    eventually(lambda: [source.backlog()[name] for name in ("events", "failed")], [3, 3], "backlog and failures")
    equal([mirror.current_keys(), source.state("managed"), source.state("plain")], [["plain"], "FAILED", "COMPLETED"])
    for key in unsent:
        source.delete(key)
    source.settle()


@check
def a_mirror_with_a_key_encrypts_what_the_source_has_encrypted(sites):
    # Each hexadecimal digit is also one of Base64, and 43 of those are 32 bytes.
    key = f"test:{secrets.token_hex(21)}A="
    source, mirror = sites.new_account(0).with_bucket(), MinioBucket(sites, MINIO_KMS_SECRET_KEY=key).with_bucket()
    source.replicate(mirror)
    for size in SIZES:
        source.put(str(size), size, ServerSideEncryption="AES256")
    put_parts(source.s3, source.at("parts"), [5 * MIB, 1000], ServerSideEncryption="AES256")
    source.settle()
    equal([len(mirror.current_keys()), source.differences()], [5, []])
    for name in source.current_keys():
        own, copy = (bucket.s3.get_object(**bucket.at(name)) for bucket in (source, mirror))
        equal([copy["ServerSideEncryption"], copy["Body"].read()], ["AES256", own["Body"].read()])


@check
def the_backlog_of_a_restored_source_does_not_delete_a_newer_object_in_a_mirror(sites):
    node, mirror = start_with_master_key(sites.new_node()), MinioBucket(sites).with_bucket()
    source = Bucket(node).with_bucket()
    source.replicate(mirror, "--deletes")
    source.put("k")
    source.settle()
    mirror.server.stop()
    source.delete("k")
    node.ask("cluster", "snapshot", "save", "backup")
    mirror.server.start()
    source.put("k", 7)
    source.settle()

    node.kill()
    node.wipe("d1/node/meta")
    node.ask("cluster", "snapshot", "restore", "backup")
    start(node).ask("cluster", "confirm-restore")
    eventually(lambda: [(backlog := source.backlog())["events"] - backlog["failed"], source.status()["is_complete"]], [0, True], "untried changes")
    equal([source.current_keys(), mirror.s3.head_object(**mirror.at("k"))["ContentLength"]], [[], 7])


@check
def the_bandwidth_limit_holds_for_all_buckets_of_a_target(sites):
    large, destination = sites.versioned()
    pairs = [(large, destination), (large.sibling().versioned(), destination.sibling().versioned())]
    large.put("k", 4 * MIB)
    write_many(pairs[1][0], map(str, range(64)), 64 << 10)
    large.add_target(destination, "--bandwidth", "1MiB")
    began = time.monotonic()
    for source, to in pairs:
        source.add_rule(to)
    for source, _ in pairs:
        source.settle()
    # 8 MiB, of which the first transfers may start at once.
    assert (seconds := time.monotonic() - began) >= 6, f"{seconds:.1f} s"
    for source, to in pairs:
        assert_same(source, to)


@check
def both_sides_converge_over_links_with_a_delay(sites):
    one, other = sites.versioned()
    write_many(one, [f"existing-{number % 100}" for number in range(300)])
    for source, to in (one, other), (other, one):
        source.replicate(to, "--deletes", url=sites.link(to, DELAY_SECONDS).url)
    for size in SIZES * 3:
        for bucket in one, other:
            version = bucket.put("shared", size, Tagging="a=b")
            bucket.s3.put_object_tagging(**bucket.at("shared", version), Tagging=tag_set(size=str(size)))
            bucket.delete("removed", bucket.put("removed", size))
    for bucket in one, other:
        put_parts(bucket.s3, bucket.at("parts"), [5 * MIB, 5 * MIB, 1000])
        bucket.put("customer", 300_000, **CUSTOMER)
        bucket.delete("shared")
    for bucket in one, other, one:
        bucket.settle()
    assert_same(one, other, 330)


if __name__ == "__main__":
    main(Sites, [start_with_master_key] * 2)
