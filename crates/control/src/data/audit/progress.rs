//! The whole state of a running audit, and the copy of it from which another node can resume.

use super::protocol::{AuditId, ScanReply, Token};
use super::report::AuditReport;
use super::walk::Cursor;
use ashlar_host::Monotonic;
use ashlar_types::{DiskId, Epoch, PgId, RangeId, SessionId, Versioned};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const CHECKPOINT_EVERY: Duration = Duration::from_secs(10);
/// A coordinator that sent no checkpoint for this long is presumed to have stopped.
const RESUME_AFTER: Duration = Duration::from_secs(30);
/// The counts of an audit that was interrupted for longer are too old to use.
const INTERRUPTED_MAX: Duration = Duration::from_secs(6 * 3600);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) enum Phase {
    #[default]
    Census,
    References,
    /// Ends with the sweep.
    Garbage,
    Done,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) id: AuditId,
    pub(super) phase: Phase,
    /// The sessions below the report's floor that were not fenced.
    pub(super) living: BTreeSet<SessionId>,
    /// The placement groups at the start.
    pub(super) groups: BTreeMap<PgId, Epoch>,
    /// The censuses that have received every mark so far. Only these are swept.
    pub(super) tokens: BTreeMap<DiskId, Token>,
    /// The disks that are no longer contacted, and why.
    pub(super) silent: BTreeMap<DiskId, String>,
    /// The unfinished cursors of this phase, by the range that held their keys when it began.
    pub(super) cursors: BTreeMap<RangeId, Cursor>,
    pub(super) report: AuditReport,
    /// Fingerprints of the cluster state at the start, without and with placement. `None` if the
    /// counts describe no single state.
    pub(super) fingerprints: Option<[u64; 2]>,
    pub(super) interrupted: Duration,
}

impl Versioned for Progress {
    const NAME: &'static str = "audit checkpoint";
    const VERSION: u8 = 1;
}

impl Progress {
    /// Counts a batch and advances its cursor.
    pub(super) fn record(&mut self, range: RangeId, reply: ScanReply) {
        for (disk, token) in reply.marked {
            if self.tokens.get(&disk) != token.as_ref() {
                self.tokens.remove(&disk);
            }
        }
        if !reply.failed.is_empty() {
            self.fingerprints = None;
        }
        self.silent.extend(reply.failed);
        self.report.absorb(reply.counts);
        match reply.next {
            Some(cursor) => self.cursors.insert(range, cursor),
            None => self.cursors.remove(&range),
        };
    }
}

/// The checkpoint that this node holds, and when it arrived.
#[derive(Default)]
pub(super) struct Checkpoints(Mutex<Option<(Monotonic, Progress)>>);

/// The state of an earlier audit, as the root leader finds it.
pub(super) enum Inherited {
    Nothing,
    /// Its coordinator is still at work.
    Running,
    Interrupted(Box<Progress>),
    Finished(Monotonic, Box<Progress>),
}

impl Checkpoints {
    /// Of two running audits, keeps the one that has done more work.
    pub(super) fn store(&self, new: Progress, now: Monotonic) {
        let mut held = self.0.lock();
        let keeps_old = held.as_ref().is_some_and(|(at, old)| {
            let is_running = old.phase != Phase::Done && now - *at < RESUME_AFTER;
            is_running
                && new.phase != Phase::Done
                && old.id != new.id
                && old.report.took_ms > new.report.took_ms
        });
        if !keeps_old {
            *held = Some((now, new));
        }
    }

    /// Discards a checkpoint that is not newer than this node's last report.
    pub(super) fn inherited(&self, reported: Option<Monotonic>, now: Monotonic) -> Inherited {
        let mut held = self.0.lock();
        held.take_if(|(at, progress)| {
            let is_expired = progress.interrupted + (now - *at) > INTERRUPTED_MAX;
            Some(*at) <= reported || (is_expired && progress.phase != Phase::Done)
        });
        match &*held {
            None => Inherited::Nothing,
            Some((at, progress)) if progress.phase == Phase::Done => {
                Inherited::Finished(*at, Box::new(progress.clone()))
            }
            Some((at, _)) if now - *at < RESUME_AFTER => Inherited::Running,
            Some((at, progress)) => {
                let interrupted = progress.interrupted + (now - *at);
                Inherited::Interrupted(Box::new(Progress { interrupted, ..progress.clone() }))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_abandoned_and_recent_audit_is_resumed() {
        let (held, start) = (Checkpoints::default(), Monotonic::default());
        let after = |span| held.inherited(None, start + span);
        let report = AuditReport { took_ms: 1, ..AuditReport::default() };
        held.store(Progress { id: AuditId(1), report, ..Progress::default() }, start);
        held.store(Progress::default(), start);
        assert!(matches!(after(CHECKPOINT_EVERY), Inherited::Running));
        assert!(matches!(after(RESUME_AFTER), Inherited::Interrupted(it) if it.id == AuditId(1)));
        assert!(matches!(after(2 * INTERRUPTED_MAX), Inherited::Nothing));

        held.store(Progress { phase: Phase::Done, ..Progress::default() }, start);
        assert!(matches!(after(2 * INTERRUPTED_MAX), Inherited::Finished(..)));
        assert!(matches!(held.inherited(Some(start), start), Inherited::Nothing));
    }
}
