"""Bucket replication between two clusters: what is copied, rules and permissions. Run: test_replication.py BINARY [WORD]"""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

from replicas import (
    CUSTOMER,
    MIB,
    SIZES,
    TARGET,
    Sites,
    assert_same,
    eventually,
    put_parts,
    start_with_master_key,
    tag_set,
    write_many,
)
from suite import check, equal, refused
from tenants import main, started

ODD_KEYS = ['a b/+%2F"\\\n', "<&>?#=", "a//b/", "a/../b", " ", "%", "\u00e9\U0001f600", "\u00e9" * 512]
DESCRIPTION = {
    "Metadata": {"origin": "a b"},
    "ContentType": "text/csv",
    "CacheControl": "max-age=9",
    "ContentDisposition": "attachment",
    "ContentLanguage": "de",
    "Tagging": "a=b&c=d%20e",
}
ENABLED, DISABLED = {"Status": "Enabled"}, {"Status": "Disabled"}


def rule(to, name="all", target=TARGET, **changes):
    destination = {"Bucket": f"arn:aws:s3:::{target}/{to.bucket}"}
    return {"ID": name, "Priority": 1, "Status": "Enabled", "Filter": {}, "Destination": destination, "DeleteMarkerReplication": DISABLED} | changes


def configure(bucket, *rules):
    bucket.s3.put_bucket_replication(**bucket.where, ReplicationConfiguration={"Role": "any", "Rules": list(rules)})


def rules_of(bucket):
    return bucket.s3.get_bucket_replication(**bucket.where)["ReplicationConfiguration"]["Rules"]


def allow(actions, resource="*"):
    return {"Effect": "Allow", "Action": actions.split(), "Resource": resource}


def in_days(days):
    return datetime.now(UTC).replace(microsecond=0) + timedelta(days=days)


def settle_both(one, other):
    # A change that one side receives may be a reason to send another.
    for bucket in one, other, one:
        bucket.settle()


@check
def a_configuration_reads_back_and_its_removal_keeps_the_replicas(sites):
    source, destination = sites.versioned()
    source.add_target(destination)
    refused(404, "ReplicationConfigurationNotFoundError", rules_of, source)
    legacy = {"ID": "legacy", "Status": "Enabled", "Prefix": "a/", "Destination": rule(destination)["Destination"]}
    tagged = rule(destination, "tagged", Filter={"And": {"Prefix": "b/", "Tags": tag_set(a="1", b="2")["TagSet"]}})
    for rules in [legacy], [tagged, rule(destination, "off", Priority=7, Status="Disabled")], [rule(destination, DeleteMarkerReplication=ENABLED)]:
        configure(source, *rules)
        equal(source.s3.get_bucket_replication(**source.where)["ReplicationConfiguration"], {"Role": "any", "Rules": rules})
    source.put("kept")
    source.settle()
    equal(destination.status()["sources"], [source.bucket])
    refused(404, "ReplicationConfigurationNotFoundError", rules_of, destination)
    source.command("target", "rm", TARGET, fails="in use")

    for _ in range(2):
        source.s3.delete_bucket_replication(**source.where)
    refused(404, "ReplicationConfigurationNotFoundError", rules_of, source)
    source.put("later")
    equal([source.state("later"), source.status()["destinations"], destination.current_keys()], [None, [], ["kept"]])
    source.replication("compare", fails="not replicated")

    source.add_rule(destination, "--prefix", "l")
    equal([(one["Filter"], one["DeleteMarkerReplication"]) for one in rules_of(source)], [({"Prefix": "l"}, ENABLED)])
    source.settle()
    assert_same(source, destination, 2)
    source.replication("rm")
    source.command("target", "rm", TARGET)


