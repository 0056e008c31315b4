//! C14: a notification target gets every acknowledged change, first in order per key, and no refused one, or the loss is reported.
//!
//! One webhook fails at random throughout. The other is down until the faults are over and its rule has been removed. Either may
//! lose events only in a run whose feeds are small enough to be trimmed. With an even seed, the first also refuses some events.

use super::c13::{ask, listing, missing_events, writes, wrong_events};
use crate::client::BUCKET;
use crate::models::other_buckets;
use crate::options::{Options, Part, Work};
use crate::record::Recorder;
use crate::webhook::Webhook;
use crate::world::{World, within};
use anyhow::{Context as _, Result};
use ashlar::operator::Member;
use ashlar_api::iam::Secret;
use ashlar_api::refused::{DROP_REFUSED, RETRY_REFUSED, Selection};
use ashlar_api::targets::{ADD_TARGET, ALL_TARGETS, AddTarget, Backlog};
use ashlar_api::{ApiClient, ApiError, Empty};
use ashlar_types::notification::{EventType, Notifications, Rule};
use ashlar_types::{Bucket, BucketName, BucketSetting, Etag, SettingChange};
use ashlar_wire::Security;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const ID: &str = "C14";
const NAMES: [&str; 2] = ["down", "flaky"];
const DRAIN_MAX: Duration = Duration::from_secs(120);
/// Extends the limit on a backlog, because the events of a key are sent one at a time. On average a webhook takes 15 ms and the
/// network up to 13 ms; 10% of the requests add the 100 ms backoff, and 0.5% the 10 s timeout. That is 88 ms for an attempt, of
/// which 89.5% succeed.
const DRAIN_PER_EVENT: Duration = Duration::from_millis(100);
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Up to this many refused events stay within the limits on refusals, whatever their keys.
const REFUSED_EVENTS_SAFE: u64 = 1000;

type Listing = BTreeMap<Vec<u8>, Etag>;

/// The targets of a run, in the order of [`NAMES`].
pub(crate) struct Targets {
    world: World,
    buckets: Vec<Bucket>,
    types: Vec<EventType>,
    webhooks: Vec<Webhook>,
}

impl Targets {
    /// Adds the targets and their rules to the empty buckets.
    pub(crate) async fn start(world: &World, options: &Options) -> Result<Self> {
        // Each of two paired sites reports its own expirations, and the two streams have no common order.
        let others = other_buckets(options).filter(|_| !options.work.contains(&Work::Failover));
        let mut buckets = Vec::new();
        for name in others.chain([BUCKET]) {
            let name = BucketName::parse(name)?;
            let found = ask(world, 0, |client| async move { client.bucket_now(&name).await });
            buckets.push(
                found.await.context("the first node does not answer")??.context("no bucket")?,
            );
        }
        let mut types = vec![EventType::Put, EventType::Delete, EventType::DeleteMarker];
        if options.work.len() > 1 {
            types.extend([
                EventType::Copy,
                EventType::Complete,
                EventType::Expiration,
                EventType::ExpirationMarker,
            ]);
        }
        let mut webhooks = Vec::new();
        for (name, number) in NAMES.into_iter().zip(0..) {
            let webhook = Webhook::start(world.fabric(), number, options.seed).await?;
            let mut request = AddTarget::default();
            (request.name, request.url) = (name.to_owned(), Some(Secret(webhook.url())));
            request.replace = true;
            let add = || {
                let request = request.clone();
                call(world, |api| async move { api.call(&ADD_TARGET, &request).await })
            };
            eventually(add).await.context("cannot add a target")?;
            webhooks.push(webhook);
        }
        webhooks[1].open();
        webhooks[1].set_refusing(options.seed.is_multiple_of(2));
        let targets = Self { world: world.clone(), buckets, types, webhooks };
        targets.set_rules(&NAMES).await.context("cannot set the notification rules")?;
        Ok(targets)
    }

    /// Lets both webhooks receive their backlogs, after the faults are over.
    pub(crate) async fn check(self, recorder: &Recorder, options: &Options) {
        if self.set_rules(&NAMES[1..]).await.is_none() {
            return recorder.find(ID, "cannot remove a rule".to_owned());
        }
        self.webhooks[0].open();
        let events: usize = self.buckets.iter().map(|bucket| writes(recorder, bucket).len()).sum();
        let limit = DRAIN_MAX + DRAIN_PER_EVENT * u32::try_from(events).unwrap_or(u32::MAX);
        self.end_refusals(recorder, limit).await;
        let Some((listings, backlogs)) = retry_for(limit, || self.drained()).await else {
            return recorder
                .find(ID, format!("the backlogs do not drain: {:?}", self.backlogs().await));
        };
        let writes: Vec<_> = self.buckets.iter().map(|bucket| writes(recorder, bucket)).collect();
        for ((name, webhook), backlog) in NAMES.iter().zip(&self.webhooks).zip(backlogs) {
            let (mut problems, mut missing, lost) = (Vec::new(), Vec::new(), backlog.lost_events);
            for ((bucket, objects), writes) in self.buckets.iter().zip(&listings).zip(&writes) {
                let events = webhook.events(bucket.name.as_str());
                recorder
                    .note(&format!("the {name} webhook has {} events; lost: {lost}", events.len()));
                recorder.took_effect(Part::Work(Work::Notify), events.len());
                problems.extend(wrong_events(&events, writes));
                missing.extend(missing_events(&events, writes, objects));
            }
            let missing_writes =
                missing.iter().filter(|text| text.ends_with("has no event")).count();
            match lost {
                0 => problems.extend(missing),
                _ if !options.trims_feeds() => {
                    problems.push("lost events although nothing was trimmed".into());
                }
                _ if lost < missing_writes as u64 => {
                    problems.push(format!(
                        "lacks {missing_writes} events, but only {lost} are reported"
                    ));
                }
                _ => {}
            }
            if let Some(problem) = problems.first() {
                recorder.find(ID, format!("the {name} webhook: {problem}"));
            }
        }
    }

