//! `jepsen/clients/test_minio_rights.py` compares decisions with those of a real MinIO server.

use super::{translate, translate_bucket};
use ashlar_policy::mc;
use serde_json::{Value, json};

fn policy(effect: &str, action: &str, resource: &str) -> Value {
    let resource = format!("arn:aws:s3:::{resource}");
    json!({"Statement": [{"Effect": effect, "Principal": "*", "Action": action, "Resource": resource}]})
}

fn first(policy: &Value) -> Value {
    let document = translate(&policy.to_string()).unwrap().document;
    serde_json::from_str::<Value>(&document).unwrap()["Statement"][0].take()
}

#[test]
fn deleting_versions_can_be_denied_but_not_allowed_by_name() {
    let action = "s3:DeleteObjectVersion";
    assert_eq!(first(&policy("Deny", action, "b/*"))["Action"], json!([action]));
    assert_eq!(first(&policy("Allow", action, "b/*"))["Action"], json!(["sts:GetCallerIdentity"]));
}

#[test]
fn a_wildcard_on_a_folder_does_not_include_acls() {
    assert_eq!(first(&policy("Allow", "s3:*", "b/*"))["Action"], json!(["s3:*"]));
    let document = translate(&policy("Allow", "s3:*", "b/a/*").to_string()).unwrap().document;
    assert!(!document.contains("Acl") && !document.contains("s3:*"), "{document}");
}

#[test]
fn only_the_variables_of_minio_are_substituted() {
    let found = first(&policy("Allow", "s3:GetObject", "b/${aws:userid}/${s3:prefix}"));
    assert_eq!(found["Resource"], json!(["arn:aws:s3:::b/${aws:username}/${$}{s3:prefix}"]));
}

#[test]
fn a_translation_can_be_submitted_again() {
    for action in ["s3:*", "s3:ListBucket", "s3:DeleteObject", "admin:*", "kms:*"] {
        let once = translate(&policy("Allow", action, "b/*").to_string()).unwrap();
        assert_eq!(translate(&once.document).unwrap(), once);
    }
}

#[test]
fn a_bucket_policy_applies_only_to_unsigned_requests() {
    for (action, resource) in
        [("s3:*", "b/*"), ("s3:*", "b*"), ("s3:PutObject", "b/*"), ("s3:ListBucket", "b/*")]
    {
        let text = policy("Allow", action, resource).to_string();
        let document = translate_bucket(&text, "b").unwrap().document;
        assert_eq!(document.matches("Anonymous").count(), document.matches("Effect").count());
    }
}

#[test]
fn mc_sees_the_original_of_a_bucket_policy_and_its_edits_are_translated() {
    let grant = |actions: &[&str], resource: &str| json!({"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": actions, "Resource": [resource]});
    let mut listing = grant(&["s3:ListBucket"], "arn:aws:s3:::b");
    listing["Condition"] = json!({"StringEquals": {"s3:prefix": ["a/"]}});
    let objects = grant(&["s3:DeleteObject", "s3:GetObject", "s3:PutObject"], "arn:aws:s3:::b/a/*");
    let original = json!({"Version": "2012-10-17", "Statement": [listing, objects]});
    let text = original.to_string();
    let migrated = translate_bucket(&text, "b").unwrap().document;
    let edited = mc::edited(&migrated, &text).unwrap();
    for stored in [&migrated, &edited] {
        assert_eq!(serde_json::from_str::<Value>(&mc::shown(stored).unwrap()).unwrap(), original);
        assert_eq!(stored.matches("Anonymous").count(), 3, "{stored}");
    }
    assert_eq!((mc::shown(&text), mc::edited(&text, &text)), (None, None));
    let denial = policy("Deny", "s3:GetObject", "b/*").to_string();
    assert!(!mc::edited(&migrated, &denial).unwrap().contains("Anonymous"));
}

#[test]
fn a_condition_without_an_equivalent_is_an_error() {
    let mut policy = policy("Deny", "s3:*", "*");
    policy["Statement"][0]["Condition"] = json!({"StringEquals": {"aws:groups": "guests"}});
    assert!(translate(&policy.to_string()).unwrap_err().to_string().contains("aws:groups"));
}

#[test]
fn wildcards_do_not_take_exponential_time() {
    for pattern in ["*".repeat(19_000), "*?".repeat(9_000)] {
        let text = policy("Allow", &format!("s3:{pattern}!"), "*").to_string();
        assert!(translate(&text).unwrap_err().to_string().contains("unsupported action"));
    }
}

#[test]
fn not_action_also_excludes_versions_and_administration() {
    let statement = json!({"Effect": "Allow", "NotAction": "s3:DeleteObject", "Resource": "*"});
    let document = translate(&json!({"Statement": statement}).to_string()).unwrap().document;
    assert!(document.contains(r#""s3:GetObjectVersion""#));
    assert!(!document.contains(r#""s3:DeleteObjectVersion""#) && !document.contains("iam:"));
}
