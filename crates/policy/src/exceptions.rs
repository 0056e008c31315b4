//! Finds denials that a question about a whole prefix would miss.

use crate::document::Policy;
use crate::pattern::Pattern;
use crate::scope::Scope;

impl Policy {
    /// Whether a `Deny` of the action may apply to only some of the objects whose ARN starts with `prefix`, because of their key
    /// or their tags. Principals and other conditions are ignored.
    pub fn denies_some_under(&self, action: &str, prefix: &str) -> bool {
        let (scope, action) = (Scope::new(&()), action.to_ascii_lowercase());
        let overlaps = |pattern: &Pattern| {
            pattern.prefix().starts_with(prefix)
                || (!pattern.is_fixed() && prefix.starts_with(pattern.prefix()))
        };
        let covers = |pattern: &Pattern| pattern.matches_all_under(prefix, &scope);
        let mut denials =
            self.statements.iter().filter(|it| !it.allows && it.actions.matches(&action, &scope));
        let found = denials.any(|statement| {
            let patterns = &statement.resources.values;
            let (some, all) = (patterns.iter().any(overlaps), patterns.iter().any(covers));
            let (some, all) =
                if statement.resources.is_negated { (!all, !some) } else { (some, all) };
            let reads_tags =
                statement.conditions.iter().any(|it| it.key.starts_with("s3:existingobjecttag/"));
            some && (!all || reads_tags)
        });
        found || scope.is_spent()
    }

    /// Whether a `Deny` has the action in `Action`, as opposed to omitting it from `NotAction`. Other elements are ignored.
    pub fn lists_denial(&self, action: &str) -> bool {
        let (scope, action) = (Scope::new(&()), action.to_ascii_lowercase());
        let mut denials = self.statements.iter().filter(|it| !it.allows && !it.actions.is_negated);
        denials.any(|it| it.actions.matches(&action, &scope)) || scope.is_spent()
    }

    /// Whether an `Allow` of the action excludes objects by `NotResource` or by their tags.
    pub fn allows_with_exceptions(&self, action: &str) -> bool {
        let (scope, action) = (Scope::new(&()), action.to_ascii_lowercase());
        let mut grants =
            self.statements.iter().filter(|it| it.allows && it.actions.matches(&action, &scope));
        let found = grants.any(|statement| {
            statement.resources.is_negated
                || statement.keys().any(|key| key.starts_with("s3:existingobjecttag/"))
        });
        found || scope.is_spent()
    }
}

#[cfg(test)]
mod tests {
    use crate::{Kind, Policy};

    #[test]
    fn only_a_denial_that_selects_among_the_objects_counts() {
        let tagged = r#","Condition":{"StringEquals":{"s3:ExistingObjectTag/a":"b"}}"#;
        for (element, resource, condition, expected) in [
            ("Resource", "b/logs/secret/*", "", true),
            ("Resource", "b/*.key", "", true),
            ("Resource", "b/logs/one", "", true),
            ("Resource", "b/*", tagged, true),
            ("NotResource", "b/logs/public/*", "", true),
            ("Resource", "b/*", "", false),
            ("Resource", "b", "", false),
            ("Resource", "b/other/*", tagged, false),
            ("NotResource", "b/*", "", false),
        ] {
            let statement = format!(
                r#""Effect":"Deny","Action":"s3:Get*","{element}":"arn:aws:s3:::{resource}"{condition}"#
            );
            let text = format!(r#"{{"Version":"2012-10-17","Statement":{{{statement}}}}}"#);
            let policy = Policy::parse(&text, Kind::Identity).unwrap();
            assert_eq!(
                policy.denies_some_under("s3:GetObject", "arn:aws:s3:::b/logs/"),
                expected,
                "{text}"
            );
            assert!(!policy.denies_some_under("s3:PutObject", "arn:aws:s3:::b/logs/"));
        }
    }
}
