"""Undoing what a key with `s3:*` did: pins, purges, settings, the log and lists of keys. Run: test_undo.py BINARY [WORD]"""

import json
import mmap
import os
import shlex
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlencode

import raw
from suite import CHECKS, check, equal, refused
from tenants import Tenant, allow, deny, main, policy, started, wait
from test_history import ODD_KEYS, PART, Owner, Site, compact, denied, instant, start

# The import has registered the checks of that suite.
CHECKS.clear()
BODY = PART[:20_000]
PAST_DATE = "2020-01-01T00:00:00Z"


def arn(owner, key=None):
    return f"arn:aws:s3:::{owner.bucket}" + ("" if key is None else f"/{key}")


def admin(owner, method, path, status=200, **request):
    request["bucket"] = owner.bucket
    query, body = (f"?{urlencode(request)}", b"") if method == "GET" else ("", json.dumps(request).encode())
    site = SimpleNamespace(endpoints=[f"http://{owner.node.admin}"], region="us-east-1")
    answer = raw.send(site, method, f"/api/v1/buckets/{path}{query}", body=body, keys=owner.keys)
    equal(answer.status, status, answer.body.decode())
    return json.loads(answer.body)


def text(owner, verb, *words, **options):
    return owner.command("bucket", *verb.split(), owner.bucket, *words, **options)


def log(owner, *words):
    return [json.loads(line) for line in text(owner, "log", *words, "--json").splitlines()]


def undo(owner, output, **options):
    owner.command(*shlex.split(output.split("To undo:  ashlar")[1]), **options)


def set_rule(key, **actions):
    rule = {"ID": "unwanted", "Status": "Enabled", "Filter": {}} | actions
    key.s3.put_bucket_lifecycle_configuration(**key.where, LifecycleConfiguration={"Rules": [rule]})


def deny_all(key):
    key.s3.put_bucket_policy(**key.where, Policy=policy(deny("*", [arn(key), arn(key, "*")], Principal="*")))


def protected(site, objects):
    """An owner with a window and the snapshot `good`, and a key with `s3:*`."""
    owner = site.owner(objects, keep="1h")
    owner.ask("snapshot create", "good")
    return owner, owner.user(allow("s3:*"))


