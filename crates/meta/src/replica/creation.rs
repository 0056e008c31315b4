//! Replica creation, and the WAL's `Created` record that describes a replica's initial state.
//!
//! A replica created without cause could vote again in a term whose vote it has forgotten. Only
//! [`Creation::write`] writes `Created`, and each way to obtain a [`Creation`] requires evidence:
//!
//! | Case | Evidence |
//! |---|---|
//! | Bootstrap | [`FoundingList`]: the operator's list of initial members |
//! | Resync (`docs/adr/0009`) | [`Removal`]: the leader confirmed that this node is not a member |
//! | Split (`docs/adr/0020`) | [`Parted`]: the applied entry and the membership at it |
//! | Restore (`docs/adr/0024`) | [`Restored`]: a verified snapshot from a backup |
//!
//! Incoming Raft messages never create a replica; those for an unknown range are refused. An
//! assigned but missing replica is resynced like a damaged one. The removal step is skipped if the
//! log proves that the range was never on this node ([`Created::is_witness_of`]).

use super::machine::State;
use super::resync::Removal;
use crate::codec::{
    BadBytes, Origin, StoredCreated, created_bytes, log_id_bytes, read_created, vote_bytes,
};
use crate::config::Formation;
use crate::raft::{LogId, StoredMembership, Vote};
use ashlar_types::{
    BucketId, ClusterId, Epoch, Interval, KeyPoint, NodeId, RangeDescriptor, RangeId, bug,
};
use ashlar_wal::{Record, Wal, WalError};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::Notify;

/// The `reinitialised_at` of a replica that starts empty but was never on this node before. No real
/// removal has index 0.
pub(crate) const NEVER_HERE: u64 = 0;

/// A replica's initial state, as recorded in the WAL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Created {
    cluster: ClusterId,
    descriptor: RangeDescriptor,
    /// The split that created the range, if any.
    origin: Option<Origin>,
    /// For a reinitialised replica, an index committed while it was not a member. `None` if the
    /// replica has forgotten nothing.
    reinitialised_at: Option<u64>,
}

impl Created {
    /// Reads the record from the WAL. `None` if the range has no replica on this node.
    pub(crate) fn stored(wal: &Wal, range: RangeId) -> Result<Option<Self>, BadBytes> {
        wal.state(range).created.map(Self::read).transpose()
    }

    pub(crate) fn read(bytes: Bytes) -> Result<Self, BadBytes> {
        let StoredCreated { cluster, descriptor, origin, reinitialised_at } = read_created(bytes)?;
        Ok(Self { cluster, descriptor, origin, reinitialised_at })
    }

    fn to_bytes(&self) -> Bytes {
        created_bytes(self.cluster, &self.descriptor, self.origin.as_ref(), self.reinitialised_at)
    }

    /// The index up to which this node may have been a member before the replica was reinitialised.
    /// It may have forgotten votes and acknowledgements, including those in children split off by
    /// then.
    pub(crate) fn reinitialised_at(&self) -> Option<u64> {
        self.reinitialised_at
    }

    /// Whether this replica proves that the WAL is older than `range` and has lost nothing since,
    /// so that it would know `range` had it ever been here. A range's start key never changes, so a
    /// range that starts inside this replica's initial interval is the younger one. Any loss in the
    /// WAL reinitialises its replicas.
    pub(crate) fn is_witness_of(&self, range: &RangeDescriptor) -> bool {
        let has_forgotten =
            self.reinitialised_at.is_some_and(|reinitialised_at| reinitialised_at != NEVER_HERE);
        !has_forgotten && self.descriptor.interval.contains(&range.interval.start)
    }

