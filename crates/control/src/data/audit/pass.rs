//! Coordinates one audit. The order of its phases is what makes deleting orphans safe: see `docs/internals/audit.md`.

use super::dispatch::scan_all;
use super::liveness::Liveness;
use super::orphans::OrphanGuard;
use super::progress::{CHECKPOINT_EVERY, Checkpoints, Phase, Progress};
use super::protocol::{AuditId, CensusStep, Peers};
use super::remote_disk::{BUSY, INDEX_SCANS_MAX, Opened, RemoteDisk};
use super::report::{AuditReport, SilentDisk};
use super::sweep;
use super::walk::{Cursor, Stage};
use anyhow::{Result, bail};
use ashlar_client::AuditCall;
use ashlar_host::{Monotonic, TaskKind};
use ashlar_types::{ClusterMap, RangeId};
use futures::StreamExt;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::oneshot;

/// For messages whose loss costs only time or memory.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);

struct Pass<'a> {
    peers: &'a Peers,
    checkpoints: &'a Checkpoints,
    orphans: &'a OrphanGuard,
    liveness: &'a Liveness<'a>,
    progress: Mutex<Progress>,
    began: Monotonic,
    /// The duration of the audit before this node resumed it.
    earlier: Duration,
}

/// Runs a new audit, or the rest of an interrupted one.
pub(super) async fn run(
    peers: &Peers,
    checkpoints: &Checkpoints,
    orphans: &OrphanGuard,
    interrupted: Option<Progress>,
) -> Result<Progress> {
    let began = peers.host.clock.now();
    let mut progress = match interrupted {
        Some(progress) => progress,
        None => begin(peers).await?,
    };
    let map = peers.client.confirmed_map().await?;
    // Before the disks are queried, so that any later failure or return makes the report outdated.
    let liveness = Liveness::observe(&peers.client, &map).await?;
    let now = [false, true].map(|placement| liveness.fingerprint(placement));
    let earlier = Duration::from_millis(progress.report.took_ms);
    progress.fingerprints = match progress.phase {
        Phase::Census => Some(now),
        // The counts so far are much older than the report's age and duration will suggest.
        _ if progress.interrupted > earlier => None,
        _ => progress.fingerprints.filter(|then| then[0] == now[0]),
    };
    progress.silent.clear();
    progress.report.by = peers.node;
    progress.report.answered = liveness.nodes.iter().copied().collect();
    progress.report.without_majority = liveness.needed_voters();
    let ended = close_if_cancelled(peers, progress.id);
    let pass = Pass {
        peers,
        checkpoints,
        orphans,
        liveness: &liveness,
        progress: progress.into(),
        began,
        earlier,
    };
    let result = tokio::select! {
        biased;
        result = Box::pin(pass.run_phases()) => result,
        never = Box::pin(pass.keep_checkpointing()) => match never {},
    };
    // A short audit is cheaper to repeat than to hand over.
    let is_long = pass.update_duration() >= CHECKPOINT_EVERY;
    if is_long {
        pass.checkpoint().await;
    }
    if result.is_ok() || !is_long {
        let map = peers.client.map();
        close_censuses(peers, pass.disks(&map)).await;
    }
    let _ = ended.send(());
    result.map(|()| pass.progress.into_inner())
}

/// Closes the audit's censuses if the sender is dropped unused. A reopened census has a new token, so it is not swept.
fn close_if_cancelled(peers: &Peers, audit: AuditId) -> oneshot::Sender<()> {
    let (ended, outcome) = oneshot::channel();
    let (tasks, peers) = (&peers.host.tasks, peers.clone());
    let closing = async move {
        if outcome.await.is_err() {
            let (map, mut disks) = (peers.client.map(), Vec::new());
            for &disk in map.disks.keys() {
                disks.push(RemoteDisk { peers: &peers, map: &map, audit, disk });
            }
            close_censuses(&peers, disks).await;
        }
    };
    drop(tasks.spawn(TaskKind::Request("audit cleanup"), Box::pin(closing)));
    ended
}

pub(super) async fn close_censuses(peers: &Peers, disks: Vec<RemoteDisk<'_>>) {
    let mut closing = Vec::new();
    for remote in disks {
        closing.push(remote.census(CensusStep::Close));
    }
    drop(peers.host.clock.timeout(NOTIFY_TIMEOUT, join_all(closing)).await);
}

async fn begin(peers: &Peers) -> Result<Progress> {
    let client = &peers.client;
    crate::data::sessions::end_unused(client).await?;
    let living = client.living_sessions().await?;
    client.fence_sessions(&living).await?;
    let map = client.confirmed_map().await?;
    let closed =
        map.groups.values().filter(|group| !group.open).map(|group| (group.id, 0)).collect();
    Ok(Progress {
        id: AuditId(peers.host.random.next_u128()),
        living: living.sessions.iter().map(|session| session.id).collect(),
        groups: map.groups.values().map(|group| (group.id, group.epoch)).collect(),
        report: AuditReport {
            map_epoch: map.epoch,
            floor: living.floor,
            closed,
            ..AuditReport::default()
        },
        ..Progress::default()
    })
}

