//! Searches a bucket for one caller. The S3 port and the admin API share it; `docs/internals/search.md` has the reasons.
//!
//! A response must not depend on the metadata or tags of objects that the caller cannot read. Ranges therefore get the conditions
//! on those only if the caller may read every object. Otherwise each candidate is authorised first, and then tested here.

mod parameters;

pub use parameters::Search;

use crate::access::prefixes::{allows_samples, has_exceptions};
use crate::access::{BucketState, Caller};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::time::iso_exact;
use ashlar_types::search::{Filter, QUERY_ROWS_MAX, SearchPage, SearchQuery};
use ashlar_types::{Attributes, ObjectKey, Summary, Tags};
use serde::Serialize;
use std::collections::BTreeMap;

/// Why a range refuses a search as unsettled.
pub const MIGRATING: &str = "the bucket cannot be searched until its migration has finished";

const GET_OBJECT: &str = "s3:GetObject";
const GET_TAGS: &str = "s3:GetObjectTagging";
/// The most objects that one request examines.
const REQUEST_ROWS_MAX: u32 = 100_000;
/// A response ends after about this many bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Decides an action on an object. `None` if the request has reached the limit on evaluating policies.
pub type Decide<'a> = &'a (dyn Fn(&str, &ObjectKey, &Attributes) -> Option<bool> + Sync);

/// One page of results.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Results {
    /// The matches, ordered by key.
    pub objects: Vec<Match>,
    /// The number of objects that were examined.
    pub examined: u32,
    /// Where the next page starts, unless this is the last.
    pub next_start_after: Option<String>,
}

/// An object as clients see it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Match {
    key: String,
    size: u64,
    last_modified: String,
    e_tag: String,
    storage_class: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tags: Option<Tags>,
}

/// The progress of one request. Send [`Scan::query`] and pass its answer to [`Scan::accept`], until there is no query.
pub struct Scan<'a> {
    decide: Decide<'a>,
    filter: Filter,
    limit: usize,
    is_filtered_by_ranges: bool,
    query: Option<SearchQuery>,
    results: Results,
    bytes: usize,
    /// The last key that is known to be returned or skipped.
    last_key: Option<String>,
}

impl std::fmt::Debug for Scan<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scan").field("query", &self.query).finish_non_exhaustive()
    }
}

impl<'a> Scan<'a> {
    /// The caller must be allowed to list the prefix.
    pub fn new(search: Search, caller: &Caller, bucket: &BucketState, decide: Decide<'a>) -> Self {
        let Search { prefix, start_after, limit, filter } = search;
        let is_allowed_for_all = |action: &str| {
            let allows = |key: &str| {
                let key = ObjectKey::parse(key).ok();
                key.and_then(|key| decide(action, &key, &Attributes::default())) == Some(true)
            };
            allows_samples(&prefix, allows) && !has_exceptions(caller, bucket, action, &prefix)
        };
        let reads_all = !bucket.settings.acls_enabled()
            && is_allowed_for_all(GET_OBJECT)
            && (filter.tags.is_empty() || is_allowed_for_all(GET_TAGS));
        let sent = if reads_all { filter.clone() } else { filter.without_details() };
        let mut query = SearchQuery::new(&bucket.bucket, prefix.as_bytes(), sent);
        if !start_after.is_empty() {
            query.from = [start_after.as_bytes(), &[0]].concat().max(query.from);
        }
        Self {
            decide,
            filter,
            limit,
            is_filtered_by_ranges: reads_all,
            query: query.from.starts_with(prefix.as_bytes()).then_some(query),
            results: Results::default(),
            bytes: 0,
            last_key: None,
        }
    }

    /// The next query, unless the page is complete.
    pub fn query(&self) -> Option<SearchQuery> {
        let mut query = self.query.clone()?;
        query.rows_max = QUERY_ROWS_MAX.min(REQUEST_ROWS_MAX - self.results.examined);
        if self.is_filtered_by_ranges {
            let missing = self.limit - self.results.objects.len();
            query.matches_max = u32::try_from(missing).unwrap_or(u32::MAX);
        }
        Some(query)
    }

    /// Takes the answer to the last query.
    pub fn accept(&mut self, page: SearchPage) -> S3Result<()> {
        self.results.examined += page.examined;
        for (key, summary, attributes) in page.matches {
            let Some(found) = self.authorize(&key, &summary, &attributes) else {
                return self.pause();
            };
            self.bytes += found.as_ref().map_or(0, Match::bytes);
            self.results.objects.extend(found);
            self.last_key = Some(key);
            if self.results.objects.len() == self.limit || self.bytes >= RESPONSE_BYTES_MAX {
                return self.pause();
            }
        }
        self.last_key = page.last_key.or_else(|| self.last_key.take());
        match self.query.as_mut().zip(page.next) {
            Some(_) if self.results.examined >= REQUEST_ROWS_MAX => return self.pause(),
            Some((query, next)) => query.from = next,
            None => self.query = None,
        }
        Ok(())
    }