@check
def an_invalid_configuration_is_refused_and_the_old_one_stays(sites):
    source, destination = sites.versioned()
    source.add_target(destination)
    source.add_target(source, name="self")
    source.command("target", "add", "hook", "http://127.0.0.1:1/events")
    source.command("target", "add", "wrong", destination.url, "--store-access-key", destination.keys[0], ASHLAR_TARGET_PASSWORD="wrong")
    occupied, old = destination.sibling().versioned(), rule(destination)
    occupied.put("k")
    configure(source, old)
    for status, code, text, rules in [
        (400, "InvalidArgument", "TARGET/BUCKET", [old | {"Destination": {"Bucket": f"arn:aws:s3:::{destination.bucket}"}}]),
        (400, "InvalidArgument", "", [old, old]),
        (400, "InvalidArgument", "tags", [old | {"Filter": {"Tag": {"Key": "a", "Value": "b"}}, "DeleteMarkerReplication": ENABLED}]),
        (400, "InvalidStorageClass", "", [old | {"Destination": old["Destination"] | {"StorageClass": "UNKNOWN"}}]),
        (400, "MalformedXML", "", [old | {"Status": "On"}]),
        (400, "MalformedXML", "", []),
        (501, "NotImplemented", "", [old | {"ExistingObjectReplication": DISABLED}]),
        (400, "InvalidRequest", "absent", [rule(destination, target="absent")]),
        (400, "InvalidRequest", "not an S3 store", [rule(destination, target="hook")]),
        (400, "InvalidRequest", "SignatureDoesNotMatch", [rule(destination, target="wrong")]),
        (400, "InvalidRequest", "NoSuchBucket", [rule(destination.sibling())]),
        (400, "InvalidRequest", "itself", [rule(source, target="self")]),
        (400, "InvalidRequest", "versioning", [rule(destination.sibling().with_bucket())]),
        (400, "InvalidRequest", "empty", [old, rule(occupied, "second")]),
    ]:
        error = refused(status, code, configure, source, *rules)
        assert text in str(error), error
        equal(rules_of(source), [old])
    source.sibling().versioned(ObjectLockEnabledForBucket=True).add_rule(destination.sibling().versioned(), fails="object lock")
    source.put("k")
    source.settle()
    assert_same(source, destination, 1)


@check
def rules_select_by_prefix_and_tags_for_each_destination(sites):
    source, first = sites.versioned()
    second = first.sibling().versioned()
    source.add_target(first)
    tagged = rule(second, "tagged", Filter={"Tag": {"Key": "copy", "Value": "yes"}})
    tagged["Destination"]["StorageClass"] = "STANDARD_IA"
    rules = [rule(first, Filter={"Prefix": "in/"}), tagged]
    configure(source, *rules, rule(first, "off", Status="Disabled", Filter={"Prefix": "off/"}))
    for key, tags in {"in/a": "", "in/b": "copy=yes", "in": "copy=no", "off/a": "", "tagged later": ""}.items():
        source.put(key, Tagging=tags)
    source.s3.put_object_tagging(**source.at("tagged later"), Tagging=tag_set(copy="yes"))
    source.settle()
    equal([first.current_keys(), second.current_keys()], [["in/a", "in/b"], ["in/b", "tagged later"]])
    equal([source.state(key) for key in ("in/a", "in", "off/a", "tagged later")], ["COMPLETED", None, None, "COMPLETED"])
    equal([{entry["StorageClass"] for entry in bucket.listing()} for bucket in (first, second)], [{"STANDARD"}, {"STANDARD_IA"}])
    source.replication("compare", fails="name one destination")
    equal([source.differences(f"{TARGET}/{bucket.bucket}") for bucket in (first, second)], [[], []])

    configure(source, *rules, rule(first, "on", Filter={"Prefix": "off/"}))
    source.settle()
    equal(first.current_keys(), ["in/a", "in/b", "off/a"])


