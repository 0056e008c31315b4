"""Set-up files with `apply`, `export`, `server --provision` and MINIO_DEFAULT_BUCKETS: test_provision.py BINARY [WORD]."""

import json
import subprocess

import boto3
import urllib3
from botocore.client import Config
from deployment import certificate, main
from launcher import ASHLAR, ENV, KEYS, client, peers, site, wait
from suite import check, equal, refused
from webhooks import Webhook

ENV["AWS_EC2_METADATA_DISABLED"] = "true"
SECRETS = {"APP_SECRET": "app-private-value", "TEAM_SECRET": "team-private-value", "HOOK_TOKEN": "hook-private-value"}
SMALL = """
[buckets.photos]
versioning = true
history = "2d"

[users.app]
policies = ["readwrite"]
keys = [{ access_key = "app", secret_key = { env = "APP_SECRET" } }]
"""
FULL = """
[policies.photos.document]
Statement = [{ Effect = "Allow", Action = "s3:*", Resource = ["arn:aws:s3:::photos", "arn:aws:s3:::photos/*"] }]

[groups.staff]
policies = ["photos"]

[users.app]
groups = ["staff"]
inline_policies.list = '{"Statement": {"Effect": "Allow", "Action": "s3:ListAllMyBuckets", "Resource": "*"}}'
keys = [{ access_key = "app", secret_key = { env = "APP_SECRET" }, expires = 2090-01-31 }]

[kms_keys.archive]
restricted = true

[targets.hook]
url = "HOOK_URL"
password = { env = "HOOK_TOKEN" }

[buckets.photos]
versioning = true
history = "2d"
snapshots = { every = "1d", keep = 3 }
change_feed = "2d"
quota = "1GiB"
compression = "zstd"
profile = "1+0"
anonymous = "read"
tags = { team = "web" }
cors = [{ origins = ["https://example.com"], methods = ["GET"] }]
website = { index = "index.html" }
lifecycle = [{ prefix = "tmp/", expire_days = 7 }]
notifications = [{ target = "hook", events = ["s3:ObjectCreated:*"] }]
transforms = { small = "hook" }
access_log = { bucket = "audit.logs", prefix = "photos/" }
inventories = [{ id = "all", bucket = "audit.logs", format = "CSV", frequency = "Weekly", versions = "All" }]

[buckets."audit.logs"]
object_lock = { mode = "GOVERNANCE", days = 1 }
public_access_block = { block_public_policy = true }
object_ownership = "BucketOwnerPreferred"

[accounts.team]
limits = { requests_per_second = 500 }
quota = { stored_bytes = "1GiB" }
keys = [{ access_key = "team", secret_key = { env = "TEAM_SECRET" } }]

[accounts.team.users.reader]

[accounts.team.buckets.reports]
history = "1d"
policy = '''{"Statement": {"Effect": "Allow", "Principal": {"AWS": "arn:aws:iam::${account:team}:user/reader"},
  "Action": "s3:GetObject", "Resource": "arn:aws:s3:::reports/*"}}'''
"""


def write(node, text):
    (node.dir / "setup.toml").write_text(text)
    return node.dir / "setup.toml"


def apply(node, text, *flags, **env):
    command = ASHLAR, "apply", write(node, text), *(flags if "--endpoint" in flags else (*flags, "--member", node.disks))
    done = subprocess.run(command, env=ENV | SECRETS | env, capture_output=True, text=True, timeout=120, check=False)
    assert "private-value" not in done.stdout + done.stderr, done
    return done


def changes(node, text, *flags, **env):
    done = apply(node, text, "--json", *flags, **env)
    equal(done.returncode, 0, done.stderr)
    return [change["description"] for change in json.loads(done.stdout)["changes"]]


def s3_as(node, key, secret):
    config = Config(retries={"total_max_attempts": 1}, proxies={})
    return boto3.client("s3", "us-east-1", endpoint_url=f"http://{node.public}", aws_access_key_id=key, aws_secret_access_key=secret, config=config)


def status(address, path, method="GET"):
    try:
        return urllib3.request(method, f"http://{address}{path}", retries=False, timeout=10).status
    except urllib3.exceptions.HTTPError:
        return None


def health(node):
    try:
        return urllib3.request("GET", f"http://{node.admin}/health/ready", retries=False, timeout=10).json()
    except urllib3.exceptions.HTTPError:
        return {"reasons": []}


def buckets(s3):
    return [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]


