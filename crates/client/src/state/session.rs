//! A gateway session, which identifies this client in the ranges' logs and makes each command apply
//! at most once.
//!
//! The session id is the root log index that opened it. It is never reused, and so neither are the
//! extent ids derived from it (D8). Each command has a sequence number (seq), which is *open* from
//! its reservation until its reply has arrived or it will never be sent again. The ranges may
//! forget the results below the lowest open seq, `answered_below`.

use ashlar_host::Monotonic;
use ashlar_types::{ExtentId, SessionId, bug};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// An open session.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) opened: Monotonic,
    fenced: AtomicBool,
    extents: AtomicU64,
    seqs: Mutex<Seqs>,
}

#[derive(Debug)]
struct Seqs {
    next: u64,
    open: BTreeSet<u64>,
}

impl Session {
    pub(crate) fn new(id: SessionId, opened: Monotonic) -> Arc<Self> {
        let seqs = Mutex::new(Seqs { next: 1, open: BTreeSet::new() });
        let (fenced, extents) = (AtomicBool::new(false), AtomicU64::new(1));
        Arc::new(Self { id, opened, fenced, extents, seqs })
    }

    /// Returns a globally unique extent id.
    pub(crate) fn next_extent(&self) -> ExtentId {
        let counter = self.extents.fetch_add(1, Ordering::Relaxed);
        let counter = if bug!("one-id-for-two-extents") { counter / 2 } else { counter };
        ExtentId { session: self.id, counter }
    }

    /// Reserves a seq.
    pub(crate) fn open_seq(self: &Arc<Self>) -> OpenSeq {
        let mut seqs = self.seqs.lock();
        let seq = seqs.next;
        seqs.next += 1;
        seqs.open.insert(seq);
        OpenSeq { session: self.clone(), seq }
    }

    /// The lowest open seq, or the next seq if none is open.
    pub(crate) fn answered_below(&self) -> u64 {
        let seqs = self.seqs.lock();
        seqs.open.first().copied().unwrap_or(seqs.next)
    }

    /// Records that a range has reported the session as ended. It is not used for new commands.
    pub(crate) fn fence(&self) {
        self.fenced.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.fenced.load(Ordering::Relaxed)
    }
}

/// A reserved seq. Dropping it closes the seq.
#[derive(Debug)]
pub(crate) struct OpenSeq {
    pub(crate) session: Arc<Session>,
    pub(crate) seq: u64,
}

impl Drop for OpenSeq {
    fn drop(&mut self) {
        let mut seqs = self.session.seqs.lock();
        seqs.open.remove(&self.seq);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answered_below_is_the_least_open_seq() {
        let session = Session::new(SessionId(9), Monotonic::default());
        let (first, second, third) = (session.open_seq(), session.open_seq(), session.open_seq());
        assert_eq!((first.seq, session.answered_below()), (1, 1));
        drop(second);
        assert_eq!(session.answered_below(), 1, "the first is still open");
        drop(first);
        assert_eq!(session.answered_below(), 3, "the second was closed before");
        drop(third);
        assert_eq!(session.answered_below(), 4);
    }

    #[test]
    fn extent_ids_are_used_once() {
        let session = Session::new(SessionId(9), Monotonic::default());
        let ids: BTreeSet<ExtentId> = (0..100).map(|_| session.next_extent()).collect();
        assert_eq!(ids.len(), 100);
    }
}
