"""Bucket settings read back as they were sent. Run: test_documents.py DEMO.json [WORD]"""

import itertools
import json

import raw
from suite import check, equal, main, new_bucket, refused


@check
def lifecycle_rules_keep_their_ids_and_the_order_of_tags(cluster):
    s3, other, _ = new_bucket(cluster, "document-lifecycle")
    tags = [{"Key": key, "Value": key * 2} for key in "abcd"]
    rules = [
        {"ID": f" {99 - index} ", "Status": "Enabled", "Expiration": {"Days": 9}, "Filter": {"And": {"Tags": list(order)}}}
        for index, order in enumerate(itertools.permutations(tags))
    ]
    # The last configuration has only sorted tags, so no earlier order may remain.
    for sent in [rules, rules[::-1], rules[:1]]:
        s3.put_bucket_lifecycle_configuration(Bucket="document-lifecycle", LifecycleConfiguration={"Rules": sent})
        equal(other.get_bucket_lifecycle_configuration(Bucket="document-lifecycle")["Rules"], sent)


@check
def an_acl_keeps_the_order_of_grants(cluster):
    s3, name = cluster.client(), "document-acl"
    s3.create_bucket(Bucket=name, ObjectOwnership="ObjectWriter", ACL="public-read")
    acl = s3.get_bucket_acl(Bucket=name)
    for grants in [acl["Grants"], acl["Grants"][::-1]]:
        s3.put_bucket_acl(Bucket=name, AccessControlPolicy={"Owner": acl["Owner"], "Grants": grants})
        equal(s3.get_bucket_acl(Bucket=name)["Grants"], grants)


@check
def mfa_delete_is_returned_once_it_was_stated(cluster):
    for name, element in [("document-sdk", "MfaDelete"), ("document-minio", "MFADelete")]:
        s3, other, _ = new_bucket(cluster, name)
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
        for value, status, shown in [("Enabled", 501, None), ("No", 400, None), ("Disabled", 200, "Disabled")]:
            fields = f"<Status>Enabled</Status><{element}>{value}</{element}>"
            body = f"<VersioningConfiguration>{fields}</VersioningConfiguration>".encode()
            equal(raw.send(cluster, "PUT", f"/{name}?versioning", body=body).status, status)
            equal(other.get_bucket_versioning(Bucket=name).get("MFADelete"), shown)


@check
def object_lock_refuses_suspension_with_the_text_of_s3(cluster):
    s3, name = cluster.client(), "document-lock"
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    suspend = {"Bucket": name, "VersioningConfiguration": {"Status": "Suspended"}}
    error = refused(409, "InvalidBucketState", s3.put_bucket_versioning, **suspend)
    assert "An Object Lock configuration is present on this bucket, so the versioning" in str(error), error


@check
def a_policy_in_minio_spelling_reads_back_in_standard_form(cluster):
    s3, other, _ = new_bucket(cluster, "policy-spelling")
    statement = {"Effect": "Allow", "Principal": "*", "Action": ["s3:GetObject"], "Resource": "arn:aws:s3:::policy-spelling/*"}
    loose = {name.lower(): value for name, value in statement.items()} | {"NotAction": [], "NotResource": []}
    s3.put_bucket_policy(Bucket="policy-spelling", Policy=json.dumps({"version": "2012-10-17", "statement": [loose]}))
    equal(json.loads(other.get_bucket_policy(Bucket="policy-spelling")["Policy"]), {"Version": "2012-10-17", "Statement": [statement]})


if __name__ == "__main__":
    main()
