"""The commands of `ashlar migrate` and their manual page, against MinIO. Run: test_migration_job.py BINARY [WORD]"""

import contextlib
import json
import shutil
import subprocess

from botocore import UNSIGNED
from deployment import main
from launcher import ASHLAR, ENV, KEYS, TIMEOUT_SECONDS, run, site, wait
from single_node import client
from sources import TARGET, Minio
from suite import allow_everyone, check, content, equal, refused
from test_manual import BLOCK, DOCS

APP = {"access_key": "photo-app", "secret_key": "secret-of-the-photo-app"}
ROOT = KEYS["ASHLAR_ROOT_ACCESS_KEY"], KEYS["ASHLAR_ROOT_SECRET_KEY"]


class Pair:
    """A MinIO server with the bucket `photos`, and an empty ashlar node."""

    def __init__(self, minio, node):
        self.minio, self.node, self.old, self.new = minio, node, minio.s3, node.s3
        self.key = minio.access_key, minio.secret_key
        self.old.create_bucket(Bucket="photos")

    def command(self, *words):
        env = ENV | dict(zip(["ASHLAR_SOURCE_ACCESS_KEY", "ASHLAR_SOURCE_SECRET_KEY"], self.key, strict=True))
        command = ASHLAR, "migrate", *words, "--member", self.node.disks
        return subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)

    def migrate(self, *words):
        done = self.command(*words, "--json")
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    def start(self, *words):
        return self.migrate("start", self.minio.url, *words)

    def fails(self, message, *words):
        done = self.command(*words)
        assert done.returncode == 1 and message in done.stderr, done
        return done.stdout

    def mc(self, *words):
        """Runs mc with the aliases `old` and `new`."""
        stores = [("old", self.key, self.minio.address), ("new", ROOT, self.node.public)]
        aliases = {f"MC_HOST_{name}": f"http://{':'.join(key)}@{address}" for name, key, address in stores}
        return run(TARGET / "tools/bin/mc", "--config-dir", self.minio.dir / "mc", *words, env=self.minio.environment | aliases)

    def until_paused_by(self, cause):
        wait(cause, lambda: cause in (self.migrate("status")["paused"] or ""))

    def buckets(self):
        return {one["name"]: one for one in self.migrate("status")["buckets"]}

    def keys(self, bucket="photos"):
        return [one["Key"] for one in self.new.list_objects_v2(Bucket=bucket).get("Contents", [])]


def reasons(findings):
    return {one["subject"]: one["reason"] for one in findings}


@contextlib.contextmanager
def pair():
    with site() as new_node, Minio() as minio:
        node = new_node().start()
        node.ready()
        yield Pair(minio, node)


@check
def the_manual_page_runs_as_written(at):
    env = ENV | {
        "PATH": f"{ASHLAR.parent}:{ENV['PATH']}",
        "ADMIN_URL": f"http://{at.node.admin}",
        "ROOT_ACCESS_KEY": ROOT[0],
        "ROOT_SECRET_KEY": ROOT[1],
        "MINIO_URL": at.minio.url,
        "MINIO_ROOT_USER": at.minio.access_key,
        "MINIO_ROOT_PASSWORD": at.minio.secret_key,
    }
    at.minio.mc("anonymous", "set", "download", "old/photos/public")
    at.minio.mc("admin", "user", "add", "old", *APP.values())
    at.minio.mc("admin", "policy", "attach", "old", "writeonly", "--user", APP["access_key"])
    objects = {"public/é +.jpg": content("small", 100), "large": content("large", 6 << 20)}
    for key, body in objects.items():
        at.old.put_object(Bucket="photos", Key=key, Body=body, ContentType="image/jpeg", Metadata={"a": "1"})
    script = "".join(code for _, code in BLOCK.findall((DOCS / "deploy/from-minio.md").read_text()))
    output = run("bash", "-euo", "pipefail", "-c", script, env=env)
    assert "finished, 2 versions" in output and "unlisted keys" in output, output
    at.minio.stop()
    equal(at.keys(), sorted(objects))
    for key, body in objects.items():
        copy = at.new.get_object(Bucket="photos", Key=key)
        equal((copy["ContentType"], copy["Metadata"]["a"], copy["Body"].read()), ("image/jpeg", "1", body))
    client(APP, address=at.node.public, signature_version=UNSIGNED).head_object(Bucket="photos", Key="public/é +.jpg")
    app = client(APP, address=at.node.public)
    app.put_object(Bucket="photos", Key="new")
    refused(403, "AccessDenied", app.get_object, Bucket="photos", Key="new")
    assert at.minio.secret_key not in output + at.node.log()


