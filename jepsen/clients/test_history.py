"""Bucket history, snapshots and restores on one node. Run: test_history.py BINARY [WORD]"""

import base64
import hashlib
import itertools
import json
import os
import time
from datetime import UTC, datetime, timedelta
from functools import partial
from urllib.parse import urlsplit

from suite import check, content, equal, refused
from tenants import SharedSite, Tenant, allow, deny, main, policy, started, wait

AT_HEADER = "x-amz-ashlar-at"
PART = content("part", 5 << 20)
CUSTOMER = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "the customer's key has 32 bytes."}
# boto3 does not encode the key of GetObjectAttributes.
ENCODED_CUSTOMER = CUSTOMER | {
    "SSECustomerKey": base64.b64encode(CUSTOMER["SSECustomerKey"].encode()).decode(),
    "SSECustomerKeyMD5": base64.b64encode(hashlib.md5(CUSTOMER["SSECustomerKey"].encode()).digest()).decode(),
}
ODD_KEYS = ["--help", "../up", "<a>&'\"\\", "a b+%2F?#", "folder/", "line\nbreak\x1b[31m", "z" * 1024, "\u00e9\u202e"]
# SSE-C needs HTTPS or a trusted proxy.
SETTINGS = "s3.trusted_proxies = ['127.0.0.0/8']\ns3.lifecycle_day_seconds = 1"
denied = partial(refused, 403, "AccessDenied")
invalid = partial(refused, 400, "InvalidArgument")
read_only = partial(refused, 405, "MethodNotAllowed")


class Owner(Tenant):
    """A key and its bucket. An argument `at` selects a past state by the bucket's name."""

    def at(self, when=None):
        return {"Bucket": f"{self.bucket}--at--{when}" if when else self.bucket}

    def put(self, objects):
        return [self.s3.put_object(**self.where, Key=key, Body=body).get("VersionId") for key, body in objects.items()]

    def put_parts(self, key, parts, **options):
        place = self.where | {"Key": key}
        place["UploadId"] = self.s3.create_multipart_upload(**place, ChecksumAlgorithm="CRC32", **options)["UploadId"]
        place |= {name: value for name, value in options.items() if name in CUSTOMER}
        listed = []
        for number, body in enumerate(parts, 1):
            part = self.s3.upload_part(**place, PartNumber=number, Body=body, ChecksumAlgorithm="CRC32")
            listed.append({"PartNumber": number, "ETag": part["ETag"], "ChecksumCRC32": part["ChecksumCRC32"]})
        return self.s3.complete_multipart_upload(**place, MultipartUpload={"Parts": listed})["ETag"]

    def delete(self, *keys):
        for key in keys:
            self.s3.delete_object(**self.where, Key=key)

    def read(self, key, at=None, **options):
        return self.s3.get_object(**self.at(at), Key=key, **options)["Body"].read()

    def keys_at(self, at=None):
        return [one["Key"] for one in self.s3.list_objects_v2(**self.at(at)).get("Contents", [])]

    def state(self, at=None):
        return {key: self.read(key, at) for key in self.keys_at(at)}

    def versions(self, at=None):
        """One entry per request, to exercise the markers."""
        pages = self.s3.get_paginator("list_object_versions").paginate(**self.at(at), PaginationConfig={"PageSize": 1})
        return [one for page in pages for one in page.get("Versions", []) + page.get("DeleteMarkers", [])]

    def set_versioning(self, status):
        self.s3.put_bucket_versioning(**self.where, VersioningConfiguration={"Status": status})

    def ask(self, verb, *words, fails=None):
        """The JSON that `ashlar bucket VERB BUCKET WORDS` prints, or its error."""
        output = self.command("bucket", *verb.split(), self.bucket, *words, "--json", fails=fails)
        return output if fails is not None else json.loads(output)

    def changes(self, verb, *words):
        """The old and new size of each key that a diff or a dry run prints."""
        lines = self.command("bucket", *verb.split(), self.bucket, *words, "--json").splitlines()
        return {one["key"]: tuple(one[side] and one[side]["size"] for side in ("old", "new")) for one in map(json.loads, lines)}

    def restore(self, at, *words):
        info = self.ask("restore", "--at", at, *words)
        equal((info["state"], info["total_keys"]), ("finished", info["written"] + info["deleted"]))
        return info

    def await_restore(self):
        return wait("the restore", lambda: (info := self.ask("restore", "--status"))["state"] == "finished" and info)

    def held(self):
        info = self.ask("history")
        return info["versions"], info["bytes"]

    def snapshots(self):
        return [one["name"] for one in self.ask("snapshot ls")]

    def presigned(self, key, at):
        url = urlsplit(self.s3.generate_presigned_url("get_object", self.at(at) | {"Key": key}))
        return self.send("GET", f"{url.path}?{url.query}", sign=False)


