use super::{policy, request};
use crate::{Kind, Policies, evaluate};
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Evaluates a statement for a request in which `test:key` has these values.
fn allows(changes: &Value, values: &[impl ToString]) -> bool {
    let context =
        BTreeMap::from([("test:key".to_owned(), values.iter().map(ToString::to_string).collect())]);
    let identity = &[policy(Kind::Identity, changes).into()];
    evaluate(&request(&context), &Policies { identity, ..Policies::default() }).is_allowed()
}

#[test]
fn each_operator_accepts_one_value_and_rejects_another() {
    for (operator, operand, accepted, rejected) in [
        ("StringEquals", json!("a*"), "a*", "ab"),
        ("StringNotEqualsIgnoreCase", json!("É"), "e", "é"),
        ("StringLike", json!("${*}?"), "*é", "aé"),
        ("NumericEquals", json!(10), "10.0", "ten"),
        ("NumericNotEquals", json!(10), "9", "10"),
        ("NumericLessThan", json!("10"), "9", "10"),
        ("NumericLessThanEquals", json!(10), "10", "11"),
        ("NumericGreaterThan", json!(1.2), "1.3", "1.2"),
        ("DateGreaterThanEquals", json!("2020-01-01"), "1577836800", "2019-12-31T23:59:59Z"),
        ("DateLessThan", json!("2020-01-01T01:00+01:00"), "1577836799", "1577836800"),
        ("Bool", json!(false), "False", "true"),
        ("BinaryEquals", json!("YQ=="), "YQ==", "Yg=="),
        ("IpAddress", json!("192.0.2.7/24"), "::ffff:192.0.2.1", "192.0.3.1"),
        ("NotIpAddress", json!(["2001:db8::/32", "192.0.2.1"]), "192.0.2.2", "2001:db8::1"),
        ("ArnLike", json!("arn:aws:iam::*:root"), "arn:aws:iam::1:root", "arn:aws:iam::1:a:root"),
    ] {
        let statement = json!({"Condition": {operator: {"Test:Key": operand}}});
        assert!(allows(&statement, &[accepted]), "{operator} {accepted}");
        assert!(!allows(&statement, &[rejected]), "{operator} {rejected}");
        assert_eq!(allows(&statement, &[""; 0]), operator.contains("Not"), "{operator}");
    }
}

#[test]
fn null_tests_for_absence_and_all_conditions_must_hold() {
    let absent = json!({"Condition": {"Null": {"test:key": true, "test:other": true}}});
    assert!(allows(&absent, &[""; 0]));
    assert!(!allows(&absent, &[""]));
}

#[test]
fn variables_are_literal_text_and_match_nothing_when_missing() {
    let home = json!({"Resource": "arn:aws:s3:::photos/${test:key}*"});
    assert!(allows(&home, &["alice"]));
    for values in [&["bob"][..], &["*"], &[], &["alice", "alice"]] {
        assert!(!allows(&home, values), "{values:?}");
    }
    assert!(allows(&json!({"Resource": "arn:aws:s3:::photos/${test:key, 'alice'}/*"}), &[""; 0]));
}

#[test]
fn actions_ignore_case_and_elements_can_be_negated() {
    for (changes, expected) in [
        (json!({"Action": "S3:get*"}), true),
        (json!({"Resource": "arn:aws:s3:::photos/Alice/*"}), false),
        (json!({"Action": null, "NotAction": ["s3:Put*", "s3:Get*"]}), false),
        (json!({"Action": null, "NotAction": "s3:Put*"}), true),
        (json!({"Resource": null, "NotResource": "arn:aws:s3:::photos/*"}), false),
        (json!({"Resource": null, "NotResource": "arn:aws:s3:::photos"}), true),
    ] {
        assert_eq!(allows(&changes, &[""]), expected, "{changes}");
    }
}

fn reference_like(pattern: &[char], text: &[char]) -> bool {
    match (pattern, text) {
        ([], _) => text.is_empty(),
        (['*', rest @ ..], _) => (0..=text.len()).any(|skip| reference_like(rest, &text[skip..])),
        ([first, rest @ ..], [next, text @ ..]) => {
            (*first == '?' || first == next) && reference_like(rest, text)
        }
        _ => false,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]

    #[test]
    fn string_conditions_match_a_reference_evaluator(
        set in select(&["", "ForAllValues:", "ForAnyValue:"][..]),
        not in select(&["", "Not"][..]),
        suffix in select(&["", "IfExists"][..]),
        patterns in vec("[aé*?]{0,5}", 1..3),
        values in vec("[aé]{0,5}", 0..3),
    ) {
        let chars = |text: &str| text.chars().collect::<Vec<_>>();
        let matching = values
            .iter()
            .filter(|value| patterns.iter().any(|one| reference_like(&chars(one), &chars(value))))
            .count();
        let expected = match (set, not) {
            _ if values.is_empty() && suffix == "IfExists" => true,
            ("ForAllValues:", "") => matching == values.len(),
            ("ForAnyValue:", "Not") => matching < values.len(),
            (_, "Not") => matching == 0,
            _ => matching > 0,
        };
        let operator = format!("{set}String{not}Like{suffix}");
        let statement = json!({"Condition": {operator: {"test:key": patterns}}});
        prop_assert_eq!(allows(&statement, &values), expected);
    }
}