@check
def settings_and_new_buckets_are_refreshed_at_the_switch(at):
    mc = at.minio.mc
    mc("mb", "--with-lock", "old/locked")
    mc("retention", "set", "--default", "governance", "3d", "old/locked")
    mc("version", "enable", "old/photos", "--excluded-prefixes", "tmp/")
    mc("ilm", "rule", "add", "old/photos", "--expire-days", "90", "--expire-all-object-versions")
    mc("ilm", "rule", "add", "old/photos", "--expire-days", "7", "--size-gt", "1KiB")
    mc("ilm", "rule", "add", "old/photos", "--expire-days", "8", "--prefix", "a/", "--tags", "k=v")
    mc("ilm", "rule", "add", "old/photos", "--noncurrent-expire-days", "9", "--expire-delete-marker")
    mc("anonymous", "set", "download", "old/photos")
    at.old.put_object(Bucket="photos", Key="above the quota", Body=bytes(5000))
    at.old.create_multipart_upload(Bucket="photos", Key="open")
    mc("quota", "set", "old/photos", "--size", "1KiB")
    plan = at.migrate("plan", at.minio.url)
    for setting in "s3.strip_leading_slashes", "s3.cors_origins", "s3.ignore_public_read":
        assert setting in str(plan["findings"]), setting
    equal(plan["buckets"][1]["settings"], ["versioning", "lifecycle", "policy", "quota"])
    equal({one["subject"] for one in plan["findings"] if one["bucket"]}, {"versioning", "lifecycle", "open"})
    equal((at.new.list_buckets()["Buckets"], at.migrate("status")["phase"]), ([], "none"))

    at.start("--wait")
    at.new.get_bucket_policy(Bucket="photos")
    mc("mb", "old/early")
    wait("the new bucket", lambda: at.buckets().get("early", {}).get("passes"))
    at.node.ask("job", "pause", "migration")
    mc("mb", "old/late")
    mc("tag", "set", "old/photos", "team=web")
    at.old.delete_bucket_policy(Bucket="photos")
    at.old.put_object(Bucket="late", Key="k")
    at.migrate("switch")
    equal(at.keys("late"), ["k"])
    refused(404, "NoSuchBucketPolicy", at.new.get_bucket_policy, Bucket="photos")
    at.node.ask("job", "resume", "migration")
    equal(at.migrate("finish")["objects"], 2)

    equal(at.new.get_bucket_tagging(Bucket="photos")["TagSet"], [{"Key": "team", "Value": "web"}])
    equal(*(s3.get_object_lock_configuration(Bucket="locked")["ObjectLockConfiguration"] for s3 in (at.new, at.old)))
    _, sized, tagged, _ = at.new.get_bucket_lifecycle_configuration(Bucket="photos")["Rules"]
    equal(sized["Filter"].get("And", sized["Filter"])["ObjectSizeGreaterThan"], 1024)
    equal(tagged["Filter"], {"And": {"Prefix": "a/", "Tags": [{"Key": "k", "Value": "v"}]}})
    refused(403, "QuotaExceeded", at.new.put_object, Bucket="photos", Key="more", Body=b"x")


@check
def bad_sources_and_used_destinations_are_refused(at):
    for command in "switch", "finish", "cancel":
        at.fails("no migration", command)
    at.fails("must have the form", "start", at.minio.url + "/photos")
    at.fails("no such bucket", "start", at.minio.url, "--bucket", "absent")
    at.new.create_bucket(Bucket="photos")
    allow_everyone(at.new, "photos", "s3:GetObject")
    at.fails("has a policy", "start", at.minio.url)
    at.new.delete_bucket_policy(Bucket="photos")
    at.key = ROOT
    at.fails("denied access", "start", at.minio.url)
    at.fails("is this cluster", "start", f"http://{at.node.public}")
    equal(at.migrate("status")["phase"], "none")