@check
def a_pinned_time_outlasts_the_window(site):
    owner, key = protected(site, {"k": b"1"})
    key.put({"k": b"2"})
    moment = instant()
    key.put({"k": b"3"})
    for at, error in (PAST_DATE, "outside"), ("2999-01-01", "future"), ("good", "not a time"), ("", "not a time"):
        owner.ask("snapshot create", "pin", f"--at={at}", fails=error)
    equal(owner.ask("snapshot create", "pin", "--at", moment.isoformat())["pinned_ms"] // 1000, int(moment.timestamp()))
    assert text(owner, "snapshot ls", TZ="UTC").endswith(f"{moment:%F %T} UTC\n")
    owner.ask("history", "--off", "--accept")
    owner.restore("pin")
    equal([owner.state(), owner.state("pin")], [{"k": b"2"}] * 2)


@check
def a_purge_erases_only_what_it_selects(site):
    owner = site.owner(keep="1h")
    good = dict.fromkeys(["a", "b/1", "c", "users/42/a", "users/421"], b"good")
    owner.put(good)
    moment = compact(instant())
    owner.put(dict.fromkeys(good, b"bad"))
    owner.delete(*good)
    purge, after = partial(owner.ask, "history"), f"--purge-after={moment}"
    purge("--purge=users/42/", fails="--purge-prefix")
    purge("--purge-prefix=absent/", fails="nothing to erase")
    for words in ["--purge-prefix="], ["--purge-prefix=", after], ["--purge=", after], ["--purge=a", "--purge-after="], ["--dry-run"]:
        purge(*words, fails="")
    purge("--off", "--accept", "--dry-run", fails="cannot be used")
    for request in {}, {"prefix": ""}, {"key": "a", "prefix": "a"}, {"key": "a", "cursor": "x"}:
        admin(owner, "POST", "history/purge/page", 400, **request)
    equal((purge(after, "--dry-run")["versions"], owner.held()[0]), (5, 10))
    for words, count in (["--purge-prefix=users/42/"], 2), (["--purge=a", after], 1), (["--purge-prefix=b/", after], 1), ([after], 2):
        equal(purge(*words)["versions"], count, words)
    del good["users/42/a"]
    equal(owner.state(moment), good)
    equal([admin(owner, "POST", "history/purge", key="a")["versions"] for _ in range(2)], [1, 0])


@check
def a_purge_names_the_snapshots_that_may_lose_versions(site):
    owner = site.owner(keep="1h")
    owner.ask("snapshot create", "pin", "--at", instant().isoformat())
    owner.put({"k": b"1"})
    owner.ask("snapshot create", "good")
    owner.ask("snapshot create", "later", "--at", instant().isoformat())
    owner.put({"k": b"2"})
    equal(len(log(owner, "--since=pin", "--until=later")), 1)
    for name, error in ("good", "no exact time"), ("typo", "not a time"):
        owner.ask("history", f"--purge-after={name}", fails=error)
    for words in ["--dry-run"], []:
        output = text(owner, "history", "--purge=k", "--purge-after=pin", *words)
        assert "lacks: good, later\n" in output and "delete it, and" in output, output


@check
def the_script_in_the_manual_removes_bad_writes_and_markers(site):
    manual = (Path(__file__).resolve().parents[2] / "docs/use/history.md").read_text()
    script = manual.split("python3 -c '")[1].split("'")[0]
    owner, key = protected(site, {})
    key.set_versioning("Enabled")
    good = dict.fromkeys("ab", b"good")
    key.put(good | {"gone": b"good"})
    key.delete("gone")
    instant()
    key.put({"a": b"bad", "new": b"bad"})
    moment = log(owner)[-2]["before"]
    key.add_markers("b", 1)
    owner.restore(moment)
    environment = os.environ | {"AWS_ENDPOINT_URL": owner.s3.meta.endpoint_url, "AWS_EC2_METADATA_DISABLED": "true"}
    environment |= {"AWS_ACCESS_KEY_ID": owner.keys[0], "AWS_SECRET_ACCESS_KEY": owner.keys[1]}
    changes = text(owner, "log", "--since", moment, "--json")
    subprocess.run([sys.executable, "-c", script, owner.bucket, moment], input=changes, env=environment, text=True, timeout=60, check=True)
    left = owner.s3.list_object_versions(**owner.where)
    equal(([one["Key"] for one in left["DeleteMarkers"]], {one["Size"] for one in left["Versions"]}), (["gone"], {4}))
    equal(owner.state(), good)


@check
def a_past_object_has_no_expiry(site):
    owner, key = protected(site, {"k": b"1"})
    set_rule(key, Expiration={"Days": 10_000})
    for read in owner.s3.get_object, owner.s3.head_object:
        equal(["Expiration" in read(**owner.at(at), Key="k") for at in (None, "good")], [True, False])


@check
def a_carriage_return_ends_a_line_unless_the_list_is_a_key(site):
    owner, key = protected(site, dict.fromkeys(["a", "b", "b\ra"], b"1"))
    key.delete("a", "b")
    restore = partial(text, owner, "restore", "--at=good", "--keys=-")
    restore(input="b\ra", fails="could mean")
    assert "2 written" in restore(input="a\rb\r")


@check
def a_purge_asks_on_a_terminal(site):
    owner, key = protected(site, {"k": b"1"})
    key.delete("k")
    for answer, left in (b"n\n", 1), (b"y\n", 0):
        ours, theirs = os.openpty()
        with open(ours, "r+b", buffering=0) as terminal, open(theirs, "r+b", buffering=0):
            terminal.write(answer)
            done = owner.run("bucket", "history", owner.bucket, "--purge=k", stdin=theirs, stderr=theirs)
            os.write(theirs, b"\nEND\n")
            shown = b"".join(iter(terminal.readline, b"END\r\n"))
        assert b"erases 1 removed version of" in shown and b"lacks: good" in shown, shown
        equal((bool(done.returncode), owner.held()[0]), (bool(left), left))


@check
def a_purge_obeys_the_denies_of_the_caller_but_not_the_bucket_policy(site):
    actions = "history:Manage", "s3:DeleteObject", "s3:DeleteObjectVersion"
    objects = dict.fromkeys(["kept/k", *(f"{action}/k" for action in actions)], b"1")
    owner, key = protected(site, objects)
    key.delete(*objects)
    deny_all(key)
    for action in actions:
        user = owner.user(allow("history:Manage", arn(owner)), deny(action, arn(owner, "kept/*")))
        for word in "--purge=kept/k", "--purge-prefix=kept/", "--purge-prefix=k", f"--purge-after={PAST_DATE}":
            user.ask("history", word, fails=f"denied {action}")
        admin(user, "POST", "history/purge", 403, key="kept/k")
        equal(user.ask("history", f"--purge-prefix={action}/")["versions"], 1)
    equal(owner.held(), (1, 1))


@check
def a_full_quota_prevents_neither_the_restore_nor_the_purge(site):
    for is_versioned in False, True:
        owner, key = protected(site, {"k": BODY})
        Tenant(owner.node).command("bucket", "quota", owner.bucket, str(3 * len(BODY)))
        moment = instant().isoformat()
        if is_versioned:
            key.set_versioning("Enabled")
        for _ in range(2):
            key.put({"k": BODY[::-1]})
        refused(403, "QuotaExceeded", key.put, {"k": BODY})
        output = text(owner, "restore", "--at", moment)
        assert "1 written" in output and "KiB" not in output and "quota" not in output, output
        if is_versioned:
            owner.ask("history", "--purge-after", moment, fails="deleted first")
            for one in log(owner, "--since", moment):
                if one["action"] == "write":
                    owner.s3.delete_object(**owner.where, Key=one["key"], VersionId=one["version_id"])
        output = text(owner, "history", "--purge-after", moment)
        assert "Erased 2 " in output and "incomplete" in output and "before-restore-" in output, output
        owner.put({"a": BODY, "b": BODY})
        equal([owner.read("k"), owner.read("k", "good")], [BODY] * 2)


@check
def the_restore_action_restores_and_erases_nothing(site):
    owner, key = protected(site, {"k": b"good"})
    key.delete("k")
    deny_all(key)
    user = owner.user(allow("history:Restore", arn(owner)), allow(["s3:PutObject", "s3:DeleteObject"], arn(owner, "k*")))
    for caller in owner, user:
        equal(caller.changes("restore", "--at=good", "--prefix=k", "--dry-run"), {"k": (None, 4)})
    equal(owner.changes("snapshot diff", "good"), {"k": (4, None)})
    equal(log(owner)[-1]["setting"], "policy")
    user.ask("restore", "--at=good", "--dry-run", fails="s3:PutObject")
    user.ask("restore", "--at=good", "--key=k", "--settings", fails="s3:DeleteBucketPolicy")
    equal(user.restore("good", "--key=k")["written"], 1)
    for verb, *words in ["history", "--purge=k"], ["history", "--off", "--accept"], ["snapshot rm", "good"], ["snapshot schedule", "--off"]:
        user.ask(verb, *words, fails="history:Manage")
    owner.command("find", owner.bucket, "--at=good", fails="delete-bucket-policy")
    key.ask("log", fails="history:Read")
    denied(owner.read, "k")
    output = text(owner.user(allow(["history:Restore", "s3:*"])), "restore", "--at=good", "--settings")
    equal(owner.read("k"), b"good")
    undo(owner, output)
    denied(owner.read, "k")
    for is_allowed, *statements in [
        (True, allow("history:Manage")),
        (True, allow("history:Restore"), deny("history:Manage")),
        (True, allow("history:*"), {"Effect": "Deny", "NotAction": "history:Manage", "Resource": "*"}),
        (False, allow("history:*"), deny("history:Manage")),
        (False, allow("history:Manage"), deny("history:Restore")),
        (False, allow("s3:*"), {"Effect": "Allow", "NotAction": "iam:*", "Resource": "*"}),
    ]:
        owner.user(*statements).ask("restore", "--cancel", fails=None if is_allowed else "history:Restore")


@check
def a_restore_applies_no_new_default_retention(site):
    owner, key = protected(site, {"k": b"good"})
    key.delete("k")
    key.set_versioning("Enabled")
    lock = {"ObjectLockEnabled": "Enabled"}
    rule = {"Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Years": 99}}}
    key.s3.put_object_lock_configuration(**key.where, ObjectLockConfiguration=lock | rule)
    found = owner.restore("good")["report"]["settings"]
    equal({one["setting"]: one["is_restored"] for one in found}, {"object-lock": False, "versioning": False})
    assert "ObjectLockMode" not in owner.s3.head_object(**owner.where, Key="k")
    assert "cannot be disabled" in text(owner, "restore", "--at=good", "--settings")
    equal(owner.s3.get_object_lock_configuration(**owner.where)["ObjectLockConfiguration"], lock)


