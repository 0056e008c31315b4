"""Denials hold, and strangers cost an owner nothing. Run: test_policies.py BINARY [WORD]"""

import contextlib
import http.client
import json
import os
import ssl
import subprocess
import sys
import tempfile
import uuid
from functools import partial
from pathlib import Path

import boto3
import raw
from deployment import main
from launcher import ADMIN, S3, run, server
from single_node import ROOT, ashlar, client
from suite import CHECKS, Cluster, check, equal, refused
from test_access import (
    Account,
    allow,
    anonymous,
    credentials,
    denied,
    deny,
    policy,
    put_around,
    tagging,
    with_object,
)

CHECKS.clear()  # Importing test_access has registered its checks.
KEY_ID = "s3:x-amz-server-side-encryption-aws-kms-key-id"
EVERYTHING = allow("*", Resource="*")


class Node(Cluster):
    def __init__(self, directory):
        self.endpoints, self.admin, self.region = [f"http://{S3}"] * 2, [f"http://{ADMIN}"], "us-east-1"
        self.access_key, self.secret_key = ROOT["access_key"], ROOT["secret_key"]
        self.directory, self.running = Path(directory), contextlib.ExitStack()

    def restart(self, settings=""):
        self.running.close()
        self.running.enter_context(server(self.directory, "--audit-log", self.directory / "audit", settings=settings))


def service(name, keys, token=None):
    return boto3.client(name, "us-east-1", endpoint_url=f"http://{S3}", aws_session_token=token, **credentials(keys))


def temporary(answer):
    found = answer["Credentials"]
    return (found["AccessKeyId"], found["SecretAccessKey"]), found["SessionToken"]


def send(connection, method, path, body=None, headers=None):
    with contextlib.closing(connection):
        connection.request(method, path, body, headers or {})
        return raw.Answer(connection.getresponse())


def admin(node, path, request, keys=None, token=None, headers=None):
    body, headers = json.dumps(request).encode(), (headers or {}) | ({"x-amz-security-token": token} if token else {})
    headers = raw.signed_headers(node, "POST", f"{node.admin[0]}/api/v1{path}", headers, body, keys=keys)
    return send(http.client.HTTPConnection(ADMIN, timeout=30), "POST", f"/api/v1{path}", body, headers)


def administrator(*statements):
    iam, name = client(ROOT, "iam"), uuid.uuid4().hex
    iam.create_user(UserName=name)
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(*statements))
    key = iam.create_access_key(UserName=name)["AccessKey"]
    return name, (key["AccessKeyId"], key["SecretAccessKey"])


def trust(principal, effect="Allow"):
    return {"Effect": effect, "Action": "sts:AssumeRole", "Principal": {"AWS": principal}}


def role(account, name, *statements):
    return account.iam.create_role(RoleName=name, AssumeRolePolicyDocument=policy(*statements))["Role"]["Arn"]


def assume(arn, keys, token=None, **options):
    return temporary(service("sts", keys, token).assume_role(RoleArn=arn, RoleSessionName="job", **options))


def deletion(keys):
    return ("<Delete>" + "".join(f"<Object><Key>{key}</Key></Object>" for key in keys) + "</Delete>").encode()


@check
def a_spent_budget_denies_in_s3_iam_and_sts(node):
    owner, bucket, where = with_object(node)
    slow = {"Condition": {"StringLike": {"aws:UserAgent": "*" + "?" * 6000 + "b"}}}
    agent = {"user_agent": "a" * 12_000}
    owner.share(bucket, deny("s3:*", f"{bucket}*", Principal="*", **slow))
    s3 = node.client(**credentials(owner.keys), config=agent)
    errors = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "k"}] * 1000})["Errors"]
    equal(sum("evaluation limit" in error["Message"] for error in errors), 1000)
    owner.s3.head_object(**where)
    s3.delete_bucket_policy(Bucket=bucket)
    user = owner.user(EVERYTHING, deny("iam:*", Resource="*", **slow))
    key = {"access_key": user.keys[0], "secret_key": user.keys[1]}
    denied(client(key, "iam", **agent).list_users)
    arn = role(owner, "r", trust(owner.id), trust("*", "Deny") | slow)
    denied(client(key, "sts", **agent).assume_role, RoleArn=arn, RoleSessionName="job")
    assume(arn, user.keys)


