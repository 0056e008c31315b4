//! ListBucketChanges: one page of the change feed, as a long poll.

use super::Handler;
use crate::feed::{Change, parse_start};
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{Answer, json};
use crate::storage::failure::done;
use crate::storage::response_memory;
use crate::storage::upload::Upload;
use ashlar_types::SettingKind;
use ashlar_types::feed::{FeedRequest, PAGE_EVENTS_MAX, WAIT_MAX};
use http::Method;
use serde::Serialize;
use std::time::Duration;

#[derive(Serialize)]
struct Page<'a> {
    changes: Vec<Change<'a>>,
    cursor: String,
    more: bool,
}

impl Handler<'_> {
    pub(crate) async fn list_changes(
        &self,
        body: impl FnOnce() -> S3Result<Upload>,
    ) -> S3Result<Answer> {
        let is_post = self.request.method == Method::POST;
        let posted = if is_post { Some(body()?.xml(self.storage).await?) } else { None };
        let posted_text = posted.as_ref().map(|(bytes, _share)| String::from_utf8_lossy(bytes));
        let request = self.feed_request(posted_text.as_deref())?;
        if !request.is_temporary && self.setting(SettingKind::ChangeFeed).is_none() {
            return Err(Code::NoSuchChangeFeed.into());
        }
        let page = done(self.storage.read_feed(self.bucket()?, &request).await)?;
        self.authorizer.check_again((self.clock)()).await?;
        let changes = page
            .events
            .iter()
            .map(|event| Change::new(event, self.authorizer.is_member()))
            .collect();
        let answer = json(&Page { changes, cursor: page.cursor.to_string(), more: page.more })?;
        // The pipeline charges only the responses of safe methods.
        if is_post { response_memory::charge(self.storage, answer).await } else { Ok(answer) }
    }

    fn feed_request(&self, posted: Option<&str>) -> S3Result<FeedRequest> {
        let invalid = |message| Err(S3Error::new(Code::InvalidArgument, message));
        let query = &self.request.query;
        if posted.is_some() && query.has("cursor") {
            return invalid("a POST has the cursor in its body, and not in the query");
        }
        let (prefix, cursor) = (query.get("prefix").unwrap_or_default(), query.get("cursor"));
        let mut request =
            FeedRequest::new(parse_start(prefix, query.get("start"), posted.or(cursor))?);
        request.limit = match self.request.number("limit")? {
            Some(0) => return invalid("'limit' must be at least 1"),
            limit => {
                limit.and_then(|it| it.try_into().ok()).unwrap_or(u32::MAX).min(PAGE_EVENTS_MAX)
            }
        };
        request.wait = Duration::from_secs(self.request.number("wait")?.unwrap_or(0)).min(WAIT_MAX);
        request.is_temporary = match query.get("temporary") {
            None | Some("false") => false,
            Some("" | "true") => true,
            Some(_) => return invalid("'temporary' must be true or false"),
        };
        Ok(request)
    }
}
