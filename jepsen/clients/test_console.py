"""The web console in headless Chromium: test_console.py BINARY [WORD]."""

import functools
import os
import signal
import sys
import urllib.request
from pathlib import Path

import browser
from console import HEADER, MARKUP, click, sign_in, submit, visit, watched_page
from launcher import Demo, until
from playwright.sync_api import expect
from suite import check, content, equal, main, refused

SCRIPT = "<script>alert(1)</script>"


def in_console(function):
    """A check that starts signed in as root."""

    @functools.wraps(function)
    def run(cluster):
        with watched_page(PAGE.context.browser) as page:
            page.goto(cluster.admin[1])
            sign_in(page, cluster.access_key, cluster.secret_key)
            expect(page.get_by_role("heading", name="Overview")).to_be_visible()
            until(lambda: page.request.get(f"{page.url}api/v1/cluster/versions", headers=HEADER).json()["root"] >= 7)
            function(cluster, page)

    return check(run)


def upload(page, name, data):
    page.set_input_files("[type=file]", {"name": name, "mimeType": "text/plain", "buffer": data})


@in_console
def overview_keyboard_theme_and_sign_out(cluster, page):
    expect(page.get_by_text("12 of 12 disks healthy")).to_be_visible()
    page.keyboard.type("gb")
    expect(page.get_by_text("No buckets yet")).to_be_visible()
    click(page, "Switch theme")
    page.reload()
    expect(page.locator("html")).to_have_css("color-scheme", "dark")
    visit(page, "buckets/objects?bucket=missing")
    expect(page.get_by_role("alert")).to_contain_text("does not exist")
    click(page, "Sign out")
    sign_in(page, cluster.access_key, "wrong")
    expect(page.get_by_role("alert")).to_contain_text("The key is wrong")
    equal(page.context.cookies(), [])


@in_console
def upload_download_share_and_versions(cluster, page):
    visit(page, "buckets")
    click(page, "Create bucket")
    page.get_by_label("Keep previous versions").check()
    submit(page, None, "Create", {"Name": "files"})
    large = content("large", (8 << 20) + 1)
    upload(page, "large ü.bin", large)
    with page.expect_download(timeout=90_000) as download:
        page.get_by_label("Download large ü.bin").click(timeout=90_000)
    equal((download.value.suggested_filename, download.value.path().read_bytes()), ("large ü.bin", large))
    upload(page, "note", b"first")
    submit(page, "Share note", "Create link")
    link = page.get_by_label("URL").input_value()
    click(page, "Close")
    upload(page, "note", b"second")
    expect(page.get_by_text("Replace note?")).to_be_visible()
    equal(urllib.request.urlopen(link).read(), b"first")
    click(page, "Replace")
    expect(page.get_by_role("cell", name="6 B")).to_be_visible()
    click(page, "note")
    expect(page.locator("pre")).to_have_text("second")
    page.get_by_role("button", name="Restore").click()
    submit(page, None, "Restore")
    expect(page.locator("pre")).to_have_text("first")
    page.keyboard.press("Escape")
    page.get_by_label("Show versions").click()
    expect(page.locator("tbody tr")).to_have_count(4)
    page.get_by_label("Select all").check()
    submit(page, "Delete selected", "Delete")
    page.get_by_role("link", name="Settings").click()
    submit(page, "Delete bucket", "Delete")
    refused(404, "404", cluster.client().head_bucket, Bucket="files")


@in_console
def a_listing_costs_one_request_per_page(cluster, page):
    s3 = cluster.client()
    s3.create_bucket(Bucket="many")
    for key in ["logs", *(f"logs/{number:03}" for number in range(110))]:
        s3.put_object(Bucket="many", Key=key)
    listings = []
    page.on("request", lambda request: "list-type" in request.url and listings.append(request.url))
    visit(page, "buckets/objects?bucket=many&prefix=logs/")
    expect(page.locator("tbody tr")).to_have_count(100)
    click(page, "Next")
    expect(page.locator("tbody tr")).to_have_count(10)
    equal(len(listings), 2)
    page.keyboard.type("/042")
    expect(page.locator("tbody tr")).to_have_count(1)
    page.get_by_role("link", name="many").click()
    page.get_by_label("Select logs/", exact=True).check()
    submit(page, "Delete selected", "Delete")
    equal([entry["Key"] for entry in s3.list_objects_v2(Bucket="many")["Contents"]], ["logs"])


