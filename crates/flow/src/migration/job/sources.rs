//! Gives each node a client for the source, built from the cached record.

use super::record::{self, Endpoint, Job};
use crate::migration::engine::{Origin, Origins};
use crate::migration::remote::Remote;
use anyhow::{Context, Result, ensure};
use ashlar_auth::Auth;
use ashlar_outbound::{AddressGuard, Outbound};
use ashlar_sign::Credentials;
use ashlar_types::Bucket;
use async_trait::async_trait;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

const SECRET_BINDING: &str = "migration source";

/// Connects to the sources of migrations.
pub struct Sources {
    pub(super) auth: Auth,
    guard: AddressGuard,
    /// Both caches hold the revision of the job's record that they were built from.
    cached: Mutex<Option<(u64, Arc<Remote>)>>,
    buckets: Mutex<(u64, BTreeSet<String>)>,
}

impl Sources {
    /// `guard` decides which addresses a source may have.
    pub fn new(auth: Auth, guard: AddressGuard) -> Self {
        Self { auth, guard, cached: Mutex::default(), buckets: Mutex::default() }
    }

    /// The source of the running migration.
    pub(super) async fn current(&self) -> Result<Arc<Remote>> {
        let directory = self.auth.directory().await?;
        ensure!(!directory.is_paused(), "the migration waits for `ashlar cluster confirm-restore`");
        let revision = Job::revision(&directory);
        if let Some((_, remote)) = self.cached.lock().as_ref().filter(|one| one.0 == revision) {
            return Ok(Arc::clone(remote));
        }
        let job = Job::load(&directory)?;
        ensure!(job.phase.is_active(), "no migration is running");
        let secret = self.auth.open(SECRET_BINDING, &job.sealed_secret).await?;
        let secret = secret
            .and_then(|bytes| String::from_utf8(bytes).ok())
            .context("the source's secret cannot be decrypted; repeat `ashlar migrate start`")?;
        let remote = Arc::new(self.connect(&job.endpoint, &secret)?);
        *self.cached.lock() = Some((revision, Arc::clone(&remote)));
        Ok(remote)
    }

    pub(super) fn connect(&self, endpoint: &Endpoint, secret: &str) -> Result<Remote> {
        let Endpoint { url, region, access_key, ca_pem } = endpoint.clone();
        let mut outbound = Outbound::new(self.auth.host().clone(), self.guard.clone());
        if let Some(pem) = ca_pem {
            outbound =
                outbound.trusting(pem.as_bytes()).context("cannot use the source's CA file")?;
        }
        let credentials = Credentials { access_key, secret_key: secret.to_owned(), region };
        Ok(Remote::new(Arc::new(outbound), &url, credentials)?)
    }

    pub(super) async fn seal(&self, secret: &str) -> Result<Vec<u8>> {
        Ok(self.auth.seal(SECRET_BINDING, secret.as_bytes()).await?)
    }
}

#[async_trait]
impl Origins for Sources {
    fn is_migrating(&self, bucket: &Bucket) -> bool {
        let directory = self.auth.last_known();
        let revision = Job::revision(&directory);
        if revision == 0 {
            return false;
        }
        let mut buckets = self.buckets.lock();
        if buckets.0 != revision {
            // In doubt, the engine asks the range.
            let Ok(job) = Job::load(&directory) else { return true };
            *buckets =
                (revision, if job.phase.is_active() { job.buckets } else { BTreeSet::new() });
        }
        buckets.1.contains(bucket.name.as_str())
    }

    async fn origin(&self, bucket: &Bucket) -> Result<Origin, String> {
        let remote = self.current().await.map_err(|error| record::cause(&error))?;
        Ok(Origin::new(remote, bucket.name.as_str()))
    }

    async fn record_losses(&self, bucket: &Bucket, losses: &[String]) -> Result<(), String> {
        let name = bucket.name.as_str();
        if matches!(record::with_losses(&self.auth.last_known(), name, losses), Ok(None)) {
            return Ok(());
        }
        let update = self.auth.update(|directory, changes| {
            if let Some(record) = record::with_losses(directory, name, losses)? {
                changes.put(record);
            }
            anyhow::Ok(())
        });
        Box::pin(update).await.map_err(|error| record::cause(&error))
    }
}
