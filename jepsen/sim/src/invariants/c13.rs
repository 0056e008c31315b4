//! C13: a reader of the change feed gets every acknowledged change once and in order, and no refused one, or else an error.
//!
//! One reader follows the bucket throughout. Another takes its cursor at the start and reads only at the end, after all
//! splits and trims. Either may meet a gap only in a run whose feeds are small enough to be trimmed.
//!
//! The history has only the writes of the main bucket. In the others, the events must be in order and reproduce the listing.

use crate::client::BUCKET;
use crate::content::content_of;
use crate::options::{Dice, Options, Part, Work};
use crate::record::Recorder;
use crate::world::{World, within};
use anyhow::{Context as _, Result};
use ashlar_check::{Action, Kind};
use ashlar_client::{Client, Failure};
use ashlar_types::feed::{
    Event, EventKind, FeedCursor, FeedPage, FeedRequest, FeedSetting, FeedStart,
};
use ashlar_types::{
    Bucket, BucketName, BucketSetting, Etag, ListEntry, ListObjects, Refusal, SettingChange,
};
use md5::{Digest as _, Md5};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const ID: &str = "C13";
const CALL_TIMEOUT: Duration = Duration::from_secs(25);
const DRAIN_MAX: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The two readers of a bucket.
pub(crate) struct Readers {
    follower: JoinHandle<Reader>,
    late: Reader,
}

#[derive(Clone)]
struct Reader {
    world: World,
    bucket: Bucket,
    /// `None` after a gap.
    cursor: Option<FeedCursor>,
    events: Vec<Event>,
}

/// A client's write. `end_us` is set if it was acknowledged.
pub(super) struct Write {
    key: Vec<u8>,
    /// The digest in the ETag, or `None` for a delete.
    md5: Option<[u8; 16]>,
    /// The version that it deletes by id.
    removes: Option<String>,
    invoke_us: u64,
    end_us: Option<u64>,
    is_refused: bool,
}

impl Readers {
    /// Enables the feed of the empty bucket.
    pub(crate) async fn start(world: &World, name: &str, options: &Options) -> Result<Self> {
        let name = BucketName::parse(name)?;
        let enabling = ask(world, 0, |client| async move {
            let bucket = client.bucket_now(&name).await?.expect("the bucket was created");
            let setting = SettingChange::Put(BucketSetting::ChangeFeed(FeedSetting::DEFAULT));
            client.change_bucket_setting(&bucket, setting).await?;
            let page =
                client.read_feed(&bucket, &FeedRequest::new(FeedStart::Latest(Vec::new()))).await?;
            Ok((bucket, page.cursor))
        });
        let (bucket, cursor) = enabling.await.context("the first node does not answer")??;
        let late =
            Reader { world: world.clone(), bucket, cursor: Some(cursor), events: Vec::new() };
        let follower = tokio::spawn(late.clone().follow(Dice::new(options.seed ^ 0xfeed)));
        Ok(Self { follower, late })
    }

    /// Reads to the end of the feed, after the faults are over.
    pub(crate) async fn check(self, recorder: &Recorder, options: &Options) -> Result<()> {
        let writes = writes(recorder, &self.late.bucket);
        for (name, mut reader) in [("following", self.follower.await?), ("late", self.late)] {
            let listing = reader.drain().await;
            recorder.note(&format!(
                "the {name} reader has {} events; gap: {}",
                reader.events.len(),
                reader.cursor.is_none()
            ));
            recorder.took_effect(Part::Work(Work::Feed), reader.events.len());
            let mut problems = wrong_events(&reader.events, &writes);
            match listing {
                Some(listing) => problems.extend(missing_events(&reader.events, &writes, &listing)),
                None if reader.cursor.is_some() => {
                    problems.push("cannot reach the end of the feed".into());
                }
                None if options.trims_feeds() => {}
                None => problems.push("met a gap although nothing was trimmed".into()),
            }
            if let Some(problem) = problems.first() {
                recorder
                    .find(ID, format!("the {name} reader of {}: {problem}", reader.bucket.name));
            }
        }
        Ok(())
    }
}

impl Reader {
    async fn follow(mut self, dice: Dice) -> Self {
        while !self.world.is_safety_over() {
            let (node, limit) = (dice.index(self.world.count()), dice.pick(&[1, 3, 1000]));
            self.read(node, limit, dice.millis(0, 300)).await;
            tokio::time::sleep(dice.millis(1, 50)).await;
        }
        self
    }

