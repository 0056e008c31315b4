//! Takes, verifies, restores and removes snapshots through the admin API.

mod removals;

use super::model::{NEVER, Restore};
use super::reader::{Contents, ReadError, read};
use super::{BUCKET, DICE, ID, PURGED_KEY, Shared};
use crate::aimed::is_calm;
use crate::invariants::d4::audited;
use crate::options::{Dice, Fault};
use crate::world::within;
use ashlar::operator::Member;
use ashlar_api::buckets::{SET_PROFILE, SelectBucket, SetBucketProfile};
use ashlar_api::history::{
    CREATE_SNAPSHOT, GET_HISTORY, GET_RESTORE, HistoryInfo, REMOVE_SNAPSHOT, RestoreInfo,
    SET_WINDOW, START_RESTORE, SelectSnapshot, SetWindow, StartRestore,
};
use ashlar_api::{ApiClient, ApiError};
use ashlar_wire::Security;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

const CALL_TIMEOUT: Duration = Duration::from_secs(40);
/// How long anything may fail once the faults are over. An abandoned snapshot is removed after a minute.
const RECOVERY_MAX: Duration = Duration::from_secs(150);
const RETRY_AFTER: Duration = Duration::from_millis(300);
/// Short enough for versions to leave the window during a run.
const WINDOW_SECONDS: u64 = 4;
const SNAPSHOTS_KEPT: usize = 4;
const ROUNDS_PER_RESTORE: u64 = 8;
pub(super) const RESTORES: &str = "restores verified";

/// A snapshot, and what its first read returned.
struct Snapshot {
    name: String,
    contents: Contents,
}

pub(super) struct Operator {
    shared: Arc<Shared>,
    dice: Dice,
    /// The first one is never removed before the end.
    kept: Vec<Arc<Snapshot>>,
    /// The first snapshot of the schedule, if the seed has one.
    scheduled: Option<String>,
    counts: BTreeMap<String, usize>,
}