    pub(crate) fn range(&self) -> RangeId {
        self.descriptor.id
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The initial descriptor. The state machine has the current one.
    pub(crate) fn descriptor(&self) -> &RangeDescriptor {
        &self.descriptor
    }

    pub(crate) fn origin(&self) -> Option<&Origin> {
        self.origin.as_ref()
    }

    /// Whether this replica may have been bootstrapped as `first`. A reinitialised replica's
    /// interval may end elsewhere, because of splits.
    fn may_be(&self, first: &RangeDescriptor) -> bool {
        let (began, listed) = (&self.descriptor.interval, &first.interval);
        began.start == listed.start && (self.reinitialised_at.is_some() || began.end == listed.end)
    }

    fn parent(&self) -> Option<RangeId> {
        self.origin.as_ref().map(|origin| origin.parent)
    }

    /// The log id that the replica's log continues from, or `None` if it started empty.
    pub(crate) fn first(&self) -> Option<LogId> {
        self.origin.as_ref().filter(|origin| origin.inherited).map(|origin| origin.split)
    }
}

/// Sorts parents before their children, the order in which replicas must open.
pub(crate) fn parents_first(mut left: Vec<Created>) -> Vec<Created> {
    let mut ordered = Vec::with_capacity(left.len());
    while !left.is_empty() {
        let ids: BTreeSet<RangeId> = left.iter().map(Created::range).collect();
        let waits = |created: &Created| created.parent().is_some_and(|id| ids.contains(&id));
        let (later, now): (Vec<_>, Vec<_>) = left.into_iter().partition(waits);
        // Parents are older than their children, so a cycle should be impossible.
        let stuck = now.is_empty();
        ordered.extend(now);
        left = later;
        if stuck {
            ordered.append(&mut left);
        }
    }
    ordered
}

/// The ranges split from `range`, directly or indirectly.
fn descendants(stored: Vec<Created>, range: RangeId) -> Vec<Created> {
    let mut family = BTreeSet::from([range]);
    let mut found = Vec::new();
    for created in parents_first(stored) {
        if created.parent().is_some_and(|parent| family.contains(&parent)) {
            family.insert(created.range());
            found.push(created);
        }
    }
    found
}

/// The descendants whose keys a replica owns again when it is replayed from its initial state:
/// those inside its initial interval, and those split off since. The latter may lie in keys that it
/// gained by a merge.
pub(crate) fn split_off_since(stored: Vec<Created>, began: &Created) -> Vec<Created> {
    let RangeDescriptor { epoch, interval, .. } = began.descriptor();
    let mut found = descendants(stored, began.range());
    let mut line = BTreeSet::from([began.range()]);
    found.retain(|child| {
        let theirs = &child.descriptor.interval;
        // Both sides of a split take the next epoch. A child then counts epochs independently, and
        // its own children may depend on its rows alone.
        let is_of_line = child.parent().is_some_and(|parent| line.contains(&parent));
        let has_parted = is_of_line && child.descriptor.epoch > *epoch;
        let is_under = has_parted || theirs.without(interval) != [theirs.clone()];
        if is_under {
            line.insert(child.range());
        }
        is_under
    });
    found
}

/// Permission to create a replica on this node.
pub(crate) struct Creation {
    created: Created,
    first: First,
}

/// The records written together with `Created`.
enum First {
    Nothing,
    /// The initial vote.
    Vote(Vote),
    /// Drops the previous replica, and sets the vote.
    Anew(Vote),
    /// Sets the vote, and continues from a local snapshot at this log id.
    Behind(Vote, LogId),
}

/// A child range created by a split that a local replica has applied.
pub(crate) struct Parted {
    /// The new range.
    pub(crate) child: RangeDescriptor,
    /// The parent range. `split` is the entry, and `membership` the parent's members at it.
    pub(crate) parent: RangeId,
    pub(crate) split: LogId,
    pub(crate) membership: StoredMembership,
}

/// A range whose verified backup is in place as its newest snapshot. Only `backup` constructs this.
pub(crate) struct Restored {
    pub(crate) descriptor: RangeDescriptor,
    pub(crate) last: LogId,
}

/// The context that a state machine needs to create child replicas.
#[derive(Clone)]
pub(crate) struct Creations {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) creation_queue: Arc<CreationQueue>,
}

/// The queue of durably created child replicas that wait to be opened.
#[derive(Default)]
pub(crate) struct CreationQueue {
    new_replica: Mutex<Vec<NewReplica>>,
    told: Notify,
    /// Held from deciding whether to create a replica until that decision is durable.
    pub(crate) deciding: tokio::sync::Mutex<()>,
}

impl CreationQueue {
    /// Queues a replica. Called during apply, so it never waits.
    pub(crate) fn bring(&self, new_replica: NewReplica) {
        self.new_replica.lock().push(new_replica);
        self.told.notify_one();
    }

    /// Clears the queue. The next start finds the replicas in the WAL.
    pub(crate) fn forget(&self) {
        self.new_replica.lock().clear();
    }

    /// Waits until the queue is not empty, then drains it.
    pub(crate) async fn take(&self) -> Vec<NewReplica> {
        loop {
            let new_replica = std::mem::take(&mut *self.new_replica.lock());
            if !new_replica.is_empty() {
                return new_replica;
            }
            self.told.notified().await;
        }
    }
}

