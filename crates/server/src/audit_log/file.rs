//! An append-only file of lines that is rotated by size.

use ashlar_host::{Disk, File, OpenMode};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) struct LogFile {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    /// Zero turns rotation off.
    pub(super) max_bytes: u64,
    /// The number of rotated files, named `PATH.1` (the newest) and upwards.
    pub(super) keep: u16,
}

impl LogFile {
    /// Opens the file on each call, so that an external tool can also rotate it.
    pub(super) fn append(&self, lines: &[u8]) -> io::Result<()> {
        let mut file = self.open()?;
        if self.max_bytes > 0 && file.len()? >= self.max_bytes {
            self.rotate()?;
            file = self.open()?;
        }
        let (end, mut last) = (file.len()?, *b"\n");
        file.read_at(&mut last, end.saturating_sub(1))?;
        // A power cut can leave an incomplete line.
        let separator: &[u8] = if last == *b"\n" { b"" } else { b"\n" };
        if lines.is_empty() {
            return Ok(());
        }
        let written = file.write_vectored_at(&[IoSlice::new(separator), IoSlice::new(lines)], end);
        written.or_else(|error| file.set_len(end).and(Err(error)))?;
        file.sync_data()
    }

    fn open(&self) -> io::Result<Box<dyn File>> {
        if self.disk.exists(&self.path) {
            return self.disk.open(&self.path, OpenMode::ReadWrite);
        }
        let file = self.disk.create_private(&self.path)?;
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        self.disk.sync_dir(parent.unwrap_or_else(|| Path::new(".")))?;
        Ok(file)
    }

    fn rotate(&self) -> io::Result<()> {
        let numbered = |number: u16| self.path.with_added_extension(number.to_string());
        let free = (1..self.keep).find(|&number| !self.disk.exists(&numbered(number)));
        for number in (1..free.unwrap_or(self.keep)).rev() {
            self.disk.rename(&numbered(number), &numbered(number + 1))?;
        }
        self.disk.rename(&self.path, &numbered(1))
    }
}
