"""Every operation with every kind of signature and caller. Run: test_access_matrix.py DEMO.json [WORD]

The operations and their actions come from the table in docs/s3-compatibility.md, which is generated
from the router. boto3 builds each request, and it is then signed in each way.
"""

import base64
import hashlib
import json
import re
import urllib.request
import uuid
import zlib
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import raw
from botocore import UNSIGNED, auth, xform_name
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from suite import CHECKS, check, equal, main
from test_access import Account, allow, policy, post_form

CHECKS.clear()  # Importing test_access has registered its checks.
PAGE = Path(__file__).resolve().parents[2] / "docs/s3-compatibility.md"
ACTIONS = dict(re.findall(r"^\| (\w+) \| `(s3:\w+)` \|", PAGE.read_text(encoding="utf-8"), re.MULTILINE))
del ACTIONS["ListenBucketNotification"]  # Its response never ends. test_changes.py checks its action.
# The method and query of the operations that boto3 lacks.
EXTENSIONS = {
    "GetBucketChangeFeed": ("GET", "changeFeed"),
    "PutBucketChangeFeed": ("PUT", "changeFeed"),
    "DeleteBucketChangeFeed": ("DELETE", "changeFeed"),
    "ListBucketChanges": ("GET", "changes&temporary=true"),
    "ListReplicas": ("GET", "replica"),
    "LinkReplicationSource": ("PUT", "replica"),
    "PutReplicas": ("POST", "replica&source=7"),
    "SearchObjects": ("GET", "search"),
    "GetTransformedObject": ("GET", "transform=unset"),
}
# What an operation needs besides its own action.
FURTHER_ACTIONS = {
    "CopyObject": ["s3:GetObject"],
    "UploadPartCopy": ["s3:GetObject"],
    "PutBucketInventoryConfiguration": ["s3:ListBucket", "s3:PutObject"],
}
# As in docs/formats/replication.md. Bucket 7, named "far", has the site number 1, and neither versioning nor object lock.
OFFER = b"\x01\x07\x03far\x01\x00\x00"
# The empty object "r", with the position 1 and the time 1.
MESSAGE = b"\x01\x01r\x00\x01\x01\x00\x01\x01\x00" + hashlib.md5().digest() + bytes(6)
# The response to a batch of one message that was carried out.
REPLICA_STORED = b"\x01\x02\x01\x00"
SIGNED_CHUNKS = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
# A value for each parameter that some operation needs.
VALUES = {
    "Key": "k",
    "Body": b"content",
    "ACL": "private",
    "Delete": {"Objects": [{"Key": "k"}]},
    "ObjectAttributes": ["ETag"],
    "VersioningConfiguration": {"Status": "Enabled"},
    "OwnershipControls": {"Rules": [{"ObjectOwnership": "ObjectWriter"}]},
    "PublicAccessBlockConfiguration": {"BlockPublicAcls": True},
    "CORSConfiguration": {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]},
    "WebsiteConfiguration": {"IndexDocument": {"Suffix": "index.html"}},
    "LifecycleConfiguration": {"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 9}}]},
    "NotificationConfiguration": {},
    "BucketLoggingStatus": {},
    "Id": "report",
    "ServerSideEncryptionConfiguration": {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]},
    "ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"},
    "LegalHold": {"Status": "OFF"},
    "Retention": {"Mode": "GOVERNANCE", "RetainUntilDate": datetime.now(UTC) + timedelta(hours=1)},
}


def sha256(data):
    return hashlib.sha256(data).hexdigest()


def frame(message):
    """A message without content, and the CRC-64/NVME of the frame."""
    data, crc = len(message).to_bytes(8) + bytes(8) + message, 2**64 - 1
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x9A6C9329AC4BC9B5 * (crc & 1)
    return data + (crc ^ 2**64 - 1).to_bytes(8)


BODIES = {"LinkReplicationSource": OFFER, "PutReplicas": frame(MESSAGE)}


def version_4(payload, request, credentials, region):
    signer = auth.S3SigV4Auth(credentials, "s3", region)
    signer.payload = lambda _: payload or sha256(request.data)
    signer.add_auth(request)
    return signer


def presigned(request, credentials, region):
    body, request.data = request.data, b""
    auth.S3SigV4QueryAuth(credentials, "s3", region).add_auth(request)
    request.data = body


def version_2(kind, request, credentials, _region):
    signer = kind(credentials)
    # botocore's list of signed parameters lacks the newer subresources.
    bare = [part for part in urlsplit(request.url).query.split("&") if part and "=" not in part]
    signer.QSAOfInterest = [*signer.QSAOfInterest, *bare, "transform"]
    signer.add_auth(request)


