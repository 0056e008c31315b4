//! Keeps the content of inline objects out of an engine's memtables and compactions.
//!
//! A large value is appended to a file, and the engine stores a pointer to it. The same batch updates a hidden row with the length
//! and the live bytes of each affected file, so these counts are exact after any crash. Two rules order the writes:
//!
//! - Values are durable before their pointers. The engine calls [`Files::sync`] before it lets a batch reach the disk.
//! - A file is deleted only after the removal of its row is durable, and all earlier views are closed.
//!
//! `docs/adr/0040-value-log.md` explains why this is not fjall's own key-value separation.

mod batch;
mod collector;
mod files;
mod format;
mod recovery;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use files::Files;

use ashlar_catalog::{MapError, OrderedMap, View, Writes, is_inline_content};
use ashlar_host::File;
use collector::Collector;
use format::{Pointer, Usage, usage_key};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use view::ResolvingView;

const FILE_BYTES_MAX: u64 = 64 << 20;
/// A writer syncs after this many bytes, outside the lock. That keeps the engine's syncs short, which block all writers.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Smaller values stay in the engine.
    value_bytes_min: usize,
    /// A file is full at this size.
    file_bytes: u64,
}

impl Limits {
    /// Small enough that a simulation fills and collects files.
    pub(crate) const SIMULATED: Self = Self { value_bytes_min: 16, file_bytes: 8 << 10 };

    pub(crate) fn for_disk(capacity_bytes: u64) -> Self {
        let file_bytes = (capacity_bytes / 128).clamp(1 << 20, FILE_BYTES_MAX);
        Self { value_bytes_min: 512, file_bytes }
    }

    /// Without permission, all new values stay in the engine.
    pub(crate) fn appending_if(self, may_append: bool) -> Self {
        if may_append { self } else { Self { value_bytes_min: usize::MAX, ..self } }
    }
}

pub(crate) struct ValueLog<M> {
    engine: M,
    files: Arc<Files>,
    limits: Limits,
    /// Held from the lookup of a batch's old values until its commit. Readers never take it.
    writer: Mutex<Writer>,
    /// Every view holds the epoch in which it was opened. Retiring files starts a new one.
    epoch: RwLock<Arc<()>>,
    collector: Mutex<Collector>,
}

#[derive(Default)]
struct Writer {
    /// The engine's usage rows, by file number.
    usage: BTreeMap<u64, Usage>,
    active: Option<(u64, Arc<dyn File>)>,
    next_number: u64,
    /// Since the store was opened.
    appended_bytes: u64,
    is_failing: bool,
}

impl Writer {
    fn usage_of(&self, number: u64) -> Usage {
        self.usage.get(&number).copied().unwrap_or_default()
    }

    fn is_active(&self, number: u64) -> bool {
        self.active.as_ref().is_some_and(|(active, _)| *active == number)
    }
}

impl<M: OrderedMap> ValueLog<M> {
    /// `engine` must call [`Files::sync`] on `files` before any batch can reach its disk.
    pub(crate) fn open(engine: M, files: Arc<Files>, limits: Limits) -> Result<Self, MapError> {
        let writer = Mutex::new(recovery::recover(&engine, &files)?);
        let (epoch, collector) = Default::default();
        Ok(Self { engine, files, limits, writer, epoch, collector })
    }

    fn commit(&self, writer: &mut Writer, mut writes: Writes) -> Result<(), MapError> {
        let mut changed = self.release_old_values(writer, &writes)?;
        // After an error the values stay in the batch. An engine can still buffer them on a full disk.
        let pointers = self.append(writer, &mut writes).unwrap_or_else(|error| {
            if !std::mem::replace(&mut writer.is_failing, true) {
                tracing::warn!(%error, "cannot append to the value log; keeping inline objects in the metadata store's tables");
            }
            Vec::new()
        });
        for Pointer { file, offset, bytes, .. } in pointers {
            let usage = changed.entry(file).or_insert_with(|| writer.usage_of(file));
            usage.length = offset + u64::from(bytes);
            usage.live_bytes += u64::from(bytes);
        }
        for (&number, usage) in &changed {
            writes.put(usage_key(number), usage.encode());
        }
        self.engine.write(writes)?;
        writer.usage.extend(changed);
        Ok(())
    }

