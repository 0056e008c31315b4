//! Temporary disk space for slow uploads.
//!
//! All uploads share one file, in blocks, so the spool needs one descriptor. The file is created on first use and unlinked at
//! once. It is never synced: no spooled byte has been acknowledged. Each block is verified when it is read back (D5).

use ashlar_host::{File, Host};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

const BLOCK_BYTES: usize = 256 << 10;
/// The metadata shares the file system. The spool leaves it this much, and half of the remaining space.
const RESERVE_BYTES: u64 = 2 << 30;
const DISK_CALLS_MAX: usize = 16;
const DISK_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Spool {
    host: Host,
    dir: PathBuf,
    /// Locked on disk threads only.
    file: Mutex<Option<Arc<dyn File>>>,
    space: Mutex<Space>,
    disk_calls: Arc<Semaphore>,
}

#[derive(Default)]
struct Space {
    /// The offset after the last block.
    end: u64,
    free: Vec<u64>,
    /// Unused blocks that still take disk space.
    dirty: Vec<u64>,
    is_cleaning: bool,
}

impl Spool {
    pub(crate) fn new(host: Host, dir: PathBuf) -> Arc<Self> {
        let disk_calls = Arc::new(Semaphore::new(DISK_CALLS_MAX));
        Arc::new(Self { host, dir, file: Mutex::default(), space: Mutex::default(), disk_calls })
    }

    pub(crate) fn queue(self: &Arc<Self>) -> Queue {
        Queue { spool: Arc::clone(self), chunks: VecDeque::new() }
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let calling = async {
            let turn = Arc::clone(&self.disk_calls).acquire_owned().await;
            let call = move || {
                let _turn = turn;
                call()
            };
            self.host.tasks.run_at_disk(call).await
        };
        self.host.clock.timeout(DISK_TIMEOUT, calling).await.map_err(io::Error::other)?
    }

    fn file(&self) -> io::Result<Arc<dyn File>> {
        let mut file = self.file.lock();
        if let Some(file) = &*file {
            return Ok(Arc::clone(file));
        }
        let (disk, path) = (&self.host.disk, self.dir.join("upload-spool"));
        if disk.exists(&path) {
            disk.remove_file(&path)?;
        }
        let created = disk.create_private(&path)?;
        disk.remove_file(&path)?;
        Ok(Arc::clone(file.insert(created.into())))
    }

    fn allocate(self: Arc<Self>) -> io::Result<Arc<Block>> {
        let (file, free_bytes) = (self.file()?, self.host.disk.usage(&self.dir)?.free_bytes);
        let mut space = self.space.lock();
        let used_bytes = space.end - (space.free.len() * BLOCK_BYTES) as u64;
        if used_bytes + RESERVE_BYTES >= free_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let offset = space.free.pop().unwrap_or(space.end);
        space.end = space.end.max(offset + BLOCK_BYTES as u64);
        drop(space);
        Ok(Arc::new(Block { spool: self, file, offset }))
    }

    /// Returns the space of dirty blocks to the file system.
    fn clean(&self, file: &dyn File) {
        let mut space = self.space.lock();
        while let Some(offset) = space.dirty.pop() {
            drop(space);
            if let Err(error) = file.punch_hole(offset, BLOCK_BYTES as u64) {
                tracing::debug!(%error, "cannot free disk space of the upload spool");
            }
            space = self.space.lock();
            space.free.push(offset);
        }
        space.is_cleaning = false;
    }
}

/// A part of the file. Disk calls hold a reference, so the late write of a cancelled upload cannot hit a reused block.
struct Block {
    spool: Arc<Spool>,
    file: Arc<dyn File>,
    offset: u64,
}

impl Drop for Block {
    fn drop(&mut self) {
        let mut space = self.spool.space.lock();
        space.dirty.push(self.offset);
        if !std::mem::replace(&mut space.is_cleaning, true) {
            drop(space);
            let (spool, file) = (Arc::clone(&self.spool), Arc::clone(&self.file));
            self.spool.host.tasks.at_disk(Box::new(move || spool.clean(&*file)));
        }
    }
}

/// The spooled bytes of one upload, oldest first.
pub(crate) struct Queue {
    spool: Arc<Spool>,
    chunks: VecDeque<Chunk>,
}

struct Chunk {
    block: Arc<Block>,
    length: usize,
    crc: u32,
}

impl Queue {
    pub(crate) fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.length as u64).sum()
    }

    /// Moves `bytes` to the queue. After an error `bytes` holds the part that was not stored, and the queue may only be read.
    pub(crate) async fn push(&mut self, bytes: &mut Bytes) -> io::Result<()> {
        while !bytes.is_empty() {
            let Some(chunk) = self.chunks.back_mut().filter(|last| last.length < BLOCK_BYTES)
            else {
                let spool = Arc::clone(&self.spool);
                let block = self.spool.on_disk(|| spool.allocate()).await?;
                self.chunks.push_back(Chunk { block, length: 0, crc: 0 });
                continue;
            };
            let length = bytes.len().min(BLOCK_BYTES - chunk.length);
            let (block, part) = (Arc::clone(&chunk.block), bytes.slice(..length));
            let offset = block.offset + chunk.length as u64;
            self.spool.on_disk(move || block.file.write_at(&part, offset)).await?;
            chunk.crc = crc32c::crc32c_append(chunk.crc, &bytes.split_to(length));
            chunk.length += length;
        }
        Ok(())
    }

    /// Removes and returns the oldest block.
    pub(crate) async fn pop(&mut self) -> io::Result<Option<Bytes>> {
        let Some(Chunk { block, length, crc }) = self.chunks.pop_front() else { return Ok(None) };
        let mut bytes = vec![0; length];
        let read = move || {
            block.file.read_exact_at(&mut bytes, block.offset)?;
            if crc32c::crc32c(&bytes) != crc {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch"));
            }
            Ok(Some(bytes.into()))
        };
        self.spool.on_disk(read).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::streams::{SPOOL_DIR, host_with_disk};

    #[tokio::test(start_paused = true)]
    async fn damage_is_detected_and_blocks_are_reused() {
        let host = host_with_disk(1 << 40);
        let spool = Spool::new(host.clone(), SPOOL_DIR.into());
        let mut queue = spool.queue();
        queue.push(&mut vec![7; 3 * BLOCK_BYTES].into()).await.unwrap();
        assert!(host.disk.list(SPOOL_DIR.as_ref()).unwrap().is_empty());
        spool.file().unwrap().write_at(&[8], BLOCK_BYTES as u64).unwrap();
        assert_eq!(queue.pop().await.unwrap().unwrap(), vec![7; BLOCK_BYTES]);
        assert_eq!(queue.pop().await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        drop(queue);
        // Paused time advances only after the cleaner has finished.
        host.clock.sleep(Duration::from_secs(1)).await;
        spool.queue().push(&mut vec![9; 3 * BLOCK_BYTES].into()).await.unwrap();
        assert_eq!(spool.space.lock().end, 3 * BLOCK_BYTES as u64);
    }
}