class Site(SharedSite):
    account = Owner

    def owner(self, objects=None, keep=None):
        """A new account whose bucket has these objects, and then gets this window."""
        owner = self.new_account(0).with_bucket()
        owner.put(objects or {})
        if keep:
            owner.ask("history", "--keep", keep)
        return owner


def start(node):
    started(node, SETTINGS).ask("master-key", "export", "master.key")
    return node


def instant():
    """A time after all earlier requests and before all later ones. The history counts milliseconds."""
    time.sleep(0.002)
    now = datetime.now(UTC)
    time.sleep(0.002)
    return now


def compact(moment):
    return f"{moment:%Y%m%dt%H%M%S}.{moment.microsecond // 1000:03}z"


def outcome(answer):
    return answer.status, answer.code


def description(owner, key, at=None):
    """Everything that a restore must preserve."""
    place, secret = owner.at(at) | {"Key": key}, CUSTOMER if key.startswith("customer") else {}
    found = owner.s3.get_object(**place, **secret, ChecksumMode="ENABLED")
    found["Body"] = found["Body"].read()
    found["Tags"] = owner.s3.get_object_tagging(**place)["TagSet"]
    found |= owner.s3.get_object_attributes(**place, **(secret and ENCODED_CUSTOMER), ObjectAttributes=["Checksum", "ObjectParts", "ObjectSize"])
    return {name: value for name, value in found.items() if name not in ("ResponseMetadata", "LastModified")}


def assert_described(owner, wanted, at=None):
    equal(owner.keys_at(at), sorted(wanted))
    for key, fields in wanted.items():
        found = description(owner, key, at)
        for name in fields | found:
            equal(found.get(name), fields.get(name), f"{name} of {key}")


@check
def applications_see_no_change(site):
    def transcript(owner):
        s3, seen = owner.s3, []
        for status in None, "Enabled", "Suspended":
            if status:
                owner.set_versioning(status)
            first, _ = owner.put({"a": b"1", "b": b"2"})
            owner.put({"a": b"33"})
            owner.delete("b")
            refused(404, "NoSuchKey", owner.read, "b")
            s3.put_object(**owner.where, Key="b", Body=b"4", IfNoneMatch="*")
            owner.delete("b")
            if status == "Enabled":
                s3.delete_object(**owner.where, Key="a", VersionId=first)
                refused(404, "NoSuchVersion", owner.read, "a", VersionId=first)
            versions = [(one["Key"], one["VersionId"] == "null", one["IsLatest"], one.get("ETag")) for one in owner.versions()]
            seen += [first in (None, "null"), s3.get_bucket_versioning(**owner.where).get("Status"), owner.state(), versions]
        equal([one["Name"] for one in s3.list_buckets()["Buckets"]], [owner.bucket])
        return seen

    recorded = site.owner({"a": b"0"}, keep="7d")
    equal(transcript(recorded), transcript(site.owner({"a": b"0"})))
    assert recorded.held() > (0, 0)


@check
def a_copy_onto_itself_keeps_the_etag_and_the_old_metadata(site):
    owner = site.owner(keep="1h")
    etag, place = owner.put_parts("k", [PART[:300_000]], Metadata={"state": "old"}), owner.where | {"Key": "k"}
    before = compact(instant())
    copied = owner.s3.copy_object(**place, CopySource=place, MetadataDirective="REPLACE", Metadata={"state": "new"})
    equal(copied["CopyObjectResult"]["ETag"], etag)
    equal(owner.held()[1], 0)
    between = compact(instant())
    owner.delete("k")
    for at, state in (before, "old"), (between, "new"):
        found = description(owner, "k", at)
        equal((found["ETag"], found["Metadata"], found["Body"]), (etag, {"state": state}, PART[:300_000]))
    owner.restore(before)
    assert_described(owner, {"k": description(owner, "k", before)})


def assert_locked_out(key, moment, errors):
    """`errors` are the answers to a request that names a past bucket."""
    for at in "good", compact(moment):
        refused(*errors, key.read, "k", at)
        refused(*errors, key.keys_at, at)
        refused(*errors, key.versions, at)
        refused(*errors, key.s3.copy_object, **key.where, Key="copy", CopySource=key.at(at) | {"Key": "k"})
        equal(outcome(key.presigned("k", at)), errors)
        for path in f"/{key.bucket}/k", f"/{key.bucket}":
            equal(outcome(key.send("GET", path, {AT_HEADER: at})), (403, "AccessDenied"))
            equal(outcome(key.send("GET", f"{path}?{AT_HEADER}={at}")), (403, "AccessDenied"))
    upload = key.where | {"Key": "copy", "UploadId": key.s3.create_multipart_upload(**key.where, Key="copy")["UploadId"]}
    refused(*errors, key.s3.upload_part_copy, **upload, PartNumber=1, CopySource=key.at("good") | {"Key": "k"})
    key.s3.abort_multipart_upload(**upload)
    refused(400, "InvalidBucketName", key.s3.create_bucket, **key.at("good"))
    for verb, *words in ["history"], ["snapshot diff", "good"], ["restore", "--at=good", "--dry-run"], ["restore", "--status"]:
        key.ask(verb, *words, fails="history:Read")
    assert_cannot_manage(key)