@check
def a_cluster_with_the_same_key_and_bucket_is_another_cluster(at):
    with site() as new_node:
        twin = new_node().start()
        twin.ready()

        def share_a_creation_time():
            name = f"twin-{len(at.new.list_buckets()['Buckets'])}"
            for s3 in at.new, twin.s3:
                s3.create_bucket(Bucket=name)
            return any(one in twin.s3.list_buckets()["Buckets"] for one in at.new.list_buckets()["Buckets"])

        wait("two buckets of the same second", share_a_creation_time)
        at.key = ROOT
        at.fails("is this cluster", "start", f"http://{at.node.public}")
        at.migrate("start", f"http://{twin.public}")


@check
def errors_pause_only_the_affected_buckets_until_they_are_resolved(at):
    at.old.create_bucket(Bucket="full")
    at.new.create_bucket(Bucket="full")
    at.node.ask("bucket", "quota", "full", "10")
    for bucket in "full", "photos":
        at.old.put_object(Bucket=bucket, Key="k", Body=bytes(100))
    equal(at.start("--objects-per-second", "50")["objects_per_second"], 50)
    at.until_paused_by("quota")
    wait("the other bucket", lambda: at.buckets()["photos"]["passes"])
    status = f"{ASHLAR} status --member '{at.node.disks}'"
    wait("the cluster's status", lambda: "the migration is paused: bucket full" in subprocess.getoutput(status))
    at.node.ask("bucket", "quota", "full", "none")
    equal(at.migrate("status", "--wait")["objects"], 2)
    at.minio.stop()
    at.until_paused_by("unreachable")
    at.node.kill()
    at.minio.secret_key = "a-rotated-secret"
    at.key = at.minio.access_key, at.minio.secret_key
    at.minio.s3 = at.minio.client(*at.key)
    at.minio.start()
    at.node.start().ready()
    at.until_paused_by("denied access")
    updated = at.start("--bytes-per-second", "1MiB")
    equal((updated["objects_per_second"], updated["bytes_per_second"]), (50, 1 << 20))
    at.migrate("switch")
    final = at.migrate("finish")
    equal((final["objects"], final["bytes"], final["paused"]), (2, 200, None))


@check
def a_skipped_bucket_and_a_late_write_block_the_finish(at):
    at.start("--wait")
    at.fails("has not switched", "finish")
    for s3 in at.new, at.old:
        s3.create_bucket(Bucket="taken")
        s3.put_object(Bucket="taken", Key="k")
    at.migrate("switch", "--wait")
    assert "taken: bucket: skipped" in at.fails("--accept", "finish")
    at.new.delete_object(Bucket="taken", Key="k")
    at.old.put_object(Bucket="photos", Key="late\x1b[2J")
    report = at.fails("--accept", "finish")
    assert "late\\u{1b}[2J" in report and "skipped" not in report, report
    final = at.migrate("finish", "--accept")
    equal([one["subject"] for one in final["findings"] if one["blocking"]], ["late\x1b[2J"])
    equal(at.keys("taken"), ["k"])


@check
def a_bucket_that_is_deleted_at_the_source_does_not_hold_up_the_switch(at):
    at.minio.mc("anonymous", "set", "download", "old/photos")
    at.start("--wait")
    anonymous = client(APP, address=at.node.public, signature_version=UNSIGNED)
    anonymous.list_objects_v2(Bucket="photos")
    at.old.delete_bucket(Bucket="photos")
    at.until_paused_by("no such bucket")
    assert "cancel" not in at.migrate("status")["paused"]
    equal(at.migrate("switch")["buckets"][0]["state"], "skipped")
    refused(403, "AccessDenied", anonymous.list_objects_v2, Bucket="photos")
    at.new.delete_bucket(Bucket="photos")
    assert "no longer has it" in at.fails("--accept", "finish")


