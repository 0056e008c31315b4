//! The operator's commands on the bucket's history, and the checks of a restore's source.
//!
//! These commands are conditional or name exact versions, so one that arrives late does no harm.

use super::plan::{Round, SourceKind};
use super::session::Session;
use super::state::{self, State, Versions, When};
use anyhow::{Context as _, Result, ensure};
use ashlar_client::Client;
use ashlar_s3::time_text::timestamp;
use ashlar_types::BucketId;
use ashlar_types::history::{HiddenId, History, Origin, Point, Selection};
use std::time::Duration;

/// No version leaves the window during a run.
const WINDOW_MS: u64 = 7 * 86_400_000;
/// Separates the source's time from the changes before and after it.
const TIME_MARGIN: Duration = Duration::from_millis(100);

/// The state that a round restores.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) when: When,
    /// As it was read in the present.
    pub(super) state: State,
    time_ms: u64,
    hidden_versions: u64,
}

impl Source {
    /// Sets the round's window and quota, and records the bucket, which must be idle.
    pub(super) async fn record(session: &Session, round: &Round) -> Result<Self> {
        session.settle().await;
        set_window(session, round.has_window).await?;
        set_quota(session, round.spare_bytes).await?;
        let versions = state::read_versions(session, None).await?;
        let state = State { versions, settings: state::read_settings(session).await? };
        tokio::time::sleep(TIME_MARGIN).await;
        let time_ms = session.ask(|it, _| async move { Ok(it.client.write_time_ms()) }).await?;
        tokio::time::sleep(TIME_MARGIN).await;
        let when = match round.source {
            SourceKind::Snapshot => snapshot(session, round.name.clone(), Origin::Manual).await?,
            SourceKind::Time | SourceKind::Pinned => {
                When { point: Point::Time(time_ms), name: timestamp(time_ms).to_string() }
            }
        };
        Ok(Self { when, state, time_ms, hidden_versions: count_hidden(session).await? })
    }

    /// Every version must read as it was recorded.
    pub(super) async fn check(&self, session: &Session) -> Result<()> {
        let found = state::read_versions(session, Some(&self.when)).await;
        let compared = found.and_then(|found| state::compare(&found, &self.state.versions));
        compared.with_context(|| format!("the source {:?} has changed", self.when.point))
    }

    /// Pins the time, drops the window, and waits until the versions that only the window kept are pruned.
    pub(super) async fn pin(&mut self, session: &Session, name: &str) -> Result<()> {
        let time_ms = self.time_ms;
        self.when = snapshot(session, name.to_owned(), Origin::Pinned { time_ms }).await?;
        let listing =
            session.ask(move |it, bucket| hidden_after(it.client, bucket.row.bucket, time_ms));
        let unneeded = listing.await?.concat();
        session.count("versions pruned", unneeded.len());
        set_window(session, false).await?;
        let pruning = session.ask(move |it, bucket| async move {
            let left = hidden_after(it.client, bucket.row.bucket, time_ms).await?.concat();
            let kept = left.iter().find(|&version| unneeded.contains(version));
            ensure!(kept.is_none(), "{kept:?} is not pruned, although the pinned time precedes it");
            Ok(())
        });
        pruning.await
    }

    /// Afterwards the history may only have versions that existed at the source's time.
    pub(super) async fn purge_later_versions(&self, session: &Session) -> Result<()> {
        let time_ms = self.time_ms;
        let purging = session.ask(move |it, bucket| async move {
            for page in hidden_after(it.client.clone(), bucket.row.bucket, time_ms).await? {
                it.client.purge_versions(bucket.row.bucket, &page).await?;
            }
            Ok(())
        });
        purging.await.context("cannot purge")?;
        let left = count_hidden(session).await?;
        let existed = self.hidden_versions + self.state.versions.len() as u64;
        ensure!(left <= existed, "a purge has left {left} versions, but only {existed} are older");
        session.count("purges", 1);
        Ok(())
    }
}

pub(super) async fn set_window(session: &Session, is_on: bool) -> Result<()> {
    configure(session, if is_on { WINDOW_MS } else { 0 }, false).await
}

/// Sets a quota that is `spare_bytes` above the usage, or removes it.
pub(super) async fn set_quota(session: &Session, spare_bytes: Option<u64>) -> Result<()> {
    let setting = session.ask(move |it, bucket| async move {
        let usage = it.client.usage(bucket.row.bucket).await?;
        let limit = spare_bytes.map(|room| usage.bytes + usage.uploading + room);
        Box::pin(it.client.set_quota(&bucket.name, limit)).await?;
        Ok(())
    });
    setting.await.context("cannot set the quota")
}

/// Removes the window and all snapshots, and waits until the usage is that of the `live` versions.
pub(super) async fn end(session: &Session, live: &Versions) -> Result<()> {
    configure(session, 0, true).await?;
    let pruning = session.ask(|it, bucket| async move {
        let left = it.client.history_usage(bucket.row.bucket).await?;
        ensure!(left == (0, 0), "an ended history keeps (versions, bytes) {left:?}");
        Ok(it.client.usage(bucket.row.bucket).await?)
    });
    let usage = pruning.await?;
    let (found, wanted) =
        ((usage.objects, usage.bytes), (live.len() as u64, state::content_bytes(live)));
    ensure!(found == wanted, "the usage in (versions, bytes) is {found:?} instead of {wanted:?}");
    session.count("histories ended", 1);
    Ok(())
}

async fn configure(session: &Session, keep_ms: u64, removes_snapshots: bool) -> Result<()> {
    let changing = session.ask(move |it, bucket| async move {
        let now_ms = it.client.majority_clock_ms();
        let change = move |history: &mut History| {
            history.set_keep(keep_ms, now_ms);
            history.remove_snapshots(|_| removes_snapshots);
            Ok(())
        };
        let ((), history) = it.client.change_history(&bucket, change).await?;
        Box::pin(it.client.publish_history(&bucket, history)).await?;
        Ok(())
    });
    changing.await.context("cannot configure the history")
}

async fn snapshot(session: &Session, name: String, origin: Origin) -> Result<When> {
    let creating = session.ask(move |it, bucket| async move {
        let history = it.client.history(&bucket).await?;
        let point = match history.snapshot(&name) {
            Ok(earlier) => earlier.point(),
            Err(_) => Box::pin(it.client.create_snapshot(&bucket, &name, origin)).await?.point(),
        };
        Ok(When { point, name })
    });
    creating.await.context("cannot take a snapshot")
}

async fn count_hidden(session: &Session) -> Result<u64> {
    session
        .ask(|it, bucket| async move { Ok(it.client.history_usage(bucket.row.bucket).await?.0) })
        .await
}

/// The pages of the hidden versions that were written after `time_ms`.
async fn hidden_after(
    client: Client,
    bucket: BucketId,
    time_ms: u64,
) -> Result<Vec<Vec<HiddenId>>> {
    let (all_keys, mut pages, mut from) = (Selection::Prefix(String::new()), Vec::new(), None);
    loop {
        let page = Box::pin(client.purgeable(bucket, &all_keys, Some(time_ms), from)).await?;
        pages.push(page.versions);
        from = page.next;
        if from.is_none() {
            return Ok(pages);
        }
    }
}
