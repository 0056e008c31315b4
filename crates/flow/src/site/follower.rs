//! One round in which a secondary copies the primary's configuration.

use super::connection::{Connection, Refused, unexpected};
use super::handle::Sites;
use super::identities::{self, Wanted};
use super::journal;
use super::protocol::{Answer, BucketCopy, Link, Query};
use super::state::{LIST_MAX, Pairing, Sender, is_stale_fence};
use crate::notify::printable;
use anyhow::{Result, anyhow, ensure};
use ashlar_api::sites::Conflict;
use ashlar_client::{Failure, with_fence, with_principal};
use ashlar_types::identity::{Entity, EntityKind, IdentityChange, account_of_owner};
use ashlar_types::keyring::{KeyRestriction, NamedKey};
use ashlar_types::site::PEER_ARN;
use ashlar_types::{BucketId, BucketName, Refusal, Versioning};
use futures::{StreamExt as _, stream};
use std::collections::{BTreeMap, BTreeSet};

/// An idle site records so often that it is in contact.
pub(super) const HEARTBEAT_MS: u64 = 60_000;
const BUCKETS_AT_ONCE: usize = 8;

const DELETED: &str = "the primary has deleted it, but it has objects or a history at the secondary. If this lasts, either \
    delete them there, or run `ashlar site merge BUCKET` there to keep them";
const OTHER_OWNER: &str = "each site has a bucket of this name, in different accounts. Copy the objects of one \
    into another bucket, and then empty the secondary's or delete the primary's";

/// What has changed at the primary.
#[derive(Default)]
struct Update {
    through: u64,
    /// It has all entities, and every bucket must be compared.
    is_full: bool,
    entities: Wanted,
    buckets: BTreeSet<BucketId>,
}

/// Why a round runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It waits briefly for a change, and a bucket that fails becomes a conflict.
    Routine,
    /// It succeeds only if it has copied everything.
    Handover,
}

/// The other site is unreachable or has changed its role, so no bucket can be copied.
#[derive(Debug, thiserror::Error)]
#[error("the copy was interrupted")]
struct Interrupted;

struct Follower<'a> {
    purpose: Purpose,
    sites: &'a Sites,
    connection: &'a Connection<'a>,
    own: Pairing,
    /// The other site's role and term, which must not change during the round.
    source: (bool, u64),
}

impl Sites {
    /// Copies the changes of `peer`.
    pub(super) async fn follow(
        &self,
        connection: &Connection<'_>,
        mut own: Pairing,
        peer: &Sender,
        purpose: Purpose,
    ) -> Result<()> {
        ensure!(!own.is_primary(), "this site was promoted");
        if own.state.term != peer.term || own.state.was_primary {
            own = self.enter_term(&own, peer).await?;
        }
        let source = (peer.is_primary, peer.term);
        Box::pin(Follower { purpose, sites: self, connection, own, source }.run()).await
    }

    async fn enter_term(&self, own: &Pairing, peer: &Sender) -> Result<Pairing> {
        let mut discarded = Vec::new();
        if own.state.was_primary {
            let sent = peer.taken_over.unwrap_or(0).max(own.state.primary_since);
            discarded = journal::unsent(self.auth(), sent).await?;
        }
        for change in &discarded {
            tracing::warn!(change, "discarding a change that did not reach the new primary");
        }
        if discarded.len() > LIST_MAX {
            let rest = discarded.split_off(LIST_MAX - 1).len();
            discarded.push(format!("{rest} more changes, which are in the log"));
        }
        let now_ms = self.host().clock.wall_ms();
        own.update_fenced(self.auth(), |stored| {
            let Pairing { site, state } = stored;
            site.fence += 1;
            (state.term, state.applied, state.was_primary) = (peer.term, None, false);
            if !discarded.is_empty() {
                (state.discarded, state.discarded_ms) = (discarded.clone(), now_ms);
            }
        })
        .await
    }
}