impl Operator {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        let dice = Dice::new(shared.options.seed ^ DICE);
        Self {
            shared: Arc::clone(shared),
            dice,
            kept: Vec::new(),
            scheduled: None,
            counts: BTreeMap::new(),
        }
    }

    /// Takes the first snapshot. Sets a window and a schedule, if the seed has them.
    pub(super) async fn begin(&mut self) -> anyhow::Result<()> {
        if self.shared.options.seed % 4 >= 2 {
            self.set_window(WINDOW_SECONDS).await.map_err(anyhow::Error::msg)?;
        }
        let version = self.write_purged_key().await?;
        let (name, time) = self.create().await.map_err(anyhow::Error::msg)?;
        self.delete_purged_key(version).await?;
        let contents = read(&self.shared.side.world, 0, &name).await;
        let contents = contents.map_err(|error| anyhow::anyhow!("{error:?}"))?;
        anyhow::ensure!(contents.has_purged_key, "the first snapshot lacks {PURGED_KEY}");
        self.keep(name, contents, &time);
        if self.shared.options.seed % 3 == 2 {
            self.scheduled = Some(self.start_schedule().await?);
        }
        Ok(())
    }

    /// Runs until the faults are over and a restore was verified, so that no run passes without one.
    pub(super) async fn run(mut self) -> Self {
        let (mut round, mut last_fault) = (0, Instant::now());
        loop {
            if !self.shared.side.world.is_safety_over() {
                last_fault = Instant::now();
            } else if self.counts.contains_key(RESTORES) || self.has_findings() {
                return self;
            } else if last_fault.elapsed() > RECOVERY_MAX {
                self.find("no restore was verified".to_owned());
            }
            round += 1;
            self.round(round).await;
            tokio::time::sleep(self.dice.millis(1, 400)).await;
        }
    }

    async fn round(&mut self, round: u64) {
        if let Ok((name, time)) = self.create().await {
            self.verify(name, &time).await;
        }
        if self.dice.percent(50) {
            self.reread(&self.any_snapshot()).await;
        }
        if round % ROUNDS_PER_RESTORE == 4 {
            self.shared.is_restoring.store(true, Ordering::Relaxed);
            if let Some(undo) = self.restore(&self.any_snapshot()).await
                && self.dice.percent(60)
                && self.restore(&undo).await.is_some()
            {
                self.count("restores undone", 1);
            }
            self.shared.is_restoring.store(false, Ordering::Relaxed);
        }
        if round % ROUNDS_PER_RESTORE == 2 && self.purge().await.is_ok() {
            self.verify_purge().await;
        }
        if round == 3 && self.shared.options.seed % 5 < 2 && self.change_profile().await.is_ok() {
            self.count("profile changes", 1);
        }
        if self.dice.percent(15) {
            tokio::spawn(self.audit());
        }
        while self.kept.len() > SNAPSHOTS_KEPT {
            let snapshot = self.kept.remove(1 + self.dice.index(self.kept.len() - 1));
            // The end of the run removes what is left.
            drop(self.remove(&snapshot.name).await);
        }
    }

    /// Reads every snapshot after two audits, removes the whole history, and waits until it is freed.
    pub(super) async fn finish(mut self) -> BTreeMap<String, usize> {
        if self.retry("a key cannot be purged", || self.purge()).await.is_some() {
            self.verify_purge().await;
        }
        self.verify_schedule().await;
        for _ in 0..2 {
            self.audit().await;
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        for snapshot in self.kept.clone() {
            if self.reread(&snapshot).await.is_none() {
                break;
            }
        }
        self.retry("the history is not freed", || self.clear()).await;
        self.counts
    }

    async fn clear(&self) -> Result<(), String> {
        let history = self.history().await?;
        if history.schedule.is_some() {
            self.set_schedule(None).await?;
        }
        for snapshot in &history.snapshots {
            self.remove(&snapshot.name).await?;
        }
        if history.keep_seconds > 0 {
            self.set_window(0).await?;
        }
        match (history.snapshots.len(), history.keep_seconds, history.versions, history.bytes) {
            (0, 0, 0, 0) => Ok(()),
            _ => Err(format!("{history:?}")),
        }
    }

    async fn history(&self) -> Result<HistoryInfo, String> {
        self.call(|api| async move { api.call(&GET_HISTORY, &bucket()).await }).await
    }

    /// Returns the name of a new snapshot, and the time of the request.
    async fn create(&self) -> Result<(String, Range<u64>), String> {
        let begin = self.tick();
        let name = format!("s{begin}");
        let request = select(&name);
        self.call(|api| async move { api.call(&CREATE_SNAPSHOT, &request).await }).await?;
        Ok((name, begin..self.tick()))
    }

    async fn remove(&self, name: &str) -> Result<(), String> {
        let request = select(name);
        self.call(|api| async move { api.call(&REMOVE_SNAPSHOT, &request).await }).await.map(drop)
    }

    async fn set_window(&self, seconds: u64) -> Result<(), String> {
        let mut request = SetWindow::default();
        (request.bucket, request.keep_seconds, request.accept) = (BUCKET.to_owned(), seconds, true);
        self.call(|api| async move { api.call(&SET_WINDOW, &request).await }).await.map(drop)
    }

    /// Makes the cluster re-encode the bucket, including its removed versions.
    async fn change_profile(&self) -> Result<(), String> {
        let request = SetBucketProfile {
            bucket: BUCKET.to_owned(),
            profile: Some("1+2".to_owned()),
            accept: false,
            dry_run: false,
        };
        self.call(|api| async move { api.call(&SET_PROFILE, &request).await }).await.map(drop)
    }

    /// An audit deletes the extents that it takes for unreferenced.
    fn audit(&self) -> impl Future<Output = ()> + use<> {
        let (world, node) = (self.shared.side.world.clone(), self.gateway());
        async move { drop(audited(&world, node).await) }
    }

    /// Reads a new snapshot, and compares it with the writes.
    async fn verify(&mut self, name: String, time: &Range<u64>) -> Option<Arc<Snapshot>> {
        let contents = self.read(&name).await?;
        Some(self.keep(name, contents, time))
    }

    fn keep(&mut self, name: String, contents: Contents, time: &Range<u64>) -> Arc<Snapshot> {
        let checked = self.shared.model.lock().check_snapshot(&contents.values, time);
        match checked {
            Ok(()) => self.count("snapshots verified", 1),
            Err(problem) => self.find(format!("the snapshot {name} is inconsistent: {problem}")),
        }
        let snapshot = Arc::new(Snapshot { name, contents });
        self.kept.push(Arc::clone(&snapshot));
        snapshot
    }

    async fn reread(&mut self, Snapshot { name, contents }: &Snapshot) -> Option<()> {
        match self.read(name).await?.difference(contents) {
            None => self.count("snapshots reread", 1),
            Some(difference) => self.find(format!("the snapshot {name} has changed: {difference}")),
        }
        Some(())
    }

    async fn read(&self, name: &str) -> Option<Contents> {
        let attempt = || async {
            match read(&self.shared.side.world, self.gateway(), name).await {
                Ok(contents) => return Ok(Some(contents)),
                Err(ReadError::Failed(why)) if self.can_fail() => return Err(why),
                // The clock can jump between signing a request and checking its signature.
                Err(ReadError::Failed(why))
                    if self.shared.options.faults.contains(&Fault::ClockJump)
                        && why.contains("RequestTimeTooSkewed") =>
                {
                    return Err(why);
                }
                Err(ReadError::Failed(why) | ReadError::Wrong(why)) => {
                    self.find(format!("a read of the snapshot {name} failed: {why}"));
                }
            }
            Ok(None)
        };
        self.retry(&format!("the snapshot {name} cannot be read"), attempt).await?
    }

    /// Restores `source` in place, and checks the result. Returns the undo snapshot.
    async fn restore(&mut self, source: &Snapshot) -> Option<Arc<Snapshot>> {
        let begin = self.tick();
        let verified = self.verify_restore(source, begin).await;
        // A request of unknown outcome can start the restore at any later time.
        let end = verified.as_ref().map_or(NEVER, |(_, end, ..)| *end);
        self.shared.model.lock().allow_restore(&source.contents.values, &(begin..end));
        let (undo, _, after, time) = verified?;
        self.keep(after.name, after.contents, &time);
        Some(undo)
    }

    /// Returns the undo snapshot, when the restore had finished, and a later snapshot with the time of its creation.
    async fn verify_restore(
        &mut self,
        source: &Snapshot,
        begin: u64,
    ) -> Option<(Arc<Snapshot>, u64, Snapshot, Range<u64>)> {
        let mut request = StartRestore::default();
        (request.bucket, request.at) = (BUCKET.to_owned(), source.name.clone());
        let started = self.call(|api| async move { api.call(&START_RESTORE, &request).await });
        let started = started.await.ok()?;
        let start = begin..self.tick();
        let undo = self.verify(started.undo?, &start).await?;
        let ended = self.retry("a restore does not end", || self.ended_restore()).await?;
        if ended.id != started.id {
            return None;
        }
        // A purge whose outcome was unknown can erase that key's source during the restore.
        let excused = ended.problems.iter().any(|problem| problem.key == PURGED_KEY);
        if ended.state != "finished" || ended.failed > u64::from(excused) {
            self.find(format!("a restore has failed: {ended:?}"));
            return None;
        }
        let end = self.tick();
        let (name, time) = self.retry("no snapshot can be taken", || self.create()).await?;
        let contents = self.read(&name).await?;
        let (wanted, before) = (&source.contents.values, &undo.contents.values);
        let restore = Restore { source: wanted, before, start, end };
        let checked = self.shared.model.lock().check_restore(&restore, &contents.values);
        match checked {
            Ok(changed) => {
                self.count(RESTORES, 1);
                self.count("keys restored", changed);
                self.count("restore conflicts", usize::try_from(ended.conflicts).ok()?);
            }
            Err(problem) => self.find(format!("after the restore of {}: {problem}", source.name)),
        }
        Some((undo, end, Snapshot { name, contents }, time))
    }

    async fn ended_restore(&self) -> Result<RestoreInfo, String> {
        let info = self.call(|api| async move { api.call(&GET_RESTORE, &bucket()).await }).await?;
        if info.is_running() { Err(format!("{info:?}")) } else { Ok(info) }
    }

    /// Calls the admin API of any gateway.
    async fn call<T, F>(&self, request: impl FnOnce(ApiClient) -> F) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ApiError>> + Send + 'static,
    {
        let process = self.shared.side.world.process(self.gateway()).ok_or("the node is down")?;
        let api = Member::at(&process.host, &process.address, &Security::Plain).api();
        let answer = within(CALL_TIMEOUT, process.life.spawn(request(api))).await;
        let answer = answer.ok_or("no answer")?.map_err(|error| error.to_string());
        answer.inspect_err(|error| self.shared.recorder.note(&format!("history: {error}")))
    }

    /// Repeats an attempt. It is a finding if it still fails [`RECOVERY_MAX`] after the faults.
    async fn retry<T, F>(&self, problem: &str, attempt: impl Fn() -> F) -> Option<T>
    where
        F: Future<Output = Result<T, String>>,
    {
        let mut since = Instant::now();
        loop {
            match attempt().await {
                Ok(value) => return Some(value),
                Err(_) if !self.shared.side.world.is_safety_over() => since = Instant::now(),
                Err(why) if since.elapsed() > RECOVERY_MAX => {
                    self.find(format!("{problem}: {why}"));
                    return None;
                }
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_AFTER + since.elapsed() / 10).await;
        }
    }

    /// Whether a fault can explain a failed read. The last power cut follows even a run without other faults.
    fn can_fail(&self) -> bool {
        let Shared { options, side, .. } = &*self.shared;
        !is_calm(options) || (options.last_cut && side.world.is_safety_over())
    }

    fn any_snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.kept[self.dice.index(self.kept.len())])
    }

    fn gateway(&self) -> usize {
        self.dice.index(self.shared.options.gateways.into())
    }

    fn tick(&self) -> u64 {
        self.shared.model.lock().tick()
    }

    fn count(&mut self, what: &str, count: usize) {
        *self.counts.entry(what.to_owned()).or_default() += count;
    }

    fn find(&self, what: String) {
        self.shared.recorder.find(ID, what);
    }

    fn has_findings(&self) -> bool {
        !self.shared.recorder.findings().is_empty()
    }
}

fn bucket() -> SelectBucket {
    SelectBucket { bucket: BUCKET.to_owned() }
}

fn select(name: &str) -> SelectSnapshot {
    let mut request = SelectSnapshot::default();
    (request.bucket, request.name) = (BUCKET.to_owned(), name.to_owned());
    request
}