impl Pass<'_> {
    async fn run_phases(&self) -> Result<()> {
        self.open_censuses().await?;
        loop {
            scan_all(self.peers, self.liveness, &self.progress).await?;
            let phase = self.progress.lock().phase;
            match phase {
                Phase::Census => self.enter(Phase::References, Stage::Objects).await?,
                Phase::References => self.enter(Phase::Garbage, Stage::Garbage).await?,
                Phase::Garbage => self.finish().await?,
                Phase::Done => return Ok(()),
            }
        }
    }

    async fn enter(&self, phase: Phase, stage: Stage) -> Result<()> {
        let cursors = Cursor::partition(self.peers.client.ranges_now().await?, stage)?;
        let mut progress = self.progress.lock();
        (progress.phase, progress.cursors) = (phase, cursors);
        Ok(())
    }

    fn disks<'m>(&'m self, map: &'m ClusterMap) -> Vec<RemoteDisk<'m>> {
        let progress = self.progress.lock();
        let disks = map
            .disks
            .keys()
            .filter(|&&disk| map.is_read(disk) && !progress.silent.contains_key(&disk));
        disks.map(|&disk| RemoteDisk { peers: self.peers, map, audit: progress.id, disk }).collect()
    }

    async fn open_censuses(&self) -> Result<()> {
        let mut opening = Vec::new();
        for remote in self.disks(self.liveness.map) {
            opening.push(async move { (remote.disk, remote.open().await) });
        }
        let mut opening = futures::stream::iter(opening).buffer_unordered(INDEX_SCANS_MAX);
        while let Some((disk, opened)) = opening.next().await {
            let mut progress = self.progress.lock();
            match opened {
                // A census that was opened in a later phase lacks marks.
                Ok(Opened::Census(token)) if progress.phase == Phase::Census => {
                    progress.tokens.insert(disk, token);
                }
                Ok(Opened::Census(_) | Opened::Unsupported) => {}
                Ok(Opened::Busy) => bail!(BUSY),
                Err(reason) => drop(progress.silent.insert(disk, reason)),
            }
        }
        Ok(())
    }

    /// Sweeps the disks and completes the report.
    async fn finish(&self) -> Result<()> {
        let buckets = self.peers.client.buckets().await?.into_iter();
        let names: BTreeMap<_, _> =
            buckets.map(|bucket| (bucket.row.bucket.to_string(), bucket.name)).collect();
        let mut progress = self.progress.lock().clone();
        // At least as new as the map of any batch.
        let map = self.peers.client.confirmed_map().await?;
        let swept = sweep::run(self.peers, &map, &progress, self.orphans).await;
        let report = &mut progress.report;
        (report.orphans, report.unnamed, report.strays) =
            (swept.orphans, swept.unnamed, swept.strays);
        for object in report.worst.iter_mut().chain(&mut report.lost) {
            if let Some(name) = names.get(&object.bucket) {
                object.bucket = name.to_string();
            }
        }
        report.worst.sort_unstable();
        report.lost.sort_unstable();
        for (disk, reason) in &progress.silent {
            let node = map.disks.get(disk).map(|disk| disk.node).unwrap_or_default();
            report.silent.push(SilentDisk { disk: disk.to_string(), node, reason: reason.clone() });
        }
        *self.progress.lock() = Progress { phase: Phase::Done, ..progress };
        Ok(())
    }

    fn update_duration(&self) -> Duration {
        let took = self.earlier + (self.peers.host.clock.now() - self.began);
        self.progress.lock().report.took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        took
    }

    async fn keep_checkpointing(&self) -> Infallible {
        loop {
            self.peers.host.clock.sleep(CHECKPOINT_EVERY).await;
            self.update_duration();
            self.checkpoint().await;
        }
    }

    /// Sends the progress to the nodes that can become the root's leader.
    async fn checkpoint(&self) {
        let (peers, progress) = (self.peers, self.progress.lock().clone());
        let sending = async {
            let Ok(directory) = peers.client.replicas_now().await else { return };
            let root = directory.ranges.into_iter().find(|held| held.range.id == RangeId::ROOT);
            let (map, mut calls) = (peers.client.map(), Vec::new());
            for voter in root.map(|root| root.range.voters).unwrap_or_default() {
                if voter != peers.node {
                    calls.push(peers.call::<AuditId>(
                        &map,
                        voter,
                        AuditCall::Checkpoint,
                        &progress,
                    ));
                }
            }
            join_all(calls).await;
        };
        if peers.host.clock.timeout(NOTIFY_TIMEOUT, Box::pin(sending)).await.is_err() {
            tracing::debug!("an audit checkpoint did not reach every voter of the root range");
        }
        self.checkpoints.store(progress, peers.host.clock.now());
    }
}
