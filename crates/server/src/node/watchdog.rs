//! Detects a hang of the disk from which a node reads its metadata.
//!
//! Elapsed time proves nothing: the process may have been paused, or every disk may be slow. The disk is given up only after
//! several rounds in a row in which it completed nothing, while those that would take over completed a write promptly.

use crate::copies::Copies;
use ashlar_admin::Readiness;
use ashlar_client::Client;
use ashlar_host::Host;
use ashlar_node::write_probe;
use ashlar_types::RootOp;
use futures::FutureExt;
use futures::future::{BoxFuture, join, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const CONDITION: &str = "metadata disk";
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const ROUND: Duration = Duration::from_secs(1);
/// Rounds without progress until the node is not ready.
const UNREADY_ROUNDS: u32 = 3;
const WITNESSED_ROUNDS: u32 = 5;

pub(super) struct Watchdog {
    pub(super) host: Host,
    pub(super) dir: PathBuf,
    pub(super) copies: Option<Arc<Copies>>,
    pub(super) client: Client,
    pub(super) readiness: Readiness,
}

/// Unfinished probes of other directories. A hung directory never has more than one.
type Pending = BTreeMap<PathBuf, BoxFuture<'static, bool>>;

impl Watchdog {
    /// Completes when the disk has been given up.
    pub(super) async fn run(self) {
        let (mut pending, mut has_file, mut has_stalled) = (Pending::new(), false, false);
        let responding = loop {
            tokio::select! {
                biased;
                is_written = self.probe(&self.dir, !has_file) => has_file = is_written,
                responding = self.until_hung(&mut pending, &mut has_stalled) => break responding,
            }
            if std::mem::take(&mut has_stalled) {
                self.readiness.set(CONDITION, true, "");
            }
            self.host.clock.tick(PROBE_INTERVAL).await;
        };
        if let Some(copies) = self.copies {
            self.host.tasks.run_at_disk(move || copies.abandon_primary(&responding)).await;
        }
    }

    fn probe(&self, dir: &Path, may_create: bool) -> BoxFuture<'static, bool> {
        let (tasks, disk, dir) = (self.host.tasks.clone(), self.host.disk.clone(), dir.to_owned());
        let write = move || {
            // Nothing is created in an empty mount point.
            let has = |name: &&str| disk.exists(&dir.join(name));
            let may_create = may_create && ["identity.json", "ashlar.node-a"].iter().any(has);
            write_probe(&*disk, &dir, may_create).is_ok()
        };
        async move { tasks.run_at_disk(write).await }.boxed()
    }

    /// Runs beside an unfinished probe. Returns the other directories that respond.
    async fn until_hung(&self, pending: &mut Pending, has_stalled: &mut bool) -> BTreeSet<PathBuf> {
        let syncs = || self.copies.as_deref().map(Copies::primary_syncs);
        let reason = format!("{} does not respond", self.dir.display());
        let (mut stalled, mut witnessed) = (1, 0);
        self.host.clock.sleep(ROUND).await;
        loop {
            let before = syncs();
            let (witnesses, ()) = join(self.witnesses(pending), self.host.clock.sleep(ROUND)).await;
            stalled = if syncs() == before { stalled + 1 } else { 0 };
            witnessed = if stalled > 0 && witnesses.is_some() { witnessed + 1 } else { 0 };
            *has_stalled = true;
            self.readiness.set(CONDITION, stalled < UNREADY_ROUNDS, &reason);
            if let Some(responding) = witnesses.filter(|_| witnessed >= WITNESSED_ROUNDS) {
                return responding;
            }
        }
    }

    /// The other directories that complete a write now, if the node could continue with them alone.
    async fn witnesses(&self, pending: &mut Pending) -> Option<BTreeSet<PathBuf>> {
        let (copies, clock) = (self.copies.as_ref()?, &self.host.clock);
        for dir in copies.other_directories() {
            pending.entry(dir).or_insert_with_key(|dir| self.probe(dir, true));
        }
        let probes = pending.iter_mut().map(|(dir, probe)| async move {
            Some((dir.clone(), clock.timeout(ROUND, probe).await.ok()?))
        });
        let mut responding = BTreeSet::new();
        for (dir, is_written) in join_all(probes).await.into_iter().flatten() {
            pending.remove(&dir);
            responding.extend(is_written.then_some(dir));
        }
        let can_continue = copies.can_continue_in(&responding)
            || (!responding.is_empty() && copies.was_replicated() && self.cluster_commits().await);
        can_continue.then_some(responding)
    }

    /// A node may give up its log only if the others work without it. The command changes nothing.
    async fn cluster_commits(&self) -> bool {
        let command = self.client.root(RootOp::AdvanceTime { now_ms: 0 });
        matches!(self.host.clock.timeout(ROUND, command).await, Ok(Ok(_)))
    }
}