@check
def a_request_that_nothing_could_allow_is_refused_before_its_body(node):
    (owner, bucket, _), other = with_object(node, ObjectOwnership="ObjectWriter"), Account(node)
    head = partial(raw.send, node, headers={"content-length": str(2 << 20)}, unsigned=True)
    public = allow("s3:DeleteObject", f"{bucket}/*", Principal="*")
    for statements in (
        [public | {"Principal": {"AWS": owner.id}}],
        [public | {"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.1"}}}],
        [public, public | {"Effect": "Deny"}],
        [deny("s3:*", f"{bucket}/*", Principal="*", Condition={"StringEquals": {"s3:ExistingObjectTag/a": "b"}})],
    ):
        owner.share(bucket, *statements)
        for method, path in ("POST", "?delete"), ("PUT", "/k?acl"), ("PUT", "/k?tagging"):
            for signing in {"sign": False}, {"keys": other.keys}:
                equal(head(method, f"/{bucket}{path}", **signing).code, "AccessDenied", (path, statements))
    equal(head("PUT", "/unwanted", keys=owner.user().keys).code, "AccessDenied")


@check
def an_owner_pays_only_for_unsigned_requests_that_are_allowed(node):
    owner, bucket, where = with_object(node, ObjectOwnership="ObjectWriter")
    owner.share(bucket, allow("s3:DeleteObject", f"{bucket}/public/*", Principal="*"))
    owner.s3.put_object(**where | {"Key": "open"}, ACL="public-read")
    unsigned = partial(raw.send, node, sign=False)
    delete = partial(unsigned, "POST", f"/{bucket}?delete", {"user-agent": "a" * 9000})

    def usage():
        return json.loads(ashlar(f"account usage {owner.id} --from 2020-01-01 --json"))["rows"][0]

    before = usage()
    answer = delete(deletion(["k" * 100_000, *range(999)]))
    equal(answer.body.count(b"<Error>"), 1000)
    equal(delete(b"<").status, 400)
    equal([unsigned("GET", f"/{bucket}/k{query}").status for query in ("", "?partNumber=0")], [403, 400])
    for column in "reads", "writes", "uploaded_bytes", "downloaded_bytes":
        equal(usage()[column], before[column], column)
    equal(delete(deletion(["public/a", "public/b", "k"])).body.count(b"<Deleted>"), 2)
    equal(unsigned("GET", f"/{bucket}/open").status, 200)
    equal([usage()[column] - before[column] for column in ("reads", "writes")], [1, 1])
    ashlar(f"account limit {owner.id} --requests 1")
    assert 503 in [delete(deletion(["public/a"])).status for _ in range(20)]
    node.restart()
    lines = [line for line in (node.directory / "audit").read_text().splitlines() if answer.headers["x-amz-request-id"] in line]
    equal(json.loads(lines[-1])["resource"], "990 more keys were refused")
    assert sum(map(len, lines)) < 6000, lines


@check
def mistakes_are_refused_in_resource_policies_and_reported_in_identity_policies(node):
    owner, bucket, where = with_object(node)
    for statement, advice in (deny("s3:GetObjects", f"{bucket}/*"), "s3:GetObject?"), (deny("s3:GetObject", bucket), "/*"):
        assert advice in str(refused(400, "MalformedPolicy", owner.share, bucket, statement | {"Principal": "*"}))
        assert advice in json.loads(admin(node, "/policies/check", {"document": policy(statement)}).body)["warnings"][0]
    refused(400, "MalformedPolicyDocument", role, owner, "r", trust("*", "Deny") | {"Action": "sts:AssumeRoles"})
    keys = {"ASHLAR_ACCESS_KEY": owner.keys[0], "ASHLAR_SECRET_KEY": owner.keys[1]}
    text = policy(allow("s3:*"), deny("s3:DeleteObject", f"{bucket}/*"))
    put = partial(subprocess.run, input=text, env=os.environ | keys, capture_output=True, text=True, check=True)
    command = [sys.argv[1], "policy", "put", "keep", "-", "--endpoint", node.admin[0]]
    assert "s3:DeleteObjectVersion" in put(command).stderr
    equal(put([*command, "--from-minio"]).stderr, "")
    user = owner.user()
    ashlar(f"policy attach keep --user {user.name} --account {owner.id}")
    denied(user.s3.delete_object, **where, VersionId="null")
    user.s3.head_object(**where)


