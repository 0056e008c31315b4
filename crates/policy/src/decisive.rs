//! Shortens the list of values of a condition key without changing the result of any condition.

use crate::budget::Budget;
use crate::document::Policy;
use crate::pattern::Pattern;
use crate::request::{Context, Options};
use crate::scope::Scope;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A subset of the values of `key` in `context` with which `policies` decide every request as they do with all.
///
/// `key` is in lower case. Returns `None` if a condition on it has a variable that `context` lacks, or takes too much work.
pub fn decisive_values(
    policies: &[Arc<Policy>],
    key: &str,
    context: &dyn Context,
) -> Option<Vec<String>> {
    let (values, limited) = (context.values(key), Limited(context, Budget::default()));
    // A variable expands only if it has a single value, so a list must stay a list.
    let mut kept: BTreeSet<usize> = (0..values.len().min(2)).collect();
    let statements = policies.iter().flat_map(|policy| &policy.statements);
    let conditions = statements.flat_map(|statement| &statement.conditions);
    for condition in conditions.filter(|condition| condition.key == key) {
        let scope = Scope::new(&limited);
        if condition.patterns().flat_map(Pattern::keys).any(|name| scope.values(name).is_empty()) {
            return None;
        }
        let names = condition.names(&scope);
        // An operator asks only whether some value matches, or whether some value does not.
        for outcome in [true, false] {
            kept.extend(
                values.iter().position(|value| condition.matches(value, &names, &scope) == outcome),
            );
        }
        if scope.is_spent() {
            return None;
        }
    }
    Some(kept.into_iter().map(|index| values[index].to_string()).collect())
}

struct Limited<'a>(&'a dyn Context, Budget);

impl Context for Limited<'_> {
    fn values(&self, key: &str) -> Vec<Cow<'_, str>> {
        self.0.values(key)
    }

    fn options(&self) -> Options<'_> {
        Options { budget: Some(&self.1), ..Options::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Kind;
    use serde_json::json;
    use std::collections::BTreeMap;

    #[test]
    fn one_matching_and_one_other_value_are_kept() {
        let groups: Vec<_> = (0..600).map(|number| format!("g{number}")).collect();
        let context = BTreeMap::from([
            ("ldap:groups".to_owned(), groups),
            ("ldap:username".to_owned(), vec!["77".to_owned()]),
        ]);
        for (operator, operand, expected) in [
            ("ForAnyValue:StringEquals", "g599", Some("g0 g1 g599")),
            ("ForAllValues:StringLike", "g?", Some("g0 g1 g10")),
            ("StringNotLike", "g5??", Some("g0 g1 g500")),
            ("StringEquals", "other", Some("g0 g1")),
            ("StringEquals", "g${ldap:username}", Some("g0 g1 g77")),
            ("StringEquals", "${s3:prefix}", None),
        ] {
            let condition = json!({operator: {"ldap:groups": operand}});
            let statement =
                json!({"Effect": "Deny", "Action": "*", "Resource": "*", "Condition": condition});
            let text = json!({"Version": "2012-10-17", "Statement": statement}).to_string();
            let policies = [Arc::new(Policy::parse(&text, Kind::Identity).unwrap())];
            let kept = decisive_values(&policies, "ldap:groups", &context);
            assert_eq!(kept.map(|kept| kept.join(" ")).as_deref(), expected, "{operand}");
        }
    }
}
