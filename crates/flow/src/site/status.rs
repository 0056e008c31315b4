//! Reports the state of the pair, and compares the buckets of both sites.

use super::connection::unexpected;
use super::handle::Sites;
use super::journal::unchanged_since;
use super::protocol::{Answer, Query, Report};
use super::state::{Pairing, Sender};
use crate::notify::printable;
use crate::replicate::SiteLink;
use anyhow::{Context as _, Result, bail};
use ashlar_api::replication::Comparison;
use ashlar_api::sites::{Conflict, Role, SiteComparison, SiteStatus};
use ashlar_api::targets::Backlog;
use ashlar_types::notification::Target;
use ashlar_types::site::Site;
use ashlar_types::{Bucket, BucketName, RootAnswer, RootQuery};

const DISCARDED_SHOWN_MS: u64 = 7 * 24 * 3_600_000;

/// The objects that wait for the other site.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Outgoing {
    /// The sum over all ranges.
    pub backlog: Backlog,
    /// Whether every range was counted.
    pub is_complete: bool,
}

/// What a paired site has stored about its state.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Summary {
    /// Whether it is the primary.
    pub is_primary: bool,
    /// Its term.
    pub term: u64,
    /// Since when the configuration is not being copied, and why.
    pub failure: Option<(u64, String)>,
    /// [`SiteStatus::conflicts`].
    pub conflicts: Vec<Conflict>,
    /// When it last discarded configuration changes.
    pub discarded_ms: Option<u64>,
}

impl Sites {
    /// `None` unless the cluster is paired. It sends no request.
    pub fn summary(&self) -> Option<Summary> {
        let own = Pairing::of(&self.auth().last_known()).ok()?;
        let (is_primary, state) = (own.is_primary(), own.state);
        Some(Summary {
            is_primary,
            term: state.term,
            failure: state.failure,
            conflicts: state.conflicts,
            discarded_ms: (!state.discarded.is_empty()).then_some(state.discarded_ms),
        })
    }

    /// When this cluster lost contact with a site that may have had undelivered notifications, unless that site has returned.
    pub fn event_loss_ms(&self) -> Option<u64> {
        let own = Pairing::stored(&self.auth().last_known()).ok()??;
        own.state.event_loss_ms(self.host().clock.wall_ms())
    }

    /// Asks the other site. `outgoing` is awaited last, so that it covers every bucket that was linked before.
    pub async fn status(
        &self,
        outgoing: impl Future<Output = Outgoing> + Send,
    ) -> Result<SiteStatus> {
        let mut status = SiteStatus::default();
        let (own, target) = {
            let directory = self.auth().directory().await?;
            (
                Pairing::stored(&directory)?,
                directory.get::<Target>(&Site::target().to_string()).cloned(),
            )
        };
        let Some(own) = own.filter(Pairing::is_paired) else { return Ok(status) };
        (status.role, status.term) = (role(own.is_primary()), own.state.term);
        (status.peer_url, status.synced_ms) = (target.map(|it| it.endpoint), own.synced_ms());
        (status.conflicts, status.discarded) =
            (own.state.conflicts.clone(), own.state.discarded.clone());
        if self.host().clock.wall_ms().abs_diff(own.state.discarded_ms) > DISCARDED_SHOWN_MS {
            status.discarded.clear();
        }
        let is_peer_drained = match Box::pin(self.report(&own)).await {
            Ok((peer, report)) => self.add_report(&mut status, &own, &peer, report).await?,
            Err(error) => {
                status.error = Some(printable(&format!("{error:#}")));
                false
            }
        };
        let Outgoing { backlog, is_complete } = outgoing.await;
        status.is_in_sync = is_peer_drained
            && is_complete
            && is_drained(&backlog)
            && status.is_configuration_current == Some(true)
            && status.conflicts.is_empty()
            && status.error.is_none();
        status.outgoing = backlog;
        Ok(status)
    }