@check
def cancelling_keeps_writes_and_a_later_migration_keeps_changed_identities(at):
    at.minio.mc("admin", "user", "add", "old", *APP.values())
    at.start("--wait")
    equal(at.migrate("cancel")["phase"], "cancelled")
    at.node.ask("job", "pause", "migration")
    at.start()
    at.migrate("switch")
    at.new.put_object(Bucket="photos", Key="written here")
    at.fails("--accept", "cancel")
    assert "may be missing" in str(at.migrate("cancel", "--accept")["findings"])
    equal(at.keys(), ["written here"])
    at.node.ask("job", "resume", "migration")
    at.fails("has objects", "start", at.minio.url)

    at.node.ask("key", "rm", APP["access_key"])
    at.old.create_bucket(Bucket="second")
    for key in "a", "a/b":
        at.old.put_object(Bucket="second", Key=key)
    (at.node.dir / "keys").write_text("second/a/b\n")
    at.start("--bucket", "second", "--keys", at.node.dir / "keys")
    at.migrate("switch")
    assert "earlier migration" in str(at.migrate("finish")["findings"])
    equal(at.keys("second"), ["a", "a/b"])
    refused(403, "InvalidAccessKeyId", client(APP, address=at.node.public).list_buckets)


@check
def a_restored_cluster_resumes_only_after_confirmation(at):
    at.start("--wait")
    at.node.ask("cluster", "snapshot", "save", "backup")
    at.node.kill()
    shutil.rmtree(at.node.dir / "d1/node/meta")
    at.node.ask("cluster", "snapshot", "restore", "backup")
    at.old.put_object(Bucket="photos", Key="k")
    at.node.start().ready()
    at.until_paused_by("confirm-restore")
    equal(at.keys(), [])
    at.node.ask("cluster", "confirm-restore")
    wait("the copy", at.keys)


@check
def mc_anonymous_edits_a_migrated_policy_as_it_does_in_minio(at):
    paths = {"photos": "public", "parts/a/": "download", "parts/b/": "upload", "parts/c/": "public"}
    at.old.create_bucket(Bucket="parts")
    at.old.put_object(Bucket="parts", Key="a/k")
    at.minio.mc("admin", "user", "add", "old", *APP.values())
    for path, permission in paths.items():
        at.mc("anonymous", "set", permission, f"old/{path}")
    at.start()
    at.migrate("switch")
    at.migrate("finish")

    def permission_of(path):
        return json.loads(at.mc("anonymous", "get", "--json", path))["permission"]

    equal({path: permission_of(f"new/{path}") for path in paths}, paths)
    anonymous = client(APP, address=at.node.public, signature_version=UNSIGNED)
    for path in "photos", "parts/c/":
        for alias in "old", "new":
            at.mc("anonymous", "set", "none", f"{alias}/{path}")
        equal(permission_of(f"new/{path}"), permission_of(f"old/{path}"))
        place = {"Bucket": path.split("/")[0], "Key": "c/k"}
        at.new.put_object(**place)
        for call in anonymous.get_object, anonymous.put_object, anonymous.delete_object:
            refused(403, "AccessDenied", call, **place)
        for call in anonymous.get_object, anonymous.delete_object:
            refused(403, "AccessDenied", call, **place, VersionId="null")
        for call in anonymous.list_objects_v2, anonymous.list_object_versions:
            refused(403, "AccessDenied", call, Bucket=place["Bucket"], Prefix="c/")
    anonymous.get_object(Bucket="parts", Key="a/k", VersionId="null")
    anonymous.put_object(Bucket="parts", Key="b/k", Tagging="a=1")
    refused(403, "AccessDenied", client(APP, address=at.node.public).get_object, Bucket="parts", Key="a/k")


@check
def a_restart_under_another_url_removes_users_and_another_source_names_them(at):
    at.minio.mc("admin", "user", "add", "old", *APP.values())
    at.start("--wait")
    at.migrate("cancel")
    at.minio.mc("admin", "user", "rm", "old", APP["access_key"])
    with Minio() as other:
        Pair(other, at.node).start("--wait")
        assert "not refreshed" in reasons(at.migrate("cancel")["findings"])['user "photo-app"']
    status = at.migrate("start", f"http://localhost:{at.minio.port}", "--wait")
    equal(reasons(status["identity_changes"])['user "photo-app"'], "removed")
    refused(403, "InvalidAccessKeyId", client(APP, address=at.node.public).list_buckets)


