//! The snapshot protocol over real catalogs, with modelled latency in virtual time.

use super::hold::Hold;
use super::{End, Ranges, freeze_and_release};
use crate::Failure;
use ashlar_catalog::{OrderedMap as _, Range, RangeReader};
use ashlar_host::{Clock, Host, Monotonic};
use ashlar_map::MemMap;
use ashlar_types::history::{HistoryOp, HistoryRefusal, Mode, Past, Point};
use ashlar_types::*;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

const BUCKET: BucketId = BucketId(7);
const SNAPSHOT: u64 = 1;
const NODES: usize = 10;
/// The whole cluster processes one command at a time. Commits overlap.
const PROCESSING: Duration = Duration::from_millis(1);
const COMMIT: Duration = Duration::from_millis(20);
/// Every hundredth range sleeps, and needs an election when it wakes.
const WAKING: Duration = Duration::from_millis(700);
const WRITES: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(200);
const SEND_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

struct Cluster {
    clock: Arc<dyn Clock>,
    replicas: Vec<Mutex<Replica>>,
    busy_until: Mutex<Monotonic>,
    /// The writers know of no split until they refresh their directory.
    known_ranges: Mutex<usize>,
}

struct Replica {
    range: Range,
    map: MemMap,
    index: u64,
    awake_at: Option<Monotonic>,
}

struct Write {
    at: KeyPoint,
    began: Monotonic,
    ended: Monotonic,
    was_held: bool,
}

fn start_of(index: usize) -> KeyPoint {
    KeyPoint::new(BUCKET, if index == 0 { String::new() } else { format!("{index:05}") })
}

fn index_of(at: &KeyPoint) -> usize {
    at.key.iter().take(5).fold(0, |index, digit| index * 10 + usize::from(digit - b'0'))
}

impl Replica {
    fn new(index: usize, count: usize) -> Self {
        let end = (index + 1 < count).then(|| start_of(index + 1));
        let (id, interval) = (RangeId(index as u64 + 1), Interval { start: start_of(index), end });
        let descriptor = RangeDescriptor { id, epoch: Epoch(1), interval, voters: vec![NodeId(1)] };
        let (range, writes) = Range::create_by(&descriptor, KNOWN_VERSIONS.ranges);
        let awake_at = (index % 100 != 3).then(Monotonic::default);
        let mut replica = Self { range, map: MemMap::default(), index: 0, awake_at };
        replica.map.write(writes).unwrap();
        let (state, versioning) = (BucketState::Open, Versioning::Off);
        let row = BucketRow { bucket: BUCKET, epoch: Epoch(1), state, versioning };
        let configure = HistoryOp::Configure { row, revision: 1, mode: Mode::Snapshots };
        replica.apply(Command { caller: None, op: RangeOp::History(BUCKET, configure) }).unwrap();
        replica
    }

    fn apply(&mut self, command: Command) -> Result<End, Failure> {
        self.index += 1;
        let batch = Batch { epoch: Epoch(1), proposed_ms: 1, commands: vec![command] };
        let mut entry = self.range.apply(&*self.map.view(), self.index, false, &batch).unwrap();
        self.map.write(entry.writes).unwrap();
        match entry.outcomes.remove(0) {
            Outcome::Applied(_) => Ok(self.range.descriptor().interval.end.clone()),
            Outcome::Refused(refusal) => Err(Failure::Refused(refusal)),
        }
    }
}

impl Cluster {
    fn new(count: usize) -> Self {
        let replicas = (0..count).map(|index| Mutex::new(Replica::new(index, count))).collect();
        Self {
            clock: Host::real().clock,
            replicas,
            busy_until: Mutex::default(),
            known_ranges: Mutex::new(1),
        }
    }

    async fn send(&self, index: usize, command: Command) -> Result<End, Failure> {
        let now = self.clock.now();
        let awake_at = *self.replicas[index].lock().awake_at.get_or_insert(now + WAKING);
        let processed = (*self.busy_until.lock()).max(now) + PROCESSING;
        *self.busy_until.lock() = processed;
        assert!(processed - now < SEND_TIMEOUT, "too many commands are in flight");
        self.clock.sleep(processed.max(awake_at) - now + COMMIT).await;
        self.replicas[index].lock().apply(command)
    }

    /// Like a gateway, it interrupts a snapshot that holds it for too long.
    async fn write(&self, number: u32) -> Write {
        // The writes continue beyond the three rounds of a snapshot.
        let round = PROCESSING * u32::try_from(self.replicas.len()).unwrap();
        self.clock.sleep((WAKING + round * 4) * number / WRITES).await;
        let index = number as usize * 1237 % self.replicas.len();
        let at = KeyPoint::new(BUCKET, format!("{index:05}/{number}"));
        let (began, mut held_since) = (self.clock.now(), None);
        while let Err(failure) = self.send(index, put(&at, number)).await {
            assert!(matches!(failure, Failure::Refused(Refusal::Frozen(SNAPSHOT))), "{failure}");
            let now = self.clock.now();
            let hold =
                Hold { since: *held_since.get_or_insert(now), deadline: began + WRITE_TIMEOUT };
            if hold.has_expired(self, BUCKET, now).await {
                self.send(index, interrupt()).await.unwrap();
            } else {
                self.clock.sleep(RETRY_DELAY).await;
            }
        }
        assert!(self.clock.now() - began < WRITE_TIMEOUT, "a write timed out");
        Write { at, began, ended: self.clock.now(), was_held: held_since.is_some() }
    }

