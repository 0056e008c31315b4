"""Bucket notifications to webhooks, on real nodes. Run: test_notifications.py BINARY [WORD]

Most checks share one node, on which each has its own account. They mostly wait for timers, so several run at once.
"""

import base64
import contextlib
import itertools
import json
import os
import secrets
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import launcher
import raw
import urllib3
from aws_lambda_powertools.utilities.data_classes import S3Event
from aws_lambda_powertools.utilities.parser.models import S3Model
from botocore.exceptions import BotoCoreError, ClientError
from launcher import wait
from standardwebhooks import Webhook as Verifier
from standardwebhooks import WebhookVerificationError
from stolen_disk import written_ranges
from suite import check, equal, refused
from tenants import SharedSite, Tenant, main, metrics, started
from webhooks import ADDRESS, Webhook

CREATED, REMOVED = "s3:ObjectCreated:*", "s3:ObjectRemoved:*"
ALL = CREATED, REMOVED, "s3:ObjectTagging:*", "s3:ObjectAcl:Put"
TAGS = {"TagSet": [{"Key": "a", "Value": "b"}]}
KEPT_PER_COMMAND = 256
ODD_KEYS = ['a b/+%2F"\\\n\x1b[31m', "nul\0", "a\r\nwebhook-id: x\r\n", "<&>?#=", "a//b/", " ", "%", "\u00e9\u2028\U0001f600", "\u00e9" * 512]


class Account(Tenant):
    """An account with `ashlar target` and notification rules."""

    def with_bucket(self):
        return super().with_bucket(ObjectOwnership="ObjectWriter")

    def add(self, name, hook, *flags, **environment):
        return SimpleNamespace(**json.loads(self.command("target", "add", name, hook.url, "--json", *flags, **environment)))

    def targets(self, *flags):
        return {target["name"]: target for target in json.loads(self.command("target", "ls", "--json", *flags))["targets"]}

    def backlog(self, name):
        return self.targets()[name]["backlog"]

    def refused(self, verb, *flags):
        """The result of `ashlar target refused`, `retry` or `drop` for the target "hook"."""
        return json.loads(self.command("target", verb, "hook", "--json", *flags))

    def wait_for_refused(self, count):
        """Waits until the backlog of the target "hook" consists of so many refused and waiting events."""
        wait(f"{count} refused events", lambda: (backlog := self.backlog("hook"))["events"] == backlog["refused_events"] == count)

    def configure(self, **configuration):
        self.s3.put_bucket_notification_configuration(**self.where, NotificationConfiguration=configuration)

    def configuration(self):
        response = self.s3.get_bucket_notification_configuration(**self.where)
        return {name: value for name, value in response.items() if name != "ResponseMetadata"}

    def notify(self, *rules):
        self.configure(QueueConfigurations=list(rules))

    def settle(self, *names):
        """Waits until these targets, or all, have acknowledged every event. No further event can then arrive."""

        def is_settled():
            listing = json.loads(self.command("target", "ls", "--json"))
            waiting = [one for one in listing["targets"] if one["backlog"]["events"] and (not names or one["name"] in names)]
            return listing["is_complete"] and not waiting

        wait("an empty backlog", is_settled)


class Site(SharedSite):
    account = Account

    def tenant(self):
        """A new account with a bucket, on the shared node."""
        return self.new_account(0).with_bucket()

    def dead_webhook(self, *path):
        return self.stack.enter_context(Webhook(*path))

    def webhook(self, *path):
        return self.dead_webhook(*path).start()


def rule(arn, *events, element="QueueArn", name=None, **filters):
    found = {element: arn, "Events": list(events or [CREATED])} | ({"Id": name} if name else {})
    return found | ({"Filter": {"Key": {"FilterRules": [{"Name": kind, "Value": text} for kind, text in filters.items()]}}} if filters else {})


def minio_arn(name):
    return f"arn:minio:sqs::{name}:webhook"


def keys_of(hook):
    return sorted(request.key for request in hook.acknowledged())


def by_key(hook, value):
    """The values of each key's events, in the order of arrival."""
    found = {}
    for request in hook.acknowledged():
        found.setdefault(request.key, []).append(value(request))
    return found


def event_name(request):
    return request.record["eventName"]