def assert_cannot_manage(key):
    for verb, *words in [
        ["history", "--keep=1s", "--accept"],
        ["history", "--purge=k"],
        ["snapshot create", "other"],
        ["snapshot rm", "good"],
        ["snapshot schedule", "--off"],
        ["restore", "--at=good"],
        ["restore", "--cancel"],
    ]:
        key.ask(verb, *words, fails="history:Manage")


@check
def another_account_cannot_use_the_history_of_a_public_bucket(site):
    owner, stranger = site.owner({"k": b"secret"}, keep="1h"), site.owner()
    owner.ask("snapshot create", "good")
    moment = instant()
    owner.put({"k": b"public"})
    arn = f"arn:aws:s3:::{owner.bucket}"
    owner.s3.delete_public_access_block(**owner.where)
    owner.s3.put_bucket_policy(**owner.where, Policy=policy(allow("*", [arn, f"{arn}/*"], Principal="*")))
    own_bucket, stranger.bucket = stranger.bucket, owner.bucket
    equal(stranger.read("k"), b"public")
    assert_locked_out(stranger, moment, (404, "NoSuchBucket"))
    equal(outcome(owner.send("GET", f"/{owner.bucket}--at--good/k", sign=False)), (404, "NoSuchBucket"))
    equal(outcome(owner.send("GET", f"/{owner.bucket}/k", {AT_HEADER: "good"}, sign=False)), (403, "AccessDenied"))
    owner.ask("restore", "--at=good", "--to", own_bucket, fails="lacks")
    equal(owner.state("good"), {"k": b"secret"})


@check
def reading_the_past_needs_both_the_history_action_and_the_s3_action(site):
    owner = site.owner({"k": b"1", "private": b"2"})
    owner.ask("snapshot create", "good")
    owner.delete("k", "private")
    arn = f"arn:aws:s3:::{owner.bucket}"
    reader = owner.user(allow("history:Read", arn), allow("s3:GetObject", f"{arn}/k"))
    equal(reader.read("k", "good"), b"1")
    denied(reader.read, "private", "good")
    denied(reader.keys_at, "good")
    reader.ask("snapshot diff", "good", fails="s3:ListBucket")
    assert_cannot_manage(reader)
    owner.user(allow("history:*", arn), allow("s3:GetObject")).ask("restore", "--at=good", fails="s3:PutObject")
    for statement in allow("history:*", f"{arn}-other"), {"Effect": "Allow", "NotAction": "iam:*", "Resource": "*"}:
        other = owner.user(allow("s3:*"), statement)
        denied(other.read, "k", "good")
        other.ask("snapshot rm", "good", fails="history:Manage")


@check
def the_past_reads_as_the_present_did(site):
    owner, large = site.owner(), PART[:300_000]
    s3, get = owner.s3, lambda at: owner.send("GET", f"/{owner.bucket}/a", {AT_HEADER: at})
    owner.put({"a": b"null"})
    owner.set_versioning("Enabled")
    older, *_ = owner.put({"a": b"older", "dir/large": large, "gone/k": b"x"})
    owner.ask("history", "--keep=1h")
    owner.put({"a": b"then"})
    owner.delete("gone/k")
    state, versions = owner.state(), owner.versions()
    equal(owner.ask("snapshot create", "v1.0")["s3_bucket"], owner.at("v1.0")["Bucket"])
    moment = instant()
    for one in versions:
        s3.delete_object(**owner.where, Key=one["Key"], VersionId=one["VersionId"])
    owner.put({"a": b"now", "new": b""})
    for at in "v1.0", compact(moment):
        s3.head_bucket(**owner.at(at))
        equal((owner.state(at), owner.versions(at)), (state, versions))
        for operation in "list_objects", "list_objects_v2":
            pages = s3.get_paginator(operation).paginate(**owner.at(at), Delimiter="/", PaginationConfig={"PageSize": 1})
            found = pages.build_full_result()
            equal(([one["Key"] for one in found["Contents"]], found["CommonPrefixes"]), (["a"], [{"Prefix": "dir/"}]))
        equal([owner.read("a", at, VersionId=version) for version in ("null", older)], [b"null", b"older"])
        equal(owner.read("dir/large", at, Range="bytes=70000-200000"), large[70_000:200_001])
        for key in "new", "gone/k":
            refused(404, "NoSuchKey", owner.read, key, at)
        equal([get(at).body, owner.presigned("a", at).body], [b"then"] * 2)
        source = owner.at(at) | {"Key": "dir/large"}
        s3.copy_object(**owner.where, Key="dir/large", CopySource=source)
        equal(owner.read("dir/large"), large)
        upload = owner.where | {"Key": "part", "UploadId": s3.create_multipart_upload(**owner.where, Key="part")["UploadId"]}
        part = s3.upload_part_copy(**upload, PartNumber=1, CopySource=source, CopySourceRange="bytes=5-9")["CopyPartResult"]
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]})
        equal(owner.read("part"), large[5:10])
    equal(get(moment.isoformat()).body, b"then")
    long_name = "n" * 48
    assert AT_HEADER in owner.command("bucket", "snapshot", "create", owner.bucket, long_name)
    owner.delete("a")
    equal(get(long_name).body, b"now")


