use super::{document, policy, request};
use crate::{FindingKind, Kind, Policies, Policy, Request, evaluate, translate_minio};
use serde_json::{Value, json};

const BUCKET: &str = "arn:aws:s3:::photos";
const OBJECTS: &str = "arn:aws:s3:::photos/*";

fn denial(mut changes: Value) -> String {
    changes["Effect"] = json!("Deny");
    changes.as_object_mut().unwrap().entry("Principal").or_insert_with(|| json!("*"));
    document(&changes)
}

#[test]
fn a_statement_that_cannot_apply_is_refused_but_still_loads() {
    let equals = |key: &str| json!({"StringEquals": {key: "10.0.0.0/8"}});
    for (changes, advice) in [
        (json!({"Action": "s3:GetObjects"}), "did you mean s3:GetObject?"),
        (json!({"Action": "s3:Read*"}), "invalid action"),
        (json!({"Action": "s3:HeadBucket"}), "deny s3:ListBucket"),
        (json!({"Action": null, "NotAction": "s3:PutObjet"}), "s3:PutObject?"),
        (json!({"Action": null, "NotAction": "s3:*"}), "excludes every action"),
        (json!({"Action": ["s3:ListBucket", "s3:GetObject"], "Resource": BUCKET}), OBJECTS),
        (json!({"Resource": "arn:aws:s3:::photos/"}), OBJECTS),
        (json!({"Action": "s3:GetObject*", "Resource": null, "NotResource": OBJECTS}), OBJECTS),
        (json!({"Action": "s3:ListBucket", "Resource": OBJECTS}), BUCKET),
        (json!({"Action": "s3:ListAllMyBuckets"}), "identity policy"),
        (json!({"Resource": "arn:aws:s3:::photos/${aws:user_name}"}), "aws:username?"),
        (json!({"Condition": equals("SourceIp")}), "aws:SourceIp?"),
        (json!({"Condition": equals("aws:SourceIp")}), "IpAddress"),
        (json!({"Condition": equals("s3:ExistingObjectTags/a")}), "s3:ExistingObjectTag/?"),
        (json!({"Action": "s3:GetObject", "Condition": equals("s3:prefix")}), "has no key"),
        (
            json!({"Action": ["s3:GetObject", "s3:DeleteObject"], "Condition": equals("s3:ExistingObjectTag/a")}),
            "s3:DeleteObject has no key",
        ),
        (json!({"Principal": {"AWS": "arn:aws:iam::research:root"}}), "12-digit"),
        (json!({"Principal": null, "NotPrincipal": "*"}), "exempts everyone"),
        (json!({"Action": vec!["s3:*?t"; 2000]}), "too complex"),
    ] {
        let text = denial(changes);
        let error = Policy::parse_for_bucket(&text, "photos").expect_err(&text).to_string();
        assert!(error.contains(advice), "{error}");
        Policy::parse(&text, Kind::Bucket).unwrap();
    }
    let home = denial(json!({"Resource": "arn:aws:s3:::photos/${aws:username}"}));
    Policy::parse_for_bucket(&home, "photos").unwrap();
    Policy::parse_for_bucket(&home.replace("2012", "2008"), "photos").unwrap_err();
}

#[test]
fn features_of_aws_and_minio_that_are_missing_here_stay_valid() {
    for changes in [
        json!({"Action": ["s3:RestoreObject", "S3:replicateobject"], "Resource": OBJECTS}),
        json!({"Action": ["s3:PutInventoryConfiguration", "s3:ListenBucketNotification"]}),
        json!({"Action": ["s3:GetObject", "s3:ListBucket"], "Resource": "arn:aws:s3:::photos*"}),
        json!({"Action": "s3:*", "Resource": BUCKET}),
        json!({"Condition": {"StringNotEquals": {"aws:SourceVpce": "a", "id.test:sub": "b"}}}),
    ] {
        Policy::parse_for_bucket(&denial(changes), "photos").unwrap();
    }
}

#[test]
fn administrative_rights_must_be_granted_positively() {
    for (changes, expected) in [
        (json!({}), true),
        (json!({"Action": "*:*"}), true),
        (json!({"Action": "Admin:Manage*", "Resource": null}), true),
        (json!({"Action": null, "NotAction": "iam:*"}), false),
        (json!({"Action": "*:Manage*"}), false),
        (json!({"Resource": null, "NotResource": OBJECTS}), false),
    ] {
        let identity = &[policy(Kind::Identity, &changes).into()];
        let request = Request { action: "admin:ManageAccounts", resource: "*", ..request(&()) };
        let decision = evaluate(&request, &Policies { identity, ..Policies::default() });
        let is_reported = identity[0]
            .check(None)
            .iter()
            .any(|one| one.kind == FindingKind::ImpliedAdministration);
        assert_eq!((decision.is_allowed(), is_reported), (expected, !expected), "{changes}");
    }
}

#[test]
fn a_translated_minio_policy_covers_versions_and_the_bucket() {
    let changes = json!({"Effect": "Deny", "Action": ["s3:DeleteObject", "s3:DeleteBucket"], "Resource": OBJECTS});
    assert_eq!(policy(Kind::Identity, &changes).check(None).len(), 2);
    let text = translate_minio(&document(&changes), Kind::Identity).unwrap();
    assert_eq!(Policy::parse(&text, Kind::Identity).unwrap().check(None), []);
    assert_eq!(translate_minio(&text, Kind::Identity).unwrap(), text);
}

#[test]
fn a_denial_that_also_covers_the_default_key_is_reported() {
    for (is_absent, expected) in [("false", true), ("true", false)] {
        let condition = json!({"Null": {crate::key_id::CONDITION_KEY: is_absent}});
        let text = denial(json!({"Action": "s3:PutObject", "Condition": condition}));
        let findings = Policy::parse_for_bucket(&text, "photos").unwrap().check(Some("photos"));
        assert_eq!(findings.iter().any(|one| one.kind == FindingKind::Restrictive), expected);
    }
}

#[test]
fn the_actions_of_notification_targets_are_checked() {
    let check = |action: &str, resource: &str| {
        policy(Kind::Identity, &json!({"Action": action, "Resource": resource})).check(None)
    };
    let queue = "arn:aws:sqs:us-east-1:123456789012:uploads";
    for action in ["sqs:*", "sqs:CreateQueue", "sqs:SendMessage", "sqs:ReceiveMessage"] {
        assert_eq!(check(action, queue), [], "{action}");
    }
    assert_eq!(check("admin:ManageOperatorTargets", "*"), []);
    for (action, resource, advice) in [
        ("sqs:DeleteQueues", queue, "did you mean sqs:DeleteQueue?"),
        ("sqs:DeleteQueue", BUCKET, "needs arn:aws:sqs:REGION:ACCOUNT:NAME"),
    ] {
        let findings = check(action, resource);
        assert!(findings.iter().any(|one| one.message.contains(advice)), "{findings:?}");
    }
}
