//! One of two buckets that replicate to each other, and the sender's work between them.

use crate::tests::feed::attributed;
use crate::tests::support::*;
use ashlar_types::replication::*;
use ashlar_types::*;

pub(super) const LINK: LinkId = LinkId(5);

pub(super) const START_MS: u64 = 1 << 40;

pub(super) struct Site {
    /// 1 or 2.
    pub(super) number: u8,
    pub(super) range: Replicas,
    pub(super) clock_ms: u64,
    writes: u8,
}

pub(super) fn config(number: u8) -> Config {
    let (other, mut rule) = (BucketId((3 - number).into()), Rule::default());
    (rule.is_enabled, rule.sends_markers, rule.sends_deletes) = (true, true, true);
    let mut destination = Destination::default();
    (destination.id, destination.remote) = (LINK, Some(other));
    Config {
        name: BucketName::parse("photos").unwrap(),
        account: "1".into(),
        site: number.into(),
        links: vec![Link { destination, rules: vec![rule], is_two_way: true }],
        sources: vec![other],
    }
}

pub(super) fn configure(revision: u64, config: Config) -> RangeOp {
    let (row, config) = (bucket_row(EPOCH), Box::new(config));
    RangeOp::Replication(BUCKET, ReplicationOp::Configure { row, revision, config })
}

pub(super) fn replicate(sender: u8, key: &[u8], change: ReplicaChange) -> RangeOp {
    let (at, source) = (KeyPoint::new(BUCKET, key), BucketId(sender.into()));
    RangeOp::Replicate(Box::new(Replicate {
        at,
        bucket_epoch: EPOCH,
        source,
        resync_ms: 0,
        change,
    }))
}

/// The command that an entry becomes at the destination.
pub(super) fn message(sender: u8, entry: &QueueEntry) -> RangeOp {
    let change = match entry.state.clone() {
        ItemState::Version(version, tail) => {
            let object = ObjectId(u128::from(version.position.0) << 64);
            let location = tail.map(|tail| Location::Plain(Content { extents: Vec::new(), tail }));
            ReplicaChange::Version(
                *version,
                location.map(|location| ReplicaContent { object, location }),
            )
        }
        ItemState::Tombstone(tombstone) => ReplicaChange::Tombstone(tombstone),
        ItemState::Bypassed(tombstone, bypass) => ReplicaChange::Bypassed(tombstone, bypass),
        other => panic!("nothing is sent for {other:?}"),
    };
    replicate(sender, &entry.key, change)
}

impl Site {
    pub(super) fn new(number: u8, versioning: Versioning) -> Self {
        let mut range = Replicas::applying_by(REPLICATION_VERSIONS.ranges);
        range.duty(RangeOp::SetBucket(BucketRow { versioning, ..bucket_row(EPOCH.next()) }));
        Self { number, range, clock_ms: START_MS, writes: 0 }
    }

    pub(super) fn linked(number: u8, versioning: Versioning) -> Self {
        let mut site = Self::new(number, versioning);
        site.range.duty(configure(1, config(number)));
        site.scan();
        site
    }

    pub(super) fn send(&mut self, mut op: RangeOp) -> Outcome {
        op.set_bucket_epoch(EPOCH.next());
        self.range.send(attributed(self.clock_ms, op))
    }

    pub(super) fn put(&mut self, key: &str) -> VersionName {
        self.writes += 1;
        let mark = self.writes * 2 + self.number;
        let outcome = self.send(put_op(key, mark, inline("text")));
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
        self.read(key, None).version.unwrap_or(VersionName::Null)
    }

    fn read(&self, key: &str, version: Option<VersionName>) -> ObjectAnswer {
        let query = RangeQuery::Version {
            at: at(key),
            bucket_epoch: EPOCH.next(),
            version,
            span: Span::All,
        };
        self.range.query_of(self.range.range_at(&at(key)).id, &query).into_object().unwrap()
    }

    pub(super) fn status(&self, key: &str, version: VersionName) -> Status {
        match self.read(key, Some(version)).attributes.get(AttributeKind::ReplicationStatus) {
            Some(Attribute::ReplicationStatus(status)) => *status,
            other => panic!("{other:?}"),
        }
    }

    fn ask(&self, range: RangeId, query: ReplicationQuery) -> ReplicationAnswer {
        match self.range.query_of(range, &RangeQuery::Replication(query)) {
            RangeAnswer::Replication(answer) => answer,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn link(&self, range: RangeId) -> Option<LinkState> {
        match self.ask(range, ReplicationQuery::Buckets(Some(BUCKET))) {
            ReplicationAnswer::Buckets(mut buckets) => buckets.pop()?.links.pop(),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn scan(&mut self) {
        let is_scanning = |site: &Self, range| site.link(range).is_some_and(|it| it.is_scanning);
        while self.range.ranges().iter().any(|range| is_scanning(self, range.id)) {
            let op = ReplicationOp::Scan { link: LINK, now_ms: self.clock_ms };
            self.range.duty(RangeOp::Replication(BUCKET, op));
        }
    }

    /// The entries of all ranges.
    pub(super) fn queue(&self, lane: Lane) -> Vec<QueueEntry> {
        let query = ReplicationQuery::Queue { bucket: BUCKET, link: LINK, lane, from: 0 };
        let entries = |range: &RangeDescriptor| match self.ask(range.id, query.clone()) {
            ReplicationAnswer::Queue(entries, _) => entries,
            other => panic!("{other:?}"),
        };
        self.range.ranges().iter().flat_map(entries).collect()
    }

    pub(super) fn acknowledge(&mut self, entry: &QueueEntry, result: TransferResult) {
        let receipt =
            Receipt { key: entry.key.clone(), item: entry.item, revision: entry.revision, result };
        let op = ReplicationOp::Acknowledge {
            link: LINK,
            now_ms: self.clock_ms,
            receipts: vec![receipt],
        };
        self.range.duty(RangeOp::Replication(BUCKET, op));
    }

    /// Sends what is queued, and returns the number of entries.
    pub(super) fn drain_to(&mut self, other: &mut Self) -> usize {
        let entries = [self.queue(Lane::Waiting), self.queue(Lane::Retry)].concat();
        for entry in &entries {
            assert_eq!(other.send(message(self.number, entry)), Outcome::Applied(Applied::Done));
            self.acknowledge(entry, TransferResult::Done);
        }
        entries.len()
    }

    /// All versions, without the stamps, which say which side wrote them.
    pub(super) fn versions(&self) -> Vec<(String, ReplicaVersion)> {
        let (mut all, mut next) = (Vec::new(), Some(Bookmark::default()));
        while let Some(from) = next {
            let range = self.range.range_at(&KeyPoint::new(BUCKET, &from.key[..])).id;
            let ReplicationAnswer::Versions(page, rest) =
                self.ask(range, ReplicationQuery::Versions(BUCKET, from))
            else {
                panic!("no versions")
            };
            for (key, mut version) in page {
                version.attributes.change(AttributeChange::Delete(AttributeKind::Stamps));
                all.push((String::from_utf8(key).unwrap(), version));
            }
            next = rest;
        }
        all
    }
}