@check
def a_denial_follows_a_renamed_user(node):
    owner, bucket, where = with_object(node)
    user = owner.user(EVERYTHING, name="ann")
    owner.share(bucket, deny("s3:GetObject", f"{bucket}/*", Principal={"AWS": user.arn}))
    arn = role(owner, "r", trust(owner.id), trust(user.arn, "Deny"))
    upload = where | {"UploadId": user.s3.create_multipart_upload(**where)["UploadId"]}
    for change in {"NewPath": "/moved/"}, {"NewUserName": "ANN"}, {"NewUserName": "bea"}:
        owner.iam.update_user(UserName="ann", **change)
        denied(user.s3.get_object, **where)
        denied(assume, arn, user.keys)
    namesake = owner.user(allow(["s3:GetObject", "s3:PutObject"]), name="ann")
    denied(namesake.s3.get_object, **where)
    denied(namesake.s3.abort_multipart_upload, **upload)


@check
def a_recreated_role_or_policy_inherits_nothing(node):
    owner, bucket, where = with_object(node)
    arn, session = role(owner, "r", trust(owner.id)), f"arn:aws:sts::{owner.id}:assumed-role/r/job"
    grant = partial(owner.share, bucket, allow("s3:GetObject", f"{bucket}/*", Principal={"AWS": session}))
    grant()
    second, keys = role(owner, "second", trust(session)), assume(arn, owner.keys)
    service("s3", *keys).head_object(**where)
    assume(second, *keys)
    owner.iam.delete_role(RoleName="r")
    refused(400, "MalformedPolicy", grant)
    keys = assume(role(owner, "r", trust(owner.id)), owner.keys)
    denied(service("s3", *keys).head_object, **where)
    denied(assume, second, *keys)

    create = partial(owner.iam.create_policy, PolicyName="readonly", PolicyDocument=policy(EVERYTHING))
    managed = create()["Policy"]["Arn"]
    s3 = service("s3", *assume("arn:xxx:xxx:xxx:xxxx", owner.keys, PolicyArns=[{"arn": managed}]))
    s3.head_object(**where)
    owner.iam.delete_policy(PolicyArn=managed)
    create()
    denied(s3.head_object, **where)
    equal([admin(node, "/policies/attach", {"role": "r", "policy": name}, owner.keys).status for name in ("readonly", managed)], [400, 200])


@check
def other_accounts_need_a_positive_grant_a_permanent_key_and_no_denial(node):
    create_key = partial(admin, node, "/keys/create", {"account": Account(node).id})
    name, keys = administrator({"Effect": "Allow", "NotAction": "iam:*", "Resource": "*"})
    equal(create_key(keys).status, 403)
    equal([one["severity"] for one in json.loads(ashlar("status --json"))["problems"] if name in one["summary"]], ["healthy"])
    as_user = {"StringEquals": {"aws:PrincipalType": "User"}}
    equal(create_key(administrator(EVERYTHING, deny("iam:CreateAccessKey", Resource="*", Condition=as_user))[1]).status, 403)
    session = temporary(client(ROOT, "sts").get_session_token())
    equal(json.loads(create_key(*session).body)["code"], "AccessDenied")
    for path, request in ("/accounts/create", {"name": "new"}), ("/nodes/token", {"minutes": 5}):
        equal(admin(node, path, request, *session).status, 403, path)
    equal(create_key(administrator(allow("admin:ManageAccounts", Resource="*"))[1]).status, 200)


def with_key(node):
    """An object in a bucket whose default is the key `red`, and the spellings of that key."""
    owner, bucket, where = with_object(node)
    arn, _ = (json.loads(ashlar(f"kms create {name} --account {owner.id} --json"))["arn"] for name in ("red", "blue"))
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "red"}}
    owner.s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})
    owner.s3.put_object(**where, Body=b"secret")
    return owner, where, [arn, arn.replace("us-east", "eu-west"), arn.replace("key/", "alias/"), "red", "alias/red", "arn:aws:kms:red"]


def encrypted(key):
    return {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key}


