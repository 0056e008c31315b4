//! The claims and groups that a session holds only in part, or not at all, because its token has no room.
//!
//! Where the missing values could change a result, a `Deny` applies and an `Allow` does not.

use crate::document::Policy;
use crate::scope::Scope;
use crate::statement::Statement;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// The entry of a context that lists the keys with missing values.
pub const PARTIAL_KEYS: &str = "ashlar:partialkeys";
/// The entry of a context with the [`fingerprints`] of the policies for which the remaining values suffice.
pub const COVERED_POLICIES: &str = "ashlar:coveredpolicies";
const FINGERPRINT_BYTES: usize = 12;

/// Identifies the text of each policy that has a condition on a claim or on groups.
pub fn fingerprints(policies: &[Arc<Policy>]) -> Vec<String> {
    let of = |policy: &Arc<Policy>| {
        policy.statements.iter().flat_map(|it| &it.conditions).find_map(|it| it.fingerprint.clone())
    };
    policies.iter().filter_map(of).collect()
}

pub(crate) fn set_fingerprints(statements: &mut [Statement], text: &str) {
    let compute = || BASE64_STANDARD.encode(&Sha256::digest(text)[..FINGERPRINT_BYTES]);
    let mut fingerprint = None;
    for condition in statements.iter_mut().flat_map(|it| &mut it.conditions) {
        if is_from_provider(&condition.key) {
            condition.fingerprint = Some(fingerprint.get_or_insert_with(compute).clone());
        }
    }
}

/// Whether all values of the key are missing.
pub(crate) fn is_omitted(key: &str, scope: &Scope<'_>) -> bool {
    is_from_provider(key) && lists(PARTIAL_KEYS, key, scope) && scope.values(key).is_empty()
}

/// Whether values are missing that the policy with this fingerprint may need.
pub(crate) fn is_uncovered(key: &str, fingerprint: &str, scope: &Scope<'_>) -> bool {
    lists(PARTIAL_KEYS, key, scope) && !lists(COVERED_POLICIES, fingerprint, scope)
}

pub(crate) fn is_from_provider(key: &str) -> bool {
    key.starts_with("jwt:") || key == "ldap:groups"
}

fn lists(entry: &str, wanted: &str, scope: &Scope<'_>) -> bool {
    let values = scope.values(entry);
    scope.spend(values.len()) && values.iter().any(|value| value == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Kind;
    use serde_json::json;
    use std::collections::BTreeMap;

    #[test]
    fn missing_values_never_grant_access() {
        // `None` means that the result is unknown.
        for (operator, key, operand, is_covered, expected) in [
            ("StringEquals", "jwt:groups", "a", false, Some(true)),
            ("StringEquals", "jwt:groups", "c", false, None),
            ("StringEquals", "jwt:groups", "c", true, Some(false)),
            ("StringNotEquals", "jwt:groups", "a", false, Some(false)),
            ("StringNotEquals", "jwt:groups", "c", false, None),
            ("ForAllValues:StringLike", "jwt:groups", "?", false, None),
            ("Null", "jwt:groups", "false", false, Some(true)),
            ("Null", "jwt:team", "true", false, None),
            ("StringEquals", "s3:prefix", "${jwt:team}", false, None),
            ("StringEquals", "jwt:absent", "a", false, Some(false)),
        ] {
            let condition = json!({operator: {key: operand}});
            let statement =
                json!({"Effect": "Deny", "Action": "*", "Resource": "*", "Condition": condition});
            let text = json!({"Version": "2012-10-17", "Statement": statement}).to_string();
            let policies = [Arc::new(Policy::parse(&text, Kind::Identity).unwrap())];
            let covered = if is_covered { fingerprints(&policies) } else { Vec::new() };
            let context = BTreeMap::from([
                (COVERED_POLICIES.to_owned(), covered),
                (PARTIAL_KEYS.to_owned(), vec!["jwt:groups".into(), "jwt:team".into()]),
                ("jwt:groups".to_owned(), vec!["a".into(), "b".into()]),
            ]);
            for allows in [true, false] {
                let holds =
                    policies[0].statements[0].conditions[0].holds(&Scope::new(&context), allows);
                assert_eq!(holds, expected.unwrap_or(!allows), "{condition}");
            }
        }
    }
}
