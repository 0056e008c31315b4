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
from console import HEADER, MARKUP, click, sign_in, submit, visit, watched_page
from launcher import KEYS, until
from playwright.sync_api import expect
from sources import free_ports
from suite import check, equal, main, refused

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
    confirm_restore(page, bucket, verb)


def confirm_restore(page, bucket, verb="Restore"):
    submit(page, None, verb)
    until(lambda: history(bucket)["restore"]["state"] == "finished", 60)
    expect(latest_restore(page).locator("header .badge")).to_have_text("Finished")


def bucket_with_window(bucket, objects):
    """Creates a bucket whose `objects` are older than its window."""
    S3.create_bucket(Bucket=bucket)
    put(bucket, objects)
    NODE.ask("bucket", "history", bucket, "--keep", "1h")
    until(lambda: time.time() * 1000 > history(bucket)["earliest_ms"] + 1)


def changes_of(page, bucket, key):
    url = f"http://{NODE.admin}/console/api/v1/buckets/history/log"
    return page.request.get(url, params={"bucket": bucket, "key": key}, headers=HEADER).json()["changes"]


def picked_ms(page):
    picked = datetime.fromisoformat(page.get_by_label("Time", exact=True).input_value())
    return round(picked.replace(tzinfo=ZoneInfo(ZONE)).timestamp() * 1000)


def downloaded(page, control):
    with page.expect_download() as download:
        control.click()
    return download.value.path().read_bytes()


def add_expiry(bucket):
    rule = {"ID": MARKUP, "Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 1}}
    S3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})


def deny_all(bucket):
    arn = f"arn:aws:s3:::{bucket}"
    statement = {"Effect": "Deny", "Principal": "*", "Action": "*", "Resource": [arn, f"{arn}/*"]}
    S3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))


def expect_fits_phone(page, scope):
    expect(scope.locator("tbody tr").first).to_be_visible()
    expect(page.locator(".loading")).to_have_count(0)
    outside = """all => all.filter(one => one.getBoundingClientRect().left < 0 || one.getBoundingClientRect().right > 390)
        .map(one => one.outerHTML)"""
    equal(scope.locator("a, button, input, td").evaluate_all(outside), [], page.url)
    equal(page.evaluate("document.documentElement.scrollWidth"), 390, page.url)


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
        expect(page.get_by_role("dialog").get_by_role("button")).to_have_text(["Close", "Restore", "Past versions"])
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
        restore(page, "restored", "Restore dir/", "Restore", {"dir/added": "delete", "dir/changed": "overwrite", odd: "recreate"})
        equal(contents("restored"), old | {"ab": b"new"})
        put("restored", {"outside": b"new"})
        restore(page, "restored", "Undo", "Undo", {odd: "delete", "dir/changed": "overwrite", "dir/added": "recreate"})
        equal(contents("restored"), now | {"outside": b"new"})
        visit(page, past)
        submit(page, "Restore bucket", "Restore")
        expect(latest_restore(page).locator("header .badge")).to_have_text("Finished")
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
            expect(latest_restore(page).locator("header .badge")).to_have_text("Cancelled")
            submit(page, "Restore v1", "Restore")
            put("problems", {MARKUP: b"newer"})
        expect(latest_restore(page).locator("header .badge")).to_have_text("Finished with problems")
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
        expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("history:Restore")
    equal(contents("guarded"), {"k": b"new"})