@check
def the_past_refuses_writes(site):
    owner = site.owner({"k": b"1"})
    owner.ask("snapshot create", "good")
    s3, past = owner.s3, owner.at("good")
    for call in s3.put_object, s3.delete_object, s3.create_multipart_upload, s3.delete_object_tagging:
        read_only(call, **past, Key="k")
    for call in s3.delete_bucket, s3.delete_bucket_policy:
        read_only(call, **past)
    read_only(s3.copy_object, **past, Key="copy", CopySource=f"{owner.bucket}/k")
    read_only(s3.delete_objects, **past, Delete={"Objects": [{"Key": "k"}]})
    read_only(s3.put_bucket_versioning, **past, VersioningConfiguration={"Status": "Enabled"})
    for method in "PUT", "DELETE":
        equal(outcome(owner.send(method, f"/{owner.bucket}/k", {AT_HEADER: "good"})), (405, "MethodNotAllowed"))
    equal([owner.state(), owner.state("good")], [{"k": b"1"}] * 2)


@check
def bad_names_and_times_are_errors(site):
    owner = site.owner({"k": b"1"})
    refused(404, "NoSuchBucket", owner.keys_at, "good")
    owner.s3.create_bucket(**owner.at("taken"))
    owner.ask("snapshot create", "taken", fails=owner.at("taken")["Bucket"])
    owner.ask("snapshot create", "good")
    before = instant()
    assert "no history window" in str(invalid(owner.keys_at, compact(before)))
    owner.ask("history", "--keep=1h")
    future = compact(before + timedelta(hours=1))
    for at, error in (compact(before), "outside"), (future, "future"), ("absent", "no snapshot"), ("2030-02-30", "neither"):
        assert error in str(invalid(owner.keys_at, at)), at
        invalid(owner.read, "k", at)
        owner.ask("restore", "--at", at, fails=error)
    for path, at in (f"/{owner.bucket}", ""), (f"/{owner.bucket}", "9" * 500), (f"/{owner.bucket}--at--good", "good"):
        equal(outcome(owner.send("GET", path, {AT_HEADER: at})), (400, "InvalidArgument"))
    for name in "", "2030-01-31", "Upper", "a--at--b", "a/b", "n" * 49, "now":
        owner.ask("snapshot create", name, fails="snapshot name")
    owner.ask("snapshot create", "good", fails="already has")
    owner.ask("snapshot rm", "absent", fails="no snapshot")
    owner.ask("restore", "--at=good", "--to=absent", fails="does not exist")
    owner.ask("restore", "--status", fails="no restore")
    for keep, error in ("7", "duration"), ("0s", "duration"), ("11y", "ten years"), ("1m", "--accept"):
        owner.ask("history", "--keep", keep, fails=error)
    owner.ask("history", "--off", fails="--accept")
    equal((owner.ask("history")["keep_seconds"], owner.snapshots(), owner.state()), (3600, ["good"], {"k": b"1"}))


@check
def commands_show_how_they_read_a_time(site):
    owner = site.owner(keep="1h")
    diff = partial(owner.run, "bucket", "snapshot", "diff", owner.bucket, TZ="EET-2")
    for text, shown in [
        ("2020-01-31", "2020-01-31 00:00:00 EET (2020-01-30T22:00:00Z)"),
        ("2020-01-31 14:00", "2020-01-31 14:00:00 EET (2020-01-31T12:00:00Z)"),
        ("2020-01-31T14:00:00-05:00", "2020-01-31 21:00:00 EET (2020-01-31T19:00:00Z)"),
        ("yesterday 18:00", "18:00:00 EET"),
    ]:
        done = diff(text)
        assert done.returncode and not done.stdout and shown in done.stderr and "outside" in done.stderr, done
    before, done, after = instant(), diff("2h ago"), instant()
    assert before <= datetime.fromisoformat(done.stderr.split("(")[1].split(")")[0]) + timedelta(hours=2) <= after, done
    owner.write("k")
    done = diff(after.isoformat())
    assert done.stderr.startswith("Reading") and done.stdout.endswith("1 added, 0 changed, 0 removed.\n"), done


