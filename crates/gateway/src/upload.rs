//! Moves a request body to the data nodes, holding memory only while the body arrives fast.
//!
//! | state | holds | ends when |
//! |---|---|---|
//! | direct | up to 4 MiB, and a connection and a space reservation for each shard | the client is slow and the gateway is busy |
//! | spooled | up to [`BATCH_BYTES`] of local disk, and nothing on data nodes | a batch is full, the client is fast, and memory is spare |
//!
//! Each full batch is written as one extent, at the speed of the cluster. Writing small extents from memory would need no disk,
//! but would leave the object fragmented permanently. Without a usable spool, an upload stays direct.

use crate::admission::{Permit, SlowStream};
use crate::cluster::{Cluster, Writer as _};
use crate::failure::translate;
use crate::fairness::ticket;
use crate::md5_lanes::BodyMd5;
use crate::spool::Queue;
use crate::store::Store;
use ashlar_s3::{Failure, Upload};
use ashlar_types::encryption::stored_length;
use ashlar_types::{BucketId, INLINE_BYTES_MAX};
use bytes::Bytes;
use std::pin::pin;
use std::time::Duration;

/// The default part size of most S3 clients, and so a usual extent size.
const BATCH_BYTES: u64 = 8 << 20;
/// A client is fast if it delivers this much within [`FAST_WITHIN`] of waiting for it.
const FAST_BYTES: usize = 1 << 20;
const FAST_WITHIN: Duration = Duration::from_secs(1);

/// One upload in progress.
pub(crate) struct Transfer<'a, C: Cluster> {
    store: &'a Store<C>,
    bucket: BucketId,
    class: Option<BucketId>,
    length: u64,
    md5: &'a mut BodyMd5,
    /// Created when it is first needed.
    writer: Option<Box<C::Writer>>,
    /// `None` if the upload must stay direct.
    queue: Option<Queue>,
    /// Set while the upload is spooled.
    spooled: Option<SlowStream>,
    memory: Option<Permit>,
    speed: Speed,
}

impl<'a, C: Cluster> Transfer<'a, C> {
    /// Reads `body` to its end and sends its shards. Returns the writer, and the memory to hold until the write is committed.
    pub(crate) async fn run(
        store: &'a Store<C>,
        (bucket, class): (BucketId, Option<BucketId>),
        body: &mut Upload,
        md5: &'a mut BodyMd5,
    ) -> Result<(C::Writer, Option<Permit>), Failure> {
        let (mut encryptor, speed) = (body.take_encryptor(), Speed::default());
        let length = if encryptor.is_some() { stored_length(body.length()) } else { body.length() };
        if let Some(encryptor) = &mut encryptor
            && length > INLINE_BYTES_MAX as u64
            && store.cluster.compresses_encrypted(bucket)
        {
            encryptor.enable_compression();
        }
        let may_spool = length > INLINE_BYTES_MAX as u64 && !body.is_copied();
        let queue = store.spool.as_ref().filter(|_| may_spool).map(|spool| spool.queue());
        let mut transfer = Self {
            store,
            bucket,
            class,
            length,
            md5,
            writer: None,
            queue,
            spooled: None,
            memory: None,
            speed,
        };
        transfer.start(body.is_held()).await?;
        while let Some(mut bytes) = transfer.receive(body).await? {
            // A copy never waits for its client, which would end its turn.
            if body.is_copied() {
                ticket::end_turn();
            }
            ticket::hold_turn().await;
            transfer.md5.update(&bytes).await;
            match &mut encryptor {
                Some(encryptor) => {
                    while let Some(frame) = encryptor.push(&mut bytes) {
                        transfer.write(frame).await?;
                    }
                }
                None => transfer.write(bytes).await?,
            }
            if transfer.spooled_bytes() >= BATCH_BYTES {
                transfer.flush().await?;
            }
        }
        if let Some(frame) = encryptor.and_then(|encryptor| encryptor.finish()) {
            transfer.write(frame).await?;
        }
        if transfer.spooled_bytes() > 0 || transfer.writer.is_none() {
            transfer.flush().await?;
        }
        let mut writer = transfer.writer.expect("a direct start or a flush has created the writer");
        if !body.is_length_exact() {
            writer.truncate().await.map_err(translate)?;
        }
        Ok((*writer, transfer.memory))
    }

