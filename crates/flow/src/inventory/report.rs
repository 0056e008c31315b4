//! One attempt at a report: it claims the run, lists the bucket into data files, and writes the manifest last.

mod batch;

use super::files::{self, Cells, DataFile};
use crate::batches::Lost;
use crate::notify::printable;
use anyhow::{Result, ensure};
use ashlar_client::{Client, Failure};
use ashlar_control::worker::work::Work;
use ashlar_gateway::migration::Settler;
use ashlar_host::Host;
use ashlar_s3::inventory::{Column, Row, Value, columns, folder, listed_kinds};
use ashlar_s3::time_text::timestamp;
use ashlar_s3::{Delivery, S3Error, S3Service};
use ashlar_types::bucket_inventory::{Calendar, Inventory, Report, Run, Runs};
use ashlar_types::identity::account_of_owner;
use ashlar_types::{
    Bucket, ListObjects, ListVersions, PAGE_ENTRIES_MAX, Page, VersionName, Versioning, WorkKind,
};
use bytes::Bytes;
use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const SERVICE: &str = "s3.amazonaws.com";
/// Rows are encoded when they take this much memory, and a file is written when it reaches the same size.
const CHUNK_BYTES: usize = 16 << 20;
const MINUTE_MS: u64 = 60_000;
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The parts of a node that reports need.
#[derive(Clone)]
pub struct Reporter {
    pub(super) host: Host,
    pub(super) client: Client,
    pub(super) work: Work,
    service: S3Service,
    migrations: Arc<dyn Settler>,
}

/// The rows that are listed, and an estimate of all.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) done: AtomicU64,
    pub(super) total: AtomicU64,
}

/// Another attempt has claimed the run, or the configuration has changed.
#[derive(Debug, thiserror::Error)]
#[error("the attempt was superseded")]
struct Superseded;

struct Attempt<'a> {
    reporter: &'a Reporter,
    bucket: &'a Bucket,
    id: &'a str,
    inventory: &'a Inventory,
    /// The state that the claim has stored.
    run: Run,
    columns: Vec<&'static Column>,
    folder: String,
}

/// The key and version after which a listing continues.
type Position = (Vec<u8>, Option<VersionName>);

/// The rows of one data file.
#[derive(Clone, Serialize, Deserialize)]
struct FilePlan {
    number: usize,
    after: Position,
    /// The file ends with the page that reaches this key, unless it is full before.
    end: Option<Vec<u8>>,
}

impl FilePlan {
    fn continues_at(&self, (key, _): &Position) -> bool {
        self.end.as_ref().is_none_or(|end| key < end)
    }
}

/// A data file, and where the next one starts.
type WrittenFile = (ManifestEntry, Option<Position>);

#[derive(Serialize, Deserialize)]
struct ManifestEntry {
    key: String,
    size: usize,
    #[serde(rename = "MD5checksum")]
    md5: String,
}

impl Reporter {
    /// Reports are written through `service`, and appear as a job in `work`.
    pub fn new(
        host: &Host,
        client: Client,
        service: S3Service,
        migrations: Arc<dyn Settler>,
        work: Work,
    ) -> Self {
        Self { host: host.clone(), client, work, service, migrations }
    }

    /// Removes the state of deleted configurations, and runs the configuration `id` if it is still due.
    pub(super) async fn run(
        &self,
        bucket: &Bucket,
        id: Option<&str>,
        calendar: Option<Calendar>,
        progress: &Progress,
    ) -> Result<()> {
        let inventories = self.client.prune_inventory_runs(bucket).await?;
        let (started_ms, random) = (self.client.write_time_ms(), self.host.random.next_u64());
        let wanted = id.and_then(|id| inventories.get_key_value(id));
        let claim = |runs: &mut Runs| {
            let (id, inventory) = wanted?;
            let run = runs.entry(id.clone()).or_default();
            let is_due = run.is_pending() || calendar.is_some_and(|it| inventory.is_due(run, it));
            is_due.then(|| {
                (run.attempt, run.minute) =
                    (Some(random), (started_ms / MINUTE_MS).max(run.minute + 1));
                run.clone()
            })
        };
        let Some((id, inventory)) = wanted else { return Ok(()) };
        let Some(run) = self.client.change_inventory_runs(bucket, claim).await? else {
            return Ok(());
        };
        let attempt = Attempt::new(self, bucket, id, inventory, run);
        match Box::pin(attempt.write(started_ms, progress)).await {
            Err(error) if error.is::<Superseded>() => attempt.release().await,
            // The lost batch may still write its file, so this attempt can neither repeat nor omit it.
            Err(error) if error.is::<Lost>() => {
                tracing::info!(bucket = %bucket.name, %id, %error, "an inventory report starts again");
                attempt.release().await
            }
            result => attempt.record(result).await,
        }
    }
}