def audited_writes(node):
    """The changes in the audit log, which has them all once it has a later request."""
    marker = f"marker-{(node.dir / 'audit').stat().st_size}"
    status(node.public, f"/{marker}")
    wait("the audit log", lambda: marker in (node.dir / "audit").read_text(), interval=0.05)
    events = [json.loads(line) for line in (node.dir / "audit").read_text().splitlines()]
    return [event for event in events if event["method"] != "GET" and event["operation"] != "/provision"]


@check
def a_file_is_applied_once_and_its_export_reproduces_it(new):
    node, copy = new().start("--audit-log=audit"), new().start()
    with Webhook() as hook:
        text = FULL.replace("HOOK_URL", hook.start().url)
        plan = changes(node.ready(), text, "--dry-run")
        equal(audited_writes(node), [])
        equal(changes(node, text), plan)
        writes = audited_writes(node)
        assert {"CreateBucket", "PutBucketCors", "/keys/create"} <= {event["operation"] for event in writes}, writes
        equal(apply(node, "\ufeff" + text.replace("\n", "\r\n")).stdout, "No changes.\n")
        equal(audited_writes(node), writes)

        app = s3_as(node, "app", SECRETS["APP_SECRET"])
        app.put_object(Bucket="photos", Key="a", Body=b"a")
        refused(403, "AccessDenied", app.list_objects_v2, Bucket="audit.logs")
        equal([status(node.public, path) for path in ("/photos/a", "/photos")], [200, 403])
        equal(wait("the event", hook.acknowledged, interval=0.05)[0].headers["authorization"], "Bearer hook-private-value")
        equal(buckets(s3_as(node, "team", SECRETS["TEAM_SECRET"])), ["reports"])
        equal(node.s3.get_bucket_lifecycle_configuration(Bucket="photos")["Rules"][0]["Filter"], {"Prefix": "tmp/"})

        exported = node.ask("export")
        assert "private-value" not in exported and "Not exported" not in exported, exported
        equal(changes(node, exported), [])
        assert "the variable SECRET_KEY_APP is not set" in apply(copy.ready(), exported).stderr
        secrets = {
            "SECRET_KEY_APP": SECRETS["APP_SECRET"],
            "SECRET_TEAM_KEY_TEAM": SECRETS["TEAM_SECRET"],
            "SECRET_TARGET_HOOK_URL": hook.url,
            "SECRET_TARGET_HOOK_PASSWORD": SECRETS["HOOK_TOKEN"],
            "SECRET_TARGET_HOOK_SIGNING_SECRET": "whsec_" + "A" * 32,
        }
        equal(sorted(changes(copy, exported, **secrets)), sorted(plan))
        equal(copy.ask("export"), exported)
        equal(changes(copy, text), [])
        moved = exported.replace("[targets.hook]", "[targets.hook]\nca = 'changed'")
        assert "SECRET_TARGET_HOOK_PASSWORD is not set" in apply(node, moved).stderr


@check
def updates_change_only_what_is_mentioned_and_bad_files_nothing(new):
    node = new().start().ready()
    changes(node, SMALL)
    node.s3.put_bucket_tagging(Bucket="photos", Tagging={"TagSet": [{"Key": "by", "Value": "hand"}]})
    before = node.ask("export")
    for bad, message in [
        ("[buckets.photos]\nversoning = true", "unknown key"),
        ("[buckets.photos]\nhistory = '1d'", "would erase"),
        ("[buckets.photos]\nversioning = false", "cannot be switched off"),
        ("[buckets.photos]\nprofile = '8+3'", "disks"),
        ("[buckets.photos]\nencryption.algorithm = 'AES256'", "master-key export"),
        ("[users.app]\npolicies = ['absent']", "absent"),
        ("[users.other]\nkeys = [{ access_key = 'app', secret_key.env = 'APP_SECRET' }]", "another owner"),
        ("[users.other]\nkeys = [{ access_key = 'admin', secret_key.env = 'APP_SECRET' }]", "already in use"),
        ("[users.other]\nkeys = [{ access_key = 'new', secret_key = 'a-private-value' }]", "must be { env"),
        ("[accounts.team]\nbuckets.photos = {}", "another account"),
        ("\ntargets.bad.url = 'ftp://user:a-private-value@127.0.0.1'", "URL"),
    ]:
        done = apply(node, f"{bad}\n[buckets.fresh]\n[users.fresh]")
        assert done.returncode == 1 and "setup.toml:2: " in done.stderr and message in done.stderr, done
    equal(node.ask("export"), before)

    (node.dir / "secret").write_text("new-private-value\n")
    node.ask("master-key", "export", "master.key")
    update = SMALL.replace('env = "APP_SECRET"', 'file = "secret"').replace("readwrite", "readonly")
    update = update.replace('history = "2d"', "encryption = { algorithm = 'aws:kms', kms_key = 'main' }") + "[kms_keys.main]"
    expected = ["attach policy readonly to user app", "create KMS key main", "detach policy readwrite from user app"]
    equal(changes(node, update), [*expected, "set encryption of bucket photos", "replace the secret of key app"])
    equal(node.s3.put_object(Bucket="photos", Key="a", Body=b"a")["ServerSideEncryption"], "aws:kms")
    refused(403, "SignatureDoesNotMatch", s3_as(node, "app", SECRETS["APP_SECRET"]).list_buckets)
    refused(403, "AccessDenied", s3_as(node, "app", "new-private-value").put_object, Bucket="photos", Key="b")
    equal(changes(node, "[buckets.photos]\ntags = false\nhistory = '2d'"), ["remove tags of bucket photos"])
    refused(404, "NoSuchTagSet", node.s3.get_bucket_tagging, Bucket="photos")


