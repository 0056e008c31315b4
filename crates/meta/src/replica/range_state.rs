//! One interface to the catalog's two state machines, for the root and for data ranges.
//!
//! [`RangeState`] applies an encoded batch and returns each command's result with the rows to write;
//! the caller writes them. [`Reader`] answers queries.

use crate::config::Versions;
use crate::raft::Results;
use ashlar_catalog::{
    AppliedEntry, CatalogError, KeySpan, Range, RangeReader, Recount, Root, View, Writes,
};
use ashlar_types::{
    Batch, Command, Epoch, KeyPoint, Outcome, RangeDescriptor, RangeId, RangeOp, RootAnswer,
    RootBatch, RootCommand, RootOp, RootOutcome, RootQuery, bug, decode, encode,
};
use parking_lot::RwLock;
use std::sync::Arc;

/// Which state machine a group has.
pub(crate) enum RangeState {
    /// The root range. Shared with readers, which it answers from memory.
    Root(Arc<RwLock<Root>>),
    /// A data range.
    Range(Box<Range>),
}

/// A command on its way into a batch.
pub(crate) enum Proposal {
    Range(Box<Command>),
    Root(Box<RootCommand>),
}

impl Proposal {
    /// The key that the command addresses, if any.
    pub(crate) fn key(&self) -> Option<&KeyPoint> {
        match self {
            Self::Range(command) => command.op.key(),
            Self::Root(_) => None,
        }
    }

    /// Whether it merges another range into this one.
    pub(crate) fn is_join(&self) -> bool {
        matches!(self, Self::Range(command) if matches!(command.op, RangeOp::Join(_) | RangeOp::JoinWithRows(..)))
    }

    /// Whether the command needs an entry of its own. A release that cannot decode it skips the
    /// whole entry, and [`joined_by`] recognises a merge only if it is alone.
    pub(crate) fn is_alone(&self) -> bool {
        match self {
            Self::Range(command) => {
                matches!(command.op, RangeOp::RaiseApplyVersion { .. } | RangeOp::EndWithRows(_))
                    || self.is_join()
            }
            Self::Root(command) => matches!(command.op, RootOp::RaiseApplyVersions { .. }),
        }
    }
}

/// The result of one command in a batch.
#[derive(Debug)]
pub(crate) enum CommandResult {
    Range(Outcome),
    Root(Box<RootOutcome>),
}

/// Encodes proposals, all for the root or all for a data range, as one batch.
pub(crate) fn batch_bytes(epoch: Epoch, proposed_ms: u64, proposals: Vec<Proposal>) -> Vec<u8> {
    let (mut range, mut root) = (Vec::new(), Vec::new());
    for proposal in proposals {
        match proposal {
            Proposal::Range(command) => range.push(*command),
            Proposal::Root(command) => root.push(*command),
        }
    }
    if root.is_empty() {
        encode(&Batch { epoch, proposed_ms, commands: range })
    } else {
        encode(&RootBatch { proposed_ms, commands: root })
    }
}

/// The results of an entry, command by command.
pub(crate) fn split(results: Results) -> Vec<CommandResult> {
    match results {
        Results::None => Vec::new(),
        Results::Range(outcomes) => outcomes.into_iter().map(CommandResult::Range).collect(),
        Results::Root(outcomes) => {
            outcomes.into_iter().map(|outcome| CommandResult::Root(Box::new(outcome))).collect()
        }
    }
}

impl RangeState {
    /// Loads the state machine from `view`. If it has no rows, creates one from `first` and also
    /// returns its initial rows.
    pub(crate) fn load(
        view: &dyn View,
        first: &RangeDescriptor,
        versions: Versions,
    ) -> Result<(Self, Writes), CatalogError> {
        let Versions { known, first_of_ranges } = versions;
        if first.id == RangeId::ROOT {
            let root = Root::load_knowing(view, known.root)?;
            let (root, writes) = root.map_or_else(Root::create, |root| (root, Writes::default()));
            let root = root.knowing(known.root)?;
            return Ok((Self::Root(Arc::new(RwLock::new(root))), writes));
        }
        let range = Range::load_knowing(view, first.id, known.ranges)?;
        let fresh = || Range::create_by(first, first_of_ranges);
        let (range, writes) = range.map_or_else(fresh, |range| (range, Writes::default()));
        Ok((Self::Range(Box::new(range.knowing(known.ranges)?)), writes))
    }