@check
def a_setting_that_cannot_be_restored_is_an_error(site):
    owner = site.owner({"k": b"good"})
    owner.s3.put_bucket_tagging(**owner.where, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    owner.ask("snapshot create", "good")
    owner.s3.delete_bucket_tagging(**owner.where)
    owner.delete("k")
    Tenant(owner.node).command("account", "quota", owner.name, "--setting-bytes=1")
    owner.ask("restore", "--at=good", "--settings", fails="settings were not restored: tags")
    equal(owner.state(), {"k": b"good"})


@check
def the_log_shows_who_changed_what_and_the_time_before(site):
    owner, key = protected(site, {})
    tags, states = {"TagSet": [{"Key": "a", "Value": "b"}]}, []
    for change in [
        partial(key.put, {"z": b"1"}),
        partial(key.put, {"z/\x1b": b"22"}),
        partial(key.s3.put_bucket_tagging, **key.where, Tagging=tags),
        partial(key.s3.put_object_tagging, **key.where, Key="z", Tagging=tags),
        partial(key.delete, "z"),
    ]:
        states.append(owner.state())
        instant()
        change()
    found = log(owner)
    expected = [("write", "z"), ("write", "z/\x1b"), ("added", "tags"), ("edit", "z"), ("delete", "z")]
    equal([(one["action"], one["key"] or one["setting"]) for one in found], expected)
    equal({one["principal"] for one in found}, {key.client("sts").get_caller_identity()["Arn"]})
    for line, state in zip(text(owner, "log").splitlines()[1:], states, strict=True):
        assert line.isprintable(), line
        equal(set(owner.changes("snapshot diff", "good", line.split()[1])), set(state))
    since, until = f"--since={found[1]['time']}", f"--until={found[3]['time']}"
    for words, wanted in (["z"], [0, 3, 4]), (["z/"], [1]), ([since, until], [1, 2, 3]), (["--limit=2"], [2, 3, 4]), ([since, "--limit=1"], [1, 2]):
        equal(log(owner, *words), [found[index] for index in wanted], words)
    for words, note in (["--limit=2"], "2 earlier changes"), ([since, "--limit=2"], "1 later change is"), (["nope"], "no change"):
        assert note in owner.run("bucket", "log", owner.bucket, *words).stderr, words
    first = found[0]["time_ms"]
    count = partial(admin, owner, "GET", "history/activity", since_ms=first - 5, until_ms=first + 10**6)
    equal(count(interval_ms=10**6)["intervals"], [{"start_ms": first - 5, "first_ms": first, "writes": 2, "deletes": 1, "edits": 1, "settings": 1}])
    for interval_ms in 0, 1:
        count(400, interval_ms=interval_ms)


@check
def many_delete_markers_on_one_key_hold_up_no_other(site):
    good = dict.fromkeys("abc", b"good")
    owner, key = protected(site, good)
    key.set_versioning("Enabled")
    key.delete("a", "c")
    key.add_markers("b", 2)
    equal(len(log(owner, "b")), 2001)
    equal({one["key"] for one in log(owner, "--limit=20") if one["action"] == "delete-marker"}, set(good))
    page = admin(owner, "GET", "history/log", per_key=10)
    equal(page["truncated_keys"], ["b"])
    equal({one["key"] for one in admin(owner, "GET", "history/log", cursor=page["cursor"])["changes"]}, {"c"})
    owner.restore("good")
    equal([owner.state(), owner.state("good")], [good] * 2)


@check
def a_restore_reads_every_output_of_find(site):
    good = {key: key.encode() for key in [*ODD_KEYS, " two  blanks ", "dir\\new", "e\u0301", '{"key":"x"}']}
    owner, key = protected(site, good)
    key.delete(*good)
    key.write("unlisted")
    for form in [], ["--long"], ["--json"]:
        listed = owner.command("find", owner.bucket, "--at=good", *form)
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write(f"\ufeff{listed}\n{listed}".replace("\n", "\r\n").encode())
            equal(list(owner.changes("restore", "--at=good", "--keys", file.name, "--dry-run")), sorted(good), form)
    output = text(owner, "restore", "--at=good", "--keys=-", input=listed)
    equal(owner.state(), good | {"unlisted": b""})
    undo(owner, output, input=listed)
    equal(owner.keys_at(), ["unlisted"])
    key.write("dir\new")
    for listed, error in ("\n", "no keys"), ("dir\\new", "could mean"), ("k" * 1025, "line 1"):
        text(owner, "restore", "--at=good", "--keys=-", input=listed, fails=error)
    admin(owner, "POST", "restore", 400, at="good", keys=[])


@check
def listed_keys_are_authorised_and_reported_one_by_one(site):
    owner, key = protected(site, dict.fromkeys("abc", b"good"))
    key.delete(*"abc")
    user = owner.user(allow(["s3:*", "history:*"]), deny(["s3:GetObject", "s3:PutObject"], arn(owner, "b")))
    for words in [], [f"--to={owner.bucket}/copy/"]:
        restore = partial(text, user, "restore", "--at=good", "--keys=-", *words)
        restore(input="a\nb\n", fails=arn(owner, "b"))
        restore("--dry-run", input="a\ntypo\n", fails='["typo"]')
        restore(input="c\ntypo\na", fails='["typo"]')
    equal(owner.keys_at(), ["a", "c", "copy/a", "copy/c"])


@check
def the_parts_of_a_long_list_share_one_undo_snapshot(site):
    owner, key = protected(site, {})
    keys = [f"{number:01024}" for number in range(130)]
    key.write(*keys)
    output = text(owner, "restore", "--at=good", "--keys=-", input="\n".join(keys))
    assert "Part 2 of 2" in output and "130 deleted" in output, output
    equal((owner.keys_at(), len(owner.snapshots())), ([], 2))
    undo(owner, output, input="\n".join(keys))
    equal(owner.keys_at(), keys)


@check
def a_past_state_keeps_its_tags_acl_and_storage_class(site):
    owner = site.owner()
    s3, key = owner.s3, owner.user(allow("s3:*"))
    s3.delete_public_access_block(**owner.where)
    s3.put_bucket_ownership_controls(**owner.where, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]})
    for name in "deleted", "edited":
        s3.put_object(**owner.where, Key=name, Body=PART[:200_000], Tagging="a=b")

    def attributes(at=None):
        places = [(owner.at(at) | {"Key": one["Key"]}, one["StorageClass"]) for one in s3.list_objects_v2(**owner.at(at))["Contents"]]
        return [(kind, s3.get_object_tagging(**place)["TagSet"], s3.get_object_acl(**place)["Grants"]) for place, kind in places]

    good = attributes()
    owner.ask("snapshot create", "good")
    for name in "deleted", "edited":
        key.s3.delete_object_tagging(**key.where, Key=name)
        key.s3.put_object_acl(**key.where, Key=name, ACL="public-read")
    key.delete("deleted")
    set_rule(key, Transitions=[{"Date": PAST_DATE, "StorageClass": "GLACIER"}])
    wait("the transition", lambda: attributes()[0][0] == "GLACIER")
    equal(attributes("good"), good)
    owner.restore("good", "--settings")
    equal(attributes(), good)