/// A child replica created by an applied split, not yet opened.
pub(crate) struct NewReplica {
    pub(crate) created: Created,
    pub(crate) state: Arc<State>,
}

impl Creation {
    /// An empty replica that replaces one removed from the membership. It keeps the later of the
    /// leader's vote and its `own` previous vote, so that it never votes twice in a term (R7).
    pub(crate) fn resynced(cluster: ClusterId, removal: Removal, own: Option<Vote>) -> Self {
        let (descriptor, origin, told, confirmed) = removal.into_parts();
        let origin = origin.map(|origin| Origin { inherited: false, ..origin });
        let vote = own.filter(|own| own.leader_id.term > told.leader_id.term).unwrap_or(told);
        let created = Created { cluster, descriptor, origin, reinitialised_at: Some(confirmed) };
        Self { created, first: First::Anew(vote) }
    }

    /// A child replica that inherits its parent's state. It starts in the split's term; in an
    /// earlier one it could elect a leader whose term is below its own log's.
    pub(crate) fn parted(creations: &Creations, parted: Parted) -> Self {
        let Parted { child, parent, split, membership } = parted;
        let origin = Origin { parent, split, membership, inherited: true };
        let vote = Vote::new(split.leader_id.term, creations.node.0);
        let (cluster, origin) = (creations.cluster, Some(origin));
        let created = Created { cluster, descriptor: child, origin, reinitialised_at: None };
        let is_anew = bug!("replay-begins-the-child-anew");
        Self { created, first: if is_anew { First::Anew(vote) } else { First::Vote(vote) } }
    }

    /// A replica restored from a backup, as the only member in the new restore generation.
    pub(crate) fn restored(cluster: ClusterId, node: NodeId, restored: Restored) -> Self {
        let Restored { descriptor, last } = restored;
        let created = Created { cluster, descriptor, origin: None, reinitialised_at: None };
        Self { created, first: First::Behind(Vote::new(last.leader_id.term, node.0), last) }
    }

    /// Durably creates the replica, and drops any that it replaces, in one WAL batch.
    pub(crate) async fn write(self, wal: &Wal) -> Result<Created, WalError> {
        let Self { created, first } = self;
        let begun = Record::Created { first: created.to_bytes() };
        let vote = |vote| Record::Vote(vote_bytes(&vote));
        let records = match first {
            First::Nothing => vec![begun],
            First::Vote(own) => vec![begun, vote(own)],
            First::Anew(own) => vec![Record::Dropped, begun, vote(own)],
            First::Behind(own, last) => {
                let purged = Record::Purge { upto: last.index, id: log_id_bytes(last) };
                vec![begun, vote(own), purged]
            }
        };
        wal.submit_all_durable(created.range(), records).await?;
        Ok(created)
    }
}

/// The initial ranges of a cluster that this node should hold but does not.
pub(crate) struct FoundingList {
    cluster: ClusterId,
    ranges: Vec<RangeDescriptor>,
    /// Whether the stored replicas match the list. If not, the initial number of ranges was
    /// reconfigured.
    fits: bool,
}