@check
def each_change_needs_the_permission_of_its_caller(new):
    node = new().start("--audit-log=audit").ready()
    grant = "[users.app]\ninline_policies.own.Statement = { Effect = 'Allow', Action = ['admin:Provision', 's3:CreateBucket'], Resource = '*' }"
    remote, key = ("--endpoint", f"http://{node.admin}"), {"ASHLAR_ACCESS_KEY": "app", "ASHLAR_SECRET_KEY": SECRETS["APP_SECRET"]}
    changes(node, SMALL.replace("readwrite", "readonly"))
    assert "admin:Provision" in apply(node, "[buckets.own]", *remote, **key).stderr
    changes(node, grant)
    before = node.ask("export")
    for text in "[users.app]\npolicies = ['consoleAdmin']", "[accounts.team]", "[buckets.photos]\nquota = 1", "[buckets.photos]\nanonymous = 'public'":
        done = apply(node, text, *remote, **key)
        assert done.returncode == 1 and "setup.toml:" in done.stderr, done
    equal(node.ask("export"), before)
    guess = "users.app.keys = [{ access_key = 'app', secret_key.env = 'GUESS' }]"
    right, wrong = (apply(node, guess, "--dry-run", *remote, **key, GUESS=one) for one in (SECRETS["APP_SECRET"], "a-wrong-guess"))
    equal((right.returncode, right.stderr), (1, wrong.stderr))
    equal(changes(node, "[buckets.own]", *remote, **key), ["create bucket own"])
    last = audited_writes(node)[-1]
    equal((last["operation"], last["access_key"]), ("CreateBucket", "app"))


@check
def replication_rules_are_added_and_never_removed(new):
    node, remote = new().start(), new().start(MINIO_DEFAULT_BUCKETS="copies")
    text = f"""
        targets.remote = {{ url = "http://{remote.public}", access_key = "admin", password.env = "ASHLAR_ROOT_SECRET_KEY" }}
        buckets.photos.replication = [{{ target = "remote", bucket = "copies" }}]"""
    remote.ready()
    equal(changes(node.ready(), text)[-1], "replicate bucket photos to remote/copies")
    for same in text, node.ask("export"), "buckets.photos.replication = []":
        equal(changes(node, same), [])
    node.s3.put_object(Bucket="photos", Key="a", Body=b"a")
    wait("the replica", lambda: remote.s3.list_objects_v2(Bucket="copies")["KeyCount"], interval=0.1)


@check
def a_step_that_keeps_failing_blocks_no_key_and_undoes_no_revocation(new):
    node, remote = new(), new()
    text = SMALL.replace("versioning = true", "anonymous = 'read'\nreplication = [{ target = 'remote' }]")
    text += f"[targets.remote]\nurl = 'http://{remote.public}'\naccess_key = 'admin'\npassword.env = 'ASHLAR_ROOT_SECRET_KEY'"
    node.start("--provision", write(node, text), **SECRETS).says("cannot replicate")
    s3_as(node, "app", SECRETS["APP_SECRET"]).put_object(Bucket="photos", Key="a", Body=b"a")
    node.s3.delete_bucket_policy(Bucket="photos")
    remote.start(MINIO_DEFAULT_BUCKETS="photos")
    node.says("setup.toml was applied")
    equal(status(node.public, "/photos/a"), 403)
    assert "setup.toml: create key app" in node.log()


