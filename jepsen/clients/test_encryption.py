"""Server-side encryption and the master key, on nodes of its own: test_encryption.py BINARY."""

import base64
import hashlib
import itertools
import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import single_node
import urllib3
from deployment import main
from launcher import ASHLAR, client, peers, run, site, start_all, wait
from suite import allow_everyone, check, content, equal, md5, refused

BUCKET = "secrets"
FRAME = 65_504
MARKER = b"a marker that must reach no disk"
CUSTOMER = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "the customer's key has 32 bytes."}
# For ListParts, where boto3 does not encode the key.
ENCODED_KEY = {
    "SSECustomerKey": base64.b64encode(CUSTOMER["SSECustomerKey"].encode()).decode(),
    "SSECustomerKeyMD5": base64.b64encode(hashlib.md5(CUSTOMER["SSECustomerKey"].encode()).digest()).decode(),
}
MODES = {
    "s3": {"ServerSideEncryption": "AES256"},
    "kms": {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "app"},
    "customer": CUSTOMER,
}


def start(node):
    """The test acts as a proxy that has terminated TLS."""
    config = f"dir = 'd1/node'\ndata.disks = ['{node.disks}/disk']\ns3.trusted_proxies = ['127.0.0.0/8']"
    (node.dir / "node.toml").write_text(config, encoding="utf-8")
    node.start("--config", "node.toml", ASHLAR_LOG="debug,openraft=off").ready()
    return node


def prepare(node):
    node.ask("master-key", "export", "master.key")
    node.ask("kms", "create", "app")
    node.s3.create_bucket(Bucket=BUCKET)
    return node


def at(mode, name=""):
    """The arguments that read an object, or continue its upload."""
    return {"Bucket": BUCKET, "Key": f"{mode}{name}"} | (CUSTOMER if mode == "customer" else {})


def to(mode, name=""):
    """The arguments that create it."""
    return at(mode, name) | MODES.get(mode, {})


def source(mode):
    key = {f"CopySource{name}": value for name, value in CUSTOMER.items() if mode == "customer"}
    return {"CopySource": f"{BUCKET}/{mode}"} | key


def read(s3, mode, name="", **options):
    return s3.get_object(**at(mode, name) | options)["Body"].read()


def sha256(data):
    return base64.b64encode(hashlib.sha256(data).digest()).decode()


def with_header(node, name, value):
    s3 = client(node.public)

    def change(request, **_):
        request.headers[name] = value

    s3.meta.events.register("before-send.s3", change)
    return s3


def tenant(node):
    return single_node.client(json.loads(node.ask("account", "create", "other", "--json")), address=node.public)


def files_with(directory, needle):
    return [path for path in directory.rglob("*") if path.is_file() and needle in path.read_bytes()]


@check
def the_kms_key_and_the_checksum_have_defaults(new):
    s3 = prepare(start(new())).s3
    put = partial(s3.put_object, Body=MARKER, ServerSideEncryption="aws:kms")
    with ThreadPoolExecutor(8) as pool:
        equal(set(pool.map(lambda name: put(**at("kms", name))["SSEKMSKeyId"], range(8))), {"default"})
    put(**at("kms", 8), SSEKMSKeyId="alias/aws/s3")
    equal({read(s3, "kms", name) for name in range(9)}, {MARKER})
    for mode in MODES:
        upload = at(mode) | {"UploadId": s3.create_multipart_upload(**to(mode))["UploadId"]}
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"123456789")["ETag"]}
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        equal(s3.head_object(**at(mode), ChecksumMode="ENABLED")["ChecksumCRC64NVME"], "rosUhgp5mIg=")


