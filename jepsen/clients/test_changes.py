"""The change feed, `ashlar watch` and listeners, on real nodes. Run: test_changes.py BINARY [WORD]"""

import contextlib
import http.client
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from urllib.parse import quote, urlencode

import launcher
import minio
import raw
import urllib3
from botocore.exceptions import BotoCoreError, ClientError
from deployment import main
from launcher import KEYS, wait
from suite import check, equal, refused

B = {"Bucket": "bucket"}
ODD_KEY = 'a b/+%2F"\\\n\x1b[31m\u00e9'


def site_of(node):
    keys = {"access_key": KEYS["ASHLAR_ROOT_ACCESS_KEY"], "secret_key": KEYS["ASHLAR_ROOT_SECRET_KEY"]}
    return SimpleNamespace(endpoints=[f"http://{node.public}"], region="us-east-1", **keys)


def send(node, method, query, body=b"", **options):
    return raw.send(site_of(node), method, f"/bucket?{query}", body=body, **options)


def started(new_node, *flags):
    node = new_node().start(*flags)
    node.ready()
    node.s3.create_bucket(**B)
    return node


def enabled(new_node, *flags):
    node = started(new_node, *flags)
    equal(send(node, "PUT", "changeFeed").status, 200)
    return node


def ask(node, keys=None, **query):
    return send(node, "GET", urlencode({"changes": ""} | query, quote_via=quote), keys=keys)


def page(node, **query):
    answer = ask(node, **query)
    equal(answer.status, 200, answer.body)
    return json.loads(answer.body)


def drain(node, cursor, **query):
    changes, more = [], True
    while more:
        one = page(node, cursor=cursor, **query)
        changes, cursor, more = changes + one["changes"], one["cursor"], one["more"]
    return changes, cursor


def outcome(answer):
    return answer.status, answer.code


def replay(changes):
    state = {change["key"]: change["current"] for change in changes}
    return {key: current["eTag"] for key, current in state.items() if current}


def listing(node):
    pages = node.s3.get_paginator("list_objects_v2").paginate(**B)
    return {one["Key"]: one["ETag"].strip('"') for part in pages for one in part.get("Contents", [])}


