//! Writes audit events to a file, one JSON object per line, without delaying requests.

mod file;
#[cfg(test)]
mod tests;

use crate::config::AuditLogConfig;
use anyhow::{Context as _, Result};
use ashlar_admin::Readiness;
use ashlar_host::Host;
use ashlar_s3::audit::{AuditLog, Event};
use ashlar_types::NodeId;
use file::LogFile;
use parking_lot::Mutex;
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;

/// While the file cannot be written, events beyond this are dropped and counted.
const BUFFER_BYTES: usize = 32 << 20;
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
const LAST_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct AuditWriter {
    host: Host,
    node: String,
    buffer: Mutex<Buffer>,
    file: Mutex<LogFile>,
}

#[derive(Default)]
struct Buffer {
    lines: Vec<u8>,
    dropped: u64,
}

#[derive(Serialize)]
struct Line<'a, T> {
    time: String,
    node: &'a str,
    #[serde(flatten)]
    fields: T,
}

impl AuditWriter {
    /// Returns `None` if no file is configured, and fails if it is not writable.
    pub(crate) fn open(
        host: &Host,
        config: &AuditLogConfig,
        node: NodeId,
    ) -> Result<Option<Arc<Self>>> {
        let Some(path) = &config.file else { return Ok(None) };
        let (disk, max_bytes, keep) =
            (Arc::clone(&host.disk), config.file_bytes_max, config.files_kept);
        let file = LogFile { disk, path: path.clone(), max_bytes, keep };
        file.append(&[]).with_context(|| {
            format!("cannot write the audit log {} (admin.audit_log.file must be in an existing, writable directory)", path.display())
        })?;
        let (host, node) = (host.clone(), node.to_string());
        Ok(Some(Arc::new(Self { host, node, buffer: Mutex::default(), file: Mutex::new(file) })))
    }

    pub(crate) fn log(self: Arc<Self>) -> AuditLog {
        AuditLog::new(move |event| self.record(event))
    }

    fn record(&self, event: &Event<'_>) {
        let line = self.line(event);
        let mut buffer = self.buffer.lock();
        if buffer.lines.len() < BUFFER_BYTES {
            buffer.lines.extend(line);
        } else {
            buffer.dropped += 1;
            metrics::counter!("ashlar_audit_log_dropped_total").increment(1);
        }
    }

    fn line(&self, fields: impl Serialize) -> Vec<u8> {
        let now = self.host.clock.wall_ms().try_into().unwrap_or_default();
        let time = format!("{:.3}", jiff::Timestamp::from_millisecond(now).unwrap_or_default());
        let mut line = serde_json::to_vec(&Line { time, node: &self.node, fields })
            .expect("events have only string keys");
        line.push(b'\n');
        line
    }

    /// Writes the buffered events. They stay in the buffer if that fails.
    fn write(&self) -> std::io::Result<()> {
        let file = self.file.lock();
        let Buffer { mut lines, dropped } = std::mem::take(&mut *self.buffer.lock());
        let length = lines.len();
        if dropped > 0 {
            lines.extend(self.line(serde_json::json!({ "dropped_events": dropped })));
        }
        file.append(&lines).inspect_err(|_| {
            lines.truncate(length);
            let mut buffer = self.buffer.lock();
            let newer = std::mem::replace(&mut buffer.lines, lines);
            buffer.dropped += dropped;
            if length < BUFFER_BYTES {
                buffer.lines.extend(newer);
            } else {
                let count = newer.iter().filter(|&&byte| byte == b'\n').count() as u64;
                buffer.dropped += count;
                metrics::counter!("ashlar_audit_log_dropped_total").increment(count);
            }
        })
    }

    async fn flush(self: &Arc<Self>) -> std::io::Result<()> {
        let writer = Arc::clone(self);
        self.host.tasks.run_at_disk(move || writer.write()).await
    }

    pub(crate) async fn run(self: Arc<Self>, readiness: Readiness) {
        loop {
            self.host.clock.sleep(FLUSH_INTERVAL).await;
            if !self.buffer.lock().lines.is_empty() {
                let problem = self.flush().await.err().map(|error| {
                    format!(
                        "cannot write admin.audit_log.file: {error}; check its permissions and free space"
                    )
                });
                readiness.remark("audit log", problem);
            }
        }
    }

    /// Writes the last events, after the ports have closed.
    pub(crate) async fn close(self: Arc<Self>) {
        if !matches!(self.host.clock.timeout(LAST_FLUSH_TIMEOUT, self.flush()).await, Ok(Ok(()))) {
            tracing::error!("cannot write admin.audit_log.file: the last events are lost");
        }
    }
}
