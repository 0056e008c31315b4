"""POST uploads with forms that boto3 signs. Run: test_forms.py DEMO.json [WORD]"""

import base64
import hashlib
import json

import boto3
import raw
from suite import (
    Cluster,
    allow_everyone,
    check,
    content,
    equal,
    main,
    md5,
    new_bucket,
    refused,
)
from urllib3 import encode_multipart_formdata

STORED, DENIED, INVALID = (204, None), (403, "AccessDenied"), (400, "InvalidArgument")


def sign(s3, where, fields=None, conditions=(), **options):
    exact = [{name: value} for name, value in (fields or {}).items()]
    return s3.generate_presigned_post(**where, Fields=fields, Conditions=[*exact, *conditions], **options)["fields"]


def post(cluster, where, fields, expected=STORED, data=b"text", headers=None, late=("submit", "Upload")):
    body, kind = encode_multipart_formdata([*fields.items(), ("file", ("dir/a b.txt", data)), late])
    answer = raw.send(cluster, "POST", f"/{where['Bucket']}", {"Content-Type": kind, **(headers or {})}, body, sign=False)
    equal((answer.status, answer.code), expected, answer.body)
    return answer


@check
def files_of_any_size_are_stored_exactly(cluster):
    s3, other, where = new_bucket(cluster, "form-sizes")
    for size in [0, 1, 4000, 16_384, 65_520, (1 << 20) - 1, 1 << 20, 2_500_000, 6 << 20, 7_000_001]:
        data = content("form", size)
        equal(post(cluster, where, sign(s3, where), data=data).headers["etag"], md5(data))
        equal(other.get_object(**where)["Body"].read(), data, size)


@check
def parameter_names_ignore_case(cluster):
    s3, _, where = new_bucket(cluster, "form-case")
    body, kind = encode_multipart_formdata([*sign(s3, {**where, "Key": "${filename}"}).items(), ("file", ("k", b"text"))])
    body = body.replace(b"; name=", b"; Name=").replace(b"; filename=", b"; FileName=")
    kind = kind.replace("multipart/form-data; boundary", "Multipart/Form-Data; Boundary")
    answer = raw.send(cluster, "POST", "/form-case", {"Content-Type": kind}, body, sign=False)
    equal(answer.status, 204, answer.body)
    equal(s3.get_object(**where)["Body"].read(), b"text")


@check
def a_bad_signature_never_falls_back_to_anonymous(cluster):
    s3, _, where = new_bucket(cluster, "form-signatures")
    post(cluster, where, {"key": "k"}, DENIED)
    for version, name in [("s3", "signature"), ("s3v4", "x-amz-signature")]:
        fields = sign(cluster.client(config={"signature_version": version}), where)
        post(cluster, where, fields)
        allow_everyone(s3, where["Bucket"], "s3:PutObject")
        post(cluster, where, {"key": "k"})
        post(cluster, where, {**fields, name: fields[name][::-1]}, (403, "SignatureDoesNotMatch"))
        post(cluster, where, {"key": "k", "policy": fields["policy"]}, DENIED)
        for missing in fields:
            post(cluster, where, {key: value for key, value in fields.items() if key != missing}, INVALID)
        s3.delete_bucket_policy(Bucket=where["Bucket"])
    post(cluster, where, sign(cluster.client(aws_access_key_id="nobody"), where), (403, "InvalidAccessKeyId"))


@check
def temporary_credentials_need_their_token(cluster):
    _, _, where = new_bucket(cluster, "form-session")
    root = boto3.Session(cluster.access_key, cluster.secret_key, region_name=cluster.region)
    session = root.client("sts", endpoint_url=cluster.endpoints[0]).get_session_token()["Credentials"]
    keys = {"aws_access_key_id": session["AccessKeyId"], "aws_secret_access_key": session["SecretAccessKey"]}
    for version in ["s3", "s3v4"]:
        s3 = cluster.client(**keys, aws_session_token=session["SessionToken"], config={"signature_version": version})
        post(cluster, where, sign(s3, where))
    post(cluster, where, sign(cluster.client(**keys), where), (403, "InvalidAccessKeyId"))
    post(cluster, where, sign(cluster.client(**keys, aws_session_token="other"), where), (400, "InvalidToken"))


@check
def the_policy_limits_fields_key_size_and_time(cluster):
    s3, _, where = new_bucket(cluster, "form-policy")
    conditions = [["content-length-range", 4, 300_000], ["starts-with", "$Content-Type", "image/"]]
    fields = {**sign(s3, {**where, "Key": "up/${filename}"}, None, conditions), "Content-Type": "image/png"}
    for change in [{"key": "k"}, {"x-amz-meta-a": "b"}, {"bucket": "other"}, {"Content-Type": "image/png, text/html"}]:
        post(cluster, where, {**fields, **change}, DENIED)
    post(cluster, new_bucket(cluster, "form-other")[2], fields, DENIED)
    post(cluster, where, {**fields, "KEY": "k"}, INVALID)
    post(cluster, where, fields, INVALID, late=("file", "second"))
    post(cluster, where, fields, (400, "EntityTooSmall"), bytes(3))
    post(cluster, where, fields, (400, "EntityTooLarge"), bytes(300_001))
    post(cluster, where, sign(s3, where, ExpiresIn=-5), DENIED)
    post(cluster, where, sign(s3, {**where, "Key": "${filename}.png"}), DENIED)
    equal(s3.list_objects_v2(Bucket=where["Bucket"])["KeyCount"], 0)
    unsigned = {"x-amz-meta-a": "b", "x-amz-copy-source": "/form-other/k"}
    post(cluster, where, {**fields, "x-ignore-a": "b"}, STORED, bytes(300_000), unsigned, ("x-amz-meta-b", "c"))
    head = s3.head_object(Bucket=where["Bucket"], Key="up/a b.txt")
    equal((head["ContentLength"], head["ContentType"], head["Metadata"]), (300_000, "image/png", {}))


