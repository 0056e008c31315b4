//! sled as an ordered map.
//!
//! sled has batches but no consistent views, so [`crate::versioned`] adds them. Its flush uses
//! `sync_file_range` without fsync, which has lost acknowledged data at power loss, so an fsync
//! follows each flush. After an unclean stop the directory is discarded and rebuilt
//! ([`crate::Engine::must_be_clean`]).

use crate::is_loss;
use crate::sled_guard::CloseGuard;
use crate::versioned::{Row, Rows, Versioned};
use ashlar_catalog::{MapError, OrderedMap, View, Writes};
use ashlar_host::{Disk, OpenMode, RealDisk};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::{Path, PathBuf};

/// The default of sled, 1 GiB, would be the largest thing in the node.
const CACHE_BYTES: u64 = 32 << 20;

pub(crate) struct SledMap {
    map: Versioned<Tree>,
    tree: sled::Tree,
    dir: PathBuf,
}

struct Tree {
    rows: sled::Tree,
    _guard: CloseGuard,
}

/// Classifies an error from opening or reading.
fn failed(error: &sled::Error) -> MapError {
    let may_pass = match error {
        sled::Error::Io(system) => !is_loss(system),
        sled::Error::CollectionNotFound(_) | sled::Error::Unsupported(_) => true,
        sled::Error::Corruption { .. } | sled::Error::ReportableBug(_) => false,
    };
    let said = format!("sled: {error}");
    if may_pass { MapError::Failed(said) } else { MapError::Broken(said) }
}

/// A write or a flush has failed: from then on sled answers everything with that error.
fn ended(error: &sled::Error) -> MapError {
    MapError::Broken(format!("sled no longer accepts writes: {error}"))
}

impl SledMap {
    pub(crate) fn open(dir: &Path) -> Result<Self, MapError> {
        let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None);
        let open = || -> sled::Result<Tree> {
            let db = config.open()?;
            Ok(Tree { _guard: CloseGuard::new(&db, dir)?, rows: db.open_tree("rows")? })
        };
        let tree = open().map_err(|error| failed(&error))?;
        Ok(Self { tree: tree.rows.clone(), map: Versioned::new(tree), dir: dir.to_owned() })
    }

    fn sync_files(&self) -> std::io::Result<()> {
        RealDisk.open(&self.dir.join("db"), OpenMode::ReadWrite)?.sync_data()?;
        RealDisk.sync_dir(&self.dir)
    }
}

impl OrderedMap for SledMap {
    fn view(&self) -> Box<dyn View> {
        self.map.view()
    }

    fn write(&self, writes: Writes) -> Result<(), MapError> {
        self.map.write(writes)
    }

    fn sync(&self) -> Result<(), MapError> {
        self.tree.flush().map_err(|error| ended(&error))?;
        self.sync_files().map_err(|error| {
            let said = format!("sled: cannot sync the database file: {error}");
            if is_loss(&error) { MapError::Broken(said) } else { MapError::Failed(said) }
        })
    }
}

impl Rows for Tree {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MapError> {
        let value = self.rows.get(key).map_err(|error| failed(&error))?;
        Ok(value.map(|value| value.to_vec()))
    }

    fn first(
        &self,
        stretch: (Bound<&[u8]>, Bound<&[u8]>),
        limit: usize,
    ) -> Result<Vec<Row>, MapError> {
        let row = |row: Result<(sled::IVec, sled::IVec), sled::Error>| {
            row.map(|(key, value)| (key.to_vec(), value.to_vec())).map_err(|error| failed(&error))
        };
        self.rows.range::<&[u8], _>(stretch).take(limit).map(row).collect()
    }

    fn apply(&mut self, rows: BTreeMap<Vec<u8>, Option<Vec<u8>>>) -> Result<(), MapError> {
        let mut batch = sled::Batch::default();
        for (key, value) in rows {
            match value {
                Some(value) => batch.insert(key, value),
                None => batch.remove(key),
            }
        }
        self.rows.apply_batch(batch).map_err(|error| ended(&error))
    }
}

/// Waits until sled has released a directory. Its threads keep the lock for a while after the last
/// handle is dropped, which would prevent reopening.
#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "sled locks a file of the system's")]
pub(crate) fn until_closed(dir: &Path) {
    if let Ok(file) = std::fs::File::open(dir.join("db")) {
        file.lock().expect("waits for the lock");
    }
}
