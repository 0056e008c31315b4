"""MinIO's health checks and admin API, called with its Python SDK: test_minio_api.py BINARY [NAME]."""

import base64
import contextlib
import hashlib
import hmac
import json
from functools import partial
from unittest import mock

import boto3
import launcher
import urllib3
from botocore.client import Config
from botocore.exceptions import ClientError
from Crypto.Cipher import AES, ChaCha20_Poly1305
from deployment import main
from launcher import KEYS, run
from minio import MinioAdmin, crypto
from minio.credentials import AssumeRoleProvider, StaticProvider
from minio.error import MinioAdminException
from suite import check, equal, refused

SECRET = "8 bytes!"


def document(action, resource="*", effect="Allow"):
    return {"Version": "2012-10-17", "Statement": [{"Effect": effect, "Action": action, "Resource": resource}]}


def reading(*keys):
    return document("s3:GetObject", [f"arn:aws:s3:::data/{key}" for key in keys])


def fails(text, call, *args, **options):
    try:
        call(*args, **options)
    except (MinioAdminException, AssertionError) as error:
        if text not in str(error):
            raise
    else:
        raise AssertionError(f"expected {text}")


denied = partial(fails, "AccessDenied")


class Key(MinioAdmin):
    def __init__(self, node, name, secret=SECRET, token=None):
        self.node, self.keys, self.url = node, (name, secret, token), f"http://{node.public}"
        http = urllib3.PoolManager(retries=False, timeout=60)
        super().__init__(endpoint=node.public, credentials=StaticProvider(*self.keys), secure=False, http_client=http)
        self.s3 = self.aws("s3")

    def aws(self, service):
        keys = dict(zip(["aws_access_key_id", "aws_secret_access_key", "aws_session_token"], self.keys, strict=True))
        config = Config(retries={"total_max_attempts": 1}, proxies={})
        return boto3.client(service, "us-east-1", endpoint_url=self.url, config=config, **keys)

    def ashlar(self, line):
        keys = {"ASHLAR_ACCESS_KEY": self.keys[0], "ASHLAR_SECRET_KEY": self.keys[1]}
        return run(launcher.ASHLAR, *line.split(), "--endpoint", f"http://{self.node.admin}", env=launcher.ENV | keys)

    def user(self, name, policy):
        self.user_add(name, SECRET)
        self.policy_add(name, policy=policy)
        self.policy_set(name, user=name)
        return Key(self.node, name)

    def service_account(self, name, **options):
        self.add_service_account(access_key=name, secret_key=SECRET, **options)
        return Key(self.node, name)

    def session(self, policy=None):
        keys = {"access_key": self.keys[0], "secret_key": self.keys[1]}
        issued = AssumeRoleProvider(sts_endpoint=self.url, **keys, policy=policy and json.dumps(policy)).retrieve()
        return Key(self.node, issued.access_key, issued.secret_key, issued.session_token)

    def readable(self):
        found = ""
        for key in "abcd":
            try:
                found += self.s3.get_object(Bucket="data", Key=key)["Body"].read().decode()
            except ClientError as error:
                equal(error.response["ResponseMetadata"]["HTTPStatusCode"], 403)
        return found

    def unsigned(self, path, method="GET", **options):
        return urllib3.request(method, f"{self.url}/minio/{path}", retries=False, timeout=60, **options).status


@contextlib.contextmanager
def site():
    with launcher.site() as new_node:
        node = new_node().start()
        node.ready()
        node.s3.create_bucket(Bucket="data")
        for key in "abcd":
            node.s3.put_object(Bucket="data", Key=key, Body=key)
        yield Key(node, KEYS["ASHLAR_ROOT_ACCESS_KEY"], KEYS["ASHLAR_ROOT_SECRET_KEY"])