    fn is_in_snapshot(&self, at: &KeyPoint) -> bool {
        let replica = self.replicas[index_of(at)].lock();
        let view = replica.map.view();
        let reader = RangeReader::open(&*view, replica.range.descriptor().id).unwrap().unwrap();
        let query = RangeQuery::Object { at: at.clone(), bucket_epoch: Epoch(1), span: Span::All };
        let query = query.at(BUCKET, Some(Past::new(Point::Snapshot(SNAPSHOT), 0)));
        let answer = reader.query(&query).unwrap();
        let RangeAnswer::Refused(refusal) = answer else { return true };
        assert_eq!(refusal, QueryRefusal::NoSuchKey);
        false
    }
}

impl Ranges for Cluster {
    /// The directory has missed one split and one merge in every 50 ranges.
    fn cached(&self, at: &KeyPoint) -> Option<(End, Option<NodeId>)> {
        let index = index_of(at);
        let end = match index % 50 {
            10 => start_of(index + 2),
            20 if *at == start_of(index) => KeyPoint::new(BUCKET, format!("{index:05}m")),
            _ => start_of(index + 1),
        };
        let leader = NodeId((index % NODES) as u64);
        Some(((index_of(&end) < self.replicas.len()).then_some(end), Some(leader)))
    }

    fn apply(&self, at: KeyPoint, op: RangeOp) -> BoxFuture<'_, Result<End, Failure>> {
        Box::pin(self.send(index_of(&at), Command { caller: None, op }))
    }

    fn count(&self, _: BucketId) -> usize {
        *self.known_ranges.lock()
    }

    fn refresh(&self, _: Monotonic, _: Duration) -> BoxFuture<'_, ()> {
        *self.known_ranges.lock() = self.replicas.len();
        Box::pin(async {})
    }
}

fn put(at: &KeyPoint, number: u32) -> Command {
    let seq = u64::from(number) + 1;
    let put = Put {
        at: at.clone(),
        bucket_epoch: Epoch(1),
        condition: WriteCondition::Always,
        object: ObjectId(seq.into()),
        modified_ms: 1,
        etag: Etag { md5: [1; 16], parts: 0 },
        checksums: Vec::new(),
        description: Description::default(),
        content: Content::default(),
        token: None,
    };
    let caller = Some(Caller { session: SessionId(1), seq, answered_below: 0, base_index: 1 });
    let op = RangeOp::Attributed(Box::default(), Box::new(RangeOp::Put(Box::new(put))));
    Command { caller, op }
}

fn interrupt() -> Command {
    Command { caller: None, op: RangeOp::History(BUCKET, HistoryOp::Interrupt(SNAPSHOT)) }
}

#[tokio::test(start_paused = true)]
async fn c17_the_first_attempt_at_a_snapshot_of_5000_ranges_succeeds_under_writes() {
    for count in [500, 5000] {
        let cluster = Cluster::new(count);
        let writes = join_all((0..WRITES).map(|number| cluster.write(number)));
        let (taken, writes) =
            futures::join!(freeze_and_release(&cluster, BUCKET, SNAPSHOT), writes);
        taken.unwrap();
        assert!(writes.iter().any(|write| write.was_held), "no write met the freeze");
        let (included, excluded): (Vec<_>, Vec<_>) =
            writes.iter().partition(|write| cluster.is_in_snapshot(&write.at));
        let last_included = included.iter().map(|write| write.began).max().unwrap();
        let first_excluded = excluded.iter().map(|write| write.ended).min().unwrap();
        assert!(last_included < first_excluded, "the snapshot is not the state at one instant");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_longer_for_more_ranges_but_not_until_its_deadline() {
    let (cluster, at) = (Cluster::new(1), |ms| Monotonic(Duration::from_millis(ms)));
    for (count, deadline, limit) in [
        (1, 10_000, 600),
        (400, 10_000, 600),
        (4000, 10_000, 6000),
        (40_000, 60_000, 7000),
        (4000, 2000, 1400),
    ] {
        *cluster.known_ranges.lock() = count;
        let hold = Hold { since: at(0), deadline: at(deadline) };
        assert!(!hold.has_expired(&cluster, BUCKET, at(limit - 1)).await, "{count} ranges");
        assert!(hold.has_expired(&cluster, BUCKET, at(limit)).await, "{count} ranges");
    }
}

#[tokio::test(start_paused = true)]
async fn c17_an_interrupted_range_fails_the_snapshot_and_the_others_are_released() {
    let cluster = Cluster::new(50);
    // The directory does not know range 11.
    let interrupting = async {
        loop {
            cluster.replicas[11].lock().apply(interrupt()).unwrap();
            cluster.clock.sleep(COMMIT / 4).await;
        }
    };
    let taken = tokio::select! {
        biased;
        taken = freeze_and_release(&cluster, BUCKET, SNAPSHOT) => taken,
        never = interrupting => never,
    };
    assert!(matches!(taken, Err(Failure::Refused(Refusal::History(HistoryRefusal::Interrupted)))));
    for number in 0..50 {
        assert!(!cluster.write(number).await.was_held);
    }
}
