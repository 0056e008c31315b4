//! Keeps the local copy of identities and bucket settings in step with the root's journal.

use crate::cache::{Cache, PARSED_FACTOR};
use crate::lease::{Freshness, Lease, Moment};
use crate::resolve::Resolved;
use crate::{Auth, Directory};
use ashlar_client::Failure;
use ashlar_s3::access::BucketSettings;
use ashlar_types::identity::{Entity, IdentityChange};
use ashlar_types::journal::{IdentityOp, JournalAnswer, JournalPage, JournalQuery, Poll};
use ashlar_types::{Bucket, BucketId, BucketSetting};
use std::sync::Arc;
use std::time::Duration;

/// The pause after a poll that failed or won no lease.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How often a cluster that has no journal yet is asked again.
const UPGRADE_POLL: Duration = Duration::from_millis(500);
/// How long a request in the grace period, or a stopping node, waits for the root.
pub(crate) const ROOT_WAIT: Duration = Duration::from_secs(1);

/// Everything that depends on the revision, under one lock.
pub(crate) struct LocalCopy {
    pub(crate) directory: Arc<Directory>,
    /// By access key id.
    pub(crate) credentials: Cache<String, Arc<Resolved>>,
    pub(crate) settings: Cache<BucketId, Arc<BucketSettings>>,
    /// See [`Auth::bucket_revision`].
    bucket_revision: u64,
    lease: Lease,
}

impl LocalCopy {
    pub(crate) fn new(directory: Directory) -> Self {
        Self {
            credentials: Cache::new(directory.revision),
            settings: Cache::new(directory.revision),
            bucket_revision: directory.revision,
            directory: Arc::new(directory),
            lease: Lease::default(),
        }
    }

    /// Applies a complete page that follows the revision `after`, which is at most the current one.
    fn apply(&mut self, after: u64, page: JournalPage) {
        if page.through <= self.directory.revision {
            return;
        }
        // Every revision that is not in this list concerns a bucket.
        if page.through > after + page.identities.len() as u64 {
            self.bucket_revision = page.through;
        }
        for bucket in &page.buckets {
            self.settings.invalidate(bucket, page.through);
        }
        if page
            .identities
            .iter()
            .any(|change| !matches!(change, IdentityChange::Put(Entity::KeyUse(_))))
        {
            self.credentials = Cache::new(page.through);
        }
        let directory = Arc::make_mut(&mut self.directory);
        directory.revision = page.through;
        page.identities.into_iter().for_each(|change| directory.apply(change));
    }
}

impl Auth {
    /// The identities, with every acknowledged change unless the node is in its grace period. Makes no
    /// RPC while the node holds a lease. A change that arrives while the result is held has to copy it.
    pub async fn directory(&self) -> Result<Arc<Directory>, Failure> {
        self.ensure_fresh().await?;
        Ok(self.last_known())
    }

    /// The identities, however old. Not for authentication.
    pub fn last_known(&self) -> Arc<Directory> {
        Arc::clone(&self.0.local.read().directory)
    }

    /// All settings of a bucket, as fresh as [`Auth::directory`].
    pub async fn bucket_settings(&self, bucket: &Bucket) -> Result<Arc<BucketSettings>, Failure> {
        self.ensure_fresh().await?;
        let cached = self.0.local.read().settings.get(&bucket.row.bucket);
        match cached {
            Some(settings) => Ok(settings),
            None => Box::pin(self.fetch_settings(bucket)).await,
        }
    }

    /// A number that changes when this node learns that a bucket or one of its settings has changed. Makes no RPC.
    /// Before apply version 17 it follows only settings and deletions.
    pub fn bucket_revision(&self) -> u64 {
        self.0.local.read().bucket_revision
    }

    /// Whether the node holds a lease.
    pub fn freshness(&self) -> Freshness {
        let now = Moment::now(&*self.0.host.clock);
        self.0.local.read().lease.freshness(now, self.0.config.grace)
    }

