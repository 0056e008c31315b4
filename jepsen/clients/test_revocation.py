"""Revocation, root key rotation, outages and restores: test_revocation.py BINARY [WORD].

The checks run in order on one demo of their own, because they change its root key and kill nodes.
"""

import base64
import contextlib
import json
import re
import shutil
import time

import boto3
import launcher
from botocore.client import Config
from deployment import main
from suite import check, equal, refused

LEASE_SECONDS = 10
METADATA_NODES = ["node-1", "node-3", "node-5"]


class Demo(launcher.Demo):
    """A demo with one process per node. Credentials are tuples of key id, secret and token."""

    def cluster(self, *words):
        return self.ashlar(
            "cluster", *words, "--json", "--member", self.dir / "node-1/node.toml"
        )

    def node(self, verb, name):
        self.ashlar("demo", verb, name, "--dir", self.dir)

    def root(self, node="node-1"):
        return pair(json.loads((self.dir / node / "node/root.json").read_bytes()))

    def client(self, service, credentials=None, gateway=0):
        key, secret, token = credentials or self.root()
        return boto3.client(
            service,
            region_name="us-east-1",
            endpoint_url=self.facts["endpoints"][gateway],
            aws_access_key_id=key,
            aws_secret_access_key=secret,
            aws_session_token=token,
            config=Config(retries={"total_max_attempts": 1}),
        )

    def user(self, name):
        iam = self.client("iam")
        iam.create_user(UserName=name)
        iam.attach_user_policy(
            UserName=name, PolicyArn="arn:aws:iam::aws:policy/AmazonS3FullAccess"
        )
        key = iam.create_access_key(UserName=name)["AccessKey"]
        return key["AccessKeyId"], key["SecretAccessKey"], None

    def session(self, credentials):
        issued = self.client("sts", credentials).get_session_token()["Credentials"]
        return issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"]

    def accepts(self, *all_credentials):
        for credentials in all_credentials:
            for gateway in (1, 0):
                self.client("s3", credentials, gateway).list_buckets()

    def rejects(self, *all_credentials, status=403, code="InvalidAccessKeyId"):
        for credentials in all_credentials:
            for gateway in (1, 0):
                refused(
                    status, code, self.client("s3", credentials, gateway).list_buckets
                )

    def rotate(self, *options):
        new = pair(json.loads(self.cluster("rotate-root-key", *options)))
        self.accepts(new)
        eventually(
            lambda: all(self.root(node["name"]) == new for node in self.facts["nodes"])
        )
        return new


def pair(key):
    return key["access_key"], key["secret_key"], None


def eventually(condition):
    launcher.until(condition, 60)


@check
def a_disabled_key_and_its_sessions_fail_at_every_gateway(demo):
    key, iam = demo.user("ann"), demo.client("iam")
    session = demo.session(key)
    for status, expect in [("Inactive", demo.rejects), ("Active", demo.accepts)] * 3:
        iam.update_access_key(UserName="ann", AccessKeyId=key[0], Status=status)
        expect(key, session)


@check
def a_token_works_only_unchanged_and_with_its_own_key(demo):
    (key, secret, token), other = demo.session(None), demo.session(None)
    demo.accepts((key, secret, token))
    altered = [
        token[:at] + "AB"[token[at] == "A"] + token[at + 1 :] for at in (0, 3, 80)
    ]
    for wrong in [other[2], token[:8], "?", *altered]:
        demo.rejects((key, secret, wrong), status=400, code="InvalidToken")
    demo.rejects((key, secret, None))


@check
def a_crashed_gateway_misses_no_revocation(demo):
    key, kept, iam = demo.user("bob"), demo.user("eve"), demo.client("iam")
    demo.accepts(key, kept)
    demo.node("kill", "node-4")
    iam.delete_access_key(UserName="bob", AccessKeyId=key[0])
    demo.node("start", "node-4")
    demo.rejects(key)
    eventually(
        lambda: (
            "LastUsedDate"
            in iam.get_access_key_last_used(AccessKeyId=kept[0])["AccessKeyLastUsed"]
        )
    )


@check
def the_root_key_rotates_with_and_without_an_overlap(demo):
    first = demo.root()
    second = demo.rotate("--overlap", "1h")
    session = demo.session(second)
    demo.accepts(first, session)
    demo.rotate()
    demo.rejects(first, second, session)


@check
def no_node_file_or_backup_holds_a_secret(demo):
    key = demo.user("cat")
    session = demo.session(key)
    demo.accepts(key, session)
    demo.cluster("snapshot", "save", demo.base / "searched")
    secrets = [
        text.encode() for text in (key[1], session[1], session[2], demo.root()[1])
    ]
    forms = [
        form
        for raw in secrets
        for form in (raw, raw.hex().encode(), base64.b64encode(raw))
    ]
    places_with_key_id = set()
    for path in demo.base.rglob("*"):
        try:
            data = b"" if path.name == "root.json" else path.read_bytes().rstrip(b"\0")
        except (FileNotFoundError, IsADirectoryError):
            continue
        if path.name.startswith("ashlar.node-"):
            # Without an external key, the node record holds root.json. test_external_key.py exempts nothing.
            data = re.sub(rb'"root\.json":"\{.*?\}"', b"", data)
        assert not any(form in data for form in forms), f"{path} holds a secret"
        if key[0].encode() in data:
            places_with_key_id.add(path.relative_to(demo.base).parts[0])
    equal(
        places_with_key_id,
        {"demo", "searched"},
        "places in which the search sees the key's row",
    )


@check
def keys_outlast_an_outage_and_are_paused_after_a_restore(demo):
    key, revived, retired = demo.user("dan"), demo.user("fay"), demo.root()
    session = demo.session(retired)
    demo.cluster("snapshot", "save", demo.base / "backup")
    demo.client("iam").delete_access_key(UserName="fay", AccessKeyId=revived[0])
    root = demo.rotate()
    for node in METADATA_NODES:
        demo.node("kill", node)
    time.sleep(LEASE_SECONDS)
    assert demo.client("sts", key, 1).get_caller_identity()["Arn"].endswith(":user/dan")

    demo.stop()
    for node in METADATA_NODES:
        shutil.rmtree(demo.dir / node / "node/meta")
    demo.cluster("snapshot", "restore", demo.base / "backup")
    demo.start()
    demo.accepts(root)
    demo.rejects(key, revived, status=503, code="ServiceUnavailable")
    demo.client("iam").delete_access_key(UserName="fay", AccessKeyId=revived[0])
    equal(json.loads(demo.cluster("confirm-restore")), {"was_paused": True})
    demo.accepts(key)
    demo.rejects(revived, retired)
    demo.rejects(session, status=400, code="InvalidToken")


if __name__ == "__main__":
    with Demo(21900, "--processes") as shared:
        main(lambda: contextlib.nullcontext(shared))
