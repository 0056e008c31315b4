use super::{ACCOUNT, ALICE, policy, request};
use crate::{AclGrant, Identity, Kind, Policies, Policy, Principal, Request, evaluate};
use serde_json::json;
use std::sync::Arc;

const SESSION: &str = "arn:aws:sts::111111111111:assumed-role/reader/one";
const ROOT: Principal<'_> =
    Principal::Aws(Identity { is_root: true, arn: "root", id: "", ..ALICE });

fn attached(kind: Kind, effect: &str) -> Vec<Arc<Policy>> {
    match effect {
        "-" => Vec::new(),
        "unrelated" => vec![policy(kind, &json!({"Action": "s3:PutObject"})).into()],
        _ => vec![policy(kind, &json!({"Effect": effect, "Sid": "Rule"})).named("team").into()],
    }
}

fn allows(principal: Principal<'_>, resource: &Policy) -> bool {
    let policies = Policies { resource: Some(resource), ..Policies::default() };
    evaluate(&Request { principal, ..request(&()) }, &policies).is_allowed()
}

#[test]
fn policies_combine_within_and_across_accounts() {
    // Identity policy, session policy, grantee of the bucket; result in the own and another account.
    for case @ (identity, session, grantee, expected) in [
        ("-", "-", "-", [false, false]),
        ("unrelated", "-", "-", [false, false]),
        ("Allow", "-", "-", [true, false]),
        ("-", "-", ACCOUNT, [false, false]),
        ("Allow", "-", ACCOUNT, [true, true]),
        ("Allow", "-", "333333333333", [true, false]),
        ("-", "-", ALICE.arn, [true, false]),
        ("-", "-", "acl", [false, false]),
        ("Allow", "-", "acl", [true, true]),
        ("Deny", "-", "*", [false, false]),
        ("-", "Allow", "-", [false, false]),
        ("Allow", "Allow", "*", [true, true]),
        ("Allow", "unrelated", ALICE.arn, [false, false]),
        ("Allow", "unrelated", SESSION, [true, false]),
        ("Allow", "Deny", SESSION, [false, false]),
    ] {
        let bucket = (!["-", "acl"].contains(&grantee))
            .then(|| policy(Kind::Bucket, &json!({"Principal": {"AWS": grantee}})));
        let policies = Policies {
            identity: &attached(Kind::Identity, identity),
            session: &attached(Kind::Session, session),
            resource: bucket.as_ref(),
            acl: if grantee == "acl" { AclGrant::Account } else { AclGrant::None },
        };
        let principal = Principal::Aws(Identity { session_arn: Some(SESSION), ..ALICE });
        let actual = [ACCOUNT, "222222222222"].map(|resource_account| {
            evaluate(&Request { principal, resource_account, ..request(&()) }, &policies)
                .is_allowed()
        });
        assert_eq!(actual, expected, "{case:?}");
    }
}

#[test]
fn a_decision_names_its_statement() {
    let identity = &[attached(Kind::Identity, "Allow"), attached(Kind::Identity, "Deny")].concat();
    let decision = evaluate(&request(&()), &Policies { identity, ..Policies::default() });
    assert_eq!(
        decision.to_string(),
        r#"denied by statement 1 ("Rule") of the identity policy "team""#
    );
}

#[test]
fn the_root_is_subject_to_denials_and_unreadable_policies() {
    let all_but = |name: &str| {
        policy(Kind::Bucket, &json!({"Effect": "Deny", "NotPrincipal": {"AWS": name}}))
    };
    assert!(allows(ROOT, &all_but(ACCOUNT)));
    assert!(!allows(ROOT, &all_but(ALICE.arn)));
    assert!(!allows(ROOT, &Policy::parse_or_deny("{", Kind::Bucket)));
}

#[test]
fn a_role_is_assumed_only_by_principals_that_it_trusts() {
    let trust = |principal| policy(Kind::Trust, &json!({"Principal": principal, "Resource": null}));
    let provider = trust(json!({"Federated": "provider"}));
    assert!(allows(Principal::Federated("provider"), &provider));
    assert!(!allows(Principal::Federated("other"), &provider));
    assert!(!allows(ROOT, &provider));
    assert!(!allows(Principal::Federated("provider"), &trust(json!({"AWS": "*"}))));
}

#[test]
fn a_recreated_user_and_an_anonymous_caller_inherit_no_grant() {
    let bucket = policy(Kind::Bucket, &json!({"Principal": {"AWS": ALICE.arn}}));
    assert_eq!(bucket.principal_arns().collect::<Vec<_>>(), [ALICE.arn]);
    let bucket = bucket.bind_principals(|_| Some(ALICE.id.to_owned()));
    assert!(allows(Principal::Aws(ALICE), &bucket));
    assert!(!allows(Principal::Aws(Identity { id: "AIDA2", ..ALICE }), &bucket));
    assert!(!allows(Principal::Anonymous, &bucket));
    assert!(allows(Principal::Anonymous, &policy(Kind::Bucket, &json!({"Principal": "*"}))));
}
