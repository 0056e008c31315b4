"""The variables and settings for deployments that come from MinIO: test_minio_settings.py BINARY."""

import json
from http.client import HTTPConnection

import urllib3
from deployment import certificate, main
from launcher import ENV, KEYS, client, site
from suite import check, equal, refused

ROOT = {"MINIO_ROOT_USER": ENV.pop("ASHLAR_ROOT_ACCESS_KEY"), "MINIO_ROOT_PASSWORD": ENV.pop("ASHLAR_ROOT_SECRET_KEY")}
APP, OTHER = "https://app.example.com", "https://other.test"


def unsigned(node, method, path, origin=APP):
    headers = {"Origin": origin} if origin else {}
    if method == "OPTIONS":
        headers |= {"Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "authorization"}
    connection = HTTPConnection(node.public, timeout=60)
    connection.request(method, path, headers=headers)
    response = connection.getresponse()
    connection.close()
    return response


@check
def minio_variables_and_directories_apply_only_to_a_new_cluster(new):
    node = new()
    (node.dir / "d1/photos").mkdir(parents=True)
    node.start(**ROOT, MINIO_KMS_SECRET_KEY="private-value").ready()
    node.s3.delete_bucket(Bucket="photos")
    node.says("MINIO_KMS_SECRET_KEY is ignored")
    for text in "private-value", "MINIO_ROOT_USER is ignored", ROOT["MINIO_ROOT_PASSWORD"]:
        assert text not in node.log(), text
    node.kill()
    node.start(**ROOT | {"MINIO_ROOT_PASSWORD": "another-password"}).ready()
    node.says("MINIO_ROOT_PASSWORD differs")
    equal(node.s3.list_buckets()["Buckets"], [])


@check
def the_key_of_a_client_does_not_become_the_root_key(new):
    node = new().start(MINIO_ACCESS_KEY=ROOT["MINIO_ROOT_USER"], MINIO_SECRET_KEY=ROOT["MINIO_ROOT_PASSWORD"])
    node.ready()
    node.says("MINIO_ACCESS_KEY is ignored")
    refused(403, "InvalidAccessKeyId", node.s3.list_buckets)


@check
def mistakes_are_explained_and_minio_data_is_left_untouched(new):
    new().start(MINIO_ROOT_USER="admin").says("only one of MINIO_ROOT_USER and MINIO_ROOT_PASSWORD")
    for origin in f"{APP}/", "example.com", "https://*.*.com":
        new().start("--cors-origins", origin).says("write an origin such as")
    node = new(2)
    (node.dir / "d2/.minio.sys").mkdir(parents=True)
    node.start(**ROOT).says("`ashlar migrate`")
    equal(node.process.wait(), 1)
    equal({path.name for path in node.dir.rglob("*")}, {"d2", ".minio.sys", "log"})


@check
def server_cors_and_public_read_grant_nothing(new):
    node = new().start("--ignore-public-read", "--cors-origins=http://localhost:3000, https://*.example.com", **ROOT)
    node.ready()
    s3, place = node.s3, {"Bucket": "site", "Key": "k"}
    s3.create_bucket(Bucket="site", ACL="public-read")
    s3.put_bucket_acl(Bucket="site", ACL="public-read")
    for call in s3.put_object, s3.put_object_acl, s3.create_multipart_upload:
        call(**place, ACL="public-read")
        refused(400, "AccessControlListNotSupported", call, **place, ACL="public-read-write")
    # Enabling ACLs would reveal any that had been stored.
    s3.put_bucket_ownership_controls(Bucket="site", OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]})
    for path in "/site", "/site/k":
        response = unsigned(node, "GET", path)
        equal((response.status, response.headers["Access-Control-Allow-Origin"]), (403, APP))
        assert "x-amz-request-id" in response.headers["Access-Control-Expose-Headers"]
    for origin in None, OTHER:
        headers = unsigned(node, "GET", "/site/k", origin).headers
        assert "Origin" in headers["Vary"] and "Access-Control-Allow-Origin" not in headers
    for path in "/", "/missing", "/site/k":
        equal([unsigned(node, "OPTIONS", path, origin).status for origin in (APP, OTHER)], [200, 403])
    rule = {"AllowedOrigins": [OTHER], "AllowedMethods": ["PUT"], "AllowedHeaders": ["*"]}
    s3.put_bucket_cors(Bucket="site", CORSConfiguration={"CORSRules": [rule]})
    equal([unsigned(node, "OPTIONS", "/site/k", origin).status for origin in (APP, OTHER)], [403, 200])