@in_console
def names_and_content_stay_inert(cluster, page):
    s3 = cluster.client()
    s3.create_bucket(Bucket="markup")
    image = f'<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9">{SCRIPT}</svg>'
    s3.put_object(Bucket="markup", Key=f"../{MARKUP}", Body=SCRIPT, ContentType="text/html", Metadata={"note": SCRIPT})
    s3.put_object(Bucket="markup", Key="image.svg", Body=image, ContentType="image/svg+xml")
    visit(page, "buckets/objects?bucket=markup")
    click(page, "image.svg")
    expect(page.locator(".preview img")).to_have_js_property("naturalWidth", 9)
    click(page, "Close")
    page.get_by_role("link", name="../").click()
    click(page, MARKUP)
    expect(page.get_by_text(SCRIPT)).to_have_count(2)
    url = f"{cluster.admin[1]}/console/s3?bucket=markup&key=image.svg&response-content-disposition=inline"
    headers = page.request.get(f"{url}&response-content-type=text/javascript").headers
    equal(headers["content-type"], "application/octet-stream")
    assert headers["content-disposition"].startswith("attachment") and "sandbox" in headers["content-security-policy"]


@in_console
def the_cookie_works_only_from_the_console(cluster, page):
    [cookie] = page.context.cookies()
    equal((cookie["httpOnly"], cookie["sameSite"]), (True, "Strict"))
    base = f"{cluster.admin[1]}/console"
    for path in ["api/v1/jobs/resume", "s3?bucket=files&delete", "share", "session"]:
        for headers in [{}, HEADER | {"sec-fetch-site": "same-site"}]:
            equal(page.request.post(f"{base}/{path}", data={"kind": "scrub"}, headers=headers).status, 403, path)
    equal(page.request.get(f"{cluster.admin[3]}/console/api/v1/whoami", headers=HEADER).status, 200, "another node")
    page.context.add_cookies([cookie | {"value": cookie["value"][:-12] + "A" * 12}])
    visit(page, "jobs")
    expect(page.get_by_text("Your session has ended")).to_be_visible()


@in_console
def bucket_settings_reach_s3(cluster, page):
    s3, bucket = cluster.client(), {"Bucket": "settings"}
    s3.create_bucket(**bucket)
    visit(page, "buckets/settings?bucket=settings")
    for setting in ["versioning", "bucket policy", "public access block", "static website"]:
        submit(page, f"Edit {setting}", "Save")
    submit(page, "Edit quota", "Save", {"Size": "2"})
    expect(page.get_by_text("0 B of 2 GiB")).to_be_visible()
    submit(page, "Add CORS rule", "Add", {"Origins": "https://a.example, https://b.example"})
    submit(page, "Add tag", "Add", {"Key": "team", "Value": "data"})
    equal(len(s3.get_bucket_cors(**bucket)["CORSRules"][0]["AllowedOrigins"]), 2)
    equal(s3.get_bucket_tagging(**bucket)["TagSet"], [{"Key": "team", "Value": "data"}])
    equal(s3.get_bucket_website(**bucket)["IndexDocument"], {"Suffix": "index.html"})
    assert all(s3.get_public_access_block(**bucket)["PublicAccessBlockConfiguration"].values())
    submit(page, "Remove bucket policy", "Remove")
    refused(404, "NoSuchBucketPolicy", s3.get_bucket_policy, **bucket)


@in_console
def object_lock_and_lifecycle_reach_s3(cluster, page):
    s3, bucket = cluster.client(), {"Bucket": "retention"}
    s3.create_bucket(**bucket)
    visit(page, "buckets/settings?bucket=retention")
    for setting in ["versioning", "object lock"]:
        submit(page, f"Edit {setting}", "Save")
    for name in ["one", "two"]:
        submit(page, "Add lifecycle rule", "Add", {"Name": name, "Prefix": name, "Expire objects": "7"})
    click(page.get_by_role("region", name="Lifecycle rules").locator(".setting").first, "Remove")
    submit(page, None, "Remove")
    equal([rule["ID"] for rule in s3.get_bucket_lifecycle_configuration(**bucket)["Rules"]], ["two"])
    equal(s3.get_object_lock_configuration(**bucket)["ObjectLockConfiguration"], {"ObjectLockEnabled": "Enabled"})