    /// Returns a handle for reads.
    pub(crate) fn reader(&self) -> Reader {
        match self {
            Self::Root(root) => Reader::Root(root.clone()),
            // A read takes everything else from its view, so that it sees one consistent state.
            Self::Range(range) => Reader::Range(range.descriptor().id),
        }
    }

    /// The applied epoch and interval. `None` for the root, where they never change.
    pub(crate) fn descriptor(&self) -> Option<&RangeDescriptor> {
        match self {
            Self::Root(_) => None,
            Self::Range(range) => Some(range.descriptor()),
        }
    }

    /// Whether a range was merged into this one, and whether the last merge may be unreported to
    /// the root.
    pub(crate) fn merges(&self) -> (bool, bool) {
        match self {
            Self::Root(_) => (false, false),
            Self::Range(range) => (range.has_joined(), range.has_untold_merge()),
        }
    }

    /// The current apply version.
    pub(crate) fn apply_version(&self) -> u32 {
        match self {
            Self::Root(root) => root.read().apply_versions().root,
            Self::Range(range) => range.apply_version(),
        }
    }

    /// The latest applied cluster time.
    pub(crate) fn time_ms(&self) -> u64 {
        match self {
            Self::Root(root) => root.read().time_ms(),
            Self::Range(range) => range.time_ms(),
        }
    }

    /// The time from which entries have expired rows to remove, or `u64::MAX`.
    pub(crate) fn next_expiry_ms(&self) -> u64 {
        match self {
            Self::Root(_) => u64::MAX,
            Self::Range(range) => range.next_expiry_ms(),
        }
    }

    /// Applies a batch. Every replica skips an undecodable one. `members_change` is true if the
    /// group is in a joint configuration at this entry.
    pub(crate) fn apply(
        &mut self,
        view: &dyn View,
        index: u64,
        members_change: bool,
        batch: &[u8],
    ) -> Result<Effect, CatalogError> {
        match self {
            Self::Root(root) => {
                let Ok(batch) = decode::<RootBatch>(batch) else { return Ok(unreadable(index)) };
                let mut root = root.write();
                let (outcomes, writes) = root.apply(view, index, &batch)?;
                Ok(Effect { results: Results::Root(outcomes), writes, ..Effect::default() })
            }
            Self::Range(range) => {
                let Ok(batch) = decode::<Batch>(batch) else { return Ok(unreadable(index)) };
                let AppliedEntry { outcomes, writes, child, joined } =
                    range.apply(view, index, members_change, &batch)?;
                Ok(Effect { results: Results::Range(outcomes), writes, child, joined })
            }
        }
    }

    /// The sum of the row hashes, equal on all replicas at the same applied index (R4).
    pub(crate) fn hash(&self) -> u128 {
        match self {
            Self::Root(root) => root.read().state_hash(),
            Self::Range(range) => range.state_hash(),
        }
    }
}

/// The effect of an entry: a result for each command, and the rows to write.
#[derive(Default)]
pub(crate) struct Effect {
    pub(crate) results: Results,
    pub(crate) writes: Writes,
    /// The range that the entry split off.
    pub(crate) child: Option<RangeDescriptor>,
    /// The ended range that the entry merged into this one.
    pub(crate) joined: Option<RangeDescriptor>,
}

/// The range that a batch merges into this one, if any. Most batches are ruled out without
/// decoding.
pub(crate) fn joined_by(batch: &[u8]) -> Option<RangeDescriptor> {
    if !is_single_internal_command(batch) {
        return None;
    }
    let Batch { commands, .. } = decode(batch).ok()?;
    commands.into_iter().find_map(|command| match command.op {
        RangeOp::Join(join) => Some(join.estate.range),
        RangeOp::JoinWithRows(_, transfer) => Some(transfer.estate.range),
        _ => None,
    })
}

/// Whether a batch is a single command without a caller. Skips the version byte and two varints
/// (epoch and time), then checks the command count and the caller's option tag.
fn is_single_internal_command(batch: &[u8]) -> bool {
    let mut rest = batch.get(1..).unwrap_or_default();
    for _ in 0..2 {
        let end = rest.iter().position(|byte| byte & 0x80 == 0);
        rest = end.and_then(|end| rest.get(end + 1..)).unwrap_or_default();
    }
    rest.starts_with(&[1, 0])
}

fn unreadable(index: u64) -> Effect {
    tracing::error!(index, "skipping a log entry that this release cannot decode");
    Effect::default()
}

