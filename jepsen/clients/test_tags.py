"""Bucket and object tags through boto3. Run: test_tags.py DEMO.json [WORD]"""

from urllib.parse import urlencode

from suite import check, content, equal, main, new_bucket, refused

TAGS = {"team": "a b+c=d/@", "größe": "語", "empty": ""}


def tagging(tags):
    return {"TagSet": [{"Key": key, "Value": value} for key, value in tags.items()]}


def tags_in(answer):
    return {tag["Key"]: tag["Value"] for tag in answer["TagSet"]}


def largest(count):
    return {str(number).ljust(128, "語"): "語" * 256 for number in range(count)}


def has_tags(s3, where, tags):
    equal(tags_in(s3.get_object_tagging(**where)), tags, "tags")
    for read in (s3.head_object, s3.get_object):
        count = read(**where)["ResponseMetadata"]["HTTPHeaders"].get("x-amz-tagging-count")
        equal(count, str(len(tags)) if tags else None, "tag count")


@check
def bucket_tags_are_replaced_and_end_with_the_bucket(cluster):
    name = "tags-bucket"
    s3, other, _ = new_bucket(cluster, name)
    for tags in (largest(50), TAGS):
        s3.put_bucket_tagging(Bucket=name, Tagging=tagging(tags))
        refused(400, "InvalidTag", s3.put_bucket_tagging, Bucket=name, Tagging=tagging(largest(51)))
        equal(tags_in(other.get_bucket_tagging(Bucket=name)), tags)
    s3.delete_bucket_tagging(Bucket=name)
    refused(404, "NoSuchTagSet", other.get_bucket_tagging, Bucket=name)
    s3.put_bucket_tagging(Bucket=name, Tagging=tagging(TAGS))
    s3.delete_bucket(Bucket=name)
    refused(404, "NoSuchBucket", other.put_bucket_tagging, Bucket=name, Tagging=tagging(TAGS))
    s3.create_bucket(Bucket=name)
    refused(404, "NoSuchTagSet", other.get_bucket_tagging, Bucket=name)


@check
def tagging_changes_nothing_else_and_bad_tags_change_nothing(cluster):
    s3, other, where = new_bucket(cluster, "tags-object")
    refused(404, "NoSuchKey", s3.put_object_tagging, **where, Tagging=tagging(TAGS))
    for size in (0, 100, 1_200_000):
        body = content("tags", size)
        s3.put_object(**where, Body=body, Tagging=urlencode(TAGS))
        listed = s3.list_objects_v2(Bucket=where["Bucket"])["Contents"]
        refused(400, "InvalidTag", s3.put_object_tagging, **where, Tagging=tagging(largest(11)))
        refused(400, "InvalidArgument", s3.put_object, **where, Tagging="a=1&a=2")
        has_tags(other, where, TAGS)
        s3.put_object_tagging(**where, Tagging=tagging(largest(10)))
        has_tags(other, where, largest(10))
        equal(s3.list_objects_v2(Bucket=where["Bucket"])["Contents"], listed)
        equal(other.get_object(**where)["Body"].read(), body)
    s3.put_object(**where)
    has_tags(other, where, {})


@check
def each_version_has_its_own_tags(cluster):
    name = "tags-versions"
    s3, other, where = new_bucket(cluster, name)
    s3.put_object(**where, Tagging="v=null")
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    null = {**where, "VersionId": "null"}
    old = {**where, "VersionId": s3.put_object(**where)["VersionId"]}
    newest = s3.put_object(**where, Tagging="v=new")["VersionId"]
    equal(s3.put_object_tagging(**old, Tagging=tagging(TAGS))["VersionId"], old["VersionId"])
    equal(s3.delete_object_tagging(**where)["VersionId"], newest)
    for version, tags in ((null, {"v": "null"}), (old, TAGS), (where, {})):
        has_tags(other, version, tags)
    marker = s3.delete_object(**where)["VersionId"]
    for call in (s3.get_object_tagging, s3.delete_object_tagging):
        refused(404, "NoSuchKey", call, **where)
        refused(405, "MethodNotAllowed", call, **where, VersionId=marker)
        refused(404, "NoSuchVersion", call, **where, VersionId="1" * 32)
    s3.copy_object(**where, CopySource=old)
    s3.delete_object_tagging(**old)
    has_tags(other, where, TAGS)
    has_tags(other, old, {})


@check
def a_copy_follows_the_tagging_directive(cluster):
    s3, other, source = new_bucket(cluster, "tags-copy")
    s3.put_object(**source, Body=b"text", Tagging=urlencode(TAGS))
    for target in ({**source, "Key": "copy"}, source):
        copy = {**target, "CopySource": source, "MetadataDirective": "REPLACE"}
        refused(400, "InvalidArgument", s3.copy_object, **copy, TaggingDirective="MERGE")
        for options, tags in (
            ({}, TAGS),
            ({"TaggingDirective": "COPY", "Tagging": "ignored=1"}, TAGS),
            ({"TaggingDirective": "REPLACE", "Tagging": "new=1"}, {"new": "1"}),
            ({"TaggingDirective": "REPLACE"}, {}),
        ):
            s3.copy_object(**copy, **options)
            has_tags(other, target, tags)


@check
def a_multipart_object_has_the_tags_of_its_upload(cluster):
    s3, other, where = new_bucket(cluster, "tags-multipart")
    s3.put_object(**where, Body=b"text", Tagging="old=1")
    refused(400, "InvalidTag", s3.create_multipart_upload, **where, Tagging="aws:k=v")
    upload = s3.create_multipart_upload(**where, Tagging=urlencode(TAGS))["UploadId"]
    part = s3.upload_part_copy(**where, UploadId=upload, PartNumber=1, CopySource=where)
    has_tags(other, where, {"old": "1"})
    parts = [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}]
    other.complete_multipart_upload(**where, UploadId=upload, MultipartUpload={"Parts": parts})
    has_tags(s3, where, TAGS)


if __name__ == "__main__":
    main()