def chunked(payload, request, credentials, region):
    body, is_signed, has_trailer = request.data, payload.startswith(SIGNED_CHUNKS), payload.endswith("TRAILER")
    request.headers["x-amz-decoded-content-length"] = str(len(body))
    if has_trailer:
        request.headers["x-amz-trailer"] = "x-amz-checksum-crc32"
    signer = version_4(payload, request, credentials, region)
    chain = [request.headers["Authorization"][-64:]]

    def sign(kind, *parts):
        head = [f"AWS4-HMAC-SHA256-{kind}", request.context["timestamp"], signer.credential_scope(request)]
        chain.append(signer.signature("\n".join([*head, chain[-1], *map(sha256, parts)]), request))
        return chain[-1].encode()

    lines = []
    for chunk in [body, b""] if body else [b""]:
        lines.append(b"%x" % len(chunk) + (b";chunk-signature=" + sign("PAYLOAD", b"", chunk) if is_signed else b""))
        lines += [chunk] if chunk else []
    if has_trailer:
        lines.append(b"x-amz-checksum-crc32:" + base64.b64encode(zlib.crc32(body).to_bytes(4)))
        lines += [b"x-amz-trailer-signature:" + sign("TRAILER", lines[-1] + b"\n")] if is_signed else []
    request.data = b"\r\n".join([*lines, b"", b""])


