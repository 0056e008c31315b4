//! The current and recent write rate of each range, as range leaders report it to the root leader.
//!
//! Moving a replica copies its range, so only lasting load justifies it. The window is therefore
//! divided into periods, each of which is evaluated separately. In a model with six nodes and 36
//! ranges, each with eightfold load for half an hour a day, six periods moved one replica in ten
//! days. A single average over the same four hours moved four a day.
//!
//! Rates are kept per range, so moving a replica does not invalidate them. After a split the
//! history belongs to the left range, and the right one waits until it has its own.

use ashlar_host::Monotonic;
use ashlar_placement::LeaderNode;
use ashlar_types::{NodeId, RangeId, RangeReplicas};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The number of periods in the window.
const PARTS: u32 = 6;

/// Commands a second, by range.
type Writes = BTreeMap<RangeId, u32>;

/// The write rates recorded since this node became root leader.
#[derive(Debug, Default)]
pub(crate) struct PastWrites {
    now: Writes,
    /// The current period.
    part: Option<Part>,
    /// The averages of the finished periods, oldest first.
    parts: VecDeque<Writes>,
}

#[derive(Debug)]
struct Part {
    since: Monotonic,
    looks: u64,
    /// The sum of all samples, by range.
    sums: BTreeMap<RangeId, u64>,
}

impl PastWrites {
    /// Records a sample. `lasting` is the length of the window; zero keeps no history.
    pub(crate) fn look(
        &mut self,
        ranges: &[RangeReplicas],
        leaders: &BTreeMap<NodeId, LeaderNode>,
        lasting: Duration,
        now: Monotonic,
    ) {
        self.now = reported_rates(ranges, leaders).unwrap_or_default();
        if self.now.is_empty() || lasting.is_zero() {
            return;
        }
        let mut part = self.part.take().unwrap_or_else(|| Part::begin(now));
        part.add(&self.now);
        if now - part.since < lasting / PARTS {
            self.part = Some(part);
            return;
        }
        self.parts.push_back(part.average());
        if self.parts.len() > PARTS as usize {
            self.parts.pop_front();
        }
    }

    /// The current rates. Empty unless all ranges have reported.
    pub(crate) fn now(&self) -> &Writes {
        &self.now
    }

    /// The current rates and those of each period. Empty until a whole window has passed.
    pub(crate) fn lasting(&self) -> Vec<&Writes> {
        if self.parts.len() < PARTS as usize {
            return Vec::new();
        }
        [&self.now].into_iter().chain(&self.parts).collect()
    }
}

impl Part {
    fn begin(since: Monotonic) -> Self {
        Self { since, looks: 0, sums: BTreeMap::new() }
    }

    fn add(&mut self, said: &Writes) {
        self.looks += 1;
        for (&range, &writes) in said {
            *self.sums.entry(range).or_default() += u64::from(writes);
        }
    }

    /// Divides by all samples, even those from before a range existed, so that a split preserves
    /// the total.
    fn average(self) -> Writes {
        let average = |sum: u64| u32::try_from(sum / self.looks.max(1)).unwrap_or(u32::MAX);
        self.sums.into_iter().map(|(range, sum)| (range, average(sum))).collect()
    }
}

/// The rates of all ranges. `None` if one is missing, because it has no leader or an older release
/// leads it: that range could be the busiest.
fn reported_rates(
    ranges: &[RangeReplicas],
    leaders: &BTreeMap<NodeId, LeaderNode>,
) -> Option<Writes> {
    let said = leaders.values().flat_map(|node| &node.writes);
    let said: Writes = said.map(|(&range, &writes)| (range, writes)).collect();
    let is_said = |one: &RangeReplicas| one.has_ended() || said.contains_key(&one.range.id);
    ranges.iter().all(is_said).then_some(said)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_placement::{ReplicaNode, ReplicaNodeState, plan_exchange};
    use ashlar_types::RangeDescriptor;

    const LASTING: Duration = Duration::from_secs(4 * 3600);

    fn range(id: u64, voters: [u64; 3]) -> RangeReplicas {
        let root = RangeDescriptor::root(voters.map(NodeId).into());
        RangeReplicas { range: RangeDescriptor { id: RangeId(id), ..root }, moving: None }
    }

    /// A root leader that watches two nodes of one zone with two ranges each. Two other nodes hold
    /// all four.
    struct Watcher {
        past: PastWrites,
        ranges: Vec<RangeReplicas>,
        minute: u64,
    }

    impl Watcher {
        fn begin() -> Self {
            let (one, other) = ([1, 3, 4], [2, 3, 4]);
            let ranges = [range(1, one), range(2, one), range(3, other), range(4, other)];
            Self { past: PastWrites::default(), ranges: ranges.into(), minute: 0 }
        }

        /// Samples every minute, and returns the minute of the first exchange. `said` gives a
        /// minute's rates.
        fn exchange_within(&mut self, minutes: u64, said: impl Fn(u64) -> Vec<u32>) -> Option<u64> {
            let node = |(id, zone): (u64, &str)| {
                let (zone, state) = (zone.to_owned(), ReplicaNodeState::Well);
                (NodeId(id), ReplicaNode { zone, state })
            };
            let nodes: BTreeMap<_, _> = [(1, "a"), (2, "a"), (3, "b"), (4, "c")].map(node).into();
            (0..minutes).find(|minute| {
                self.minute += 1;
                let now = Monotonic(Duration::from_secs(self.minute * 60));
                let ids = self.ranges.iter().map(|one| one.range.id);
                let writes = ids.zip(said(*minute)).collect();
                let leader = LeaderNode { writes, ..LeaderNode::default() };
                let leaders = BTreeMap::from([(NodeId(3), leader)]);
                self.past.look(&self.ranges, &leaders, LASTING, now);
                !plan_exchange(&nodes, &self.ranges, &self.past.lasting()).is_empty()
            })
        }
    }

    #[test]
    fn replicas_change_places_for_what_lasts_and_only_while_all_leaders_say_it() {
        let mut watcher = Watcher::begin();
        let busy = |_| vec![2_000, 2_000, 0, 0];
        let after = watcher.exchange_within(300, busy).expect("it lasts");
        assert!((240..250).contains(&after), "after {after} minutes");
        assert_eq!(watcher.exchange_within(300, |_| vec![2_000, 2_000, 0]), None);
        assert_eq!(watcher.exchange_within(300, busy), Some(0));
    }

    #[test]
    fn no_replica_moves_for_what_comes_and_goes() {
        let comes_and_goes = |minute: u64| match minute % 240 {
            0..30 => vec![4_000, 4_000, 0, 0],
            _ => vec![400, 400, 0, 0],
        };
        assert_eq!(Watcher::begin().exchange_within(3 * 24 * 60, comes_and_goes), None);
    }

    #[test]
    fn what_a_split_has_parted_moves_when_both_sides_have_a_past() {
        let mut watcher = Watcher::begin();
        assert_eq!(watcher.exchange_within(300, |_| vec![4_000, 0, 0, 0]), None, "it is too much");
        watcher.ranges.push(range(5, [1, 3, 4]));
        let after = watcher.exchange_within(300, |_| vec![2_000, 0, 0, 0, 2_000]);
        let after = after.expect("the half of it is not");
        assert!((200..290).contains(&after), "after {after} minutes");
    }
}
