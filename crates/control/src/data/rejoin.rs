//! Returns this node's dead disks to service when they work again. See `docs/internals/data.md`.

use crate::data::audit::references::referenced;
use anyhow::{Error, Result, bail, ensure};
use ashlar_client::{Client, Failure};
use ashlar_host::{Backoff, Host, Monotonic};
use ashlar_node::{DataNode, DiskCondition, Leftovers};
use ashlar_types::{Disk, DiskId, DiskState, INCIDENT_VERSIONS, RootOp, RootRefusal};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a dead disk must work before it rejoins.
const PROBATION: Duration = Duration::from_secs(3);
/// The map changes often during a rebuild.
const ATTEMPTS_MAX: usize = 32;
const SALVAGE_PAUSE_MAX: Duration = Duration::from_secs(30);

pub(crate) struct Rejoiner {
    pub(crate) host: Host,
    pub(crate) client: Client,
    pub(crate) data: Arc<DataNode>,
}

impl Rejoiner {
    pub(crate) async fn run(self) {
        // By then the root has rejected old images and copies.
        self.data.admitted().await;
        loop {
            // A salvage that began before a disk's death must not continue after its return.
            let disks = tokio::select! {
                biased;
                disks = Box::pin(self.wait_for_returns()) => disks,
                never = Box::pin(self.keep_salvaging()) => match never {},
            };
            match Box::pin(self.revive(&disks)).await {
                Ok(()) => tracing::info!(?disks, "disks that were declared dead have rejoined"),
                Err(error) => {
                    tracing::warn!(?disks, %error, "dead disks cannot rejoin yet; will retry");
                }
            }
            self.client.want_map();
        }
    }

    async fn wait_for_returns(&self) -> Vec<DiskId> {
        let mut since: BTreeMap<DiskId, Monotonic> = BTreeMap::new();
        loop {
            self.host.clock.tick(CHECK_INTERVAL).await;
            let (mut disks, now) = (self.working_dead_disks(), self.host.clock.now());
            since.retain(|disk, _| disks.contains(disk));
            disks.retain(|disk| now - *since.entry(*disk).or_insert(now) >= PROBATION);
            if !disks.is_empty()
                && self
                    .client
                    .apply_versions()
                    .await
                    .is_ok_and(|used| used.root >= INCIDENT_VERSIONS.root)
            {
                return disks;
            }
        }
    }

    fn working_dead_disks(&self) -> Vec<DiskId> {
        let map = self.client.map();
        let is_dead = |known: &&Disk| known.state == DiskState::Dead;
        let works = |known: &&Disk| {
            let reports = self.data.disk_reports();
            reports
                .iter()
                .any(|one| one.disk == Some(known.id) && one.condition == DiskCondition::Serving)
                && self.data.store(known.id).is_some_and(|store| {
                    !store.is_silent() && store.incarnation() >= known.incarnation
                })
        };
        let stores = self.data.stores();
        stores
            .keys()
            .filter_map(|id| map.disks.get(id))
            .filter(is_dead)
            .filter(works)
            .map(|known| known.id)
            .collect()
    }

    async fn revive(&self, returned: &[DiskId]) -> Result<()> {
        let mut disks = Vec::new();
        for &disk in returned {
            match self.data.begin_salvage(disk).await {
                Ok(()) => disks.push(disk),
                Err(why) => tracing::warn!(%disk, why, "cannot write to a disk, so it stays dead"),
            }
        }
        ensure!(!disks.is_empty(), "none of them is writable");
        for _ in 0..ATTEMPTS_MAX {
            let base = self.client.map_now().await?.epoch;
            match self.client.root(RootOp::ReviveDisks { base, disks: disks.clone() }).await {
                Err(Failure::Root(RootRefusal::StaleMap { .. })) => {}
                result => return Ok(result.map(drop)?),
            }
        }
        bail!("the cluster map keeps changing")
    }

    async fn keep_salvaging(&self) -> Infallible {
        let (mut finished, mut backoff) =
            (BTreeSet::new(), Backoff::new(CHECK_INTERVAL, SALVAGE_PAUSE_MAX));
        loop {
            let (stores, mut pending) = (self.data.stores(), Vec::new());
            for &disk in stores.keys() {
                if finished.contains(&disk) {
                    continue;
                }
                match self.data.needs_salvage(disk).await {
                    true => pending.push(disk),
                    false => finished.extend([disk]),
                }
            }
            if !pending.is_empty()
                && let Err(error) = self.salvage(&pending).await
            {
                tracing::warn!(%error, "cannot check the old shards of a returned disk; keeping them");
            }
            self.host.clock.sleep(backoff.fail()).await;
        }
    }

    async fn salvage(&self, disks: &[DiskId]) -> Result<()> {
        let (map, mut slots) = (self.client.map_now().await?, Vec::new());
        // One failing disk must not block the others.
        let mut result = Ok(());
        for &disk in disks {
            if map.is_read(disk) {
                let found = self.data.leftovers(&map, disk, &self.client).await;
                let listed = found.map(|found| slots.extend(found));
                result = result.and(listed);
            }
        }
        if !slots.is_empty() {
            let candidates = slots.iter().flat_map(Leftovers::extents).collect();
            let needed = referenced(&self.client, &candidates).await?;
            for slot in &slots {
                result = result.and(self.data.salvage(slot, &needed, &self.client).await);
            }
        }
        result.map_err(Error::msg)
    }
}
