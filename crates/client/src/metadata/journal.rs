//! Reads the root's journal of identity and setting changes, and waits for changes to reach all nodes.

use crate::cluster::deadline::note_progress;
use crate::{Client, Failure};
use ashlar_types::journal::{IdentityOp, JournalAnswer, JournalQuery, JournalStatus, LEASE};
use ashlar_types::{
    ApplyVersions, Bucket, BucketSetting, KeyPoint, NodeId, RootAnswer, RootOp, RootQuery,
    SETTINGS_VERSIONS, bug,
};
use futures::future::BoxFuture;
use std::time::Duration;

const JOURNAL_VERSIONS: ApplyVersions =
    ApplyVersions { root: SETTINGS_VERSIONS.root, ..ApplyVersions::FIRST };
/// Allows for an unreachable node and two changes of leader, each of which restarts the wait.
const ACKNOWLEDGE_TIMEOUT: Duration = LEASE.saturating_mul(4);

impl Client {
    /// The node in which this client runs, and its incarnation.
    pub fn local_node(&self) -> (NodeId, u64) {
        (self.0.config.node, self.0.config.incarnation)
    }

    /// Whether the cluster has been upgraded far enough to store identities and settings.
    pub async fn has_journal(&self) -> Result<bool, Failure> {
        self.0.uses_versions(JOURNAL_VERSIONS).await
    }

    /// Waits briefly for [`Client::has_journal`].
    pub async fn await_journal(&self) -> Result<(), Failure> {
        self.0.await_versions(JOURNAL_VERSIONS).await
    }

    /// A linearizable read. Requires [`Client::has_journal`].
    pub async fn journal(&self, query: JournalQuery) -> Result<JournalAnswer, Failure> {
        match self.root_query(RootQuery::Journal(query)).await? {
            RootAnswer::Journal(answer) => {
                // Both are repeated until a long operation ends.
                if matches!(answer, JournalAnswer::Entities { .. } | JournalAnswer::Acknowledged(_))
                {
                    note_progress();
                }
                Ok(answer)
            }
            _ => Err(Failure::other_answer("a journal query")),
        }
    }

    /// All settings of a bucket, and the revision at which they were read.
    pub async fn bucket_settings_at(
        &self,
        bucket: &Bucket,
    ) -> Result<(u64, Vec<BucketSetting>), Failure> {
        if !self.has_journal().await? {
            return Ok((0, Vec::new()));
        }
        match self.journal(JournalQuery::Settings(bucket.name.clone(), bucket.row.bucket)).await? {
            JournalAnswer::Settings { revision, settings } => {
                Ok((revision, settings.map_err(Failure::Root)?))
            }
            _ => Err(Failure::other_answer("a bucket settings query")),
        }
    }

    /// Commits a command without waiting for other nodes. Requires [`Client::has_journal`].
    pub async fn identity_op(&self, op: IdentityOp) -> Result<(), Failure> {
        self.0
            .await_versions(ApplyVersions { root: op.apply_version(), ..ApplyVersions::FIRST })
            .await?;
        self.root(RootOp::Identity(op)).await.map(drop)
    }

    /// Whether tenant access and lifecycle rules await the operator's confirmation of a restore.
    pub async fn is_paused_after_restore(&self) -> Result<bool, Failure> {
        Ok(self.has_journal().await? && self.journal_status().await?.paused)
    }

    /// Waits until every node has all committed changes or has lost its lease. It follows a commit,
    /// so any failure is [`Failure::Unknown`].
    pub async fn await_gateways(&self) -> Result<(), Failure> {
        if bug!("acknowledged-before-gateways") {
            return Ok(());
        }
        let waiting = Box::pin(self.await_acknowledgement());
        match self.0.host.clock.timeout(ACKNOWLEDGE_TIMEOUT, waiting).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Failure::unknown(
                "the change is stored, but the cluster could not confirm that every gateway has it",
            )),
        }
    }

    /// Supplies the function behind [`Client::await_archive`]. Only the first call has an effect.
    pub fn set_archive_flush(
        &self,
        flush: impl Fn(Option<KeyPoint>) -> BoxFuture<'static, Result<(), String>>
        + Send
        + Sync
        + 'static,
    ) {
        self.0.archive_flush.get_or_init(|| Box::new(flush));
    }

    /// [`Client::await_gateways`]. If the change governs access, also waits until it would survive a recovery (O4).
    pub async fn await_change(&self, governs_access: bool) -> Result<(), Failure> {
        self.await_gateways().await?;
        if governs_access { self.await_archive(None).await } else { Ok(()) }
    }

    /// Waits until the metadata archive has the committed changes of `key`, or without one, those of the root.
    pub async fn await_archive(&self, key: Option<KeyPoint>) -> Result<(), Failure> {
        let Some(flush) = self.0.archive_flush.get() else { return Ok(()) };
        flush(key).await.map_err(|reason| {
            Failure::unknown(format!(
                "the change is in effect, but a recovery could undo it until the metadata archive has it: {reason}"
            ))
        })
    }

    async fn await_acknowledgement(&self) -> Result<(), Failure> {
        let revision = self.journal_status().await?.revision;
        // One held query at a time: many would use up the client's slots for root reads.
        let mut acknowledged = self.0.acknowledged.lock().await;
        while *acknowledged < revision {
            if self.journal(JournalQuery::Acknowledged(revision)).await?
                == JournalAnswer::Acknowledged(true)
            {
                *acknowledged = revision;
            }
        }
        Ok(())
    }

    pub(super) async fn journal_status(&self) -> Result<JournalStatus, Failure> {
        match self.journal(JournalQuery::Status).await? {
            JournalAnswer::Status(status) => Ok(status),
            _ => Err(Failure::other_answer("a journal status query")),
        }
    }
}