@check
def the_author_of_a_rule_needs_the_objects_and_the_target(sites):
    source, destination = sites.versioned()
    source.add_target(destination)
    configuring, sending = allow("s3:PutReplicationConfiguration"), allow("sqs:SendMessage")
    keys = f"arn:aws:s3:::{source.bucket}/in/"
    reading = [allow(action, f"{keys}*") for action in ("s3:GetObject", "s3:GetObjectVersion")]
    wanted, needs = rule(destination, Filter={"Prefix": "in/"}), [configuring, sending, *reading]
    for lacking in needs:
        user = source.user(*(one for one in needs if one is not lacking))
        refused(403, "AccessDenied", configure, user, wanted)
        user.add_rule(destination, "--prefix", "in/", fails=lacking["Action"][0])
    refused(403, "AccessDenied", configure, source.user(*needs, allow("s3:GetObject", f"{keys}secret") | {"Effect": "Deny"}), wanted)
    author = source.user(*needs)
    refused(403, "AccessDenied", configure, author, rule(destination))
    equal(destination.status()["sources"], [])
    configure(author, wanted)
    refused(403, "AccessDenied", rules_of, author)

    reader = source.user(allow("s3:GetReplicationConfiguration"))
    equal([rules_of(reader), len(reader.status()["destinations"])], [[wanted], 1])
    reader.replication("compare", fails="s3:ListBucketVersions")
    for verb in "resync", "rm":
        reader.replication(verb, fails="s3:PutReplicationConfiguration")
    stranger = sites.new_account(0)
    for call in stranger.s3.get_bucket_replication, stranger.s3.delete_bucket_replication, reader.s3.delete_bucket_replication:
        refused(403, "AccessDenied", call, **source.where)
    for verb in "status", "compare", "resync", "rm":
        stranger.command("replication", verb, source.bucket, fails="lacks s3:")
    stranger.versioned().add_rule(destination, fails="does not exist")
    equal(rules_of(source), [wanted])


@check
def the_destination_authorises_each_replica_and_a_refused_one_delays_no_other(sites):
    source, destination = sites.versioned()
    linking, objects = allow("s3:ListBucketVersions s3:PutReplicationConfiguration"), f"arn:aws:s3:::{destination.bucket}"
    key = destination.user(allow("s3:ListBucketVersions s3:ReplicateObject"))
    source.add_target(key)
    source.add_rule(destination, fails="AccessDenied")
    destination.permit(key, linking, allow("s3:ReplicateObject", f"{objects}/in/*"), allow("s3:PutObject", f"{objects}/in/denied") | {"Effect": "Deny"})
    source.add_rule(destination)
    for name, size in {"out": 100, "out large": 300_000, "in/denied": 100, "in/deleted": 100, "in/allowed": 100}.items():
        source.put(name, size)
    source.delete("in/deleted")
    eventually(lambda: [source.backlog()[name] for name in ("events", "failed")], [4, 4], "backlog and failures")
    equal([source.state(name) for name in ("out", "out large", "in/denied", "in/allowed")], ["FAILED"] * 3 + ["COMPLETED"])
    equal(destination.current_keys(), ["in/allowed", "in/deleted"])
    assert "AccessDenied" in source.replication("status")

    destination.permit(key, linking, allow("s3:ReplicateObject s3:ReplicateDelete"))
    source.settle()
    equal(source.state("out"), "COMPLETED")
    assert_same(source, destination, 6)