@check
def a_diff_lists_changed_content_and_metadata(site):
    owner = site.owner({"changed": b"1", "dir/removed": b"22", "metadata": b"3", "rewritten": b"4", "same": b"5"})
    owner.ask("snapshot create", "one")
    owner.put({"changed": b"111", "dir/added": b"6666", "rewritten": b"4", "temporary": b""})
    owner.s3.put_object(**owner.where, Key="metadata", Body=b"3", Metadata={"a": "b"})
    owner.delete("dir/removed", "temporary")
    folder = {"dir/added": (None, 4), "dir/removed": (2, None)}
    expected = folder | {"changed": (1, 3), "metadata": (1, 1)}
    diff = partial(owner.changes, "snapshot diff")
    equal(diff("one"), expected)
    owner.ask("snapshot create", "two")
    owner.delete("same")
    equal(diff("one", "two"), expected)
    equal(diff("two", "one"), {key: sizes[::-1] for key, sizes in expected.items()})
    equal([diff("one", "--prefix=dir/"), diff("one", "--key=dir/"), diff("two", "two")], [folder, {}, {}])
    equal(owner.snapshots(), ["one", "two"])


@check
def odd_keys_stay_text(site):
    objects = {key: key.encode() for key in ODD_KEYS}
    owner = site.owner(objects)
    owner.ask("snapshot create", "good")
    owner.delete(*objects)
    equal(owner.state("good"), objects)
    equal(list(owner.changes("snapshot diff", "good")), ODD_KEYS)
    for words in ["snapshot", "diff", owner.bucket, "good"], ["restore", owner.bucket, "--at=good", "--dry-run"]:
        lines = owner.command("bucket", *words).splitlines()
        assert len(lines) == len(objects) + 1 and all(map(str.isprintable, lines)), lines
    report = owner.command("bucket", "restore", owner.bucket, "--at=good", f"--to={owner.bucket}/\x1b", fails="1 key was not restored")
    report += owner.command("bucket", "restore", owner.bucket, "--status")
    assert "exceed 1024 bytes" in report and all(map(str.isprintable, report.splitlines())), report
    equal(owner.restore("good")["deleted"], len(objects) - 1)
    equal(owner.state(), objects)


@check
def a_purge_erases_one_key_from_every_past_state(site):
    owner = site.owner({"k": b"1", "k2": b"22"}, keep="1h")
    owner.ask("snapshot create", "good")
    owner.put({"k": b"333"})
    moment = compact(instant())
    owner.put({"k": b"now", "k2": b"now"})
    equal(owner.held(), (3, 6))
    equal(owner.ask("history", "--purge=k")["versions"], 2)
    owner.ask("history", "--purge=k", fails="nothing to erase")
    equal([owner.state("good"), owner.state(moment)], [{"k2": b"22"}] * 2)
    equal((owner.held(), owner.state()), ((1, 2), {"k": b"now", "k2": b"now"}))


