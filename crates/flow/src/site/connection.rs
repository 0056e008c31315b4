//! Sends requests to the other site.

use super::protocol::{Answer, MEDIA_TYPE, PARAMETER, Progress, Query, Request, Response};
use super::state::{Pairing, Sender};
use crate::notify::printable;
use crate::replicate::Store;
use anyhow::{Context as _, Result, anyhow, ensure};
use ashlar_auth::Auth;
use ashlar_types::{decode, encode};
use bytes::Bytes;
use http::Method;
use http::header::CONTENT_TYPE;
use std::sync::Arc;
use std::time::Duration;

/// For requests that only read the other site's state.
const READ_TIMEOUT: Duration = Duration::from_secs(8);
/// A change may have to wait for the lease of a failed node.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(40);

/// The other site has refused a request that it understood.
#[derive(Debug, thiserror::Error)]
#[error("the other site answered: {0}")]
pub(super) struct Refused(pub(super) String);

/// The other site did not answer in time.
#[derive(Debug, thiserror::Error)]
#[error("{url} did not answer within {seconds} s")]
pub(super) struct TimedOut {
    pub(super) url: String,
    pub(super) seconds: u64,
}

pub(super) struct Connection<'a> {
    pub(super) auth: &'a Auth,
    pub(super) store: Arc<Store>,
}

impl Connection<'_> {
    /// Also checks that the other site is the one that answers.
    pub(super) async fn ask(&self, own: &Pairing, query: Query) -> Result<(Sender, Answer)> {
        let (peer, answer) = self.exchange(own.sender(self.auth), query).await?;
        own.check_peer(&peer).map(|()| (peer, answer))
    }

    pub(super) async fn progress(&self, own: &Pairing) -> Result<(Sender, Progress)> {
        match self.ask(own, Query::Progress).await? {
            (peer, Answer::Progress(progress)) => Ok((peer, progress)),
            _ => Err(unexpected()),
        }
    }

    pub(super) async fn exchange(&self, sender: Sender, query: Query) -> Result<(Sender, Answer)> {
        let timeout = match query {
            Query::Progress | Query::Report | Query::Changes { .. } => READ_TIMEOUT,
            _ => CHANGE_TIMEOUT,
        };
        let (store, url) = (&self.store, &self.store.target.endpoint);
        let body = Bytes::from(encode(&Request { sender, query }));
        let sending =
            store.send(store.client.request(Method::POST, "", "", &[(PARAMETER, "")]), body.into());
        let sent = self.auth.host().clock.timeout(timeout, Box::pin(sending)).await;
        let sent = sent.map_err(|_| TimedOut { url: url.clone(), seconds: timeout.as_secs() })?;
        let (headers, body) = sent.with_context(|| format!("the request to {url} failed"))?;
        ensure!(
            headers.get(CONTENT_TYPE).is_some_and(|kind| kind == MEDIA_TYPE),
            "{url} is not the S3 endpoint of an ashlar cluster"
        );
        let Response(result) =
            decode(&body).context("cannot read the other site's response; upgrade this site")?;
        result.map_err(|problem| Refused(printable(&problem)).into())
    }
}

pub(super) fn unexpected() -> anyhow::Error {
    anyhow!("the other site has sent an unexpected response")
}
