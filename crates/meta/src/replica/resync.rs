//! The resync protocol, and the states of replicas that are not open.
//!
//! A replica that has lost acknowledged data stays offline until the leader has removed it from the
//! membership. It then rejoins empty. A newly assigned replica joins the same way.
//!
//! ```text
//! damaged replica                          leader
//! stays closed: no votes, no appends
//! Refill{damaged}            ──────────▶   removes it; the other voters commit that
//!                            ◀──────────   Removed{vote}, once a quorum has confirmed
//! one WAL batch: dropped, created, vote
//! opens an empty group
//! Refill{emptied}            ──────────▶   adds it as a learner, sends entries or
//!                                          a snapshot, then promotes it to voter
//! ```
//!
//! Either side may crash at any step: the replica resumes from its WAL, and any leader resumes from
//! the membership. `docs/adr/0009` shows why no acknowledged write is lost. Special cases:
//!
//! - A departing replica closes first, so that it acknowledges nothing more, and is dropped after
//!   `Removed`.
//! - A replica whose snapshot cannot be read may be intact. It stays a member and retries after a
//!   delay.
//! - A replica that missed the split that created its range has acknowledged nothing. It stays a
//!   voter and starts empty at once, so that the range does not need both other voters (L1).
//! - If two of three replicas are damaged, there is no quorum to remove them. They stay offline and
//!   report that.

use super::creation::Created;
use crate::codec::Origin;
use crate::raft::Vote;
use ashlar_host::Monotonic;
use ashlar_types::{RangeDescriptor, RangeId};

/// A replica that is not open because it has lost acknowledged data, its snapshot cannot be read,
/// or it is still moving to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedRange {
    /// The range.
    pub range: RangeId,
    /// A description of the damage or read error.
    pub why: String,
    /// The progress of the resync, or the condition it is waiting for.
    pub standing: String,
}

/// Why a replica is not open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// It has lost, or may have lost, acknowledged data.
    Damaged,
    /// Its snapshot cannot be read, but may be intact.
    Unread {
        /// The number of consecutive failures.
        failures: u32,
        /// The earliest time for the next attempt.
        until: Monotonic,
    },
    /// It is moving to this node.
    Comes,
    /// The directory assigns it to other nodes.
    Leaves,
}

/// A replica that is not open, for any [`Reason`].
#[derive(Clone)]
pub(crate) struct Damaged {
    pub(crate) reason: Reason,
    /// Whether the condition survives a restart.
    pub(crate) is_lasting: bool,
    pub(crate) descriptor: RangeDescriptor,
    pub(crate) origin: Option<Origin>,
    pub(crate) why: String,
    pub(crate) standing: String,
}

impl Damaged {
    /// A damaged replica that is still recorded in the WAL.
    pub(crate) fn stored(created: &Created, why: impl Into<String>) -> Self {
        let origin = created.origin().cloned();
        Self { origin, ..Self::lost(created.descriptor().clone(), why) }
    }

    /// A damaged replica of which the WAL has no record.
    pub(crate) fn lost(descriptor: RangeDescriptor, why: impl Into<String>) -> Self {
        let why = why.into();
        tracing::error!(range = %descriptor.id, why, "the replica is damaged and stays offline until it is resynced");
        Self::new(Reason::Damaged, descriptor, why)
    }

    /// A replica whose snapshot cannot be read.
    pub(crate) fn unread(created: &Created, why: String, failures: u32, until: Monotonic) -> Self {
        tracing::error!(range = %created.range(), why, failures, "cannot open the range on this node; will retry");
        let (reason, descriptor) = (Reason::Unread { failures, until }, created.descriptor());
        let unread = Self::new(reason, descriptor.clone(), why);
        let standing = "waiting to retry the read".to_owned();
        Self { is_lasting: false, origin: created.origin().cloned(), standing, ..unread }
    }

    /// A replica that is moving to this node.
    pub(crate) fn comes(descriptor: RangeDescriptor) -> Self {
        tracing::info!(range = %descriptor.id, "adding a replica to this node");
        Self::new(Reason::Comes, descriptor, "the replica is moving to this node".to_owned())
    }

    /// A replica that is leaving this node.
    pub(crate) fn leaves(descriptor: RangeDescriptor) -> Self {
        tracing::info!(range = %descriptor.id, "removing a replica that is no longer assigned to this node");
        Self::new(Reason::Leaves, descriptor, "the range is assigned to other nodes".to_owned())
    }

    fn new(reason: Reason, descriptor: RangeDescriptor, why: String) -> Self {
        let standing = "the leader has not been contacted yet".to_owned();
        Self { reason, is_lasting: true, descriptor, origin: None, why, standing }
    }
}

/// Evidence that the leader has committed this replica's removal, or that there was none to remove.
/// Only `node::resync` constructs this.
pub(crate) struct Removal {
    descriptor: RangeDescriptor,
    origin: Option<Origin>,
    vote: Vote,
    confirmed: u64,
}

impl Removal {
    pub(crate) fn descriptor(&self) -> &RangeDescriptor {
        &self.descriptor
    }

    /// Replaces the descriptor with which the new replica starts.
    pub(crate) fn beginning_with(self, descriptor: RangeDescriptor) -> Self {
        Self { descriptor, ..self }
    }

    /// The descriptor, the origin, the leader's vote, and an index at which the removal was
    /// committed.
    pub(crate) fn into_parts(self) -> (RangeDescriptor, Option<Origin>, Vote, u64) {
        (self.descriptor, self.origin, self.vote, self.confirmed)
    }

    pub(crate) fn told(
        descriptor: RangeDescriptor,
        origin: Option<Origin>,
        vote: Vote,
        confirmed: u64,
    ) -> Self {
        Self { descriptor, origin, vote, confirmed }
    }
}

/// Sets the gauge that shows whether the replica is damaged, unreadable or resyncing.
pub(crate) fn show_damaged(range: RangeId, is_alarm: bool) {
    let range = range.0.to_string();
    metrics::gauge!("ashlar_raft_damaged", "range" => range).set(f64::from(u8::from(is_alarm)));
}
