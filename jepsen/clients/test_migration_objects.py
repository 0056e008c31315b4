"""Unusual objects, listings and requests during a migration. Run: test_migration_objects.py BINARY [WORD]"""

import base64
import secrets
from contextlib import contextmanager
from types import SimpleNamespace

from deployment import main
from launcher import KEYS, site
from migration_data import Migration, compare, enable_versioning, put_parts
from sources import Minio, SeaweedFs
from suite import check, content, equal, refused

DATA = {"Bucket": "data"}


@contextmanager
def stores(new_node, source):
    node = new_node().start()
    with source:
        node.ready()
        source.s3.create_bucket(**DATA)
        yield source.s3, node.s3, Migration(node, source)


def read(s3, key):
    return s3.get_object(**DATA, Key=key)["Body"].read()


def keys(s3):
    return [entry["Key"] for page in s3.get_paginator("list_objects_v2").paginate(**DATA) for entry in page["Contents"]]


def put_numbered_parts(s3, key, sizes, **options):
    upload = {**DATA, "Key": key, "UploadId": s3.create_multipart_upload(**DATA, Key=key, **options)["UploadId"]}
    fields = ["ETag", "ChecksumCRC32"] if "ChecksumAlgorithm" in options else ["ETag"]
    parts = []
    for number, size in sizes.items():
        part = s3.upload_part(**upload, PartNumber=number, Body=content(number, size))
        parts.append({"PartNumber": number} | {field: part[field] for field in fields})
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


@check
def encryption_checksums_and_unusual_parts_are_kept(new_node):
    source = Minio(MINIO_KMS_SECRET_KEY="default:" + base64.b64encode(secrets.token_bytes(32)).decode())
    with stores(new_node, source) as (old, new, migration):
        migration.node.ask("master-key", "export", migration.node.dir / "master.key")
        for scheme in ["AES256", "aws:kms"]:
            old.put_object(**DATA, Key=scheme, Body=content(0, 200_000), ServerSideEncryption=scheme)
            old.put_object(**DATA, Key=f"{scheme}-empty", ServerSideEncryption=scheme)
            put_numbered_parts(old, f"{scheme}-parts", {1: 5 << 20, 2: 9}, ServerSideEncryption=scheme)
        put_numbered_parts(old, "empty-last", {1: 5 << 20, 2: 0}, ChecksumAlgorithm="CRC32")
        put_numbered_parts(old, "gaps", {2: 5 << 20, 5: 5 << 20, 7: 9}, ChecksumAlgorithm="CRC32")
        old.put_object(**DATA, Key="class", Body=b"text", StorageClass="REDUCED_REDUNDANCY", ChecksumAlgorithm="SHA256")
        migration.start("--wait")
        migration.complete()
        compare(old, new, "data")
        for key in keys(old):
            here, there = (s3.head_object(**DATA, Key=key, ChecksumMode="ENABLED") for s3 in (new, old))
            for field in ["ServerSideEncryption", "StorageClass", "ChecksumCRC32", "ChecksumSHA256"]:
                equal(here.get(field), there.get(field), f"{field} of {key}")


@check
def the_report_includes_a_loss_from_a_copy_on_demand(new_node):
    source = Minio(MINIO_KMS_SECRET_KEY="payroll:" + base64.b64encode(secrets.token_bytes(32)).decode())
    with stores(new_node, source) as (old, new, migration):
        migration.node.ask("master-key", "export", migration.node.dir / "master.key")
        migration.start("--wait")
        migration.node.ask("job", "pause", "migration")
        old.put_object(**DATA, Key="key", ServerSideEncryption="aws:kms")
        migration.run("switch")
        equal(new.head_object(**DATA, Key="key")["ServerSideEncryption"], "AES256")
        migration.node.ask("job", "resume", "migration")
        findings = migration.run("finish")["findings"]
        assert any("payroll" in finding["reason"] for finding in findings), findings


@check
def an_object_waits_for_the_kms_key_that_restricts_its_readers(new_node):
    old, new = new_node().start(), new_node().start()
    for node in (old, new):
        node.ready()
        node.ask("master-key", "export", node.dir / "master.key")
    old.ask("kms", "create", "payroll")
    old.s3.create_bucket(**DATA)
    old.s3.put_object(**DATA, Key="key", ServerSideEncryption="aws:kms", SSEKMSKeyId="payroll")
    root = SimpleNamespace(access_key=KEYS["ASHLAR_ROOT_ACCESS_KEY"], secret_key=KEYS["ASHLAR_ROOT_SECRET_KEY"])
    migration = Migration(new, root, f"http://{old.public}")
    migration.start()
    migration.run("switch")
    refused(503, "ServiceUnavailable", read, new.s3, "key")
    assert "payroll" in migration.run("finish", fails=True)
    new.ask("kms", "create", "payroll")
    equal(migration.run("finish")["phase"], "finished")
    equal(new.s3.head_object(**DATA, Key="key")["ServerSideEncryption"], "aws:kms")