@check
def a_schedule_takes_snapshots_and_removes_only_its_own(site):
    owner = site.owner({"k": b"1"})
    owner.ask("snapshot create", "manual")
    owner.ask("snapshot schedule", "--every=59s", "--keep=1", fails="one minute")
    owner.ask("snapshot schedule", "--every=1h", "--keep=0", fails="keeps from 1")
    equal(owner.ask("snapshot schedule", "--every=300d", "--keep=600d"), {"every_seconds": 300 * 86_400, "keep": 3})
    (first,) = wait("a scheduled snapshot", lambda: owner.snapshots()[1:])
    owner.put({"k": b"2"})
    # Intervals start at multiples of their length. This finds a long one that starts in the next seconds.
    every = next(second // n for second in itertools.count(int(time.time()) + 1) for n in range(200, 50_000) if second % n == 0)
    owner.ask("snapshot schedule", f"--every={every}s", "--keep=1")
    manual, second = wait("its replacement", lambda: first not in (names := owner.snapshots()) and names)
    equal((manual, owner.state(second)), ("manual", {"k": b"2"}))
    equal(owner.ask("snapshot schedule", "--off"), None)
    equal([one["origin"] for one in owner.ask("snapshot ls")], ["manual", "schedule"])


@check
def a_restore_changes_only_the_selected_keys_and_can_be_undone(site):
    good = {"a": b"1", "a2": b"2", "dir/changed": b"3", "dir/removed": b"4", "same": b"5"}
    owner = site.owner(good, keep="1h")
    moment = instant().isoformat()
    owner.put({"a": b"xx", "a2": b"xx", "dir/added": b"xx", "dir/changed": b"xx"})
    owner.delete("dir/removed")
    bad, same = owner.state(), owner.versions()[-1]
    planned = {"dir/added": (2, None), "dir/changed": (2, 1), "dir/removed": (None, 1)}
    equal(owner.changes("restore", "--at", moment, "--prefix=dir/", "--dry-run"), planned)
    equal((owner.state(), owner.snapshots()), (bad, []))
    first = owner.restore(moment, "--prefix=dir/")
    equal((first["written"], first["written_bytes"], first["deleted"]), (2, 2, 1))
    equal(owner.state(), good | {"a": b"xx", "a2": b"xx"})
    owner.restore(moment, "--key=a")
    equal(owner.state(), good | {"a2": b"xx"})
    owner.restore(first["undo"])
    equal((owner.state(), owner.versions()[-1]), (bad, same))


@check
def a_restore_skips_what_clients_change_and_can_be_cancelled(site):
    owner = site.owner(dict.fromkeys(["deleted", "overwritten", "recreated", "untouched"], b"good"))
    owner.ask("snapshot create", "good")
    bad = dict.fromkeys(["added", "deleted", "overwritten", "untouched"], b"bad")
    owner.put(bad)
    owner.delete("recreated")
    # The restores of other checks wait meanwhile.
    owner.node.ask("job", "pause", "restore")
    try:
        cancelled = owner.ask("restore", "--at=good", "--no-wait")
        assert "paused" in owner.ask("restore", "--status")["error"]
        owner.ask("restore", "--at=good", "--no-wait", fails="is running")
        owner.ask("history", "--purge-prefix=over", fails="is running")
        for name in "good", cancelled["undo"]:
            owner.ask("snapshot rm", name, fails="is running")
        equal(owner.ask("restore", "--cancel")["state"], "cancelled")
        equal(owner.state(), bad)
        owner.ask("restore", "--at=good", "--no-wait")
        written = dict.fromkeys(["added", "later", "overwritten", "recreated"], b"client")
        owner.put(written)
        owner.delete("deleted")
    finally:
        owner.node.ask("job", "resume", "restore")
    info = owner.await_restore()
    equal(owner.state(), written | {"untouched": b"good"})
    equal((info["written"], info["deleted"], info["conflicts"], info["failed"]), (1, 0, 4, 0))
    equal([one["key"] for one in info["problems"]], ["added", "deleted", "overwritten", "recreated"])


@check
def a_restore_preserves_every_kind_of_object(site):
    owner = site.owner()
    owner.command("kms", "create", "app")
    common = {"Metadata": {"colour": "red"}, "Tagging": "a=b&c=d", "ContentType": "text/x-test", "CacheControl": "no-store"}
    kms = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "app"}
    for mode, options in {"plain": {}, "s3": {"ServerSideEncryption": "AES256"}, "kms": kms, "customer": CUSTOMER}.items():
        for size, algorithm in (0, "CRC32"), (100, "SHA1"), (300_000, "SHA256"):
            key = f"{mode}-{size}"
            owner.s3.put_object(**owner.where, Key=key, Body=content(key, size), ChecksumAlgorithm=algorithm, **common, **options)
        owner.put_parts(f"{mode}-parts", [PART, b"end"] if mode in ("plain", "customer") else [PART[:70_000]], **common, **options)
    wanted = {key: description(owner, key) for key in owner.keys_at()}
    equal(wanted["customer-parts"]["Body"], PART + b"end")
    owner.ask("snapshot create", "good")
    owner.put(dict.fromkeys(list(wanted)[::3], b"bad"))
    owner.delete(*list(wanted)[1::3])
    for key in list(wanted)[2::3]:
        place, secret = owner.where | {"Key": key}, CUSTOMER if key.startswith("customer") else {}
        secret = secret | {f"CopySource{name}": value for name, value in secret.items()}
        owner.s3.copy_object(**place, **secret, CopySource=place, MetadataDirective="REPLACE", TaggingDirective="REPLACE", Tagging="a=bad")
    assert_described(owner, wanted, "good")
    target = Owner(owner.node, owner.keys).with_bucket()
    owner.restore("good", f"--to={target.bucket}")
    assert_described(target, wanted)
    equal(owner.restore("good")["written"], len(wanted))
    assert_described(owner, wanted)
    for at, (key, secret) in itertools.product([None, "good"], [("plain-parts", {}), ("customer-parts", CUSTOMER)]):
        equal(owner.read(key, at, PartNumber=2, **secret), b"end")
        equal(owner.read(key, at, Range="bytes=-5", **secret), PART[-2:] + b"end")
    equal(owner.changes("snapshot diff", "good"), {})
    equal(owner.s3.list_multipart_uploads(**target.where).get("Uploads"), None)