@check
def form_uploads_are_encrypted(new):
    node = prepare(start(new()))
    field = {"x-amz-server-side-encryption": "AES256"}
    form = node.s3.generate_presigned_post(BUCKET, "s3", dict(field), [field])
    for size in [0, 1, FRAME - 1, FRAME, FRAME + 1, 2 * FRAME, 4_000_000]:
        data = (MARKER * (size // len(MARKER) + 1))[:size]
        posted = urllib3.request("POST", form["url"], fields=form["fields"] | {"file": ("f", data)}, retries=False)
        equal([posted.status, posted.headers.get("x-amz-server-side-encryption")], [204, "AES256"])
        equal(read(node.s3, "s3"), data, size)
    equal(files_with(node.dir, MARKER), [])


@check
def sizes_ranges_parts_and_copies_return_the_plaintext(new):
    s3 = prepare(start(new())).s3
    for mode, size in itertools.product(MODES, [0, 1, 8160, 8161, FRAME, FRAME + 1, 200_000]):
        data = content("data", size)
        put = s3.put_object(**to(mode), Body=data, ChecksumAlgorithm="SHA256")
        head = s3.head_object(**at(mode), ChecksumMode="ENABLED")
        equal([put["ChecksumSHA256"], head["ChecksumSHA256"]], [sha256(data)] * 2)
        equal([head["ContentLength"], head["ETag"] == md5(data), read(s3, mode)], [size, mode == "s3", data])
    equal({entry["Size"] for entry in s3.list_objects_v2(Bucket=BUCKET)["Contents"]}, {200_000})
    s3.put_object(**to("plain"), Body=data)
    for old, mode in itertools.product([*MODES, "plain"], repeat=2):
        s3.copy_object(**source(old), **to(mode, "-copy"))
        equal(read(s3, mode, "-copy"), data, f"{old} to {mode}")
    first = content("first", 5 << 20)
    for mode in MODES:
        upload = s3.create_multipart_upload(**to(mode, "-parts"), ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")
        upload = at(mode, "-parts") | {"UploadId": upload["UploadId"]}
        s3.upload_part(**upload, PartNumber=2, Body=b"replaced")
        s3.upload_part(**upload, PartNumber=2, Body=first)
        s3.upload_part_copy(**upload, PartNumber=7, **source(mode), CopySourceRange="bytes=70000-149999")
        names = "PartNumber", "ETag", "ChecksumCRC32"
        listed = s3.list_parts(**upload | (ENCODED_KEY if mode == "customer" else {}))["Parts"]
        parts = {"Parts": [{name: part[name] for name in names} for part in listed]}
        done, again = (s3.complete_multipart_upload(**upload, MultipartUpload=parts) for _ in range(2))
        equal([again["ETag"], again["ChecksumCRC32"]], [done["ETag"], done["ChecksumCRC32"]])
        whole = first + data[70_000:150_000]
        equal(read(s3, mode, "-parts", ChecksumMode="ENABLED"), whole)
        equal(read(s3, mode, "-parts", PartNumber=7, ChecksumMode="ENABLED"), whole[len(first) :])
        for begin in [0, FRAME - 1, FRAME, len(first) - 3, len(whole) - 1]:
            equal(read(s3, mode, "-parts", Range=f"bytes={begin}-{begin + FRAME}"), whole[begin : begin + FRAME + 1])


@check
def defaults_self_copies_and_retries_keep_objects_readable(new):
    node = prepare(start(new()))
    s3 = node.s3
    s3.put_object(**to("old"), Body=MARKER)
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}, "BucketKeyEnabled": True}]}
    s3.put_bucket_encryption(Bucket=BUCKET, ServerSideEncryptionConfiguration=rules)
    equal(s3.get_bucket_encryption(Bucket=BUCKET)["ServerSideEncryptionConfiguration"], rules)
    for options in [{}, {"MetadataDirective": "REPLACE"}, MODES["kms"], {}]:
        s3.copy_object(**source("old"), **at("old"), **options)
        found = s3.get_object(**at("old"))
        equal(
            [found["ServerSideEncryption"], found["Body"].read()],
            [options.get("ServerSideEncryption", "AES256"), MARKER],
        )
    retrying = with_header(node, "amz-sdk-invocation-id", "one call")
    for mode in MODES:
        put = partial(retrying.put_object, **to(mode), IfNoneMatch="*")
        done = put(Body=MARKER)
        node.ask("kms", "rotate", "app")
        again = put(Body=MARKER)
        equal([again["ETag"], again["ChecksumCRC32"]], [done["ETag"], done["ChecksumCRC32"]])
        refused(412, "PreconditionFailed", put, Body=b"other")
        equal(read(s3, mode), MARKER)


@check
def a_wrong_missing_disabled_or_foreign_key_yields_no_bytes(new):
    node = start(new())
    s3, other = node.s3, tenant(node)
    other.create_bucket(Bucket="theirs")
    put = partial(other.put_object, Bucket="theirs", Key="k")
    assert "ashlar master-key export" in str(refused(400, "InvalidRequest", put, **MODES["s3"]))
    prepare(node)
    for mode in MODES:
        s3.put_object(**to(mode), Body=MARKER)
    refused(400, "InvalidRequest", s3.get_object, Bucket=BUCKET, Key="customer")
    refused(400, "InvalidRequest", read, s3, "customer", SSECustomerKey="x" * 32)
    refused(400, "InvalidRequest", s3.copy_object, CopySource=f"{BUCKET}/customer", **to("copy"))
    refused(400, "InvalidRequest", read, with_header(node, "x-forwarded-proto", "http"), "customer")
    refused(400, "InvalidArgument", put, **MODES["kms"])
    arn = json.loads(node.ask("kms", "ls", "--json"))["keys"][0]["arn"]
    refused(403, "AccessDenied", put, **MODES["kms"] | {"SSEKMSKeyId": arn})
    node.ask("kms", "create", "app", "--account", "other")
    allow_everyone(s3, BUCKET, "s3:GetObject")
    equal(read(other, "s3"), MARKER)
    refused(403, "AccessDenied", read, other, "kms")
    node.ask("kms", "disable", "app")
    refused(403, "AccessDenied", read, s3, "kms")
    node.ask("kms", "enable", "app")
    equal(read(s3, "kms"), MARKER)


