//! Lists and counts the changes in a bucket's history. Ranges store them by key, so a caller that wants time order sorts them.

use super::access::{failed, listable_bucket};
use super::input::{self, Cursor, QUERIES_PER_PAGE};
use crate::api::services::{Routes, Services};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::history::{
    self as api, Activity, ActivityInterval, LogEntries, LogEntry, ReadActivity, ReadLog,
};
use ashlar_flow::history::settings_log;
use ashlar_s3::time_text::timestamp;
use ashlar_types::AttributeKind;
use ashlar_types::history::{Action, HiddenId, KeyChange, Log};
use ashlar_types::setting_history::RecordedChange;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A page of the log makes no further query once it has this many changes.
const CHANGES_PER_PAGE: usize = 1000;
const INTERVALS_MAX: u64 = 1000;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LOG, list);
    routes.add(&api::ACTIVITY, count);
}

async fn list(
    services: Arc<Services>,
    call: Call,
    request: ReadLog,
) -> Result<LogEntries, ApiError> {
    let (mut scan, mut page) =
        (Scan::open(&services, &call, request).await?, LogEntries::default());
    while page.changes.len() < CHANGES_PER_PAGE {
        let Some(changes) = scan.read(&services).await? else { break };
        page.changes.extend(changes.into_iter().map(key_entry));
    }
    page.settings = scan.settings.into_iter().map(setting_entry).collect();
    (page.truncated_keys, page.cursor) = (scan.truncated_keys, scan.next.map(|it| it.encode()));
    Ok(page)
}

async fn count(
    services: Arc<Services>,
    call: Call,
    request: ReadActivity,
) -> Result<Activity, ApiError> {
    let ReadActivity { since_ms, until_ms, interval_ms, .. } = request;
    if until_ms
        .saturating_sub(since_ms)
        .checked_div(interval_ms)
        .is_none_or(|count| count > INTERVALS_MAX)
    {
        return Err(ApiError::invalid(format!(
            "`interval_ms` must divide the period into at most {INTERVALS_MAX} intervals"
        )));
    }
    let mut log = ReadLog::default();
    (log.bucket, log.prefix, log.key) = (request.bucket, request.prefix, request.key);
    (log.since_ms, log.until_ms) = (Some(since_ms), Some(until_ms));
    (log.per_key, log.cursor) = (request.per_key, request.cursor);
    let mut scan = Scan::open(&services, &call, log).await?;
    let mut counts = Counts { since_ms, interval_ms, intervals: BTreeMap::new() };
    for change in &scan.settings {
        counts.at(change.stamp.time_ms).settings += 1;
    }
    while let Some(changes) = scan.read(&services).await? {
        changes.iter().for_each(|change| counts.record(change));
    }
    let mut page = Activity::default();
    page.intervals = counts.intervals.into_values().collect();
    (page.truncated_keys, page.cursor) = (scan.truncated_keys, scan.next.map(|it| it.encode()));
    Ok(page)
}

/// The part of the log that one request reads.
struct Scan {
    query: Log,
    per_key: u64,
    queries_left: usize,
    next: Option<Cursor>,
    settings: Vec<RecordedChange>,
    truncated_keys: Vec<String>,
}

impl Scan {
    async fn open(services: &Services, call: &Call, request: ReadLog) -> Result<Self, ApiError> {
        let selection = input::selection(request.prefix, request.key)?;
        let bucket = listable_bucket(services, call, &request.bucket, &selection).await?;
        let next = Some(Cursor::parse(request.cursor.as_deref(), &selection)?);
        let mut query = Log::new(bucket.row.bucket, selection);
        query.times_ms = request.since_ms.unwrap_or(0)..=request.until_ms.unwrap_or(u64::MAX);
        if query.times_ms.is_empty() {
            return Err(ApiError::invalid("the period ends before it starts"));
        }
        let mut settings = match request.cursor {
            None => settings_log(&services.client, &bucket).await.map_err(failed)?,
            Some(_) => Vec::new(),
        };
        settings.retain(|change| query.times_ms.contains(&change.stamp.time_ms));
        let per_key = request.per_key.unwrap_or(u64::MAX).max(1);
        Ok(Self {
            query,
            per_key,
            queries_left: QUERIES_PER_PAGE,
            next,
            settings,
            truncated_keys: Vec::new(),
        })
    }

