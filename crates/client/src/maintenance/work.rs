//! Lists, pauses and resumes background jobs. The root stores the pauses, and each node reports its
//! own jobs.

use crate::cluster::topology::SHARED_FOR;
use crate::{Client, Failure};
use ashlar_types::{Pauses, RootAnswer, RootOp, RootQuery, WorkKind};
use ashlar_wire::Class;
use ashlar_wire::proto::JobsRequest;
use ashlar_wire::proto::operator_client::OperatorClient;
use bytes::Bytes;
use std::time::Duration;

/// The timeout for a node's list of jobs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// The current pauses. Requires a root apply version that supports them.
    pub async fn pauses(&self) -> Result<Pauses, Failure> {
        match self.root_query(RootQuery::Pauses).await? {
            RootAnswer::Pauses(pauses) => Ok(pauses),
            _ => Err(Failure::other_answer("the paused jobs")),
        }
    }

    /// Like [`Self::pauses`], but may reuse another poller's answer from the last 600 ms.
    pub async fn recent_pauses(&self) -> Result<Pauses, Failure> {
        match self.0.poll_topology(SHARED_FOR).await? {
            Some(topology) => Ok(topology.pauses),
            None => self.pauses().await,
        }
    }

    /// Pauses a kind of work for `span`, or until it is resumed. With `all`, the pause includes
    /// work on data that could not survive another failure.
    pub async fn pause_work(
        &self,
        kind: WorkKind,
        span: Option<Duration>,
        all: bool,
    ) -> Result<(), Failure> {
        let for_ms = span.map(|span| u64::try_from(span.as_millis()).unwrap_or(u64::MAX));
        self.change_pause(kind, RootOp::PauseWork { kind, for_ms, all }).await
    }

    /// Resumes a kind of work.
    pub async fn resume_work(&self, kind: WorkKind) -> Result<(), Failure> {
        self.change_pause(kind, RootOp::ResumeWork(kind)).await
    }

    async fn change_pause(&self, kind: WorkKind, op: RootOp) -> Result<(), Failure> {
        if kind == WorkKind::Migration {
            self.await_versions(ashlar_types::MIGRATION_VERSIONS).await?;
        }
        if kind == WorkKind::Restore {
            self.await_versions(ashlar_types::HISTORY_VERSIONS).await?;
        }
        if kind == WorkKind::Inventory {
            self.await_versions(ashlar_types::SEARCH_VERSIONS).await?;
        }
        self.root(op).await.map(drop)
    }

    /// The encoded list of a node's own jobs.
    pub async fn jobs_of(&self, address: &str) -> Result<Bytes, String> {
        let mut other = OperatorClient::new(self.0.dialer.channel(address, Class::Metadata));
        let asked = other.jobs(JobsRequest { own: true });
        let answer = self.0.host.clock.timeout(ANSWER_TIMEOUT, asked).await;
        let reply =
            answer.map_err(|late| late.to_string())?.map_err(|status| status.to_string())?;
        Ok(reply.into_inner().body)
    }
}
