//! Streams an object to a client, holding memory in proportion to the client's speed.
//!
//! A download buffers at most its *allowance*. The allowance doubles when the client consumes it within [`GROW_WITHIN`] and memory
//! is spare. If the client needs more than [`SHRINK_AFTER`], the allowance shrinks and the buffered data is dropped, to be read
//! again later. The minimum allowance is always granted, so the admission never refuses a download.

use crate::admission::{Admission, Permit, STREAM_BYTES_MAX, SlowStream};
use crate::cluster::Reader;
use crate::failure::translate;
use crate::fairness::ticket;
use ashlar_client::ReadAhead;
use ashlar_host::{Clock, Host, Monotonic, TaskHandle, TaskKind, Tasks};
use ashlar_s3::{Content, Failure};
use bytes::Bytes;
use futures::StreamExt as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};

const GROW_WITHIN: Duration = Duration::from_millis(250);
const SHRINK_AFTER: Duration = Duration::from_secs(2);
const REVIEW_EVERY: Duration = Duration::from_secs(1);
/// The largest allowance below full read-ahead.
const WINDOW_BYTES_MAX: u64 = 1 << 20;

/// The `length` bytes of `reader`.
pub(crate) fn stream(
    host: &Host,
    admission: &Arc<Admission>,
    reader: impl Reader,
    length: u64,
) -> Content {
    let mut download = Download {
        reader,
        admission: Arc::clone(admission),
        account_memory: ticket::memory_share(),
        clock: Arc::clone(&host.clock),
        length,
        remaining: length,
        allowance: 0,
        memory: None,
        in_flight: None,
        slow: None,
        consumed: 0,
        waited: Duration::ZERO,
        waiting_since: host.clock.now(),
    };
    if !admission.expects_fast_download() || !download.resize(STREAM_BYTES_MAX) {
        download.resize(0);
    }
    let download = Arc::new(Mutex::new(download));
    // A short download usually ends with its first frame, and then needs no task.
    let reviewer =
        (length > WINDOW_BYTES_MAX).then(|| Reviewer::start(&host.tasks, &host.clock, &download));
    let next = |(download, mut reviewer, tasks): (Arc<Mutex<Download<_>>>, Option<Reviewer>, _)| async move {
        let mut locked = download.lock().await;
        let bytes = locked.next().await?;
        if locked.remaining > 0 {
            reviewer.get_or_insert_with(|| Reviewer::start(&tasks, &locked.clock, &download));
        }
        drop(locked);
        Ok(bytes.map(|bytes| (bytes, (download, reviewer, tasks))))
    };
    futures::stream::try_unfold((download, reviewer, Arc::clone(&host.tasks)), next).boxed()
}

struct Download<R> {
    reader: R,
    admission: Arc<Admission>,
    account_memory: Option<Arc<Semaphore>>,
    clock: Arc<dyn Clock>,
    length: u64,
    remaining: u64,
    allowance: u64,
    /// `None` at the minimum allowance.
    memory: Option<Permit>,
    /// With full read-ahead: the memory for large frames that the connection has not written yet. The frames keep it alive.
    in_flight: Option<Arc<Permit>>,
    slow: Option<SlowStream>,
    /// The bytes consumed and the time spent waiting for the client, since the allowance was last evaluated.
    consumed: u64,
    waited: Duration,
    waiting_since: Monotonic,
}

impl<R: Reader> Download<R> {
    async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        self.review();
        let _account_turn = ticket::take_turn().await;
        let (ahead, _turn) = match self.allowance {
            STREAM_BYTES_MAX => (ReadAhead::Full, None),
            bytes if self.reader.has_buffered() => (ReadAhead::Bytes(bytes), None),
            bytes => (ReadAhead::Bytes(bytes), Some(self.admission.window_turn().await)),
        };
        let Some(bytes) = self.reader.next(ahead).await.map_err(translate)? else {
            return Ok(None);
        };
        self.consumed += bytes.len() as u64;
        self.remaining = self.remaining.saturating_sub(bytes.len() as u64);
        if self.remaining == 0 && self.slow.is_none() {
            self.admission.record_fast_download(self.length);
        }
        self.waiting_since = self.clock.now();
        Ok(Some(match &self.in_flight {
            Some(memory) => holding(bytes, Arc::clone(memory)),
            None => bytes,
        }))
    }

    /// Adjusts the allowance to the client's speed.
    fn review(&mut self) {
        let now = self.clock.now();
        self.waited += now - std::mem::replace(&mut self.waiting_since, now);
        if self.waited >= SHRINK_AFTER {
            self.slow.get_or_insert_with(|| self.admission.slow_stream());
            if self.memory.take().is_some() {
                self.reader.release();
                let smaller = (self.consumed / 4).next_power_of_two().min(WINDOW_BYTES_MAX);
                self.resize(0);
                self.resize(smaller);
            } else if self.consumed == 0 {
                self.reader.release_frame();
            }
        } else if self.consumed < self.allowance {
            return;
        } else if self.waited > GROW_WITHIN {
            if self.allowance < STREAM_BYTES_MAX {
                self.slow.get_or_insert_with(|| self.admission.slow_stream());
            }
        } else if self.allowance < WINDOW_BYTES_MAX {
            self.resize(2 * self.allowance);
        } else if self.allowance < STREAM_BYTES_MAX {
            self.resize(STREAM_BYTES_MAX);
        }
        (self.consumed, self.waited) = (0, Duration::ZERO);
    }

    /// Sets the allowance. Returns `false`, and changes nothing, if the memory is not spare.
    fn resize(&mut self, allowance: u64) -> bool {
        let minimum = self.admission.window_bytes_min();
        if allowance <= minimum {
            (self.allowance, self.memory, self.in_flight) = (minimum, None, None);
            return true;
        }
        let Some(mut memory) =
            self.admission.spare(allowance.min(self.remaining), self.account_memory.clone())
        else {
            return false;
        };
        if allowance == STREAM_BYTES_MAX {
            self.in_flight = memory.split_quarter().map(Arc::new);
            self.slow = None;
        }
        (self.allowance, self.memory) = (allowance, Some(memory));
        true
    }
}

/// A task that reviews a download periodically, because nothing polls the stream while the client's socket is full.
struct Reviewer(TaskHandle);

impl Reviewer {
    fn start(
        tasks: &Arc<dyn Tasks>,
        clock: &Arc<dyn Clock>,
        download: &Arc<Mutex<Download<impl Reader>>>,
    ) -> Self {
        let (clock, download) = (Arc::clone(clock), Arc::downgrade(download));
        let reviewing = async move {
            loop {
                clock.sleep(REVIEW_EVERY).await;
                let Some(download) = download.upgrade() else { return };
                // A locked download is waiting for the cluster, not for the client.
                if let Ok(mut download) = download.try_lock() {
                    download.review();
                }
            }
        };
        Self(tasks.spawn(TaskKind::Request("download"), Box::pin(reviewing)))
    }
}

impl Drop for Reviewer {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The same bytes, which keep `guard` alive until they are dropped.
pub(crate) fn holding(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Owner<G>(Bytes, G);

    impl<G> AsRef<[u8]> for Owner<G> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    Bytes::from_owner(Owner(bytes, guard))
}
