"""The console's management pages and `ashlar trace`, on one node: test_console_pages.py BINARY [WORD]."""

import contextlib
import functools
import http.client
import io
import json
import socket
import subprocess
import sys
import urllib.error
import urllib.request
import zipfile
from datetime import UTC, datetime

import browser
import launcher
from console import HEADER, MARKUP, click, sign_in, submit, visit, watched_page
from launcher import KEYS, until
from playwright.sync_api import expect
from sources import Minio, free_ports
from suite import allow_everyone, check, content, equal, main, refused

ROOT = {"access_key": KEYS["ASHLAR_ROOT_ACCESS_KEY"], "secret_key": KEYS["ASHLAR_ROOT_SECRET_KEY"]}


@contextlib.contextmanager
def session(key):
    with watched_page(PAGE.context.browser, timezone_id="Asia/Tokyo") as page:
        page.goto(f"http://{NODE.admin}")
        sign_in(page, key["access_key"], key["secret_key"])
        expect(page.get_by_role("navigation")).to_be_visible()
        yield page


def as_root(function):
    @functools.wraps(function)
    def run(cluster):
        with session(ROOT) as page:
            function(cluster, page)

    return check(run)


def get(page, path):
    return page.request.get(f"http://{NODE.admin}/console/{path}", headers=HEADER)


def post(page, path, **body):
    response = page.request.post(f"http://{NODE.admin}/console/api/v1{path}", data=body, headers=HEADER)
    assert response.ok, response.text()
    return response.json()


def client(cluster, key):
    return cluster.client(aws_access_key_id=key["access_key"], aws_secret_access_key=key["secret_key"])


def create(bucket, objects, s3=None, **options):
    s3 = s3 or S3
    s3.create_bucket(Bucket=bucket, **options)
    for key, body in objects.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body)


