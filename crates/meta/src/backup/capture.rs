//! A node's part in a backup: one view of its store serves all ranges that it leads.
//!
//! Leadership is confirmed before and after responses are held, so the hold does not wait for any data range.
//! `docs/internals/backup.md` explains why the views of all nodes form a consistent cut.

use super::cut::{Export, Hold, KEEPALIVE_INTERVAL, Led, PARTS_AHEAD, STEP_TIMEOUT, confirm};
use crate::group::Group;
use crate::group::replicas::Replicas;
use crate::raft::WatchReceiver;
use crate::replica::machine::read_applied;
use ashlar_catalog::View;
use ashlar_host::{Host, Shutdown, TaskKind};
use ashlar_types::{NodeId, RangeDescriptor, RangeId};
use ashlar_wire::proto::backup_server::{Backup, BackupServer};
use ashlar_wire::proto::capture_reply::Reply;
use ashlar_wire::proto::capture_step::Step;
use ashlar_wire::proto::{CaptureReply, CaptureStep, CapturedRange, CapturedRanges};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

const CONFIRMATIONS_AT_ONCE: usize = 256;
/// A confirmation fails whenever the followers miss one heartbeat.
const CONFIRM_TRIES: usize = 3;
/// The coordinator may be waiting for another node and for the root.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct BackupService {
    host: Host,
    replicas: Arc<Replicas>,
    closed: Shutdown,
}

impl BackupService {
    pub(crate) fn server(
        host: &Host,
        replicas: &Arc<Replicas>,
        closed: &Shutdown,
    ) -> BackupServer<Self> {
        BackupServer::new(Self {
            host: host.clone(),
            replicas: replicas.clone(),
            closed: closed.clone(),
        })
    }
}

#[tonic::async_trait]
impl Backup for BackupService {
    type CaptureStream = BoxStream<'static, Result<CaptureReply, Status>>;

    async fn capture(
        &self,
        request: Request<Streaming<CaptureStep>>,
    ) -> Result<Response<Self::CaptureStream>, Status> {
        let (replies, mut outgoing) = mpsc::channel(PARTS_AHEAD);
        let Self { host, replicas, closed } = self.clone();
        let capture = Capture { host, replicas, replies: replies.clone(), led: BTreeMap::new() };
        let serving = async move {
            tokio::select! {
                biased;
                () = closed.requested() => {}
                result = capture.run(request.into_inner()) => if let Err(status) = result {
                    drop(replies.send(Err(status)).await);
                },
            }
        };
        let _serving = self.host.tasks.spawn(TaskKind::Background("capture"), Box::pin(serving));
        Ok(Response::new(
            futures::stream::poll_fn(move |context| outgoing.poll_recv(context)).boxed(),
        ))
    }
}

struct Capture {
    host: Host,
    replicas: Arc<Replicas>,
    replies: mpsc::Sender<Result<CaptureReply, Status>>,
    led: BTreeMap<RangeId, Confirmed>,
}

/// A range that a quorum has confirmed this node to lead.
struct Confirmed {
    /// Weak, so that a backup does not keep a replica from closing.
    group: Weak<Group>,
    range: Arc<RangeDescriptor>,
    led: Led,
}

impl Confirmed {
    /// A local guess whether a new confirmation would have the same result.
    fn seems_current(&self) -> bool {
        self.group.upgrade().is_some_and(|group| {
            let term = group.raft.metrics().borrow_watched().current_term;
            leads(&group) && (term, group.descriptor().epoch) == (self.led.term, self.range.epoch)
        })
    }
}

impl Capture {
    async fn run(mut self, mut steps: Streaming<CaptureStep>) -> Result<(), Status> {
        loop {
            match self.next(&mut steps, PREPARE_TIMEOUT).await? {
                Some(Step::Prepare(_)) => self.prepare().await?,
                Some(Step::Hold(_)) => break,
                _ => return Err(out_of_step()),
            }
        }
        let mut view = self.take_view(&mut steps).await?;
        self.validate().await?;
        loop {
            match self.next(&mut steps, KEEPALIVE_INTERVAL).await? {
                Some(Step::Export(range)) => view = self.export(view, RangeId(range)).await?,
                Some(_) => return Err(out_of_step()),
                // The view pins disk space. Sending something detects a coordinator that has lost power.
                None => self.send(Reply::File(Bytes::new())).await?,
            }
        }
    }

    async fn prepare(&mut self) -> Result<(), Status> {
        self.led.retain(|_, confirmed| confirmed.seems_current());
        let mut groups = self.replicas.groups();
        groups.retain(|group| leads(group) && !self.led.contains_key(&group.range));
        let confirmed = self.confirm_all(groups).await;
        self.led.extend(confirmed);
        self.send_ranges().await
    }

