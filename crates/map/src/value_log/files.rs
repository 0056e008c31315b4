//! Reads, writes and syncs the files of a value log, with a bounded number of descriptors.

use super::format::{HEADER_BYTES, Pointer};
use ashlar_host::{Disk, File, OpenMode};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A file is scanned in steps of this size.
const STEP_BYTES: u64 = 256 << 10;

/// A verified record: its location, key and value.
pub(super) type Record<'a> = (Pointer, &'a [u8], &'a [u8]);
type Slot = Mutex<Option<(u64, Arc<dyn File>)>>;

pub(crate) struct Files {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Open files, by their number modulo the length.
    slots: Vec<Slot>,
    /// The file that was written since the last sync began, and the number of bytes.
    unsynced: Mutex<(Option<Arc<dyn File>>, u64)>,
    /// Held during a sync. A failure is permanent, because the kernel may have dropped the pages.
    has_sync_failed: Mutex<bool>,
}

impl Files {
    pub(crate) fn new(disk: Arc<dyn Disk>, store: &Path, open_max: usize) -> Arc<Self> {
        let slots = (0..open_max).map(|_| Slot::default()).collect();
        let (unsynced, has_sync_failed) = Default::default();
        Arc::new(Self { disk, dir: store.join("values"), slots, unsynced, has_sync_failed })
    }

    /// Makes all completed writes durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let mut has_failed = self.has_sync_failed.lock();
        if *has_failed {
            return Err(io::Error::other("an earlier sync of the value log failed"));
        }
        let (file, _) = std::mem::take(&mut *self.unsynced.lock());
        file.map_or(Ok(()), |file| file.sync_data()).inspect_err(|_| *has_failed = true)
    }

    /// Makes the preceding disk calls take no simulated time.
    pub(crate) fn discard_simulated_delay(&self) {
        self.disk.lag();
    }

    pub(super) fn unsynced_bytes(&self) -> u64 {
        self.unsynced.lock().1
    }

    /// `file` must be the one that was created or resumed last.
    pub(super) fn write(&self, file: Arc<dyn File>, records: &[u8], offset: u64) -> io::Result<()> {
        file.write_at(records, offset)?;
        let mut unsynced = self.unsynced.lock();
        *unsynced = (Some(file), unsynced.1 + records.len() as u64);
        Ok(())
    }

    /// Syncs the previous file first, so that only one is ever unsynced.
    pub(super) fn create(&self, number: u64) -> io::Result<Arc<dyn File>> {
        self.sync()?;
        // A failed attempt may have left it.
        self.remove(number)?;
        let file = self.disk.open(&self.path(number), OpenMode::CreateNew)?;
        self.disk.sync_dir(&self.dir)?;
        Ok(file.into())
    }

    /// Opens a file for appending, and drops what follows `length`.
    pub(super) fn resume(&self, number: u64, length: u64) -> io::Result<Arc<dyn File>> {
        let file = self.disk.open(&self.path(number), OpenMode::ReadWrite)?;
        file.set_len(length)?;
        Ok(file.into())
    }

    /// Need not be durable: the next start removes files without a usage row.
    pub(super) fn remove(&self, number: u64) -> io::Result<()> {
        let cached = self.slot(number).lock().take_if(|(open, _)| *open == number);
        drop(cached);
        match self.disk.remove_file(&self.path(number)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// The numbers of all files. Creates the directory if it is missing.
    pub(super) fn list(&self) -> io::Result<Vec<u64>> {
        self.disk.create_dir_all(&self.dir)?;
        let number = |path: &PathBuf| path.file_name()?.to_str()?.parse().ok();
        Ok(self.disk.list(&self.dir)?.iter().filter_map(number).collect())
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.disk.usage(&self.dir).map_or(u64::MAX, |usage| usage.free_bytes)
    }

    pub(super) fn check_length(&self, number: u64, length: u64) -> io::Result<()> {
        let found = self.open(number)?.len()?;
        if found < length { Err(self.damaged(number, found)) } else { Ok(()) }
    }

    /// Reads a value, which ends up at the end of `buffer`.
    pub(super) fn read<'a>(
        &self,
        key: &[u8],
        pointer: Pointer,
        buffer: &'a mut Vec<u8>,
    ) -> io::Result<&'a [u8]> {
        self.fill(buffer, pointer.file, pointer.offset, pointer.bytes.into())?;
        self.verify(key, pointer, buffer)
    }

    /// Returns the value if the record is intact and belongs to `key`.
    pub(super) fn verify<'a>(
        &self,
        key: &[u8],
        pointer: Pointer,
        record: &'a [u8],
    ) -> io::Result<&'a [u8]> {
        match pointer.parse(record) {
            Some((found, value)) if found == key => Ok(value),
            Some(_) | None => Err(self.damaged(pointer.file, pointer.offset)),
        }
    }

    /// Reads one or more records from `offset`, which must be below `length`, and advances it.
    pub(super) fn read_step<'a>(
        &self,
        number: u64,
        offset: &mut u64,
        length: u64,
        buffer: &'a mut Vec<u8>,
    ) -> io::Result<Vec<Record<'a>>> {
        self.fill(buffer, number, *offset, HEADER_BYTES as u64)?;
        let first = Pointer::from_header(number, *offset, buffer).map_or(0, |first| first.bytes);
        self.fill(buffer, number, *offset, STEP_BYTES.max(first.into()).min(length - *offset))?;
        let (mut rest, mut records) = (&buffer[..], Vec::new());
        while let Some(pointer) = Pointer::from_header(number, *offset, rest)
            && let Some(record) = rest.split_off(..pointer.bytes as usize)
            && let Some((key, value)) = pointer.parse(record)
        {
            records.push((pointer, key, value));
            *offset += u64::from(pointer.bytes);
        }
        if records.is_empty() { Err(self.damaged(number, *offset)) } else { Ok(records) }
    }

    pub(super) fn fill(
        &self,
        buffer: &mut Vec<u8>,
        number: u64,
        offset: u64,
        bytes: u64,
    ) -> io::Result<()> {
        *buffer = vec![0; usize::try_from(bytes).map_err(io::Error::other)?];
        self.open(number)?.read_exact_at(buffer, offset)
    }

    fn open(&self, number: u64) -> io::Result<Arc<dyn File>> {
        let cached = self.slot(number).lock().clone();
        if let Some((_, file)) = cached.filter(|(open, _)| *open == number) {
            return Ok(file);
        }
        let file: Arc<dyn File> = self.disk.open(&self.path(number), OpenMode::Read)?.into();
        *self.slot(number).lock() = Some((number, file.clone()));
        Ok(file)
    }

    fn slot(&self, number: u64) -> &Slot {
        &self.slots[usize::try_from(number).unwrap_or(0) % self.slots.len()]
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        self.dir.join(number.to_string())
    }

    fn damaged(&self, number: u64, offset: u64) -> io::Error {
        let message = format!("{} is damaged at offset {offset}", self.path(number).display());
        io::Error::new(io::ErrorKind::InvalidData, message)
    }
}
