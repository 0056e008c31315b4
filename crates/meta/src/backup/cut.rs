//! Takes a causally consistent snapshot ("cut") of all ranges for a backup, while they are in use.
//!
//! This protocol, with one stream per range, is used while some nodes run an older release.
//! Otherwise see `capture`.
//!
//! ```text
//! coordinator                   leader of each range
//! CutStep{range}   ──────────▶  holds replies, confirms leadership, takes a view
//!                  ◀──────────  Held{epoch}
//!   (all ranges have answered)
//! CutStep          ──────────▶  releases replies; checks that it led and held throughout
//!                  ◀──────────  Kept{yes}
//! CutStep          ──────────▶
//!                  ◀──────────  the view's rows, as a snapshot file
//! ```
//!
//! No client learns of a write after any view until every range has taken its own. No view can
//! therefore contain an effect whose cause another view lacks. Nothing is written to the log.
//! Replies are held for at most `gate::HOLD_MAX`; after that the attempt fails. See
//! `docs/adr/0024`.

use crate::group::Group;
use crate::group::gate::Held;
use crate::group::replicas::Replicas;
use crate::raft::ReadPolicy;
use crate::replica::machine::read_applied;
use crate::replica::range_state::spans;
use crate::storage::snapshot::{Contents, SnapshotBytes};
use ashlar_catalog::{KeySpan, View};
use ashlar_host::{Clock, Monotonic, Shutdown, Tasks};
use ashlar_types::{Epoch, NodeId, RangeDescriptor, RangeId};
use ashlar_wire::proto::cut_part::Part;
use ashlar_wire::proto::{CutPart, CutStep};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

/// The timeout for confirming leadership, and for the coordinator's report that all views are
/// taken.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// The keepalive interval while a file waits for the coordinator.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);
/// Bytes of a file in one part.
const PART_BYTES: usize = 256 * 1024;
/// An export reads this many rows at a time.
const STEP_ROWS: usize = 256;
/// Ends an export step before [`STEP_ROWS`] if the rows are unusually large.
const STEP_BYTES_MAX: usize = 4 << 20;
/// The number of parts buffered ahead of the receiver.
pub(crate) const PARTS_AHEAD: usize = 4;

/// Holds a group's replies until it is ended or dropped.
pub(crate) struct Hold {
    group: Arc<Group>,
    held: Arc<Held>,
}

impl Hold {
    pub(crate) fn begin(group: &Arc<Group>, now: Monotonic) -> Option<Self> {
        let held = group.gate.hold(now)?;
        Some(Self { group: group.clone(), held })
    }

    /// Releases the replies. Returns whether they were held throughout.
    pub(crate) fn end(self) -> bool {
        self.group.gate.end(&self.held)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.group.gate.end(&self.held);
    }
}

