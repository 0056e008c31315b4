"""IAM, STS and `ashlar account|user|key|policy`. Run: [ASHLAR=BINARY] test_iam.py DEMO.json [WORD]

Changes go to one gateway and are checked at the other, without waiting.
"""

import json
import os
import secrets
import subprocess
import time

import boto3
from botocore.client import Config
from suite import check, equal, main, refused

ASHLAR = os.environ.get("ASHLAR", "target/debug/ashlar")
CONFIG = Config(retries={"total_max_attempts": 1}, parameter_validation=False)


class Holder:
    """The clients of one set of credentials."""

    def __init__(self, cluster, access_key, secret_key, token=None):
        self.cluster, self.id, self.secret = cluster, access_key, secret_key
        keys = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key, "aws_session_token": token}
        self.s3 = cluster.client(1, **keys)
        self.iam, self.sts = (
            boto3.client(name, cluster.region, endpoint_url=cluster.endpoints[0], config=CONFIG, **keys)
            for name in ("iam", "sts")
        )

    def run(self, line, text=b"", fails=None):
        """Returns a command's JSON. With `fails`, expects an error with that text."""
        environment = os.environ | {"ASHLAR_ACCESS_KEY": self.id, "ASHLAR_SECRET_KEY": self.secret}
        command = [ASHLAR, *line.split(), "--json", "--endpoint", self.cluster.admin[0]]
        done = subprocess.run(command, env=environment, input=text, capture_output=True, timeout=60, check=False)
        assert bool(done.returncode) == bool(fails), (line, done.stderr)
        assert (fails or "") in done.stderr.decode(), (line, done.stderr)
        return None if fails else json.loads(done.stdout)

    def create(self, line):
        key = self.run(line)
        return Holder(self.cluster, key["access_key"], key["secret_key"])

    def issued(self, answer):
        key = answer.get("Credentials") or answer["AccessKey"]
        return Holder(self.cluster, key["AccessKeyId"], key["SecretAccessKey"], key.get("SessionToken"))

    def read(self, bucket, key="k"):
        return self.s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def operator(cluster):
    return Holder(cluster, cluster.access_key, cluster.secret_key)


def tenant(cluster):
    """A new account's root, and the name of both the account and its bucket."""
    name = f"iam-{secrets.token_hex(4)}"
    root = operator(cluster).create(f"account create {name}")
    root.s3.create_bucket(Bucket=name)
    root.s3.put_object(Bucket=name, Key="k", Body=b"v", Tagging="class=secret")
    return root, name


def policy(action, resource="*", **elements):
    statement = {"Effect": "Allow", "Action": action} | elements | ({"Resource": resource} if resource else {})
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}, indent=1, ensure_ascii=False)


def denied(call, *args, **kwargs):
    refused(403, "AccessDenied", call, *args, **kwargs)


def revoked(holder, bucket):
    refused(403, "InvalidAccessKeyId", holder.read, bucket)


@check
def groups_and_policy_versions_take_effect_at_once(cluster):
    root, bucket = tenant(cluster)
    iam = root.iam
    iam.create_user(UserName="ann")
    ann = root.issued(iam.create_access_key(UserName="ann"))
    denied(ann.read, bucket)
    arn = iam.create_policy(PolicyName="p", PolicyDocument=policy("s3:GetObject"))["Policy"]["Arn"]
    iam.create_group(GroupName="g")
    iam.attach_group_policy(GroupName="g", PolicyArn=arn)
    iam.add_user_to_group(GroupName="g", UserName="ann")
    equal(ann.read(bucket), b"v")
    equal(iam.list_entities_for_policy(PolicyArn=arn)["PolicyGroups"][0]["GroupName"], "g")
    equal([one["AttachmentCount"] for one in iam.list_policies(OnlyAttached=True)["Policies"]], [1])
    other = policy("s3:*", "arn:aws:s3:::b/<ä>+%20&")
    for _ in range(4):
        iam.create_policy_version(PolicyArn=arn, PolicyDocument=other, SetAsDefault=True)
    refused(409, "LimitExceeded", iam.create_policy_version, PolicyArn=arn, PolicyDocument=other)
    refused(409, "DeleteConflict", iam.delete_policy_version, PolicyArn=arn, VersionId="v5")
    equal(iam.get_policy_version(PolicyArn=arn, VersionId="v5")["PolicyVersion"]["Document"], json.loads(other))
    denied(ann.read, bucket)
    iam.set_default_policy_version(PolicyArn=arn, VersionId="v1")
    iam.update_user(UserName="ann", NewUserName="anna")
    equal(ann.read(bucket), b"v")
    assert ann.sts.get_caller_identity()["Arn"].endswith(":user/anna")
    refused(403, "SignatureDoesNotMatch", Holder(cluster, root.id, "incorrect").iam.list_users)
    iam.update_access_key(UserName="anna", AccessKeyId=ann.id, Status="Inactive")
    revoked(ann, bucket)
    refused(403, "InvalidClientTokenId", ann.sts.get_caller_identity)