@check
def a_denied_key_is_unusable_and_a_restricted_key_needs_an_allow(node):
    owner, where, spellings = with_key(node)
    user, copy = owner.user(allow("s3:*")), where | {"Key": "copy"} | encrypted("blue")
    s3 = user.s3
    part = where | {"UploadId": s3.create_multipart_upload(**where)["UploadId"], "PartNumber": 1}
    uses = [partial(call, **where) for call in (s3.get_object, s3.put_object, s3.create_multipart_upload)]
    uses += [partial(s3.upload_part, **part), partial(s3.copy_object, **copy, CopySource=where)]
    uses += [partial(s3.put_object, **where, **encrypted(key)) for key in spellings]
    for resource in "*", "arn:aws:kms:::re*", "arn:aws:kms:::key/red", *spellings[:3]:
        user.permit(allow("s3:*"), deny("kms:*", Resource=resource))
        for use in uses:
            denied(use)
    s3.put_object(**copy)
    parts = {"Parts": [{"PartNumber": 1, "ETag": owner.s3.upload_part(**part)["ETag"]}]}
    denied(s3.complete_multipart_upload, **where, UploadId=part["UploadId"], MultipartUpload=parts)
    user.permit(allow("s3:*"))
    access = f"kms access red --account {owner.id} --json"
    ashlar(f"{access} --require-allow true")
    equal(json.loads(ashlar(access)), {"require_allow": True})
    for use in uses:
        denied(use)
    via_s3 = {"StringEquals": {"kms:ViaService": "s3.us-east-1.amazonaws.com"}}
    user.permit(allow("s3:*"), allow(["kms:Decrypt", "kms:GenerateDataKey"], Resource=spellings[0], Condition=via_s3))
    for use in uses:
        use()
    equal(put_around(node, user.keys, where["Bucket"], lambda: user.permit(allow("s3:*"))), "AccessDenied")
    ashlar(f"{access} --require-allow false")
    s3.put_object(**where)


@check
def a_condition_sees_the_effective_key_in_any_spelling(node):
    owner, where, spellings = with_key(node)
    s3, bucket = owner.s3, where["Bucket"]
    part = where | {"UploadId": s3.create_multipart_upload(**where)["UploadId"], "PartNumber": 1}
    uses = [partial(s3.put_object, **where, **options) for options in ({}, *map(encrypted, spellings))]
    uses, others = [*uses, partial(s3.upload_part, **part)], [partial(s3.put_object, **where, **encrypted("blue"))]
    for spelling in spellings:
        for operator, forbidden, permitted in ("StringEquals", uses, others), ("ArnNotLike", others, uses):
            owner.share(bucket, deny("s3:PutObject", f"{bucket}/*", Principal="*", Condition={operator: {KEY_ID: spelling}}))
            for use in forbidden:
                denied(use)
            for use in permitted:
                use()


@check
def a_public_grant_admits_no_unsigned_copy_or_configuration(node):
    owner, bucket, where = with_object(node)
    owner.share(bucket, allow("s3:*", f"{bucket}*", Principal="*"))
    s3 = anonymous(node)
    s3.put_object(**where)
    s3.list_objects(Bucket=bucket)
    denied(s3.put_object_legal_hold, **where, LegalHold={"Status": "OFF"})
    denied(s3.copy_object, Bucket=bucket, Key="copy", CopySource=where)
    denied(s3.upload_part_copy, **where, UploadId=s3.create_multipart_upload(**where)["UploadId"], PartNumber=1, CopySource=where)
    denied(s3.put_bucket_ownership_controls, Bucket=bucket, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]})
    for call in s3.delete_public_access_block, s3.delete_bucket_ownership_controls, s3.delete_bucket:
        denied(call, Bucket=bucket)


@check
def the_console_refuses_a_second_session_cookie(_node):
    def console(method, body=None, **headers):
        return send(http.client.HTTPConnection(ADMIN, timeout=30), method, "/console/session", body, headers | {"x-ashlar-console": "1"})

    first, second = (console("POST", json.dumps(ROOT)).headers["set-cookie"].split(";")[0] for _ in range(2))
    equal([console("GET", cookie=f"{first}; {other}").status for other in ("theme=dark", second)], [200, 401])


