"""Users have the same rights after `ashlar migrate` as on real MinIO. Run: test_minio_rights.py BINARY [WORD]"""

import json
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from http.client import HTTPConnection
from zipfile import ZipFile

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from deployment import main
from launcher import KEYS, run, site
from migration_data import Migration
from sources import TARGET, Minio, SeaweedFs
from suite import check, equal, refused

SECRET = "a secret+/=key"
BUCKETS = "data", "app-logs", "public"
OBJECTS = "data/top", "data/people/own/file", "data/private/file", "app-logs/top", "public/top", "public/private/file"
TAGS = "<Tagging><TagSet><Tag><Key>team</Key><Value>red</Value></Tag></TagSet></Tagging>"


def statement(effect, actions, resources="*", **condition):
    actions = [name if ":" in name else f"s3:{name}" for name in actions.split()]
    resources = [f"arn:aws:s3:::{name}" for name in resources.split()]
    return {"Effect": effect, "Action": actions, "Resource": resources} | ({"Condition": condition} if condition else {})


allow, deny = partial(statement, "Allow"), partial(statement, "Deny")
ALL = allow("*")
UNTRANSLATABLE = deny("GetObject", StringEquals={"aws:groups": "guests"})
SINGLE_ACTIONS = """GetObject GetObjectVersion PutObject DeleteObject DeleteObjectVersion ListBucket ListBucketVersions GetObjectTagging
GetObjectVersionTagging PutObjectTagging PutObjectVersionTagging GetBucketPolicy GetBucketLocation ListAllMyBuckets Get* List*"""
DENIED_ACTIONS = "GetObject GetObjectVersion PutObject DeleteObject DeleteObjectVersion GetObjectVersionTagging GetBucketPolicy"
PATTERNS = "data", "data/*", "data/", "dat*", "data/people/*", "*-logs", "*-logs/*", "d?ta/*", "*/top", "data/*/file"
# Each policy has a user of the same name.
POLICIES = {
    **{f"only-{name.strip('*')}": [allow(name)] for name in SINGLE_ACTIONS.split()},
    **{f"except-{name}": [ALL, deny(name, "data/*")] for name in DENIED_ACTIONS.split()},
    **{f"inside-{n}": [allow("*", pattern)] for n, pattern in enumerate(PATTERNS)},
    **{f"outside-{n}": [ALL, deny("*", pattern)] for n, pattern in enumerate(PATTERNS)},
    "own": [allow("*", "data/people/${aws:userid}/*"), allow("ListBucket", "data", StringLike={"s3:prefix": "people/${aws:username}/*"})],
    "current": [ALL, deny("DeleteObject", StringNotEquals={"s3:versionid": ""})],
    "any-referer": [ALL, deny("GetObject", StringLike={"aws:Referer": "*"})],
    "null-referer": [allow("GetObject", Null={"aws:Referer": True})],
    "page-size": [allow("ListBucket", "data", NumericNotEquals={"s3:max-keys": 7}), allow("ListAllMyBuckets")],
    "all-prefixes": [allow("ListBucket", "data", **{"ForAllValues:StringNotEquals": {"s3:prefix": "x"}}), allow("ListAllMyBuckets")],
    "near": [allow("*", IpAddress={"aws:SourceIp": "127.0.0.0/8"})],
    "tls": [ALL, deny("*", Bool={"aws:SecureTransport": "false"})],
    "healer": [allow("admin:Heal")],
    "auditor": [allow("admin:ListGroups admin:ListUserPolicies", "data")],
    "limited-admin": [allow("admin:*"), deny("admin:ListGroups")],
}


def requests():
    """None of them changes the verdict on another."""
    yield "GET", "/"
    yield from (("GET", f"/minio/admin/v3/{route}") for route in ("groups", "list-canned-policies", "info"))
    for bucket in BUCKETS:
        yield "HEAD", f"/{bucket}"
        queries = "list-type=2 prefix=people%2Fown%2F max-keys=5 versions uploads location policy acl tagging lifecycle versioning"
        yield from (("GET", f"/{bucket}?{query}") for query in queries.split())
    for path in OBJECTS:
        yield from (("GET", f"/{path}{query}") for query in ("", "?versionId=null", "?tagging", "?tagging&versionId=null"))
        yield from (("PUT", f"/{path}?{query}", TAGS) for query in ("tagging", "tagging&versionId=null"))
        yield from (("DELETE", f"/{path}.absent{query}") for query in ("", "?versionId=null"))
        yield "PUT", f"/{path}.new"
    yield "GET", "/public/top?acl"
    yield "PUT", "/data/tagged", "", ("x-amz-tagging", "team=red")
    yield "PUT", "/data/copy", "", ("x-amz-copy-source", "/data/top")