    /// Checks that other keys pass the refused events, drops one of these, and lets the webhook accept the rest.
    async fn end_refusals(&self, recorder: &Recorder, limit: Duration) {
        let webhook = &self.webhooks[1];
        let Some((bucket, key)) = webhook.waive_refused() else {
            return webhook.set_refusing(false);
        };
        let others_passed = || async {
            let Backlog { events, refused_events, .. } = self.backlogs().await?.pop()?;
            (events == refused_events || refused_events > REFUSED_EVENTS_SAFE).then_some(())
        };
        if retry_for(limit, others_passed).await.is_none() {
            recorder.find(ID, "a refused event holds up other keys".to_owned());
        }
        let mut all = Selection::default();
        all.name = NAMES[1].to_owned();
        let mut one = all.clone();
        (one.bucket, one.key) = (Some(bucket), Some(key));
        // A repetition could drop the key's next event. The backlog must drain even if both calls fail.
        let dropped =
            call(&self.world, |api| async move { api.call(&DROP_REFUSED, &one).await }).await;
        webhook.set_refusing(false);
        let retried =
            call(&self.world, |api| async move { api.call(&RETRY_REFUSED, &all).await }).await;
        let counts = [dropped, retried].map(|reply| reply.map(|reply| reply.count));
        recorder.note(&format!("refused events that were dropped and retried: {counts:?}"));
    }

    async fn set_rules(&self, names: &[&str]) -> Option<()> {
        let rule = |name: &&str| {
            let mut rule = Rule::default();
            rule.target = (*name).to_owned();
            rule.types = self.types.iter().copied().collect();
            rule
        };
        let setting =
            BucketSetting::Notifications(Notifications::new(0, names.iter().map(rule).collect()));
        for bucket in &self.buckets {
            eventually(|| async {
                let (bucket, change) = (bucket.clone(), SettingChange::Put(setting.clone()));
                let set = ask(&self.world, 0, |client| async move {
                    client.change_bucket_setting(&bucket, change).await
                });
                set.await?.ok()
            })
            .await?;
        }
        Some(())
    }

    async fn listings(&self) -> Option<Vec<Listing>> {
        let mut all = Vec::new();
        for bucket in &self.buckets {
            all.push(listing(&self.world, bucket).await?);
        }
        Some(all)
    }

    /// The listing and the backlogs at a moment when nothing awaits delivery.
    async fn drained(&self) -> Option<(Vec<Listing>, Vec<Backlog>)> {
        let before = self.listings().await?;
        let backlogs = self.backlogs().await?;
        let is_drained = backlogs.iter().all(|backlog| backlog.events == 0)
            && backlogs[0].buckets.is_empty()
            && self.listings().await? == before;
        is_drained.then_some((before, backlogs))
    }

    async fn backlogs(&self) -> Option<Vec<Backlog>> {
        let all =
            call(&self.world, |api| async move { api.call(&ALL_TARGETS, &Empty {}).await }).await?;
        // Replication and a paired site have targets too.
        let webhooks = all.targets.into_iter().filter(|target| NAMES.contains(&&*target.name));
        all.is_complete.then(|| webhooks.map(|target| target.backlog).collect())
    }
}

/// Calls the admin API of the first node.
pub(super) async fn call<T, F>(world: &World, request: impl FnOnce(ApiClient) -> F) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ApiError>> + Send + 'static,
{
    call_on(world, 0, request).await
}

pub(super) async fn call_on<T, F>(
    world: &World,
    node: usize,
    request: impl FnOnce(ApiClient) -> F,
) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ApiError>> + Send + 'static,
{
    let process = world.process(node)?;
    let api = Member::at(&process.host, &process.address, &Security::Plain).api();
    within(DRAIN_MAX, process.life.spawn(request(api))).await?.ok()
}

pub(super) async fn eventually<T, F: Future<Output = Option<T>>>(
    attempt: impl Fn() -> F,
) -> Option<T> {
    retry_for(DRAIN_MAX, attempt).await
}

async fn retry_for<T, F: Future<Output = Option<T>>>(
    limit: Duration,
    attempt: impl Fn() -> F,
) -> Option<T> {
    let began = Instant::now();
    while began.elapsed() < limit {
        if let Some(value) = attempt().await {
            return Some(value);
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
    None
}
