//! Buffers a gateway's access log records, and writes them as objects.
//!
//! Records stay in memory until they are written, so a crash loses them. When the buffer is full, new records are dropped and
//! counted: logging never delays a request.

use ashlar_host::{Host, Monotonic};
use ashlar_s3::access_log::AccessLog;
use ashlar_s3::time_text::timestamp;
use ashlar_s3::{Code, Delivery, S3Service};
use ashlar_types::access_log::{KeyFormat, Logging};
use ashlar_types::identity::account_of_owner;
use ashlar_types::metering::DAY_MS;
use ashlar_types::{Bucket, BucketId, BucketName};
use bytes::Bytes;
use futures::StreamExt as _;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

const SERVICE: &str = "logging.s3.amazonaws.com";
const BUFFER_BYTES_MAX: usize = 64 << 20;
const ACCOUNT_BYTES_MAX: usize = 16 << 20;
/// An account's batches are written early when they reach this size together.
const FLUSH_BYTES: usize = 4 << 20;
/// An estimate of the memory of an empty batch.
const BATCH_BYTES: usize = 2048;
const WRITES_AT_ONCE: usize = 8;
/// A batch that cannot be written for a temporary reason is kept this long.
const RETRY_FOR: Duration = Duration::from_secs(15 * 60);
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
const WRITTEN: &str = "written";

/// The access logs of one gateway. Clones share them.
#[derive(Clone)]
pub struct AccessLogs(Arc<Shared>);

struct Shared {
    host: Host,
    service: S3Service,
    region: String,
    buffer: Mutex<Buffer>,
    has_records: Notify,
    is_full: Notify,
    flushing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Buffer {
    open: BTreeMap<BucketId, Batch>,
    closed: Vec<Batch>,
    /// The bytes of each account's batches: those that were added since the last flush, and all.
    accounts: BTreeMap<String, (usize, usize)>,
    bytes: usize,
}

/// The records of one bucket, for one destination and one day.
struct Batch {
    source: BucketName,
    account: String,
    logging: Logging,
    day: u64,
    lines: String,
    records: u64,
    attempts: Option<Attempts>,
}

/// The writes of one batch.
struct Attempts {
    /// A retry must not duplicate the records under another key.
    key: String,
    began: Monotonic,
    /// Whether a write has ended with an unknown outcome.
    may_exist: bool,
}

impl Attempts {
    /// The final outcome after a write with this error, or `None` if the write must be repeated.
    fn outcome(&mut self, error: Option<Code>, now: Monotonic) -> Option<&'static str> {
        self.may_exist |= error == Some(Code::InternalError);
        match error {
            // The key is random, so an existing object comes from an earlier attempt.
            None | Some(Code::PreconditionFailed) => Some(WRITTEN),
            Some(code) if code.status().is_server_error() && now - self.began < RETRY_FOR => None,
            Some(_) if self.may_exist => Some("unknown"),
            Some(_) => Some("failed"),
        }
    }
}

impl AccessLog for AccessLogs {
    fn append(&self, bucket: &Bucket, logging: &Logging, time_ms: u64, line: &str) {
        let (account, id, day) =
            (account_of_owner(&bucket.owner), bucket.row.bucket, time_ms / DAY_MS);
        let buffer = &mut *self.0.buffer.lock();
        let continues =
            buffer.open.get(&id).is_some_and(|it| it.logging == *logging && it.day == day);
        let Some(unflushed) =
            buffer.reserve(account, line.len() + usize::from(!continues) * BATCH_BYTES)
        else {
            return count("dropped", 1);
        };
        if !continues {
            buffer.closed.extend(buffer.open.remove(&id));
            self.0.has_records.notify_one();
        }
        let batch = buffer.open.entry(id).or_insert_with(|| Batch {
            source: bucket.name.clone(),
            account: account.to_owned(),
            logging: logging.clone(),
            day,
            lines: String::new(),
            records: 0,
            attempts: None,
        });
        batch.lines.push_str(line);
        batch.records += 1;
        if unflushed >= FLUSH_BYTES {
            self.0.is_full.notify_one();
        }
    }
}

impl AccessLogs {
    /// Log objects are written through `service`. `region` appears in partitioned keys.
    pub fn new(host: &Host, service: S3Service, region: &str) -> Self {
        Self(Arc::new(Shared {
            host: host.clone(),
            service,
            region: region.to_owned(),
            buffer: Mutex::default(),
            has_records: Notify::new(),
            is_full: Notify::new(),
            flushing: tokio::sync::Mutex::default(),
        }))
    }

    /// Writes records at most `interval` after their arrival, if the destination is available.
    pub async fn run(self, interval: Duration) {
        let (clock, mut next) = (&self.0.host.clock, None);
        loop {
            if self.0.buffer.lock().bytes == 0 {
                self.0.has_records.notified().await;
                next = None;
                continue;
            }
            let due = *next.get_or_insert_with(|| clock.now() + interval);
            let is_due = clock.timeout(due - clock.now(), self.0.is_full.notified()).await.is_err();
            next = next.filter(|_| !is_due);
            self.flush(is_due).await;
        }
    }

    /// Writes the buffered records, if that takes less than the timeout.
    pub async fn flush_before_stop(&self) {
        if self.0.buffer.lock().bytes > 0 {
            let _reported_later = self.0.host.clock.timeout(STOP_TIMEOUT, self.flush(true)).await;
        }
    }

    /// Reports the records for which a stopped node has no acknowledgement.
    pub fn report_unwritten(&self) {
        let bytes = self.0.buffer.lock().bytes;
        if bytes > 0 {
            tracing::warn!(
                bytes,
                "the last access log records may not have been written before the stop"
            );
        }
    }

