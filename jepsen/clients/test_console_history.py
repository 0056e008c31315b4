"""History, snapshots and restores in the console, on one node: test_console_history.py BINARY [WORD]."""

import base64
import contextlib
import json
import sys
import time
from datetime import datetime
from zoneinfo import ZoneInfo

import browser
import launcher
from console import MARKUP, click, sign_in, submit, visit, watched_page
from launcher import KEYS, until
from playwright.sync_api import expect
from sources import free_ports
from suite import check, equal, main

ROOT = KEYS["ASHLAR_ROOT_ACCESS_KEY"], KEYS["ASHLAR_ROOT_SECRET_KEY"]
ZONE = "Asia/Kolkata"
PIXEL = base64.b64decode("iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg==")


@contextlib.contextmanager
def session(route, key=ROOT):
    with watched_page(PAGE.context.browser, ZONE) as page:
        page.goto(f"http://{NODE.admin}")
        sign_in(page, *key)
        expect(page.get_by_role("navigation")).to_be_visible()
        visit(page, route)
        yield page


def put(bucket, objects):
    for key, body in objects.items():
        S3.put_object(Bucket=bucket, Key=key, Body=body)


def contents(bucket):
    keys = [entry["Key"] for entry in S3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: S3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def changed_bucket(bucket, old, new):
    """Creates a bucket that has the objects `old` in the snapshot `v1`, and now `new`."""
    S3.create_bucket(Bucket=bucket)
    put(bucket, old)
    NODE.ask("bucket", "snapshot", "create", bucket, "v1")
    put(bucket, new)
    for key in old.keys() - new.keys():
        S3.delete_object(Bucket=bucket, Key=key)


def history(bucket):
    return json.loads(NODE.ask("bucket", "history", bucket, "--json"))


def new_key(name, *actions):
    document = NODE.dir / f"{name}.json"
    statement = {"Effect": "Allow", "Action": actions, "Resource": "*"}
    document.write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    NODE.ask("policy", "put", name, document)
    lines = NODE.ask("key", "create", name, "--policy", name).splitlines()
    values = dict(line.split("=", 1) for line in lines if "=" in line)
    return values["AWS_ACCESS_KEY_ID"], values["AWS_SECRET_ACCESS_KEY"]


def latest_restore(page):
    return page.get_by_role("region", name="Latest restore")


def restore(page, bucket, opener, verb, changes):
    """Checks that the confirmation lists `changes`, confirms it and waits for the restore to end."""
    click(page, opener)
    rows = page.get_by_role("dialog").locator("tbody tr")
    expect(rows.locator("td:nth-child(1)")).to_have_text(list(changes))
    expect(rows.locator("td:nth-child(2)")).to_have_text(list(changes.values()))
    submit(page, None, verb)
    until(lambda: history(bucket)["restore"]["state"] == "finished", 60)
    expect(latest_restore(page).locator(".badge")).to_have_text("Finished")


@contextlib.contextmanager
def paused_restores():
    NODE.ask("job", "pause", "restore")
    try:
        time.sleep(3)  # The worker learns of the pause in the background.
        yield
    finally:
        NODE.ask("job", "resume", "restore")


@check
def the_window_is_set_and_shortened_only_after_a_confirmation(_):
    S3.create_bucket(Bucket="window")
    with session("buckets/objects?bucket=window") as page:
        click(page, "Browse the past")
        expect(page.get_by_role("dialog")).to_contain_text("This bucket has no history")
        click(page, "Close")
        page.get_by_role("link", name="History").click()
        submit(page, "Edit window", "Save", {"Keep for": "30"})
        equal(history("window")["keep_seconds"], 30 * 86400)
        for _ in range(2):
            put("window", {"k": bytes(2048)})
        expect(page.locator(".figure").filter(has_text="Space held")).to_contain_text("2 KiB1 version")
        submit(page, "Edit window", "Save", {"Keep for": "2"})
        equal(history("window")["keep_seconds"], 30 * 86400)
        submit(page, None, "Shorten")
        equal(history("window")["keep_seconds"], 2 * 86400)
        submit(page, "Remove window", "Remove")
        equal(history("window")["keep_seconds"], 0)


@check
def snapshots_are_created_scheduled_and_removed(_):
    S3.create_bucket(Bucket="snapshots")
    with session("buckets/history?bucket=snapshots") as page:
        click(page, "Create snapshot")
        page.get_by_label("Name").fill(MARKUP)
        click(page, "Create")
        expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("not a valid snapshot name")
        submit(page, None, "Create", {"Name": "v1"})
        submit(page, "Edit schedule", "Save", {"Every": "2", "Snapshots to keep": "3"})
        equal(history("snapshots")["schedule"], {"every_seconds": 2 * 86400, "keep": 3})
        expect(page.get_by_role("link", name="auto-").first).to_be_visible()
        submit(page, "Remove schedule", "Remove")
        submit(page, "Remove v1", "Remove")
        left = history("snapshots")
        equal((left["schedule"], {snapshot["origin"] for snapshot in left["snapshots"]}), (None, {"schedule"}))


@check
def a_snapshot_is_browsed_read_only(_):
    bucket = "b" * 63  # Too long for a name with `--at--`.
    changed_bucket(bucket, {"dir/note": b"old", "dir/pixel.png": PIXEL}, {"dir/note": b"new", "dir/later": b"x"})
    with session(f"buckets/history?bucket={bucket}") as page:
        page.get_by_role("link", name="v1").click()
        page.get_by_role("link", name="dir/").click()
        expect(page.locator("tbody .name")).to_have_text(["note", "pixel.png"])
        for name in "Upload", "New folder", "Delete selected", "Move selected", "Share", "Download folder":
            expect(page.get_by_role("button", name=name)).to_have_count(0)
        with page.expect_download() as download:
            page.get_by_role("link", name="Download dir/note").click()
        equal(download.value.path().read_bytes(), b"old")
        click(page, "note")
        expect(page.locator(".preview")).to_have_text("old")
        expect(page.get_by_role("dialog").get_by_role("button")).to_have_text(["Close", "Restore"])
        click(page, "Close")
        click(page, "pixel.png")
        expect(page.locator(".preview img")).to_have_js_property("naturalWidth", 1)
        click(page, "Close")
        page.get_by_label("Show versions").click()
        expect(page.locator("tbody .badge")).to_have_text(["current", "current"])
        page.get_by_role("link", name="Back to the present").click()
        expect(page.locator("tbody .name")).to_have_text(["later", "note"])


@check
def a_local_time_is_browsed_and_one_outside_the_window_is_an_error(_):
    S3.create_bucket(Bucket="timed")
    NODE.ask("bucket", "history", "timed", "--keep", "1h")
    put("timed", {"gone": b"old"})
    time.sleep(1)
    then = datetime.now(ZoneInfo(ZONE)).strftime("%Y-%m-%dT%H:%M:%S").removesuffix(":00")
    S3.delete_object(Bucket="timed", Key="gone")
    with session("buckets/objects?bucket=timed") as page:
        submit(page, "Browse the past", "Browse", {"Time": "2020-01-01T00:00"})
        expect(page.locator(".browser")).to_contain_text("outside the bucket's history")
        submit(page, "Browse the past", "Browse", {"Time": then})
        restore(page, "timed", "Restore gone", "Restore", {"gone": "recreate"})
    equal(contents("timed"), {"gone": b"old"})


@check
def a_file_a_folder_and_a_bucket_are_restored_and_undone(_):
    odd = f"dir/{MARKUP}"
    old = {"a": b"old", "ab": b"old", odd: b"old", "dir/changed": b"old"}
    now = {"a": b"new", "ab": b"new", "dir/added": b"new", "dir/changed": b"new"}
    changed_bucket("restored", old, now)
    past = "buckets/objects?bucket=restored&at=v1"
    with session(past) as page:
        restore(page, "restored", "Restore a", "Restore", {"a": "overwrite"})
        now["a"] = b"old"
        equal(contents("restored"), now)
        visit(page, past)
        restore(page, "restored", "Restore dir/", "Restore", {odd: "recreate", "dir/added": "delete", "dir/changed": "overwrite"})
        equal(contents("restored"), old | {"ab": b"new"})
        put("restored", {"outside": b"new"})
        restore(page, "restored", "Undo", "Undo", {odd: "delete", "dir/added": "recreate", "dir/changed": "overwrite"})
        equal(contents("restored"), now | {"outside": b"new"})
        visit(page, past)
        submit(page, "Restore bucket", "Restore")
        expect(latest_restore(page).locator(".badge")).to_have_text("Finished")
        equal(contents("restored"), old)
        click(page, "Restore v1")
        expect(page.get_by_role("dialog")).to_contain_text("Nothing to restore")


@check
def a_restore_is_cancelled_and_reports_skipped_keys(_):
    changed_bucket("problems", {MARKUP: b"old"}, {MARKUP: b"new"})
    with session("buckets/history?bucket=problems") as page:
        with paused_restores():
            submit(page, "Restore v1", "Restore")
            expect(latest_restore(page).get_by_role("alert")).to_contain_text("paused")
            submit(page, "Cancel restore", "Stop")
            expect(latest_restore(page).locator(".badge")).to_have_text("Cancelled")
            submit(page, "Restore v1", "Restore")
            put("problems", {MARKUP: b"newer"})
        expect(latest_restore(page).locator(".badge")).to_have_text("Finished with problems")
        expect(latest_restore(page).get_by_role("cell")).to_contain_text([MARKUP, "has written or deleted"])
        expect(page.locator("main img")).to_have_count(0)
    equal(contents("problems"), {MARKUP: b"newer"})


@check
def an_incomplete_preview_is_not_shown_as_no_change(_):
    changed_bucket("large", {}, {})
    with session("buckets/history?bucket=large") as page:
        page.route("**/restore/plan", lambda route: route.fulfill(json={"differences": [], "cursor": "00"}))
        click(page, "Restore v1")
        expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("may change or delete more")


@check
def a_key_without_history_actions_gets_no_errors_on_other_pages(_):
    changed_bucket("guarded", {"k": b"old"}, {"k": b"new"})
    with session("buckets", new_key("application", "s3:*")) as page:
        asked = []
        page.on("request", lambda request: asked.append(request.url))
        visit(page, "buckets/objects?bucket=guarded")
        click(page, "k")
        expect(page.locator(".preview")).to_have_text("new")
        expect(page.get_by_role("alert")).to_have_count(0)
        equal([url for url in asked if "/buckets/history" in url], [])
        for route in "buckets/history?bucket=guarded", "buckets/objects?bucket=guarded&at=v1":
            visit(page, route)
            expect(page.locator(".region").get_by_role("alert")).to_contain_text("history:Read")
    with session("buckets/objects?bucket=guarded&at=v1", new_key("reader", "s3:*", "history:Read")) as page:
        click(page, "Restore k")
        click(page, "Restore")
        expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("history:Manage")
    equal(contents("guarded"), {"k": b"new"})


if __name__ == "__main__":
    with launcher.site() as NEW_NODE, browser.page() as PAGE:
        NODE = NEW_NODE()
        NODE.admin = f"127.0.0.1:{free_ports(1)[0]}"  # The only address that the browser can reach.
        NODE.start().ready()
        S3 = NODE.s3
        until(lambda: NODE.accepts("master-key", "export", NODE.dir / "master.key"), 60)
        facts = NODE.dir / "facts.json"
        keys = {"access_key": ROOT[0], "secret_key": ROOT[1]}
        facts.write_text(json.dumps(keys | {"endpoints": [f"http://{NODE.public}"], "region": "us-east-1", "nodes": []}))
        sys.argv[1] = str(facts)
        main()
