use super::{document, policy};
use crate::{Kind, Policy, normalize, translate_minio};
use serde_json::{Value, json};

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

#[test]
fn other_spellings_mean_the_same_as_the_standard_one() {
    let condition = json!({"StringEquals": {"s3:prefix": "action"}});
    let standard = json!({"Version": "2012-10-17", "Statement": [{
        "Effect": "Deny", "Principal": {"AWS": "*"}, "Action": "s3:*",
        "NotResource": "arn:aws:s3:::a/${aws:username}", "Condition": condition}]});
    let other = json!({"version": "2012-10-17", "STATEMENT": [{
        "sid": null, "effect": "Deny", "principal": {"aws": "*"}, "NotPrincipal": {},
        "action": "s3:*", "NotAction": [], "Resource": null,
        "notResource": "arn:aws:s3:::a/${aws:username}", "condition": condition}]});
    let (indented, other) = (format!("{standard:#}"), other.to_string());
    assert_eq!(normalize(&indented).unwrap(), indented);
    assert_eq!(serde_json::from_str::<Value>(&normalize(&other).unwrap()).unwrap(), standard);
    let parsed = |text: &str| format!("{:?}", Policy::parse(text, Kind::Bucket).unwrap());
    assert_eq!(parsed(&other), parsed(&indented));
    let translated = |text: &str| parsed(&translate_minio(text, Kind::Bucket).unwrap());
    assert_eq!(translated(&other), translated(&indented));
}

#[test]
fn ambiguous_spellings_and_lone_empty_elements_are_rejected() {
    for (elements, expected) in [
        (r#""Action": "*", "Resource": "*", "Effect": "Deny""#, "Effect is repeated"),
        (r#""Action": "*", "Resource": "*", "EFFECT": "Deny""#, "Effect is repeated"),
        (r#""Action": "*", "Resource": "*", "effect": "Deny""#, "is repeated at line"),
        (r#""Action": "*", "NotAction": [], "notaction": "*""#, "NotAction is repeated"),
        (r#""Action": "*", "notaction": "*", "Resource": "*""#, "use either"),
        (r#""Action": [], "NotAction": [], "Resource": "*""#, "use either"),
        (r#""NotAction": [], "Resource": "*""#, "the list is empty"),
        (r#""NotAction": null, "Resource": "*""#, "expected a string"),
        (r#""Action": "*", "NotResource": []"#, "the list is empty"),
        (r#""Action": "kms:*", "Resource": []"#, "the list is empty"),
        (r#""Action": "kms:*", "Resource": null"#, "expected a string"),
    ] {
        let text = format!(r#"{{"statement": {{"effect": "Allow", {elements}}}}}"#);
        let error = Policy::parse(&text, Kind::Identity).unwrap_err().to_string();
        assert!(error.contains(expected), "{elements}: {error}");
    }
}