@check
def a_policy_against_unencrypted_uploads_refuses_only_unencrypted_replicas(sites):
    source, destination = sites.unversioned()
    statement = allow("s3:PutObject", f"arn:aws:s3:::{destination.bucket}/*") | {"Effect": "Deny", "Principal": "*"}
    statement["Condition"] = {"StringNotEquals": {"s3:x-amz-server-side-encryption": "AES256"}}
    destination.s3.put_bucket_policy(**destination.where, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    source.replicate(destination)
    source.put("plain")
    for size in SIZES:
        source.put(str(size), size, ServerSideEncryption="AES256")
    put_parts(source.s3, source.at("parts"), [1000], ServerSideEncryption="AES256")
    eventually(lambda: [source.backlog()[name] for name in ("events", "failed")], [1, 1], "backlog and failures")
    equal(source.differences(), [("missing", "plain", "null")])


@check
def delete_markers_are_replicated_and_deletes_only_on_request(sites):
    source, destination = sites.versioned()
    source.add_target(destination)
    configure(source, rule(destination))
    first, second, third = (source.put("k") for _ in range(3))
    marker = source.delete("k")
    source.settle()
    equal(destination.versions(), source.versions() - {("k", marker)})

    source.add_rule(destination)
    source.settle()
    assert_same(source, destination, 4)
    refused(404, "NoSuchKey", destination.s3.get_object, **destination.at("k"))
    source.delete("k", marker)
    source.delete("k", first)
    source.settle()
    equal(destination.versions(), {("k", first), ("k", second), ("k", third)})
    equal(source.differences(), [("extra", "k", first)])

    source.add_rule(destination, "--deletes")
    source.s3.delete_objects(**source.where, Delete={"Objects": [{"Key": "k", "VersionId": third}]})
    source.settle()
    equal(destination.versions(), {("k", first), ("k", second)})
    equal(destination.s3.head_object(**destination.at("k"))["VersionId"], second)


@check
def a_bucket_without_versioning_replicates_overwrites_and_deletes(sites):
    source, destination = sites.unversioned()
    source.write("existing", "kept")
    source.replicate(destination)
    source.settle()
    source.delete("kept")
    source.settle()
    equal(destination.current_keys(), ["existing", "kept"])

    source.add_rule(destination, "--deletes")
    for size in SIZES * 3:
        source.put("overwritten", size)
        source.put("deleted", size)
        source.delete("deleted")
    source.delete("existing")
    source.put("kept")
    source.settle()
    equal(destination.current_keys(), ["kept", "overwritten"])
    assert_same(source, destination, 2)
    destination.put("kept")
    equal(source.differences(), [("content", "kept", "null")])


@check
def null_versions_are_replicated_before_versioning_and_after_its_suspension(sites):
    source, destination = sites.accounts()
    source.with_bucket().write("old", "replaced")
    source.s3.put_bucket_versioning(**source.where, VersioningConfiguration=ENABLED)
    source.replicate(destination.versioned(), "--deletes")
    source.write("old", "replaced", "marked")
    source.settle()
    assert_same(source, destination, 5)
    source.s3.put_bucket_versioning(**source.where, VersioningConfiguration={"Status": "Suspended"})
    source.put("replaced")
    source.delete("marked")
    source.delete("old", "null")
    source.settle()
    assert_same(source, destination, 5)


@check
def later_changes_of_tags_and_locks_are_replicated_and_enforced(sites):
    source, destination = sites.versioned(ObjectLockEnabledForBucket=True)
    source.replicate(destination, "--deletes")
    retained = source.put("retained", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=in_days(1))
    held = source.put("held", 300_000, ObjectLockLegalHoldStatus="ON")
    old, _ = (source.put("tagged", Tagging="a=b") for _ in range(2))
    source.settle()
    assert_same(source, destination, 4)
    for key, version in ("retained", retained), ("held", held):
        refused(403, "AccessDenied", destination.delete, key, version)

    until = in_days(2)
    source.s3.put_object_retention(**source.at("retained"), Retention={"Mode": "COMPLIANCE", "RetainUntilDate": until})
    source.s3.put_object_tagging(**source.at("tagged", old), Tagging=tag_set(c="d"))
    source.s3.delete_object_tagging(**source.at("tagged"))
    source.s3.put_object_legal_hold(**source.at("tagged"), LegalHold={"Status": "ON"})
    source.s3.put_object_legal_hold(**source.at("held"), LegalHold={"Status": "OFF"})
    source.delete("held", held)
    source.settle()
    assert_same(source, destination, 3)
    equal(destination.s3.get_object_retention(**destination.at("retained"))["Retention"]["RetainUntilDate"], until)
    equal(destination.s3.get_object_tagging(**destination.at("tagged", old))["TagSet"], tag_set(c="d")["TagSet"])


@check
def the_default_encryption_and_retention_of_the_destination_apply(sites):
    source, destination = sites.accounts()
    destination.versioned(ObjectLockEnabledForBucket=True)
    encryption = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
    destination.s3.put_bucket_encryption(**destination.where, ServerSideEncryptionConfiguration=encryption)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
    destination.s3.put_object_lock_configuration(**destination.where, ObjectLockConfiguration=lock)
    source.versioned().replicate(destination, "--deletes")
    versions = [source.put("k", size) for size in SIZES]
    put_parts(source.s3, source.at("parts"), [5 * MIB, 1000], ChecksumAlgorithm="SHA256")
    source.settle()
    equal([destination.listing(), source.differences()], [source.listing(), []])
    for entry in source.listing():
        own, copy = source.describe(entry), destination.describe(entry)
        assert copy.pop("ObjectLockRetainUntilDate") > in_days(0.9), copy
        equal([copy.pop("ServerSideEncryption"), copy.pop("ObjectLockMode")], ["AES256", "GOVERNANCE"])
        equal(copy, own)

    source.delete("k", versions[0])
    eventually(lambda: source.backlog()["failed"], 1, "refused deletes")
    equal(source.differences(), [("extra", "k", versions[0])])
    destination.s3.put_object_retention(**destination.at("k", versions[0]), Retention={}, BypassGovernanceRetention=True)
    source.settle()
    equal(destination.versions(), source.versions())


@check
def a_replica_over_the_quota_of_the_destination_is_retried(sites):
    source, destination = sites.versioned()
    operator = sites.account(destination.node)
    operator.command("bucket", "quota", destination.bucket, "64KiB")
    source.replicate(destination)
    source.put("large", 300_000)
    put_parts(source.s3, source.at("parts"), [300_000])
    source.put("small")
    eventually(lambda: [source.backlog()[name] for name in ("events", "failed")], [2, 2], "backlog and failures")
    equal(destination.current_keys(), ["small"])
    assert "quota" in source.backlog()["last_error"].lower(), source.backlog()
    operator.command("bucket", "quota", destination.bucket, "none")
    source.settle()
    assert_same(source, destination, 3)


@check
def a_copy_of_an_object_onto_itself_is_replicated(sites):
    for (source, destination), count in (sites.versioned(), 12), (sites.unversioned(), 4):
        source.replicate(destination)
        for size in SIZES:
            source.put(str(size), size)
        for change in {"MetadataDirective": "REPLACE", "Metadata": {"a": "b"}}, {"StorageClass": "STANDARD_IA"}:
            source.settle()
            for key in map(str, SIZES):
                source.s3.copy_object(**source.at(key), CopySource=source.at(key), **change)
        source.settle()
        assert_same(source, destination, count)


@check
def the_deletes_of_a_bucket_outlast_it(sites):
    source, destination = sites.unversioned()
    link = sites.link(destination)
    source.replicate(destination, "--deletes", url=link.url)
    source.write("a", "b")
    source.settle()
    equal(destination.current_keys(), ["a", "b"])
    link.is_open.clear()
    for key in "ab":
        source.delete(key)
    source.s3.delete_bucket(**source.where)
    link.is_open.set()
    eventually(destination.listing, [])
    refused(404, "ReplicationConfigurationNotFoundError", rules_of, source.with_bucket())


@check
def compare_finds_differences_and_resync_repairs_them(sites):
    source, destination = sites.versioned()
    source.replicate(destination)
    versions = {key: source.put(key, size) for key, size in {"large": 300_000, "same": 100, "small": 100, "tagged": 100}.items()}
    source.settle()
    equal(source.replication("compare"), "Compared 4, no differences.\n")
    for key in "large", "small":
        destination.delete(key, versions[key])
    destination.s3.put_object_tagging(**destination.at("tagged"), Tagging=tag_set(a="b"))
    own = [("extra", "own", destination.put("own")), ("tags", "tagged", versions["tagged"])]
    equal(sorted(source.differences()), sorted([*own, *(("missing", key, versions[key]) for key in ("large", "small"))]))
    source.replication("compare", fails="differences 4")

    source.replication("resync")
    source.settle()
    equal(source.differences(), own, "what the destination has written itself")
    destination.delete("own", own[0][2])
    source.s3.put_object_tagging(**source.at("tagged"), Tagging=tag_set(c="d"))
    source.settle()
    assert_same(source, destination, 4)


@check
def resync_fills_a_destination_that_was_created_again(sites):
    source, destination = sites.unversioned()
    source.replicate(destination)
    source.put("old")
    source.settle()
    destination.delete("old")
    destination.s3.delete_bucket(**destination.where)
    destination.with_bucket()
    source.put("new")
    eventually(lambda: source.backlog()["is_failing"], True, "failing")
    equal(destination.listing(), [])
    source.replication("resync")
    source.settle()
    assert_same(source, destination, 2)


@check
def a_destination_that_forgets_its_sources_accepts_no_replicas_until_a_resync(sites):
    source, destination = sites.versioned()
    source.replicate(destination)
    source.put("before")
    source.settle()
    destination.replication("rm", "--sources")
    source.put("after")
    eventually(lambda: "does not accept" in (source.backlog()["last_error"] or ""), True, "the error")
    equal([destination.status()["sources"], destination.current_keys()], [[], ["before"]])
    source.replication("resync")
    source.settle()
    assert_same(source, destination, 2)


@check
def a_target_with_a_new_url_gets_nothing_until_a_resync(sites):
    source, destination = sites.versioned()
    source.replicate(destination)
    source.settle()
    link = sites.link(destination)
    source.add_target(destination, "--replace", url=link.url)
    source.put("k")
    eventually(lambda: "resync" in (source.backlog()["last_error"] or ""), True, "the error")
    equal([link.received_bytes, destination.listing()], [0, []])
    source.replication("resync")
    source.settle()
    assert_same(source, destination, 1)


@check
def turning_deletes_off_stops_those_in_the_backlog(sites):
    source, destination = sites.unversioned()
    linking = allow("s3:ListBucketVersions s3:PutReplicationConfiguration s3:ReplicateObject")
    source.replicate(destination.user(linking), "--deletes")
    source.put("k")
    source.settle()
    source.delete("k")
    eventually(lambda: source.backlog()["failed"], 1, "refused deletes")
    source.add_rule(destination)
    source.settle()
    equal(destination.current_keys(), ["k"])


@check
def replicas_are_passed_on_along_a_chain(sites):
    first, second = sites.versioned()
    third = first.sibling().versioned()
    first.replicate(second, "--deletes")
    second.replicate(third, "--deletes")
    removed, *_ = (first.put("k", size) for size in SIZES)
    first.delete("k")
    first.settle()
    first.delete("k", removed)
    settle_both(first, second)
    assert_same(first, third, len(SIZES))


@check
def two_way_replication_needs_deletes_and_sends_nothing_back(sites):
    one, other = sites.versioned()
    forth, back = sites.link(other), sites.link(one)
    one.replicate(other, "--deletes", url=forth.url)
    other.add_target(one, url=back.url)
    other.add_rule(one, fails="both ways")
    other.add_rule(one, "--deletes")
    equal([bucket.status()["destinations"][0]["mode"] for bucket in (one, other)], ["two-way"] * 2)
    one.add_rule(other, fails="both ways")
    first = one.put("k", MIB)
    settle_both(one, other)
    assert back.received_bytes < MIB < forth.received_bytes < 2 * MIB, (forth.received_bytes, back.received_bytes)
    second = other.put("k")
    other.s3.put_object_tagging(**other.at("k", first), Tagging=tag_set(a="b"))
    settle_both(one, other)
    assert_same(one, other, 2)
    equal([bucket.state("k", version) for bucket in (one, other) for version in (first, second)], ["COMPLETED", "REPLICA", "REPLICA", "COMPLETED"])
    other.delete("k", first)
    settle_both(one, other)
    equal([one.versions(), other.versions()], [{("k", second)}] * 2)


@check
def two_way_replication_converges_after_conflicting_writes(sites):
    def write(bucket):
        for number in range(30):
            bucket.put(f"shared-{number % 3}")
            if number % 7 == 0:
                bucket.delete(f"shared-{number % 3}")

    for (one, other), count in (sites.versioned(), 72), (sites.unversioned(), 4):
        links = sites.link(other), sites.link(one)
        one.replicate(other, "--deletes", url=links[0].url)
        other.replicate(one, "--deletes", url=links[1].url)
        one.put("tagged")
        removed = one.put("removed")
        settle_both(one, other)
        for link in links:
            link.is_open.clear()
        one.delete("removed", removed)
        other.s3.put_object_tagging(**other.at("removed"), Tagging=tag_set(a="b"))
        one.s3.put_object_tagging(**one.at("tagged"), Tagging=tag_set(by="one"))
        one.put("only one")
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(write, [one, other]))
        other.s3.put_object_tagging(**other.at("tagged"), Tagging=tag_set(by="other"))
        for link in links:
            link.is_open.set()
        settle_both(one, other)
        assert_same(one, other, count)
        equal(one.s3.get_object_tagging(**one.at("tagged"))["TagSet"], tag_set(by="other")["TagSet"], "the later tags")


