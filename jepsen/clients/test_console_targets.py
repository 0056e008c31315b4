"""Targets and their rules in the console and in `ashlar target`, on one node: test_console_targets.py BINARY [WORD]."""

import base64
import contextlib
import json
import queue
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import browser
import launcher
from console import HEADER, MARKUP, click, sign_in, submit, visit, watched_page
from launcher import KEYS, until
from playwright.sync_api import expect
from sources import free_ports
from suite import check, equal, main
from webhooks import Webhook

ROOT = {"access_key": KEYS["ASHLAR_ROOT_ACCESS_KEY"], "secret_key": KEYS["ASHLAR_ROOT_SECRET_KEY"]}


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.requests.put((self.headers, body))
        self.send_response(self.server.status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def webhook():
    """Queues its `requests` and answers them with `status`."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.requests, server.status, server.url = queue.Queue(), 200, f"http://127.0.0.1:{server.server_port}/events"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@contextlib.contextmanager
def session(key=ROOT):
    with watched_page(PAGE.context.browser) as page:
        page.goto(f"http://{NODE.admin}")
        sign_in(page, key["access_key"], key["secret_key"])
        expect(page.get_by_role("navigation")).to_be_visible()
        yield page


def add_target(name, url, *flags):
    return json.loads(NODE.ask("target", "add", name, url, "--json", *flags))["arn"]


def failure(*words):
    command = [launcher.ASHLAR, *words, "--member", NODE.disks]
    done = subprocess.run(command, env=launcher.ENV, capture_output=True, text=True, timeout=120, check=False)
    equal(done.returncode, 1)
    return done.stderr


def subscribe(bucket, arn):
    S3.create_bucket(Bucket=bucket)
    rules = {"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}]}
    S3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=rules)


def rules_of(bucket):
    document = S3.get_bucket_notification_configuration(Bucket=bucket)
    return {name: rules for name, rules in document.items() if name != "ResponseMetadata"}


def row_of(page, name):
    return page.get_by_role("row").filter(has=page.get_by_role("button", name=name, exact=True))


@check
def the_console_adds_tests_and_removes_a_target(_):
    with session() as page, webhook() as hook:
        visit(page, "targets")
        submit(page, "Add target", "Add", {"Name": "audit", "URL": hook.url, "Password or token": "a-token"})
        assert page.get_by_label("Signing secret").input_value().startswith("whsec_")
        arn = page.get_by_label("ARN").input_value()
        click(page, "Close")
        click(page, "Test audit")
        expect(page.get_by_text("audit acknowledged the test")).to_be_visible()
        equal(hook.requests.get(timeout=30)[0]["Authorization"], "Bearer a-token")
        subscribe("audited", arn)
        hook.status = 500
        S3.put_object(Bucket="audited", Key="k", Body=b"x")
        expect(row_of(page, "audit")).to_contain_text("failing")
        expect(row_of(page, "audit").get_by_role("cell").nth(3)).to_have_text("1")
        expect(page.get_by_role("region", name="Last errors")).to_contain_text("500")
        click(page, "Remove audit")
        click(page, "Remove")
        expect(page.get_by_role("dialog").get_by_role("alert")).to_be_visible()
        page.get_by_label("even if it is in use").check()
        submit(page, None, "Remove")
        expect(row_of(page, "audit")).to_contain_text("removed")


@check
def the_console_adds_a_target_with_a_client_certificate(_):
    with session() as page, Webhook() as hook:
        # The receiver's self-signed certificate also serves as the client's.
        chain = hook.use_tls(NODE.dir, client_ca=NODE.dir / "webhook.crt")
        hook.start()
        visit(page, "targets")
        click(page, "Add target")
        page.get_by_text("More options").click()
        files = {"Certificate authorities (PEM)": chain, "Client certificate (PEM)": chain, "Client key (PEM)": chain.with_suffix(".key")}
        submit(page, None, "Add", {"Name": "mutual", "URL": hook.url} | {label: path.read_text() for label, path in files.items()})
        click(page, "Close")
        NODE.ask("target", "test", "mutual")
        NODE.ask("target", "rm", "mutual")


@check
def the_console_lists_and_drops_refused_events(_):
    with session() as page, webhook() as hook:
        hook.status = 400
        subscribe("refusing", add_target("picky", hook.url))
        S3.put_object(Bucket="refusing", Key=MARKUP, Body=b"x")
        visit(page, "targets")
        click(page, "Refused picky")
        expect(page.get_by_role("dialog")).to_contain_text(f"refusing/{MARKUP}")
        click(page, "Drop all")
        click(page, "Drop")
        expect(page.get_by_role("dialog")).to_have_count(0)
        equal(json.loads(NODE.ask("target", "refused", "picky", "--json"))["count"], 0)


@check
def an_edit_keeps_the_other_rules(_):
    with session() as page, webhook() as hook:
        arn = add_target("rules", hook.url)
        S3.create_bucket(Bucket="ruled")
        topic = {"Id": "topic", "TopicArn": arn.replace(":sqs:", ":sns:"), "Events": ["s3:ObjectRemoved:Delete"]}
        S3.put_bucket_notification_configuration(Bucket="ruled", NotificationConfiguration={"TopicConfigurations": [topic]})
        visit(page, "buckets/settings?bucket=ruled")
        submit(page, "Add notification rule", "Add", {"Target ARN": arn, "Prefix": MARKUP, "Name": "queue"})
        card = page.get_by_role("region", name="Notification rules")
        expect(card).to_contain_text(MARKUP)
        [added] = rules_of("ruled")["QueueConfigurations"]
        equal((added["Events"], added["Filter"]["Key"]["FilterRules"][0]["Value"]), (["s3:ObjectCreated:*"], MARKUP))
        equal(rules_of("ruled")["TopicConfigurations"], [topic])
        submit(page, "Edit notification rule topic", "Save", {"Name": "renamed"})
        equal(rules_of("ruled"), {"QueueConfigurations": [added], "TopicConfigurations": [topic | {"Id": "renamed"}]})
        for name in "renamed", "queue":
            submit(page, f"Remove notification rule {name}", "Remove")
        expect(card).to_contain_text("not sent to any target")
        equal(rules_of("ruled"), {})


@check
def the_console_replicates_a_bucket_to_a_store(_):
    for bucket in "original", "replica":
        S3.create_bucket(Bucket=bucket)
    S3.put_object(Bucket="original", Key=f"{MARKUP}k", Body=b"x")
    with session() as page:
        visit(page, "targets")
        store = {"Name": "store", "URL": f"http://{NODE.public}", "Access key": ROOT["access_key"], "Secret key": ROOT["secret_key"]}
        submit(page, "Add S3 store", "Add", store)
        expect(row_of(page, "store")).to_contain_text("s3")
        visit(page, "buckets/settings?bucket=original")
        submit(page, "Add replication rule", "Add", {"Destination bucket": "replica", "Prefix": MARKUP})
        card = page.get_by_role("region", name="Replication")
        expect(card).to_contain_text(f"{MARKUP}*")
        until(lambda: S3.list_objects_v2(Bucket="replica")["KeyCount"] == 1, 60)
        S3.delete_object(Bucket="replica", Key=f"{MARKUP}k")
        submit(page, "Resync store/replica", "Resync")
        until(lambda: S3.list_objects_v2(Bucket="replica")["KeyCount"] == 1, 60)
        submit(page, "Remove store/replica", "Remove")
        expect(card).to_contain_text("not replicated")


@check
def a_tenant_sees_only_its_own_targets(_):
    with session() as page, webhook() as hook:
        key = page.request.post(f"http://{NODE.admin}/console/api/v1/accounts/create", data={"name": "team"}, headers=HEADER)
        add_target("shared", hook.url)
        add_target("shared", hook.url, "--account", "team")
        with session(key.json()) as tenant:
            visit(tenant, "targets")
            expect(tenant.locator("tbody button.name")).to_have_text(["shared"])
        visit(page, "targets")
        submit(page, "Remove team/shared", "Remove")
        expect(row_of(page, "team/shared")).to_be_hidden()
        expect(row_of(page, "shared")).to_be_visible()


@check
def markup_in_a_listing_stays_text(_):
    backlog = {"buckets": [MARKUP], "events": 1, "lag_ms": 0, "lost_events": 0, "last_loss_ms": 1, "last_error": MARKUP}
    target = dict.fromkeys(["account", "name", "arn", "kind", "endpoint", "topic"], MARKUP) | {"backlog": backlog}
    with session() as page:
        page.route("**/targets/all?*", lambda route: route.fulfill(json={"targets": [target], "is_complete": False}))
        visit(page, "targets")
        expect(page.get_by_role("region", name="Last errors").locator("p")).to_have_text(MARKUP)
        expect(page.get_by_role("cell")).to_contain_text([MARKUP, MARKUP, MARKUP, "unknown"])
        expect(page.get_by_role("alert")).to_contain_text("backlogs may be larger")
        expect(page.locator("main img")).to_have_count(0)


@check
def the_overview_shows_sites_only_when_paired_and_does_not_wait_for_them(_):
    backlog = {"events": 2, "lag_ms": 5000, "last_error": MARKUP, "last_error_ms": 1}
    site = {"role": "secondary", "term": 3, "peer_url": MARKUP, "outgoing": backlog, "error": MARKUP, "discarded": [MARKUP]}
    with session() as page:
        card, held = page.get_by_role("region", name="Sites"), []
        with page.expect_response("**/v1/site?*"):
            page.reload()
        expect(page.get_by_role("region", name="Zones")).to_be_visible()
        expect(card).to_be_hidden()
        page.route("**/v1/site?*", lambda route: held.append(route))
        page.reload()
        expect(page.get_by_role("region", name="Zones")).to_be_visible()
        expect(page.get_by_role("progressbar", name="Loading")).to_have_count(0)
        held[-1].fulfill(json=site | {"conflicts": [{"bucket": "b", "problem": MARKUP}]})
        texts = ["Secondary, term 3", f"{MARKUP} (no answer)", "Unknown", "2 changes, the oldest for 5 s", "Unknown", *[MARKUP] * 4]
        expect(card.locator("dd")).to_contain_text(texts)
        expect(page.locator("main img")).to_have_count(0)


@check
def the_command_reads_secrets_from_files_and_reports_failures(_):
    token, secret = NODE.dir / "token", NODE.dir / "secret"
    token.write_bytes("\ufeffa-token\r\n".encode())
    secret.write_text(f"whsec_{base64.b64encode(bytes(range(32))).decode()}\r\n", encoding="utf-16")
    with webhook() as hook:
        text = NODE.ask("target", "add", "shell", hook.url, "--password-file", token, "--signing-secret-file", secret)
        assert "whsec_" not in text and "ashlar target test shell" in text, text
        NODE.ask("target", "test", "shell")
        equal(hook.requests.get(timeout=30)[0]["Authorization"], "Bearer a-token")
        subscribe("scripted", text.split()[-1])
        hook.status = 503
        assert "503" in failure("target", "test", "shell")
        S3.put_object(Bucket="scripted", Key="k", Body=b"x")
        until(lambda: "shell: last error" in NODE.ask("target", "ls"), 60)
        until(lambda: "\nTargets " in NODE.ask("status"), 60)
        assert "force" in failure("target", "rm", "shell")
        NODE.ask("target", "rm", "shell", "--force")
    token.write_text("\n")
    assert "must have one line" in failure("target", "add", "empty", hook.url, "--password-file", token)
    assert "exclude each other" in failure("target", "--account", "any", "ls", "--all")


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