@check
def an_export_keeps_a_deny_and_grants_nothing_to_a_namesake(new):
    node = new().start().ready()
    changes(node, "[accounts.team]\nlimits.requests_per_second = 4\n" + "".join(f"buckets.bucket-{n} = {{}}\n" for n in range(10)))
    (team,) = (one["id"] for one in json.loads(node.ask("account", "ls", "--json"))["accounts"] if one["name"] == "team")
    changes(node, f"""
        users.bob.inline_policies.own.Statement = {{ Effect = "Deny", Action = "s3:*", Resource = "arn:aws:s3:::audit-{team}/*" }}
        users.eve = {{}}
        buckets.shared.policy.Statement = {{ Effect = "Allow", Action = "s3:GetObject", Resource = "arn:aws:s3:::shared/*", Principal.AWS = "arn:aws:iam::000000000000:user/eve" }}""")
    node.ask("user", "rm", "eve")
    changes(node, "[users.eve]")
    exported = node.ask("export")
    assert f"audit-{team}/*" in exported and "names a deleted user" in exported, exported
    equal(changes(node, exported), [])


@check
def nodes_that_start_together_are_ready_only_with_their_set_up(new):
    nodes = [new() for _ in range(3)]
    file = write(nodes[0], FULL.replace("HOOK_URL", "http://127.0.0.1:1").replace('"1+0"', '"default"'))
    for node in nodes:
        node.start(peers(nodes), "--provision", file, MINIO_DEFAULT_BUCKETS="one,two:download", **SECRETS)
    probes = "/minio/health/live", "/minio/health/ready", "/minio/health/cluster"
    for node, probe in zip(nodes, probes, strict=True):
        wait(probe, lambda node=node, probe=probe: status(node.public, probe) == 200, interval=0.02)
        equal(buckets(s3_as(node, "app", SECRETS["APP_SECRET"])), ["audit.logs", "one", "photos", "two"])
        equal([status(node.public, path) for path in ("/one", "/two")], [403, 200])
    equal(changes(nodes[0], file.read_text()), [])
    equal(nodes[0].ask("export").count("access_key"), 2)
    for node in nodes:
        assert "private-value" not in node.log() and "is ignored" not in node.log(), node.log()


@check
def a_conflict_keeps_an_empty_cluster_unready_but_takes_no_objects_offline(new):
    node = new()
    node.start("--provision", write(node, "[buckets.photos]\nquota = ")).says("setup.toml:2: ")
    equal(node.process.wait(), 1)
    equal({path.name for path in node.dir.iterdir()}, {"log", "setup.toml"})

    node.start(ASHLAR_PROVISION=str(write(node, SMALL.replace("readwrite", "later"))), **SECRETS)
    wait("the reason", lambda: any("setup.toml:7: " in reason for reason in health(node)["reasons"]), interval=0.05)
    equal([status(node.admin, f"/health/{name}") for name in ("live", "ready", "serves")], [200, 503, 503])
    equal((status(node.public, "/minio/health/live"), buckets(node.s3)), (503, []))
    changes(node, "policies.later.document.Statement = { Effect = 'Allow', Action = 's3:*', Resource = '*' }")
    node.ready().s3.put_object(Bucket="photos", Key="a", Body=b"a")

    node.stop()
    node.start("--provision", write(node, SMALL.replace("2d", "1d") + "[buckets.fresh]"), **SECRETS).ready()
    assert any("setup.toml:4: " in remark for remark in health(node)["remarks"]), health(node)
    assert "setup.toml:4: " in node.ask("status")
    equal(buckets(node.s3), ["photos"])

    node.ask("key", "rm", "app")
    node.ask("bucket", "history", "photos", "--keep", "1d", "--accept")
    node.says("changes are pending")
    refused(403, "InvalidAccessKeyId", s3_as(node, "app", SECRETS["APP_SECRET"]).list_buckets)
    text = (node.dir / "setup.toml").read_text()
    assert "create key app for user app" not in changes(node, text.replace("}]", ", active = false }]"))
    equal(changes(node, text), ["create key app for user app"])
    wait("the end of the remark", lambda: not health(node)["remarks"], interval=0.1)


@check
def a_restart_applies_changes_with_tls_and_a_rotated_root_key(new):
    node = new()
    chain, key = certificate(node.dir / "tls", node.public.partition(":")[0])
    flags = "--tls-cert", chain, "--tls-key", key, "--provision", write(node, SMALL)
    node.start(*flags, **SECRETS).ready()
    equal(buckets(client(node.public, chain)), ["photos"])
    node.ask("cluster", "rotate-root-key")
    node.stop()
    node.start(*flags, **SECRETS).ready().says("setup.toml is unchanged")
    node.kill()
    write(node, SMALL + "[buckets.added]")
    node.start(*flags, **SECRETS).ready()
    assert "[buckets.added]" in node.ask("export")
    assert KEYS["ASHLAR_ROOT_SECRET_KEY"] not in node.log()


if __name__ == "__main__":
    main(site)