impl<'a> Attempt<'a> {
    fn new(
        reporter: &'a Reporter,
        bucket: &'a Bucket,
        id: &'a str,
        inventory: &'a Inventory,
        run: Run,
    ) -> Self {
        let (columns, folder) = (columns(inventory), folder(&bucket.name, id, inventory));
        Self { reporter, bucket, id, inventory, run, columns, folder }
    }

    async fn write(&self, started_ms: u64, progress: &Progress) -> Result<Report> {
        let usage = self.reporter.client.usage(self.bucket.row.bucket).await?;
        progress.total.store(usage.objects, Ordering::Relaxed);
        let files = self.write_files(progress).await?;
        let time = timestamp(self.run.minute * MINUTE_MS);
        let manifest = format!("{}{}/manifest", self.folder, time.strftime("%Y-%m-%dT%H-%MZ"));
        let document = serde_json::to_vec_pretty(&json!({
            "sourceBucket": self.bucket.name.as_str(),
            "destinationBucket": format!("arn:aws:s3:::{}", self.inventory.destination),
            "version": "2016-11-30",
            "creationTimestamp": started_ms.to_string(),
            "fileFormat": if self.inventory.is_parquet { "Parquet" } else { "CSV" },
            "fileSchema": files::schema(&self.columns, self.inventory.is_parquet),
            "files": files,
        }))?;
        let links: String = files.iter().map(|file| self.url(&file.key) + "\n").collect();
        let hive =
            format!("{}hive/dt={}/symlink.txt", self.folder, time.strftime("%Y-%m-%d-%H-%M"));
        let checksum = hex::encode(Md5::digest(&document));
        self.put(&hive, "text/plain", links.into()).await?;
        self.put(&format!("{manifest}.json"), "application/json", document.into()).await?;
        self.put(&format!("{manifest}.checksum"), "text/plain", checksum.into()).await?;
        let mut report = Report::default();
        (report.started_ms, report.rows) = (started_ms, progress.done.load(Ordering::Relaxed));
        report.manifest = self.url(&format!("{manifest}.json"));
        report.files = self.url(&self.file_key("*"));
        Ok(report)
    }

    /// An empty bucket has one empty file, so that a query finds the columns.
    async fn write_files(&self, progress: &Progress) -> Result<Vec<ManifestEntry>> {
        let (mut files, mut next) = (Vec::new(), Some((Vec::new(), None)));
        while let Some(after) = next {
            let (file, rest) = Box::pin(self.next_batch(files.len(), after, progress)).await?;
            files.push(file);
            next = rest;
        }
        Ok(files)
    }

    async fn write_file(&self, plan: FilePlan, progress: &Progress) -> Result<WrittenFile> {
        let (tasks, mut next) = (&self.reporter.host.tasks, Some(plan.after.clone()));
        let mut file = DataFile::new(&self.columns, self.inventory.is_parquet)?;
        while file.bytes() < CHUNK_BYTES && next.as_ref().is_some_and(|at| plan.continues_at(at)) {
            let rows = self.next_rows(&plan, &mut next, progress).await?;
            file = tasks.run_blocking(move || file.append(&rows).map(|()| file)).await?;
        }
        let finish = || file.finish().map(|bytes| (hex::encode(Md5::digest(&bytes)), bytes));
        let (md5, bytes) = tasks.run_blocking(finish).await?;
        let (key, size) = (self.file_key(&format!("{:05}", plan.number)), bytes.len());
        self.put(&key, "application/octet-stream", bytes.into()).await?;
        Ok((ManifestEntry { key, size, md5 }, next))
    }

    /// Lists one chunk after the key and version in `next`, and advances that.
    async fn next_rows(
        &self,
        plan: &FilePlan,
        next: &mut Option<Position>,
        progress: &Progress,
    ) -> Result<Vec<Cells>> {
        let (name, account) = (self.bucket.name.as_str(), account_of_owner(&self.bucket.owner));
        let has_acls = self.reporter.client.has_acls(self.bucket).await?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some((key, version)) =
            next.take_if(|at| bytes < CHUNK_BYTES && plan.continues_at(at))
        {
            while self.reporter.work.is_paused(WorkKind::Inventory, None) {
                self.reporter.host.clock.sleep(RETRY_DELAY).await;
            }
            let mut page = self.retrying(|| self.page(&key, version)).await?;
            let last = page.entries.iter().flatten().last().filter(|_| page.more);
            *next = last.map(Row::position).map(|(key, version)| (key.to_vec(), version));
            for row in page.entries.iter_mut().flatten() {
                if has_acls {
                    row.conceal_unless_owned_by(account);
                }
                let cells: Cells =
                    self.columns.iter().map(|it| it.value(row, name, account)).collect();
                bytes += cells.iter().map(cell_bytes).sum::<usize>();
                rows.push(cells);
            }
            progress.done.fetch_add(page.entries.len() as u64, Ordering::Relaxed);
        }
        Ok(rows)
    }

