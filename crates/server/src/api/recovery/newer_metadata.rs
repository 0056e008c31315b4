//! Reports a disk that returns after a recovery and shows that the recovery used outdated metadata.
//!
//! The evidence is a copy of the cluster map, or an archive of the root, that is ahead of the recovery's source.
//! A returned replica is not compared with the source, so it causes only a note.

use crate::api::all_nodes::{ask_all, is_unanswered};
use crate::api::services::{Routes, Services};
use crate::copies::{Copies, returned};
use crate::member::kept_map;
use crate::periodic::next_round;
use crate::recovery::recover::source_index;
use ashlar_api::status::NODE_HEALTH;
use ashlar_api::{ApiError, Empty, Operation, Scope, action};
use ashlar_host::Disk;
use ashlar_meta::archive::root_ends;
use ashlar_node::DataNode;
use ashlar_types::holds::Holds;
use ashlar_types::{ClusterMap, Epoch, LOST};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const SOURCES: Operation<Empty, Vec<u64>> = Operation::get(
    "/cluster/recovery/sources",
    action::BACKUP,
    Scope::Cluster,
    "List the root log indices from which recoveries started on the node that receives the request",
);
const EVIDENCE: Operation<Empty, Vec<Evidence>> = Operation::get(
    "/cluster/recovery/evidence",
    action::BACKUP,
    Scope::Cluster,
    "List how far each disk of the node that receives the request has followed earlier generations",
);
const SUBJECT: &str = "newer metadata";
const POSSIBLE: &str = "possibly newer metadata";
const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(in crate::api) fn add(routes: &mut Routes) {
    routes.add(&EVIDENCE, |services, _, _| async move {
        let stores = services.data.as_ref().map(|data| data.stores()).unwrap_or_default();
        let current = ClusterMap::restorations_at(services.client.map().epoch);
        let disk = services.host.disk.clone();
        let read = move || {
            let working = stores.values().filter(|it| !it.is_silent());
            working.map(|it| Evidence::read(&*disk, it.dir(), current)).collect::<Vec<_>>()
        };
        Ok(services.host.tasks.run_blocking(read).await)
    });
    routes.add(&SOURCES, |services, _, _| async move {
        let stores = services.data.as_ref().map(|data| data.stores()).unwrap_or_default();
        let (disk, mut dirs) = (services.host.disk.clone(), vec![services.config.dir.clone()]);
        dirs.extend(stores.values().filter(|it| !it.is_silent()).map(|it| it.dir().to_owned()));
        Ok(services.host.tasks.run_blocking(move || source_index::read(&*disk, &dirs)).await)
    });
}

/// Fails if a node reports newer metadata, in which keys may be revoked that the cluster has (O4).
pub(in crate::api) async fn check_none(services: &Services) -> Result<(), ApiError> {
    let holds = services.client.holds().await.map_err(ApiError::unavailable)?;
    if holds.recovery().is_none() {
        return Ok(());
    }
    // A node that has just started has no remark yet, and one with a slow disk may not read its evidence in time.
    let map = services.client.map();
    let (replies, evidence, sources) = Box::pin(futures::future::join3(
        ask_all(services, &map, &NODE_HEALTH),
        ask_all(services, &map, &EVIDENCE),
        ask_all(services, &map, &SOURCES),
    ))
    .await;
    for (at, node) in map.nodes.keys().enumerate() {
        if replies[at].is_ok() && (is_unanswered(&evidence[at]) || is_unanswered(&sources[at])) {
            return Err(ApiError::unavailable(format!(
                "{node} could not check its disks for newer metadata in time: repeat the command"
            )));
        }
    }
    let sources: BTreeSet<u64> = sources.into_iter().flatten().flatten().collect();
    let missed =
        evidence.iter().flatten().flatten().find_map(|it| it.missed_generation(&holds, &sources));
    let mut remarks = replies.into_iter().flatten().flat_map(|health| health.remarks);
    let remark = remarks.find(|remark| remark.starts_with(SUBJECT));
    remark.or_else(|| missed.map(describe)).map_or(Ok(()), |remark| {
        Err(ApiError::conflict(format!(
            "{remark}; to give it up instead, first run `ashlar backup release --recovery`"
        )))
    })
}