impl FoundingList {
    /// The ranges of `formation` that `node` lacks. Empty unless it is an initial voter.
    pub(crate) fn lacking(formation: &Formation, node: NodeId, stored: &[Created]) -> Self {
        let mut ranges = Vec::new();
        if formation.voters.contains(&node) {
            ranges = first_ranges(formation);
            // The root is created last, so its presence implies that all the others were created.
            ranges.push(RangeDescriptor::root(sorted_voters(formation)));
        }
        let began =
            |range: &RangeDescriptor| stored.iter().find(|created| created.range() == range.id);
        let fits = ranges.iter().all(|range| began(range).is_none_or(|began| began.may_be(range)));
        ranges.retain(|range| began(range).is_none());
        Self { cluster: formation.cluster, ranges, fits }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// For a node that has already bootstrapped: the ranges that it has lost. If the list does not
    /// match the stored replicas, only the root is certain, and its directory determines the rest.
    pub(crate) fn into_lost(self) -> Vec<RangeDescriptor> {
        let Self { mut ranges, fits, .. } = self;
        ranges.retain(|range| fits || range.id == RangeId::ROOT);
        ranges
    }

    /// For a node that has never bootstrapped: the replicas to create.
    pub(crate) fn creations(self) -> impl Iterator<Item = Creation> {
        let Self { cluster, ranges, .. } = self;
        ranges.into_iter().map(move |descriptor| Creation {
            created: Created { cluster, descriptor, origin: None, reinitialised_at: None },
            first: First::Nothing,
        })
    }
}

/// The first data ranges, pre-split by bucket id.
pub(crate) fn first_ranges(formation: &Formation) -> Vec<RangeDescriptor> {
    let (count, voters) = (formation.ranges, sorted_voters(formation));
    let width = (u64::MAX / count).saturating_add(1);
    let start = |number: u64| KeyPoint::new(BucketId(width * number), []);
    let descriptor = |id, start, end| RangeDescriptor {
        id: RangeId(id),
        epoch: Epoch(1),
        interval: Interval { start, end },
        voters: voters.clone(),
    };
    (0..count)
        .map(|number| {
            descriptor(number + 1, start(number), (number + 1 < count).then(|| start(number + 1)))
        })
        .collect()
}

fn sorted_voters(formation: &Formation) -> Vec<NodeId> {
    let mut voters = formation.voters.clone();
    voters.sort_unstable();
    voters
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Membership, log_id, peer_node};
    use ashlar_host::{Disk, Host, RealDisk, SimDisk};
    use ashlar_wal::WalConfig;
    use std::collections::BTreeMap;
    use std::path::Path;
    use std::sync::Arc;

    fn descriptor() -> RangeDescriptor {
        let interval = Interval { start: KeyPoint::new(BucketId(2), *b"k"), end: None };
        RangeDescriptor { id: RangeId(3), epoch: Epoch(4), interval, voters: vec![NodeId(5)] }
    }

    fn began_in_parent() -> Created {
        let voters = vec![BTreeSet::from([5])];
        let members = Membership::new(voters, BTreeMap::from([(5, peer_node())])).expect("valid");
        let origin = Origin {
            parent: RangeId(1),
            split: log_id(7, 258),
            membership: StoredMembership::new(Some(log_id(6, 9)), members),
            inherited: true,
        };
        let descriptor = descriptor();
        Created {
            cluster: ClusterId(0x4d),
            descriptor,
            origin: Some(origin),
            reinitialised_at: None,
        }
    }