@check
def policies_and_storage_see_keys_without_leading_slashes(new):
    node = new().start("--strip-leading-slashes", **ROOT).ready()
    s3, bucket = node.s3, {"Bucket": "data"}

    def keys(**options):
        return [one["Key"] for one in s3.list_objects_v2(**bucket, **options).get("Contents", [])]

    def post(key):
        form = s3.generate_presigned_post(**bucket, Key=key)
        return urllib3.request("POST", form["url"], fields=form["fields"] | {"file": ("f", b"x")}, timeout=60)

    s3.create_bucket(**bucket)
    s3.delete_object(**bucket, Key="/")  # Must not delete the bucket.
    for key in "/a/b", "//secret":
        s3.put_object(**bucket, Key=key, Body=b"x")
    equal(s3.get_object(**bucket, Key="//a/b")["Body"].read(), b"x")
    s3.copy_object(**bucket, Key="/copy", CopySource="data//a/b")
    upload = bucket | {"UploadId": s3.create_multipart_upload(**bucket, Key="/parts")["UploadId"]}
    etag = s3.upload_part_copy(**upload, Key="parts", PartNumber=1, CopySource="data//a/b")["CopyPartResult"]["ETag"]
    s3.complete_multipart_upload(**upload, Key="/parts", MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    equal(post("/form").headers["Location"], f"http://{node.public}/data/form")
    equal((keys(), keys(Prefix="/")), (["a/b", "copy", "form", "parts", "secret"], []))

    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::data/secret"}
    s3.put_bucket_policy(**bucket, Policy=json.dumps({"Statement": [denial]}))
    for call in s3.get_object, s3.put_object, s3.delete_object, s3.create_multipart_upload:
        refused(403, "AccessDenied", call, **bucket, Key="/secret")
    refused(403, "AccessDenied", s3.copy_object, **bucket, Key="leak", CopySource="data//secret")
    equal(post("/secret").status, 403)
    result = s3.delete_objects(**bucket, Delete={"Objects": [{"Key": "/a/b"}, {"Key": "/secret"}]})
    equal((result["Deleted"], result["Errors"][0]["Code"]), ([{"Key": "a/b"}], "AccessDenied"))
    equal(keys(), ["copy", "form", "parts", "secret"])

    s3.meta.events.register("before-sign.s3", lambda request, **_: request.headers.add_header("x-ashlar-exact-keys", "true"))
    s3.copy_object(**bucket, Key="/form", CopySource="data/form")
    s3.delete_object(**bucket, Key="/copy")
    s3.delete_objects(**bucket, Delete={"Objects": [{"Key": "/parts"}]})
    equal(keys(), ["/form", "copy", "form", "parts", "secret"])


@check
def minio_variables_enable_virtual_hosts_and_public_metrics(new):
    new().start(MINIO_PROMETHEUS_AUTH_TYPE="open").says("must be jwt or public")
    hosts = {"MINIO_DOMAIN": "one.test, Two.test", "MINIO_SERVER_URL": "https://store.one.test:9000/"}
    node = new().start(**ROOT, **hosts, MINIO_PROMETHEUS_AUTH_TYPE="public").ready()
    node.s3.create_bucket(Bucket="data")
    grant = {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::data/*"}
    node.s3.put_bucket_policy(Bucket="data", Policy=json.dumps({"Statement": [grant]}))
    own = [(f"{label}one.test", "data/path") for label in ("", "minio.", "s3.", "store.")]
    for host, path in ("data.one.test", "one"), ("data.two.test:9000", "two"), *own:
        equal(urllib3.request("PUT", f"http://{node.public}/{path}", body=b"x", headers={"Host": host}, timeout=60).status, 200)
    equal([one["Key"] for one in node.s3.list_objects_v2(Bucket="data")["Contents"]], ["one", "path", "two"])
    equal(unsigned(node, "GET", "/minio/v2/metrics/cluster").status, 200)
    equal(unsigned(node, "GET", "/minio/v2/metrics/cluster/").status, 200)
    assert "MINIO_DOMAIN is ignored" not in node.log()


@check
def our_variables_take_precedence_and_a_renewed_certificate_needs_no_signal(new):
    node = new()
    address = node.public.split(":")[0]
    chain, key = certificate(node.dir / "s3", address)
    node.start("--tls-cert", chain, "--tls-key", key, **KEYS, MINIO_ROOT_USER="other").ready()
    node.says("MINIO_ROOT_USER is ignored")
    certificate(node.dir / "s3", address)
    node.says("reloaded the S3 certificate")
    equal(client(node.public, chain).list_buckets()["Buckets"], [])


main(site)
