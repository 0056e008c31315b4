"""Access logs on one node. Run: test_access_logs.py BINARY [WORD]"""

import re
from urllib.parse import parse_qs, unquote, urlsplit

from suite import check, equal, refused
from tenants import (
    SharedSite,
    Tenant,
    allow,
    deny,
    main,
    metrics,
    policy,
    started,
    wait,
)

NAMES = "owner bucket time address requester id operation key uri status error sent size total turnaround referer agent version host_id"
FIELDS = [*NAMES.split(), "signature", "cipher", "authentication", "host", "tls", "access_point", "acl_required"]
FIELD = re.compile(r'\[[^]]*\]|"[^"]*"|\S+')


class Owner(Tenant):
    def enable(self, target=None, prefix="logs/", **more):
        enabled = {"TargetBucket": target or self.bucket, "TargetPrefix": prefix} | more
        self.s3.put_bucket_logging(**self.where, BucketLoggingStatus={"LoggingEnabled": enabled})
        return enabled

    def logs(self, bucket):
        listed = self.s3.list_objects_v2(Bucket=bucket, Prefix="logs/").get("Contents", [])
        return {one["Key"]: self.s3.get_object(Bucket=bucket, Key=one["Key"])["Body"].read().decode("ascii") for one in listed}

    def records(self, bucket):
        lines = "".join(self.logs(bucket).values()).splitlines()
        return [dict(zip(FIELDS, FIELD.findall(line), strict=True)) for line in lines]

    def records_until_now(self, bucket):
        """The records up to a request that is sent now."""
        last = self.s3.head_bucket(**self.where)["ResponseMetadata"]["RequestId"]
        wait("the log", lambda: last in [one["id"] for one in self.records(bucket)])
        return self.records(bucket)


class Site(SharedSite):
    account = Owner

    def owner(self, owner=None):
        owner = (owner or self.new_account(0)).with_bucket()
        owner.s3.create_bucket(Bucket=f"{owner.bucket}-logs")
        return owner, f"{owner.bucket}-logs"


@check
def requests_are_recorded_in_the_format_of_s3(site):
    owner, target = site.owner()
    enabled = owner.enable(target)
    equal(owner.s3.get_bucket_logging(**owner.where)["LoggingEnabled"], enabled)
    key = 'a b/"\n\u00e9'
    place = owner.where | {"Key": key}
    written = owner.s3.put_object(**place, Body=b"0123456789")
    owner.s3.get_object(**place, Range="bytes=0-3")["Body"].read()
    url = urlsplit(owner.s3.generate_presigned_url("get_object", place))
    equal(owner.send("GET", f"{url.path}?{url.query}", {"Referer": url.geturl()}, sign=False).status, 200)
    equal(owner.send("GET", f"/{owner.bucket}/x", {"User-Agent": 'a" "b\\\xe9', "Referer": "r s"}, sign=False).status, 403)
    owner.s3.copy_object(Bucket=target, Key="copy", CopySource=place)
    owner.s3.delete_objects(**owner.where, Delete={"Objects": [{"Key": key}]})
    records = owner.records_until_now(target)
    seen = [(one["operation"], unquote(one["key"]), one["status"], one["error"], one["size"]) for one in records]
    wanted = [
        ("REST.GET.LOGGING_STATUS", "-", "200", "-", "-"),
        ("REST.PUT.OBJECT", key, "200", "-", "10"),
        ("REST.GET.OBJECT", key, "206", "-", "10"),
        ("REST.GET.OBJECT", key, "200", "-", "10"),
        ("REST.GET.OBJECT", "x", "403", "AccessDenied", "-"),
        ("REST.COPY.OBJECT_GET", key, "200", "-", "-"),
        ("REST.POST.MULTI_OBJECT_DELETE", "-", "200", "-", "-"),
        ("BATCH.DELETE.OBJECT", key, "204", "-", "-"),
        ("REST.HEAD.BUCKET", "-", "200", "-", "-"),
    ]
    equal(sorted(seen), sorted(wanted))
    put, ranged, presigned, unsigned = (records[seen.index(one)] for one in wanted[1:5])
    equal((put["id"], put["bucket"], put["requester"].endswith(":root")), (written["ResponseMetadata"]["RequestId"], owner.bucket, True))
    equal((ranged["sent"], ranged["authentication"], presigned["sent"], presigned["authentication"]), ("4", "AuthHeader", "10", "QueryString"))
    assert parse_qs(url.query)["X-Amz-Signature"][0] not in str(presigned) and url.path in presigned["uri"]
    equal((unsigned["requester"], unsigned["agent"], unsigned["referer"]), ("-", '"a%22 %22b%5C%E9"', '"r s"'))


@check
def a_bucket_can_be_its_own_target_and_logging_can_end(site):
    owner, _ = site.owner()
    owner.enable(TargetObjectKeyFormat={"PartitionedPrefix": {"PartitionDateSource": "EventTime"}})
    owner.records_until_now(owner.bucket)
    assert not [one for one in owner.records_until_now(owner.bucket) if one["operation"] == "REST.PUT.OBJECT"]
    for key in owner.logs(owner.bucket):
        assert re.fullmatch(rf"logs/\d{{12}}/us-east-1/{owner.bucket}/\d{{4}}/\d\d/\d\d/[\d-]{{10}}-00-00-00-[0-9A-F]{{16}}", key), key
    owner.s3.put_bucket_logging(**owner.where, BucketLoggingStatus={})
    equal(owner.s3.get_bucket_logging(**owner.where).get("LoggingEnabled"), None)
    owner.write("unlogged")
    owner.enable()
    assert "unlogged" not in [one["key"] for one in owner.records_until_now(owner.bucket)]


@check
def the_target_must_be_writable_by_the_author_and_by_the_service(site):
    (owner, target), (_, foreign) = site.owner(), site.owner()
    for name in [foreign, "no-such-bucket"]:
        refused(400, "InvalidTargetBucketForLogging", owner.enable, name)
    user = owner.user(allow("s3:PutBucketLogging"), allow("s3:PutObject", f"arn:aws:s3:::{target}/logs/*"))
    refused(403, "AccessDenied", user.enable, target, "other/")
    denial = deny("s3:PutObject", f"arn:aws:s3:::{target}/*", Principal={"Service": "logging.s3.amazonaws.com"})
    owner.s3.put_bucket_policy(Bucket=target, Policy=policy(denial))
    user.enable(target)
    owner.write("k")
    wait("the refusal", lambda: metrics(owner.node).get('ashlar_access_log_records_total{outcome="failed"}'))
    equal(owner.logs(target), {})


@check
def a_clean_stop_writes_the_waiting_records(site):
    owner, target = site.owner(Owner(started(site.new_node(), "s3.access_log_interval_seconds = 3600")))
    owner.enable(target)
    owner.write("k", "later")
    owner.node.process.terminate()
    equal(owner.node.process.wait(), 0)
    owner.node.start("--config", "node.toml").ready()
    equal(owner.records(target)[0]["key"], "k")


if __name__ == "__main__":
    main(Site, [lambda node: started(node, "s3.access_log_interval_seconds = 1")])
