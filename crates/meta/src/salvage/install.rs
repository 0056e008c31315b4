//! Writes the salvaged ranges as the metadata of one node, in a new restore generation.

use super::plan::Salvage;
use super::sources::{Source, Sources};
use super::tiling::Tile;
use crate::backup::{BackupError, Installation, RestoreTo};
use crate::raft::{LogId, log_id};
use crate::replica::range_state::spans;
use crate::storage::snapshot::SnapshotWriter;
use ashlar_catalog::{CatalogError, KnownHolds, OrderedMap, Reconciliation, Root};
use ashlar_host::Host;
use ashlar_map::MemMap;
use ashlar_types::{Epoch, LOST, RangeDescriptor, RangeId};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// The result of a recovery.
#[derive(Debug)]
#[non_exhaustive]
pub struct Installed {
    /// Buckets that were created for objects whose bucket the root lacks.
    pub created_buckets: Vec<String>,
    /// Whether access other than by the root key is paused until the operator confirms.
    pub is_access_paused: bool,
    /// Identities, keys and permissions that both the source and a discarded generation changed.
    pub access_conflicts: BTreeSet<String>,
}

impl Sources {
    /// Carries out a plan that was made from the same files, which may have been renamed since. Missing keys become empty ranges.
    /// `owner` owns any bucket that has to be created.
    pub async fn install(
        &self,
        host: &Host,
        salvage: &Salvage,
        to: &RestoreTo,
        owner: &str,
    ) -> Result<Installed, BackupError> {
        let (root_rows, root_last) = self.as_planned(salvage, RangeId::ROOT)?;
        let load_root = || Root::load(&*root_rows.view())?.ok_or_else(|| changed(RangeId::ROOT));
        let to =
            RestoreTo { reached: to.reached.max(Epoch(salvage.generation * LOST)), ..to.clone() };
        let target = Installation::begin(host, &to, salvage.map.epoch, root_last.index).await?;
        let mut reconciliation = Reconciliation::new(load_root()?, target.restoration)
            .with_holds(KnownHolds::new(salvage.holds.clone(), host.clock.wall_ms()));
        for (interval, tile) in &salvage.tiles {
            let (source, (rows, last)) = match *tile {
                Tile::Of(range) if !salvage.ranges.contains_key(&range) => {
                    let rows = super::transfers::rows_from_root(&load_root()?, range)?;
                    (Some(range), (rows, log_id(1, 1)))
                }
                Tile::Of(range) => (Some(range), self.as_planned(salvage, range)?),
                Tile::Empty | Tile::Missing(_) => (None, (MemMap::default(), log_id(1, 1))),
            };
            let range = reconciliation.add_range(&rows, source, interval)?;
            let last =
                log_id(reconciliation.align(last.leader_id.term), reconciliation.align(last.index));
            target.add(range.id, last, |writer| write_rows(&rows, &range, writer)).await?;
        }
        let newer = to.kept.as_ref().filter(|kept| kept.epoch > salvage.map.epoch);
        let source_root = load_root()?;
        let created_buckets =
            reconciliation.finish(&root_rows, newer, owner, salvage.is_lossless())?;
        let is_backup = matches!(salvage.ranges[&RangeId::ROOT].source, Source::Backup(_));
        let (writes, access_conflicts) = load_root()?.keep_revocations(
            &*root_rows.view(),
            &source_root,
            is_backup,
            &self.discarded_roots,
            &*self.extends_keyring,
        )?;
        root_rows.write(writes).map_err(CatalogError::from)?;
        drop(source_root);
        let (root, is_access_paused) =
            (RangeDescriptor::root(Vec::new()), load_root()?.is_access_paused());
        target.add(root.id, root_last, |writer| write_rows(&root_rows, &root, writer)).await?;
        target.finish().await?;
        Ok(Installed { created_buckets, is_access_paused, access_conflicts })
    }

    fn as_planned(
        &self,
        salvage: &Salvage,
        range: RangeId,
    ) -> Result<(MemMap, LogId), BackupError> {
        let planned = salvage.ranges.get(&range).and_then(|range| range.last);
        let state =
            self.replay(range, &salvage.splits, u64::MAX)?.filter(|state| state.last == planned);
        state.map(|state| state.rows).zip(planned).ok_or_else(|| changed(range))
    }
}

fn changed(range: RangeId) -> BackupError {
    BackupError::File(format!("the sources of {range} have changed since they were verified"))
}

fn write_rows(
    rows: &MemMap,
    range: &RangeDescriptor,
    writer: &mut SnapshotWriter,
) -> Result<(), BackupError> {
    let view = rows.view();
    for (from, to) in spans(&*view, range)? {
        let mut written = Ok(());
        let scanned = view.scan(&from, to.as_deref(), &mut |key, value| {
            written = writer.row(key, value);
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        scanned.map_err(CatalogError::from)?;
        written?;
    }
    Ok(())
}