    /// Writes all batches, or only those of the accounts that have many new records.
    async fn flush(&self, all: bool) {
        let _only_flush = self.0.flushing.lock().await;
        let batches = self.0.buffer.lock().take(all);
        let write = |batch| Box::pin(self.write(batch));
        futures::stream::iter(batches).for_each_concurrent(WRITES_AT_ONCE, write).await;
    }

    async fn write(&self, mut batch: Batch) {
        let (began, earlier) = (self.0.host.clock.now(), batch.attempts.take());
        let first = || Attempts { key: self.new_key(&batch), began, may_exist: false };
        let mut attempts = earlier.unwrap_or_else(first);
        let mut delivery =
            Delivery::new(SERVICE, &batch.account, &batch.source, &batch.logging.bucket);
        delivery.only_if_absent = true;
        let content = Bytes::copy_from_slice(batch.lines.as_bytes());
        let error =
            self.0.service.deliver(&delivery, &attempts.key, "text/plain", content).await.err();
        let Some(outcome) = attempts.outcome(error.as_ref().map(|it| it.code), began) else {
            return self.0.buffer.lock().closed.push(Batch { attempts: Some(attempts), ..batch });
        };
        if let Some(error) = error.filter(|_| outcome != WRITTEN) {
            let (bucket, records, error) = (&batch.source, batch.records, error.to_string());
            tracing::warn!(%bucket, records, outcome, error, "cannot write an access log; discarding its records");
        }
        count(outcome, batch.records);
        self.0.buffer.lock().release(&batch.account, batch.lines.len() + BATCH_BYTES);
    }

    fn new_key(&self, Batch { source, account, logging, day, .. }: &Batch) -> String {
        let Shared { host, region, .. } = &*self.0;
        let is_by_event = logging.key_format == Some(KeyFormat::ByEventTime);
        let time = timestamp(if is_by_event { day * DAY_MS } else { host.clock.wall_ms() });
        let folder = match logging.key_format {
            None | Some(KeyFormat::Simple) => String::new(),
            Some(_) => format!("{account}/{region}/{source}/{}/", time.strftime("%Y/%m/%d")),
        };
        let (time, unique) = (time.strftime("%Y-%m-%d-%H-%M-%S"), host.random.next_u64());
        format!("{}{folder}{time}-{unique:016X}", logging.prefix)
    }
}

impl Buffer {
    /// Returns the account's bytes since its last flush, or `None` if the bytes do not fit.
    ///
    /// An account never gets more than stays free, so accounts with unavailable destinations leave space for the others.
    fn reserve(&mut self, account: &str, bytes: usize) -> Option<usize> {
        let (new, held) = self.accounts.get(account).copied().unwrap_or_default();
        let free = BUFFER_BYTES_MAX.saturating_sub(self.bytes + bytes);
        if held + bytes > free.min(ACCOUNT_BYTES_MAX) {
            return None;
        }
        self.bytes += bytes;
        self.accounts.insert(account.to_owned(), (new + bytes, held + bytes));
        Some(new + bytes)
    }

    fn release(&mut self, account: &str, bytes: usize) {
        self.bytes -= bytes;
        if let Some((new, held)) = self.accounts.remove(account).filter(|it| it.1 > bytes) {
            self.accounts.insert(account.to_owned(), (new, held - bytes));
        }
    }

    fn take(&mut self, all: bool) -> Vec<Batch> {
        let is_due = |new: usize| all || new >= FLUSH_BYTES;
        let is_taken = |it: &Batch| self.accounts.get(&it.account).is_some_and(|it| is_due(it.0));
        let mut taken: Vec<_> = self.closed.extract_if(.., |batch| is_taken(batch)).collect();
        taken.extend(self.open.extract_if(.., |_, batch| is_taken(batch)).map(|(_, batch)| batch));
        self.accounts.values_mut().filter(|it| is_due(it.0)).for_each(|it| it.0 = 0);
        taken
    }
}

fn count(outcome: &'static str, records: u64) {
    metrics::counter!("ashlar_access_log_records_total", "outcome" => outcome).increment(records);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_with_a_backlog_leave_space_for_others() {
        let mut buffer = Buffer::default();
        assert_eq!(buffer.reserve("a", ACCOUNT_BYTES_MAX), Some(ACCOUNT_BYTES_MAX));
        assert_eq!(buffer.reserve("a", 1), None);
        for account in ["b", "c", "d", "e", "f", "g"] {
            while buffer.reserve(account, 1 << 10).is_some() {}
        }
        assert!(buffer.bytes <= BUFFER_BYTES_MAX);
        assert_eq!(buffer.reserve("new", 100 << 10), Some(100 << 10));
        assert_eq!(buffer.reserve("g", 1 << 10), None);
        buffer.release("a", ACCOUNT_BYTES_MAX);
        assert!(buffer.reserve("g", 1 << 10).is_some() && !buffer.accounts.contains_key("a"));
    }

    #[test]
    fn a_write_that_may_have_succeeded_never_counts_as_failed() {
        let (unknown, unavailable) = (Some(Code::InternalError), Some(Code::ServiceUnavailable));
        for (first, last, expected) in [
            (unavailable, None, WRITTEN),
            (unavailable, unavailable, "failed"),
            (unavailable, Some(Code::AccessDenied), "failed"),
            (unavailable, unknown, "unknown"),
            (unknown, unavailable, "unknown"),
            (unknown, Some(Code::AccessDenied), "unknown"),
            (unknown, Some(Code::PreconditionFailed), WRITTEN),
        ] {
            let began = Monotonic::default();
            let mut attempts = Attempts { key: String::new(), began, may_exist: false };
            assert_eq!(attempts.outcome(first, began), None);
            assert_eq!(attempts.outcome(last, began + RETRY_FOR), Some(expected));
        }
    }
}
