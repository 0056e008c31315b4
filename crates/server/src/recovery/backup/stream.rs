//! Writes a backup as one stream, as in `ashlar backup save - | aws s3 cp - s3://…`.
//!
//! The stream is a tar archive of the backup's files (`docs/formats/backup.md`). The manifest comes
//! last, so a truncated stream is not a backup. ashlar never reads the stream: `tar -x` turns it
//! into a directory.
//!
//! The files are staged in a node directory, where they are as protected as the metadata itself.
//! They cannot be streamed as they arrive, because the whole attempt is repeated if a leader fails.

use crate::operator::Member;
use crate::recovery::backup::{MANIFEST, Manifest, save};
use anyhow::{Context, Result};
use ashlar_host::{Disk, File, Host, OpenMode};
use ashlar_meta::saved_name;
use ashlar_types::RangeId;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const READ_BUFFER_BYTES: usize = 1 << 20;

/// Saves the metadata of a member's cluster, and writes it to `to` once it is complete. Until then
/// it takes space in a node directory.
pub async fn send<W: Write + Send + 'static>(
    host: &Host,
    member: &Member,
    node_dir: &Path,
    to: W,
) -> Result<W> {
    let room = Room::take(host, node_dir)?;
    let manifest = save(host, member, &room.dir).await?;
    let sent = host.tasks.run_blocking(move || write_archive(&room, &manifest, to)).await;
    sent.context("cannot write the backup stream; the output is incomplete")
}

/// The staging directory. It is emptied on drop, or else by the next backup.
struct Room {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    _lock: Box<dyn Send + Sync>,
}

impl Room {
    fn take(host: &Host, node_dir: &Path) -> Result<Self> {
        let (dir, lock) = (node_dir.join("streaming"), node_dir.join("streaming.lock"));
        let lock = host.disk.lock(&lock).with_context(|| {
            format!("cannot lock {} (another backup may be in progress)", lock.display())
        })?;
        let room = Self { disk: host.disk.clone(), dir, _lock: lock };
        room.clear().with_context(|| format!("cannot empty {}", room.dir.display()))?;
        Ok(room)
    }

    fn clear(&self) -> io::Result<()> {
        if self.disk.exists(&self.dir) { self.disk.remove_dir_all(&self.dir) } else { Ok(()) }
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        if let Err(error) = self.clear() {
            let dir = self.dir.display();
            tracing::warn!(%dir, %error, "cannot remove temporary backup files");
        }
    }
}

fn write_archive<W: Write>(room: &Room, manifest: &Manifest, to: W) -> io::Result<W> {
    let mut archive = tar::Builder::new(to);
    let ranges = manifest.ranges.iter().map(|file| saved_name(RangeId(file.range)));
    for name in ranges.chain([MANIFEST.to_owned()]) {
        let file = room.disk.open(&room.dir.join(&name), OpenMode::Read)?;
        let header = header(&name, file.len()?, manifest.saved_ms / 1000)?;
        let content = FileReader { file, offset: 0 };
        archive.append(&header, io::BufReader::with_capacity(READ_BUFFER_BYTES, content))?;
    }
    let mut to = archive.into_inner()?;
    to.flush()?;
    Ok(to)
}

/// The header of a regular file that only its owner may read.
fn header(name: &str, bytes: u64, modified_seconds: u64) -> io::Result<tar::Header> {
    let mut header = tar::Header::new_ustar();
    header.set_path(name)?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(bytes);
    header.set_mtime(modified_seconds);
    header.set_cksum();
    Ok(header)
}

struct FileReader {
    file: Box<dyn File>,
    offset: u64,
}

impl io::Read for FileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers are those of other programs that write such archives.
    #[test]
    fn a_header_is_as_tar_writes_it() {
        let small = header("range-0.snapshot", 700, 5).unwrap();
        let block = small.as_bytes();
        assert_eq!(&block[..17], b"range-0.snapshot\0");
        assert_eq!(&block[124..148], b"00000001274\x0000000000005\0");
        assert_eq!(small.cksum().unwrap(), 0o10760);
        assert_eq!(&block[257..265], b"ustar\x0000");
        let large = header("range-1.snapshot", (1 << 33) + 1, 5).unwrap();
        assert_eq!(&large.as_bytes()[124..136], b"\x80\0\0\0\0\0\0\x02\0\0\0\x01");
    }
}
