//! Coordinates a consistent capture of all ranges, with one stream per node
//! (`docs/internals/backup.md`).

use crate::operator::Member;
use anyhow::{Context, Result, anyhow, bail, ensure};
use ashlar_host::Host;
use ashlar_meta::saved_name;
use ashlar_types::{Node, NodeId, RangeId, RangeReplicas};
use ashlar_wire::proto::backup_client::BackupClient;
use ashlar_wire::proto::capture_reply::Reply;
use ashlar_wire::proto::capture_step::Step;
use ashlar_wire::proto::{CaptureReply, CaptureStep, CapturedRange};
use futures::future::{join_all, try_join_all};
use futures::{StreamExt, TryStreamExt};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Code, Streaming};

/// Longer than a node allows itself for a step.
const STEP_TIMEOUT: Duration = Duration::from_secs(6);
/// How often and how long an attempt waits for elections and splits.
const PREPARE_ROUNDS: usize = 5;
const PREPARE_PAUSE: Duration = Duration::from_millis(100);
const DOWNLOADS_AT_ONCE: usize = 4;

/// The nodes that take part in one attempt. Dropping it releases their responses and views.
pub(super) struct Capture(Vec<Participant>);

struct Participant {
    host: Host,
    node: NodeId,
    steps: mpsc::Sender<CaptureStep>,
    replies: Streaming<CaptureReply>,
    ranges: Vec<CapturedRange>,
}

impl Capture {
    /// `None`: one of the nodes runs an older release. Unreachable nodes are left out: `save` checks that every range has a leader.
    pub(super) async fn open(
        host: &Host,
        member: &Member,
        leaders: Vec<&Node>,
    ) -> Result<Option<Self>> {
        let opened =
            join_all(leaders.into_iter().map(|node| Participant::open(host, member, node))).await;
        for error in opened.iter().filter_map(|result| result.as_ref().err()) {
            tracing::info!(%error, "a node cannot take part in the snapshot");
        }
        Ok(opened.into_iter().flatten().collect::<Option<_>>().map(Self))
    }

    /// Writes the file of every range to `dir`.
    pub(super) async fn save(mut self, host: &Host, member: &Member, dir: &Path) -> Result<()> {
        let ranges = self.prepare(host, member).await?;
        self.0.retain(|node| !node.ranges.is_empty());
        self.step(Step::Hold(true)).await?;
        self.step(Step::Release(true)).await?;
        if let Some(id) = self.first_missing(&ranges) {
            bail!("{id} changed before all ranges were captured");
        }
        // A node may still lead a range that has been merged away.
        let mut wanted: BTreeSet<_> = ranges.iter().map(identity).collect();
        let mut downloads = Vec::new();
        for mut node in self.0 {
            node.ranges.retain(|led| wanted.remove(&(led.range, led.epoch)));
            downloads.push(node.download(dir));
        }
        futures::stream::iter(downloads).buffer_unordered(DOWNLOADS_AT_ONCE).try_collect().await
    }

    /// Returns the range directory once all its ranges have a confirmed leader.
    async fn prepare(&mut self, host: &Host, member: &Member) -> Result<Vec<RangeReplicas>> {
        // This round takes longest. Later ones confirm only what has changed since.
        self.step(Step::Prepare(true)).await?;
        let mut rounds = 1;
        loop {
            let ranges = member.replicas().await?.ranges;
            self.step(Step::Prepare(true)).await?;
            let Some(id) = self.first_missing(&ranges) else { return Ok(ranges) };
            rounds += 1;
            ensure!(
                rounds < PREPARE_ROUNDS,
                "{id} has no reachable leader, or is being split or merged"
            );
            host.clock.sleep(PREPARE_PAUSE).await;
        }
    }

    async fn step(&mut self, step: Step) -> Result<()> {
        try_join_all(self.0.iter_mut().map(|node| node.step(step))).await.map(drop)
    }

    fn first_missing(&self, ranges: &[RangeReplicas]) -> Option<RangeId> {
        let led: BTreeSet<_> =
            self.0.iter().flat_map(|node| &node.ranges).map(|led| (led.range, led.epoch)).collect();
        ranges
            .iter()
            .find(|one| one.has_ended() || !led.contains(&identity(one)))
            .map(|one| one.range.id)
    }
}

fn identity(replicas: &RangeReplicas) -> (u64, u64) {
    (replicas.range.id.0, replicas.range.epoch.0)
}

impl Participant {
    async fn open(host: &Host, member: &Member, known: &Node) -> Result<Option<Self>> {
        let (node, (steps, mut outgoing)) = (known.id, mpsc::channel(1));
        let mut client = BackupClient::new(member.link().to(&known.address));
        let opening =
            client.capture(futures::stream::poll_fn(move |context| outgoing.poll_recv(context)));
        let replies = match host.clock.timeout(STEP_TIMEOUT, opening).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) if status.code() == Code::Unimplemented => return Ok(None),
            Ok(Err(status)) => bail!("{node}: {}", status.message()),
            Err(_) => bail!("{node} did not respond"),
        };
        Ok(Some(Self { host: host.clone(), node, steps, replies, ranges: Vec::new() }))
    }

    async fn step(&mut self, step: Step) -> Result<()> {
        let (node, clock) = (self.node, self.host.clock.clone());
        self.send(step).await?;
        let reply = clock.timeout(STEP_TIMEOUT, self.receive()).await;
        match (step, reply.with_context(|| format!("{node} did not respond"))??) {
            (Step::Prepare(_) | Step::Release(_), Reply::Ranges(led)) => self.ranges = led.ranges,
            (Step::Hold(_), Reply::Done(_)) => {}
            _ => bail!("unexpected response from {node}"),
        }
        Ok(())
    }

    async fn download(mut self, dir: &Path) -> Result<()> {
        for CapturedRange { range, .. } in std::mem::take(&mut self.ranges) {
            self.send(Step::Export(range)).await?;
            // It contains the bodies of small objects.
            let file = self.host.disk.create_private(&dir.join(saved_name(RangeId(range))))?;
            let mut offset = 0;
            while let Reply::File(bytes) = self.receive().await? {
                file.write_at(&bytes, offset)?;
                offset += bytes.len() as u64;
            }
            self.host.tasks.run_blocking(move || file.sync_data()).await?;
        }
        Ok(())
    }

    async fn send(&mut self, step: Step) -> Result<()> {
        let sent = self.steps.send(CaptureStep { step: Some(step) }).await;
        sent.with_context(|| format!("lost the connection to {}", self.node))
    }

    async fn receive(&mut self) -> Result<Reply> {
        let node = self.node;
        let message = self
            .replies
            .message()
            .await
            .map_err(|status| anyhow!("{node}: {}", status.message()))?;
        message
            .and_then(|message| message.reply)
            .with_context(|| format!("{node} closed the stream"))
    }
}