    /// The page.
    pub fn finish(self) -> Results {
        self.results
    }

    /// The object if it matches and may be read. `None` if that cannot be decided in this request.
    fn authorize(
        &self,
        key: &str,
        summary: &Summary,
        attributes: &Attributes,
    ) -> Option<Option<Match>> {
        let Ok(parsed) = ObjectKey::parse(key) else { return Some(None) };
        if !(self.decide)(GET_OBJECT, &parsed, attributes)? {
            return Some(None);
        }
        let shows_tags = (self.decide)(GET_TAGS, &parsed, attributes)?;
        let tags = attributes.tags().filter(|_| shows_tags);
        let description = attributes.description();
        Some(self.filter.matches_details(description, tags).then(|| Match {
            key: key.to_owned(),
            size: summary.size,
            last_modified: iso_exact(summary.modified_ms),
            e_tag: summary.etag.to_string(),
            storage_class: attributes.storage_class().to_owned(),
            content_type: description.map(|it| it.content_type().to_owned()),
            metadata: description.map(|it| it.metadata.iter().cloned().collect()),
            tags: shows_tags.then(|| tags.cloned().unwrap_or_default()),
        }))
    }

    /// Ends the page before the end of the prefix.
    fn pause(&mut self) -> S3Result<()> {
        let message = "access denied: the policies exceed the evaluation limit for this request";
        let last = self.last_key.take().ok_or_else(|| S3Error::new(Code::AccessDenied, message))?;
        (self.query, self.results.next_start_after) = (None, Some(last));
        Ok(())
    }
}

impl Match {
    fn bytes(&self) -> usize {
        let pairs = self.metadata.iter().chain(&self.tags).flatten();
        self.key.len()
            + self.content_type.as_ref().map_or(0, String::len)
            + pairs.map(|(name, value)| name.len() + value.len()).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Account, CallerKind, Origin, explain};
    use ashlar_policy::{Kind, Policy};
    use ashlar_types::{
        Bucket, BucketId, BucketName, BucketRow, BucketState as State, Epoch, Versioning,
    };
    use serde_json::{Value, json};
    use std::sync::Arc;

    /// Whether the ranges get a condition on tags, for a user with these statements.
    fn sends_tags(prefix: &str, statements: &Value) -> bool {
        let policy =
            Policy::parse_or_deny(&json!({"Statement": statements}).to_string(), Kind::Identity);
        let kind = CallerKind::User { id: "id".into(), name: "u".into(), arn: "arn:u".into() };
        let caller = Caller {
            kind,
            policies: vec![Arc::new(policy)],
            ..Caller::root(Account::first("ashlar"))
        };
        let row = BucketRow {
            bucket: BucketId(1),
            epoch: Epoch(1),
            state: State::Open,
            versioning: Versioning::Off,
        };
        let bucket = Bucket {
            name: BucketName::parse("abc").unwrap(),
            owner: "ashlar".into(),
            created_ms: 0,
            row,
        };
        let state = BucketState { bucket, settings: Arc::default() };
        let decide = |action: &str, key: &ObjectKey, object: &Attributes| {
            Some(
                explain(
                    &caller,
                    &state,
                    Some(key.as_str()),
                    object,
                    action,
                    &Origin::default(),
                    &(),
                )
                .is_allowed(),
            )
        };
        let parameters = [("prefix", prefix), ("tag:code", "a*")]
            .map(|(name, value)| (name.into(), value.into()));
        let scan = Scan::new(Search::parse(&parameters).unwrap(), &caller, &state, &decide);
        !scan.query().unwrap().filter.tags.is_empty()
    }

    #[test]
    fn ranges_test_tags_only_for_a_caller_who_may_read_every_object() {
        let statement = |effect: &str, action: &str, keys: &str| json!({"Effect": effect, "Action": action, "Resource": format!("arn:aws:s3:::abc/{keys}")});
        let all = statement("Allow", "s3:*", "*");
        let except_secrets = json!([all, statement("Deny", GET_OBJECT, "d/secret/*")]);
        assert!(sends_tags("d/", &json!([all])) && sends_tags("d/public/", &except_secrets));
        let mut by_tag = all;
        by_tag["Condition"] = json!({"Null": {"s3:ExistingObjectTag/code": "true"}});
        for statements in [
            except_secrets,
            json!([by_tag]),
            json!([statement("Allow", GET_OBJECT, "*")]),
            json!([statement("Allow", "s3:*", "d/a*")]),
            json!([statement("Allow", "s3:*", "d/?"), statement("Allow", "s3:*", "d/??")]),
            json!([{"Effect": "Allow", "Action": "s3:*", "NotResource": "arn:aws:s3:::abc/d/secret/*"}]),
        ] {
            assert!(!sends_tags("d/", &statements), "{statements}");
        }
    }
}
