"""`ashlar migrate` from real MinIO and SeaweedFS. Run: test_migration.py BINARY [WORD] [OBJECTS]"""

import json
import subprocess
import sys
import threading
import time
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from deployment import main
from launcher import KEYS, peers, site, start_all
from migration_data import (
    Application,
    Migration,
    compare,
    enable_versioning,
    in_bulk,
    listing,
    populate,
    read_numbered,
)
from sources import Minio, SeaweedFs
from suite import check, content, equal, refused

OBJECTS = int(sys.argv[3]) if len(sys.argv) > 3 else 100_000


class Proxy(BaseHTTPRequestHandler):
    """Forwards to the source, and applies the server's `fault` to the answers for objects in the folder `faulty`."""

    def forward(self):
        self.server.methods.add(self.command)
        with closing(HTTPConnection(self.server.source.address, timeout=60)) as connection:
            connection.request(self.command, self.path, headers=self.headers)
            response = connection.getresponse()
            answer = response.status, response.getheaders(), response.read()
        fault = self.server.fault
        status, headers, body = fault(*answer) if fault and "/faulty/" in self.path else answer
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        with suppress(ConnectionError):
            self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward


@contextmanager
def proxied(source):
    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        proxy.source, proxy.fault, proxy.methods = source, None, set()
        proxy.socket.listen(128)
        threading.Thread(target=proxy.serve_forever).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
    equal(proxy.methods - {"HEAD"}, {"GET"}, "methods sent to the source")


@contextmanager
def small(new_node):
    """Clients of the source and the destination, the migration between them, and the proxy in front of the source."""
    node = new_node().start()
    with Minio() as source, proxied(source) as proxy:
        node.ready()
        source.s3.create_bucket(Bucket="data")
        source.s3.put_object(Bucket="data", Key="first", Body=b"first")
        yield source.s3, node.s3, Migration(node, source, f"http://127.0.0.1:{proxy.server_port}"), proxy


def read(s3, key):
    return s3.get_object(Bucket="data", Key=key)["Body"].read()


