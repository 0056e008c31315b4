//! Keeps objects from overtaking the configuration under which they were written, such as a stricter policy.

use super::connection::Connection;
use super::journal::unchanged_since;
use super::protocol::Progress;
use super::state::Pairing;
use crate::replicate::Store;
use anyhow::{Result, bail, ensure};
use ashlar_api::sites::Conflict;
use ashlar_auth::Auth;
use ashlar_types::{BucketName, bug};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// Longer than a round of the secondary, which may wait for the lease of a failed node.
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The secondary's last answer, which all streams of a node share.
#[derive(Default)]
pub(crate) struct Gate(Mutex<Option<Confirmed>>);

struct Confirmed {
    /// The fence and the other site's restore epoch at that time.
    era: (u64, u64),
    /// It has the configuration through this revision, except that of `conflicts`.
    revision: u64,
    conflicts: Vec<Conflict>,
}

impl Gate {
    /// On a primary, waits until the secondary has every configuration change that was acknowledged before the call.
    /// `bucket` is `None` for a deleted one.
    pub(crate) async fn pass(
        &self,
        auth: &Auth,
        store: &Arc<Store>,
        bucket: Option<&BucketName>,
    ) -> Result<()> {
        let (own, needed) = {
            let directory = auth.directory().await?;
            (Pairing::of(&directory)?, directory.revision())
        };
        // After a handover, the other site copies the last changes from this one.
        if !(own.is_primary() || own.state.was_primary) || bug!("objects-overtake-settings") {
            return Ok(());
        }
        let (clock, connection) =
            (&auth.host().clock, Connection { auth, store: Arc::clone(store) });
        let (deadline, era) =
            (clock.now() + WAIT_MAX, (own.site.fence, own.state.peer_restore_epoch));
        let has_conflict = |conflicts: &[Conflict]| {
            bucket.is_some_and(|name| conflicts.iter().any(|it| it.bucket == name.as_str()))
        };
        let is_enough = |confirmed: &Confirmed| {
            confirmed.era == era
                && confirmed.revision >= needed
                && !has_conflict(&confirmed.conflicts)
        };
        loop {
            let mut confirmed = self.0.lock().await;
            if confirmed.as_ref().is_some_and(is_enough) {
                return Ok(());
            }
            ensure!(clock.now() < deadline, "the other site has yet to copy the configuration");
            let (peer, Progress { conflicts, .. }) = connection.progress(&own).await?;
            match (peer.is_primary, own.is_primary()) {
                (true, false) => return Ok(()),
                (true, true) => bail!("both sites are primaries until one has yielded"),
                _ => ensure!(
                    !has_conflict(&conflicts),
                    "the bucket has a conflict; see `ashlar site status`"
                ),
            }
            ensure!(peer.term <= own.state.term, "the other site has a later term");
            let applied = peer.applied.filter(|_| peer.term == own.state.term);
            let revision = unchanged_since(auth.client(), applied).await?.or(applied);
            *confirmed = revision.map(|revision| Confirmed { era, revision, conflicts });
            if !confirmed.as_ref().is_some_and(is_enough) {
                clock.sleep(POLL_INTERVAL).await;
            }
        }
    }
}