@check
def secondary_actions_can_be_denied(node):
    owner, _, where = with_object(node)
    user = owner.user()
    for action, version in ("s3:GetObjectAttributes", {}), ("s3:GetObjectVersionAttributes", {"VersionId": "null"}):
        user.permit(allow("s3:*"), deny([action, "s3:TagResource"]))
        denied(user.s3.get_object_attributes, **where, **version, ObjectAttributes=["ETag"])
    denied(user.s3.create_bucket, Bucket="tagged", CreateBucketConfiguration={"Tags": tagging(a="b")["TagSet"]})


@check
def the_case_of_a_tag_name_evades_no_denial(node):
    owner, _, where = with_object(node)
    user = owner.user(
        EVERYTHING,
        deny("s3:GetObject", Condition={"StringEquals": {"s3:ExistingObjectTag/Class": "secret"}}),
        deny("s3:Put*", Condition={"StringNotEquals": {"s3:RequestObjectTag/Class": "open"}}),
        deny("iam:*", Resource="*", Condition={"ForAnyValue:StringEquals": {"aws:TagKeys": "Team"}}),
        deny("s3:Put*", Condition={"ForAnyValue:StringEquals": {"s3:RequestObjectTagKeys": "Public"}}),
        deny("s3:Put*", Condition={"StringEquals": {"aws:username": "${s3:RequestObjectTag/approver}"}}),
    )
    user.s3.put_object(**where, Tagging="class=open")
    for more in "CLASS=secret", "PUBLIC=yes", f"approver={user.name}&Approver=x":
        denied(user.s3.put_object, **where, Tagging=f"Class=open&{more}")
    denied(user.s3.put_object_tagging, **where, Tagging=tagging(Class="open", CLASS="secret"))
    owner.s3.put_object(**where, Tagging="CLASS=secret")
    denied(user.s3.get_object, **where)
    owner.iam.tag_user(UserName=user.name, Tags=tagging(Team="a")["TagSet"])
    denied(service("iam", user.keys).untag_user, UserName=user.name, TagKeys=["team"])


@check
def an_acl_grant_is_subject_to_a_denial_by_tag(node):
    owner, bucket, where = with_object(node, ObjectOwnership="ObjectWriter")
    owner.share(bucket, deny("s3:GetObject", f"{bucket}/*", Principal="*", Condition={"StringNotEquals": {"s3:ExistingObjectTag/scan": "clean"}}))
    for result, status in ("clean", 200), ("infected", 403):
        owner.s3.put_object(**where, ACL="public-read", Tagging=f"scan={result}")
        equal(raw.send(node, "GET", f"/{bucket}/k", sign=False).status, status)


@check
def every_api_has_the_global_keys(node):
    names = ["CurrentTime", "EpochTime", "PrincipalAccount", "PrincipalArn", "PrincipalType", "RequestedRegion", "ResourceAccount"]
    names += ["PrincipalIsAWSService", "SecureTransport", "SourceIp", "UserAgent", "userid", "username", "ViaAWSService"]
    owner = Account(node)
    user = owner.user(EVERYTHING | {"Condition": {"Null": {f"aws:{name}": "false" for name in names}}})
    user.s3.list_buckets()
    service("iam", user.keys).list_users()
    assume(role(owner, "r", trust(owner.id)), user.keys)
    create = partial(admin, node, "/users/create", {"name": "ann"}, user.keys)
    equal([create().status, create(headers={"user-agent": "test"}).status], [403, 200])


@check
def a_policy_can_require_a_tls_version(node):
    owner, bucket, _ = with_object(node)
    public = allow("s3:GetObject", f"{bucket}/*", Principal="*")
    owner.share(bucket, public, public | {"Effect": "Deny", "Condition": {"NumericLessThan": {"s3:TlsVersion": 1.3}}})
    cert, key = node.directory / "cert.pem", node.directory / "key.pem"
    subject = ["-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-out", cert, "-keyout", key, *subject)
    node.restart(f's3.tls_cert = "{cert}"\ns3.tls_key = "{key}"')
    for version, status in (ssl.TLSVersion.TLSv1_2, 403), (ssl.TLSVersion.TLSv1_3, 200):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cert)
        context.maximum_version = version
        equal(send(http.client.HTTPSConnection(S3, context=context, timeout=30), "GET", f"/{bucket}/k").status, status)
    node.restart()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place, (shared := Node(place)).running:
        shared.restart()
        ashlar(f"master-key export {place}/master.key")
        main(lambda: contextlib.nullcontext(shared))