    async fn page(
        &self,
        after: &[u8],
        after_version: Option<VersionName>,
    ) -> Result<Page<Option<Row>>> {
        let (client, kinds) = (&self.reporter.client, listed_kinds(&self.columns));
        ensure!(
            !self.reporter.migrations.is_migrating(self.bucket),
            "the bucket has no inventory until its migration has finished"
        );
        let (bucket, bucket_epoch, limit) =
            (self.bucket.row.bucket, self.bucket.row.epoch, PAGE_ENTRIES_MAX);
        let prefix = self.inventory.prefix.clone().unwrap_or_default().into_bytes();
        let (delimiter, after) = (None, after.to_vec());
        if self.inventory.has_versions && self.bucket.row.versioning != Versioning::Off {
            let list = ListVersions {
                bucket,
                bucket_epoch,
                prefix,
                delimiter,
                after,
                after_version,
                limit,
            };
            return Ok(client.list_versions_with(list, &kinds).await?.map(Row::of_version));
        }
        let list = ListObjects { bucket, bucket_epoch, prefix, delimiter, after, limit };
        Ok(client.list_with(list, &kinds).await?.map(Row::of_object))
    }

    /// Writes an object, unless the attempt was superseded.
    async fn put(&self, key: &str, content_type: &str, content: Bytes) -> Result<()> {
        let Reporter { client, service, .. } = self.reporter;
        let account = account_of_owner(&self.bucket.owner);
        let mut delivery =
            Delivery::new(SERVICE, account, &self.bucket.name, &self.inventory.destination);
        delivery.encryption.clone_from(&self.inventory.encryption);
        self.retrying(|| async {
            let runs = client.inventory_runs(self.bucket).await?;
            let is_current = runs.get(self.id).is_some_and(|run| run.attempt == self.run.attempt)
                && client.bucket_inventories(self.bucket).await?.get(self.id)
                    == Some(self.inventory);
            ensure!(is_current, Superseded);
            Ok(service.deliver(&delivery, key, content_type, content.clone()).await?)
        })
        .await
    }

    /// A short outage must not discard the work that is done.
    async fn retrying<T, F: Future<Output = Result<T>>>(&self, step: impl Fn() -> F) -> Result<T> {
        for _ in 1..ATTEMPTS_MAX {
            match step().await {
                Err(error) if is_temporary(&error) => {
                    self.reporter.host.clock.sleep(RETRY_DELAY).await;
                }
                result => return result,
            }
        }
        step().await
    }

    /// The run starts again only if it is still requested or due.
    async fn release(&self) -> Result<()> {
        let release = |runs: &mut Runs| {
            if let Some(run) = runs.get_mut(self.id) {
                run.attempt.take_if(|id| Some(*id) == self.run.attempt);
            }
        };
        Ok(self.reporter.client.change_inventory_runs(self.bucket, release).await?)
    }

    async fn record(&self, result: Result<Report>) -> Result<()> {
        let error = result.as_ref().err().map(|error| printable(&format!("{error:#}")));
        let (report, ended_ms) = (result.ok(), self.reporter.client.write_time_ms());
        let outcome = if error.is_some() { "failed" } else { "written" };
        metrics::counter!("ashlar_inventory_reports_total", "outcome" => outcome).increment(1);
        if let Some(error) = &error {
            tracing::warn!(bucket = %self.bucket.name, id = self.id, error, "an inventory report failed");
        }
        let end = |runs: &mut Runs| {
            if let Some(run) = runs.get_mut(self.id).filter(|run| run.attempt == self.run.attempt) {
                (run.attempt, run.served, run.ended_ms) = (None, self.run.requested, ended_ms);
                run.revision = self.inventory.revision;
                (run.error, run.report) =
                    (error.clone(), report.clone().or_else(|| run.report.take()));
            }
        };
        Ok(self.reporter.client.change_inventory_runs(self.bucket, end).await?)
    }

    fn file_key(&self, number: &str) -> String {
        let extension = if self.inventory.is_parquet { "parquet" } else { "csv.gz" };
        format!("{}data/{:016x}-{number}.{extension}", self.folder, self.run.attempt.unwrap_or(0))
    }

    fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.inventory.destination)
    }
}

fn cell_bytes(cell: &Option<Value>) -> usize {
    size_of_val(cell) + if let Some(Value::Text(text)) = cell { text.len() } else { 0 }
}

fn is_temporary(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Failure::Unavailable { .. }))
        || error.downcast_ref().is_some_and(|it: &S3Error| it.code.status().is_server_error())
}
