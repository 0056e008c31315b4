"""nginx, HAProxy and Caddy with the configurations of the manual. Run: test_proxies.py BINARY [WORD]

Only addresses and certificate paths are changed. The network namespace keeps Caddy from reaching an ACME server.
"""

import contextlib
import gzip
import io
import json
import re
import socket
import ssl
import subprocess
import tempfile
from http.client import HTTPSConnection
from pathlib import Path

import raw
from deployment import main
from isolation import isolate
from launcher import ADMIN, S3, client, run, server, wait
from single_node import ROOT
from suite import check, content, equal, md5

REPOSITORY = Path(__file__).resolve().parents[2]
TOOLS = REPOSITORY / "target/tools-proxies"
# With the default port, a proxy that drops the port from Host would pass.
PORT = 8443
PROXY = f"localhost:{PORT}"


def from_manual(language, directory):
    text = re.search(rf"```{language}\n(.*?)```", (REPOSITORY / "docs/deploy/proxies.md").read_text(), re.DOTALL)[1]
    for pattern, value in [
        (r"10\.0\.0\.\d:9000", S3),
        (r"10\.0\.0\.100", "127.0.0.1"),
        (r"\b7401\b", ADMIN.split(":")[1]),
        (r"\b443\b", str(PORT)),
        (r"s3\.example\.com", "localhost"),
        ("/etc/ssl/ashlar", directory),
    ]:
        text = re.sub(pattern, value, text)
    return text


@contextlib.contextmanager
def proxy(directory, config, program, *flags):
    """Runs a node behind the proxy, and yields the proxy's certificate."""

    def is_listening():
        assert process.poll() is None, "the proxy has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", PORT)) == 0

    certificate, file = Path(directory, "s3.crt"), Path(directory, "proxy.conf")
    names = "-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *names, "-out", certificate, "-keyout", f"{certificate}.key")
    file.write_text(config)
    environment = {"HOME": directory, "LD_LIBRARY_PATH": ":".join(map(str, TOOLS.glob("usr/lib/*-linux-gnu")))}
    with (
        server(directory, settings=from_manual("toml", directory)),
        subprocess.Popen([TOOLS / program, *flags, file], cwd=directory, env=environment) as process,
    ):
        try:
            wait("the proxy", is_listening, 60)
            yield certificate
        finally:
            process.kill()


def send(certificate, method, path, headers=None, body=b"", source="127.0.0.1"):
    """Sends only these headers, and returns the status, the headers as they are spelled, and the body."""
    context = ssl.create_default_context(cafile=certificate)
    with contextlib.closing(HTTPSConnection(PROXY, timeout=60, context=context, source_address=(source, 0))) as connection:
        connection.putrequest(method, path, skip_accept_encoding=True)
        for name, value in {"Content-Length": len(body), **(headers or {})}.items():
            connection.putheader(name, value)
        connection.endheaders(body)
        response = connection.getresponse()
        return response.status, dict(response.getheaders()), response.read()


def transfer_objects(s3):
    metadata = {"under_score": "a", "dotted.name": "b"} | {f"n{n}": "v" * 20 for n in range(70)}
    for key in ["a//b", "/a", "a/../b", "a/./b/", "ä +%2F?#&=;:", "ü" * 512]:
        s3.put_object(Bucket="proxied", Key=key, Body=key.encode(), Metadata=metadata)
        found = s3.get_object(Bucket="proxied", Key=key)
        equal(found["Body"].read(), key.encode())
        equal({name.lower(): value for name, value in found["Metadata"].items()}, metadata)
        equal(s3.list_objects_v2(Bucket="proxied", Prefix=key)["Contents"][0]["Key"], key)
        s3.delete_object(Bucket="proxied", Key=key)
    data, copy = content("proxied", 20 << 20), io.BytesIO()
    encryption = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    s3.upload_fileobj(io.BytesIO(data), "proxied", "large", encryption)
    s3.download_fileobj("proxied", "large", copy, encryption)
    equal(md5(copy.getvalue()), md5(data))


def exercise(certificate):
    """Returns the header names of a download."""
    s3, data = client(PROXY, certificate), gzip.compress(b"text")
    s3.create_bucket(Bucket="proxied")
    transfer_objects(s3)

    headers = {"Accept-Encoding": "identity", "Content-Encoding": "gzip", "x-amz-meta-colour": "red"}
    keys = ROOT["access_key"], ROOT["secret_key"]
    headers = raw.signed_headers(None, "PUT", f"https://{PROXY}/proxied/k", headers, data, region="us-east-1", keys=keys)
    equal(send(certificate, "PUT", "/proxied/k", headers, data)[0], 200)
    url = s3.generate_presigned_url("get_object", {"Bucket": "proxied", "Key": "k"})
    status, headers, body = send(certificate, "GET", url.removeprefix(f"https://{PROXY}"))
    equal((status, body), (200, data))

    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::proxied/*"}
    statement["Condition"] = {"IpAddress": {"aws:SourceIp": "127.0.0.7"}, "Bool": {"aws:SecureTransport": "true"}}
    s3.put_bucket_policy(Bucket="proxied", Policy=json.dumps({"Statement": statement}))
    equal(send(certificate, "GET", "/proxied/k", source="127.0.0.7")[0], 200)
    equal(send(certificate, "GET", "/proxied/k", {"X-Forwarded-For": "127.0.0.7"}, source="127.0.0.8")[0], 403)
    return set(headers)


def assert_spelling(names, *expected):
    equal({"Content-Length", "Content-Type", "Date", "Last-Modified", *expected} - names, set(), "missing headers")


@check
def nginx_passes_requests_and_responses_intact(directory):
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    config = "daemon off; master_process off; user root; pid nginx.pid; events {}"
    config += f"http {{ access_log off; {paths} {from_manual('nginx', directory)} }}"
    with proxy(directory, config, "usr/sbin/nginx", "-p", directory, "-e", "stderr", "-c") as certificate:
        assert_spelling(exercise(certificate), "ETag", "x-amz-meta-colour")


@check
def haproxy_passes_requests_and_responses_intact(directory):
    with proxy(directory, from_manual("haproxy", directory), "usr/sbin/haproxy", "-n", "100", "-f") as certificate:
        assert_spelling(exercise(certificate), "ETag", "x-amz-meta-colour")


@check
def caddy_changes_only_the_spelling_of_headers(directory):
    options = ["{", "admin off", "auto_https off", f"https_port {PORT}", "log {", "level error", "}", "}"]
    config = "\n".join([*options, from_manual("caddyfile", directory)])
    with proxy(directory, config, "usr/bin/caddy", "run", "--adapter", "caddyfile", "--config") as certificate:
        assert_spelling(exercise(certificate), "Etag", "X-Amz-Meta-Colour")


if __name__ == "__main__":
    isolate()
    main(tempfile.TemporaryDirectory)
