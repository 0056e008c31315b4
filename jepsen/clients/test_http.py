"""Header spelling, headers that proxies change, and signature errors. Run: test_http.py DEMO.json [WORD]"""

import re
import socket
from urllib.parse import urlsplit
from xml.etree import ElementTree

import boto3
import raw
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from suite import allow_everyone, check, equal, main, new_bucket

IAM_CALL = "/?Action=ListUsers&Version=2010-05-08"


def exchange(cluster, *heads):
    """Pipelines unsigned requests, and returns everything that the server sends."""
    url = urlsplit(cluster.endpoints[0])
    text = "\r\n".join(f"{head}\r\nhost: h\r\n" for head in heads) + "connection: close\r\n\r\n"
    with socket.create_connection((url.hostname, url.port), 30) as connection, connection.makefile("rb") as stream:
        connection.sendall(text.encode())
        return stream.read().decode()


def sign(cluster, path, headers):
    """Signs all headers of a GET. Returns the headers to send, the canonical request and the string to sign."""
    kind, service = (SigV4Auth, "iam") if path == IAM_CALL else (S3SigV4Auth, "s3")

    class Signer(kind):
        def headers_to_sign(self, request):
            chosen = super().headers_to_sign(request)
            for name in headers.keys() - set(chosen):
                chosen[name] = headers[name]
            return chosen

        def string_to_sign(self, request, canonical):
            self.texts = canonical, super().string_to_sign(request, canonical)
            return self.texts[1]

    request = AWSRequest("GET", cluster.endpoints[0] + path, headers)
    signer = Signer(Credentials(cluster.access_key, cluster.secret_key), service, cluster.region)
    signer.add_auth(request)
    return dict(request.headers), *signer.texts


def mismatch(answer, element):
    equal((answer.status, answer.code), (403, "SignatureDoesNotMatch"))
    return ElementTree.fromstring(answer.body).findtext(f".//{{*}}{element}", "")


@check
def header_names_are_spelled_as_in_s3_and_bodies_are_unchanged(cluster):
    s3, _, where = new_bucket(cluster, "http-names")
    body = "HTTP/1.1 200 OK\r\netag: a\r\ncontent-length: 0\r\n\r\n"
    s3.put_object(**where, Body=body, Metadata={"Colour": "red", "etag": "a"}, CacheControl="no-cache")
    many = {f"n{n}": "" for n in range(200)}
    s3.put_object(Bucket="http-names", Key="many", Metadata=many)
    allow_everyone(s3, "http-names", "s3:GetObject")
    get, head = "GET /http-names/k HTTP/1.1", "HEAD /http-names/k HTTP/1.1"
    found = "ETag Content-Length Content-Type Last-Modified Accept-Ranges Cache-Control Server x-amz-meta-colour x-amz-meta-etag"
    for request, names in [
        (get, found),
        (head, found),
        (f"{get}\r\nrange: bytes=0-1", "Content-Range"),
        (f"{get}\r\nif-none-match: *", "ETag"),
        ("GET /http-names/many HTTP/1.1", " ".join(f"x-amz-meta-{name}" for name in many)),
        ("GET / HTTP/1.1", "Content-Length Connection x-amz-request-id x-amz-id-2"),
        (f"GET {IAM_CALL} HTTP/1.1", "Content-Type x-amzn-RequestId"),
        (f"{get}\r\nnot a header", "Content-Length"),
    ]:
        seen = re.findall(r"\r\n([^:]+):", exchange(cluster, request).partition("\r\n\r\n")[0])
        equal({"Date", *names.split()} - set(seen), set(), f"missing after {request!r}")
    responses = exchange(cluster, get, head, get)
    equal((responses.count("\r\nETag: "), responses.count(body)), (3, 2))


@check
def a_proxy_may_change_only_headers_without_effect(cluster):
    for path in ["/", IAM_CALL]:
        for name, signed, sent, status in [
            ("range", "bytes=0-1", "bytes=0-2", 403),
            ("content-encoding", "identity", None, 403),
            ("x-amz-meta-accept-encoding", "identity", "gzip", 403),
            ("x-amz-meta-empty", "", None, 403),
            ("accept-encoding", "gzip, deflate", "gzip", 403),
            ("accept-encoding", "br", "br", 200),
            ("accept-encoding", "identity", "gzip, br", 200),
            ("accept-encoding", "identity", "identity,gzip(gfe)", 200),
            ("accept-encoding", "identity", None, 200),
            ("accept-encoding", "gzip", "gzip, br", 200),
            ("expect", "100-continue", None, 200),
            ("transfer-encoding", "chunked", None, 200),
        ]:
            headers = sign(cluster, path, {name: signed})[0]
            equal(raw.send(cluster, "GET", path, headers, sign=False, lie={name: sent}).status, status, (path, name, sent))
            equal(raw.send(cluster, "GET", path, headers, sign=False, lie={name: sent, "host": "other"}).status, 403)


@check
def a_signature_error_shows_what_the_server_signed(cluster):
    for path, element in [(IAM_CALL, "Message"), ("/bucket/a%20b?b=%3C&a=1", "CanonicalRequest")]:
        headers, canonical, to_sign = sign(cluster, path, {"x-amz-meta-a": "<sent>"})
        for value in ["changed", None]:
            shown = mismatch(raw.send(cluster, "GET", path, headers, sign=False, lie={"x-amz-meta-a": value}), element)
            assert shown.endswith(canonical.replace("<sent>", value or "")), shown
    start, signature = headers["Authorization"].rsplit("=", 1)
    answer = raw.send(cluster, "GET", path, headers, sign=False, lie={"Authorization": f"{start}={'0' * 64}"})
    equal([mismatch(answer, name) for name in ["CanonicalRequest", "StringToSign"]], [canonical, to_sign])
    assert signature.encode() not in answer.body


@check
def a_signature_error_shows_no_secret(cluster):
    root = boto3.Session(cluster.access_key, cluster.secret_key, region_name=cluster.region)
    session = root.client("sts", endpoint_url=cluster.endpoints[0]).get_session_token()["Credentials"]
    key, token = session["AccessKeyId"], session["SessionToken"]
    names = ["cookie", "x-proxy-auth", *(f"x-amz-{side}server-side-encryption-customer-key" for side in ["", "copy-source-"])]
    headers = dict.fromkeys(names, "hunter2") | {"x-amz-security-token": token}
    answer = raw.send(cluster, "GET", "/bucket/k", headers, keys=(key, "wrong"))
    equal(re.findall(r"(.*):REDACTED\n", mismatch(answer, "CanonicalRequest")), sorted(headers))
    assert mismatch(answer, "StringToSign").endswith("\nREDACTED")
    assert b"hunter2" not in answer.body and token.encode() not in answer.body
    for version, element, expected in [("s3v4", "CanonicalRequest", "Token=REDACTED&"), ("s3", "StringToSign", "token:REDACTED\n/bucket/k")]:
        s3 = cluster.client(aws_access_key_id=key, aws_session_token=token, config={"signature_version": version})
        url = s3.generate_presigned_url("get_object", {"Bucket": "bucket", "Key": "k"})
        shown = mismatch(raw.send(cluster, "GET", url.removeprefix(cluster.endpoints[0]), sign=False), element)
        assert expected in shown, shown


if __name__ == "__main__":
    main()
