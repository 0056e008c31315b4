"""Inventory reports on one node, read with DuckDB. Run: test_inventory.py BINARY [WORD]"""

import csv
import gzip
import hashlib
import io
import json
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from urllib.parse import unquote

import duckdb
from suite import check, equal, refused
from tenants import SharedSite, Tenant, allow, deny, main, policy, started, wait

ODD_KEYS = ["-1+1", "=cmd|' /c'!A0", 'a,"b"\r\nc', "plus+ %41", "\u00e9"]
FIELDS = [
    *("Size", "LastModifiedDate", "ETag", "StorageClass", "IsMultipartUploaded", "ReplicationStatus", "EncryptionStatus"),
    *("ObjectLockRetainUntilDate", "ObjectLockMode", "ObjectLockLegalHoldStatus", "IntelligentTieringAccessTier", "BucketKeyStatus"),
    *("ChecksumAlgorithm", "ObjectAccessControlList", "ObjectOwner", "ContentType", "UserMetadata", "Tags"),
]
DAY_SECONDS = 4
denied = partial(refused, 403, "AccessDenied")
invalid = partial(refused, 400, "InvalidArgument")


class Owner(Tenant):
    @property
    def reports(self):
        return f"{self.bucket}-reports"

    def configuration(self, destination=None, **changes):
        place = {"Bucket": f"arn:aws:s3:::{self.reports}", "Format": "Parquet"} | (destination or {})
        required = {"Id": "all", "IsEnabled": False, "IncludedObjectVersions": "Current", "Schedule": {"Frequency": "Daily"}}
        return required | {"Destination": {"S3BucketDestination": place}} | changes

    def configure(self, destination=None, **changes):
        configuration = self.configuration(destination, **changes)
        self.s3.put_bucket_inventory_configuration(**self.where, Id=configuration["Id"], InventoryConfiguration=configuration)
        return configuration

    def states(self):
        return json.loads(self.command("inventory", "ls", self.bucket, "--json"))

    def fetch(self, key):
        return self.s3.get_object(Bucket=self.reports, Key=key.removeprefix(f"s3://{self.reports}/"))["Body"].read()

    def report(self):
        """Runs the inventory, verifies the report, and returns its manifest and files."""
        report = json.loads(self.command("inventory", "run", self.bucket, "--json"))["report"]
        text = self.fetch(report["manifest"])
        equal(self.fetch(report["manifest"].replace(".json", ".checksum")).decode(), hashlib.md5(text).hexdigest())
        manifest = json.loads(text)
        files = [self.fetch(one["key"]) for one in manifest["files"]]
        equal([(len(one), hashlib.md5(one).hexdigest()) for one in files], [(one["size"], one["MD5checksum"]) for one in manifest["files"]])
        assert all(Path(f"s3://{self.reports}/{one['key']}").match(report["files"]) for one in manifest["files"])
        return manifest, files

    def query(self, statement):
        with tempfile.TemporaryDirectory() as directory, duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
            for number, content in enumerate(self.report()[1]):
                Path(directory, f"{number}.parquet").write_bytes(content)
            return database.sql(statement.format(f"'{directory}/*.parquet'")).fetchall()


class Site(SharedSite):
    account = Owner

    def owner(self, **options):
        owner = self.new_account(0).with_bucket(**options)
        owner.s3.create_bucket(Bucket=owner.reports)
        return owner


def start(node):
    started(node, f"s3.lifecycle_day_seconds = {DAY_SECONDS}").ask("master-key", "export", "master.key")
    return node


@check
def configurations_read_back_and_bad_ones_are_refused(site):
    owner, other = site.owner(), site.owner()
    first = owner.configure({"Format": "CSV", "Prefix": "p", "Encryption": {"SSES3": {}}}, Id="a", Filter={"Prefix": " x"}, OptionalFields=["Tags", "Size"])
    second = owner.configure(Id="b", Schedule={"Frequency": "Weekly"}, IncludedObjectVersions="All")
    equal(owner.s3.get_bucket_inventory_configuration(**owner.where, Id="a")["InventoryConfiguration"], first)
    invalid(owner.configure, Id="../up")
    invalid(owner.configure, OptionalFields=["Colour"])
    invalid(owner.configure, {"Bucket": owner.reports})
    invalid(owner.configure, {"Bucket": f"arn:aws:s3:::{other.reports}"})
    invalid(owner.configure, {"Bucket": "arn:aws:s3:::no-such-bucket"})
    invalid(owner.configure, {"AccountId": "111111111111"})
    refused(501, "NotImplemented", owner.configure, {"Format": "ORC"})
    refused(400, "MalformedXML", owner.configure, Schedule={"Frequency": "Hourly"})
    equal(owner.s3.list_bucket_inventory_configurations(**owner.where)["InventoryConfigurationList"], [first, second])
    owner.command("inventory", "run", owner.bucket, fails="several")
    owner.s3.delete_bucket_inventory_configuration(**owner.where, Id="a")
    for call in [owner.s3.get_bucket_inventory_configuration, owner.s3.delete_bucket_inventory_configuration]:
        refused(404, "NoSuchConfiguration", call, **owner.where, Id="a")
    owner.command("inventory", "run", owner.bucket, "a", fails="no such inventory")
    equal(owner.query("SELECT count(version_id) FROM {}"), [(0,)])