    /// Whether the page was the last and empty.
    async fn read(&mut self, node: usize, limit: u32, wait: Duration) -> bool {
        let Some(cursor) = &self.cursor else { return false };
        let cursor = cursor.to_string().parse().expect("a cursor reads back");
        let (bucket, mut request) =
            (self.bucket.clone(), FeedRequest::new(FeedStart::After(cursor)));
        (request.limit, request.wait) = (limit, wait);
        match ask(
            &self.world,
            node,
            |client| async move { client.read_feed(&bucket, &request).await },
        )
        .await
        {
            Some(Ok(FeedPage { events, cursor, more, .. })) => {
                let is_end = events.is_empty() && !more;
                self.cursor = Some(cursor);
                self.events.extend(events);
                return is_end;
            }
            Some(Err(Failure::Refused(Refusal::FeedGap))) => self.cursor = None,
            Some(Err(_)) | None => {}
        }
        false
    }

    /// The listing at a moment when the reader is at the end of the feed.
    async fn drain(&mut self) -> Option<BTreeMap<Vec<u8>, Etag>> {
        let (began, mut objects) = (Instant::now(), None);
        while self.cursor.is_some() && began.elapsed() < DRAIN_MAX {
            match self.read(0, 100, Duration::ZERO).await {
                true if objects.is_some() => return objects,
                true => objects = listing(&self.world, &self.bucket).await,
                false => objects = None,
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
        None
    }
}

pub(super) async fn listing(world: &World, bucket: &Bucket) -> Option<BTreeMap<Vec<u8>, Etag>> {
    let (bucket, bucket_epoch) = (bucket.row.bucket, bucket.row.epoch);
    let listing = ask(world, 0, |client| async move {
        let mut all = BTreeMap::new();
        loop {
            let after = all.keys().next_back().cloned().unwrap_or_default();
            let list = ListObjects {
                bucket,
                bucket_epoch,
                prefix: Vec::new(),
                delimiter: None,
                after,
                limit: 1000,
            };
            let page = client.list(list).await?;
            for entry in page.entries {
                if let ListEntry::Key { key, summary } = entry {
                    all.insert(key, summary.etag);
                }
            }
            if !page.more {
                return Ok(all);
            }
        }
    });
    listing.await?.ok()
}

/// `None` if the node is down, or dies meanwhile.
pub(super) async fn ask<T, F>(
    world: &World,
    node: usize,
    call: impl FnOnce(Client) -> F,
) -> Option<Result<T, Failure>>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Failure>> + Send + 'static,
{
    let (client, process) = world.client(node).zip(world.process(node))?;
    within(CALL_TIMEOUT, process.life.spawn(call(client))).await
}

/// All attempts to complete one upload are one write.
pub(super) fn writes(recorder: &Recorder, bucket: &Bucket) -> Vec<Write> {
    if bucket.name.as_str() != BUCKET {
        return Vec::new();
    }
    let mut writes = BTreeMap::new();
    for event in recorder.history().events {
        let (key, content, removes) = match event.action {
            Action::Put { key, value, .. }
            | Action::Create { key, value, .. }
            | Action::Swap { key, value, .. } => (key, Some((value, 0)), None),
            Action::Complete { key, value, parts, .. } => (key, Some((value, parts.len())), None),
            Action::Delete { key, version: _ } => (key, None, None),
            Action::DeleteVersion { key, version } => (key, None, Some(version)),
            _ => continue,
        };
        let (write, attempts) = writes.entry(content.ok_or(event.operation)).or_insert_with(|| {
            let md5 = content.and_then(|(value, parts)| {
                Some(etag_digest(&content_of(value, recorder.length(value)?), parts))
            });
            (
                Write {
                    key: key.into(),
                    md5,
                    removes,
                    invoke_us: event.at_us,
                    end_us: None,
                    is_refused: false,
                },
                0,
            )
        });
        match event.kind {
            Kind::Invoke => *attempts += 1,
            Kind::Fail => *attempts -= 1,
            Kind::Ok => write.end_us = write.end_us.or(Some(event.at_us)),
            Kind::Info => {}
        }
        write.is_refused = *attempts == 0;
    }
    writes.into_values().map(|(write, _)| write).collect()
}

/// `parts` is 0 for a single PUT.
fn etag_digest(content: &[u8], parts: usize) -> [u8; 16] {
    if parts == 0 {
        return Md5::digest(content).into();
    }
    let digests = content.chunks(content.len().div_ceil(parts)).map(Md5::digest);
    digests.fold(Md5::new(), Md5::chain_update).finalize().into()
}

fn creates_object(event: &Event) -> bool {
    matches!(event.kind, EventKind::Written | EventKind::Completed)
}

fn written_by<'w>(event: &Event, writes: &'w [Write]) -> Option<&'w Write> {
    let (_, etag) = event.version.content.filter(|_| creates_object(event))?;
    writes.iter().find(|write| write.key == event.key && write.md5 == Some(etag.md5))
}