@check
def no_file_holds_plaintext_and_repair_needs_no_key(new):
    node = prepare(start(new(4)))
    objects = list(itertools.product(MODES, [1, 1000, 10_000]))
    for mode, count in objects:
        node.s3.put_object(**to(mode, count), Body=MARKER * count, ChecksumAlgorithm="SHA256")
    control = content("control", 32)
    node.s3.put_object(**to("plain"), Body=control)
    node.ask("cluster", "snapshot", "save", "backup")
    node.kill()
    assert files_with(node.dir / "backup", control) and files_with(node.dir / "d1", control)
    key = CUSTOMER["SSECustomerKey"].encode()
    for secret in [MARKER, key, base64.b64encode(key)]:
        equal(files_with(node.dir, secret), [])
    master = (node.dir / "master.key").read_text(encoding="utf-8").strip().split(":")[-1]
    equal(files_with(node.dir, bytes.fromhex(master)) + files_with(node.dir / "backup", master.encode()), [])
    assert master not in node.log()

    for path in list(node.dir.rglob("master-key-*")):
        path.unlink()
    place = node.dir / "d4/disk"
    old = json.loads((node.dir / "d1/node/disks.json").read_bytes())[str(place)]
    node.wipe("d4")
    start(node)
    place.mkdir(parents=True)
    node.ask("disk", "replace", old, place, "--wait")
    node.kill()
    # With two more disks gone, reads need the rebuilt shards.
    node.wipe("d[23]")
    run(ASHLAR, "recover", "--config", "node.toml", "--yes", cwd=node.dir)
    start(node).ask("master-key", "import", "master.key")
    for mode, count in objects:
        equal(read(node.s3, mode, count), MARKER * count)


@check
def a_restore_without_the_master_key_says_so_and_an_import_recovers(new):
    node = prepare(start(new()))
    s3, other = node.s3, tenant(node)
    for mode in [*MODES, "plain"]:
        s3.put_object(**to(mode), Body=MARKER)
    assert not node.accepts("master-key", "rotate", node.dir / "master.key"), "it overwrote an export"
    node.ask("master-key", "rotate", "second.key")
    node.ask("cluster", "snapshot", "save", "backup")
    node.kill()
    for path in list(node.dir.rglob("master-key-*")):
        path.unlink()
    shutil.rmtree(node.dir / "d1/node/meta")
    assert "master-key import" in node.ask("cluster", "snapshot", "restore", "backup")
    start(node).ask("cluster", "confirm-restore")
    node.says("are unreadable")
    assert "MISSING" in node.ask("master-key", "status")
    equal([read(s3, "plain"), read(s3, "customer")], [MARKER] * 2)
    for mode in ["s3", "kms"]:
        assert "master-key import" in str(refused(503, "ServiceUnavailable", read, s3, mode))
    refused(503, "ServiceUnavailable", other.list_buckets)
    assert not node.accepts("master-key", "import", node.dir / "master.key"), "it took the retired key"
    assert not node.accepts("master-key", "rotate", node.dir / "refused.key")
    node.ask("master-key", "rotate", "third.key", "--allow-missing")
    s3.put_object(**to("s3", "-new"), Body=MARKER)
    node.ask("master-key", "import", "second.key")
    equal([read(s3, "s3"), read(s3, "kms"), read(s3, "s3", "-new")], [MARKER] * 3)
    equal(other.list_buckets()["Buckets"], [])


@check
def a_node_replaces_its_damaged_master_key_from_its_peers(new):
    nodes = first, _, last = [new() for _ in range(3)]
    start_all(nodes)
    prepare(first).s3.put_object(**to("kms"), Body=MARKER)
    refused(400, "InvalidRequest", first.s3.put_object, **to("customer"))
    last.kill()
    copies = list(last.dir.rglob("master-key-*"))
    equal({path.parent.name for path in copies}, {"node", "disk"})
    for path in copies:
        path.write_bytes(b"damaged")
    last.start(peers(nodes)).ready()
    equal(read(last.s3, "kms"), MARKER)
    wait("new copies", lambda: {path.read_bytes() for path in copies} == {(first.dir / "master.key").read_bytes()})


main(site)