@check
def every_kind_of_change_has_one_event_in_each_format(site):
    account, aws, minio = site.tenant(), site.webhook(), site.webhook()
    account.add("minio", minio)
    account.notify(rule(account.add("aws", aws).arn, *ALL), rule(minio_arn("minio"), CREATED, REMOVED))
    s3, bucket = account.s3, account.where
    where = bucket | {"Key": "put"}
    s3.put_object(**where, Body=b"one")
    s3.copy_object(**bucket, Key="copy", CopySource=where)
    s3.delete_objects(**bucket, Delete={"Objects": [{"Key": "copy"}]})
    form = s3.generate_presigned_post(account.bucket, "form")
    equal(urllib3.request("POST", form["url"], fields=form["fields"] | {"file": ("name", b"x")}).status, 204)
    s3.delete_object(**bucket, Key="form")
    upload = bucket | {"Key": "parts", "UploadId": s3.create_multipart_upload(**bucket, Key="parts")["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=bytes(100_000))["ETag"]}
    for _ in range(2):
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    s3.put_object_tagging(**where, Tagging=TAGS)
    s3.delete_object_tagging(**where)
    s3.delete_public_access_block(**bucket)
    s3.put_object_acl(**where, ACL="public-read")
    s3.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
    version = s3.put_object(**bucket, Key="versioned")["VersionId"]
    marker = s3.delete_object(**bucket, Key="versioned")["VersionId"]
    s3.delete_object(**bucket, Key="versioned", VersionId=version)
    account.settle()

    names = {
        "put": ["ObjectCreated:Put", "ObjectTagging:Put", "ObjectTagging:Delete", "ObjectAcl:Put"],
        "copy": ["ObjectCreated:Copy", "ObjectRemoved:Delete"],
        "form": ["ObjectCreated:Post", "ObjectRemoved:Delete"],
        "parts": ["ObjectCreated:CompleteMultipartUpload"],
        "versioned": ["ObjectCreated:Put", "ObjectRemoved:DeleteMarkerCreated", "ObjectRemoved:Delete"],
    }
    equal(by_key(aws, event_name), names)
    names["put"][1:] = ["ObjectCreated:PutTagging", "ObjectCreated:DeleteTagging"]
    equal(by_key(minio, event_name), {key: [f"s3:{name}" for name in own] for key, own in names.items()})
    for hook in aws, minio:
        equal(len(hook.requests), len(hook.acknowledged()), "requests without a failure")
        equal(by_key(hook, lambda request: request.object.get("versionId"))["versioned"], [version, marker, version])
        equal(by_key(hook, lambda request: request.object.get("size"))["parts"], [100_000])
        for sequencers in by_key(hook, lambda request: request.object["sequencer"]).values():
            equal(sequencers, sorted(set(sequencers)))
    for request in aws.requests:
        S3Model.model_validate_json(request.body)


@check
def a_message_has_the_fields_of_s3_or_of_minio(site):
    account, aws, minio = site.tenant(), site.webhook(), site.dead_webhook()
    arn = account.add("aws", aws).arn
    account.add("minio", minio)
    account.notify(rule(arn, name="first"), rule(minio_arn("minio"), name="second"))
    put = account.s3.put_object(**account.where, Key="a b/c+d", Body=b"one", ContentType="text/x", Metadata={"two-words": "v"})
    account.s3.delete_object(**account.where, Key="a b/c+d")
    minio.start()
    wait("the events", lambda: aws.requests and minio.requests)

    record, owner, request_id = aws.requests[0].record, arn.split(":")[4], put["ResponseMetadata"]["RequestId"]
    assert abs(datetime.fromisoformat(record["eventTime"]) - datetime.now(UTC)) < timedelta(minutes=5), record
    assert record["requestParameters"]["sourceIPAddress"].startswith("127.") and owner in record["userIdentity"]["principalId"], record
    bucket = {"name": account.bucket, "ownerIdentity": {"principalId": owner}, "arn": f"arn:aws:s3:::{account.bucket}"}
    content = {"key": "a+b/c%2Bd", "size": 3, "eTag": put["ETag"].strip('"'), "sequencer": record["s3"]["object"]["sequencer"]}
    expected = {name: record[name] for name in ["eventTime", "userIdentity", "requestParameters"]} | {
        "eventVersion": "2.1",
        "eventSource": "aws:s3",
        "awsRegion": "us-east-1",
        "eventName": "ObjectCreated:Put",
        "responseElements": {"x-amz-request-id": request_id, "x-amz-id-2": record["responseElements"]["x-amz-id-2"]},
        "s3": {"s3SchemaVersion": "1.0", "configurationId": "first", "bucket": bucket, "object": content},
    }
    assert aws.requests[0].message == {"Records": [expected]}, aws.requests[0].message

    expected |= {"eventVersion": "2.0", "eventSource": "minio:s3", "eventName": "s3:ObjectCreated:Put"}
    expected["source"] = minio.requests[0].record["source"]
    expected["requestParameters"] |= {"region": "us-east-1"} | record["userIdentity"]
    content |= {"contentType": "text/x", "userMetadata": {"content-type": "text/x", "X-Amz-Meta-Two-Words": "v"}}
    expected["s3"] |= {"configurationId": "second", "object": content | {"key": "a+b%2Fc%2Bd"}}
    message = {"EventName": "s3:ObjectCreated:Put", "Key": f"{account.bucket}/a b/c+d", "Records": [expected]}
    assert minio.requests[0].message == message, minio.requests[0].message


@check
def any_key_arrives_unchanged(site):
    account, aws, minio = site.tenant(), site.webhook(), site.webhook()
    account.add("minio", minio)
    account.notify(rule(account.add("aws", aws).arn), rule(minio_arn("minio")))
    account.write(*ODD_KEYS)
    account.settle()
    equal(sorted(S3Event(request.message).object_key for request in aws.requests), sorted(ODD_KEYS))
    equal(keys_of(minio), sorted(ODD_KEYS))
    for request in minio.requests:
        equal(request.message["Key"], f"{account.bucket}/{request.key}".replace("\0", "\ufffd"))


@check
def rules_select_by_event_prefix_and_suffix_and_refused_writes_have_no_event(site):
    account, hook, other = site.tenant(), site.webhook(), site.webhook()
    arn = account.add("hook", hook).arn
    account.write("in/before.jpg")
    account.configure(
        QueueConfigurations=[rule(arn, name="images", prefix="in/", suffix=".jpg"), rule(arn, name="overlap", prefix="in/a")],
        TopicConfigurations=[rule(arn.replace(":sqs:", ":sns:"), REMOVED, element="TopicArn", name="removals", suffix=".txt")],
        LambdaFunctionConfigurations=[
            rule(account.add("other", other).arn, "s3:ObjectCreated:Put", element="LambdaFunctionArn", prefix="+a%2B%2520%2A")
        ],
    )
    account.write("in/a.jpg", "in/a.txt", "in/b.jpg", "in/b.JPG", "in/b.jpg/", "x/in/b.jpg", "in.jpg", " a+%20*1", " a  *1", " a+%20x", "a+%20*")
    s3, where = account.s3, account.where | {"Key": "in/b.jpg"}
    s3.copy_object(**account.where, Key=" a+%20*copy", CopySource=where)
    refused(412, "PreconditionFailed", s3.put_object, **where, IfNoneMatch="*")
    refused(400, "BadDigest", s3.put_object, **where, Body=b"text", ContentMD5=base64.b64encode(bytes(16)).decode())
    refused(404, "NoSuchKey", s3.copy_object, **where, CopySource=account.where | {"Key": "absent"})
    refused(403, "AccessDenied", site.tenant().s3.put_object, **where)
    upload = where | {"UploadId": s3.create_multipart_upload(**where)["UploadId"]}
    s3.upload_part(**upload, PartNumber=1, Body=b"part")
    s3.abort_multipart_upload(**upload)
    s3.put_object_tagging(**where, Tagging=TAGS)
    for key in ["in/a.jpg", "in/a.txt", "absent.txt"]:
        s3.delete_object(**account.where, Key=key)
    account.settle()
    rules = by_key(hook, lambda request: request.record["s3"]["configurationId"])
    equal(rules, {"in/a.jpg": ["images"], "in/a.txt": ["overlap", "removals"], "in/b.jpg": ["images"]})
    equal(keys_of(other), [" a+%20*1"])


@check
def a_filter_means_what_it_means_in_the_store_of_its_arn(site):
    account, aws, minio = site.tenant(), site.webhook(), site.webhook()
    account.add("minio-webhook", minio)
    arn, other = account.add("aws", aws).arn, minio_arn("minio")
    account.notify(rule(arn, prefix="year%3D2026/"), rule(other, suffix="*.jpg"), rule(other, prefix="year%3D*/"))
    account.configure(**account.configuration())
    account.write("year=2026/a", "year%3D2026/a", "x/a.jpg", "x/a.jpeg")
    account.settle()
    equal([keys_of(aws), keys_of(minio)], [["year=2026/a"], ["x/a.jpg", "year%3D2026/a"]])


@check
def requests_are_signed_and_carry_the_token_over_tls(site):
    account, hook, moved = site.tenant(), site.dead_webhook("/events?a=b%20c"), site.webhook()
    certificate = hook.use_tls(account.node.dir)
    hook.start()
    added = account.add("hook", hook)
    account.command("target", "test", "hook", fails="certificate")
    account.command("target", "add", "hook", hook.url, fails="--replace")
    equal(account.add("hook", hook, "--replace", "--target-ca-file", certificate, ASHLAR_TARGET_PASSWORD="token").signing_secret, None)
    account.command("target", "test", "hook")
    account.notify(rule(added.arn))
    account.write("\u00e9")
    account.settle()
    test, event = hook.requests
    equal(test.message["Event"], "s3:TestEvent")
    for request in test, event:
        equal(Verifier(added.signing_secret).verify(request.body, request.headers), request.message)
        equal([request.path, request.headers["authorization"], request.headers["content-type"]], [hook.path, "Bearer token", "application/json"])

    secret = f"whsec_{base64.b64encode(os.urandom(24)).decode()}"
    account.add("hook", moved, "--replace", ASHLAR_TARGET_SIGNING_SECRET=secret)
    account.write("moved")
    account.settle()
    [event] = moved.requests
    Verifier(secret).verify(event.body, event.headers)
    assert "authorization" not in event.headers, "the old token went to the new URL"
    with contextlib.suppress(WebhookVerificationError):
        Verifier(added.signing_secret).verify(event.body, event.headers)
        raise AssertionError("the old secret still signs")


@check
def a_configuration_reads_back_and_stays_when_another_is_refused(site):
    account = site.tenant()
    equal(account.configuration(), {})
    arn = account.add("hook", site.dead_webhook()).arn
    function = arn.replace(":sqs:", ":lambda:").replace(":hook", ":function:hook")
    configuration = {
        "QueueConfigurations": [rule(arn, *ALL, name="<a & b>", prefix=" \u00e9+%3d/", suffix="&"), rule(minio_arn("hook"), name="minio")],
        "TopicConfigurations": [rule(arn.replace(":sqs:", ":sns:"), element="TopicArn", name="topic", suffix=".txt")],
        "LambdaFunctionConfigurations": [rule(function, REMOVED, element="LambdaFunctionArn", name="function")],
    }
    account.configure(**configuration)
    equal(account.configuration(), configuration)

    for rules in [
        [rule(arn), rule(arn + "-absent")],
        [rule(minio_arn("absent"))],
        [rule("arn:minio:sqs::hook:kafka")],
        [rule(arn, suffix="*.jpg")],
        [rule("hook")],
        [rule(arn, "s3:ObjectCreate:*")],
        [rule(arn) | {"Events": []}],
        [rule(arn, infix="a")],
        [rule(arn, prefix="a", Prefix="b")],
        [rule(arn, prefix="a" * 1025)],
        [rule(arn, name="same", prefix=prefix) for prefix in "ab"],
        [rule(arn, prefix=f"{number}/") for number in range(101)],
    ]:
        refused(400, "InvalidArgument", account.notify, *rules)
    refused(501, "NotImplemented", account.notify, rule(arn, "s3:ObjectAccessed:*"))
    refused(501, "NotImplemented", account.configure, EventBridgeConfiguration={})
    cluster = SimpleNamespace(endpoints=[f"http://{account.node.public}"], region="us-east-1")
    for body in [b"", b"<NotificationConfiguration>", b"<Other/>", b"<NotificationConfiguration><Queue/></NotificationConfiguration>"]:
        equal(raw.send(cluster, "PUT", f"/{account.bucket}?notification", body=body, keys=account.keys).status, 400, body)
    equal(account.configuration(), configuration)

    account.notify(rule(arn), rule(arn, REMOVED, name="rule-1"))
    equal([one["Id"] for one in account.configuration()["QueueConfigurations"]], ["rule-2", "rule-1"])
    account.configure()
    equal(account.configuration(), {})


@check
def a_dead_and_a_hanging_target_delay_no_other_and_catch_up(site):
    account, dead, hanging, healthy, released = site.tenant(), site.dead_webhook(), site.webhook(), site.webhook(), threading.Event()
    site.stack.callback(released.set)
    hanging.respond = lambda _: released.wait() and 200
    hooks = {"dead": dead, "hanging": hanging, "healthy": healthy}
    account.notify(*(rule(account.add(name, hook).arn) for name, hook in hooks.items()))
    keys = [f"key-{number:02}" for number in range(20)]
    account.write(keys[0])
    wait("both faults", lambda: hanging.requests and account.backlog("dead")["is_failing"])
    account.write(*keys[1:])
    account.settle("healthy")
    equal(keys_of(healthy), keys)
    targets = account.targets()
    equal(targets["hanging"]["backlog"]["last_error"], None, "the first request to the hanging target has ended")
    equal({name: target["backlog"]["events"] for name, target in targets.items()}, {"dead": 20, "hanging": 20, "healthy": 0})
    backlog = targets["dead"]["backlog"]
    assert "refused" in backlog["last_error"].lower() and backlog["lag_ms"] > 0 and backlog["buckets"] == [account.bucket], backlog
    text = account.command("target", "ls")
    assert "failing" in text and backlog["last_error"] in text, text
    account.command("target", "test", "dead", fails="refused")

    dead.start()
    released.set()
    account.settle()
    equal([keys_of(dead), keys_of(hanging)], [keys, keys])
    backlog = account.backlog("dead")
    equal([backlog["is_failing"], backlog["lag_ms"], backlog["lost_events"], bool(backlog["last_error"])], [False, 0, 0, True])


@check
def only_a_2xx_acknowledges_and_a_retry_keeps_its_id_and_the_order_of_its_key(site):
    account, hook = site.tenant(), site.dead_webhook()
    failures, successes, attempts = itertools.cycle([307, 400, 404, 410, 429, 500, 503]), itertools.cycle([200, 202, 204, 299]), Counter()

    def respond(request):
        attempts[request.id] += 1
        return next(failures if attempts[request.id] == 1 and request.object["size"] % 3 == 0 else successes)

    hook.respond = respond
    account.notify(rule(account.add("hook", hook).arn))
    for size, key in itertools.product(range(9), "abc"):
        account.s3.put_object(**account.where, Key=key, Body=bytes(size))
    hook.start()
    account.settle()
    arrivals = {key: [request.object["size"] for request in hook.requests if request.key == key] for key in "abc"}
    equal(arrivals, {key: [0, 0, 1, 2, 3, 3, 4, 5, 6, 6, 7, 8] for key in "abc"})
    equal([len(attempts), len({(request.id, request.body) for request in hook.requests})], [27, 27], "ids and bodies")
    equal({request.path for request in hook.requests}, {hook.path}, "paths after a redirect")


@check
def a_backlog_outlasts_its_rules_and_its_bucket(site):
    account, hook = site.tenant(), site.dead_webhook()
    arn = account.add("hook", hook).arn
    for rules, keys in [([rule(arn, name="old", prefix="a")], ["a1", "b1"]), ([], ["a2", "b2"]), ([rule(arn, name="new", prefix="b")], ["a3", "b3"])]:
        account.notify(*rules)
        account.write(*keys)
    for entry in account.s3.list_objects_v2(**account.where)["Contents"]:
        account.s3.delete_object(**account.where, Key=entry["Key"])
    account.s3.delete_bucket(**account.where)
    account.with_bucket().write("b4")
    equal(account.configuration(), {})
    account.command("target", "rm", "hook", fails="2 undelivered events")
    hook.start()
    account.settle()
    equal(by_key(hook, lambda request: request.record["s3"]["configurationId"]), {"a1": ["old"], "b3": ["new"]})
    wait("the end of the use", lambda: not account.backlog("hook")["buckets"])
    account.command("target", "rm", "hook")
    equal(account.targets(), {})


@check
def the_sequencer_of_a_key_increases_when_its_bucket_is_created_again(site):
    tenant, hook = site.tenant(), site.webhook()
    arn = tenant.add("hook", hook).arn
    for round_number in range(1, 4):
        tenant.notify(rule(arn))
        tenant.write("k")
        wait("the event", lambda count=round_number: len(hook.acknowledged()) == count)
        tenant.s3.delete_object(**tenant.where, Key="k")
        tenant.s3.delete_bucket(**tenant.where)
        tenant.with_bucket()
    sequencers = [request.object["sequencer"] for request in hook.acknowledged()]
    creation_times = [sequencer[:12] for sequencer in sequencers]
    equal(({len(one) for one in sequencers}, creation_times), ({28}, sorted(set(creation_times))))


@check
def an_unfinished_response_acknowledges(site):
    account, hook = site.tenant(), site.webhook()
    hook.missing_body_bytes = 1
    account.notify(rule(account.add("hook", hook).arn))
    account.write("a", "b")
    account.settle()
    equal(sorted(request.key for request in hook.requests), ["a", "b"])


@check
def refused_events_hold_only_their_keys_survive_a_kill_and_are_dropped_or_retried(site):
    node, hook = started(site.new_node()), site.webhook()
    account, bad, good = Account(node).with_bucket(), ["bad-1", "bad-2", "bad-3"], [f"good-{number:02}" for number in range(40)]
    hook.respond = lambda request: 400 if request.key in bad and request.object["size"] == 0 else 200
    account.notify(rule(account.add("hook", hook).arn))
    for size, key in itertools.product(range(2), bad):
        account.s3.put_object(**account.where, Key=key, Body=bytes(size))
    account.write(*good)
    account.wait_for_refused(6)
    equal(keys_of(hook), good)
    for words in [["status"], ["target", "ls"]]:
        assert f"400 Bad Request, for {account.bucket}/bad-1" in account.command(*words), words
    node.kill()
    started(node)
    account.wait_for_refused(6)
    equal([(one["key"], bool(one["error"])) for one in account.refused("refused")["events"]], list(itertools.product(bad, [True, False])))
    assert "bad-3" in account.command("target", "refused", "hook")
    equal(account.refused("refused", "--start-key", "bad-2")["count"], 4)

    for flags, count in [(["--bucket", "other"], 0), (["--key", "bad"], 0), (["--key", "bad-1"], 1), (["--key", "bad-2", "--with-waiting"], 2)]:
        equal(account.refused("drop", *flags)["count"], count, flags)
    account.wait_for_refused(2)
    hook.respond = lambda _: 200
    account.refused("retry")
    account.settle()
    sizes = by_key(hook, lambda request: request.object["size"])
    equal([sizes.get(key) for key in bad], [[1], None, [0, 1]])
    equal(account.backlog("hook")["is_failing"], False)


@check
def a_target_that_refuses_everything_gets_each_event_again_on_request_and_after_its_repair(site):
    account, hook, keys = site.tenant(), site.webhook(), [f"key-{number:02}" for number in range(60)]
    hook.respond = lambda _: 422
    account.notify(rule(account.add("hook", hook).arn))
    account.write(*keys)
    account.wait_for_refused(len(keys))
    before = len(hook.requests)
    assert before < 2 * len(keys), before
    equal(account.refused("retry")["count"], len(keys))
    wait("an attempt for each key", lambda: {request.key for request in hook.requests[before:]} == set(keys))
    hook.respond = lambda _: 200
    account.settle()
    equal(keys_of(hook), keys)


def reach_the_limit_of_refused_events(site, key, thousands):
    """Returns an account whose webhook refuses everything, that webhook, and the number of kept events."""
    account, hook = Account(started(site.new_node())).with_bucket(), site.webhook()
    hook.respond = lambda _: 400
    account.s3.put_bucket_versioning(**account.where, VersioningConfiguration={"Status": "Enabled"})
    account.notify(rule(account.add("hook", hook).arn, REMOVED))
    account.add_markers(key, thousands)
    wait("the limit", lambda: f"{account.bucket} has reached the limit" in (account.backlog("hook")["last_error"] or ""))
    backlog = account.backlog("hook")
    equal([backlog["is_failing"], backlog["lost_events"]], [True, 0])
    return account, hook, backlog["refused_events"]


@check
def refused_events_are_limited_in_number(site):
    _, _, kept = reach_the_limit_of_refused_events(site, "key", 11)
    assert 10_000 <= kept < 10_000 + KEPT_PER_COMMAND, kept


@check
def refused_events_are_limited_in_size_and_those_beyond_the_limit_arrive_in_order(site):
    account, hook, kept = reach_the_limit_of_refused_events(site, "k" * 1024, 3)
    # A row has the key twice, so 4 MiB hold fewer than 2,048.
    assert 1500 < kept < 2048 + KEPT_PER_COMMAND, kept
    hook.respond = lambda _: 200
    wait("all events", lambda: len(hook.acknowledged()) == 3000)
    account.settle()
    sequencers = [request.object["sequencer"] for request in hook.acknowledged()]
    assert sequencers == sorted(sequencers), "an event overtook an earlier one of its key"


@check
def other_keys_pass_more_than_a_page_of_failing_events(site):
    account, hook = site.tenant(), site.webhook()
    hook.respond = lambda request: 500 if request.key == "bad" else 200
    account.s3.put_bucket_versioning(**account.where, VersioningConfiguration={"Status": "Enabled"})
    account.notify(rule(account.add("hook", hook).arn, CREATED, REMOVED))
    account.add_markers("bad", 2)
    account.write("good")
    account.wait_for_refused(2000)
    equal(keys_of(hook), ["good"])


@check
def a_key_that_always_fails_counts_as_refused_while_others_succeed(site):
    account, hook = site.tenant(), site.webhook()
    hook.respond = lambda request: 500 if request.key == "bad" else 200
    account.notify(rule(account.add("hook", hook).arn))
    account.write("bad")
    wait("the failure", lambda: account.backlog("hook")["is_failing"])
    account.write("good")
    account.wait_for_refused(1)
    equal(keys_of(hook), ["good"])


@check
def removing_a_target_in_use_needs_force_and_its_events_wait_while_a_rule_names_it(site):
    account, hook = site.tenant(), site.webhook()
    arn = account.add("hook", site.dead_webhook()).arn
    account.notify(rule(arn))
    account.command("target", "rm", "hook", fails=account.bucket)
    account.write("before")
    account.command("target", "rm", "hook", "--force")
    account.write("after")
    target = account.targets()["hook"]
    equal([target["kind"], target["backlog"]["events"]], ["missing", 2])
    account.add("hook", hook)
    account.settle()
    equal(keys_of(hook), ["after", "before"])

    account.add("hook", site.dead_webhook(), "--replace")
    account.write("discarded")
    account.notify()
    account.command("target", "rm", "hook", "--force")
    wait("the discard", lambda: not account.targets())
    account.command("target", "rm", "hook", fails="does not exist")


@check
def a_tenant_cannot_see_use_or_change_the_targets_of_others(site):
    ann, bob = site.tenant(), site.tenant()
    operator = Account(ann.node)
    anns, bobs, operators, granted = (site.webhook() for _ in range(4))
    foreign = {"same": ann.add("same", anns).arn, "anns": ann.add("anns", anns).arn, "operators": operator.add("operators", operators).arn}
    own = bob.add("same", bobs).arn
    given = operator.add("granted", granted, "--account", bob.name).arn
    equal({name: target["is_operator_target"] for name, target in bob.targets().items()}, {"granted": True, "same": False})

    for arn in [*foreign.values(), minio_arn("anns"), minio_arn("operators")]:
        refused(400, "InvalidArgument", bob.notify, rule(arn))
    for call, more in [(bob.s3.get_bucket_notification_configuration, {}), (bob.s3.put_bucket_notification_configuration, {"NotificationConfiguration": {}})]:
        refused(403, "AccessDenied", call, **ann.where, **more)
    for name, verb in itertools.product(["anns", "operators"], ["test", "rm", "refused", "retry", "drop"]):
        bob.command("target", verb, name, fails="does not exist")
    for words in [["ls"], ["refused", "same"], ["drop", "same"], ["test", "same"], ["rm", "same", "--force"], ["add", "same", bobs.url, "--replace"], ["add", "new", bobs.url]]:
        bob.command("target", *words, "--account", ann.name, fails="admin:")
    bob.command("target", "ls", "--all", fails="admin:ViewCluster")
    for words in [["rm", "granted", "--force"], ["add", "granted", bobs.url, "--replace"]]:
        bob.command("target", *words, fails="only the operator")
    bob.command("target", "add", "broker", bobs.origin.replace("http", "nats"), "--topic", "events", fails="operator")

    ann.notify(rule(minio_arn("same")))
    bob.notify(rule(own), rule(given))
    ann.write("ann")
    bob.write("bob")
    for account in ann, bob:
        account.settle()
    equal([keys_of(hook) for hook in (anns, bobs, operators, granted)], [["ann"], ["bob"], [], ["bob"]])
    equal([list(ann.targets()), list(operator.targets())], [["anns", "same"], ["operators"]])
    assert {"anns", "granted", "operators"} <= operator.targets("--all").keys()


@check
def a_full_backlog_loses_its_oldest_events_and_says_so(site):
    node, hook = started(site.new_node(), "meta.feed_bytes_max = '2KiB'"), site.dead_webhook()
    account, keys = Account(node).with_bucket(), [f"{number:02}".ljust(512, "k") for number in range(20)]
    account.notify(rule(account.add("hook", hook).arn))
    account.write(*keys)
    # Three events fit, so no later trim can overlap the delivery.
    wait("the trim", lambda: account.backlog("hook")["events"] <= 3)
    hook.start()
    account.settle()
    lost = account.backlog("hook")["lost_events"]
    assert 17 <= lost < 20, lost
    equal(keys_of(hook), keys[lost:])
    status = json.loads(account.command("status", "--json"))
    assert any(f"has lost {lost} events" in problem["summary"] for problem in status["problems"]), status["problems"]
    assert "last lost events" in account.command("target", "ls")
    labels = f'{{account="{account.targets()["hook"]["account"]}",target="hook"}}'
    wait("the metrics", lambda: metrics(node).get(f"ashlar_target_lost_events{labels}") == lost)
    assert metrics(node)[f"ashlar_target_last_loss_timestamp_seconds{labels}"] > 0
    node.says("notifications were lost")


@check
def every_acknowledged_write_has_an_event_after_a_kill(site):
    node, hook, released = started(site.new_node()), site.dead_webhook(), threading.Event()
    account, written = Account(node).with_bucket(), []
    added = account.add("hook", hook)
    account.notify(rule(added.arn))

    def write(writer):
        with contextlib.suppress(BotoCoreError, ClientError):
            for number in range(1000):
                account.write(f"{writer}/{number}")
                written.append(f"{writer}/{number}")

    with ThreadPoolExecutor(4) as pool:
        writers = [pool.submit(write, writer) for writer in range(4)]
        wait("a backlog", lambda: len(written) >= 100 or all(writer.done() for writer in writers))
        node.kill()
    assert len(written) >= 100, written

    # The second kill interrupts the delivery, with requests in flight.
    site.stack.callback(released.set)
    hook.respond = lambda _: 200 if len(hook.requests) <= 40 else released.wait() and 503
    hook.start()
    started(node)
    wait("a part of the events", lambda: len(hook.requests) > 40)
    node.kill()
    hook.respond = lambda _: 200
    started(node)
    account.settle()
    pages = account.s3.get_paginator("list_objects_v2").paginate(**account.where)
    stored = [entry["Key"] for page in pages for entry in page["Contents"]]
    equal(set(written) - set(stored), set(), "lost writes")
    equal(keys_of(hook), stored)
    assert len(hook.requests) > len(stored), "no event was repeated"
    equal(len({(request.id, request.body) for request in hook.requests}), len(stored), "ids and bodies")
    Verifier(added.signing_secret).verify(hook.requests[-1].body, hook.requests[-1].headers)


@check
def the_other_nodes_deliver_the_backlog_of_a_dead_leader(site):
    cluster, hook = [site.new_node() for _ in range(3)], site.dead_webhook()
    launcher.start_all(cluster)
    account = Account(cluster[0]).with_bucket()
    account.notify(rule(account.add("hook", hook).arn))
    for size, key in itertools.product(range(5), "az"):
        account.s3.put_object(**account.where, Key=key, Body=bytes(size))
    account.command("range", "split", "--bucket", account.bucket, "--key", "m")
    wait("the backlog of both ranges", lambda: account.backlog("hook")["events"] == 10)
    wait("a delivering node", lambda: any("cannot deliver" in node.log() for node in cluster))
    leader = next(node for node in cluster if "cannot deliver" in node.log())
    leader.kill()
    hook.start()
    wait("the events", lambda: len(hook.acknowledged()) >= 10)
    equal(by_key(hook, lambda request: request.object["size"]), {key: list(range(5)) for key in "az"})
    survivor = Account(cluster[cluster.index(leader) - 1])
    survivor.settle()
    survivor.command("target", "rm", "hook", fails="in use")


@check
def no_secret_of_a_target_is_shown_logged_or_stored(site):
    node = started(site.new_node(), ASHLAR_LOG="debug")
    path, query, token = (secrets.token_hex(12) for _ in range(3))
    account, hook, shown = Account(node).with_bucket(), site.dead_webhook(f"/{path}?key={query}"), []
    added = account.add("hook", hook, ASHLAR_TARGET_PASSWORD=token)
    account.notify(rule(added.arn))
    account.write("key")
    shown.append(account.command("target", "add", "bad", hook.url.replace("//", f"//user:{token}@"), fails="credentials"))
    hook.respond = lambda _: 500
    for error, repair in [("refused", hook.start), ("500", lambda: setattr(hook, "respond", lambda _: 200))]:
        wait(error, lambda error=error: error in (account.backlog("hook")["last_error"] or ""))
        shown.append(account.command("target", "test", "hook", fails=error))
        for words in [["target", "ls"], ["target", "ls", "--all", "--json"], ["status"], ["status", "--json"]]:
            shown.append(account.command(*words))
        repair()
    account.settle()
    equal([keys_of(hook), account.targets()["hook"]["endpoint"]], [["key"], hook.origin])
    shown.append(str(metrics(node)))
    node.kill()

    signing = added.signing_secret.removeprefix("whsec_")
    forms = {"path": path.encode(), "query": query.encode(), "token": token.encode(), "secret": signing.encode(), "key": base64.b64decode(signing)}
    places = {"output": "".join(shown).encode()}
    places |= {str(file.relative_to(node.dir)): b"".join(written_ranges(file)) for file in node.dir.rglob("*") if file.is_file()}
    assert any(hook.origin.encode() in data for place, data in places.items() if place.startswith("d1")), "the search missed the stored target"
    equal([(name, place) for name, form in forms.items() for place, data in places.items() if form in data], [])


if __name__ == "__main__":
    main(Site, [lambda node: started(node, f"s3.outbound_allow = ['{ADDRESS}']")])