/// Events that must not be there, or not in this place.
pub(super) fn wrong_events(events: &[Event], writes: &[Write]) -> Vec<String> {
    let (mut problems, mut sequencers, mut seen) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    let (mut latest_invoke_us, mut removals) = (BTreeMap::new(), BTreeMap::new());
    for event in events {
        let mut report = |what| problems.push(format!("{what}: {event:?}"));
        if sequencers.insert(&event.key, event.sequencer) >= Some(event.sequencer) {
            report("the sequencer does not increase");
        }
        let of_key = || writes.iter().filter(|write| write.key == event.key);
        let Some(write) = written_by(event, writes) else {
            let count = removals.entry(&event.key).or_insert(0);
            *count += 1;
            let deletes = of_key().filter(|write| write.md5.is_none() && !write.is_refused);
            // Some faults write keys of their own, outside the history.
            if of_key().next().is_some() && (creates_object(event) || *count > deletes.count()) {
                report("no request explains the event");
            }
            continue;
        };
        if write.is_refused || !seen.insert(write.md5) {
            report("the write was refused, or has two events");
        }
        let invoke_us = latest_invoke_us.entry(&event.key).or_insert(0);
        if write.end_us.is_some_and(|end_us| end_us < *invoke_us) {
            report("the write ended before an earlier event's began");
        }
        *invoke_us = write.invoke_us.max(*invoke_us);
    }
    problems
}

/// Acknowledged changes that a complete feed lacks.
pub(super) fn missing_events(
    events: &[Event],
    writes: &[Write],
    listing: &BTreeMap<Vec<u8>, Etag>,
) -> Vec<String> {
    let (mut problems, mut replayed, mut seen) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    // For each key whose last event is an acknowledged write: when that ended.
    let mut present_since_us = BTreeMap::new();
    let is_deleted = |key: &[u8], from_us: u64, to_us: u64| {
        let is_between = |write: &Write| {
            write.invoke_us > from_us && write.end_us.is_some_and(|end| end < to_us)
        };
        writes.iter().any(|write| {
            write.md5.is_none() && write.removes.is_none() && write.key == key && is_between(write)
        })
    };
    for event in events {
        match event.current_object().and_then(|object| object.content) {
            Some((_, etag)) => replayed.insert(event.key.clone(), etag),
            None => replayed.remove(&event.key),
        };
        let since_us = present_since_us.remove(&event.key);
        let Some(write) = written_by(event, writes) else { continue };
        seen.insert(write.md5);
        if since_us.is_some_and(|since_us| is_deleted(&event.key, since_us, write.invoke_us)) {
            problems.push(format!("an acknowledged delete is missing before {event:?}"));
        }
        present_since_us.extend(write.end_us.map(|end_us| (&event.key, end_us)));
    }
    let acknowledged = writes.iter().filter(|write| write.md5.is_some() && write.end_us.is_some());
    let lost = acknowledged.filter(|write| !seen.contains(&write.md5));
    problems.extend(
        lost.map(|write| format!("the write that began at {} us has no event", write.invoke_us)),
    );
    let removals = events.iter().filter(|event| event.kind == EventKind::Removed);
    let removed: BTreeSet<_> =
        removals.filter_map(|event| Some(event.version.name?.to_string())).collect();
    for write in writes.iter().filter(|write| write.end_us.is_some()) {
        if let Some(version) = write.removes.as_ref().filter(|it| !removed.contains(*it)) {
            problems.push(format!("the delete of the version {version} is missing"));
        }
    }
    let differs = |key: &&Vec<u8>| replayed.get(*key) != listing.get(*key);
    if let Some(key) = replayed.keys().chain(listing.keys()).find(differs) {
        let (name, replayed, listed) =
            (String::from_utf8_lossy(key), replayed.get(key), listing.get(key));
        problems.push(format!(
            "replaying gives {replayed:?} for {name}, but the listing has {listed:?}"
        ));
    }
    problems
}