    async fn report(&self, own: &Pairing) -> Result<(Sender, Report)> {
        match self.connect().await?.ask(own, Query::Report).await? {
            (peer, Answer::Report(report)) => Ok((peer, report)),
            _ => Err(unexpected()),
        }
    }

    /// Returns whether nothing waits at the other site.
    async fn add_report(
        &self,
        status: &mut SiteStatus,
        own: &Pairing,
        peer: &Sender,
        report: Report,
    ) -> Result<bool> {
        let is_current = if own.is_primary() {
            let progress = report.progress;
            (status.synced_ms, status.conflicts) = (progress.synced_ms, progress.conflicts);
            status.error =
                progress.failure.map(|failure| format!("the secondary reports: {failure}"));
            let applied = peer.applied.filter(|_| peer.term == own.state.term);
            unchanged_since(self.client(), applied).await?.is_some()
        } else {
            status.error = own.state.failure.clone().map(|(_, failure)| failure);
            // The worker may not have noticed a restore yet.
            let is_restored = self.auth().last_known().restore_epoch() != own.state.restore_epoch;
            report.is_applied && peer.is_primary && !is_restored
        };
        let has_restore = peer.restore_epoch != own.state.peer_restore_epoch;
        let incoming: Backlog = serde_json::from_str(&report.backlog)?;
        let is_drained = report.is_backlog_complete && is_drained(&incoming) && !has_restore;
        (status.peer_role, status.incoming) = (Some(role(peer.is_primary)), Some(incoming));
        status.is_configuration_current = Some(is_current);
        Ok(is_drained)
    }

    /// Compares the next page. A cursor is `BUCKET` after that bucket, and `BUCKET/CURSOR` within it.
    pub async fn compare(&self, cursor: Option<&str>) -> Result<SiteComparison> {
        let (own, mut result) = (Pairing::load(self.auth()).await?, SiteComparison::default());
        let (bucket, inner) = match cursor.and_then(|cursor| cursor.split_once('/')) {
            Some((name, inner)) => {
                let found = self.client().bucket_now(&BucketName::parse(name)?).await?;
                (found.with_context(|| format!("the bucket {name} was deleted"))?, Some(inner))
            }
            None => match self.next_bucket(cursor).await? {
                Some(bucket) => (bucket, None),
                None => return Ok(result),
            },
        };
        match Box::pin(self.compare_bucket(&own, &bucket, inner)).await {
            Ok(page) => result.page = page,
            Err(error) => result.error = Some(printable(&format!("{error:#}"))),
        }
        let name = bucket.name.to_string();
        result.page.next =
            Some(result.page.next.map_or_else(|| name.clone(), |next| format!("{name}/{next}")));
        result.bucket = Some(name);
        Ok(result)
    }

    async fn next_bucket(&self, after: Option<&str>) -> Result<Option<Bucket>> {
        let query = RootQuery::Buckets { after: after.map(str::to_owned), limit: 1 };
        match self.client().root_query(query).await? {
            RootAnswer::Buckets(page) => Ok(page.into_iter().next()),
            _ => bail!("unexpected response type for a page of buckets"),
        }
    }

    async fn compare_bucket(
        &self,
        own: &Pairing,
        bucket: &Bucket,
        cursor: Option<&str>,
    ) -> Result<Comparison> {
        let setting = self.client().replication(bucket).await?;
        let destination =
            SiteLink::destination_in(&setting, own.id()).context("it is not linked yet")?;
        self.replicator.compare(bucket, &setting.link(destination), cursor).await
    }
}

fn role(is_primary: bool) -> Role {
    if is_primary { Role::Primary } else { Role::Secondary }
}

/// A lost delete leaves a difference until the next resync.
fn is_drained(backlog: &Backlog) -> bool {
    backlog.events == 0 && !backlog.is_scanning && backlog.last_loss_ms.is_none()
}
