//! Answers the requests of the other site.

use super::connection::unexpected;
use super::handle::Sites;
use super::protocol::{Answer, Changes, Progress, Query, Report, Request, Response};
use super::state::{Pairing, Sender};
use super::status::Outgoing;
use super::{identities, journal, outcome};
use anyhow::{Context as _, Result, bail, ensure};
use ashlar_client::Failure;
use ashlar_s3::access::Caller;
use ashlar_types::identity::{EntityKey, EntityKind, FIRST_ACCOUNT, IdentityChange};
use ashlar_types::keyring::NamedKey;
use ashlar_types::{BucketName, RootAnswer, RootQuery, RootRefusal, decode, encode};
use std::time::Duration;

/// How long a request for changes waits for one.
const HOLD_MAX: Duration = Duration::from_secs(3);
const HOLD_STEP: Duration = Duration::from_millis(50);
const PAGE_BUCKETS: u32 = 1000;

impl Sites {
    /// Whether this caller may send requests at all.
    pub fn admits(caller: &Caller) -> bool {
        caller.is_other_site() || (caller.is_first_account() && caller.is_root_key())
    }

    /// The response to a request of a caller that [`Self::admits`] accepts. `outgoing` is awaited only for a report.
    pub async fn answer(
        &self,
        caller: &Caller,
        body: &[u8],
        outgoing: impl Future<Output = Outgoing> + Send,
    ) -> Vec<u8> {
        let result = Box::pin(self.serve(caller, body, outgoing)).await;
        encode(&Response(result.map_err(|error| outcome::describe(&error))))
    }

    async fn serve(
        &self,
        caller: &Caller,
        body: &[u8],
        outgoing: impl Future<Output = Outgoing> + Send,
    ) -> Result<(Sender, Answer)> {
        let Request { sender, query } = decode(body)
            .context("cannot read the request; upgrade the site that has received it")?;
        ensure!(
            matches!(query, Query::Pair(_)) != caller.is_other_site(),
            "the request is signed with the wrong key"
        );
        if let Query::Pair(invitation) = &query {
            let own = Box::pin(self.accept_invitation(&sender, invitation)).await?;
            return Ok((own.sender(self.auth()), Answer::Done));
        }
        let own = Pairing::load(self.auth()).await?;
        own.check_peer(&sender)?;
        let mut own = own.observe(self.auth(), &sender).await?;
        let answer = match query {
            Query::Progress => Answer::Progress(progress(&own)),
            Query::Report => {
                let applied = sender.applied.filter(|_| sender.term == own.state.term);
                let is_applied = journal::unchanged_since(self.client(), applied).await?.is_some();
                let Outgoing { backlog, is_complete } = outgoing.await;
                Answer::Report(Report {
                    progress: progress(&own),
                    is_applied,
                    backlog: serde_json::to_string(&backlog)?,
                    // After a restore of the sender, its objects have yet to be queued.
                    is_backlog_complete: is_complete
                        && sender.restore_epoch == own.state.peer_restore_epoch,
                })
            }
            Query::HandOver => {
                own = self.hand_over(&own, &sender).await?;
                Answer::Done
            }
            Query::Probe => self.connect().await?.progress(&own).await.map(|_| Answer::Done)?,
            Query::Unpair => self.end_pairing(&own, true).await.map(|()| Answer::Done)?,
            Query::Changes { after, wait } => Answer::Changes(self.changes(after, wait).await?),
            Query::Entities(after) => self.entities(after).await?,
            Query::Buckets(after) => self.bucket_page(after).await?,
            Query::Bucket(name) => self.bucket(&own, &name).await?,
            change => Box::pin(self.change(&own, change)).await.map(|()| Answer::Done)?,
        };
        Ok((own.sender(self.auth()), answer))
    }

    async fn change(&self, own: &Pairing, query: Query) -> Result<()> {
        match query {
            Query::Link(link) => self.accept_link(own, &link).await,
            Query::AdoptBucket(name) => self.adopt_bucket(own, name).await,
            // During a handover, the sender keeps its key anyway.
            Query::AdoptKey { .. } if !own.is_primary() => Ok(()),
            Query::AdoptKey { account, name, is_disabled, is_restricted } => {
                let key = NamedKey { account, name, disabled: is_disabled, ..NamedKey::default() };
                identities::adopt_key(self.auth(), key, is_restricted).await
            }
            _ => bail!("unexpected request"),
        }
    }

