"""Account quotas on one node. Run: test_quotas.py BINARY [WORD]"""

import contextlib
import json
import select
import socket
import tempfile
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

from botocore.exceptions import ClientError
from deployment import main
from launcher import ADMIN, S3, server, wait
from single_node import ROOT, ashlar, client
from suite import check, equal, refused


def tenant(name):
    key = json.loads(ashlar(f"account create {name} --json"))
    s3 = client(key)
    s3.create_bucket(Bucket=name)
    return key, s3


def quota(line, key=ROOT):
    return json.loads(ashlar(f"account quota {line} --json", key))


def fails(line, key, reason):
    try:
        ashlar(line, key)
    except AssertionError as error:
        assert reason in str(error), error
    else:
        raise AssertionError(f"{line} succeeded")


def policy(**statement):
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def slow_connection(stack):
    """Small segments and a small window keep the kernel from buffering a whole response."""
    connection = stack.enter_context(contextlib.closing(HTTPConnection(S3)))
    connection.sock = socket.socket()
    connection.sock.settimeout(30)
    connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 536)
    connection.sock.connect((connection.host, connection.port))
    return connection


def stored_by_racing_writers(s3, bucket):
    def put(number):
        try:
            s3.put_object(Bucket=bucket, Key=str(number), Body=bytes(1000))
        except ClientError as error:
            equal(error.response["Error"]["Code"], "QuotaExceeded")
            return None
        return str(number)

    with ThreadPoolExecutor(8) as pool:
        return [key for key in pool.map(put, range(8)) if key]


@check
def a_full_account_can_revoke_and_blocks_nobody_else(_):
    (key, _), (other, _) = tenant("full"), tenant("other")
    iam = client(key, "iam")
    trust = policy(Effect="Allow", Action="sts:AssumeRole", Principal={"AWS": key["account"]["id"]})
    iam.create_role(RoleName="role", AssumeRolePolicyDocument=trust)
    iam.create_user(UserName="ann")
    leaked = iam.create_access_key(UserName="ann")["AccessKey"]["AccessKeyId"]
    quota("full --identity-bytes 1")
    assert "account full is above its quota of identity_bytes" in ashlar("status")

    def put_policy(effect, padding=0):
        document = policy(Sid="s" + "s" * padding, Effect=effect, Action="*", Resource="*")
        iam.put_role_policy(RoleName="role", PolicyName=effect, PolicyDocument=document)

    refused(409, "LimitExceeded", iam.create_user, UserName="bob")
    refused(409, "LimitExceeded", put_policy, "Allow")
    refused(409, "LimitExceeded", put_policy, "Deny", 2048)
    for line in "user create bob", "kms create more":
        fails(line, key, "identity_bytes")
        ashlar(line, other)
        ashlar(f"{line} --account full")
    put_policy("Deny")
    ashlar("key revoke-sessions role", key)
    ashlar("kms disable more", key)
    iam.update_access_key(UserName="ann", AccessKeyId=leaked, Status="Inactive")
    iam.delete_access_key(UserName="ann", AccessKeyId=leaked)
    quota("full --identity-bytes default")
    put_policy("Allow")
    assert "account full" not in ashlar("status")


@check
def only_the_operator_changes_the_limits_on_buckets_and_settings(_):
    key, s3 = tenant("few")
    defaults = {"buckets": 10_000, "setting_bytes": 32 << 20, "identity_bytes": 32 << 20}
    equal(quota("few", key)["limits"], defaults | {"stored_bytes": None, "objects": None})
    fails("account quota few --buckets none", key, "first account")
    fails("account quota default", key, "no account")
    quota("few --buckets 2 --setting-bytes 8KiB")
    s3.create_bucket(Bucket="few-2")
    refused(400, "TooManyBuckets", s3.create_bucket, Bucket="few-3")
    rules = [{"Status": "Enabled", "Filter": {"Prefix": str(n)}, "Expiration": {"Days": 1}} for n in range(10)]

    def put_rules(bucket):
        s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})

    put_rules("few-2")
    refused(403, "QuotaExceeded", put_rules, "few")
    s3.delete_bucket(Bucket="few-2")
    put_rules("few")
    s3.create_bucket(Bucket="few-3")


@check
def stored_bytes_and_objects_count_across_buckets_and_uploads(_):
    _, s3 = tenant("small")
    s3.create_bucket(Bucket="small-2")
    place = {"Bucket": "small-2", "Key": "k"}
    upload = place | {"UploadId": s3.create_multipart_upload(**place)["UploadId"]}
    etag = s3.upload_part(**upload, PartNumber=1, Body=bytes(1000))["ETag"]
    equal(quota("small --stored-bytes 2000")["used"]["stored_bytes"], 1000)
    (stored,) = stored_by_racing_writers(s3, "small")
    refused(403, "QuotaExceeded", s3.upload_part, **upload, PartNumber=2, Body=b"x")
    refused(403, "QuotaExceeded", s3.copy_object, **place, CopySource=f"small/{stored}")
    # A retry of a write that succeeded is not refused.
    s3.upload_part(**upload, PartNumber=1, Body=bytes(1000))
    quota("small --objects 1")
    complete = upload | {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}}
    refused(403, "QuotaExceeded", s3.put_object, **place)
    refused(403, "QuotaExceeded", s3.complete_multipart_upload, **complete)
    s3.delete_object(Bucket="small", Key=stored)
    for _ in range(2):
        s3.complete_multipart_upload(**complete)