@check
def a_restore_to_another_bucket_overwrites_nothing(site):
    owner = site.owner({"dir/a": b"1", "dir/taken": b"2", "other": b"3"})
    owner.s3.put_object(**owner.where, Key="dir/secret", Body=PART[:20_000], Tagging="a=b", ServerSideEncryption="aws:kms")
    owner.ask("snapshot create", "good")
    owner.delete("dir/a", "dir/secret")
    target = Owner(owner.node, owner.keys).with_bucket()
    present = {"copy/dir/taken": b"mine", "copy/dir/unrelated": b"mine"}
    target.put(present)
    words = "--at=good", "--prefix=dir/", f"--to={target.bucket}/copy/"
    assert set(owner.changes("restore", *words, "--dry-run")) >= {"dir/a", "dir/secret"}
    equal(target.state(), present)
    owner.ask("restore", *words, fails="1 key was not restored")
    info = owner.ask("restore", "--status")
    equal((info["state"], info["written"], info["conflicts"], info["undo"]), ("finished", 2, 1, None))
    equal(target.state(), present | {"copy/dir/a": b"1", "copy/dir/secret": PART[:20_000]})
    equal(description(target, "copy/dir/secret"), description(owner, "dir/secret", "good"))
    equal(owner.keys_at(), ["dir/taken", "other"])


@check
def a_restore_of_a_prefix_is_refused_if_the_caller_is_denied_a_part_of_it(site):
    owner = site.owner({"open/k": b"old", "kept/k": b"old"})
    owner.ask("snapshot create", "good")
    owner.put({"open/k": b"new", "kept/k": b"new"})
    user = owner.user(allow(["s3:*", "history:*"]), deny("s3:PutObject", f"arn:aws:s3:::{owner.bucket}/kept/*"))
    user.ask("restore", "--at", "good", fails="a narrower prefix")
    user.restore("good", "--prefix", "open/")
    equal(owner.state(), {"open/k": b"old", "kept/k": b"new"})


@check
def a_grant_on_one_key_does_not_cover_the_keys_that_start_with_it(site):
    owner = site.owner({"team/k": b"old", "team-hr/pay": b"secret"})
    owner.ask("snapshot create", "good")
    owner.put({"team/k": b"new", "team-hr/new": b"new"})
    arn = f"arn:aws:s3:::{owner.bucket}"
    user = owner.user(allow(["history:*", "s3:ListBucket"]), allow("s3:*", [f"{arn}/team", f"{arn}/team/*"]))
    user.ask("restore", "--at=good", "--prefix=team", fails="lacks s3:PutObject")
    user.ask("restore", "--at=good", "--prefix=team", f"--to={owner.bucket}/team/", fails="lacks s3:GetObject")
    longer = owner.user(allow("history:*"), allow("s3:*", f"{arn}/team/k?*"))
    longer.ask("restore", "--at=good", "--prefix=team/k", fails="lacks s3:PutObject")
    user.restore("good", "--prefix=team/")
    equal(owner.state(), {"team/k": b"old", "team-hr/pay": b"secret", "team-hr/new": b"new"})


@check
def a_restore_copies_only_what_the_caller_may_read(site):
    owner, writer = site.owner({"open/k": b"open", "secret/k": b"secret"}), site.new_account(0)
    arn, target = f"arn:aws:s3:::{owner.bucket}", f"{owner.bucket}-out"
    owner.s3.create_bucket(Bucket=target)
    owner.s3.put_object(**owner.where, Key="tagged", Tagging="class=secret")
    owner.s3.put_bucket_ownership_controls(**owner.where, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]})
    account = writer.client("sts").get_caller_identity()["Account"]
    statements = allow("s3:PutObject*", f"{arn}/*", Principal={"AWS": account}), deny("s3:GetObject", f"{arn}/secret/*", Principal="*")
    owner.s3.put_bucket_policy(**owner.where, Policy=policy(*statements))
    writer.s3.put_object(**owner.where, Key="foreign/private")
    writer.s3.put_object(**owner.where, Key="foreign/shared", ACL="bucket-owner-full-control")
    owner.ask("snapshot create", "good")
    copy, everything = ("restore", "--at=good", f"--to={target}"), allow(["s3:*", "history:*"])
    owner.user(everything).ask(*copy, fails="a narrower prefix")
    for action in "s3:GetObjectTagging", "s3:ListBucket":
        owner.user(everything, deny(action)).ask(*copy, "--prefix=open/", fails=action)
    user = owner.user(everything, deny("s3:GetObject", Condition={"StringEquals": {"s3:ExistingObjectTag/class": "secret"}}))
    for key in "tagged", "secret/k", "foreign/private":
        user.ask(*copy, f"--key={key}", fails="lacks s3:GetObject")
    user.ask(*copy, "--key=open/k")
    owner.ask(*copy, "--prefix=foreign/", fails="1 key was not restored")
    equal([one["Key"] for one in owner.s3.list_objects_v2(Bucket=target)["Contents"]], ["foreign/shared", "open/k"])