    const CLUSTER: [u8; 16] = [0x4d, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    /// A range descriptor of version 1.
    const DESCRIPTOR: [u8; 9] = [1, 3, 4, 2, 1, b'k', 0, 1, 5];

    #[test]
    fn created_of_version_1_reads_as_begun_at_nothing_and_is_still_written_so() {
        let bytes = [&CLUSTER[..], &DESCRIPTOR[..]].concat();
        let created = Created::read(Bytes::from(bytes.clone())).expect("version 1");
        let (cluster, descriptor) = (ClusterId(0x4d), descriptor());
        let begun = Created { cluster, descriptor, origin: None, reinitialised_at: None };
        assert_eq!((&created, created.first()), (&begun, None));
        assert_eq!(created.to_bytes(), bytes);
    }

    #[test]
    fn created_of_version_2_is_these_bytes() {
        let bytes = [
            &CLUSTER[..],
            // Has a parent, version 2, inherited.
            &[0, 2, 1],
            // the parent, then term and index of its entry
            &[1, 0, 0, 0, 0, 0, 0, 0],
            &[7, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0],
            // the membership: its length, version 1, a log id, one configuration with node 5, the members
            &[46, 0, 0, 0, 1, 1, 6, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0],
            &[1, 0, 0, 0, 1, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0],
            &[1, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0],
            &DESCRIPTOR[..],
        ]
        .concat();
        let created = began_in_parent();
        assert_eq!(created.to_bytes(), bytes);
        assert_eq!(Created::read(Bytes::from(bytes.clone())), Ok(created.clone()));
        assert_eq!(created.first(), Some(log_id(7, 258)));
        for length in 0..bytes.len() {
            let cut = Created::read(Bytes::copy_from_slice(&bytes[..length]));
            assert!(cut.is_err(), "cut at {length}");
        }
        let mut newer = bytes;
        newer[17] = 4;
        let refused = Created::read(Bytes::from(newer)).expect_err("of a newer binary");
        assert!(refused.to_string().contains("format 4"), "{refused}");
    }

    #[test]
    fn created_of_version_3_is_that_of_a_replica_that_has_begun_anew() {
        let founded = Created { origin: None, reinitialised_at: Some(258), ..began_in_parent() };
        // No parent, version 3, no origin, the index.
        let bytes = [&CLUSTER[..], &[0, 3, 0, 2, 1, 0, 0, 0, 0, 0, 0], &DESCRIPTOR[..]].concat();
        assert_eq!(founded.to_bytes(), bytes);
        assert_eq!(Created::read(Bytes::from(bytes)), Ok(founded));
        let part = Created { reinitialised_at: Some(258), ..began_in_parent() };
        assert_eq!(Created::read(part.to_bytes()), Ok(part.clone()));
        let without = began_in_parent().to_bytes();
        assert_eq!(part.to_bytes()[18..27], [1, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(part.to_bytes()[27..], without[18..], "the same origin");
    }

    #[test]
    fn r5_a_witness_of_a_range_had_its_first_key_and_has_forgotten_nothing() {
        let beginning_at = |key: &[u8]| {
            let interval = Interval { start: KeyPoint::new(BucketId(2), key), end: None };
            RangeDescriptor { id: RangeId(9), interval, ..descriptor() }
        };
        let with = |reinitialised_at| Created { reinitialised_at, ..began_in_parent() };
        for whole in [with(None), with(Some(NEVER_HERE))] {
            assert!(whole.is_witness_of(&beginning_at(b"m")));
            assert!(!whole.is_witness_of(&beginning_at(b"a")), "that may be older than it");
        }
        assert!(!with(Some(1)).is_witness_of(&beginning_at(b"m")), "it has begun anew");
    }

    #[test]
    fn parents_come_before_their_children_whatever_their_ids_are() {
        let part = |id: u64, parent: Option<u64>| {
            let mut created = began_in_parent();
            created.descriptor.id = RangeId(id);
            match (&mut created.origin, parent) {
                (Some(origin), Some(parent)) => origin.parent = RangeId(parent),
                (origin, _) => *origin = None,
            }
            created
        };
        let of =
            |ranges: &[Created]| ranges.iter().map(|range| range.range().0).collect::<Vec<_>>();
        // 9 was split from 7, and 7 from 2. The parent of 4 is not on this node.
        let stored = vec![part(1, None), part(3, Some(9)), part(4, Some(8)), part(7, Some(2))];
        let stored = [stored, vec![part(9, Some(7)), part(2, None)]].concat();
        assert_eq!(of(&parents_first(stored.clone())), [1, 4, 2, 7, 9, 3]);
        assert_eq!(of(&descendants(stored.clone(), RangeId(2))), [7, 9, 3]);
        assert!(descendants(stored, RangeId(1)).is_empty());
    }

    #[test]
    fn r5_what_split_off_from_keys_that_a_range_had_taken_is_under_it_when_it_begins_from_nothing()
    {
        let range = |id: u64, epoch: u64, from: u64, to: u64| {
            let mut created = began_in_parent();
            let (start, end) = (KeyPoint::new(BucketId(from), []), KeyPoint::new(BucketId(to), []));
            let interval = Interval { start, end: Some(end) };
            created.descriptor =
                RangeDescriptor { id: RangeId(id), epoch: Epoch(epoch), interval, voters: vec![] };
            created.origin = created.origin.filter(|origin| origin.parent != RangeId(id));
            created
        };
        // Range 1 started with the buckets up to 4, merged those up to 8, and split them off again.
        let stored = vec![range(1, 2, 0, 4), range(7, 6, 4, 8)];
        let under = |began| -> Vec<RangeId> {
            split_off_since(stored.clone(), &began).iter().map(Created::range).collect()
        };
        assert_eq!(under(range(1, 2, 0, 4)), [RangeId(7)]);
        assert_eq!(under(range(1, 6, 0, 4)), [], "it begins behind the split");
        assert_eq!(under(range(1, 6, 0, 8)), [RangeId(7)], "it has these keys");

        // Range 9 was split from range 7 long after 7 was split from 1.
        let mut ninth = range(9, 9, 6, 8);
        if let Some(origin) = &mut ninth.origin {
            origin.parent = RangeId(7);
        }
        let stored = vec![range(1, 2, 0, 8), range(7, 3, 4, 8), ninth];
        let count = |epoch, to| split_off_since(stored.clone(), &range(1, epoch, 0, to)).len();
        assert_eq!(count(5, 4), 0, "range 7 keeps its rows, in which range 9 may have begun");
        assert_eq!(count(2, 8), 2);
    }

    /// L1: changing the initial number of ranges must not report ranges that never existed as lost.
    #[test]
    fn l1_a_founder_misses_nothing_that_it_has_not_founded() {
        let list = |ranges: u64, stored: &[Created]| {
            let (cluster, region, voters) = (ClusterId(1), String::new(), vec![NodeId(1)]);
            let formation = Formation { cluster, nodes: Vec::new(), voters, region, ranges };
            FoundingList::lacking(&formation, NodeId(1), stored)
        };
        let founded = |ranges: u64| -> Vec<Created> {
            list(ranges, &[]).creations().map(|creation| creation.created).collect()
        };
        for (first, later) in [(8, 16), (8, 3), (1, 8)] {
            assert_eq!(list(later, &founded(first)).into_lost(), [], "{first}, then {later}");
        }
        let mut left = founded(8);
        let lost = left.remove(3).descriptor;
        // A replica reinitialised after a split.
        left[0].descriptor.interval.end = Some(KeyPoint::new(BucketId(7), *b"k"));
        left[0].reinitialised_at = Some(9);
        assert_eq!(list(8, &left).into_lost(), [lost]);
        let root = left.pop().expect("it comes last").descriptor;
        assert_eq!(list(16, &left).into_lost(), [root], "it is there however many others are");
    }

    fn wal(disk: &SimDisk) -> Wal {
        let host = Host::real().with_disk(Arc::new(disk.boot()));
        let config = WalConfig { file_bytes: 1 << 20, ..WalConfig::new("/wal".into()) };
        Wal::open(&host, config).expect("it opens")
    }

    #[tokio::test]
    async fn a_replica_that_begins_anew_has_lost_its_entries_and_keeps_its_latest_vote() {
        let disk = SimDisk::new();
        let log = wal(&disk);
        let new_replica = Creation { created: began_in_parent(), first: First::Nothing };
        let created = new_replica.write(&log).await.expect("written");
        assert_eq!(Created::stored(&log, RangeId(3)), Ok(Some(created)));
        assert_eq!(Created::stored(&log, RangeId(4)), Ok(None));
        let entry = ashlar_wal::Entry { index: 259, term: 7, payload: Bytes::new() };
        log.submit_durable(RangeId(3), Record::Append(vec![entry])).await.expect("appended");
        let (told, own) = (Vote::new_committed(8, 1), Vote::new(9, 5));
        let origin = began_in_parent().origin;
        let removal = || Removal::told(descriptor(), origin.clone(), told, 90);
        let again = |own| Creation::resynced(ClusterId(0x4d), removal(), own);
        for (own, kept) in [(None, told), (Some(Vote::new(8, 5)), told), (Some(own), own)] {
            let begun = again(own).write(&log).await.expect("written");
            let split = begun.origin().map(|origin| (origin.split, origin.inherited));
            assert_eq!((split, begun.first()), (Some((log_id(7, 258), false)), None));
            let state = log.state(RangeId(3));
            assert_eq!((state.last, state.vote), (None, Some(vote_bytes(&kept))));
        }
        log.close().await;
        let stored = Created::stored(&wal(&disk), RangeId(3)).expect("read");
        let stored = stored.and_then(|created| created.origin).expect("whose part it was");
        assert_eq!((stored.parent, stored.inherited), (RangeId(1), false));
    }

    #[test]
    fn created_is_written_in_this_file_alone() {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        let (mut unvisited, mut files) = (vec![sources], Vec::new());
        while let Some(path) = unvisited.pop() {
            match path.extension() {
                Some(_) => files.push(path),
                None => unvisited.extend(RealDisk.list(&path).expect("a folder of sources")),
            }
        }
        let is_rule = |file: &&std::path::PathBuf| {
            let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            name.ends_with(".rs") && !name.ends_with("_tests.rs")
        };
        let word = concat!("Record::", "Created {");
        let mut writers = Vec::new();
        for file in files.iter().filter(is_rule) {
            let text = <dyn Disk>::read(&RealDisk, file).expect("a source");
            let text = String::from_utf8(text).expect("text");
            // Tests are exempt.
            let product = text.split("#[cfg(test)]").next().unwrap_or_default();
            writers.extend(product.matches(word).map(|_| file.file_name().expect("a name")));
        }
        assert_eq!(writers, ["creation.rs"]);
    }
}