@check
def duckdb_queries_versions_tags_and_metadata(site):
    owner = site.owner(ObjectLockEnabledForBucket=True)
    old = owner.s3.put_object(**owner.where, Key="k", Body=b"old", ObjectLockLegalHoldStatus="ON", ServerSideEncryption="AES256")
    marker = owner.s3.delete_object(**owner.where, Key="k")
    for key in ODD_KEYS:
        owner.s3.put_object(**owner.where, Key=key, Body=b"12345", Tagging="team=red", Metadata={"note": '"q"'}, ContentType="text/plain")
    owner.configure(IncludedObjectVersions="All", OptionalFields=FIELDS)
    columns = "version_id, is_latest, is_delete_marker, size, e_tag, encryption_status, object_lock_legal_hold_status"
    wanted = [(marker["VersionId"], True, True, None, None, None, None), (old["VersionId"], False, False, 3, old["ETag"].strip('"'), "SSE-S3", "ON")]
    equal(owner.query(f"SELECT {columns} FROM {{}} WHERE key = 'k'"), wanted)
    recent = "last_modified_date > now() - INTERVAL 1 HOUR"
    rows = owner.query(f"SELECT key, user_metadata ->> 'note', content_type FROM {{}} WHERE (tags ->> 'team') = 'red' AND {recent}")
    equal(rows, [(key, '"q"', "text/plain") for key in ODD_KEYS])


@check
def csv_keeps_text_as_text_across_pages(site):
    owner = site.owner()
    owner.write(*(f"in/{number:04}" for number in range(1001)), "out")
    owner.configure({"Format": "CSV"}, Filter={"Prefix": "in/"})
    equal([row[1] for row in csv.reader(io.StringIO(gzip.decompress(owner.report()[1][0]).decode()))], [f"in/{number:04}" for number in range(1001)])
    owner = site.owner()
    for key in ODD_KEYS:
        owner.s3.put_object(**owner.where, Key=key, ContentType="=1+1", Tagging="a=%3D1")
    owner.configure({"Format": "CSV", "Prefix": "p", "Encryption": {"SSES3": {}}}, OptionalFields=["Tags", "ContentType", "Size"])
    manifest, [content] = owner.report()
    equal(manifest["fileSchema"], "Bucket, Key, Size, ContentType, Tags")
    lines = gzip.decompress(content).decode().splitlines()
    rows = list(csv.reader(lines))
    equal([(unquote(key), size, kind, json.loads(tags)) for _, key, size, kind, tags in rows], [(key, "0", "%3D1+1", {"a": "=1"}) for key in ODD_KEYS])
    assert not any(cell.startswith(tuple("=+-@")) for row in rows for cell in row), lines
    key = manifest["files"][0]["key"]
    equal((key.startswith(f"p/{owner.bucket}/all/data/"), owner.s3.head_object(Bucket=owner.reports, Key=key)["ServerSideEncryption"]), (True, "AES256"))


@check
def the_author_needs_the_rights_that_the_report_uses(site):
    owner = site.owner()
    source, reports = (f"arn:aws:s3:::{name}" for name in [owner.bucket, owner.reports])
    denied(owner.user(allow("s3:*"), deny("s3:PutObject", f"{reports}/*")).configure)
    denied(owner.user(allow("s3:*"), deny("s3:ListBucket", source)).configure)
    partly = owner.user(allow("s3:*"), deny("s3:GetObject*", f"{source}/secret/*"))
    partly.configure(OptionalFields=["Size"])
    partly.configure(OptionalFields=["Tags"], Filter={"Prefix": "public/"})
    for field in ["Tags", "UserMetadata", "ObjectOwner"]:
        denied(partly.configure, OptionalFields=[field])
    owner.user(allow("s3:Get*")).command("inventory", "run", owner.bucket, fails="s3:PutInventoryConfiguration")