@check
def a_restore_keeps_public_grants_that_its_source_had_under_a_block(site):
    owner = site.owner()
    s3 = owner.s3
    s3.delete_public_access_block(**owner.where)
    s3.put_bucket_ownership_controls(**owner.where, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]})
    s3.put_object(**owner.where, Key="k", Body=b"good", ACL="public-read")
    owner.ask("snapshot create", "open")
    s3.put_public_access_block(**owner.where, PublicAccessBlockConfiguration={"BlockPublicAcls": True})
    owner.ask("snapshot create", "blocked")
    for source, is_public in ("blocked", True), ("open", False):
        owner.delete("k")
        owner.restore(source)
        equal(any("URI" in one["Grantee"] for one in s3.get_object_acl(**owner.where, Key="k")["Grants"]), is_public)


@check
def restoring_a_setting_needs_the_rights_to_write_it(site):
    owner, _ = protected(site, {"k": b"good"})
    owner.s3.put_bucket_logging(**owner.where, BucketLoggingStatus={"LoggingEnabled": {"TargetBucket": owner.bucket, "TargetPrefix": "logs/"}})
    owner.ask("snapshot create", "logged")
    owner.s3.put_bucket_logging(**owner.where, BucketLoggingStatus={})
    user = owner.user(allow(["history:Restore", "s3:*"]), deny("s3:PutObject", arn(owner, "logs/*")))
    user.ask("restore", "--at=logged", "--key=k", "--settings", fails="s3:PutObject")
    guard = policy(deny("s3:PutBucketTagging", arn(owner), Principal="*"))
    owner.s3.put_bucket_policy(**owner.where, Policy=guard)
    owner.ask("snapshot create", "guarded")
    owner.s3.delete_bucket_policy(**owner.where)
    owner.s3.put_bucket_tagging(**owner.where, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    owner.s3.put_bucket_policy(**owner.where, Policy=guard)
    user.ask("restore", "--at=guarded", "--key=k", "--settings", fails="denies s3:PutBucketTagging")
    owner.restore("guarded", "--key=k", "--settings")
    refused(404, "NoSuchTagSet", owner.s3.get_bucket_tagging, **owner.where)


@check
def a_restore_names_an_expiry_rule_and_can_remove_it(site):
    owner, key = protected(site, {"k": b"good"})
    set_rule(key, Expiration={"Date": PAST_DATE})
    wait("the expiry", lambda: not owner.keys_at())
    equal(log(owner, "k")[-1]["principal"], "lifecycle")
    for words in ["--dry-run"], []:
        output = text(owner, "restore", "--at=good", *words)
        assert "lifecycle was added since that state, last changed at" in output and 'rule "unwanted" will delete' in output, output
    report = owner.restore("good", "--settings")["report"]
    equal(([(one["setting"], one["is_restored"]) for one in report["settings"]], report["warnings"]), ([("lifecycle", True)], []))
    refused(404, "NoSuchLifecycleConfiguration", owner.s3.get_bucket_lifecycle_configuration, **owner.where)
    equal(owner.state(), {"k": b"good"})


@check
def a_restore_warns_of_open_uploads_under_its_prefix(site):
    owner, key = protected(site, {"a/k": b"good", "b/k": b"good"})
    key.s3.create_multipart_upload(**key.where, Key="a/k")
    outputs = [text(owner, "restore", "--at=good", "--dry-run", f"--prefix={prefix}") for prefix in ("a/", "b/")]
    equal(["open multipart uploads" in output for output in outputs], [True, False])


@check
def an_unreadable_object_does_not_hold_up_a_copy(site):
    node, word = started(site.new_node()), b"this content is lost"
    owner = Owner(node).with_bucket()
    owner.put({"a": word * 15_000, "b": b"good"})
    owner.ask("snapshot create", "good")
    node.stop()
    for path in (node.dir / "d1/disk").rglob("*"):
        if path.is_file() and path.stat().st_size:
            with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as data:
                at = 0
                while (at := data.find(word, at)) >= 0:
                    data[at] ^= 1
    started(node)
    owner.ask("restore", "--at=good", f"--to={owner.bucket}/copy/", fails="1 key was not restored")
    equal(([one["key"] for one in owner.await_restore()["problems"]], owner.read("copy/b")), (["a"], b"good"))


@check
def a_copy_leaves_no_open_upload_after_a_crash(site):
    node = started(site.new_node())
    owner = Owner(node).with_bucket()
    etag = owner.put_parts("k", [PART] * 12)
    owner.ask("snapshot create", "good")

    def uploads(prefix):
        return [one["UploadId"] for one in owner.s3.list_multipart_uploads(**owner.where, Prefix=prefix).get("Uploads", [])]

    for prefix in "resumed/", "cancelled/":
        of_client = [owner.s3.create_multipart_upload(**owner.where, Key=f"{prefix}k")["UploadId"]]
        text(owner, "restore", "--at=good", "--keys=-", f"--to={owner.bucket}/{prefix}", "--no-wait", input="k")
        wait("the upload", lambda prefix=prefix: len(uploads(prefix)) > 1, interval=0.005)
        node.kill()
        started(node)
        if prefix == "cancelled/":
            owner.ask("restore", "--cancel")
        wait("the end", lambda: owner.ask("restore", "--status")["state"] in ("finished", "cancelled"))
        equal(uploads(prefix), of_client)
    equal(owner.s3.head_object(**owner.where, Key="resumed/k")["ETag"], etag)


if __name__ == "__main__":
    main(Site, [start])