@in_console
def a_misspelt_action_is_saved_with_a_warning(_cluster, page):
    visit(page, "policies")
    click(page, "Create policy")
    page.get_by_label("Name").fill("misspelt")
    page.locator("textarea").fill('{"Statement": {"Effect": "Deny", "Action": "s3:GetObjects", "Resource": "*"}}')
    click(page, "Save")
    expect(page.get_by_role("dialog", name="Saved with warnings")).to_contain_text("did you mean s3:GetObject?")


@in_console
def a_user_has_only_its_permissions_until_its_key_is_disabled(cluster, page):
    cluster.client().create_bucket(Bucket="example")
    visit(page, "policies")
    submit(page, "Create policy", "Save", {"Name": "read-example"})
    visit(page, "users")
    submit(page, "Create user", "Create", {"Name": "ada"})
    click(page, "Attach policy")
    page.get_by_role("combobox").select_option(label="read-example")
    submit(page, None, "Attach")
    submit(page, "Create key", "Create")
    key = [page.get_by_role("textbox", name=name).input_value() for name in ["Access key", "Secret key"]]
    with page.context.browser.new_context() as context:
        ada = context.new_page()
        ada.goto(cluster.admin[1])
        sign_in(ada, *key)
        submit(ada, "Open by name", "Open", {"Name": "example"})
        expect(ada.get_by_text("Nothing here yet")).to_be_visible()
        expect(ada.get_by_role("link", name="Overview")).to_be_hidden()
        upload(ada, "note", b"text")
        expect(ada.get_by_text("Could not upload note")).to_be_visible()
        visit(page, "keys")
        expect(page.get_by_role("dialog")).to_have_count(0)
        submit(page, f"Disable {key[0]}", "Disable")
        visit(ada, "buckets")
        expect(ada.get_by_text("Your session has ended")).to_be_visible()
    submit(page, "Key for buckets", "Create", {"Application": "app", "Buckets": "example"})
    expect(page.get_by_text("Copy the secret key now")).to_be_visible()
    labels = {"endpoint_url": "S3 endpoint", "region_name": "Region", "aws_access_key_id": "Access key", "aws_secret_access_key": "Secret key"}
    shown = {name: page.get_by_role("textbox", name=label).input_value() for name, label in labels.items()}
    equal(shown["endpoint_url"], cluster.endpoints[0], "the second node is the first gateway")
    equal(cluster.client(**shown).list_objects_v2(Bucket="example")["KeyCount"], 0)


@in_console
def drain_and_replace_ask_first(_, page):
    visit(page, "jobs")
    click(page, "Pause jobs")
    page.get_by_role("combobox", name="Job type").select_option("drain")
    submit(page, None, "Pause")
    visit(page, "nodes")
    node = page.get_by_role("region", name="node-6")
    submit(page, "Drain node-6", "Cancel")
    submit(page, "Drain node-6", "Drain")
    click(page, "Cancel drain node-6")
    expect(node.get_by_text("healthy")).to_have_count(2)
    new = Path(sys.argv[1]).parent / "new-disk"
    new.mkdir()
    node.get_by_role("button", name="Replace").first.click()
    submit(page, None, "Continue", {"Directory": str(new)})
    equal(list(new.iterdir()), [], "the directory before the confirmation")
    submit(page, None, "Replace")
    expect(node.get_by_text("being replaced")).to_be_visible()
    visit(page, "jobs")
    expect(page.get_by_role("region", name="Removals")).to_contain_text("node-6")


@in_console
def sign_in_and_overview_work_without_a_quorum(cluster, page):
    click(page, "Sign out")
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
    for node in [cluster.nodes[0], cluster.nodes[2]]:
        os.kill(node["pid"], signal.SIGKILL)
    sign_in(page, cluster.access_key, cluster.secret_key)
    expect(page.get_by_text("the metadata has no quorum")).to_be_visible()


if __name__ == "__main__":
    with Demo(28920, "--processes") as DEMO, browser.page() as PAGE:
        sys.argv[1] = str(DEMO.dir / "demo.json")
        main()