@check
def the_longer_of_two_concurrent_retentions_wins(sites):
    one, other = sites.versioned(ObjectLockEnabledForBucket=True)
    links = sites.link(other), sites.link(one)
    one.replicate(other, "--deletes", url=links[0].url)
    other.replicate(one, "--deletes", url=links[1].url)
    one.put("k")
    settle_both(one, other)
    for link in links:
        link.is_open.clear()
    longer, shorter = ({"Mode": "GOVERNANCE", "RetainUntilDate": in_days(days)} for days in (2, 1))
    one.s3.put_object_retention(**one.at("k"), Retention=longer)
    other.s3.put_object_retention(**other.at("k"), Retention=shorter)
    for link in links:
        link.is_open.set()
    settle_both(one, other)
    equal([bucket.s3.get_object_retention(**bucket.at("k"))["Retention"] for bucket in (one, other)], [longer] * 2)


@check
def only_a_replica_that_weakens_a_retention_needs_the_bypass_permission(sites):
    def retain(key, retention):
        one.s3.put_object_retention(**one.at(key), Retention=retention, BypassGovernanceRetention=True)

    def dates(*keys):
        return [other.s3.head_object(**other.at(key)).get("ObjectLockRetainUntilDate") for key in keys]

    replicating = allow("s3:ListBucketVersions s3:PutReplicationConfiguration s3:ReplicateObject s3:ReplicateDelete")
    bypassing = allow("s3:BypassGovernanceRetention")
    early, original, late = map(in_days, (1, 2, 3))
    shorter, longer = ({"Mode": "GOVERNANCE", "RetainUntilDate": date} for date in (early, late))
    for statements in [], [bypassing, bypassing | {"Effect": "Deny"}]:
        one, other = sites.versioned(ObjectLockEnabledForBucket=True)
        keys = "shortened before", "extended", "shortened", "cleared", "deleted"
        user = other.user(replicating, *statements)
        one.replicate(user, "--deletes")
        other.replicate(one, "--deletes")
        versions = {key: one.put(key, ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=original) for key in keys}
        settle_both(one, other)
        retain("shortened before", shorter)
        for key in "shortened before", "extended":
            retain(key, longer)
        one.settle()

        retain("shortened", shorter)
        retain("cleared", {})
        one.delete("deleted", versions["deleted"], BypassGovernanceRetention=True)
        eventually(lambda one=one: [one.backlog()[name] for name in ("events", "failed")], [3, 3], "backlog and failures")
        assert "s3:BypassGovernanceRetention" in one.backlog()["last_error"], one.backlog()
        equal(dates(*keys), [late, late, original, original, original])

        other.permit(user, replicating, bypassing)
        settle_both(one, other)
        equal(dates("shortened", "cleared"), [early, None])
        assert_same(one, other, 4)