@check
def the_switch_lists_changed_identities_and_the_finish_names_later_changes(at):
    for name in "stopped", "leaver":
        at.minio.mc("admin", "user", "add", "old", name, APP["secret_key"])
    equal(at.start("--wait")["identity_changes"], [])
    at.minio.mc("admin", "user", "disable", "old", "stopped")
    report = at.command("switch").stdout
    assert 'user "stopped": disabled' in report and "leaver" not in report, report
    at.minio.mc("admin", "user", "rm", "old", "leaver")
    at.minio.mc("anonymous", "set", "download", "old/photos")
    findings = at.migrate("finish")["findings"]
    assert "removed at the source" in reasons(findings)['user "leaver"']
    equal([one["subject"] for one in findings if one["bucket"]], ["policy"])


@check
def a_recreated_bucket_loses_its_lock_and_versioning(at):
    at.minio.mc("mb", "--with-lock", "old/locked")
    at.minio.mc("version", "enable", "old/photos")
    versions = {name: at.old.put_object(Bucket=name, Key="old")["VersionId"] for name in ("locked", "photos")}
    at.minio.mc("retention", "set", "--default", "compliance", "1y", "old/locked")
    at.start("--wait")
    for name, version in versions.items():
        at.old.delete_object(Bucket=name, Key="old", VersionId=version)
        at.old.delete_bucket(Bucket=name)
        at.old.create_bucket(Bucket=name)
        at.old.put_object(Bucket=name, Key="new")
    at.migrate("switch")
    equal({one["bucket"] for one in at.migrate("finish")["findings"] if "recreated" in one["reason"]}, set(versions))
    for name in versions:
        equal((at.keys(name), at.new.get_bucket_versioning(Bucket=name).get("Status")), (["new"], None))
        refused(404, "ObjectLockConfigurationNotFoundError", at.new.get_object_lock_configuration, Bucket=name)


@check
def an_open_upload_is_reported_once_and_a_lost_source_leads_to_cancel(at):
    at.old.create_bucket(Bucket="other")
    for bucket in "other", "photos", "photos":
        at.old.create_multipart_upload(Bucket=bucket, Key=f"in {bucket}")
    for report in at.migrate("plan", at.minio.url), at.start("--wait"):
        found = [(one["bucket"], one["subject"]) for one in report["findings"] if one["bucket"]]
        equal(found, [("other", "in other"), ("photos", "in photos")])
    at.node.ask("job", "pause", "migration")
    at.migrate("switch")
    at.new.put_object(Bucket="photos", Key="written here")
    at.minio.stop()
    at.node.ask("job", "resume", "migration")
    at.until_paused_by("`ashlar migrate cancel --accept`")
    at.migrate("cancel", "--accept")
    equal(at.keys(), ["written here"])


@check
def finish_names_each_of_many_open_uploads_once(at):
    at.old.create_bucket(Bucket="other")
    uploads = [("other", f"a{number:03}") for number in range(201)] + [("photos", "z")]
    for bucket, key in uploads:
        at.old.create_multipart_upload(Bucket=bucket, Key=key)
    at.start()
    at.migrate("switch")
    findings = at.migrate("finish")["findings"]
    equal(sorted((one["bucket"], one["subject"]) for one in findings if "an open multipart" in one["reason"]), uploads)


@check
def a_late_deletion_is_reported_once_unless_a_key_is_unnamed(at):
    at.old.create_bucket(Bucket="used")
    places = [{"Bucket": bucket, "Key": key} for bucket in ("photos", "used") for key in "ab"]
    for place in places:
        at.old.put_object(**place)
    at.start("--wait")
    at.node.ask("job", "pause", "migration")
    at.migrate("switch")
    for place in places:
        at.old.delete_object(**place)
    at.new.put_object(Bucket="used", Key="b")
    at.node.ask("job", "resume", "migration")
    found = [(one["bucket"], one["subject"]) for one in at.migrate("finish")["findings"] if "deletion was" in one["reason"]]
    equal(sorted(found), [("photos", "a"), ("photos", "b"), ("used", "a"), ("used", "one or more objects")])


if __name__ == "__main__":
    main(pair)