    /// Holds responses from before the view is taken until every node has taken its own.
    async fn take_view(&self, steps: &mut Streaming<CaptureStep>) -> Result<Box<dyn View>, Status> {
        let (groups, now) = (self.groups(), self.host.clock.now());
        let holds: Option<Vec<Hold>> = groups.iter().map(|group| Hold::begin(group, now)).collect();
        let holds =
            holds.ok_or_else(|| Status::unavailable("another backup is starting; try again"))?;
        let first = groups.first().ok_or_else(|| Status::unavailable("the node leads no range"))?;
        // The root answers from memory, which can be an entry ahead of the store.
        if let Some(root) = groups.iter().find(|group| group.range == RangeId::ROOT) {
            confirm(root).await?;
        }
        let view = first.state.map.view();
        self.send(Reply::Done(true)).await?;
        let Some(Step::Release(_)) = self.next(steps, STEP_TIMEOUT).await? else {
            return Err(out_of_step());
        };
        if !holds.into_iter().all(Hold::end) {
            return Err(Status::unavailable("another node took too long to take its snapshot"));
        }
        Ok(view)
    }

    /// Keeps the ranges that this node has led throughout, with the same keys.
    async fn validate(&mut self) -> Result<(), Status> {
        let now = self.confirm_all(self.groups()).await;
        let identity = |confirmed: &Confirmed| (confirmed.led.term, confirmed.range.epoch);
        self.led.retain(|id, before| now.get(id).map(identity) == Some(identity(before)));
        self.send_ranges().await
    }

    async fn export(&self, view: Box<dyn View>, id: RangeId) -> Result<Box<dyn View>, Status> {
        let Confirmed { range, led, .. } = self.led.get(&id).ok_or_else(out_of_step)?;
        let unread = |error: std::io::Error| Status::internal(error.to_string());
        let (applied, _) = read_applied(&*view, id).map_err(unread)?;
        if applied.is_none_or(|applied| applied.index < led.index) {
            return Err(Status::unavailable(format!("{id} is catching up with its log")));
        }
        let mut export = Export::of(view, range).map_err(unread)?;
        loop {
            let bytes;
            (bytes, export) = self.host.tasks.run_blocking(move || (export.next(), export)).await;
            let Some(bytes) = bytes.map_err(unread)? else { break };
            self.send(Reply::File(bytes)).await?;
        }
        self.send(Reply::Done(true)).await?;
        Ok(export.view)
    }

    fn groups(&self) -> Vec<Arc<Group>> {
        self.led.values().filter_map(|confirmed| confirmed.group.upgrade()).collect()
    }

    /// Omits the groups that fail or take too long.
    async fn confirm_all(&self, groups: Vec<Arc<Group>>) -> BTreeMap<RangeId, Confirmed> {
        let results =
            futures::stream::iter(groups).map(confirm_one).buffer_unordered(CONFIRMATIONS_AT_ONCE);
        let results: Vec<_> =
            results.take_until(self.host.clock.sleep(STEP_TIMEOUT)).collect().await;
        results.into_iter().flatten().map(|confirmed| (confirmed.range.id, confirmed)).collect()
    }

    /// `None`: it timed out.
    async fn next(
        &self,
        steps: &mut Streaming<CaptureStep>,
        timeout: Duration,
    ) -> Result<Option<Step>, Status> {
        let Ok(message) = self.host.clock.timeout(timeout, steps.message()).await else {
            return Ok(None);
        };
        message?.and_then(|message| message.step).map(Some).ok_or_else(out_of_step)
    }

    async fn send_ranges(&self) -> Result<(), Status> {
        let ranges = self
            .led
            .iter()
            .map(|(id, one)| CapturedRange { range: id.0, epoch: one.range.epoch.0 })
            .collect();
        self.send(Reply::Ranges(CapturedRanges { ranges })).await
    }

    async fn send(&self, reply: Reply) -> Result<(), Status> {
        self.replies.send(Ok(CaptureReply { reply: Some(reply) })).await.map_err(|_| out_of_step())
    }
}

async fn confirm_one(group: Arc<Group>) -> Option<Confirmed> {
    for _ in 0..CONFIRM_TRIES {
        if let Ok(led) = confirm(&group).await {
            return Some(Confirmed {
                group: Arc::downgrade(&group),
                range: group.descriptor(),
                led,
            });
        }
    }
    None
}

fn leads(group: &Group) -> bool {
    group.leader() == Some(NodeId(*group.raft.node_id()))
}

fn out_of_step() -> Status {
    Status::cancelled("the backup client did not send the expected step in time")
}