/// Keeps the report current until the recovery is redone or its hold is released.
pub(crate) async fn watch(services: Arc<Services>, data: Arc<DataNode>) {
    let Services { host, client, readiness, .. } = &*services;
    let (mut checked, mut by_disk, mut sources) = (None, BTreeMap::new(), BTreeSet::new());
    let mut dirs = Vec::new();
    while next_round(host, CHECK_EVERY).await {
        if let Some(working) = services.copies.as_deref().and_then(Copies::try_directories)
            && working != dirs
        {
            (dirs, checked) = (working, None);
        }
        let (map, stores) = (client.map(), data.stores());
        let (current, state) = (ClusterMap::restorations_at(map.epoch), (map.epoch, stores.len()));
        if current == 0 || checked == Some(state) {
            continue;
        }
        let Ok(holds) = Box::pin(client.holds()).await else { continue };
        if holds.recovery().is_none() {
            readiness.remark(SUBJECT, None);
            readiness.remark(POSSIBLE, None);
            checked = Some(state);
            continue;
        }
        for (&id, store) in &*stores {
            if !store.is_silent() && !by_disk.contains_key(&id) {
                let (disk, dir) = (host.disk.clone(), store.dir().to_owned());
                let read = move || Evidence::read(&*disk, &dir, current);
                by_disk.insert(id, host.tasks.run_blocking(read).await);
            }
        }
        let replies = ask_all(&services, &map, &SOURCES).await;
        let is_complete = !replies.iter().any(is_unanswered);
        sources.extend(replies.into_iter().flatten().flatten());
        let missed = by_disk.values().find_map(|found| found.missed_generation(&holds, &sources));
        readiness.remark(SUBJECT, missed.map(describe));
        let (disk, listed) = (host.disk.clone(), dirs.clone());
        let read = move || listed.iter().flat_map(|dir| returned::generations(&*disk, dir)).min();
        let earliest = host.tasks.run_blocking(read).await.filter(|_| missed.is_none());
        let possible = earliest.and_then(|earliest| {
            sources
                .iter()
                .map(|index| index / LOST)
                .find(|&one| one >= earliest && holds.covers_generation(one))
        });
        readiness.remark(POSSIBLE, possible.map(describe_possible));
        checked = (is_complete && missed.or(possible).is_none()).then_some(state);
    }
}

fn describe_possible(generation: u64) -> String {
    format!(
        "a replica that the recovery did not examine has returned, and may have later writes and revocations; `ashlar recover --from-generation {generation}` uses it if it is newer, and discards the writes since the recovery"
    )
}

fn describe(generation: u64) -> String {
    format!(
        "a disk has newer metadata than the recovery or restore used, so objects may be missing and revoked keys may work; `ashlar recover --from-generation {generation}` returns to it, or a restore can be repeated on the same node with `--map` and the newest file `cluster-map-{generation}` of all disks; either discards the writes since"
    )
}

/// How far one disk has followed the earlier restore generations.
#[derive(Serialize, Deserialize, JsonSchema)]
struct Evidence {
    /// The epochs of its copies of the cluster map.
    #[schemars(with = "Vec<u64>")]
    map_epochs: Vec<Epoch>,
    /// The last log indices in its archives of the root.
    root_indices: Vec<u64>,
}

impl Evidence {
    fn read(disk: &(dyn Disk + 'static), dir: &Path, current: u64) -> Self {
        let paths = (0..current).map(|generation| dir.join(format!("cluster-map-{generation}")));
        let maps = paths.filter_map(|path| kept_map::read(disk, &path).ok());
        Self {
            map_epochs: maps.map(|map| map.epoch).collect(),
            root_indices: root_ends(disk, dir, current),
        }
    }

    /// A generation that ended with the restore of a backup has no source: its later changes were discarded on purpose.
    fn missed_generation(&self, holds: &Holds, sources: &BTreeSet<u64>) -> Option<u64> {
        let is_ahead = |&index: &u64| {
            sources
                .iter()
                .rfind(|&&used| used / LOST == index / LOST)
                .is_some_and(|&used| used < index)
        };
        let maps = self.map_epochs.iter().copied().filter(|&epoch| was_missed(holds, epoch));
        let roots = self.root_indices.iter().copied().filter(is_ahead).map(|index| index / LOST);
        maps.map(ClusterMap::restorations_at).chain(roots).find(|&one| holds.covers_generation(one))
    }
}

/// Whether the cluster continues from the generation of `epoch`, but from an earlier map.
fn was_missed(holds: &Holds, epoch: Epoch) -> bool {
    let first = Epoch(ClusterMap::restorations_at(epoch) * LOST + 1);
    holds.placement_descends_from(first) && !holds.placement_descends_from(epoch)
}
