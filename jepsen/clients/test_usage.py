"""Usage, rate limits, the audit log and traces on one node. Run: test_usage.py BINARY [WORD]"""

import csv
import json
import socket
import tempfile
from pathlib import Path
from types import SimpleNamespace

import raw
from botocore import UNSIGNED
from deployment import main
from launcher import S3, server
from single_node import ROOT, ashlar, client
from suite import check, equal, refused


def tenant(name):
    key = json.loads(ashlar(f"account create {name} --json"))
    s3 = client(key)
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="k", Body=bytes(5000))
    return key, s3


@check
def usage_is_exact_private_and_survives_a_restart(directory):
    with server(directory):
        (key, s3), _ = tenant("red"), tenant("blue")
        s3.get_object(Bucket="red", Key="k", Range="bytes=0-99")["Body"].read()
        refused(403, "AccessDenied", client(key, signature_version=UNSIGNED).get_object, Bucket="red", Key="k")
    with server(directory):
        (row,) = json.loads(ashlar("account usage --from 2020-01-01 --json", key))["rows"]
        columns = ["account", "stored_bytes", "reads", "writes", "uploaded_bytes", "downloaded_bytes"]
        equal([row[name] for name in columns], ["red", 5000, 1, 2, 5000, 100])
        rows = csv.DictReader(ashlar("account usage --daily --csv").splitlines())
        equal({row["account"] for row in rows}, {"red", "blue"})


@check
def limits_answer_slow_down_to_one_account_until_they_are_lifted(directory):
    def burst(s3, bucket):
        for _ in range(20):
            s3.get_object(Bucket=bucket, Key="k")["Body"].read()
            s3.put_object(Bucket=bucket, Key="k", Body=bytes(5000))

    with server(directory):
        (_, red), (_, blue) = tenant("red"), tenant("blue")
        for flag, value in [("requests", 1), ("upload", "1KiB"), ("download", "1KiB")]:
            ashlar(f"account limit red --{flag} {value}")
            assert flag[:6] in str(refused(503, "SlowDown", burst, red, "red"))
            burst(blue, "blue")
            ashlar(f"account limit red --{flag} none")
            burst(red, "red")


@check
def the_request_limit_covers_iam_sts_and_minio_calls(directory):
    def create_users(iam, created):
        for number in range(60):
            created.append(iam.create_user(UserName=f"u{number}"))

    with server(directory):
        (key, _), created = tenant("red"), []
        iam, sts = client(key, "iam"), client(key, "sts")
        ashlar("account limit red --requests 1")
        refused(400, "Throttling", create_users, iam, created)
        refused(400, "Throttling", lambda: [sts.get_session_token() for _ in range(60)])
        node = SimpleNamespace(endpoints=[f"http://{S3}"], region="us-east-1", access_key=key["access_key"], secret_key=key["secret_key"])
        assert any(raw.send(node, "GET", "/minio/admin/v3/list-canned-policies").status == 503 for _ in range(60))
        create_users(client(ROOT, "iam"), [])
        ashlar("account limit red --requests none")
        equal(len(iam.list_users()["Users"]), len(created))
    with server(directory):
        rows = json.loads(ashlar("account usage --from 2020-01-01 --json", key))["rows"]
        equal([[row[name] for name in ["reads", "writes", "throttled"]] for row in rows], [[0, 2, 3]])


@check
def the_audit_log_has_every_api_and_no_secret(directory):
    log, name = Path(directory, "audit.jsonl"), 'a"\n{}'
    with server(directory, "--audit-log", log):
        key, s3 = tenant("red")
        s3.delete_objects(Bucket="red", Delete={"Objects": [{"Key": name}]})
        refused(403, "SignatureDoesNotMatch", client(key | {"secret_key": "wrong"}).list_buckets)
        client(key, "iam").create_user(UserName="ann")
        session = client(key, "sts").get_session_token()["Credentials"]
    text, account = log.read_text(), key["account"]["id"]
    events = [json.loads(line) for line in text.splitlines()]
    for wanted in [
        {"api": "admin", "access_key": ROOT["access_key"], "status": 200},
        {"operation": "PutObject", "bucket": "red", "key": "k", "account": account, "source": "127.0.0.1"},
        {"operation": "DeleteObjects", "key": name, "principal": f"arn:aws:iam::{account}:root"},
        {"error": "SignatureDoesNotMatch", "access_key": key["access_key"], "principal": None},
        {"api": "iam", "operation": "CreateUser", "account": account, "resource": "UserName=ann"},
        {"api": "sts", "operation": "GetSessionToken"},
    ]:
        assert wanted in [{field: event.get(field) for field in wanted} for event in events], (wanted, text)
    for secret in ROOT["secret_key"], key["secret_key"], session["SecretAccessKey"], session["SessionToken"]:
        assert secret not in text


@check
def a_request_is_exported_as_a_span(directory):
    collector = socket.create_server(("127.0.0.1", 0))
    collector.settimeout(60)
    with server(directory, "--otlp-endpoint", f"http://127.0.0.1:{collector.getsockname()[1]}"), collector:
        request_id = client(ROOT).list_buckets()["ResponseMetadata"]["RequestId"]
        with collector.accept()[0] as connection:
            connection.settimeout(60)
            connection.sendall(bytes.fromhex("000000040000000000"))  # An empty HTTP/2 SETTINGS frame.
            received = b""
            while not (request_id.encode() in received and b"ListBuckets" in received):
                chunk = connection.recv(65536)
                assert chunk, received
                received += chunk


if __name__ == "__main__":
    main(tempfile.TemporaryDirectory)