@check
def policies_can_test_the_fields_the_source_and_the_encryption(site):
    owner = site.owner()
    only_size = {"ForAnyValue:StringNotEquals": {"s3:InventoryAccessibleOptionalFields": "Size"}}
    user = owner.user(allow("s3:*"), deny("s3:PutInventoryConfiguration", Condition=only_size))
    denied(user.configure, OptionalFields=["Size", "ETag"])
    guards = [{"StringNotEquals": {"s3:x-amz-server-side-encryption": "AES256"}}, {"ArnNotEquals": {"aws:SourceArn": f"arn:aws:s3:::{owner.bucket}"}}]
    denials = [deny("s3:PutObject", f"arn:aws:s3:::{owner.reports}/*", Principal="*", Condition=guard) for guard in guards]
    owner.s3.put_bucket_policy(Bucket=owner.reports, Policy=policy(*denials))
    denied(user.configure)
    user.configure({"Encryption": {"SSES3": {}}}, OptionalFields=["Size"])
    owner.report()


@check
def the_metadata_of_another_accounts_object_is_left_out(site):
    owner, other = site.owner(ObjectOwnership="ObjectWriter"), site.new_account(0)
    owner.s3.put_bucket_policy(**owner.where, Policy=policy(allow("s3:PutObject", f"arn:aws:s3:::{owner.bucket}/*", Principal="*")))
    for key, writer in [("foreign", other), ("own", owner)]:
        writer.s3.put_object(**owner.where, Key=key, Metadata={"a": "b"})
    owner.configure(OptionalFields=["UserMetadata"])
    equal(owner.query("SELECT key, user_metadata FROM {}"), [("foreign", None), ("own", '{"a":"b"}')])


@check
def the_destination_is_authorised_for_each_report(site):
    owner, other = site.owner(), site.owner()
    owner.configure()
    objects = f"arn:aws:s3:::{owner.reports}/*"
    owner.s3.put_bucket_policy(Bucket=owner.reports, Policy=policy(deny("s3:PutObject", objects, Principal={"Service": "s3.amazonaws.com"})))
    owner.command("inventory", "run", owner.bucket, fails="AccessDenied")
    assert "AccessDenied" in owner.states()[0]["error"]
    owner.s3.delete_bucket(Bucket=owner.reports)
    other.s3.create_bucket(Bucket=owner.reports)
    other.s3.put_bucket_policy(Bucket=owner.reports, Policy=policy(allow("s3:PutObject", objects, Principal="*")))
    owner.command("inventory", "run", owner.bucket, fails="AccessDenied")
    other.s3.delete_bucket(Bucket=owner.reports)
    owner.s3.create_bucket(Bucket=owner.reports)
    owner.report()
    equal(owner.states()[0]["error"], None)


@check
def the_state_of_a_deleted_inventory_is_removed_before_another_is_added(site):
    owner = Owner(start(site.new_node())).with_bucket()
    owner.s3.create_bucket(Bucket=owner.reports)
    owner.configure()
    owner.report()
    owner.command("job", "pause", "inventory")
    owner.s3.delete_bucket_inventory_configuration(**owner.where, Id="all")
    owner.configure(Id="other")
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(owner.command, "inventory", "run", owner.bucket, "other")
        wait("the request", lambda: owner.states()[0]["requested"])
        owner.configure()
        reports = {one["id"]: one["report"] for one in owner.states()}
        owner.command("job", "resume", "inventory")
        running.result()
    equal(reports["all"], None)


@check
def a_schedule_survives_a_crash_and_repeats(site):
    owner = Owner(start(site.new_node())).with_bucket()
    owner.s3.create_bucket(Bucket=owner.reports)
    owner.command("job", "pause", "inventory")
    owner.configure(IsEnabled=True)
    owner.write("k")
    owner.node.kill()
    owner.node.start("--config", "node.toml").ready()
    assert owner.states()[0]["is_paused"]
    owner.command("job", "resume", "inventory")
    first = wait("the first report", lambda: (report := owner.states()[0]["report"]) and report["rows"] == 1 and report)
    owner.write("more")
    second = wait("a later report", lambda: (report := owner.states()[0]["report"])["rows"] == 2 and report)
    assert first["manifest"] < second["manifest"] and first["files"] != second["files"]
    assert first["started_ms"] // (DAY_SECONDS * 1000) < second["started_ms"] // (DAY_SECONDS * 1000)


if __name__ == "__main__":
    main(Site, [start])