@check
def a_service_account_has_the_rights_that_all_its_policies_allow(root):
    ann = root.user("ann", reading(*"abc"))
    equal(json.loads(root.policy_info("ann")), reading(*"abc"))
    app = ann.service_account("app", policy=reading(*"bcd"))
    session = app.session(reading(*"acd"))
    keys = [ann, app, app.session(), session]
    equal([key.readable() for key in keys], ["abc", "bc", "bc", "c"])
    assert "no session policy" in root.ashlar("policy explain --key app s3:GetObject data/a")
    root.update_service_account(access_key="app", policy=reading(*"ab"))
    root.update_service_account(access_key="app", name="label")
    root.group_add("staff", ["ann"])
    for name, disable, enable in [("ann", root.user_disable, root.user_enable), ("staff", root.group_disable, root.group_enable)]:
        disable(name)
        equal([key.readable() for key in keys], [""] * 4)
        enable(name)
    equal([key.readable() for key in keys], ["abc", "ab", "ab", "a"])
    root.user_add("ann", "another secret")
    equal([key.readable() for key in [ann, Key(root.node, "ann", "another secret"), app]], ["", "abc", "ab"])
    root.user_remove("ann")
    equal(app.readable(), "")
    fails("XMinioAdminNoSuchUser", root.user_info, "ann")
    equal([root.user("app", reading("d")).readable(), session.readable()], ["d", ""])


@check
def a_placeholder_role_keeps_the_callers_identity(root):
    assume = partial(root.user("ann", reading("a")).aws("sts").assume_role, RoleSessionName="test")
    for arn in "arn:minio:iam:::role/unused", "arn:rustfs:iam:eu::role/x", "arn:xxx:xxx:xxx:xxxx":
        equal(assume(RoleArn=arn)["AssumedRoleUser"]["Arn"], "arn:aws:iam::000000000000:user/ann")
    for arn in "arn:aws:iam:::role/unused", "arn:aws:s3:::new/*******", "arn:aws:iam::123456789012:role/dummy":
        equal(assume(RoleArn=arn)["AssumedRoleUser"]["Arn"], "arn:aws:iam::000000000000:user/ann")
    trust = {"Statement": [{"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": "000000000000"}}]}
    root.aws("iam").create_role(RoleName="dummy", AssumeRolePolicyDocument=json.dumps(trust | {"Version": "2012-10-17"}))
    mistyped = "arn:aws:iam:::role/dummy", "arn:aws:iam:::role/typo", "arn:aws:s3:::role/typo"
    for arn in "arn:aws:iam::000000000000:role/typo", "the-plain-name-of-a-role", *mistyped:
        assert "arn:minio:iam:::role/unused" in str(refused(403, "AccessDenied", assume, RoleArn=arn))


@check
def metrics_need_the_token_of_a_permitted_key(root):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

    def scrape(name, secret=SECRET, alg="HS512", **claims):
        parts = {"alg": alg}, {"iss": "prometheus", "sub": name, "exp": 1 << 33} | claims
        message = ".".join(encode(json.dumps(part).encode()) for part in parts)
        token = f"{message}.{encode(hmac.digest(secret.encode(), message.encode(), 'sha512'))}"
        return urllib3.request("GET", f"{root.url}/minio/v2/metrics/node", headers={"Authorization": f"Bearer {token}"}, timeout=60)

    root.user("scraper", document("admin:Prometheus"))
    root.user("ann", reading("a"))
    root.user("barred", document("admin:Prometheus", effect="Deny"))
    root.aws("iam").put_user_policy(UserName="barred", PolicyName="all", PolicyDocument=json.dumps(document("admin:*")))
    tenant = json.loads(root.ashlar("account create tenant --json"))
    assert b"ashlar_s3_requests_total" in scrape("scraper").data
    for change in {"secret": "wrong"}, {"alg": "none"}, {"alg": "RS512"}, {"exp": 1}, {"nbf": 1 << 33}, {"iss": "other"}:
        equal(scrape("scraper", **change).status, 403, change)
    equal(scrape(tenant["access_key"], tenant["secret_key"]).status, 403)
    root.user_disable("scraper")
    equal([scrape(name).status for name in ("scraper", "ann", "barred", "nobody")], [403] * 4)