def is_allowed(address, key, method="GET", path="/data/top", body="", *headers, secret=SECRET):
    request = AWSRequest(method, f"http://{address}{path}", dict(headers), body.encode())
    if key:
        S3SigV4Auth(Credentials(key, secret), "s3", "us-east-1").add_auth(request)
    connection = HTTPConnection(address, timeout=60)
    try:
        connection.request(method, path, body, dict(request.headers))
        response = connection.getresponse()
        text = response.read()
    finally:
        connection.close()
    assert response.status in {200, 204, 403, 404}, (key, method, path, text)
    return response.status != 403


def verdicts(address, keys):
    return {(key, *request) for key in keys for request in requests() if is_allowed(address, key, *request)}


class Admin:
    """Runs `mc admin` on either server."""

    def __init__(self, source, address, access_key, secret_key):
        self.dir = source.dir
        self.environment = source.environment | {"MC_HOST_it": f"http://{access_key}:{secret_key}@{address}"}
        self.keys = []

    def __call__(self, command, *words):
        return run(TARGET / "tools/bin/mc", "--config-dir", self.dir / "mc", "admin", *command.split(), "it", *words, env=self.environment)

    def file(self, *statements):
        (self.dir / "policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
        return self.dir / "policy.json"

    def policy(self, name, *statements):
        self("policy create", name, self.file(*statements))

    def user(self, name, *policies):
        self("user add", name, SECRET)
        if policies:
            self("policy attach", *policies, "--user", name)
        self.keys.append(name)

    def group(self, name, policy, *members):
        self("group add", name, *members)
        self("policy attach", policy, "--group", name)

    def key(self, name, parent, *statements, flags=()):
        policy = ["--policy", self.file(*statements)] if statements else []
        self("user svcacct add", parent, "--access-key", name, "--secret-key", SECRET, *policy, *flags)
        self.keys.append(name)


@contextmanager
def servers(new_node):
    node = new_node().start()
    with Minio() as source:
        for bucket in BUCKETS:
            source.s3.create_bucket(Bucket=bucket)
        for bucket, key in (path.split("/", 1) for path in OBJECTS):
            source.s3.put_object(Bucket=bucket, Key=key, Body=b"content", Tagging="team=red")
        node.ready()
        old = Admin(source, source.address, source.access_key, source.secret_key)
        new = Admin(source, node.public, KEYS["ASHLAR_ROOT_ACCESS_KEY"], KEYS["ASHLAR_ROOT_SECRET_KEY"])
        yield source, node, old, new


def populate(source, old):
    # mc needs most of a second to encrypt a request, so these users are loaded together.
    old.keys += [*POLICIES, "readonly", "readwrite", "writeonly", "consoleAdmin", "diagnostics"]
    files = {
        "policies": {name: {"Version": "2012-10-17", "Statement": statements} for name, statements in POLICIES.items()},
        "users": {name: {"secretKey": SECRET, "status": "enabled"} for name in old.keys},
        "user_mappings": {name: {"version": 1, "policy": name} for name in old.keys},
    }
    with ZipFile(source.dir / "users.zip", "w") as archive:
        for name, content in files.items():
            archive.writestr(f"iam-assets/{name}.json", json.dumps(content))
    old("cluster iam import", source.dir / "users.zip")
    old.user("nobody")
    old.user("copier", "readonly", "writeonly")
    for name in "member", "suspended", "disabled":
        old.user(name, "readonly")
        old.key(f"{name}-key", name)
    old.group("staff", "except-GetObject", "member")
    old.group("former", "writeonly", "suspended")
    old("group disable", "former")
    old("user disable", "disabled")
    old.key("wider-key", "readonly", ALL)
    old.key("narrower-key", "readwrite", allow("GetObject ListBucket", "data/*"))
    old.key("own-key", "own")
    old.key("off-key", "readwrite")
    old("user svcacct disable", "off-key")
    old.key("root-key", source.access_key)
    old.key("limited-root-key", source.access_key, allow("GetObject", "data/*"))
    public = [allow("GetObject PutObject", "public/*"), allow("ListBucket", "public"), deny("GetObject", "public/private/*")]
    public = [one | {"Principal": {"AWS": ["*"]}} for one in public]
    named = allow("DeleteObject", "public/*") | {"Principal": {"AWS": ["nobody"]}}
    source.s3.put_bucket_policy(Bucket="public", Policy=old.file(*public, named).read_text())


@check
def every_key_gets_the_same_verdicts(new_node):
    with servers(new_node) as (source, node, old, _):
        populate(source, old)
        keys = ["", *old.keys]
        before = verdicts(source.address, keys)
        migration = Migration(node, source)
        migration.start("--wait")
        migration.complete()
        after = verdicts(node.public, keys)
        total = len(keys) * len(list(requests()))
        print(f"{len(keys)} callers, {total} requests, {len(before)} allowed")
        assert total / 5 < len(before) < total * 4 / 5
        assert before == after, f"gained: {sorted(after - before)}\nlost: {sorted(before - after)}"


@check
def the_switch_applies_changes_at_the_source_and_keeps_those_made_here(new_node):
    with servers(new_node) as (source, node, old, new):
        old.policy("shrinks", ALL)
        old.user("shrunk", "shrinks")
        for name in "stays", "removed", "disabled", "enabled", "rotated", "detached", "disabled-here", "removed-here":
            old.user(name, "readwrite")
        old("user disable", "enabled")
        old.user("member")
        old.group("team", "readwrite", "member")
        old.key("revoked", "stays")
        old.key("orphan", "removed")
        expiry = f"{datetime.now(UTC) + timedelta(days=2):%Y-%m-%dT%H:%M:%SZ}"
        old.key("expiring", "stays", flags=["--expiry", expiry])
        migration = Migration(node, source)
        equal(migration.run("plan", source.url)["identities"]["users"], 10)
        equal(new("user ls").strip(), "")
        migration.start("--wait")
        node.kill()
        node.start().ready()

        old.policy("shrinks", allow("PutObject"))
        old("user rm", "removed")
        old("user disable", "disabled")
        old("user enable", "enabled")
        old("user add", "rotated", "another secret")
        old("policy detach", "readwrite", "--user", "detached")
        old("group rm", "team", "member")
        old("group rm", "team")
        old("user svcacct rm", "revoked")
        old.user("late", "readonly")
        new("user disable", "disabled-here")
        new("user rm", "removed-here")
        migration.complete()

        equal({key for key in old.keys if is_allowed(node.public, key)}, {"stays", "enabled", "expiring", "late"})
        assert is_allowed(node.public, "rotated", secret="another secret")
        assert "removed" not in new("user ls")
        assert "team" not in new("group ls")
        equal(json.loads(new("user svcacct info", "expiring", "--json"))["expiration"], expiry)


@check
def a_user_removed_at_the_source_loses_the_keys_that_it_created_here(new_node):
    with servers(new_node) as (source, node, old, _):
        old.user("leaver", "readwrite")
        old("user add", "leaver", "plain-secret")
        migration = Migration(node, source)
        migration.start("--wait")
        Admin(source, node.public, "leaver", "plain-secret").key("spare", "leaver")
        assert is_allowed(node.public, "spare", path="/")
        old("user rm", "leaver")
        migration.complete()
        assert not is_allowed(node.public, "spare")


@check
def keys_whose_rights_cannot_be_kept_are_disabled_and_reported(new_node):
    with servers(new_node) as (source, node, old, new):
        old.policy("odd", UNTRANSLATABLE)
        old.policy("shared", allow("GetObject"))
        new.policy("shared", ALL)
        new("user add", "namesake", "the local secret")
        for name in "fine", "member", "namesake":
            old.user(name, "readwrite")
        old.user("direct", "readwrite", "odd")
        old.user("sharer", "shared")
        old.group("team", "odd", "member")
        old.key("member-key", "member")
        old.key("namesake-key", "namesake")
        old.key("odd-key", "fine", ALL, UNTRANSLATABLE)
        assert all(is_allowed(source.address, key) for key in old.keys)
        migration = Migration(node, source)
        plan = migration.run("plan", source.url)
        migration.start("--wait")
        migration.complete()

        equal([key for key in old.keys if is_allowed(node.public, key)], ["fine"])
        assert not is_allowed(node.public, "namesake", secret="the local secret")
        for report in plan, migration.run("status"):
            subjects = " ".join(finding["subject"] for finding in report["findings"])
            equal([name for name in [*old.keys, "odd", "shared"] if f'"{name}"' not in subjects], ["fine"])


@check
def an_object_is_imported_only_under_its_own_key(new_node):
    keys = ["a +%41\x01&<", "empty/", "folder/", "folder/file", "home/file", "secret"]
    for kind in Minio, SeaweedFs:
        node = new_node().start()
        with kind() as source:
            source.s3.create_bucket(Bucket="data")
            for key in keys:
                source.s3.put_object(Bucket="data", Key=key, Body=b"" if key.endswith("/") else b"content")
            node.ready()
            migration = Migration(node, source)
            migration.start("--wait")
            migration.run("switch")
            for alias in "/secret", "home/../secret", "home//file", "home\\file", "home", "home/", "empty":
                refused(404, "NoSuchKey", node.s3.get_object, Bucket="data", Key=alias)
            migration.complete()
            equal([entry["Key"] for entry in node.s3.list_objects_v2(Bucket="data")["Contents"]], keys)


if __name__ == "__main__":
    main(site)