/// The range's descriptor in `view`, or `first` if there is none.
fn described(view: &dyn View, first: &RangeDescriptor) -> Result<RangeDescriptor, CatalogError> {
    Ok(ashlar_catalog::descriptor_in(view, first.id)?.unwrap_or_else(|| first.clone()))
}

/// Scans every row of a range. `None` if it has no rows in `view`.
pub(crate) fn recount(view: &dyn View, range: RangeId) -> Result<Option<Recount>, CatalogError> {
    match range {
        RangeId::ROOT => ashlar_catalog::recount_root(view),
        range => ashlar_catalog::recount(view, range),
    }
}

/// The key spans that hold a range's rows, and hence its snapshot.
pub(crate) fn spans(
    view: &dyn View,
    first: &RangeDescriptor,
) -> Result<Vec<KeySpan>, CatalogError> {
    if first.id == RangeId::ROOT {
        return Ok(ashlar_catalog::root_owned_intervals());
    }
    ashlar_catalog::owned_intervals(view, &described(view, first)?)
}

/// The key spans to delete when removing a range, in deletion order.
pub(crate) fn removable_spans(
    view: &dyn View,
    first: &RangeDescriptor,
) -> Result<Vec<KeySpan>, CatalogError> {
    if first.id == RangeId::ROOT {
        return Ok(ashlar_catalog::root_owned_intervals());
    }
    ashlar_catalog::removable_intervals(view, &described(view, first)?)
}

/// Answers reads of a group.
#[derive(Clone)]
pub(crate) enum Reader {
    Root(Arc<RwLock<Root>>),
    Range(RangeId),
}

/// Why a read has no answer.
#[derive(Debug)]
pub(crate) enum Unanswered {
    /// The read was for another epoch. This is the view's.
    Epoch(Epoch),
    /// The view cannot be read.
    Failed(CatalogError),
}

impl From<CatalogError> for Unanswered {
    fn from(error: CatalogError) -> Self {
        Self::Failed(error)
    }
}

impl Reader {
    /// Opens a data range for a read at `epoch`. The epoch is checked in the view itself: the range
    /// may have split since the read arrived, and a partial answer would look complete.
    pub(crate) fn range<'v>(
        &self,
        view: &'v dyn View,
        epoch: Epoch,
    ) -> Result<RangeReader<'v>, Unanswered> {
        let Self::Range(id) = self else {
            return Err(CatalogError::Inconsistent("the root was read as a range").into());
        };
        let missing = || CatalogError::Inconsistent("the range's header rows are missing");
        let range = RangeReader::open(view, *id)?.ok_or_else(missing)?;
        let known = range.descriptor().epoch;
        let is_meant = known == epoch || bug!("read-behind-the-split");
        if is_meant { Ok(range) } else { Err(Unanswered::Epoch(known)) }
    }

    /// A read of the root.
    pub(crate) fn root(&self, query: &RootQuery) -> Result<RootAnswer, CatalogError> {
        match self {
            Self::Root(root) => Ok(root.read().query(query)),
            Self::Range(_) => Err(CatalogError::Inconsistent("a range was read as the root")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{BucketId, Estate, Generation, Interval, Join, SessionId};

    #[test]
    fn a_merge_is_found_in_the_bytes_of_its_entry() {
        let interval = Interval { start: KeyPoint::new(BucketId(7), *b"k"), end: None };
        let range = RangeDescriptor { id: RangeId(9), epoch: Epoch(300), interval, voters: vec![] };
        let estate = Estate {
            range: range.clone(),
            generation: Generation(1),
            time_ms: 2,
            floor: SessionId(3),
            living: vec![],
            buckets: vec![],
        };
        let join = RangeOp::Join(Box::new(Join { base: Epoch(200), estate }));
        let batch = |epoch, ops: Vec<RangeOp>| {
            let command = |op| Proposal::Range(Box::new(Command { caller: None, op }));
            batch_bytes(Epoch(epoch), 1_700_000_000_000, ops.into_iter().map(command).collect())
        };
        assert_eq!(joined_by(&batch(200, vec![join])), Some(range));
        assert_eq!(joined_by(&batch(1, vec![RangeOp::ReportHash])), None);
        assert!(!is_single_internal_command(&batch(
            1,
            vec![RangeOp::ReportHash, RangeOp::ReportHash]
        )));
        assert_eq!(joined_by(b""), None);
    }
}