SIGNERS = {
    "header": partial(version_4, None),
    "unsigned payload": partial(version_4, "UNSIGNED-PAYLOAD"),
    "query": presigned,
    "chunks": partial(chunked, SIGNED_CHUNKS),
    "chunks and trailer": partial(chunked, SIGNED_CHUNKS + "-TRAILER"),
    "unsigned trailer": partial(chunked, "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
    "V2 header": partial(version_2, auth.HmacV1Auth),
    "V2 query": partial(version_2, auth.HmacV1QueryAuth),
}


def code_of(operation, answer):
    if operation != "PutReplicas" or answer.status != 200:
        return answer.code
    return None if answer.body == REPLICA_STORED else "AccessDenied" if b"AccessDenied: " in answer.body else repr(answer.body)


class Built(Exception):
    """Carries a request out of boto3 before it is sent."""


def intercept(request, **_):
    raise Built(request)


class Matrix:
    def __init__(self, cluster):
        self.cluster, self.owner, self.other = cluster, Account(cluster), Account(cluster)
        self.s3 = self.owner.s3
        self.revoked = self.owner.user(allow("s3:*"))
        self.revoked.s3.list_buckets()
        self.revoked.revoke()
        config = {"signature_version": UNSIGNED, "request_checksum_calculation": "when_required"}
        self.builder = cluster.client(config=config)
        self.builder.meta.events.register("before-send", intercept)

    def prepare(self, operation, bucket):
        """Creates what one successful call uses up, and returns its request."""
        if operation in EXTENSIONS:
            method, query = EXTENSIONS[operation]
            path = f"{bucket}/k" if operation.endswith("Object") else bucket
            return method, f"{self.cluster.endpoints[0]}/{path}?{query}", {}, BODIES.get(operation, b"")
        if operation in ("CreateBucket", "DeleteBucket"):
            bucket = self.owner.bucket() if operation == "DeleteBucket" else uuid.uuid4().hex
        values = VALUES | {"Bucket": bucket, "CopySource": f"{bucket}/k", "MetadataDirective": "REPLACE"}
        values["Policy"] = policy(allow("s3:GetObject", f"{bucket}/public/*", Principal="*"))
        members = self.s3.meta.service_model.operation_model(operation).input_shape.members
        if operation.endswith("Tagging"):
            values["Tagging"] = {"TagSet": [{"Key": "a", "Value": "b"}]}
        if "ReplicationConfiguration" in members:
            values["ReplicationConfiguration"] = self.s3.get_bucket_replication(Bucket=bucket)["ReplicationConfiguration"]
        if "InventoryConfiguration" in members:
            destination = {"S3BucketDestination": {"Bucket": f"arn:aws:s3:::{bucket}", "Format": "CSV"}}
            settings = {"IsEnabled": False, "IncludedObjectVersions": "Current", "Schedule": {"Frequency": "Daily"}}
            values["InventoryConfiguration"] = settings | {"Id": values["Id"], "Destination": destination}
        if "UploadId" in members:
            values |= {"PartNumber": 1, "UploadId": self.s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]}
        if "MultipartUpload" in members:
            etag = self.s3.upload_part(Bucket=bucket, Key="k", UploadId=values["UploadId"], PartNumber=1)["ETag"]
            values["MultipartUpload"] = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
        try:
            getattr(self.builder, xform_name(operation))(**{name: values[name] for name in members if name in values})
        except Built as built:
            request = built.args[0]
        body = request.body.read() if hasattr(request.body, "read") else request.body or b""
        options = [name for name in request.headers if name.startswith("x-amz-") and "checksum" not in name]
        headers = {name: request.headers[name].decode() for name in options}
        return request.method, request.url, headers, body.encode() if isinstance(body, str) else body

    def replicate(self, bucket):
        """Stores a rule. A new rule would need further actions, which test_replication.py checks."""
        target = {"account": self.owner.id, "name": "self", "url": self.cluster.endpoints[0]}
        body = json.dumps(target | {"access_key": self.owner.keys[0], "password": self.owner.keys[1]}).encode()
        url = self.cluster.admin[0] + "/api/v1/targets/add"
        headers = raw.signed_headers(self.cluster, "POST", url, {"content-type": "application/json"}, body)
        urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=30).close()
        rule = {"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": f"arn:aws:s3:::self/{self.owner.bucket()}"}}
        self.s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration={"Role": "", "Rules": [rule]})

    def send(self, built, signer, keys):
        request = AWSRequest(*built)
        if keys:
            signer(request, Credentials(*keys), self.cluster.region)
        path = request.url.removeprefix(self.cluster.endpoints[0])
        return raw.send(self.cluster, request.method, path, dict(request.headers), request.data, sign=False)

    def callers(self, action, *extra):
        """The keys that must be accepted, and the keys that must be refused with a given code."""
        permitted = self.owner.user(allow([action, *extra]))
        # Either of the first two would also show buckets in ListBuckets.
        withheld = ["s3:ListBucket", "s3:GetBucketLocation", action] if action == "s3:ListAllMyBuckets" else action
        forbidden = self.owner.user({"Effect": "Allow", "NotAction": withheld, "Resource": "*"})
        return {"owner": self.owner.keys, "permitted": permitted.keys}, {
            "forbidden": (forbidden.keys, "AccessDenied"),
            "other account": (self.other.keys, "AccessDenied"),
            "anonymous": (None, "AccessDenied"),
            "revoked": (self.revoked.keys, "InvalidAccessKeyId"),
            "wrong secret": ((self.owner.keys[0], "wrong"), "SignatureDoesNotMatch"),
        }

    def failures(self, operation):
        is_lock = re.search("PutObjectLock|Retention|LegalHold", operation)
        bucket = self.owner.bucket(**{"ObjectLockEnabledForBucket": True} if is_lock else {})
        if operation in BODIES:
            # Only an empty bucket accepts a new source.
            equal(self.send(self.prepare("LinkReplicationSource", bucket), SIGNERS["header"], self.owner.keys).status, 200)
        if operation == "PutBucketReplication":
            self.replicate(bucket)
        self.s3.put_object(Bucket=bucket, Key="k", Body=b"content")
        accepted, refused = self.callers(ACTIONS[operation], *FURTHER_ACTIONS.get(operation, []))
        if operation in ("ListBuckets", "CreateBucket"):
            accepted["other account"] = refused.pop("other account")[0]
        for kind, signer in SIGNERS.items():
            built = self.prepare(operation, bucket)
            # Version 2 does not sign the options of these extensions, so no caller may presign them.
            is_unsigned = kind == "V2 query" and re.search(r"\?(changes|replica|search)\b", built[1])
            denied = {caller: (keys, "AccessDenied") for caller, keys in accepted.items() if is_unsigned}
            for caller, (keys, code) in (refused | denied).items():
                answer = self.send(built, signer, keys)
                # These report a denial for each key.
                status = 200 if operation in ("DeleteObjects", "PutReplicas") and caller == "forbidden" and not is_unsigned else 403
                if (answer.status, code_of(operation, answer)) != (status, None if built[0] == "HEAD" else code):
                    yield operation, kind, caller, answer.status, answer.code
            if is_unsigned:
                continue
            for caller, keys in accepted.items():
                answer = self.send(built if caller == "owner" else self.prepare(operation, bucket), signer, keys)
                is_unset = answer.status == 404 and re.search("ChangeFeed|Configuration|Policy|TagSet|Transform", answer.code or "")
                if not is_unset and (answer.status >= 300 or code_of(operation, answer)):
                    yield operation, kind, caller, answer.status, code_of(operation, answer)


@check
def every_operation_needs_exactly_its_action(cluster):
    assert len(ACTIONS) > 50, "the table of operations was not found"
    matrix = Matrix(cluster)
    with ThreadPoolExecutor(4) as pool:
        failures = [row for rows in pool.map(list, map(matrix.failures, ACTIONS)) for row in rows]
    for failure in failures:
        print(*failure, sep=", ")
    equal(failures, [], f"{len(failures)} wrong cells")


@check
def a_form_needs_the_action_of_put_object(cluster):
    matrix = Matrix(cluster)
    bucket = matrix.owner.bucket()
    accepted, refused = matrix.callers("s3:PutObject")
    for version in ("s3v4", "s3"):
        for caller, (keys, code) in refused.items():
            answer = post_form(cluster, keys, bucket, caller, version)
            equal((answer.status, answer.code), (403, code), f"{caller}, {version}")
        for caller, keys in accepted.items():
            equal(post_form(cluster, keys, bucket, caller, version).status, 204, f"{caller}, {version}")
    equal([entry["Key"] for entry in matrix.s3.list_objects_v2(Bucket=bucket)["Contents"]], list(accepted))


if __name__ == "__main__":
    main()
