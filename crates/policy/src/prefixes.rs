//! Finds the folders that a policy mentions, for callers who may not list a whole bucket.

use crate::document::Policy;
use crate::request::Context;
use crate::scope::Scope;

impl Policy {
    /// The values of `s3:prefix` in the statements about a bucket, up to their first wildcard. They are only
    /// candidates: evaluate a request to learn whether one may be listed.
    pub fn listing_prefixes(&self, bucket_arn: &str, context: &dyn Context) -> Vec<String> {
        let scope = Scope::new(context);
        self.statements
            .iter()
            .filter(|statement| {
                let resources = &statement.resources;
                resources.values.iter().any(|pattern| pattern.matches(bucket_arn, &scope))
                    != resources.is_negated
            })
            .flat_map(|statement| &statement.conditions)
            .filter(|condition| condition.key == "s3:prefix")
            .flat_map(|condition| condition.patterns())
            .filter_map(|pattern| pattern.expand_prefix(&scope))
            .collect()
    }
}
