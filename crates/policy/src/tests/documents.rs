use super::{document, policy};
use crate::{Kind, Policy};
use serde_json::json;

#[test]
fn errors_name_the_location_of_the_mistake() {
    for (mut changes, expected) in [
        (json!({"Effect": "allow"}), "Effect: expected"),
        (json!({"Conditions": {}}), "unknown element \"Conditions\""),
        (json!({"Action": []}), "Action: the list is empty"),
        (json!({"Action": "iam:*"}), "Action: \"iam:*\" is not"),
        (json!({"NotAction": "*"}), "use either Action or NotAction"),
        (json!({"Resource": null}), "Resource is missing"),
        (json!({"Resource": "photos/*"}), "Resource: \"photos/*\" is not an ARN"),
        (
            json!({"Resource": "arn:aws:s3:::photos2/*"}),
            "Resource: \"arn:aws:s3:::photos2/\" is outside",
        ),
        (json!({"Resource": "arn:aws:s3:::photos/${a"}), "Resource: invalid variable"),
        (json!({"Principal": null}), "Principal is missing"),
        (json!({"Principal": {"AWS": "alice"}}), "Principal: \"alice\" is not"),
        (json!({"Principal": null, "NotPrincipal": "*"}), "NotPrincipal requires"),
        (json!({"Condition": {"StringEqual": {}}}), "Condition: unknown operator \"StringEqual\""),
        (
            json!({"Condition": {"IpAddress": {"aws:SourceIp": "x"}}}),
            "Condition: IpAddress: aws:SourceIp: \"x\"",
        ),
    ] {
        changes.as_object_mut().unwrap().entry("Principal").or_insert_with(|| json!("*"));
        let error =
            Policy::parse_for_bucket(&document(&changes), "photos").unwrap_err().to_string();
        assert!(error.starts_with(&format!("Statement 1: {expected}")), "{error}");
    }
}

#[test]
fn repeated_keys_deep_nesting_and_oversized_documents_are_rejected() {
    let error = |text: &str| Policy::parse(text, Kind::Identity).unwrap_err();
    assert!(error("{\"Id\": 1,\n\"Id\": 2}").to_string().contains("repeated at line 2"));
    assert!(error(&"[".repeat(20_480)).to_string().contains("recursion limit"));
    assert!(error(&"[".repeat(20_481)).is_too_large());
}

#[test]
fn minio_policies_load() {
    let text = r#"{"ID": "", "Version": "2012-10-17", "Statement": [
        {"Sid": "", "Effect": "Allow", "Action": ["admin:*", "kms:*"]},
        {"Sid": "", "Effect": "Allow", "Action": ["s3:ListenBucketNotification"],
         "Resource": ["arn:aws:s3:::${jwt:preferred_username}"], "Condition": {}}]}"#;
    let policy = Policy::parse(&format!("\u{feff}{text}"), Kind::Identity).unwrap();
    assert!(policy.uses_key("jwt:") && !policy.uses_key("s3:"));
}

#[test]
fn only_a_fixed_caller_or_network_makes_a_wildcard_principal_private() {
    for (operator, key, value, is_public) in [
        ("IpAddress", "aws:SourceIp", "10.0.0.0/8", false),
        ("IpAddress", "aws:SourceIp", "0.0.0.0/1", true),
        ("NotIpAddress", "aws:SourceIp", "10.0.0.0/8", true),
        ("StringEquals", "aws:PrincipalAccount", "111111111111", false),
        ("StringEquals", "aws:userid", "anonymous", true),
        ("StringEqualsIfExists", "aws:SourceVpc", "vpc-1", true),
        ("ForAllValues:StringEquals", "aws:SourceVpc", "vpc-1", true),
        ("StringLike", "aws:SourceVpc", "vpc-*", true),
        ("Null", "aws:SourceVpc", "true", true),
        ("StringEquals", "aws:Referer", "example", true),
    ] {
        let changes = json!({"Principal": {"AWS": ["*"]}, "Condition": {operator: {key: value}}});
        assert_eq!(policy(Kind::Bucket, &changes).is_public(), is_public, "{changes}");
    }
}