def reader(node, action, prefix):
    statement = {"Effect": "Allow", "Action": action, "Resource": "arn:aws:s3:::bucket", "Condition": {"StringLike": {"s3:prefix": f"{prefix}*"}}}
    (node.dir / "feed.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    node.ask("policy", "put", "feed", "feed.json")
    key = json.loads(node.ask("key", "create", "reader", "--policy", "feed", "--json"))
    return key["access_key"], key["secret_key"]


@contextlib.contextmanager
def listener(node, query, keys=None):
    """Yields the lines of the response that are not pings."""
    path = f"/bucket?{query}"
    with contextlib.closing(http.client.HTTPConnection(node.public, timeout=60)) as connection:
        connection.request("GET", path, headers=raw.signed_headers(site_of(node), "GET", f"http://{node.public}{path}", {}, b"", keys=keys))
        response = connection.getresponse()
        equal(response.status, 200)
        yield (line for line in map(json.loads, response) if line != {"Records": None})


@check
def every_kind_of_change_is_reported_once_and_refused_writes_are_not(new_node):
    node = enabled(new_node)
    s3, where, cursor = node.s3, B | {"Key": ODD_KEY}, page(node)["cursor"]
    put = s3.put_object(**where, Body=b"one")
    refused(412, "PreconditionFailed", s3.put_object, **where, IfNoneMatch="*")
    s3.delete_object(**B, Key="absent")
    s3.copy_object(**B, Key="copy", CopySource=where)
    s3.copy_object(**where, CopySource=where, MetadataDirective="REPLACE")
    form = s3.generate_presigned_post("bucket", "form")
    equal(urllib3.request("POST", form["url"], fields=form["fields"] | {"file": ("name", b"x")}).status, 204)
    upload = B | {"Key": "parts", "UploadId": s3.create_multipart_upload(**B, Key="parts")["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=bytes(100_000))["ETag"]}
    for _ in range(2):
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        s3.put_object_tagging(**where, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.delete_object_tagging(**where)
    s3.delete_objects(**B, Delete={"Objects": [{"Key": "copy"}]})
    s3.put_bucket_versioning(**B, VersioningConfiguration={"Status": "Enabled"})
    marker = s3.delete_object(**where)["VersionId"]
    s3.delete_object(**where, VersionId=marker)

    changes, _ = drain(node, cursor, limit=4)
    created = [f"ObjectCreated:{name}" for name in ["Put", "Copy", "Copy", "Post", "CompleteMultipartUpload"]]
    removed = [f"ObjectRemoved:{name}" for name in ["Delete", "DeleteMarkerCreated", "Delete"]]
    equal([change["event"] for change in changes], [*created, "ObjectTagging:Put", "ObjectTagging:Delete", *removed])
    first, etag = changes[0], put["ETag"].strip('"')
    equal([first[field] for field in ["key", "size", "eTag", "requestId"]], [ODD_KEY, 3, etag, put["ResponseMetadata"]["RequestId"]])
    assert first["principal"].endswith(":root") and first["sourceAddress"].startswith("127."), first
    equal([changes[-1]["versionId"], changes[-1]["current"]], [marker, {"versionId": "null", "size": 3, "eTag": etag}])
    equal(replay(changes), listing(node))


@check
def a_cursor_survives_splits_and_the_loss_of_each_node(new_node):
    cluster = [new_node() for _ in range(3)]
    launcher.start_all(cluster)
    cluster[0].s3.create_bucket(**B)
    cluster[0].ask("bucket", "feed", "bucket", "--keep", "2h")
    first = cursor = page(cluster[0])["cursor"]
    acknowledged, changes = set(), []

    def write(node, key):
        with contextlib.suppress(BotoCoreError, ClientError):
            node.s3.put_object(**B, Key=key, Body=key)
            acknowledged.add(key)

    for number, victim in enumerate(cluster):
        other = cluster[number - 1]
        with ThreadPoolExecutor(4) as pool:
            for index in range(200):
                pool.submit(write, other, f"{index % 10}/{number}-{index}")
            other.ask("range", "split", "--bucket", "bucket", "--key", str(2 + 3 * number))
            victim.kill()
        more, cursor = drain(other, cursor, limit=7)
        changes += more
        victim.start(launcher.peers(cluster)).ready()
    changes += drain(cluster[0], cursor)[0]
    keys = [change["key"] for change in changes]
    assert len(acknowledged) > 300 and acknowledged <= set(keys), f"{len(acknowledged)} writes, missing {acknowledged - set(keys)}"
    equal(len(keys), len(set(keys)), "events")
    equal(replay(changes), listing(cluster[1]))
    equal(sorted(change["key"] for change in drain(cluster[2], first)[0]), sorted(keys))


@check
def one_busy_range_fills_a_page(new_node):
    node = enabled(new_node)
    for key in "bc":
        node.ask("range", "split", "--bucket", "bucket", "--key", key)
    cursor = page(node)["cursor"]
    for index in range(31):
        node.s3.put_object(**B, Key=f"z{index}")
    one = page(node, cursor=cursor, limit=30)
    equal([len(one["changes"]), one["more"]], [30, True])


@check
def a_denied_listing_denies_the_feed_and_outsiders_see_no_callers(new_node):
    node = enabled(new_node)
    node.s3.put_object(**B, Key="open/k")
    common = {"Principal": "*", "Resource": "arn:aws:s3:::bucket"}
    allow = {"Effect": "Allow", "Action": "s3:List*"}
    deny = {"Effect": "Deny", "Action": "s3:ListBucket", "Condition": {"StringNotLike": {"s3:prefix": "open/*"}}}
    node.s3.delete_public_access_block(**B)
    node.s3.put_bucket_policy(**B, Policy=json.dumps({"Version": "2012-10-17", "Statement": [common | allow, common | deny]}))
    for query in ["changes", "events"]:
        equal(outcome(send(node, "GET", query, sign=False)), (403, "AccessDenied"), query)
    equal([node.accepts("watch", "bucket", "--once", *flags) for flags in [[], ["--prefix=open/"]]], [False, True])
    [change] = json.loads(send(node, "GET", "changes&start=oldest&prefix=open/", sign=False).body)["changes"]
    equal([change["key"], change.get("principal"), change.get("sourceAddress")], ["open/k", None, None])


@check
def a_listener_gets_metadata_and_the_agent_of_a_mirror_and_is_told_of_a_shutdown(new_node):
    node = started(new_node)
    keys = site_of(node)
    with minio.Minio(node.public, keys.access_key, keys.secret_key, secure=False).listen_bucket_notification("bucket") as events:
        with ThreadPoolExecutor(1) as pool:
            first = pool.submit(next, events)
            # The client connects on its first read, so the write is repeated.
            wait("an event", lambda: node.s3.put_object(**B, Key="k", ContentType="text/x", Metadata={"two-words": "v"}) and first.done())
        equal(first.result()["Records"][0]["s3"]["object"]["userMetadata"], {"content-type": "text/x", "X-Amz-Meta-Two-Words": "v"})
    with listener(node, "events") as lines:
        raw.send(keys, "DELETE", "/bucket/k", {"User-Agent": "MinIO mc-mirror:site/1"})
        equal(next(lines)["Records"][0]["source"]["userAgent"], "MinIO mc-mirror:site/1")
        node.process.terminate()
        equal(list(lines), [{"Err": "ServiceUnavailable: the node is stopping"}])


@check
def a_long_poll_returns_with_the_next_change_under_its_prefix(new_node):
    node = enabled(new_node)
    cursor = page(node, prefix="logs/")["cursor"]
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(send, node, "POST", "changes&prefix=logs%2F&wait=20", cursor.encode())
        for key in ["other", "logs/a"]:
            node.s3.put_object(**B, Key=key)
        equal([change["key"] for change in json.loads(waiting.result().body)["changes"]], ["logs/a"])


@check
def bad_input_is_refused_and_the_setting_stays(new_node):
    node = started(new_node)
    for answer in [ask(node), send(node, "GET", "changeFeed")]:
        equal(outcome(answer), (404, "NoSuchChangeFeed"))
    document = "<ChangeFeedConfiguration><RetentionHours>{}</RetentionHours></ChangeFeedConfiguration>"
    equal(send(node, "PUT", "changeFeed", document.format(48).encode()).status, 200)
    for hours in [0, 721, -1, "1.5", "<a/>"]:
        equal(send(node, "PUT", "changeFeed", document.format(hours).encode()).status, 400, hours)
    equal(outcome(send(node, "DELETE", "changefeed")), (400, "InvalidArgument"))
    for keep in ["24", "90m", "0h", "31d"]:
        assert not node.accepts("bucket", "feed", "bucket", "--keep", keep), keep
    equal(json.loads(node.ask("bucket", "feed", "bucket", "--json"))["retention_hours"], 48)
    cursor = page(node)["cursor"]
    for query in [{"cursor": cursor[:-2]}, {"cursor": ""}, {"cursor": cursor, "prefix": "a"}, {"start": "now"}, {"limit": 0}, {"wait": -1}]:
        equal(outcome(ask(node, **query)), (400, "InvalidArgument"), query)
    node.s3.delete_bucket(**B)
    node.s3.create_bucket(**B)
    equal(outcome(ask(node, cursor=cursor, temporary="true")), (410, "ExpiredCursor"))


@check
def a_feed_beyond_its_size_limit_expires_old_cursors(new_node):
    node = new_node()
    (node.dir / "node.toml").write_text(f'dir = "{node.dir}/node"\ndata.disks = ["{node.dir}/d1"]\nmeta.feed_bytes_max = "2KiB"')
    enabled(lambda: node, "--config", "node.toml")
    cursor = page(node)["cursor"]
    for index in range(100):
        node.s3.put_object(**B, Key=f"key-{index}")
    wait("the trim", lambda: outcome(ask(node, cursor=cursor)) == (410, "ExpiredCursor"))
    equal(page(node, start="oldest")["changes"][-1]["key"], "key-99")


@check
def a_listener_needs_no_setting_and_ends_when_its_key_is_deleted(new_node):
    node = started(new_node)
    keys = reader(node, "s3:ListenBucketNotification", "logs/")
    equal(outcome(send(node, "GET", "events=s3%3AObjectCreated%3A%2A", keys=keys)), (403, "AccessDenied"))
    equal(outcome(send(node, "GET", "events=s3%3AObjectCreate%3A%2A")), (400, "InvalidArgument"))
    equal(outcome(ask(node, keys=keys, prefix="logs/", temporary="true")), (403, "AccessDenied"))
    query = "events=s3%3AObjectCreated%3A%2A&events=s3%3AObjectAccessed%3A%2A&ping=1&prefix=logs%2F&suffix=.txt"
    with listener(node, query, keys) as lines:
        for key in ["other.txt", "logs/a.bin", "logs/a b.txt"]:
            node.s3.put_object(**B, Key=key, Body=b"text", Metadata={"private": "v", "mm-source-mtime": "then"})
        [record] = next(lines)["Records"]
        equal(record["s3"]["object"]["userMetadata"], {"X-Amz-Meta-Mm-Source-Mtime": "then"}, "metadata without s3:GetObject")
        equal([record["eventName"], record["s3"]["object"]["key"], record["s3"]["object"]["size"]], ["s3:ObjectCreated:Put", "logs/a b.txt", 4])
        node.s3.delete_object(**B, Key="logs/a b.txt")
        node.ask("key", "rm", keys[0])
        node.s3.put_object(**B, Key="logs/secret.txt")
        equal([line["Err"].split(":")[0] for line in lines], ["InvalidAccessKeyId"])


@check
def watch_resumes_from_its_file_and_outlasts_a_restart(new_node):
    node = enabled(new_node)
    once = ["watch", "bucket", "--once", "--cursor-file", "cursor"]
    (node.dir / "empty").touch()
    for file in ["empty", "missing/cursor"]:
        assert not node.accepts(*once[:-1], node.dir / file), file
    equal(node.ask(*once), "")
    node.s3.put_object(**B, Key=ODD_KEY)
    [line] = node.ask(*once).splitlines()
    assert "ObjectCreated:Put" in line and line.isprintable(), line
    command = [launcher.ASHLAR, "watch", "bucket", "--json", "--cursor-file", "cursor", "--member", node.disks]
    with subprocess.Popen(command, cwd=node.dir, env=launcher.ENV, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as watch:
        try:
            for key in ["before", "after"]:
                node.s3.put_object(**B, Key=key)
                equal(json.loads(watch.stdout.readline())["key"], key)
                node.kill()
                node.start().ready()
        finally:
            watch.kill()


if __name__ == "__main__":
    main(launcher.site)