impl Follower<'_> {
    async fn run(mut self) -> Result<()> {
        let (auth, is_routine) = (self.sites.auth(), self.purpose == Purpose::Routine);
        let update = self.fetch(is_routine).await?;
        let (through, now_ms) = (update.through, auth.host().clock.wall_ms());
        let (mut conflicts, mut kept_accounts) =
            (self.own.state.conflicts.clone(), self.own.state.kept_accounts.clone());
        let has_changes =
            update.is_full || !update.entities.is_empty() || !update.buckets.is_empty();
        let pauses = conflicts.iter().map(|conflict| now_ms.abs_diff(conflict.since_ms) / 4);
        if is_routine
            && !has_changes
            && now_ms.abs_diff(self.own.site.synced_ms) < pauses.fold(HEARTBEAT_MS, u64::min)
        {
            return Ok(());
        }
        if has_changes || !conflicts.is_empty() {
            // This fails if another round has started since the pairing was read, because that may have newer data.
            self.own = self.own.update_fenced(auth, |stored| stored.site.fence += 1).await?;
            (conflicts, kept_accounts) =
                with_fence(self.own.site.fence, with_principal(PEER_ARN, self.apply(update)))
                    .await?;
        }
        let finished = self.own.update_fenced(auth, |Pairing { site, state }| {
            (site.synced_ms, state.applied, state.is_complete) = (now_ms, Some(through), true);
            state.is_restored = false;
            (state.conflicts, state.kept_accounts) = (conflicts.clone(), kept_accounts.clone());
        });
        finished.await.map(drop)
    }

    async fn ask(&self, query: Query) -> Result<Answer> {
        match self.connection.ask(&self.own, query).await {
            Ok((peer, answer)) if (peer.is_primary, peer.term) == self.source => Ok(answer),
            Ok(_) => Err(anyhow!("the other site's role has changed").context(Interrupted)),
            Err(error) if error.is::<Refused>() => Err(error),
            Err(error) => Err(error.context(Interrupted)),
        }
    }

    async fn fetch(&self, wait: bool) -> Result<Update> {
        if let Some(through) = self.own.state.applied {
            let mut update = Update { through, ..Update::default() };
            if self.fetch_changes(&mut update, wait).await? {
                return Ok(update);
            }
        }
        let (mut update, mut after) = (Update { is_full: true, ..Update::default() }, None);
        loop {
            let is_first = after.is_none();
            let Answer::Entities { revision, entities, next } =
                self.ask(Query::Entities(after)).await?
            else {
                return Err(unexpected());
            };
            if is_first {
                update.through = revision;
            }
            update.entities.extend(entities.into_iter().map(|entity| (entity.key(), Some(entity))));
            after = next;
            if after.is_none() {
                break;
            }
        }
        // The pages were read at different revisions.
        ensure!(
            self.fetch_changes(&mut update, false).await?,
            "identities change too quickly to be copied"
        );
        Ok(update)
    }

    /// Returns `false` if the primary's journal does not reach back far enough.
    async fn fetch_changes(&self, update: &mut Update, mut wait: bool) -> Result<bool> {
        loop {
            let query = Query::Changes { after: update.through, wait: std::mem::take(&mut wait) };
            let Answer::Changes(page) = self.ask(query).await? else { return Err(unexpected()) };
            let Some(page) = page else { return Ok(false) };
            for change in page.identities {
                match change {
                    IdentityChange::Put(entity) => {
                        update.entities.insert(entity.key(), Some(entity))
                    }
                    IdentityChange::Delete(key) => update.entities.insert(key, None),
                };
            }
            update.buckets.extend(page.buckets);
            update.through = page.through;
            if page.is_last {
                return Ok(true);
            }
        }
    }

    /// Returns the conflicts, and the accounts that are kept for their buckets.
    async fn apply(&self, mut update: Update) -> Result<(Vec<Conflict>, Vec<String>)> {
        let auth = self.sites.auth();
        if update.is_full {
            self.mark_absent(&mut update.entities).await?;
        }
        for id in &self.own.state.kept_accounts {
            update.entities.entry((EntityKind::Account, id.clone())).or_insert(None);
        }
        let [accounts, keys] = [EntityKind::Account, EntityKind::NamedKey].map(|kind| {
            let absent =
                update.entities.extract_if(.., |key, wanted| key.0 == kind && wanted.is_none());
            BTreeSet::from_iter(absent.map(|((_, id), _)| id))
        });
        for id in &keys {
            update.entities.remove(&(EntityKind::KeyRestriction, id.clone()));
        }
        identities::apply(auth, std::mem::take(&mut update.entities)).await?;
        let conflicts = self.follow_buckets(&update).await?;
        for id in keys {
            self.offer_key(&id).await?;
        }
        Ok((conflicts, self.remove_accounts(accounts).await?))
    }

    /// Adds the local entities that the primary lacks.
    async fn mark_absent(&self, wanted: &mut Wanted) -> Result<()> {
        let mut after = None;
        loop {
            let (_, entities, next) = journal::entities(self.sites.client(), after).await?;
            for key in entities.iter().map(Entity::key) {
                wanted.entry(key).or_insert(None);
            }
            after = next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    async fn offer_key(&self, id: &str) -> Result<()> {
        let query = {
            let directory = self.sites.auth().last_known();
            let Some(key) = directory.get::<NamedKey>(id) else { return Ok(()) };
            Query::AdoptKey {
                account: key.account.clone(),
                name: key.name.clone(),
                is_disabled: key.disabled,
                is_restricted: directory.get::<KeyRestriction>(id).is_some(),
            }
        };
        self.ask(query).await.map(drop)
    }

    /// Returns those that still own buckets.
    async fn remove_accounts(&self, mut ids: BTreeSet<String>) -> Result<Vec<String>> {
        let mut kept = Vec::new();
        if !ids.is_empty() {
            let buckets = self.sites.client().buckets().await?;
            kept.extend(
                buckets.iter().filter_map(|bucket| ids.take(account_of_owner(&bucket.owner))),
            );
            let removed = ids.into_iter().map(|id| ((EntityKind::Account, id), None));
            identities::apply(self.sites.auth(), removed.collect()).await?;
        }
        Ok(kept)
    }

    async fn follow_buckets(&self, update: &Update) -> Result<Vec<Conflict>> {
        let earlier = &self.own.state.conflicts;
        if !update.is_full && update.buckets.is_empty() && earlier.is_empty() {
            return Ok(Vec::new());
        }
        let since = |name: &BucketName| {
            earlier.iter().find(|it| it.bucket == name.as_str()).map(|conflict| conflict.since_ms)
        };
        let is_all = update.is_full || earlier.len() >= LIST_MAX;
        let names: Vec<BucketName> = if is_all || !update.buckets.is_empty() {
            let local = self.sites.client().buckets().await?.into_iter().map(|bucket| bucket.name);
            let mut only_local = BTreeSet::from_iter(local);
            let mut remote = self.remote_buckets().await?;
            remote.retain(|name, id| {
                !only_local.remove(name)
                    || is_all
                    || update.buckets.contains(id)
                    || since(name).is_some()
            });
            remote.into_keys().chain(only_local).collect()
        } else {
            earlier.iter().filter_map(|it| BucketName::parse(&it.bucket).ok()).collect()
        };
        let work = Vec::from_iter(names.into_iter().map(|name| async move {
            let result = Box::pin(self.follow_bucket(&name, since(&name).is_some())).await;
            (name, result)
        }));
        let results: Vec<_> = stream::iter(work).buffered(BUCKETS_AT_ONCE).collect().await;
        let (mut failed, mut others) = (Vec::new(), Vec::new());
        let now_ms = self.sites.host().clock.wall_ms();
        for (name, result) in results {
            let (list, problem) = match result {
                Ok(None) => continue,
                Ok(Some(problem)) => (&mut others, problem),
                // The primary withholds the objects of a failed bucket only if the list names it.
                Err(error) if self.is_local_failure(&error) && failed.len() < LIST_MAX => (
                    &mut failed,
                    printable(&format!("it cannot be copied, and is retried: {error:#}")),
                ),
                Err(error) => return Err(error.context(format!("cannot copy the bucket {name}"))),
            };
            let mut conflict = Conflict::default();
            (conflict.bucket, conflict.problem) = (name.to_string(), problem);
            conflict.since_ms = since(&name).unwrap_or(now_ms);
            list.push(conflict);
        }
        Ok(failed.into_iter().chain(others).take(LIST_MAX).collect())
    }

    /// Whether the round can go on without the bucket that has failed.
    fn is_local_failure(&self, error: &anyhow::Error) -> bool {
        self.purpose == Purpose::Routine && !error.is::<Interrupted>() && !is_stale_fence(error)
    }

    async fn remote_buckets(&self) -> Result<BTreeMap<BucketName, BucketId>> {
        let mut all = BTreeMap::new();
        loop {
            match self.ask(Query::Buckets(all.keys().next_back().cloned())).await? {
                Answer::Buckets(page) if page.is_empty() => return Ok(all),
                Answer::Buckets(page) => all.extend(page),
                _ => return Err(unexpected()),
            }
        }
    }

    /// Returns the conflict, if there is one.
    async fn follow_bucket(&self, name: &BucketName, is_retry: bool) -> Result<Option<String>> {
        let remote = match self.ask(Query::Bucket(name.clone())).await? {
            Answer::Bucket(remote) => remote,
            // The end of the deletion is another change.
            Answer::Busy => return Ok(None),
            _ => return Err(unexpected()),
        };
        if let Some(local) = self.local_bucket(name).await? {
            let id = local.bucket.row.bucket;
            let is_same =
                |it: &&BucketCopy| local.peer == Some(it.bucket.row.bucket) || it.peer == Some(id);
            if let Some(remote) = remote.as_deref().filter(is_same) {
                return self.join(&local, remote, is_retry).await;
            }
            if local.peer.is_none() && remote.is_none() {
                return self.request(Query::AdoptBucket(name.clone())).await;
            }
            match Box::pin(self.sites.client().delete_found_bucket(local.bucket.clone())).await {
                Ok(()) => {}
                Err(Failure::Refused(Refusal::BucketNotEmpty)) => {
                    let owner = |it: &BucketCopy| account_of_owner(&it.bucket.owner).to_owned();
                    return match remote.filter(|_| local.peer.is_none()) {
                        Some(remote) if owner(&remote) == owner(&local) => {
                            tracing::warn!(bucket = %name, "merging the bucket with the primary's, whose settings apply");
                            self.join(&local, &remote, true).await
                        }
                        Some(_) => Ok(Some(OTHER_OWNER.to_owned())),
                        // Merging could bring deleted objects back.
                        None => Ok(Some(DELETED.replace("BUCKET", name.as_str()))),
                    };
                }
                Err(failure) => return Err(failure.into()),
            }
        }
        let Some(remote) = remote else { return Ok(None) };
        if remote.peer.is_some() {
            tracing::warn!(bucket = %name, "the primary still has a bucket that is gone here; creating it again");
        }
        let created = self.sites.create_copy(&self.own, &remote).await?;
        self.join(&self.sites.describe(&self.own, created).await?, &remote, false).await
    }

    async fn local_bucket(&self, name: &BucketName) -> Result<Option<BucketCopy>> {
        let client = self.sites.client();
        let mut found = client.bucket_now(name).await?;
        if let Some(deleted) = found.take_if(|bucket| !bucket.is_open()) {
            Box::pin(client.finish_deletion(&deleted)).await?;
            found = client.bucket_now(name).await?;
        }
        match found {
            Some(bucket) => self.sites.describe(&self.own, bucket).await.map(Some),
            None => Ok(None),
        }
    }

    /// Copies the settings, and links both directions. The primary sends nothing before the last step.
    async fn join(
        &self,
        local: &BucketCopy,
        remote: &BucketCopy,
        is_retry: bool,
    ) -> Result<Option<String>> {
        let (own, theirs) = (&local.bucket.row, &remote.bucket.row);
        self.sites.copy_settings(local, remote).await?;
        if local.peer != Some(theirs.bucket) {
            self.sites.replicator.link_site(&local.bucket, remote.link(&self.own)).await?;
        }
        let is_ahead = (own.versioning != Versioning::Off && theirs.versioning == Versioning::Off)
            || (local.has_lock() && !remote.has_lock());
        if remote.peer == Some(own.bucket) && !is_ahead && !is_retry {
            return Ok(None);
        }
        let link = Link {
            name: local.bucket.name.clone(),
            bucket: theirs.bucket,
            peer: own.bucket,
            site: self.sites.client().replication(&local.bucket).await?.site,
            versioning: own.versioning,
            has_lock: local.has_lock(),
        };
        self.request(Query::Link(link)).await
    }

    /// A refusal concerns only one bucket, and becomes its conflict.
    async fn request(&self, query: Query) -> Result<Option<String>> {
        match self.ask(query).await {
            Ok(_) => Ok(None),
            Err(error) => error.downcast::<Refused>().map(|refused| Some(refused.to_string())),
        }
    }
}