/// Leadership confirmed by a quorum: the term, and the index up to which everything is applied.
pub(crate) struct Led {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

pub(crate) async fn confirm(group: &Group) -> Result<Led, Status> {
    let asked = group.raft.ensure_linearizable(ReadPolicy::ReadIndex);
    let answer = group.state.host.clock.timeout(STEP_TIMEOUT, asked).await;
    let answer = answer
        .map_err(|_| Status::unavailable("timed out waiting for a quorum to confirm the leader"))?;
    let read = answer.map_err(|error| Status::unavailable(error.to_string()))?;
    // This is always the leader's own term, because it commits an entry before confirming reads.
    let id = read.log_id();
    Ok(Led { term: id.leader_id.term, index: id.index })
}

/// Serves one range to the coordinator, until either side stops.
pub(crate) async fn serve(
    replicas: Arc<Replicas>,
    closed: Shutdown,
    steps: Streaming<CutStep>,
    parts: mpsc::Sender<Result<CutPart, Status>>,
) {
    tokio::select! {
        biased;
        () = closed.requested() => {}
        served = take_part(&replicas, steps, &parts) => if let Err(status) = served {
            // The coordinator may have disconnected.
            drop(parts.send(Err(status)).await);
        },
    }
}

async fn take_part(
    replicas: &Replicas,
    mut steps: Streaming<CutStep>,
    parts: &mpsc::Sender<Result<CutPart, Status>>,
) -> Result<(), Status> {
    let first = steps
        .message()
        .await?
        .ok_or_else(|| Status::invalid_argument("the request names no range"))?;
    let range = RangeId(first.range);
    let group = replicas.group(range);
    let group = group.ok_or_else(|| Status::not_found(format!("{range} is not on this node")))?;
    if group.leader() != Some(NodeId(*group.raft.node_id())) {
        let leader = group.leader().map_or(0, |leader| leader.0);
        return send(parts, Part::Leader(leader)).await;
    }
    let clock = group.state.host.clock.clone();
    let hold = Hold::begin(&group, clock.now());
    let hold = hold.ok_or_else(|| Status::unavailable("another backup is starting; try again"))?;
    let led = confirm(&group).await?;
    let moment = Moment::of(&group, led.index)?;
    send(parts, Part::Held(moment.epoch.0)).await?;
    let all_have = clock.timeout(STEP_TIMEOUT, steps.message()).await;
    let all_have = all_have.map_err(|_| {
        Status::cancelled("timed out waiting for the snapshots of the other ranges")
    })??;
    let Some(all_have) = all_have else { return Ok(()) };
    // Every range has its view, so replies are safe again.
    let was_held = hold.end();
    let now = confirm(&group).await?;
    let is_whole = range == RangeId::ROOT || group.descriptor().epoch == moment.epoch;
    let kept = was_held && now.term == led.term && is_whole;
    send(parts, Part::Kept(kept)).await?;
    if !kept {
        return Ok(());
    }
    let tasks = group.state.host.tasks.clone();
    // Let the replica close if it must. The view is unaffected.
    drop(group);
    // The coordinator reads only a few files at a time. Sending the others early would fill the
    // connection and block those.
    if all_have.file_waits && !is_wanted(&*clock, &mut steps, parts).await? {
        return Ok(());
    }
    send_rows(&*tasks, moment.export, parts).await
}

/// Waits until the coordinator requests the file. The view pins disk space, so an empty part is
/// sent periodically: if the coordinator has lost power, that makes the connection fail.
async fn is_wanted(
    clock: &(dyn Clock + 'static),
    mut steps: impl Stream<Item = Result<CutStep, Status>> + Unpin,
    parts: &mpsc::Sender<Result<CutPart, Status>>,
) -> Result<bool, Status> {
    loop {
        match clock.timeout(KEEPALIVE_INTERVAL, steps.next()).await {
            Ok(step) => return Ok(step.transpose()?.is_some()),
            Err(_) => send(parts, Part::File(Bytes::new())).await?,
        }
    }
}

async fn send_rows(
    tasks: &(dyn Tasks + 'static),
    mut export: Export,
    parts: &mpsc::Sender<Result<CutPart, Status>>,
) -> Result<(), Status> {
    loop {
        let step = move || (export.next(), export);
        let (next, rest) = tasks.run_blocking(step).await;
        export = rest;
        match next.map_err(|error| Status::internal(error.to_string()))? {
            Some(bytes) => send(parts, Part::File(bytes)).await?,
            None => return Ok(()),
        }
    }
}

async fn send(parts: &mpsc::Sender<Result<CutPart, Status>>, part: Part) -> Result<(), Status> {
    let sent = parts.send(Ok(CutPart { part: Some(part) })).await;
    sent.map_err(|_| Status::cancelled("the backup client disconnected"))
}

/// A view of one range, with its epoch.
struct Moment {
    epoch: Epoch,
    export: Export,
}

impl Moment {
    /// Takes a view that includes `index`.
    fn of(group: &Group, index: u64) -> Result<Self, Status> {
        let state = &group.state;
        let unread = |error: io::Error| Status::internal(error.to_string());
        let view = state.view_at(index).map_err(unread)?;
        let view =
            view.ok_or_else(|| Status::unavailable("the range is catching up with its log"))?;
        let described = ashlar_catalog::descriptor_in(&*view, group.range);
        let described = described.map_err(|error| unread(io::Error::other(error)))?;
        let epoch = described.map_or(Epoch(0), |range| range.epoch);
        let export = Export::of(view, &group.descriptor()).map_err(unread)?;
        Ok(Self { epoch, export })
    }
}

/// Encodes a range's rows in a view as a snapshot file, part by part.
pub(crate) struct Export {
    pub(crate) view: Box<dyn View>,
    left: VecDeque<KeySpan>,
    bytes: SnapshotBytes,
    /// Encoded, but not yet returned.
    pending: Bytes,
    has_ended: bool,
}

impl Export {
    pub(crate) fn of(view: Box<dyn View>, range: &RangeDescriptor) -> io::Result<Self> {
        let (last, membership) = read_applied(&*view, range.id)?;
        let contents = Contents { range: range.id.0, last, membership };
        let left = spans(&*view, range).map_err(io::Error::other)?.into();
        Ok(Self {
            view,
            left,
            bytes: SnapshotBytes::new(&contents),
            pending: Bytes::new(),
            has_ended: false,
        })
    }

    /// The next part, or `None` at the end.
    pub(crate) fn next(&mut self) -> io::Result<Option<Bytes>> {
        if self.pending.is_empty() {
            while !self.has_ended && self.bytes.ready().len() < PART_BYTES {
                self.step()?;
            }
            self.pending = std::mem::take(self.bytes.ready()).into();
        }
        // The last part takes the remainder, which would otherwise cost a message of its own.
        let left = self.pending.len();
        let part = self.pending.split_to(if left < 2 * PART_BYTES { left } else { PART_BYTES });
        Ok((!part.is_empty()).then_some(part))
    }

    fn step(&mut self) -> io::Result<()> {
        let Some((from, to)) = self.left.pop_front() else {
            self.bytes.end();
            self.has_ended = true;
            return Ok(());
        };
        let (bytes, mut behind, mut rows) = (&mut self.bytes, None, 0);
        let scanned = self.view.scan_batched(&from, to.as_deref(), STEP_ROWS, &mut |key, value| {
            bytes.row(key, value);
            rows += 1;
            if rows < STEP_ROWS && bytes.ready().len() < STEP_BYTES_MAX {
                return ControlFlow::Continue(());
            }
            // Resume at the smallest key after this one.
            behind = Some([key, &[0]].concat());
            ControlFlow::Break(())
        });
        scanned.map_err(io::Error::other)?;
        if let Some(behind) = behind {
            self.left.push_front((behind, to));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::Host;

    /// The view pins the disk space of all rows overwritten in the meantime.
    #[tokio::test(start_paused = true)]
    async fn l1_nobody_is_waited_for_to_ask_for_a_file_who_does_not_take_what_he_is_sent() {
        let (clock, (parts, taken)) = (Host::real().clock, mpsc::channel(1));
        let asked = futures::stream::iter([Ok(CutStep::default())]);
        assert!(matches!(is_wanted(&*clock, asked, &parts).await, Ok(true)));
        drop(taken);
        let waiting = is_wanted(&*clock, futures::stream::pending(), &parts);
        let waited = clock.timeout(2 * KEEPALIVE_INTERVAL, waiting).await;
        assert!(matches!(waited, Ok(Err(_))), "{waited:?}");
    }
}