    /// The new usage of the files whose values `writes` replaces or removes.
    fn release_old_values(
        &self,
        writer: &Writer,
        writes: &Writes,
    ) -> Result<BTreeMap<u64, Usage>, MapError> {
        let (view, mut changed) = (self.engine.view(), BTreeMap::new());
        for (key, new) in writes.0.iter().filter(|(key, _)| is_inline_content(key)) {
            if new.as_ref().is_some_and(|new| Pointer::decode(key, new).is_some()) {
                return Err(MapError::Failed("a value has the form of a pointer".to_owned()));
            }
            let Some(old) = stored_pointer(&*view, key)? else { continue };
            let usage = changed.entry(old.file).or_insert_with(|| writer.usage_of(old.file));
            let left = usage.live_bytes.checked_sub(old.bytes.into());
            usage.live_bytes = left.ok_or_else(|| miscounted(old.file))?;
        }
        Ok(changed)
    }

    /// Appends the large values in one write and replaces them with pointers. An error leaves `writes` unchanged.
    fn append(&self, writer: &mut Writer, writes: &mut Writes) -> io::Result<Vec<Pointer>> {
        let rows = writes.0.iter_mut().filter(|(key, _)| is_inline_content(key));
        let rows: Vec<_> = rows
            .filter_map(|(key, value)| Some((key, value.as_mut()?)))
            .filter(|(_, value)| value.len() >= self.limits.value_bytes_min)
            .collect();
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let (number, file) = self.active_file(writer)?;
        let start = writer.usage_of(number).length;
        let sizes = rows.iter().map(|(key, value)| format::HEADER_BYTES + key.len() + value.len());
        let (mut records, mut pointers) = (Vec::with_capacity(sizes.sum()), Vec::new());
        for (key, value) in &rows {
            let offset = start + records.len() as u64;
            let (checksum, bytes) = format::put_record(&mut records, key, value)?;
            pointers.push(Pointer { file: number, offset, bytes, checksum });
        }
        self.files.write(file, &records, start)?;
        writer.appended_bytes += records.len() as u64;
        writer.is_failing = false;
        for ((_, value), pointer) in rows.into_iter().zip(&pointers) {
            *value = pointer.encode();
        }
        Ok(pointers)
    }

    fn active_file(&self, writer: &mut Writer) -> io::Result<(u64, Arc<dyn File>)> {
        if let Some(active) = &writer.active
            && writer.usage_of(active.0).length < self.limits.file_bytes
        {
            return Ok(active.clone());
        }
        let active = (writer.next_number, self.files.create(writer.next_number)?);
        writer.next_number += 1;
        Ok(writer.active.insert(active).clone())
    }

    fn sync_if_due(&self) -> Result<(), MapError> {
        if self.files.unsynced_bytes() < UNSYNCED_BYTES_MAX { Ok(()) } else { self.sync_values() }
    }

    fn sync_values(&self) -> Result<(), MapError> {
        self.files.sync().map_err(|error| MapError::Broken(format!("value log: {error}")))
    }
}

impl<M: OrderedMap> OrderedMap for ValueLog<M> {
    fn view(&self) -> Box<dyn View> {
        // The epoch comes first, so that it is no newer than the rows.
        let epoch = self.epoch.read().clone();
        Box::new(ResolvingView {
            rows: self.engine.view(),
            files: self.files.clone(),
            _epoch: epoch,
        })
    }

    fn write(&self, writes: Writes) -> Result<(), MapError> {
        if !writes.0.keys().any(|key| is_inline_content(key)) {
            return self.engine.write(writes);
        }
        self.commit(&mut self.writer.lock(), writes)?;
        self.sync_if_due()
    }

    fn sync(&self) -> Result<(), MapError> {
        self.sync_values()?;
        self.engine.sync()
    }

    fn tidy(&self) -> Result<(), MapError> {
        let collected = self.collector.lock().run(self);
        if matches!(collected, Err(MapError::Broken(_))) {
            return collected;
        }
        self.engine.tidy().and(collected)
    }
}

fn stored_pointer(view: &dyn View, key: &[u8]) -> Result<Option<Pointer>, MapError> {
    Ok(view.get(key)?.and_then(|value| Pointer::decode(key, &value)))
}

fn miscounted(number: u64) -> MapError {
    MapError::Broken(format!("value log: the live bytes of file {number} are miscounted"))
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn failed(error: io::Error) -> MapError {
    let message = format!("value log: {error}");
    if crate::is_loss(&error) { MapError::Broken(message) } else { MapError::Failed(message) }
}
