//! Sends the queries of a search.

use crate::{Client, Failure};
use ashlar_types::history::Past;
use ashlar_types::search::{SearchPage, SearchQuery};
use ashlar_types::{KeyPoint, RangeAnswer, RangeQuery, SEARCH_VERSIONS};

impl Client {
    /// The next matches from one range. It is refused as unsettled between the switch of a migration and its end.
    pub async fn search(
        &self,
        query: SearchQuery,
        past: Option<Past>,
    ) -> Result<SearchPage, Failure> {
        self.0.await_versions(SEARCH_VERSIONS).await?;
        let at = KeyPoint::new(query.bucket, &query.from[..]);
        match self.query(&at, RangeQuery::Search(Box::new(query)).at(at.bucket, past)).await? {
            RangeAnswer::Search(page) => Ok(page),
            _ => Err(Failure::other_answer("a search")),
        }
    }
}
