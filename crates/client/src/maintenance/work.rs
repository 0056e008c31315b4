//! Work behind the foreground: what is paused, as the root has it, and what each node says that it does.

use crate::cluster::topology::SHARED_FOR;
use crate::{Client, Failure};
use ashlar_types::{Pauses, RootAnswer, RootOp, RootQuery, WorkKind};
use ashlar_wire::Class;
use ashlar_wire::proto::JobsRequest;
use ashlar_wire::proto::operator_client::OperatorClient;
use bytes::Bytes;
use std::time::Duration;

/// A node that says nothing for so long does not answer.
const ANSWER_PATIENCE: Duration = Duration::from_secs(2);

impl Client {
    /// What is paused. To be asked only where the root applies by a version that knows it.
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

    /// Work of a kind stands still from now on: for so long, or until it is resumed. `all`: also what survives no further
    /// failure.
    pub async fn pause_work(
        &self,
        kind: WorkKind,
        span: Option<Duration>,
        all: bool,
    ) -> Result<(), Failure> {
        let for_ms = span.map(|span| u64::try_from(span.as_millis()).unwrap_or(u64::MAX));
        self.change_pause(kind, RootOp::PauseWork { kind, for_ms, all }).await
    }

    /// Work of a kind goes on.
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

    /// What a node says that it does, as it encodes it. The error says why that is not known.
    pub async fn jobs_of(&self, address: &str) -> Result<Bytes, String> {
        let mut other = OperatorClient::new(self.0.dialer.channel(address, Class::Metadata));
        let asked = other.jobs(JobsRequest { own: true });
        let answer = self.0.host.clock.timeout(ANSWER_PATIENCE, asked).await;
        let reply =
            answer.map_err(|late| late.to_string())?.map_err(|status| status.to_string())?;
        Ok(reply.into_inner().body)
    }
}