@check
def a_command_ends_quietly_if_nobody_reads_its_output(site):
    owner = site.owner(keep="1h")
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as closed:
        done = owner.run("bucket", "history", owner.bucket, stdout=closed)
    equal((done.returncode, done.stderr), (141, ""))


@check
def a_copy_waits_for_room_in_the_quota(site):
    owner = site.owner({"k": PART[:20_000]})
    owner.ask("snapshot create", "good")
    owner.delete("k")
    set_quota = partial(Tenant(owner.node).command, "bucket", "quota", owner.bucket)
    set_quota("30000")
    owner.ask("restore", "--at=good", f"--to={owner.bucket}", "--no-wait")
    info = wait("the reason", lambda: ((info := owner.ask("restore", "--status"))["error"] or info["failed"]) and info)
    assert info["state"] == "running" and "quota" in info["error"], info
    set_quota("40000")
    equal((owner.await_restore()["failed"], owner.state()), (0, {"k": PART[:20_000]}))


@check
def a_key_with_every_s3_action_cannot_read_shorten_or_erase_the_history(site):
    good = {"expired": PART[:20_000], "k": b"secret"}
    owner = site.owner(good, keep="1h")
    owner.ask("snapshot create", "good")
    moment, key, arn = instant(), owner.user(allow("s3:*")), f"arn:aws:s3:::{owner.bucket}"
    key.set_versioning("Enabled")
    (version,) = key.put({"k": b"bad"})
    for one in version, "null":
        key.s3.delete_object(**key.where, Key="k", VersionId=one)
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    key.s3.put_bucket_lifecycle_configuration(**key.where, LifecycleConfiguration={"Rules": [rule]})
    key.s3.delete_public_access_block(**key.where)
    key.s3.put_bucket_policy(**key.where, Policy=policy(allow("*", [arn, f"{arn}/*"], Principal="*")))
    assert_locked_out(key, moment, (403, "AccessDenied"))
    wait("the expiry", lambda: not key.s3.list_object_versions(**key.where).get("Versions"))
    key.s3.delete_bucket_lifecycle(**key.where)
    for one in key.versions():
        key.s3.delete_object(**key.where, Key=one["Key"], VersionId=one["VersionId"])
    equal(key.versions(), [])
    refused(409, "BucketNotEmpty", key.s3.delete_bucket, **key.where)
    # A policy that denies everything must not prevent the recovery either.
    key.s3.put_bucket_policy(**key.where, Policy=policy(allow("*", [arn, f"{arn}/*"], Principal="*", Effect="Deny")))
    owner.restore(moment.isoformat())
    owner.s3.delete_bucket_policy(**owner.where)
    equal([owner.state(), owner.state("good")], [good] * 2)


@check
def history_counts_towards_quotas_until_its_snapshot_is_removed(site):
    owner, body = site.owner(), PART[:20_000]
    operator = Tenant(owner.node)

    def account_bytes():
        return json.loads(operator.command("account", "quota", owner.name, "--json"))["used"]["stored_bytes"]

    operator.command("bucket", "quota", owner.bucket, "50000")
    owner.put({"k": body})
    owner.ask("snapshot create", "good")
    equal(owner.held(), (0, 0))
    # Without a window, only what a snapshot shows is kept.
    for _ in range(3):
        owner.put({"k": body[::-1]})
    refused(403, "QuotaExceeded", owner.put, {"more": body})
    owner.delete("k")
    equal((owner.held(), account_bytes()), ((1, len(body)), len(body)))
    refused(409, "BucketNotEmpty", owner.s3.delete_bucket, **owner.where)
    owner.ask("snapshot rm", "good")
    refused(404, "NoSuchBucket", owner.keys_at, "good")
    wait("the space", lambda: owner.held() == (0, 0), interval=1)
    equal(account_bytes(), 0)
    owner.put({"k": body, "more": body})
    owner.delete("k", "more")
    owner.s3.delete_bucket(**owner.where)


if __name__ == "__main__":
    main(Site, [start])