@check
def encrypted_objects_stay_encrypted(sites):
    source, destination = sites.versioned()
    source.replicate(destination)
    for name, options in {"managed": {"ServerSideEncryption": "AES256"}, "customer": CUSTOMER}.items():
        for size in [*SIZES, 3 * MIB]:
            source.put(f"{name}-{size}", size, ChecksumAlgorithm="SHA256", **options)
    put_parts(source.s3, source.at("managed-parts"), [5 * MIB, 1000], ServerSideEncryption="AES256", ChecksumAlgorithm="SHA256")
    put_parts(source.s3, source.at("customer-parts"), [5 * MIB, 1000], CUSTOMER)
    source.settle()
    assert_same(source, destination, 12)
    equal(destination.s3.head_object(**destination.at("managed-100"))["ServerSideEncryption"], "AES256")
    refused(400, "InvalidRequest", destination.s3.get_object, **destination.at("customer-100"))


@check
def an_object_under_a_kms_key_waits_for_a_key_of_that_name(sites):
    source, destination = sites.versioned()
    source.command("kms", "create", "app")
    source.replicate(destination)
    for size in SIZES:
        source.put("k", size, ServerSideEncryption="aws:kms", SSEKMSKeyId="app")
    eventually(lambda: source.backlog()["failed"], len(SIZES), "failures")
    equal([destination.listing(), source.state("k")], [[], "FAILED"])
    destination.command("kms", "create", "app")
    source.settle()
    equal([destination.listing(), source.differences()], [source.listing(), []])
    for entry in source.listing():
        own, copy = source.describe(entry), destination.describe(entry)
        equal([copy["Body"], copy["ServerSideEncryption"], copy["SSEKMSKeyId"].split("/")[-1]], [own["Body"], "aws:kms", "app"])


