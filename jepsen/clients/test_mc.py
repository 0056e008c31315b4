"""Runs the same mc commands against MinIO and ashlar: test_mc.py BINARY [NAME]."""

import functools
import json
import os
import shlex
import subprocess

import launcher
import urllib3
from deployment import main
from launcher import KEYS, TIMEOUT_SECONDS, wait
from sources import TARGET, Minio
from suite import check, equal
from webhooks import Webhook

SECRET = "secret-key"


class Mc:
    """The alias `s` signs as the root, and the aliases `ann` and `app` with those keys."""

    def __init__(self, directory, address, access_key, secret_key):
        self.dir, self.address = directory, address
        keys = {"s": f"{access_key}:{secret_key}", "ann": f"ann:{SECRET}", "app": f"app:{SECRET}"}
        self.env = os.environ | {f"MC_HOST_{alias}": f"http://{key}@{address}" for alias, key in keys.items()}
        (directory / "file").write_text("text")
        statement = {"Effect": "Allow", "Action": ["s3:Get*", "s3:ListBucket"], "Resource": ["arn:aws:s3:::data/*"]}
        (directory / "read.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))

    def __call__(self, line, prints="", fails=False, stdin=""):
        command = [TARGET / "tools/bin/mc", "--config-dir", "mc", *shlex.split(line)]
        done = subprocess.run(command, input=stdin, cwd=self.dir, env=self.env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
        output = done.stdout + done.stderr
        assert done.returncode == fails and prints in output, f"mc {line} on {self.address}: {output}"
        return done.stdout

    def json(self, line):
        return json.loads(self(f"--json {line}"))

    def unsigned(self, path, method="GET"):
        with urllib3.PoolManager() as http:
            return http.request(method, f"http://{self.address}/{path}", retries=False, timeout=60).status


def mc_of(node):
    return Mc(node.dir, node.public, KEYS["ASHLAR_ROOT_ACCESS_KEY"], KEYS["ASHLAR_ROOT_SECRET_KEY"])


def on_both(script):
    @functools.wraps(script)
    def run(new_node):
        node = new_node().start()
        mc_of(node)("ready s", "is ready")
        node.ask("master-key", "export", "master.key")
        with Minio(MINIO_KMS_SECRET_KEY=f"default:{'A' * 43}=") as minio:
            for mc in [mc_of(node), Mc(minio.dir, minio.address, minio.access_key, minio.secret_key)]:
                mc("mb s/data")
                mc("cp file s/data/file")
                script(mc)

    return check(run)


@on_both
def generated_scrape_jobs(mc):
    for kind in "", "node", "bucket", "resource", "--api-version v3", "system --api-version v3":
        words = mc(f"admin prometheus generate s {kind}").split()
        token, path = (words[words.index(key) + 1] for key in ("bearer_token:", "metrics_path:"))
        page = urllib3.request("GET", f"http://{mc.address}{path}", headers={"Authorization": f"Bearer {token}"}, timeout=60)
        equal((page.status, page.headers["Content-Type"].split(";")[0], mc.unsigned(path[1:])), (200, "text/plain", 403), kind)


@on_both
def users_groups_and_policies(mc):
    mc(f"admin user add s ann {SECRET}")
    mc("cat ann/data/file", fails=True)
    mc("admin policy create s read read.json")
    mc("admin policy info s read --policy-file copy.json")
    mc("admin policy create s read copy.json")
    assert {"read", "consoleAdmin", "diagnostics", "readonly", "readwrite", "writeonly"} <= set(mc("admin policy ls s").split())
    for _ in range(2):
        mc("admin policy attach s read --user ann")
    mc("ls ann/data", "file")
    mc("cp file ann/data/new", fails=True)
    equal(mc("admin user ls s").split(), ["enabled", "ann", "read"])
    mc("admin group add s staff ann")
    mc("admin policy attach s consoleAdmin --group staff")
    equal(mc.json("admin user info s ann")["memberOf"], [{"name": "staff", "policies": ["consoleAdmin"]}])
    equal(mc.json("admin group info s staff")["members"], ["ann"])
    equal(mc.json("admin policy entities s --policy read")["result"]["policyMappings"][0]["users"], ["ann"])
    mc("admin policy entities s --user ann", "consoleAdmin")
    mc("admin policy entities s", "staff")
    mc("admin user policy s ann", "arn:aws:s3:::data/*")
    mc("admin group ls ann", "staff")
    for kind, name in [("user", "ann"), ("group", "staff")]:
        mc(f"admin {kind} disable s {name}")
        mc(f"admin {kind} info s {name}", "disabled")
        mc("cat ann/data/file", fails=True)
        mc(f"admin {kind} enable s {name}")
        mc("cp file ann/data/new")
    mc("admin group rm s staff", fails=True)
    mc("admin group rm s staff ann")
    mc("admin group rm s staff")
    mc("admin policy rm s read", fails=True)
    mc("admin policy detach s read --user ann")
    mc("admin policy rm s read")
    mc("admin user rm s ann")
    for kind, name in [("User", "ann"), ("Group", "staff"), ("Policy", "read")]:
        mc(f"--json admin {kind.lower()} info s {name}", f"XMinioAdminNoSuch{kind}", fails=True)


@on_both
def service_accounts(mc):
    mc(f"admin user add s ann {SECRET}")
    mc("admin policy attach s readwrite --user ann")
    for family, create, owner in [("user svcacct", "add", "s ann"), ("accesskey", "create", "ann"), ("accesskey", "create", "s")]:
        admin, alias = f"admin {family}", owner.split()[0]
        mc(f"{admin} {create} {owner} --access-key app --secret-key {SECRET} --name label")
        mc("cp file app/data/new")
        mc(f"{admin} disable ann app", fails=True)
        mc(f"admin user svcacct info {alias} app", "implied")
        mc(f"{admin} edit s app --policy read.json --description words")
        mc("cp file app/data/new", fails=True)
        mc(f"admin user svcacct info {alias} app --policy", "arn:aws:s3:::data/*")
        mc(f"{admin} ls {owner}", "app")
        mc(f"{admin} disable s app")
        mc("cat app/data/file", fails=True)
        mc(f"{admin} enable s app")
        mc("cat app/data/file", "text")
        mc(f"{admin} edit s app --secret-key another-secret")
        mc("cat app/data/file", fails=True)
        mc(f"{admin} rm {alias} app")
    created = mc.json("admin accesskey create s ann --expiry-duration 24h")
    equal(mc.json(f"admin user svcacct info s {created['accessKey']}")["expiration"], created["expiration"])


@on_both
def bucket_settings(mc):
    for mode, statuses in [("download", [200, 403]), ("upload", [403, 200]), ("public", [200, 200]), ("private", [403, 403])]:
        for place in ["s/data", "s/data/f"]:
            mc(f"anonymous set {mode} {place}")
            equal(mc.json(f"anonymous get {place}")["permission"], mode)
            equal([mc.unsigned("data/file"), mc.unsigned("data/fresh", "PUT")], statuses, mode)
            mc(f"anonymous set none {place}")
    mc("version enable s/data")
    mc("version info s/data", "enabled")
    rules = ["--expire-days 9", "--noncurrent-expire-days 7 --noncurrent-expire-newer 2", "--expire-delete-marker"]
    rules += ["--prefix a/ --tags 'a=b&c=d' --size-gt 1MiB --expire-days 3", "--tags a=b --expire-days 3", "--size-lt 1KiB --expire-days 3"]
    rules += ["--noncurrent-expire-newer 2", "--prefix b/ --noncurrent-expire-days 1 --expire-delete-marker"]
    ids = [mc.json(f"ilm rule add s/data {rule}")["id"] for rule in rules]
    mc(f"ilm rule edit s/data --id {ids[0]} --expire-days 10")
    equal([rule["ID"] for rule in mc.json("ilm rule ls s/data")["config"]["Rules"]], ids)
    mc("ilm rule import s/data", stdin=json.dumps({"Rules": [{"ID": "all", "Status": "Enabled", "Expiration": {"Days": 1}}]}))
    mc("ilm rule export s/data", '"all"')
    mc("ilm rule rm s/data --all --force")
    mc("version suspend s/data")
    for place in ["s/data", "s/data/file"]:
        mc(f"tag set {place} 'a=b&c=d e'")
        equal(mc.json(f"tag list {place}")["tagset"], {"a": "b", "c": "d e"})
        mc(f"tag remove {place}")
    for kind, algorithm in [("sse-s3", "AES256"), ("sse-kms default", "aws:kms")]:
        mc(f"encrypt set {kind} s/data")
        equal(mc.json("encrypt info s/data")["encryption"]["algorithm"], algorithm)
    mc("encrypt clear s/data")
    mc("mb --with-lock s/locked")
    mc("retention set --default governance 1d s/locked")
    mc("cp file s/locked/file")
    mc("retention set governance 2d s/locked/file")
    mc("retention info s/locked/file", "GOVERNANCE")
    mc("retention clear s/locked/file")
    mc("retention clear --default s/locked")
    mc("legalhold set s/locked/file")
    mc("legalhold info s/locked/file", "ON")
    mc("quota set s/data --size 2")
    equal(mc.json("quota info s/data")["quota"], 2)
    mc("cp file s/data/more", fails=True)
    mc("quota clear s/data")
    mc("cp file s/data/more")


@check
def health_and_info_follow_the_cluster(new_node):
    cluster = [new_node() for _ in range(3)]
    launcher.start_all(cluster)
    mc = mc_of(cluster[0])

    def becomes(probe, status):
        wait(f"{probe} to give {status}", lambda: mc.unsigned(f"minio/health/{probe}") == status)

    becomes("cluster?maintenance=true", 200)
    mc("admin info s", "3 drives online, 0 drives offline")
    mc("admin config get s region", "configuration file of `ashlar server`", fails=True)
    mc(f"admin accesskey create s --access-key app --secret-key {SECRET} --name label")
    mc_of(cluster[1])("admin accesskey info app app", "label")
    cluster[2].kill()
    becomes("cluster?maintenance=true", 412)
    mc("ready s", "is ready")
    mc("admin info s", "2 drives online, 1 drive offline")
    cluster[1].kill()
    becomes("cluster", 503)
    equal(mc.unsigned("minio/health/live"), 200)


@on_both
def watch_prints_writes_and_deletes(mc):
    output = mc.dir / "events"
    command = [TARGET / "tools/bin/mc", "--config-dir", "mc", "--json", "watch", "s/data", "--prefix", "logs/"]

    def has_seen(kind, line):
        # mc does not say when it has connected, so the change is repeated.
        mc("cp file 's/data/logs/a b'")
        mc(line)
        events = [json.loads(text)["events"] for text in output.read_text().splitlines()]
        assert all(event["path"].endswith("/data/logs/a b") for event in events), events
        return kind in [event["type"] for event in events]

    with output.open("w") as file, subprocess.Popen(command, cwd=mc.dir, env=mc.env, stdout=file) as watch:
        try:
            wait("a write", lambda: has_seen("s3:ObjectCreated:Put", "cp file s/data/other"))
            wait("a delete", lambda: has_seen("s3:ObjectRemoved:Delete", "rm 's/data/logs/a b'"))
        finally:
            watch.kill()


def exercise_event_rules(mc, hook):
    """Returns what a receiver would use of each message."""
    arn = "arn:minio:sqs::hook:webhook"
    rule = f"s/data {arn} --event put,delete --prefix logs/ --suffix .txt"
    mc("mb s/data")
    mc("event add s/data arn:minio:sqs::absent:webhook", fails=True)
    mc(f"event add s/data {arn}")
    mc("event ls s/data", "s3:ObjectAccessed:*")
    mc("event rm s/data --force")
    equal(mc("event ls s/data"), "")
    mc(f"event add {rule}")
    mc(f"event add {rule}", "overlapping", fails=True)
    mc(f"event add --ignore-existing {rule}")
    listed = mc.json(f"event ls s/data {arn}")
    equal([listed[field] for field in ["arn", "event", "prefix", "suffix"]], [arn, ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"], "logs/", ".txt"])
    for key in ["other.txt", "logs/a.bin"]:
        mc(f"cp file s/data/{key}")
    # MinIO does not order events, so each is awaited.
    for count, line in enumerate(["cp file {}", "tag set {} a=b", "tag remove {}", "rm {}"], 1):
        mc(line.format("'s/data/logs/a b+.txt'"))
        wait("an event", lambda count=count: len(hook.requests) >= count)
    mc(f"event rm {rule}")
    equal(mc("event ls s/data"), "")
    messages = [(one.message["EventName"], one.message["Key"], one.record["eventSource"], one.object["key"]) for one in hook.requests]
    return messages, [hook.requests[0].object[field] for field in ["size", "eTag"]], hook.requests[0].headers["authorization"]


@check
def event_rules_give_a_webhook_the_same_messages(new_node):
    node = new_node().start()
    node.ready()
    with Webhook() as ours, Webhook() as theirs:
        (node.dir / "token").write_text("token")
        node.ask("target", "add", "hook", ours.start().url, "--password-file", "token")
        settings = {"ENABLE": "on", "ENDPOINT": theirs.start().url, "AUTH_TOKEN": "token"}
        with Minio(**{f"MINIO_NOTIFY_WEBHOOK_{name}_hook": value for name, value in settings.items()}) as minio:
            expected = exercise_event_rules(Mc(minio.dir, minio.address, minio.access_key, minio.secret_key), theirs)
        equal(exercise_event_rules(mc_of(node), ours), expected)


@check
def two_mirrors_do_not_copy_their_copies_back(new_node):
    sites = [new_node().start(), new_node().start()]
    mc = mc_of(sites[0])
    mc.env["MC_HOST_t"] = mc_of(sites[1]).env["MC_HOST_s"]
    for alias, node in zip("st", sites):
        node.ready()
        mc(f"mb {alias}/data")
        node.ask("bucket", "feed", "data", "--keep", "1h")

    def mirrored(source, key):
        # mc does not say when it has connected, so the write is repeated.
        source.s3.put_object(Bucket="data", Key=key)
        return all(key in mc(f"ls {alias}/data") for alias in "st")

    command = [TARGET / "tools/bin/mc", "--config-dir", "mc", "mirror", "--quiet", "--active-active"]
    mirrors = [subprocess.Popen([*command, *pair], cwd=mc.dir, env=mc.env, stdout=subprocess.DEVNULL) for pair in [("s/data", "t/data"), ("t/data", "s/data")]]
    try:
        for number, key in enumerate(["ready-s", "ready-t"]):
            wait("a mirror", functools.partial(mirrored, sites[number], key))
        sites[0].s3.put_object(Bucket="data", Key="once", Body=b"text")
        wait("the copy", lambda: "once" in mc("ls t/data"))
        wait("the way back", functools.partial(mirrored, sites[1], "later"))
    finally:
        for mirror in mirrors:
            mirror.kill()
            mirror.wait()
    equal([node.ask("watch", "data", "--once", "--from-oldest").count('"once"') for node in sites], [1, 1])


if __name__ == "__main__":
    main(launcher.site)