@check
def pages_skip_nothing_while_users_are_deleted(cluster):
    iam = tenant(cluster)[0].iam
    path, tags = "/<a>&/", [{"Key": "größe", "Value": ""}]
    for name in "aBcDe":
        iam.create_user(UserName=name, Path=path, Tags=tags)
    iam.create_user(UserName="b2")
    equal(iam.list_user_tags(UserName="a")["Tags"], tags)
    seen = []
    for page in iam.get_paginator("list_users").paginate(PathPrefix=path, PaginationConfig={"PageSize": 2}):
        seen.append([user["Path"] + user["UserName"] for user in page["Users"]])
        iam.delete_user(UserName=page["Users"][-1]["UserName"])
    equal(seen, [[path + name for name in names] for names in ("aB", "cD", "e")])


@check
def a_bucket_key_can_do_only_that(cluster):
    root, bucket = tenant(cluster)
    root.s3.create_bucket(Bucket=f"{bucket}2")
    both = root.create(f"key create both --bucket {bucket} --read --write")
    reader = root.create(f"key create reader --bucket {bucket}/in --read")
    writer = root.create(f"key create writer --bucket {bucket} --write")
    writer.s3.put_object(Bucket=bucket, Key="in/a", Body=b"a")
    both.s3.copy_object(Bucket=bucket, Key="inner", CopySource=f"{bucket}/k")
    equal(reader.read(bucket, "in/a"), b"a")
    equal(reader.s3.list_objects_v2(Bucket=bucket, Prefix="in/")["KeyCount"], 1)
    for holder in (reader, writer):
        denied(holder.read, bucket, "inner")
        denied(holder.s3.list_objects_v2, Bucket=bucket, Prefix="in")
    denied(reader.s3.delete_object, Bucket=bucket, Key="in/a")
    denied(both.s3.put_object, Bucket=f"{bucket}2", Key="k")
    denied(both.s3.delete_bucket, Bucket=bucket)
    denied(both.s3.delete_bucket_policy, Bucket=bucket)
    equal([one["Name"] for one in both.s3.list_buckets()["Buckets"]], [bucket])
    denied(both.iam.create_access_key)
    root.run(f"key create both --bucket {bucket} --read", fails="already exists")
    root.run("key create wide --bucket * --read", fails="bucket")
    equal(root.run("key create early --bucket iam-absent --read")["missing_buckets"], ["iam-absent"])


@check
def keys_are_imported_disabled_and_expire(cluster):
    root, bucket = tenant(cluster)
    line = "key import app --policy readonly --secret-file - --id"
    for taken in (cluster.access_key, root.id):
        root.run(f"{line} {taken}", b"minio secret", fails="already in use")
    root.run(f"{line} {bucket}", b"short", fails="secret key must")
    equal(root.run("user ls"), {"users": []})
    equal(root.run(f"{line} {bucket} --expires 2999-01-01", b"minio secret\r\n")["expires_ms"], 32472144000000)
    app = Holder(cluster, bucket, "minio secret")
    session = root.issued(app.sts.get_session_token())
    root.run(f"key disable {app.id}")
    revoked(app, bucket)
    revoked(session, bucket)
    root.run(f"key enable {app.id}")
    equal(session.read(bucket), b"v")
    expiry = root.run(f"key expire {app.id} 3s")["expires_ms"] / 1000
    time.sleep(max(0, expiry - time.time()))
    revoked(app, bucket)
    equal(root.run("key ls app")["keys"][0]["expired"], True)
    assert "expired" in root.run(f"policy explain --key {app.id} s3:GetObject {bucket}/k")["reason"]
    root.run("user rm app")
    root.run(f"{line} {bucket}", b"minio secret")
    equal(app.read(bucket), b"v")
    revoked(session, bucket)


@check
def creating_keys_gains_no_rights(cluster):
    root, bucket = tenant(cluster)
    root.run("policy put keys -", policy(["iam:CreateUser", "iam:CreateAccessKey"]).encode())
    clerk = root.create("key create clerk --policy keys")
    clerk.run(f"key create x --bucket {bucket} --read", fails="iam:PutUserPolicy")
    clerk.run("key create x --policy readwrite", fails="iam:AttachUserPolicy")
    equal(clerk.run(f"key create --own --account {bucket}")["user"], "clerk")
    equal([user["name"] for user in root.run("user ls")["users"]], ["clerk"])
    for line in ("user ls --account 000000000000", "account ls", f"account limit {bucket} --requests none"):
        root.run(line, fails="first account")
    staff = operator(cluster).create(f"key create {bucket} --policy IAMFullAccess")
    staff.run(f"key create --own --account {bucket}", fails="admin:ManageAccounts")