@check
def lifecycle_sends_its_delete_markers_but_not_its_removals(sites):
    source = sites.account(started(sites.new_node(), "s3.lifecycle_day_seconds = 1")).versioned()
    destination = sites.new_account(1).versioned()
    source.replicate(destination, "--deletes")
    written = {("k", source.put("k")) for _ in range(2)}
    expiry = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    source.s3.put_bucket_lifecycle_configuration(**source.where, LifecycleConfiguration={"Rules": [expiry]})
    eventually(lambda: source.versions() & written, set(), "versions at the source")
    source.settle()
    equal([destination.versions() & written, destination.current_keys()], [written, []])


@check
def a_scan_and_a_comparison_cover_many_pages_and_ranges(sites):
    source, destination = sites.versioned()
    write_many(source, [f"key-{number % 200:03}" for number in range(600)])
    source.replicate(destination)
    sites.account(source.node).command("range", "split", "--bucket", source.bucket, "--key", "key-150")
    source.write("key-000", "key-199")
    source.settle()
    equal(destination.listing(), source.listing())
    equal(source.replication("compare"), "Compared 602, no differences.\n")


@check
def existing_and_new_versions_keep_their_ids_times_content_and_attributes(sites):
    source, destination = sites.versioned()

    def write(prefix):
        for size in SIZES:
            source.put(f"{prefix}/versions", size, **DESCRIPTION)
        source.delete(f"{prefix}/versions")
        source.put(f"{prefix}/class", StorageClass="STANDARD_IA", ChecksumAlgorithm="SHA256")
        source.s3.copy_object(**source.at(f"{prefix}/copy"), CopySource=source.at(f"{prefix}/class"))
        put_parts(source.s3, source.at(f"{prefix}/parts"), [5 * MIB, 1000], **DESCRIPTION)
        put_parts(source.s3, source.at(f"{prefix}/one part"), [10], ChecksumAlgorithm="CRC32")

    write("existing")
    equal(source.state("existing/parts"), None)
    source.replicate(destination)
    write("new")
    source.write(*ODD_KEYS)
    source.settle()
    assert_same(source, destination, 18 + len(ODD_KEYS))
    for key in "existing/parts", "new/copy":
        equal([source.state(key), destination.state(key)], ["COMPLETED", "REPLICA"])
    equal(destination.s3.get_object(**destination.at("new/copy"))["ReplicationStatus"], "REPLICA")
    equal([bucket.s3.head_object(**bucket.at("new/parts"), PartNumber=4)["ContentLength"] for bucket in (source, destination)], [1000] * 2)
    equal(destination.s3.list_multipart_uploads(**destination.where).get("Uploads", []), [])
    destination.s3.copy_object(**destination.at("own"), CopySource=destination.at("new/copy"))
    equal(destination.state("own"), None, "the status of a replica's copy")


if __name__ == "__main__":
    main(Sites, [start_with_master_key] * 2)