def migrate_with_kills(new_node, source):
    def log(step):
        print(f"{time.monotonic() - began:.0f} s: {step}", flush=True)

    def kill_the_worker():
        """The job runs on the leader of the root range."""
        status = migration.run("status")
        leader = root_leader(nodes)
        leader.kill()
        log(f"killed a node while {status['phase']}, with {status['objects']} objects")
        leader.start(peers(nodes)).ready()
        application.advance()

    began = time.monotonic()
    buckets = populate(source, OBJECTS)
    log(f"wrote {OBJECTS} objects")
    nodes = [new_node() for _ in range(3)]
    start_all(nodes)
    migration, new = Migration(nodes[0], source), nodes[1].s3
    migration.timeout_seconds += OBJECTS / 50
    with Application(source.s3) as application:
        equal({bucket["name"] for bucket in migration.run("plan", source.url)["buckets"]}, {*buckets, "work"})
        equal(new.list_buckets()["Buckets"], [], "buckets after the plan")
        # The limit keeps the copy going until the switch.
        migration.start(f"--objects-per-second={max(OBJECTS // 100, 5)}")
        migration.until("the copy to begin", lambda status: status["objects"] > OBJECTS // 20)
        kill_the_worker()
        with application.lock:
            assert migration.run("switch")["objects"] < OBJECTS, "the copy ended before the switch"
            application.clients = [node.s3 for node in nodes]
            at_switch = listing(source.s3, "work")
        application.advance()
        kill_the_worker()
        migration.start("--objects-per-second=0")
        migration.run("status", "--wait")
        log("settled")
        with migration.spawn("finish") as finishing:
            migration.until("the finish to begin", lambda status: status["phase"] != "switched")
            kill_the_worker()
            finishing.kill()
        equal(migration.run("finish")["phase"], "finished")
        log(f"finished; the application made {application.steps} steps")
    equal(listing(source.s3, "work"), at_switch, "the source")
    for bucket in buckets:
        compare(source.s3, new, bucket)
    source.stop()
    in_bulk(nodes[2].public, KEYS["ASHLAR_ROOT_ACCESS_KEY"], KEYS["ASHLAR_ROOT_SECRET_KEY"], OBJECTS, read_numbered)
    for version in new.list_object_versions(Bucket="locked")["Versions"]:
        refused(403, "AccessDenied", new.delete_object, Bucket="locked", Key=version["Key"], VersionId=version["VersionId"])
    # SeaweedFS does not report part sizes.
    if isinstance(source, Minio):
        equal(new.head_object(Bucket="plain", Key="parts", PartNumber=2)["ContentLength"], 6 << 20)


def root_leader(nodes):
    root = next(one for one in json.loads(nodes[0].ask("range", "ls", "--json")) if one["range"] == "root")
    address = nodes[0].members()[root["leader"]]["address"]
    return next(node for node in nodes if node.internal == address)


@check
def minio_moves_while_an_application_works_and_nodes_are_killed(new_node):
    with Minio() as source:
        migrate_with_kills(new_node, source)


@check
def seaweedfs_moves_while_an_application_works_and_nodes_are_killed(new_node):
    with SeaweedFs() as source:
        migrate_with_kills(new_node, source)


@check
def faults_of_the_source_pause_the_job_and_never_count_as_absent(new_node):
    faults = {
        "throttl": lambda *_: (503, [], b"<Error><Code>SlowDown</Code></Error>"),
        "truncated": lambda status, headers, body: (status, headers, body[: len(body) // 2]),
        "ETag": lambda status, headers, body: (status, headers, bytes(len(body))),
        "404": lambda *_: (404, [("Content-Type", "text/html")], b"<html>No route</html>"),
    }
    with small(new_node) as (old, new, migration, proxy):
        old.put_object(Bucket="data", Key="faulty/key", Body=content(0, 300_000))
        for cause, proxy.fault in faults.items():
            migration.start()
            migration.pauses(cause)
        migration.run("switch")
        for proxy.fault in faults.values():
            refused(503, ("ServiceUnavailable", "SlowDown"), read, new, "faulty/key")
        proxy.fault = None
        migration.complete()
        compare(old, new, "data")


@check
def a_wrong_key_or_a_stopped_source_pauses_the_job(new_node):
    node = new_node().start()
    with Minio() as source:
        node.ready()
        source.s3.create_bucket(Bucket="data")
        source.s3.put_object(Bucket="data", Key="key", Body=b"kept")
        migration = Migration(node, source)
        migration.start("--wait")
        source.stop()
        migration.pauses("reach")
        source.secret_key = "another-secret"
        source.s3 = source.client(source.access_key, source.secret_key)
        source.start()
        migration.pauses("SignatureDoesNotMatch")
        assert "SignatureDoesNotMatch" in migration.start(fails=True)
        equal(read(node.s3, "key"), b"kept")
        migration = Migration(node, source)
        migration.start()
        migration.complete()
        compare(source.s3, node.s3, "data")
        assert source.secret_key not in node.log()


@check
def a_full_destination_pauses_the_job(new_node):
    node = new_node()
    disk = node.dir / "d1"
    disk.mkdir()
    subprocess.check_call(["mount", "-t", "tmpfs", "-o", "size=256M", "tmpfs", disk])
    try:
        with Minio() as source:
            source.s3.create_bucket(Bucket="data")
            for number in range(30):
                source.s3.put_object(Bucket="data", Key=str(number), Body=content(number, 8 << 20))
            node.start().ready()
            migration = Migration(node, source)
            migration.start()
            migration.pauses("full")
            subprocess.check_call(["mount", "-o", "remount,size=1G", disk])
            migration.complete()
            compare(source.s3, node.s3, "data")
    finally:
        node.kill()
        subprocess.check_call(["umount", disk])


@check
def changes_just_before_the_switch_arrive(new_node):
    with small(new_node) as (old, new, migration, _):
        enable_versioning(old, "data")
        ids = [old.put_object(Bucket="data", Key="many", Body=str(number))["VersionId"] for number in range(4)]
        gone = old.put_object(Bucket="data", Key="gone/key", Body=b"gone")["VersionId"]
        old.put_object(Bucket="data", Key="folder/", Body=b"")
        migration.start("--wait")
        migration.node.ask("job", "pause", "migration")
        old.delete_object(Bucket="data", Key="many", VersionId=ids[1])
        old.delete_object(Bucket="data", Key="gone/key", VersionId=gone)
        old.put_object(Bucket="data", Key="new/key", Body=b"new")
        old.put_object_tagging(Bucket="data", Key="many", VersionId=ids[0], Tagging={"TagSet": [{"Key": "late", "Value": "1"}]})
        migration.run("switch")
        folders = new.list_objects_v2(Bucket="data", Delimiter="/")["CommonPrefixes"]
        equal([folder["Prefix"] for folder in folders], ["folder/", "new/"])
        compare(old, new, "data")
        migration.node.ask("job", "resume", "migration")
        migration.complete()
        compare(old, new, "data")
        assert "the deletion was copied" in str(migration.run("status")["findings"])


@check
def keys_that_minio_omits_from_listings_arrive_by_request_or_key_list(new_node):
    with small(new_node) as (old, new, migration, _):
        for key in ["first/requested", "first/named"]:
            old.put_object(Bucket="data", Key=key, Body=key)
        equal(list(listing(old, "data")), [("first", "Versions")])
        keys = migration.node.dir / "keys"
        keys.write_text("data/first/named\n")
        migration.start("--wait", "--keys", keys)
        migration.run("switch", "--wait")
        equal(read(new, "first/requested"), b"first/requested")
        migration.run("finish")
        equal([key for key, _ in listing(new, "data")], ["first", "first/named", "first/requested"])


@check
def an_unlisted_key_that_cannot_be_read_can_be_waived(new_node):
    # MinIO accepts SSE-C only over TLS, so the proxy gives its answer.
    refusal = 400, [("Content-Length", "0"), ("x-minio-error-code", "InvalidRequest")], b""
    with small(new_node) as (_, _, migration, proxy):
        proxy.fault = lambda *_: refusal
        key_list = migration.node.dir / "keys"
        key_list.write_text("data/faulty/hidden\n")
        migration.start("--keys", key_list)
        migration.run("switch")
        report = migration.run("finish", "--accept")
        equal(report["phase"], "finished")
        equal([finding["subject"] for finding in report["findings"] if finding["blocking"]], ["faulty/hidden"])


@check
def an_unreadable_overwrite_is_not_reported_as_a_deletion(new_node):
    with small(new_node) as (old, _, migration, proxy):
        old.put_object(Bucket="data", Key="faulty/key", Body=b"plain")
        migration.start("--wait")
        migration.node.ask("job", "pause", "migration")
        proxy.fault = lambda *_: (400, [("Content-Length", "0"), ("x-minio-error-code", "InvalidRequest")], b"")
        old.put_object(Bucket="data", Key="faulty/key", Body=b"encrypted")
        migration.run("switch")
        migration.node.ask("job", "resume", "migration")
        findings = str(migration.run("finish", "--accept")["findings"])
        assert "SSE-C" in findings and "deletion" not in findings, findings


@check
def a_write_to_the_source_after_the_switch_blocks_the_finish(new_node):
    with small(new_node) as (old, new, migration, _):
        migration.start("--wait")
        migration.run("switch", "--wait")
        new.put_object(Bucket="data", Key="first", Body=b"here")
        old.put_object(Bucket="data", Key="first", Body=b"from a forgotten client")
        migration.run("finish", fails=True)
        equal([finding["subject"] for finding in migration.run("status")["findings"] if finding["blocking"]], ["first"])
        equal(migration.run("finish", "--accept")["phase"], "finished")
        equal(read(new, "first"), b"here")


@check
def cancelling_after_the_switch_keeps_the_clients_writes(new_node):
    with small(new_node) as (_, new, migration, _):
        migration.start("--wait")
        migration.run("switch")
        new.put_object(Bucket="data", Key="written", Body=b"here")
        assert "--accept" in migration.run("cancel", fails=True)
        equal(migration.run("cancel", "--accept")["phase"], "cancelled")
        equal((read(new, "first"), read(new, "written")), (b"first", b"here"))


if __name__ == "__main__":
    main(site)
