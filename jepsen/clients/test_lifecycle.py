"""Object lock and lifecycle rules, with a day of one second. Run: test_lifecycle.py BINARY [WORD]"""

import contextlib
import json
import tempfile
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from deployment import main
from launcher import server, wait
from single_node import ROOT, ashlar, client
from suite import check, equal, refused

s3 = client(ROOT)
B = {"Bucket": "bucket"}
denied = partial(refused, 403, "AccessDenied")


@contextlib.contextmanager
def site():
    with tempfile.TemporaryDirectory() as directory, server(directory, settings="s3.lifecycle_day_seconds = 1"):
        yield Path(directory)


def put(key, **options):
    version = s3.put_object(**B, Key=key, **options).get("VersionId", "null")
    return B | {"Key": key, "VersionId": version}


def rule(name, conditions=None, **actions):
    return {"ID": name, "Status": "Enabled", "Filter": conditions or {"Prefix": name}} | actions


def set_rules(*rules):
    s3.put_bucket_lifecycle_configuration(**B, LifecycleConfiguration={"Rules": rules})
    equal(s3.get_bucket_lifecycle_configuration(**B)["Rules"], list(rules))


def listed(field, kind="Versions"):
    return [one[field] for one in s3.list_object_versions(**B).get(kind, [])]


def later(**span):
    return datetime.now(UTC).replace(microsecond=0) + timedelta(**span)


@check
def default_compliance_retention_binds_the_root_key_on_every_kind_of_write(_):
    s3.create_bucket(**B)
    upload = B | {"Key": "k", "UploadId": s3.create_multipart_upload(**B, Key="k")["UploadId"]}
    default = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 2}}}
    refused(409, "InvalidBucketState", s3.put_object_lock_configuration, **B, ObjectLockConfiguration=default)
    refused(400, "InvalidRequest", put, "k", ObjectLockLegalHoldStatus="ON")
    s3.put_bucket_versioning(**B, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object_lock_configuration(**B, ObjectLockConfiguration=default)
    refused(409, "InvalidBucketState", s3.put_bucket_versioning, **B, VersioningConfiguration={"Status": "Suspended"})
    s3.copy_object(**B, Key="k", CopySource=put("k"))
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    equal(len(listed("VersionId")), 3)
    for version in listed("VersionId"):
        where = B | {"Key": "k", "VersionId": version}
        assert later(hours=47) < s3.head_object(**where)["ObjectLockRetainUntilDate"] < later(hours=49)
        denied(s3.delete_object, **where, BypassGovernanceRetention=True)
        for weaker in [{}, {"Mode": "GOVERNANCE", "RetainUntilDate": later(days=9)}]:
            denied(s3.put_object_retention, **where, Retention=weaker, BypassGovernanceRetention=True)
    refused(409, "BucketNotEmpty", s3.delete_bucket, **B)


@check
def a_bypass_needs_its_permission_and_does_not_lift_a_legal_hold(_):
    s3.create_bucket(**B, ObjectLockEnabledForBucket=True)
    writer = client(json.loads(ashlar("key create writer --bucket bucket --read --write --json")))
    where = put("k", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=later(days=1), ObjectLockLegalHoldStatus="ON")
    denied(s3.delete_object, **where, BypassGovernanceRetention=True)
    s3.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
    denied(s3.delete_object, **where)
    denied(writer.delete_object, **where, BypassGovernanceRetention=True)
    s3.delete_object(**where, BypassGovernanceRetention=True)
    equal(listed("Key"), [])


@check
def filters_select_what_the_dry_run_lists_across_pages_and_ranges(directory):
    s3.create_bucket(**B)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(put, [f"logs/{number:04}" for number in range(1100)]))
    ashlar("range split --bucket bucket --key logs/0050")
    for key, size, tags in [("match", 5, "a=1"), ("small", 4, "a=1"), ("large", 6, "a=1"), ("other", 5, "a=2")]:
        put(key, Body=bytes(size), Tagging=tags)
    for key in ["logs/open", "open"]:
        s3.create_multipart_upload(**B, Key=key)
    conditions = {"Tags": [{"Key": "a", "Value": "1"}], "ObjectSizeGreaterThan": 4, "ObjectSizeLessThan": 6}
    rules = [
        rule("logs/", Expiration={"Days": 1}, AbortIncompleteMultipartUpload={"DaysAfterInitiation": 1}),
        rule("tagged", {"And": conditions}, Expiration={"Date": datetime(2020, 1, 1, tzinfo=UTC)}),
        rule("large", Transitions=[{"Days": 0, "StorageClass": "GLACIER"}], Expiration={"Days": 9999}),
        rule("open", AbortIncompleteMultipartUpload={"DaysAfterInitiation": 9999}),
        rule("small", Status="Disabled", Expiration={"Days": 1}),
    ]
    (directory / "rules.json").write_text(json.dumps({"Rules": rules}, default=datetime.isoformat))
    preview = json.loads(ashlar(f"lifecycle dry-run bucket --file {directory}/rules.json --in-days 3 --json"))
    equal(preview["totals"], {"delete": 1101, "move to GLACIER": 1, "abort upload": 1})
    set_rules(*rules)
    refused(400, "InvalidArgument", set_rules, rule("bad", Expiration={"Days": 0}))
    wait("the rules", lambda: not json.loads(ashlar("lifecycle dry-run bucket --in-days 3 --json"))["totals"])
    equal(listed("Key"), ["large", "other", "small"])
    equal([one["Key"] for one in s3.list_multipart_uploads(**B)["Uploads"]], ["open"])
    parts = s3.list_parts(**B, Key="open", UploadId=s3.list_multipart_uploads(**B)["Uploads"][0]["UploadId"])
    equal((parts["AbortRuleId"], parts["AbortDate"] > later(days=9998)), ("open", True))
    large = s3.head_object(**B, Key="large")
    equal((large["StorageClass"], large["Expiration"][-15:]), ("GLACIER", 'rule-id="large"'))


@check
def old_versions_and_lone_markers_expire_but_locked_and_recent_ones_stay(_):
    s3.create_bucket(**B, ObjectLockEnabledForBucket=True)
    put("all/brief", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=later(seconds=10))
    put("all/free")
    locked = put("all/locked", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=later(days=1))
    history = [put("some") for _ in range(6)]
    set_rules(
        rule("all/", Expiration={"Days": 1}, NoncurrentVersionExpiration={"NoncurrentDays": 1}),
        rule("some", NoncurrentVersionExpiration={"NoncurrentDays": 1, "NewerNoncurrentVersions": 2}),
    )
    wait("the rules", lambda: len(listed("Key")) <= 4 and listed("Key", "DeleteMarkers") == ["all/locked"])
    equal(listed("VersionId"), [one["VersionId"] for one in [locked, *history[:2:-1]]])


if __name__ == "__main__":
    main(site)