    /// The changes that one query finds; `None` at the end of the log or of this request's share.
    async fn read(&mut self, services: &Services) -> Result<Option<Vec<KeyChange>>, ApiError> {
        let Some(cursor) = self.next.take_if(|_| self.queries_left > 0) else { return Ok(None) };
        (self.query.from, self.queries_left) = (cursor.from, self.queries_left - 1);
        let page = services.client.history_log(self.query.clone()).await.map_err(failed)?;
        if let Some(from) = page.next {
            let earlier = if from.key == self.query.from.key { cursor.found } else { 0 };
            let new = page.changes.iter().rev().take_while(|it| it.key == from.key).count();
            self.continue_at(Cursor { from, found: earlier.saturating_add(new as u64) });
        }
        Ok(Some(page.changes))
    }

    fn continue_at(&mut self, cursor: Cursor) {
        if cursor.found < self.per_key {
            self.next = Some(cursor);
            return;
        }
        let mut key = cursor.from.key;
        self.truncated_keys.push(String::from_utf8_lossy(&key).into_owned());
        key.push(0);
        self.next =
            self.query.selection.contains(&key).then(|| Cursor::at(HiddenId::start_of(key)));
    }
}

struct Counts {
    since_ms: u64,
    interval_ms: u64,
    intervals: BTreeMap<u64, ActivityInterval>,
}

impl Counts {
    fn record(&mut self, change: &KeyChange) {
        let interval = self.at(change.time_ms);
        match change.action {
            Action::Written | Action::Restored => interval.writes += 1,
            Action::Marked | Action::Removed => interval.deletes += 1,
            _ => interval.edits += 1,
        }
    }

    /// The interval of a change at this time.
    fn at(&mut self, time_ms: u64) -> &mut ActivityInterval {
        let start_ms = time_ms - time_ms.saturating_sub(self.since_ms) % self.interval_ms;
        let first_ms = self.intervals.get(&start_ms).map_or(time_ms, |it| it.first_ms.min(time_ms));
        let interval = self.intervals.entry(start_ms).or_default();
        (interval.start_ms, interval.first_ms) = (start_ms, first_ms);
        interval
    }
}

fn key_entry(change: KeyChange) -> LogEntry {
    let action = match change.action {
        Action::Written => "write",
        Action::Restored => "restore",
        Action::Marked => "delete-marker",
        Action::Removed if change.object.is_none() => "remove-marker",
        Action::Removed => "delete",
        _ => "edit",
    };
    let mut entry = new_entry(change.time_ms, action, change.principal);
    entry.key = Some(String::from_utf8_lossy(&change.key).into_owned());
    entry.version_id = Some(change.version.to_string());
    (entry.size, entry.etag) = change.object.map(|(size, etag)| (size, etag.to_string())).unzip();
    if let Action::Edited(kind) = change.action {
        entry.attribute = attribute_name(kind).map(str::to_owned);
    }
    entry
}

fn setting_entry(change: RecordedChange) -> LogEntry {
    let mut entry = new_entry(change.stamp.time_ms, change.kind.name(), Some(change.principal));
    entry.setting = Some(change.setting.name().to_owned());
    entry
}

fn new_entry(time_ms: u64, action: &str, principal: Option<String>) -> LogEntry {
    let mut entry = LogEntry::default();
    (entry.time_ms, entry.action) = (time_ms, action.to_owned());
    [entry.time, entry.before] =
        [time_ms, time_ms.saturating_sub(1)].map(|ms| format!("{:.3}", timestamp(ms)));
    entry.principal = principal.filter(|it| !it.is_empty());
    entry
}

fn attribute_name(kind: AttributeKind) -> Option<&'static str> {
    Some(match kind {
        AttributeKind::Tags => "tags",
        AttributeKind::Acl => "acl",
        AttributeKind::StorageClass => "storage-class",
        AttributeKind::Encryption => "encryption",
        AttributeKind::Retention => "retention",
        AttributeKind::LegalHold => "legal-hold",
        _ => return None,
    })
}