@check
def restricted_credentials_cannot_obtain_more_rights(root):
    ann, full = root.user("ann", reading("a")), root.service_account("full")
    limited = root.service_account("limited", policy=document(["admin:*", "s3:*", "sts:*"]))
    equal(json.loads(limited.group_list()), [])
    for key in [limited, root.session(), ann.session(), ann.service_account("app")]:
        denied(key.add_service_account)
    denied(limited.update_service_account, access_key="limited", policy=document("s3:*"))
    denied(limited.user_add, "ann", SECRET)
    fails("its own policy", limited.ashlar, "account create other")
    trust = {"Statement": {"Effect": "Allow", "Principal": {"AWS": "000000000000"}, "Action": "sts:AssumeRole"}}
    role = full.aws("iam").create_role(RoleName="role", AssumeRolePolicyDocument=json.dumps(trust))["Role"]["Arn"]
    full.aws("sts").assume_role(RoleArn=role, RoleSessionName="test")
    refused(403, "AccessDenied", limited.aws("sts").assume_role, RoleArn=role, RoleSessionName="test")
    fails("only the root", full.ashlar, "cluster rotate-root-key")
    for call in [ann.info, ann.user_list, ann.policy_list, partial(ann.policy_set, "readwrite", "ann")]:
        denied(call)
    denied(ann.bucket_quota_set, "data", 1)
    denied(ann.list_service_account, root.keys[0])
    fails("XMinioAdminServiceAccountNotFound", ann.delete_service_account, "full")
    fails("already in use", ann.service_account, root.keys[0])
    root.policy_add("ann", policy=document("admin:CreateServiceAccount", effect="Deny"))
    denied(ann.add_service_account)


@check
def a_name_in_another_case_changes_nothing(root):
    ann, conflicts = root.user("ann", reading("a")), partial(fails, "differs only in case")
    root.group_add("staff", [])
    root.policy_set("readwrite", group="staff")
    conflicts(root.policy_add, "ANN", policy=reading("b"))
    conflicts(root.policy_set, "readwrite", user="ANN")
    conflicts(root.attach_policy, ["ANN"], group="staff")
    conflicts(root.group_add, "Staff", ["ann"])
    conflicts(root.group_add, "staff", ["ANN"])
    conflicts(root.user_disable, "ANN")
    conflicts(root.user_remove, "ANN")
    equal(ann.readable(), "a")


@check
def an_account_can_define_its_own_diagnostics_policy(root):
    ann, file = root.user("ann", reading("a")), root.node.dir / "policy.json"
    for key in "bc":
        file.write_text(json.dumps(reading(key)))
        root.ashlar(f"policy put diagnostics {file}")
        root.ashlar("policy attach diagnostics --user ann")
        equal(ann.readable(), f"a{key}")
    denied(ann.info)


@check
def a_denial_limits_a_built_in_policy(root):
    ann = root.user("ann", document(["admin:ServerTrace", "admin:ImportIAM"], effect="Deny"))
    root.policy_set("ann,consoleAdmin", user="ann")
    ann.info()
    fails("not allowed admin:ViewRequests", ann.ashlar, "trace")
    fails("not allowed admin:Migrate", ann.ashlar, "migrate switch")


@check
def the_policy_checker_knows_the_migration_actions(root):
    file = root.node.dir / "policy.json"
    file.write_text(json.dumps(document(["admin:Migrate", "admin:ViewMigration"])))
    assert "invalid action" not in run("sh", "-c", '"$0" policy check "$1" 2>&1', launcher.ASHLAR, file)


@check
def a_lifecycle_rule_needs_no_filter(root):
    rule = {"ID": "all", "Status": "Enabled", "Expiration": {"Days": 1}}
    for sent, stored in [({}, {"Filter": {}}), ({"Prefix": "a/", "Filter": {}}, {"Prefix": "a/"})]:
        root.s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": [rule | sent]})
        equal(root.s3.get_bucket_lifecycle_configuration(Bucket="data")["Rules"], [rule | stored])


