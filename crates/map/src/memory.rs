//! The in-memory engine, for simulations and as the reference for the other engines.
//!
//! A simulated power loss discards everything written since the last sync.

use crate::versioned::{Row, Rows, Versioned};
use ashlar_catalog::{MapError, OrderedMap, View, Writes};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Bound;

/// An ordered map in memory. The state of the last sync is held like a view, and so a cut can go back to it.
pub struct MemMap {
    map: Versioned<Memory>,
    synced: Mutex<u64>,
}

#[derive(Default)]
struct Memory {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Injected read errors, by key.
    troubles: BTreeMap<Vec<u8>, MapError>,
}

impl std::fmt::Debug for MemMap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MemMap")
    }
}

impl Default for MemMap {
    fn default() -> Self {
        let map = Versioned::new(Memory::default());
        let synced = Mutex::new(map.alone().overlay.hold());
        Self { map, synced }
    }
}

impl MemMap {
    /// Simulates a power loss: discards unsynced writes, and invalidates earlier views.
    pub fn cut(&self) {
        let synced = self.synced.lock();
        let back = Writes(self.map.alone().overlay.back_to(*synced));
        self.map.write(back).expect("memory takes every write");
    }

    /// Makes every later read or scan of this row fail with `error`.
    pub fn fail_at(&self, key: &[u8], error: MapError) {
        self.map.alone().rows.troubles.insert(key.to_vec(), error);
    }
}

impl OrderedMap for MemMap {
    fn view(&self) -> Box<dyn View> {
        self.map.view()
    }

    fn write(&self, writes: Writes) -> Result<(), MapError> {
        self.map.write(writes)
    }

    fn sync(&self) -> Result<(), MapError> {
        let mut synced = self.synced.lock();
        let overlay = &mut self.map.alone().overlay;
        let now = overlay.hold();
        overlay.release(std::mem::replace(&mut *synced, now));
        Ok(())
    }
}

impl Rows for Memory {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MapError> {
        match self.troubles.get(key) {
            Some(error) => Err(error.clone()),
            None => Ok(self.rows.get(key).cloned()),
        }
    }

    fn first(
        &self,
        stretch: (Bound<&[u8]>, Bound<&[u8]>),
        limit: usize,
    ) -> Result<Vec<Row>, MapError> {
        let row = |(key, value): (&Vec<u8>, &Vec<u8>)| match self.troubles.get(key) {
            Some(error) => Err(error.clone()),
            None => Ok((key.clone(), value.clone())),
        };
        self.rows.range::<[u8], _>(stretch).take(limit).map(row).collect()
    }

    fn apply(&mut self, rows: BTreeMap<Vec<u8>, Option<Vec<u8>>>) -> Result<(), MapError> {
        for (key, value) in rows {
            match value {
                Some(value) => drop(self.rows.insert(key, value)),
                None => drop(self.rows.remove(&key)),
            }
        }
        Ok(())
    }
}
