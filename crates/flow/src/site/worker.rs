//! The job that keeps a site in contact with the other.

use super::follower::{HEARTBEAT_MS, Purpose};
use super::handle::Sites;
use super::outcome::unknown;
use super::state::{NO_CONTACT, Pairing, Sender, is_stale_fence};
use crate::notify::printable;
use crate::replicate::SiteLink;
use anyhow::{Context as _, Result, bail, ensure};
use ashlar_control::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_host::Monotonic;
use ashlar_types::identity::EntityKind;
use ashlar_types::site::Site;
use ashlar_types::{Bucket, BucketName};
use std::time::Duration;

const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const PRIMARY_INTERVAL: Duration = Duration::from_secs(3);
/// A secondary waits at the primary. The pause only gathers the changes of a burst.
const SECONDARY_INTERVAL: Duration = Duration::from_millis(50);
/// Lets a promotion finish the round that it has taken over.
const FENCED_INTERVAL: Duration = Duration::from_secs(5);
/// Each change of the state is an identity transaction, so an error whose text keeps changing is stored only so often.
const ERROR_INTERVAL: Duration = Duration::from_secs(10);

/// Runs on the root leader.
pub struct SiteWorker(pub Sites);

impl Worker for SiteWorker {
    /// While it fails, when the error is stored next. A single failure is not stored.
    type State = Option<Monotonic>;
    const NAME: &'static str = "site";
    const SCOPE: Scope = Scope::RootLeader;

    fn schedule(&self) -> Schedule {
        Schedule::every(IDLE_INTERVAL)
    }

    async fn step(&mut self, next_record: &mut Self::State, step: Step) -> Result<Next> {
        let (sites, auth) = (&self.0, self.0.auth());
        let known = Pairing::stored(&auth.last_known())?.filter(|_| !auth.last_known().is_paused());
        let Some(known) = known else { return Ok(Next::Regular) };
        if !known.is_paired() {
            if known.state.is_unlinked && sites.event_loss_ms().is_some() {
                return Ok(Next::Regular);
            }
            return Box::pin(sites.unlink_all()).await.map(|()| Next::Regular);
        }
        let own = Pairing::load(auth).await?;
        let error = match Box::pin(sites.contact(own.clone())).await {
            Err(error) if is_stale_fence(&error) => return Ok(Next::After(FENCED_INTERVAL)),
            result => result.err().map(|error| printable(&format!("{error:#}"))),
        };
        let is_due = match error {
            Some(_) => step.now >= *next_record.get_or_insert(step.now + IDLE_INTERVAL),
            None => true,
        };
        if is_due {
            *next_record = error.is_some().then(|| step.now + ERROR_INTERVAL);
            if own.state.failure.as_ref().map(|(_, text)| text) != error.as_ref() {
                sites.record(&own, error.as_deref()).await?;
            }
        }
        Ok(match (error, own.is_primary()) {
            (Some(_), _) => Next::Regular,
            (None, true) => Next::After(PRIMARY_INTERVAL),
            (None, false) => Next::After(SECONDARY_INTERVAL),
        })
    }
}

impl Sites {
    async fn contact(&self, own: Pairing) -> Result<()> {
        let connection = self.connect().await.context(NO_CONTACT)?;
        let (peer, progress) = connection.progress(&own).await.context(NO_CONTACT)?;
        let mut own = own.observe(self.auth(), &peer).await?;
        if peer.restore_epoch != own.state.peer_restore_epoch {
            own = self.resync_all(&own, &peer).await?;
        }
        if !own.is_primary() {
            ensure!(
                peer.is_primary,
                "neither site is the primary; run `ashlar site promote` on one of them"
            );
            return self.follow(&connection, own, &peer, Purpose::Routine).await;
        }
        ensure!(!peer.is_primary, "the other site has yet to yield the primary role");
        let now_ms = self.host().clock.wall_ms();
        if own.state.conflicts != progress.conflicts
            || now_ms.abs_diff(own.site.synced_ms) >= HEARTBEAT_MS
        {
            let confirm = |Pairing { site, state }: &mut Pairing| {
                (site.synced_ms, state.conflicts) = (now_ms, progress.conflicts.clone());
            };
            own.update_fenced(self.auth(), confirm).await?;
        }
        match progress.failure {
            Some(failure) => bail!("the secondary reports: {failure}"),
            None => Ok(()),
        }
    }