@check
def fields_act_like_the_headers_of_put_object(cluster):
    s3, _, where = new_bucket(cluster, "form-fields")
    digest = base64.b64encode(hashlib.sha256(b"text").digest()).decode()
    fields = {
        "tagging": "<Tagging><TagSet><Tag><Key>a b</Key><Value>1+1=2</Value></Tag></TagSet></Tagging>",
        "x-amz-checksum-sha256": digest,
        "x-amz-meta-a": "b",
        "x-amz-storage-class": "STANDARD_IA",
    }
    post(cluster, where, sign(s3, where, fields), (400, "BadDigest"), b"other")
    post(cluster, where, sign(s3, where, {"x-amz-meta-a": "b\r\nc: d"}), INVALID)
    post(cluster, where, sign(s3, where, {"acl": "public-read"}), (400, "AccessControlListNotSupported"))
    post(cluster, where, sign(s3, where) | {"x-amz-checksum-sha256": digest}, DENIED)
    refused(404, "NoSuchKey", s3.get_object, **where)
    post(cluster, where, sign(s3, where, fields))
    head = s3.head_object(**where, ChecksumMode="ENABLED")
    equal((head["ChecksumSHA256"], head["Metadata"], head["StorageClass"]), (digest, {"a": "b"}, "STANDARD_IA"))
    equal(s3.get_object_tagging(**where)["TagSet"], [{"Key": "a b", "Value": "1+1=2"}])


@check
def fields_may_have_text_outside_ascii(cluster):
    s3, _, where = new_bucket(cluster, "form-utf8")
    disposition = 'attachment; filename="é.txt"'
    post(cluster, where, sign(s3, where, {"Content-Disposition": disposition}))
    stored = s3.head_object(**where)["ContentDisposition"]
    equal(stored.encode("latin-1").decode(), disposition)


@check
def a_public_write_acl_includes_tags_unless_a_policy_denies_them(cluster: Cluster) -> None:
    s3, where = cluster.client(), {"Bucket": "form-public", "Key": "k"}
    s3.create_bucket(Bucket=where["Bucket"], ObjectOwnership="ObjectWriter", ACL="public-read-write")
    fields = {"key": "k", "x-amz-tagging": "a=b"}
    post(cluster, where, fields)
    equal(s3.get_object_tagging(**where)["TagSet"], [{"Key": "a", "Value": "b"}])
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObjectTagging", "Resource": "arn:aws:s3:::form-public/*"}
    s3.put_bucket_policy(Bucket=where["Bucket"], Policy=json.dumps({"Statement": deny}))
    post(cluster, where, fields, DENIED)


@check
def repeated_fields_are_joined_before_the_policy_is_checked(cluster):
    s3, _, where = new_bucket(cluster, "form-repeated")
    twice = {"x-amz-meta-tag": "a", "X-Amz-Meta-Tag": "b"}
    post(cluster, where, sign(s3, where, {"x-amz-meta-tag": "a"}) | twice, DENIED)
    stored = post(cluster, where, sign(s3, where, {"x-amz-meta-tag": "a,b"}) | twice, data=b"123456789")
    equal(stored.headers["x-amz-checksum-crc64nvme"], "rosUhgp5mIg=")
    equal(s3.head_object(**where)["Metadata"], {"tag": "a,b"})


@check
def the_form_chooses_the_response(cluster):
    s3, _, where = new_bucket(cluster, "form-success")
    where["Key"] = "a&b"
    created = post(cluster, where, sign(s3, where, {"success_action_status": "201"}), (201, None))
    assert b"<Key>a&amp;b</Key>" in created.body, created.body
    equal(created.headers["location"], f"{cluster.endpoints[0]}/form-success/a%26b")
    moved = post(cluster, where, sign(s3, where, {"success_action_redirect": "http://localhost/?x#y"}), (303, None))
    etag = md5(b"text").replace('"', "%22")
    equal(moved.headers["location"], f"http://localhost/?x&bucket=form-success&key=a%26b&etag={etag}#y")
    moved = post(cluster, where, sign(s3, where, {"redirect": "HTTP://localhost/é b"}), (303, None))
    equal(moved.headers["location"].split("?")[0], "HTTP://localhost/%C3%A9%20b")
    post(cluster, where, sign(s3, where, {"redirect": "javascript:0", "success_action_status": "404"}))


if __name__ == "__main__":
    main()