def settle_on_demand(old, new, migration):
    migration.start("--wait")
    migration.node.ask("job", "pause", "migration")
    refused(503, "ServiceUnavailable", new.put_object, **DATA, Key="early")
    for key in ["copied", "deleted", "exists", "folder/key", "replaced", "tagged"]:
        old.put_object(**DATA, Key=key, Body=key)
    migration.run("switch")
    new.copy_object(**DATA, Key="copy", CopySource="data/copied")
    new.delete_objects(**DATA, Delete={"Objects": [{"Key": "deleted"}]})
    refused(412, "PreconditionFailed", new.put_object, **DATA, Key="exists", IfNoneMatch="*")
    put_parts(new, "data", "replaced", [9])
    new.put_object_tagging(**DATA, Key="tagged", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    aliases = ["/exists", "exists/", "folder", "folder/", "folder//key", "folder/./key", "folder\\key", "x" * 300]
    for key in aliases:
        refused(404, "NoSuchKey", read, new, key)
        new.put_object(**DATA, Key=key, IfNoneMatch="*")
    expected = sorted([*aliases, "copied", "copy", "exists", "folder/key", "replaced", "tagged"])
    equal(keys(new), expected)
    migration.node.ask("job", "resume", "migration")
    migration.complete()
    equal(keys(new), expected)
    equal((read(new, "copy"), read(new, "replaced")), (b"copied", content(1, 9)))


@check
def requests_settle_their_keys_and_never_get_an_alias(new_node):
    for source in [Minio, SeaweedFs]:
        with stores(new_node, source()) as parties:
            settle_on_demand(*parties)


@check
def listings_are_complete_if_minio_refuses_their_prefix_or_marker(new_node):
    with stores(new_node, Minio()) as (old, new, migration):
        migration.start("--wait")
        migration.node.ask("job", "pause", "migration")
        for key in ["a/-", "a/b", "c/-", "c/.hidden", "c/d", "e"]:
            old.put_object(**DATA, Key=key)
        migration.run("switch")
        cases = [("a/", "a/.", ["a/b"]), ("c/.", "", ["c/.hidden"]), ("", "c/../x", ["c/.hidden", "c/d", "e"])]
        for prefix, after, expected in cases:
            page = new.list_objects_v2(**DATA, Prefix=prefix, StartAfter=after)
            equal([entry["Key"] for entry in page.get("Contents", [])], expected)


@check
def a_pause_names_the_object_that_the_source_cannot_read(new_node):
    source = Minio()
    with stores(new_node, source) as (old, new, migration):
        for key in ["damaged", "intact"]:
            old.put_object(**DATA, Key=key, Body=content(0, 500_000))
        next(source.dir.glob("data/data/damaged/*/part.1")).unlink()
        migration.start()
        migration.pauses('key "damaged"')
        old.delete_object(**DATA, Key="damaged")
        migration.complete()
        equal(keys(new), ["intact"])


@check
def keys_that_seaweedfs_skips_between_pages_arrive(new_node):
    names = [f"logs/{number}" for number in range(1100)] + ["logs-old/1", "logs.zip", "more"]
    with stores(new_node, SeaweedFs()) as (old, new, migration):
        for name in names:
            old.put_object(**DATA, Key=name, Body=b"text")
        migration.start()
        migration.complete()
        equal(set(keys(new)) ^ set(names), set())


@check
def versions_and_markers_of_one_second_keep_their_order(new_node):
    with stores(new_node, SeaweedFs()) as (old, new, migration):
        enable_versioning(old, "data")
        ids = [write(**DATA, Key="key")["VersionId"] for write in [old.put_object, old.delete_object] * 4]
        migration.start()
        migration.complete()
        pages = new.get_paginator("list_object_versions").paginate(**DATA, MaxKeys=1)
        equal([(page.get("Versions") or page["DeleteMarkers"])[0]["VersionId"] for page in pages], ids[::-1])


if __name__ == "__main__":
    main(site)