@check
def a_recreated_bucket_keeps_its_quota_until_the_operator_removes_it(_):
    _, s3 = tenant("again")
    for limit, count in ("3000", 3), ("none", 8):
        ashlar(f"bucket quota again {limit}")
        for _ in range(2):
            s3.delete_bucket(Bucket="again")
            s3.create_bucket(Bucket="again")
        keys = stored_by_racing_writers(s3, "again")
        equal(len(keys), count)
        s3.delete_objects(Bucket="again", Delete={"Objects": [{"Key": key} for key in keys]})


@check
def unread_listings_use_only_the_memory_of_their_account(_):
    (_, s3), (_, other) = tenant("unread"), tenant("reader")
    keys = [{"Key": f"{number}{'&' * 1000}"} for number in range(80)]
    for key in keys:
        s3.put_object(Bucket="unread", **key)
    for key in keys[:10]:
        other.put_object(Bucket="reader", **key)
    url = s3.generate_presigned_url("list_objects", {"Bucket": "unread"})
    with contextlib.ExitStack() as stack:
        responses = []
        while not responses or responses[-1].status == 200:
            assert len(responses) < 60, "the responses exceed the memory budget"
            connection = slow_connection(stack)
            connection.request("GET", url.removeprefix(f"http://{S3}"))
            responses.append(connection.getresponse())
        equal(responses[-1].status, 503)
        equal(other.list_objects_v2(Bucket="reader")["KeyCount"], 10)
        equal(s3.list_objects_v2(Bucket="unread", MaxKeys=1)["KeyCount"], 1)
        refused(503, "SlowDown", s3.delete_objects, Bucket="unread", Delete={"Objects": keys})
        equal(responses[0].read().count(b"<Key>"), 80)
        equal(s3.list_objects_v2(Bucket="unread")["KeyCount"], 80)
    equal(len(s3.delete_objects(Bucket="unread", Delete={"Objects": keys})["Deleted"]), 80)


@check
def delete_markers_stop_at_the_limit_and_objects_can_still_be_deleted(_):
    _, s3 = tenant("markers")
    s3.put_bucket_versioning(Bucket="markers", VersioningConfiguration={"Status": "Enabled"})
    quota("markers --objects 3")
    place = {"Bucket": "markers", "Key": "k"}
    version = s3.put_object(**place)["VersionId"]
    result = s3.delete_objects(Bucket="markers", Delete={"Objects": [{"Key": key} for key in "abcde"]})
    equal([error["Code"] for error in result["Errors"]], ["QuotaExceeded"] * 3)
    (marker,) = {s3.delete_object(**place)["VersionId"] for _ in range(3)}
    equal(quota("markers")["used"]["objects"], 4)
    for one in version, marker:
        s3.delete_object(**place, VersionId=one)
    assert s3.delete_object(**place)["DeleteMarker"]


@check
def open_uploads_are_limited_across_buckets(_):
    _, s3 = tenant("uploads")
    s3.create_bucket(Bucket="uploads-2")
    place = {"Bucket": "uploads", "Key": "k"}
    upload = s3.create_multipart_upload(**place)["UploadId"]
    quota("uploads --objects 2")
    s3.create_multipart_upload(Bucket="uploads-2", Key="k")
    refused(403, "QuotaExceeded", s3.create_multipart_upload, **place)
    s3.put_object(**place)
    s3.abort_multipart_upload(**place, UploadId=upload)
    s3.create_multipart_upload(**place)


@check
def strangers_cannot_keep_out_a_large_policy(_):
    key, _ = tenant("denier")
    iam = client(key, "iam")
    trust = policy(Effect="Allow", Action="sts:AssumeRole", Principal={"AWS": key["account"]["id"]})
    iam.create_role(RoleName="role", AssumeRolePolicyDocument=trust)
    document = policy(Effect="Deny", Action="s3:*", Resource="arn:aws:s3:::denier" + "/" * 10_000)
    with contextlib.ExitStack() as stack:
        strangers = [slow_connection(stack) for _ in range(40)]
        for stranger in strangers:
            stranger.request("POST", "/", bytes(60_000), {"Content-Length": "60001"})
        answered, _, _ = select.select([stranger.sock for stranger in strangers], [], [], 20)
        equal(answered[0].recv(12), b"HTTP/1.1 503")
        iam.put_role_policy(RoleName="role", PolicyName="deny", PolicyDocument=document)


@check
def metrics_name_no_bucket_by_default(_):
    def metrics():
        with contextlib.closing(HTTPConnection(ADMIN, timeout=30)) as connection:
            connection.request("GET", "/metrics")
            return connection.getresponse().read().decode()

    tenant("secret")
    wait("a bucket", lambda: "\nashlar_cluster_buckets " in (page := metrics()) and "_buckets 0" not in page)
    assert 'bucket="' not in metrics()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, server(directory, settings=f"s3.memory_bytes = {10 << 20}"):
        main(contextlib.nullcontext)