    async fn record(&self, own: &Pairing, error: Option<&str>) -> Result<()> {
        match error {
            Some(error) => tracing::warn!(error, "the sites are not synchronised; retrying"),
            None => tracing::info!("the sites are in contact again"),
        }
        let now_ms = self.host().clock.wall_ms();
        let update = own.update(self.auth(), |stored| {
            let since_ms = stored.state.failure.as_ref().map_or(now_ms, |(since_ms, _)| *since_ms);
            if stored.site.role == own.site.role {
                stored.state.failure = error.map(|text| (since_ms, text.to_owned()));
            }
            Ok(())
        });
        update.await.map(drop)
    }

    /// A site that was restored from a backup lacks objects that it has acknowledged.
    async fn resync_all(&self, own: &Pairing, peer: &Sender) -> Result<Pairing> {
        tracing::warn!("the other site was restored or recovered; queueing all objects for it");
        for bucket in self.client().buckets().await?.iter().filter(|bucket| bucket.is_open()) {
            self.replicator.resync_site(bucket).await?;
        }
        let update = own.update(self.auth(), |stored| {
            stored.state.peer_restore_epoch = peer.restore_epoch;
            Ok(())
        });
        update.await
    }

    async fn unlink_all(&self) -> Result<()> {
        for bucket in self.client().buckets().await?.iter().filter(|bucket| bucket.is_open()) {
            self.replicator.unlink_site(bucket, false).await?;
        }
        let update = self.auth().update(|directory, changes| {
            let ended = Pairing::stored(directory)?.filter(|stored| !stored.is_paired());
            let Some(mut stored) = ended else { return Ok(()) };
            if stored.state.event_loss_ms(self.host().clock.wall_ms()).is_some() {
                stored.state.is_unlinked = true;
                changes.put(stored.entity()?);
            } else {
                changes.delete(EntityKind::Site, Site::ID);
            }
            Ok(())
        });
        Box::pin(update).await
    }

    /// Removes a link that a request in flight has left behind after the end of the pairing.
    pub async fn remove_stale_link(&self, bucket: &Bucket) -> Result<()> {
        ensure!(
            Pairing::of(&*self.auth().directory().await?).is_err(),
            "every bucket replicates to the other site while the cluster is paired"
        );
        self.replicator.unlink_site(bucket, false).await
    }

    /// Treats a conflicting bucket as one that was never linked, so that the next round sends it to the primary.
    pub async fn merge(&self, name: &BucketName) -> Result<()> {
        let own = Pairing::load(self.auth()).await?;
        ensure!(!own.is_primary(), "this is the primary site; run the command on the secondary");
        let found = self.client().bucket_now(name).await?;
        let has_conflict = own.state.conflicts.iter().any(|it| it.bucket == name.as_str());
        let Some(bucket) = found.filter(|_| has_conflict) else {
            bail!("the bucket {name} has no conflict; see `ashlar site status`")
        };
        // A repeated request must not interrupt the round that carries out the first.
        if SiteLink::destination_in(&self.client().replication(&bucket).await?, own.id()).is_none()
        {
            return Ok(());
        }
        self.replicator.unlink_site(&bucket, true).await?;
        let now_ms = self.host().clock.wall_ms();
        let update = own.update(self.auth(), |Pairing { site, state }| {
            let conflicts = state.conflicts.iter_mut().filter(|it| it.bucket == name.as_str());
            // A new conflict is retried soon, and a round in progress must not overwrite this.
            conflicts.for_each(|conflict| conflict.since_ms = now_ms);
            site.fence += 1;
            Ok(())
        });
        let advice = "the merge may have started; see `ashlar site status`";
        update.await.map(drop).map_err(|error| unknown(error, advice))
    }
}