    async fn start(&mut self, has_memory: bool) -> Result<(), Failure> {
        let admission = &self.store.admission;
        if self.queue.is_some() {
            self.memory = admission.spare(self.length, ticket::memory_share());
            if self.memory.is_none() {
                return self.suspend().await;
            }
        } else if !has_memory {
            self.memory = Some(admission.admit(self.length).await?);
        }
        self.resume(None).await
    }

    /// Waits for the next bytes, and switches to the spool if they come too slowly.
    async fn receive(&mut self, body: &mut Upload) -> Result<Option<Bytes>, Failure> {
        let (clock, mut next) = (&self.store.host.clock, pin!(body.next()));
        loop {
            let started = clock.now();
            let received = if self.queue.is_some() && self.spooled.is_none() {
                clock.timeout(FAST_WITHIN.saturating_sub(self.speed.waited), &mut next).await
            } else {
                Ok(next.as_mut().await)
            };
            self.speed.waited += clock.now() - started;
            if let Ok(received) = received {
                return Ok(received?.inspect(|bytes| self.speed.record(bytes.len())));
            }
            self.speed = Speed { is_slow: true, ..Speed::default() };
            if self.store.admission.is_busy() {
                self.suspend().await?;
            }
        }
    }

    async fn write(&mut self, mut bytes: Bytes) -> Result<(), Failure> {
        if let (Some(queue), Some(_)) = (&mut self.queue, &self.spooled) {
            let Err(error) = queue.push(&mut bytes).await else { return Ok(()) };
            tracing::warn!(%error, "cannot spool a slow upload; check the disk of the node directory");
            if self.memory.is_none() {
                self.memory = Some(self.store.admission.admit(self.length).await?);
            }
            self.resume(None).await?;
            self.queue = None;
        }
        let writer = self.writer.as_mut().expect("a direct upload has a writer");
        writer.write(bytes).await.map_err(translate)
    }

    fn spooled_bytes(&self) -> u64 {
        self.queue.as_ref().map_or(0, Queue::bytes)
    }

    /// Writes the spooled bytes to the data nodes.
    async fn flush(&mut self) -> Result<(), Failure> {
        let (admission, batch) = (&self.store.admission, self.spooled_bytes());
        if !self.speed.is_slow {
            self.memory = admission.spare(self.length, ticket::memory_share());
            if self.memory.is_some() {
                return self.resume(None).await;
            }
        }
        let _memory = admission.admit_batch(batch).await?;
        self.resume(Some(batch)).await?;
        self.suspend().await
    }

    /// Becomes direct and empties the spool. With `batch`, the extent ends after that many bytes.
    async fn resume(&mut self, batch: Option<u64>) -> Result<(), Failure> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None => {
                let writer = self.store.cluster.writer(self.bucket, self.length).await;
                let writer = self.writer.insert(Box::new(writer.map_err(translate)?));
                self.class.into_iter().for_each(|class| writer.set_storage_class(class));
                writer
            }
        };
        let (Some(queue), Some(_)) = (&mut self.queue, self.spooled.take()) else { return Ok(()) };
        writer.resume(batch).await.map_err(translate)?;
        let unreadable =
            |error| Failure::Unavailable(format!("cannot read the upload spool: {error}"));
        while let Some(bytes) = queue.pop().await.map_err(unreadable)? {
            writer.write(bytes).await.map_err(translate)?;
        }
        self.store.md5.attach(self.md5, self.length).await;
        Ok(())
    }

    /// Becomes spooled and releases the memory, unless the spool fails.
    async fn suspend(&mut self) -> Result<(), Failure> {
        self.spooled = Some(self.store.admission.slow_stream());
        self.md5.detach().await;
        if let Some(writer) = &mut self.writer {
            for bytes in writer.suspend().await.map_err(translate)? {
                self.write(bytes).await?;
            }
        }
        if self.spooled.is_some() {
            self.memory = None;
        }
        Ok(())
    }
}

/// The client's speed. Time spent waiting for the cluster does not count.
#[derive(Default)]
struct Speed {
    waited: Duration,
    bytes: usize,
    is_slow: bool,
}

impl Speed {
    fn record(&mut self, bytes: usize) {
        self.bytes += bytes;
        let is_slow = self.waited >= FAST_WITHIN;
        self.is_slow |= is_slow;
        if self.bytes >= FAST_BYTES {
            *self = Self { is_slow, ..Self::default() };
        }
    }
}