    /// Follows the journal until dropped. A node must run exactly one: the root tracks leases by node.
    pub async fn follow(self) {
        loop {
            let pause = Box::pin(self.poll()).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot poll for identity changes");
                Some(RETRY_PAUSE)
            });
            if let Some(pause) = pause {
                self.0.host.clock.sleep(pause).await;
            }
        }
    }

    /// Gives up the lease before the node stops, so that changes do not wait for it to expire. Requests
    /// that still arrive consult the root.
    pub async fn release(&self) {
        self.0.local.write().lease.release();
        let (node, incarnation) = self.0.client.local_node();
        let releasing = Box::pin(async {
            if self.0.client.has_journal().await? {
                self.0.client.identity_op(IdentityOp::ReleaseLease { node, incarnation }).await?;
                self.flush_key_use().await?;
            }
            Ok::<(), Failure>(())
        });
        if !matches!(self.0.host.clock.timeout(ROOT_WAIT, releasing).await, Ok(Ok(()))) {
            tracing::debug!("cannot release the identity lease; it will expire");
        }
    }

    /// Without a lease, a request reads the journal itself. In the grace period requests stop trying
    /// after the first failure.
    pub(crate) async fn ensure_fresh(&self) -> Result<(), Failure> {
        match self.freshness() {
            Freshness::Leased => Ok(()),
            Freshness::Expired => Box::pin(self.catch_up()).await,
            Freshness::Grace if self.0.local.read().lease.root_unreachable => Ok(()),
            Freshness::Grace => {
                let read = self.0.host.clock.timeout(ROOT_WAIT, Box::pin(self.catch_up())).await;
                self.0.local.write().lease.root_unreachable = !matches!(read, Ok(Ok(())));
                Ok(())
            }
        }
    }

    /// Applies every change that was committed before the call.
    pub(crate) async fn catch_up(&self) -> Result<(), Failure> {
        if !self.0.client.has_journal().await? {
            return Ok(());
        }
        loop {
            let revision = self.revision();
            if let Some(page) = self.changes_after(revision).await? {
                self.0.local.write().apply(revision, page);
                return Ok(());
            }
            self.reload(revision).await?;
        }
    }

    /// Polls once, and returns how long to pause before the next poll.
    async fn poll(&self) -> Result<Option<Duration>, Failure> {
        let sent = Moment::now(&*self.0.host.clock);
        if !self.0.client.has_journal().await? {
            // The first leader with a journal assumes that every node holds a lease.
            self.0.local.write().lease.renew(sent);
            return Ok(Some(UPGRADE_POLL));
        }
        let wait = self.freshness() == Freshness::Leased;
        let demand = self.0.own_demand.lock().clone();
        let applied = self.revision();
        let poll = Poll { node: self.0.client.local_node().0, applied, wait, demand };
        let JournalAnswer::Poll { page, leased, demand } =
            self.0.client.journal(JournalQuery::Poll(poll)).await?
        else {
            return Err(unexpected_answer());
        };
        *self.0.cluster_demand.lock() = Arc::new(demand);
        let Some(page) = page.filter(|page| page.complete) else {
            return self.catch_up().await.map(|()| None);
        };
        let mut local = self.0.local.write();
        local.apply(applied, page);
        if leased {
            local.lease.renew(sent);
        }
        Ok((!leased || !wait).then_some(RETRY_PAUSE))
    }

    /// All changes after a revision as one complete page; `None` if the journal no longer has them.
    async fn changes_after(&self, revision: u64) -> Result<Option<JournalPage>, Failure> {
        let mut all = JournalPage { through: revision, ..JournalPage::default() };
        while !all.complete {
            let page = match self.0.client.journal(JournalQuery::Changes(all.through)).await? {
                JournalAnswer::Changes(Some(page)) => page,
                JournalAnswer::Changes(None) => return Ok(None),
                _ => return Err(unexpected_answer()),
            };
            (all.through, all.complete) = (page.through, page.complete);
            all.identities.extend(page.identities);
            all.buckets.extend(page.buckets);
        }
        Ok(Some(all))
    }

    /// Replaces a local copy that is still at the revision `stale`. Pages are read at different revisions,
    /// so the journal is replayed from that of the first.
    async fn reload(&self, stale: u64) -> Result<(), Failure> {
        let _turn = self.0.reloading.lock().await;
        if self.revision() != stale {
            return Ok(());
        }
        let mut directory = Directory::new(&self.0.config.owner, &self.0.config.access_key)
            .rotated_at(self.0.rotated_ms);
        let mut after = None;
        loop {
            let is_first = after.is_none();
            let JournalAnswer::Entities { revision, entities } =
                self.0.client.journal(JournalQuery::Entities(after)).await?
            else {
                return Err(unexpected_answer());
            };
            if is_first {
                directory.revision = revision;
            }
            let Some(last) = entities.last() else { break };
            after = Some(last.key());
            entities.into_iter().for_each(|entity| directory.apply(IdentityChange::Put(entity)));
        }
        let page =
            self.changes_after(directory.revision).await?.ok_or_else(|| Failure::Unavailable {
                reason: "identities changed too quickly to be loaded".to_owned(),
            })?;
        let mut loaded = LocalCopy::new(directory);
        loaded.apply(loaded.directory.revision, page);
        let mut local = self.0.local.write();
        if local.directory.revision == stale {
            loaded.lease = std::mem::take(&mut local.lease);
            *local = loaded;
        }
        Ok(())
    }

    async fn fetch_settings(&self, bucket: &Bucket) -> Result<Arc<BucketSettings>, Failure> {
        let (revision, settings) = self.0.client.bucket_settings_at(bucket).await?;
        let sizes = settings.iter().map(|setting| match setting {
            BucketSetting::Policy(_) => setting.charged_bytes() * PARSED_FACTOR,
            _ => setting.charged_bytes(),
        });
        let bytes = sizes.sum();
        let settings = Arc::new(settings.into_iter().collect());
        self.0.local.write().settings.fill(
            bucket.row.bucket,
            Arc::clone(&settings),
            bytes,
            revision,
        );
        Ok(settings)
    }

    fn revision(&self) -> u64 {
        self.0.local.read().directory.revision
    }
}

fn unexpected_answer() -> Failure {
    Failure::Protocol { detail: "unexpected response type for a journal query".to_owned() }
}