@check
def sessions_only_narrow_and_can_be_revoked(cluster):
    (root, bucket), (partner, _) = tenant(cluster), tenant(cluster)
    guest = partner.create("key create guest --policy AdministratorAccess")
    trust = policy("sts:AssumeRole", None, Principal={"AWS": guest.sts.get_caller_identity()["Arn"]})
    arn = root.iam.create_role(RoleName="r", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    root.run("policy attach AmazonS3ReadOnlyAccess --role r")
    reader = root.create("key create reader --policy AmazonS3ReadOnlyAccess")
    role, narrow = {"RoleArn": arn, "RoleSessionName": "job"}, policy("s3:*Object")
    denied(reader.sts.assume_role, **role)
    root.run("user create boss --policy AdministratorAccess")
    assert "trust" in root.run(f"policy explain --user boss sts:AssumeRole {arn}")["reason"]
    sessions = [
        root.issued(reader.sts.assume_role(Policy=narrow)),
        root.issued(root.sts.assume_role(PolicyArns=[{"arn": "arn:aws:iam::aws:policy/readonly"}])),
        root.issued(guest.sts.assume_role(**role, Policy=narrow)),
    ]
    for session in sessions:
        equal(session.read(bucket), b"v")
        denied(session.s3.put_object, Bucket=bucket, Key="k")
        denied(session.s3.list_objects_v2, Bucket=bucket)
        denied(session.sts.assume_role)
        denied(session.sts.get_session_token)
    root.run("key revoke-sessions r")
    revoked(sessions[-1], bucket)
    later = root.issued(guest.sts.assume_role(**role))
    equal(later.read(bucket), b"v")
    root.run("policy detach AmazonS3ReadOnlyAccess --role r")
    denied(later.read, bucket)
    root.iam.delete_role(RoleName="r")
    root.iam.create_role(RoleName="r", AssumeRolePolicyDocument=trust)
    revoked(later, bucket)


@check
def policy_files_from_windows_load_and_bad_ones_change_nothing(cluster):
    root, _ = tenant(cluster)
    text = policy("s3:GetObject", "arn:aws:s3:::b/größe")
    for encoding in ("utf-8", "utf-16-le", "utf-16-be") * 2:
        root.run("policy put p -", ("\ufeff" + text.replace("\n", "\r\n")).encode(encoding))
        equal(root.run("policy show p")["document"], text)
    root.run("policy put p -", text.encode("latin-1"), fails="UTF-8")
    root.run("policy put p -", policy("s3:*", Condition={"Bogus": {"a": "b"}}).encode(), fails="Bogus")
    equal(root.run("policy show p")["version"], 6)
    root.run("policy rm p")
    root.run("policy show p", fails="does not exist")


@check
def explain_names_the_deciding_statement(cluster):
    root, bucket = tenant(cluster)
    app = root.create(f"key create app --bucket {bucket} --read")
    question = f"policy explain --user app s3:GetObject {bucket}/k"
    answer = root.run(question)
    equal((answer["allowed"], answer["statement"]["sid"]), (True, "Read"))
    condition = {
        "StringEquals": {"s3:ExistingObjectTag/class": "secret"},
        "NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"},
    }
    deny = policy(
        "s3:GetObject", f"arn:aws:s3:::{bucket}/*", Effect="Deny", Sid="Office", Principal="*", Condition=condition
    )
    root.s3.put_bucket_policy(Bucket=bucket, Policy=deny)
    denied(app.read, bucket)
    answer = root.run(question)
    equal((answer["allowed"], answer["statement"]["sid"]), (False, "Office"))
    equal(root.run(f"{question} --context aws:SourceIp=10.0.0.1")["allowed"], True)
    anonymous = f"policy explain --anonymous s3:ListBucket {bucket}"
    equal(root.run(anonymous)["allowed"], False)
    app.run(question, fails="iam:SimulatePrincipalPolicy")
    tenant(cluster)[0].run(anonymous, fails="s3:GetBucketPolicy")


@check
def accounts_are_limited_disabled_and_deleted(cluster):
    (root, name), admin = tenant(cluster), operator(cluster)
    admin.run(f"account create {name.upper()}", fails="already exists")
    admin.run("account disable 000000000000", fails="cannot be disabled")
    admin.run(f"account limit {name} --requests 500 --upload 1MiB")
    equal(list(admin.run(f"account limit {name} --requests none")["limits"].values()), [None, 1 << 20, None])
    admin.run(f"account rm {name}", fails="owns the bucket")
    second = admin.create(f"key create --own --account {name}")
    second.s3.delete_object(Bucket=name, Key="k")
    second.s3.delete_bucket(Bucket=name)
    admin.run(f"account rm {name}", fails="disable it first")
    admin.run(f"account disable {name}")
    revoked(root, name)
    admin.run(f"account rm {name}")
    admin.run(f"account create {name}")
    revoked(second, name)


if __name__ == "__main__":
    main()
