//! The file `ashlar.super`: two copies of the superblock, one page each. An update overwrites the
//! older copy, so a torn write leaves the other intact.

use crate::StoreError;
use crate::format::{FORMAT, PAGE, Page, SuperPage, Superblock};
use ashlar_host::{Disk, File, OpenMode};
use std::io;
use std::path::{Path, PathBuf};

/// The name of the file.
pub(crate) const SUPER_NAME: &str = "ashlar.super";

/// The superblock of an open disk.
pub(crate) struct SuperFile {
    path: PathBuf,
    file: Box<dyn File>,
    now: Superblock,
}

impl SuperFile {
    /// Writes the first superblock of a disk.
    pub(crate) fn format(
        disk: &(dyn Disk + 'static),
        dir: &Path,
        first: &Superblock,
    ) -> Result<(), StoreError> {
        let path = dir.join(SUPER_NAME);
        let pages = [first.encode(), first.encode()].concat();
        disk.replace(&path, &pages).map_err(|e| StoreError::writing("write", &path, dir, &e))
    }

    /// Reads the newest valid copy. With `may_pass`, one unreadable copy is tolerated if the other
    /// is valid.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, may_pass: bool) -> Result<Self, StoreError> {
        let path = dir.join(SUPER_NAME);
        let file = disk
            .open(&path, OpenMode::ReadWrite)
            .map_err(|e| StoreError::writing("open", &path, dir, &e))?;
        file.forget_cached().map_err(|e| StoreError::io("read", &path, &e))?;
        let (mut newest, mut unreadable) = (None::<Superblock>, None);
        for at in [0, PAGE] {
            let mut page: Page = [0; 4096];
            match file.read_exact_at(&mut page, at) {
                Ok(()) => {}
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => continue,
                Err(e) => {
                    unreadable = Some(StoreError::unreadable(&path, &e));
                    continue;
                }
            }
            match Superblock::decode(&page) {
                SuperPage::Good(found) if newest.is_none_or(|n| n.sequence < found.sequence) => {
                    newest = Some(found);
                }
                SuperPage::Newer(found) => {
                    return Err(StoreError::NewerFormat {
                        dir: dir.to_owned(),
                        found,
                        known: FORMAT,
                    });
                }
                SuperPage::Good(_) | SuperPage::Damaged => {}
            }
        }
        match (newest, unreadable) {
            (Some(now), None) => Ok(Self { path, file, now }),
            (Some(now), Some(error)) if may_pass => {
                tracing::warn!(%error, "cannot read one copy of the superblock; using the other");
                Ok(Self { path, file, now })
            }
            (_, Some(error)) => Err(error),
            (None, None) => Err(StoreError::BadSuperblock(dir.to_owned())),
        }
    }

    /// The current content.
    pub(crate) fn now(&self) -> Superblock {
        self.now
    }

    /// Applies a change durably, and increments the sequence.
    pub(crate) fn update(
        &mut self,
        change: impl FnOnce(&mut Superblock),
    ) -> Result<(), StoreError> {
        let mut next = self.now;
        change(&mut next);
        next.sequence = self.now.sequence + 1;
        let at = (next.sequence % 2) * PAGE;
        self.file
            .write_at(&next.encode(), at)
            .and_then(|()| self.file.sync_data())
            .map_err(|e| StoreError::io("write", &self.path, &e))?;
        self.now = next;
        Ok(())
    }
}