    async fn hand_over(&self, own: &Pairing, sender: &Sender) -> Result<Pairing> {
        own.update(self.auth(), |stored| {
            // A delayed request must not end a later term.
            ensure!(stored.state.term == sender.term, "the term has changed");
            if stored.is_primary() {
                stored.step_down();
            }
            Ok(())
        })
        .await
    }

    async fn adopt_bucket(&self, own: &Pairing, name: BucketName) -> Result<()> {
        let (_, Answer::Bucket(Some(wanted))) =
            self.connect().await?.ask(own, Query::Bucket(name)).await?
        else {
            return Err(unexpected());
        };
        // A delayed request must not bring back a bucket that has been linked and deleted since.
        ensure!(wanted.peer.is_none(), "the bucket is already linked");
        if let Some(account) = &wanted.account {
            identities::adopt_account(self.auth(), account).await?;
        }
        let created = self.create_copy(own, &wanted).await?;
        tracing::info!(bucket = %created.name, "created a bucket that only the other site had");
        self.copy_settings(&self.describe(own, created).await?, &wanted).await
    }

    async fn changes(&self, after: u64, wait: bool) -> Result<Option<Changes>> {
        let (auth, host) = (self.auth(), self.host());
        let deadline = host.clock.now() + if wait { HOLD_MAX } else { Duration::ZERO };
        let is_over = || host.clock.now() >= deadline || host.shutdown.is_requested();
        let mut page = loop {
            let Some(page) = journal::changes(self.client(), after).await? else { return Ok(None) };
            if !page.is_empty() || !page.is_last || is_over() {
                break page;
            }
            while auth.last_known().revision() <= page.through && !is_over() {
                host.clock.sleep(HOLD_STEP).await;
            }
        };
        for change in &mut page.identities {
            if let IdentityChange::Put(entity) = &*change {
                let (key, exported) =
                    (entity.key(), identities::export(auth, entity.clone()).await?);
                *change = exported.map_or(IdentityChange::Delete(key), IdentityChange::Put);
            }
        }
        Ok(Some(page))
    }

    async fn entities(&self, after: Option<EntityKey>) -> Result<Answer> {
        // The first account has no row until it is changed. A row follows this default, and replaces it.
        let first = (EntityKind::Account, FIRST_ACCOUNT.to_owned());
        let mut entities = Vec::new();
        if after.is_none() {
            entities.extend(self.auth().last_known().entity(&first).cloned());
        }
        let (revision, stored, next) = journal::entities(self.client(), after).await?;
        for entity in stored {
            entities.extend(identities::export(self.auth(), entity).await?);
        }
        Ok(Answer::Entities { revision, entities, next })
    }

    async fn bucket(&self, own: &Pairing, name: &BucketName) -> Result<Answer> {
        let Some(bucket) = self.client().bucket_now(name).await? else {
            return Ok(Answer::Bucket(None));
        };
        match self.describe(own, bucket).await {
            Ok(copy) => Ok(Answer::Bucket(Some(Box::new(copy)))),
            Err(error) => match error.downcast_ref() {
                Some(Failure::Root(RootRefusal::BucketBusy | RootRefusal::NoSuchBucket)) => {
                    Ok(Answer::Busy)
                }
                _ => Err(error),
            },
        }
    }

    async fn bucket_page(&self, after: Option<BucketName>) -> Result<Answer> {
        let query =
            RootQuery::Buckets { after: after.map(|name| name.to_string()), limit: PAGE_BUCKETS };
        let RootAnswer::Buckets(page) = self.client().root_query(query).await? else {
            bail!("unexpected response type for a page of buckets")
        };
        Ok(Answer::Buckets(
            page.into_iter().map(|bucket| (bucket.name, bucket.row.bucket)).collect(),
        ))
    }
}

fn progress(own: &Pairing) -> Progress {
    // What a primary stores of these is a copy of the secondary's.
    let state = (!own.is_primary()).then_some(&own.state);
    Progress {
        synced_ms: own.synced_ms(),
        failure: state.and_then(|state| state.failure.clone()).map(|(_, text)| text),
        conflicts: state.map(|state| state.conflicts.clone()).unwrap_or_default(),
    }
}
