"""Storage classes mapped to erasure-coding profiles. Run: test_storage_classes.py BINARY [WORD]"""

import json
import random
import tempfile

from deployment import main
from launcher import server, wait
from single_node import ROOT, ashlar, client
from suite import check, equal

s3 = client(ROOT)
B = {"Bucket": "bucket"}
BODY = random.Random(1).randbytes(300_000)


def node(directory):
    return server(directory, disks=4, settings="data.recode_cycle_seconds = 1\ns3.lifecycle_day_seconds = 1")


def mapped():
    return {one["name"]: one["profile"] for one in json.loads(ashlar("storage-class ls --json")) if one["profile"]}


def extents():
    """Waits for re-encoding, then counts the bucket's extents by profile."""
    held = json.loads(ashlar("bucket profile bucket --wait --json"))["held"]
    return {"{data}+{parity}".format(**one["profile"]): one["extents"] for one in held}


def put_plain_and_multipart(**options):
    s3.put_object(**B, Key="plain", Body=BODY, **options)
    upload = B | {"Key": "parts", "UploadId": s3.create_multipart_upload(**B, Key="parts", **options)["UploadId"]}
    etag = s3.upload_part(**upload, PartNumber=1, Body=BODY)["ETag"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})


def versions():
    return s3.list_object_versions(**B)["Versions"]


@check
def every_version_follows_its_class(directory):
    with node(directory):
        s3.create_bucket(**B)
        put_plain_and_multipart(StorageClass="GLACIER")
        s3.put_bucket_versioning(**B, VersioningConfiguration={"Status": "Enabled"})
        for name in "GLACIER", "STANDARD_IA", "STANDARD":
            put_plain_and_multipart(StorageClass=name)
        ashlar("storage-class set GLACIER 3+1 --accept")
        ashlar("bucket profile bucket 2+2 --accept")
        equal(extents(), {"2+2": 4, "3+1": 4})
    with node(directory):
        equal(mapped(), {"GLACIER": "3+1"})
        for one in versions():
            assert s3.get_object(**B, Key=one["Key"], VersionId=one["VersionId"])["Body"].read() == BODY
        ashlar("storage-class set GLACIER default --accept")
        equal(extents(), {"2+2": 8})


@check
def a_transition_changes_the_profile(directory):
    with node(directory):
        s3.create_bucket(**B)
        ashlar("storage-class set GLACIER 1+3")
        put_plain_and_multipart()
        rule = {"Status": "Enabled", "Filter": {}, "Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}
        s3.put_bucket_lifecycle_configuration(**B, LifecycleConfiguration={"Rules": [rule]})
        wait("the transition", lambda: {one["StorageClass"] for one in versions()} == {"GLACIER"})
        equal(extents(), {"1+3": 2})


@check
def refusals_and_dry_runs_change_nothing(directory):
    def error(line):
        try:
            ashlar(f"storage-class set {line}")
        except AssertionError as failure:
            return str(failure)
        return ""

    with node(directory):
        ashlar("storage-class set GLACIER 1+3")
        assert "must be one of" in error("glacier 2+2")
        assert "only together with a device class" in error("STANDARD 2+2")
        assert "needs 11 disks" in error("GLACIER 8+3")
        assert "is weaker" in error("GLACIER 3+1")
        assert "would use 2+2" in ashlar("storage-class set GLACIER 2+2 --accept --dry-run")
        equal(mapped(), {"GLACIER": "1+3"})


if __name__ == "__main__":
    main(tempfile.TemporaryDirectory)