def sealed(scheme, plain, password):
    """The SDK writes only scheme 0."""
    salt, nonce = bytes(32), bytes(8)
    if scheme == 1:
        cipher = partial(ChaCha20_Poly1305.new, key=crypto._generate_key(password.encode(), salt))
    else:
        cipher = partial(AES.new, hashlib.pbkdf2_hmac("sha256", password.encode(), salt, 8192), AES.MODE_GCM)
    fragment = cipher(nonce=nonce + b"\1\0\0\0")
    fragment.update(b"\x80" + cipher(nonce=bytes(12)).digest())
    return salt + bytes([scheme]) + nonce + b"".join(fragment.encrypt_and_digest(plain))


@check
def bodies_are_decrypted_and_bad_input_is_refused(root):
    def add(name, encrypt):
        with mock.patch("minio.minioadmin.encrypt", encrypt):
            root.user_add(name, SECRET)

    add("chacha", partial(sealed, 1))
    add("pbkdf2", partial(sealed, 2))
    add("long", lambda plain, secret: crypto.encrypt(plain.ljust(32768), secret))
    fails("damaged", add, "cut", lambda plain, secret: crypto.encrypt(plain.ljust(32768), secret)[:-16400])
    fails("damaged", add, "wrong", lambda plain, _: sealed(2, plain, "another secret"))
    fails("damaged", add, "unknown", partial(sealed, 3))
    fails("8 to 256 bytes", root.user_add, "short", "7 bytes")
    fails("already exists", root.user_add, "LONG", SECRET)
    equal(sorted(json.loads(root.user_list())), ["chacha", "long", "pbkdf2"])
    root.service_account("large", policy=reading(*(letter * 430 for letter in "abcdefghijklmnopqrst")))
    assert len(root.get_service_account("large")) > 16384, "the response must have two fragments"
    fails("in the future", root.add_service_account, expiration="2001-01-01T00:00:00Z")
    fails("XMinioMalformedIAMPolicy", root.add_service_account, policy={"Statement": "all"})
    fails("XMinioAdminNoSuchUser", root.group_add, "staff", ["long", "nobody"])
    equal(json.loads(root.group_list()), [])
    root.policy_set("readonly", user="long")
    fails("detach it first", root.policy_add, "readonly", policy=reading("a"))
    wide = [{"Effect": "Allow", "Action": "*", "Resource": "*", "Sid": str(n)} for n in range(250)]
    fails("the translation exceeds", root.policy_add, "wide", policy={"Statement": wide})
    fails("NoSuchBucket", root.bucket_quota_set, "absent", 1)
    fails("`ashlar account usage`", root.get_data_usage_info)
    fails("SignatureDoesNotMatch", Key(root.node, root.keys[0]).info)
    equal(root.unsigned("admin/v3/info"), 403)


@check
def only_the_operator_can_take_the_paths_away(root):
    for probe in ["live", "ready", "cluster", "cluster/read"]:
        equal([root.unsigned(f"health/{probe}", method) for method in ["GET", "HEAD"]], [200, 200], probe)
    equal(root.unsigned("health/cluster?maintenance=true"), 412)
    issued = json.loads(root.ashlar("account create tenant --json"))
    tenant = Key(root.node, issued["access_key"], issued["secret_key"])
    denied(tenant.info)
    for owner, live in [(tenant, b""), (root, b"object")]:
        owner.s3.create_bucket(Bucket="minio")
        for key, expected in [("health/live", live), ("health/other", b"object")]:
            owner.s3.put_object(Bucket="minio", Key=key, Body=b"object")
            equal(owner.s3.get_object(Bucket="minio", Key=key)["Body"].read(), expected)
            owner.s3.delete_object(Bucket="minio", Key=key)
        owner.s3.delete_bucket(Bucket="minio")
    equal(root.unsigned("health/live"), 200)
    root.node.kill()
    (root.node.dir / "off.toml").write_text('dir = "off"\ndata.disks = ["off-disk"]\ns3.minio_api = false')
    root.node.start("--config", "off.toml").ready()
    equal([root.unsigned("health/live"), root.unsigned("admin/v3/info")], [404, 404])


if __name__ == "__main__":
    main(site)