@check
def a_version_older_than_the_window_is_downloaded_and_restored(_):
    bucket_with_window("versions", {MARKUP: b"first"})
    for body in b"second", b"third":
        put("versions", {MARKUP: body})
    S3.put_object_tagging(Bucket="versions", Key=MARKUP, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    with session("buckets/objects?bucket=versions") as page:
        click(page, MARKUP)
        click(page, "Past versions")
        rows = page.get_by_role("dialog", name="Past versions").locator("tbody tr")
        expect(rows.locator(".badge")).to_have_text(["tags changed", "written", "written", "written"])
        expect(rows.first.locator(".author")).to_have_text("root")
        equal([downloaded(page, row.get_by_role("button", name="Download")) for row in rows.all()[2:]], [b"second", b"first"])
        rows.last.get_by_role("button", name="Restore").click()
        confirm_restore(page, "versions")
    equal(contents("versions"), {MARKUP: b"first"})


@check
def deleted_files_are_listed_and_restored_with_or_without_versioning(_):
    odd = f"dir/{MARKUP}"
    for bucket in "trash", "versioned-trash":
        bucket_with_window(bucket, dict.fromkeys(["again", odd, "gone", "kept"], b"old"))
        if bucket == "versioned-trash":
            S3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        for key in "again", odd, odd, "gone":
            S3.delete_object(Bucket=bucket, Key=key)
        put(bucket, {"again": b"new"})
        with session(f"buckets/objects?bucket={bucket}") as page:
            page.get_by_label("Show deleted").click()
            expect(page.locator("tbody .name")).to_have_text([odd, "gone"])
            expect(page.locator(".author")).to_have_text(["root", "root"])
            equal(downloaded(page, page.get_by_label("Download gone")), b"old")
            page.get_by_label("Filter by prefix").fill("d")
            expect(page.locator("tbody .name")).to_have_text([odd])
            restore(page, bucket, f"Restore {odd}", "Restore", {odd: "recreate"})
        equal(contents(bucket), {"again": b"new", odd: b"old", "kept": b"old"})


@check
def the_keyboard_picks_the_millisecond_before_the_damage(_):
    bucket_with_window("chart", {})
    put("chart", {MARKUP: b"good"})
    S3.delete_object(Bucket="chart", Key=MARKUP)
    with session("buckets/changes?bucket=chart") as page:
        deletion, write = changes_of(page, "chart", MARKUP)
        rows, chart = page.locator("tbody tr"), page.get_by_role("listbox")
        expect(rows.locator(".badge")).to_have_text(["deleted", "written"])
        expect(rows.locator("bdi")).to_have_text([MARKUP, "root"] * 2)
        chart.press("Home")
        equal(picked_ms(page), write["time_ms"] - 1)
        # Four levels divide an hour into milliseconds.
        for key in ["End", "Enter"] * 4:
            page.keyboard.press(key)
            expect(chart).to_be_focused()
        expect(page.get_by_role("button", name="Zoom in")).to_be_disabled()
        expect(rows.locator(".badge")).to_have_text(["deleted"])
        for _ in range(4):
            page.keyboard.press("-")
            expect(chart).to_be_focused()
        expect(rows).to_have_count(2)
        equal(picked_ms(page), deletion["time_ms"] - 1)
        restore(page, "chart", "Preview restore", "Restore", {MARKUP: "recreate"})
    equal(datetime.fromisoformat(history("chart")["restore"]["at"]), datetime.fromisoformat(deletion["before"]))
    equal(contents("chart"), {MARKUP: b"good"})


@check
def the_chart_adds_up_pages_and_reports_skipped_changes(_):
    bucket_with_window("paged", {})
    start = history("paged")["earliest_ms"] + 1

    def activity(route):
        is_last, is_limited = (name in route.request.url for name in ("cursor", "per_key"))
        interval = {"start_ms": start, "first_ms": start if is_last else start + 1, "writes": 2, "deletes": 0, "edits": 0, "settings": 0}
        skipped = [MARKUP] if is_last and is_limited else []
        route.fulfill(json={"intervals": [interval], "truncated_keys": skipped, "cursor": None if is_last else "00"})

    change = {"time_ms": start, "action": "added", "setting": "policy", "principal": MARKUP}
    with session("buckets") as page:
        page.route("**/history/activity?*", activity)
        page.route("**/history/log?*", lambda route: route.fulfill(json={"changes": [], "settings": [change], "cursor": None}))
        visit(page, "buckets/changes?bucket=paged")
        page.get_by_role("option", name="4 writes").click()
        equal(picked_ms(page), start - 1)
        expect(page.locator(".author")).to_have_text(MARKUP)
        expect(page.get_by_role("link", name=MARKUP)).to_be_visible()
        click(page.get_by_role("alert"), "Count all")
        expect(page.get_by_role("listbox")).to_be_focused()
        expect(page.get_by_role("alert")).to_have_count(0)


@check
def a_past_time_is_kept_as_a_snapshot(_):
    bucket_with_window("pinned", {"k": b"old"})
    put("pinned", {"k": b"new"})
    with session("buckets/changes?bucket=pinned") as page:
        page.get_by_role("button", name="Pick the moment before").click()
        submit(page, "Keep as snapshot", "Create", {"Name": "good"})
        equal(history("pinned")["snapshots"][0]["pinned_ms"], changes_of(page, "pinned", "k")[0]["time_ms"] - 1)
        page.get_by_role("link", name="History").click()
        expect(page.get_by_role("row", name="good")).to_contain_text("Past time")
        restore(page, "pinned", "Restore good", "Restore", {"k": "overwrite"})
    equal(contents("pinned"), {"k": b"old"})


@check
def settings_are_named_restored_and_undone_with_the_objects(_):
    changed_bucket("settings", {"k": b"old"}, {"k": b"new"})
    add_expiry("settings")
    with session("buckets/history?bucket=settings") as page:
        click(page, "Restore v1")
        dialog = page.get_by_role("dialog")
        expect(dialog.get_by_role("listitem")).to_contain_text(["lifecycleadded"])
        expect(dialog.get_by_role("alert")).to_contain_text(f'"{MARKUP}" will delete')
        page.get_by_label("Also restore these settings").check()
        expect(dialog.get_by_role("alert")).to_have_count(0)
        confirm_restore(page, "settings")
        refused(404, "NoSuchLifecycleConfiguration", S3.get_bucket_lifecycle_configuration, Bucket="settings")
        equal(contents("settings"), {"k": b"old"})
        page.reload()
        expect(latest_restore(page).get_by_role("listitem")).to_have_text(["lifecyclerestored"])
        restore(page, "settings", "Undo", "Undo", {"k": "overwrite"})
    equal(S3.get_bucket_lifecycle_configuration(Bucket="settings")["Rules"][0]["ID"], MARKUP)
    equal(contents("settings"), {"k": b"new"})


@check
def root_removes_a_policy_that_denies_all_by_a_restore(_):
    changed_bucket("denied", {"k": b"old"}, {"k": b"old"})
    deny_all("denied")
    with session("buckets/changes?bucket=denied") as page:
        expect(page.get_by_role("row", name="policy")).to_contain_text("setting added")
        page.get_by_role("link", name="Objects").click()
        submit(page, "Restore…", "Preview")
        expect(page.get_by_role("dialog")).to_contain_text("No object differs")
        page.get_by_label("Also restore these settings").check()
        confirm_restore(page, "denied")
    equal(contents("denied"), {"k": b"old"})


@check
def a_key_that_may_only_restore_previews_restores_and_undoes(_):
    changed_bucket("delegated", {"k": b"old"}, {"k": b"new"})
    key = new_key("restorer", "history:Restore", "s3:PutObject", "s3:DeleteObject")
    with session("buckets/history?bucket=delegated", key) as page:
        expect(page.get_by_role("alert")).to_contain_text("This key can restore")
        submit(page, "Restore…", "Preview", {"Snapshot": "v1"})
        confirm_restore(page, "delegated")
        equal(contents("delegated"), {"k": b"old"})
        restore(page, "delegated", "Undo", "Undo", {"k": "overwrite"})
    equal(contents("delegated"), {"k": b"new"})


@check
def a_restore_of_listed_keys_offers_no_undo_of_the_whole_bucket(_):
    changed_bucket("listed", {"k": b"old"}, {"k": b"new"})
    with session("buckets") as page:
        body = {"bucket": "listed", "at": "v1", "keys": ["k"]}
        expect(page.request.post(f"http://{NODE.admin}/console/api/v1/buckets/restore", data=body, headers=HEADER)).to_be_ok()
        visit(page, "buckets/history?bucket=listed")
        expect(latest_restore(page)).to_contain_text("restore the same list")
        expect(latest_restore(page).get_by_role("button")).to_have_count(0)


@check
def many_recreations_do_not_hide_a_deletion(_):
    changed_bucket("ordered", {f"a{number}": b"" for number in range(101)}, {"z": b"new"})
    with session("buckets/history?bucket=ordered") as page:
        click(page, "Restore v1")
        expect(page.get_by_role("row", name="z delete")).to_be_in_viewport()
        expect(page.get_by_role("definition")).to_have_text(["1 object", "101 objects"])


@check
def a_new_bucket_has_a_history_that_the_delete_dialog_and_the_list_show(_):
    with session("buckets") as page:
        click(page, "Create bucket")
        page.get_by_role("combobox", name="History").select_option(label="Keep for 7 days")
        submit(page, None, "Create", {"Name": "counted"})
        equal(history("counted")["keep_seconds"], 7 * 86400)
        put("counted", {"gone": bytes(2048), "kept": bytes(1024)})
        page.reload()
        page.get_by_label("Select gone").check()
        click(page, "Delete selected")
        expect(page.get_by_role("dialog")).to_contain_text("keeps deleted objects for 7 days")
        submit(page, None, "Delete")
        visit(page, "buckets")
        cells = page.get_by_role("row", name="counted").get_by_role("cell")
        for index, text in enumerate(["counted", "1", "1 KiB", "2 KiB in 1 version"]):
            expect(cells.nth(index)).to_have_text(text)


@check
def rows_and_dialogs_fit_a_phone(_):
    long = "x" * 120
    bucket_with_window("phone", {long: b"old", "dir/k": b"old", "gone": b"old"})
    NODE.ask("bucket", "snapshot", "create", "phone", "v1")
    put("phone", {long: b"new"})
    S3.delete_object(Bucket="phone", Key="gone")
    add_expiry("phone")
    views = "objects?", "objects?at=v1&", "objects?deleted=1&", "history?", "changes?"
    with session("buckets") as page:
        page.set_viewport_size({"width": 390, "height": 700})
        for route in "buckets", *(f"buckets/{view}bucket=phone" for view in views):
            visit(page, route)
            page.reload()  # Otherwise the rows of the previous page could be measured.
            expect_fits_phone(page, page.get_by_role("main"))
        page.get_by_role("option").first.click()
        for opener in long, "Preview restore":
            click(page, opener)
            expect_fits_phone(page, page.get_by_role("dialog"))
            page.keyboard.press("Escape")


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