def stored(bucket):
    keys = [entry["Key"] for entry in S3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: S3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def status_of(url):
    try:
        return urllib.request.urlopen(url).status
    except urllib.error.HTTPError as error:
        return error.code


def fails(page, verb, message, fields=None):
    """Submits the open dialog and expects an error in it."""
    dialog = page.locator("dialog:has(form)")
    for label, value in (fields or {}).items():
        dialog.get_by_label(label).fill(value)
    click(dialog, verb)
    expect(dialog.get_by_role("alert")).to_contain_text(message)


def start_move(page, bucket, name):
    visit(page, f"buckets/objects?bucket={bucket}")
    page.reload()
    page.get_by_label(f"Select {name}", exact=True).check()
    click(page, "Move selected")


def unzipped(data):
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def download(page, button):
    with page.expect_download() as started:
        click(page, button)
    return started.value


@as_root
def tags_retention_and_legal_hold(_, page):
    create("locked", {"k": b"x"}, ObjectLockEnabledForBucket=True)
    target = {"Bucket": "locked", "Key": "k"}
    visit(page, "buckets/objects?bucket=locked")
    click(page, "k")
    for key in ["one", "two"]:
        submit(page, "Add tag", "Save", {"Key": key})
    submit(page, "Edit two", "Save", {"Value": "a b+ü"})
    submit(page, "Remove one", "Remove")
    equal(S3.get_object_tagging(**target)["TagSet"], [{"Key": "two", "Value": "a b+ü"}])
    submit(page, "Edit retention", "Save", {"Retain until": "2090-01-02T09:00"})
    equal(S3.head_object(**target)["ObjectLockRetainUntilDate"], datetime(2090, 1, 2, tzinfo=UTC))
    expect(page.get_by_text("Governance until")).to_be_visible()
    click(page, "Edit retention")
    page.get_by_role("combobox").select_option("")
    fails(page, "Save", "lock")
    page.get_by_label("Bypass").check()
    submit(page, None, "Save")
    assert "ObjectLockMode" not in S3.head_object(**target)
    for verb, state in [("Place", "ON"), ("Release", "OFF")]:
        submit(page, f"{verb} legal hold", verb)
        equal(S3.head_object(**target)["ObjectLockLegalHoldStatus"], state)


@as_root
def a_group_grants_its_policy_to_members(cluster, page):
    create("shared", {"k": b"x"})
    post(page, "/users/create", name="ada")
    key = post(page, "/keys/create", user="ada")
    read = functools.partial(client(cluster, key).get_object, Bucket="shared", Key="k")
    visit(page, "groups")
    submit(page, "Create group", "Create", {"Name": "readers"})
    submit(page, "Add member", "Add", {"User": "ada"})
    click(page, "Attach policy")
    page.get_by_role("combobox").select_option(label="AmazonS3ReadOnlyAccess")
    submit(page, None, "Attach")
    equal(read()["Body"].read(), b"x")
    with session(key) as ada:
        for path in ["groups", "groups/get?name=readers", "requests", "requests/node"]:
            equal(get(ada, f"api/v1/{path}").status, 403, path)
    submit(page, "Remove ada", "Remove")
    refused(403, "AccessDenied", read)
    submit(page, "Detach AmazonS3ReadOnlyAccess", "Detach")
    click(page, "Close")
    submit(page, "Delete readers", "Delete")
    expect(page.get_by_text("No groups yet")).to_be_visible()


@as_root
def accounts_limits_and_usage(cluster, page):
    visit(page, "accounts")
    submit(page, "Create account", "Create", {"Name": "research"})
    key = {name: page.get_by_role("textbox", name=name.replace("_", " ")).input_value() for name in ROOT}
    click(page, "Close")
    click(page, "research")
    submit(page, "Edit stored data", "Save", {"Limit": "2"})
    submit(page, "Edit upload per second", "Save", {"Limit": "30"})
    expect(page.get_by_role("region", name="Rate limits")).to_contain_text("30 MiB")
    click(page, "Close")
    create("research", {"k": bytes(3072)}, client(cluster, key))
    with session(key) as tenant:
        visit(tenant, "accounts")
        expect(tenant.get_by_role("region", name="Quota")).to_contain_text("2 GiB")
        expect(tenant.locator("tbody tr")).to_contain_text("3 KiB", timeout=120_000)
        equal(get(tenant, "api/v1/requests").status, 403)
    submit(page, "Disable research", "Disable")
    refused(403, "403", client(cluster, key).head_bucket, Bucket="research")


@as_root
def kms_keys_rotate_and_disable(_, page):
    create("secret", {})
    target = {"Bucket": "secret", "Key": "k"}
    visit(page, "encryption")
    submit(page, "Create key", "Create", {"Name": "payroll"})
    S3.put_object(**target, Body=b"x", ServerSideEncryption="aws:kms", SSEKMSKeyId="payroll")
    submit(page, "Rotate payroll", "Rotate")
    expect(page.get_by_role("cell", name="2", exact=True)).to_be_visible()
    submit(page, "Disable payroll", "Disable")
    refused(403, "AccessDenied", S3.get_object, **target)
    click(page, "Enable payroll")
    expect(page.get_by_label("Disable payroll")).to_be_visible()
    equal(stored("secret"), {"k": b"x"})


@as_root
def the_public_switch_keeps_other_statements(_, page):
    create("assets", {"k": b"x"})
    url = f"http://{NODE.public}/assets/k"
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::assets/*"}
    S3.put_bucket_policy(Bucket="assets", Policy=json.dumps({"Statement": deny}))
    visit(page, "buckets/settings?bucket=assets")
    submit(page, "Make public", "Make public")
    equal([status_of(url), status_of(url[:-1])], [200, 403])
    visit(page, "buckets")
    expect(page.get_by_role("row", name="assets")).to_contain_text("Public")
    page.go_back()
    submit(page, "Make private", "Make private")
    equal((status_of(url), json.loads(S3.get_bucket_policy(Bucket="assets")["Policy"])), (403, {"Statement": [deny]}))
    allow_everyone(S3, "assets", "s3:GetObject")
    page.reload()
    submit(page, "Make private", "Make private")
    equal(status_of(url), 403)
    click(page, "Make public")
    fails(page, "Make public", "public access block")


@as_root
def a_key_for_one_folder_reaches_it(_, page):
    create("homes", dict.fromkeys(["team/a/mine", "team/b/other", "home/app/own", "top"], b"x"))
    key = post(page, "/keys/create", user="app", buckets=["homes/team/a"], read=True)
    listing = {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::homes"}
    statements = [
        listing | {"Principal": {"AWS": arn}, "Condition": {"StringLike": {"s3:prefix": prefix}}}
        for arn, prefix in [("*", "home/${aws:username}/*"), (post(page, "/users/create", name="b")["arn"], "team/b/*")]
    ]
    S3.put_bucket_policy(Bucket="homes", Policy=json.dumps({"Version": "2012-10-17", "Statement": statements}))
    with session(key) as app:
        app.get_by_role("link", name="homes").click()
        expect(app.locator("a.folder")).to_have_text(["home/app/", "team/a/"])
        app.get_by_role("link", name="team/a/").click()
        expect(app.get_by_label("Select team/a/mine")).to_be_visible()
        equal(unzipped(download(app, "Download folder").path().read_bytes()), {"mine": b"x"})
        equal(get(app, "archive?bucket=homes&prefix=team/").status, 403)
        visit(app, "buckets/objects?bucket=homes&prefix=team/b/")
        expect(app.get_by_role("alert")).to_contain_text("denied", ignore_case=True)


@as_root
def an_archive_has_safe_and_distinct_names(_, page):
    names = {"../up": "_/up", "/abs": "_/abs", "C:\\x": "C__x", "a": "a (1)", "a/b": "a/b", "nul.txt": "_nul.txt"}
    names |= {"X.txt": "X.txt", "x.txt": "x (2).txt", "ü +&%": "ü +&%"}
    plain = {"empty/": b"", "zero": b"", "large": content("large", 3 << 20)}
    objects = {key: key.encode() for key in names} | plain | {"": b""}
    create("names", {f"f/{key}": body for key, body in objects.items()} | {"f2": b"outside"})
    visit(page, "buckets/objects?bucket=names")
    archive = download(page, "Download f/")
    equal(archive.suggested_filename, "f.zip")
    equal(unzipped(archive.path().read_bytes()), {name: key.encode() for key, name in names.items()} | plain)
    # From standard input, jar reads with ZipInputStream, which verifies sizes and checksums.
    with archive.path().open("rb") as stream:
        equal(len(launcher.run("jar", "t", stdin=stream).splitlines()), len(names | plain))
    for query, status in [("bucket=names&prefix=f", 400), ("", 400), ("bucket=missing", 404)]:
        equal(get(page, f"archive?{query}").status, status, query)


@as_root
def an_archive_spans_listing_pages(_, page):
    objects = {f"{number:04}": b"" for number in range(1001)}
    create("pages", objects)
    visit(page, "buckets/objects?bucket=pages")
    equal(unzipped(download(page, "Download folder").path().read_bytes()), objects)


@as_root
def a_rate_limit_only_slows_an_archive(cluster, page):
    key, objects = post(page, "/accounts/create", name="slow"), dict.fromkeys("abcdefghijkl", b"x")
    create("slow", objects, client(cluster, key))
    with session(key) as tenant:
        post(page, "/accounts/update", account="slow", limits={"requests_per_second": 2})
        equal(unzipped(get(tenant, "archive?bucket=slow").body()), objects)
    assert "SlowDown" in NODE.ask("trace", "--errors", "--bucket", "slow")


@as_root
def an_archive_fails_visibly_and_each_account_has_a_share(cluster, page):
    key = post(page, "/accounts/create", name="busy")
    s3 = client(cluster, key)
    create("busy", {"a": bytes(16 << 20), "b": b"x"}, s3)
    create("idle", {"k": b"x"})
    with session(key) as tenant:
        [cookie], responses = tenant.context.cookies(), []
        for _ in range(2):
            connection = http.client.HTTPConnection(NODE.admin, timeout=60)
            connection.connect()
            connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 18)
            connection.request("GET", "/console/archive?bucket=busy", headers={"Cookie": "{name}={value}".format(**cookie)})
            responses.append((connection, connection.getresponse()))
        equal([get(tenant, "archive?bucket=busy").status, get(page, "archive?bucket=idle").status], [503, 200])
        s3.delete_object(Bucket="busy", Key="b")
        for _, response in responses:
            data = b"".join(iter(response.read1, b""))
            assert len(data) < int(response.headers["content-length"]) and not zipfile.is_zipfile(io.BytesIO(data))
        post(page, "/kms-keys/create", account="busy", name="off")
        s3.put_object(Bucket="busy", Key="b", Body=b"x", ServerSideEncryption="aws:kms", SSEKMSKeyId="off")
        post(page, "/kms-keys/disable", account="busy", name="off")
        visit(tenant, "buckets/objects?bucket=busy")
        assert download(tenant, "Download folder").failure()


@as_root
def a_move_never_replaces_an_object(_, page):
    before = {"a/": b"", f"a/../{MARKUP}": b"1", "a/taken": b"new", "b/": b"", "b/taken": b"old"}
    create("moves", before)
    start_move(page, "moves", "a/")
    for folder in ["", "a/sub"]:
        fails(page, "Move", "into itself", {"Folder": folder})
    equal(stored("moves"), before)
    submit(page, None, "Move", {"Folder": "", "Name": "b"})
    expect(page.get_by_role("dialog")).to_contain_text("a/takenThe destination exists")
    equal(stored("moves"), {"a/taken": b"new", "b/": b"", f"b/../{MARKUP}": b"1", "b/taken": b"old"})
    S3.put_bucket_versioning(Bucket="moves", VersioningConfiguration={"Status": "Suspended"})
    start_move(page, "moves", "a/")
    fails(page, "Move", "suspended", {"Name": "c"})


@as_root
def a_move_keeps_the_source_after_a_failure_or_a_concurrent_write(_, page):
    def overwrite(route):
        if route.request.method == "DELETE":
            S3.put_object(Bucket="races", Key="k", Body=b"second")
        route.continue_()

    create("races", {"k": b"first"})
    page.route("**/s3?*key=k", overwrite)
    page.route("**/s3?*key=late", lambda route: route.fulfill(body="<Error><Message>full</Message></Error>"))
    page.route("**/s3?*key=cut", lambda route: route.fulfill(body=""))
    start_move(page, "races", "k")
    fails(page, "Move", "full", {"Name": "late"})
    fails(page, "Move", "did not confirm", {"Name": "cut"})
    submit(page, None, "Move", {"Name": "moved"})
    expect(page.get_by_text("It changed during the move")).to_be_visible()
    equal(stored("races"), {"k": b"second", "moved": b"first"})


@as_root
def a_move_keeps_properties_whole_and_in_parts(_, page):
    def lower_limits(route):
        response = route.fetch()
        text = response.text().replace("5 * 1024 ** 3", "1024").replace("256 * 1024 ** 2", "5 * 1024 ** 2")
        route.fulfill(response=response, body=text)

    objects = {"small": b"x", "large": content("parts", (5 << 20) + 1)}
    properties = {"ContentType": "text/html", "CacheControl": "max-age=9", "ContentEncoding": "br", "Metadata": {"a": "b"}}
    properties |= {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": post(page, "/kms-keys/create", name="own")["arn"]}
    create("from", {})
    create("into", {})
    for key, body in objects.items():
        S3.put_object(Bucket="from", Key=key, Body=body, Tagging="t=a%20b%2B", **properties)
    page.route("**/move.js", lower_limits)
    start_move(page, "from", "all")
    submit(page, None, "Move", {"Bucket": "into"})
    equal((stored("from"), stored("into")), ({}, objects))
    for key in objects:
        head = S3.head_object(Bucket="into", Key=key)
        equal({name: head.get(name) for name in properties}, properties)
        equal(head["ETag"].endswith('-2"'), key == "large")
        equal(S3.get_object_tagging(Bucket="into", Key=key)["TagSet"], [{"Key": "t", "Value": "a b+"}])


@as_root
def requests_appear_without_credentials(cluster, page):
    create("traced", {"line\n\x1b[0m": b"x"})
    url = cluster.client().generate_presigned_url("get_object", {"Bucket": "traced", "Key": MARKUP})
    equal(status_of(url), 404)
    refused(403, "InvalidAccessKeyId", cluster.client(aws_access_key_id=ROOT["secret_key"]).list_buckets)
    text = NODE.ask("trace", "--json")
    assert "InvalidAccessKeyId" in text and ROOT["secret_key"] not in text and url[-64:] not in text
    _, put, _ = NODE.ask("trace", "--bucket", "traced").splitlines()
    assert r'PutObject "traced/line\n\u{1b}[0m"' in put, put
    visit(page, "requests")
    page.get_by_label("Bucket name").fill("traced")
    page.get_by_label("Errors only").check()
    expect(page.locator("tbody tr")).to_have_count(1)
    expect(page.locator("tbody tr")).to_contain_text(f"404 NoSuchKeytraced/{MARKUP}")
    for query in ["limit=10001", "after=x"]:
        equal(get(page, f"api/v1/requests?{query}").status, 400, query)


@as_root
def the_migration_page_follows_the_job(_, page):
    visit(page, "migration")
    expect(page.get_by_text("No migration")).to_be_visible()
    with Minio() as source:
        create("legacy", {"a": b"1", "b": b"2"}, source.s3)
        post(page, "/migration/start", url=source.url, access_key=source.access_key, secret_key=source.secret_key)
        expect(page.get_by_role("row", name="legacy")).to_contain_text("2 of 2", timeout=120_000)
        NODE.ask("migrate", "switch", "--wait")
        NODE.ask("migrate", "finish")
    expect(page.get_by_text("Finished", exact=True)).to_be_visible()


@as_root
def the_bar_shows_used_space_and_pages_fit_a_phone(_, page):
    expect(page.get_by_label("Space in use")).to_be_visible()
    with page.expect_response("**/status?") as response:
        page.reload()
    capacity = response.value.json()["capacity"]
    share = page.get_by_label("Space in use").evaluate("bar => bar.position")
    assert abs(share + capacity["raw_free_bytes"] / capacity["raw_bytes"] - 1) < 0.01
    page.set_viewport_size({"width": 390, "height": 700})
    for link in page.locator("nav a").all():
        click(page, "Menu")
        expect(link).to_be_in_viewport(ratio=1)
        link.click()
        expect(link).to_have_attribute("aria-current", "page")
        expect(page.locator(".loading")).to_have_count(0)
        equal(page.evaluate("document.documentElement.scrollWidth"), 390, page.url)


@check
def trace_follows_all_gateways_through_a_restart(_):
    other = NEW_NODE()
    (other.dir / "token").write_text(NODE.token())
    other.start("--join", NODE.internal, "--token-file", "token").ready()
    create("followed", {})
    command = [launcher.ASHLAR, "trace", "--follow", "--json", "--bucket", "followed", "--member", NODE.disks]
    output, warnings = NODE.dir / "trace.out", NODE.dir / "trace.err"

    def keys():
        return [json.loads(line)["key"] for line in output.read_text().split("\n")[:-1]]

    def request(node, key):
        status_of(f"http://{node.public}/followed/{key}")
        until(lambda: key in keys(), 60)

    with output.open("w") as out, warnings.open("w") as err, subprocess.Popen(command, stdout=out, stderr=err) as trace:
        try:
            request(NODE, "a")
            request(other, "b")
            other.kill()
            until(lambda: "did not answer" in warnings.read_text(), 60)
            other.start().ready()
            request(other, "c")
        finally:
            trace.kill()
    equal(keys(), [None, "a", "b", "c"])


if __name__ == "__main__":
    with launcher.site() as NEW_NODE, browser.page() as PAGE:
        NODE = NEW_NODE()
        NODE.admin = f"127.0.0.1:{free_ports(1)[0]}"  # The only address that the browser can reach.
        NODE.start().ready()
        S3 = NODE.s3
        until(lambda: NODE.accepts("master-key", "export", NODE.dir / "master.key"), 60)
        facts = NODE.dir / "facts.json"
        facts.write_text(json.dumps(ROOT | {"endpoints": [f"http://{NODE.public}"], "region": "us-east-1", "nodes": []}))
        sys.argv[1] = str(facts)
        main()
