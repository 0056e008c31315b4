//! Splits a range while replicas write, lag, crash and lose their store.

use super::*;
use ashlar_meta::Busy;

pub(super) const CHILD: RangeId = RangeId(50);
/// The epoch of both sides after the first split.
pub(super) const LATER: Epoch = Epoch(2);

fn split_at(key: &str) -> SplitAt {
    SplitAt { child: CHILD, at: at(key) }
}

impl Cluster {
    pub(super) async fn execute_at(&self, range: RangeId, epoch: Epoch, op: RangeOp) -> Outcome {
        let command = Command { caller: None, op };
        let done = self.until(|meta| {
            let command = command.clone();
            async move { meta.execute(range, epoch, command).await }
        });
        done.await.expect("it is judged").outcome
    }

    async fn prepare(&self, key: &str) {
        let prepared = self.execute_at(RANGE, EPOCH, RangeOp::PrepareSplit(split_at(key))).await;
        assert_eq!(prepared, Outcome::Applied(Applied::Done));
        while self.execute_at(RANGE, EPOCH, RangeOp::StepSplit).await
            != Outcome::Applied(Applied::Stepped { more: false })
        {}
    }

    pub(super) async fn split(&self, key: &str) {
        self.prepare(key).await;
        let parted = self.execute_at(RANGE, EPOCH, RangeOp::Split(split_at(key))).await;
        assert_eq!(parted, Outcome::Applied(Applied::Done));
    }

    async fn put_into(&self, range: RangeId, key: &str, number: u64) {
        let outcome = self.execute_at(range, LATER, put(key, number)).await;
        assert!(matches!(outcome, Outcome::Applied(Applied::Written { .. })), "{outcome:?}");
    }

    pub(super) async fn get_of(&self, range: RangeId, key: &str) -> Option<u64> {
        let query = RangeQuery::Object { at: at(key), bucket_epoch: Epoch(1), span: Span::Nothing };
        let answer = self.until(|meta| {
            let query = query.clone();
            async move { meta.query(range, LATER, query).await }
        });
        match answer.await.expect("the read is done") {
            RangeAnswer::Object { record, .. } => Some(number_of(record.etag)),
            RangeAnswer::Refused(QueryRefusal::NoSuchKey) => None,
            other => panic!("{other:?}"),
        }
    }

    /// Reads these keys equally often in each window, and returns the resulting split key.
    async fn read_until_split(&self, keys: &[&str]) -> Option<KeyPoint> {
        let leader = &self.nodes[&self.leader(RANGE).expect("it is led")].meta;
        let busy = Busy { commands_max: 0, reads_max: 1, lasting: Duration::from_millis(6) };
        for _ in 0..1000 {
            for key in keys {
                self.get(key).await;
            }
            if let Some(at) = leader.busy_at(RANGE, &busy) {
                return Some(at);
            }
        }
        None
    }

    async fn child_runs_everywhere(&self) {
        self.wait("the child runs on every node, with all voters", |cluster| {
            cluster.nodes.values().all(|running| {
                let status = running.meta.status();
                let mut child = status.iter().filter(|status| status.range == CHILD);
                child.any(|status| status.voters == cluster.voters && status.leader.is_some())
            })
        })
        .await;
    }

    /// Checks that no row changed outside apply, which the incrementally maintained hashes would
    /// not show.
    pub(super) fn sums_are_those_of_the_rows(&self) {
        for (node, running) in &self.nodes {
            for (range, recount) in running.meta.recount().expect("read") {
                assert!(recount.is_right(), "{range} on {node}: {recount:?}");
            }
        }
    }

    async fn both_sides_converge(&self) {
        // A replica that has applied nothing since its start reports no hash.
        self.put_into(RANGE, "b", 2000).await;
        self.put_into(CHILD, "y", 2000).await;
        self.converge_on(RANGE).await;
        self.converge_on(CHILD).await;
        self.sums_are_those_of_the_rows();
    }

    /// A directory of these ranges, built from the replicas' own descriptors.
    fn directory(&self, ranges: &[RangeId]) -> Vec<RangeReplicas> {
        let of = |range: &RangeId| {
            let known = self.nodes.values().filter_map(|node| node.meta.descriptor(*range));
            known.max_by_key(|descriptor| descriptor.epoch).expect("it runs")
        };
        let told = |range| RangeReplicas { range: (*of(range)).clone(), moving: None };
        ranges.iter().map(told).collect()
    }

    /// Sends a node the directory repeatedly, as its worker would, until all these ranges are there
    /// and undamaged.
    async fn takes_in(&self, node: NodeId, ranges: &[RangeId]) {
        self.wait("each of them runs somewhere", |cluster| {
            let runs = |range: &RangeId| {
                cluster.nodes.values().any(|running| running.meta.descriptor(*range).is_some())
            };
            ranges.iter().all(runs)
        })
        .await;
        let began = self.host.clock.now();
        let directory = self.directory(ranges);
        let meta = &self.nodes[&node].meta;
        while ranges.iter().any(|range| meta.descriptor(*range).is_none())
            || !meta.damaged().is_empty()
        {
            meta.note_directory(&directory);
            self.host.clock.sleep(Duration::from_millis(20)).await;
            assert!(
                self.host.clock.now() - began < PATIENCE,
                "what it lacks does not come: {:?} {:?}",
                meta.status(),
                meta.damaged()
            );
        }
    }

    /// The object rows in a stopped node's store, from a key on.
    fn objects_from(&self, node: NodeId, key: &str) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let map = ashlar_map::open(Engine::Fjall, &self.dir(node).join("map")).expect("a map");
        let from = [&b"c"[..], &BUCKET.0.to_be_bytes(), key.as_bytes()].concat();
        let mut rows = BTreeMap::new();
        let scanned = map.view().scan(&from, Some(b"d"), &mut |row, value| {
            rows.insert(row.to_vec(), value.to_vec());
            std::ops::ControlFlow::Continue(())
        });
        scanned.expect("read");
        rows
    }
}

/// Keys on both sides of `m`.
async fn with_keys(snapshot_log_bytes: u64) -> Cluster {
    let cluster = Cluster::start_with(3, snapshot_log_bytes).await;
    cluster.open_bucket().await;
    for number in 0..20 {
        cluster.put(&format!("a-{number}"), number).await;
        cluster.put(&format!("z-{number}"), 100 + number).await;
    }
    cluster
}

async fn has_all_keys_on_their_sides(cluster: &Cluster) {
    for number in 0..20 {
        assert_eq!(cluster.get_of(RANGE, &format!("a-{number}")).await, Some(number));
        assert_eq!(cluster.get_of(CHILD, &format!("z-{number}")).await, Some(100 + number));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_that_is_only_read_is_split_in_the_middle_of_its_reads_and_not_for_one_hot_key() {
    let mut cluster = Cluster::start(1).await;
    cluster.open_bucket().await;
    for (key, number) in [("a", 1), ("b", 2), ("c", 3), ("d", 4)] {
        cluster.put(key, number).await;
    }
    assert_eq!(cluster.read_until_split(&["b"]).await, None);
    assert_eq!(cluster.read_until_split(&["a", "b", "c", "d"]).await, Some(at("c")));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_splits_on_all_replicas_and_both_sides_survive_the_loss_of_every_view() {
    let mut cluster = with_keys(64 << 20).await;
    cluster.split("m").await;
    cluster.child_runs_everywhere().await;
    cluster.put_into(RANGE, "c", 1000).await;
    cluster.put_into(CHILD, "w", 1001).await;
    has_all_keys_on_their_sides(&cluster).await;
    let outside = cluster.execute_at(RANGE, LATER, put("y", 1)).await;
    assert_eq!(outside, Outcome::Refused(Refusal::OutsideRange));
    let late = cluster.nodes[&NodeId(1)].meta.clone();
    let command = Command { caller: None, op: put("y", 1) };
    assert_eq!(late.execute(RANGE, EPOCH, command).await, Err(NotDone::Epoch(Some(LATER))));
    drop(late);
    cluster.both_sides_converge().await;

    // All nodes lose their stores at once. Anything not in a snapshot is in the parent's log.
    for node in cluster.voters.clone() {
        cluster.kill(node).await;
        cluster.host.disk.remove_dir_all(&cluster.dir(node).join("map")).expect("removed");
    }
    for node in cluster.voters.clone() {
        cluster.boot(node).await;
    }
    cluster.child_runs_everywhere().await;
    has_all_keys_on_their_sides(&cluster).await;
    let new = [cluster.get_of(RANGE, "c").await, cluster.get_of(CHILD, "w").await];
    assert_eq!(new, [Some(1000), Some(1001)]);
    cluster.put_into(CHILD, "x", 1002).await;
    cluster.both_sides_converge().await;
    cluster.stop_all().await;
}

/// The time for the first snapshot grows with the range, so requests must not wait for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_what_has_split_off_serves_before_it_has_a_snapshot_and_begins_again_without_one() {
    let mut cluster = with_keys(64 << 20).await;
    let file = |cluster: &Cluster, node: NodeId, kind: &str| {
        cluster.dir(node).join("snapshots").join(format!("range-{}.{kind}", CHILD.0))
    };
    // A directory at the file's path simulates a snapshot that never completes.
    for &node in &cluster.voters {
        let made = cluster.host.disk.create_dir_all(&file(&cluster, node, "building"));
        made.expect("made");
    }
    cluster.split("m").await;
    cluster.child_runs_everywhere().await;
    cluster.put_into(CHILD, "w", 1000).await;
    has_all_keys_on_their_sides(&cluster).await;

    // The child's initial state now exists only in the parent's log.
    for node in cluster.voters.clone() {
        cluster.kill(node).await;
        cluster.host.disk.remove_dir_all(&cluster.dir(node).join("map")).expect("removed");
    }
    for node in cluster.voters.clone() {
        cluster.boot(node).await;
    }
    cluster.child_runs_everywhere().await;
    has_all_keys_on_their_sides(&cluster).await;
    assert_eq!(cluster.get_of(CHILD, "w").await, Some(1000));
    for &node in &cluster.voters {
        let removed = cluster.host.disk.remove_dir_all(&file(&cluster, node, "building"));
        removed.expect("removed");
    }
    cluster
        .wait("the snapshot is there as soon as it can be", |cluster| {
            let is_there = |&node| cluster.host.disk.exists(&file(cluster, node, "snapshot"));
            cluster.voters.iter().all(is_there)
        })
        .await;
    cluster.both_sides_converge().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_split_that_is_replayed_over_a_reverted_view_leaves_the_childs_log_alone() {
    let mut cluster = with_keys(64 << 20).await;
    cluster.stop(NodeId(3)).await;
    let (map, kept) = (cluster.dir(NodeId(3)).join("map"), cluster.directory.path().join("kept"));
    cluster.copy_dir(&map, &kept);
    cluster.boot(NodeId(3)).await;
    cluster.split("m").await;
    cluster.child_runs_everywhere().await;
    for number in 0..20 {
        cluster.put_into(CHILD, &format!("y-{number}"), number).await;
    }
    cluster.both_sides_converge().await;
    let last = cluster.status(NodeId(3), CHILD).last;

    cluster.kill(NodeId(3)).await;
    cluster.host.disk.remove_dir_all(&map).expect("removed");
    cluster.copy_dir(&kept, &map);
    // With another voter stopped, this node's votes and data are needed.
    cluster.kill(NodeId(1)).await;
    cluster.boot(NodeId(3)).await;
    cluster
        .wait("the child is opened with its entries", |cluster| {
            let is_opened = cluster.nodes[&NodeId(3)].meta.descriptor(CHILD).is_some();
            is_opened && cluster.status(NodeId(3), CHILD).last >= last
        })
        .await;
    for number in 0..20 {
        assert_eq!(cluster.get_of(CHILD, &format!("y-{number}")).await, Some(number));
    }
    cluster.put_into(CHILD, "x", 1).await;
    cluster.boot(NodeId(1)).await;
    cluster.child_runs_everywhere().await;
    cluster.both_sides_converge().await;
    has_all_keys_on_their_sides(&cluster).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_was_away_applies_the_split_from_the_log_or_gets_the_child_behind_it() {
    for snapshot_log_bytes in [64 << 20, 4096] {
        let mut cluster = with_keys(snapshot_log_bytes).await;
        cluster.converge().await;
        cluster.kill(NodeId(3)).await;
        cluster.prepare("m").await;
        let parted = cluster.execute_at(RANGE, EPOCH, RangeOp::Split(split_at("m"))).await;
        assert_eq!(parted, Outcome::Applied(Applied::Done));
        let split = cluster.nodes.keys().filter_map(|&node| cluster.status(node, RANGE).applied);
        let split = split.max().expect("applied");
        let is_purged = |cluster: &Cluster| {
            cluster.nodes.keys().all(|&node| cluster.status(node, RANGE).purged > Some(split))
        };
        let mut count = 0;
        while snapshot_log_bytes == 4096 && !is_purged(&cluster) {
            cluster.put_into(RANGE, "b", count).await;
            cluster.put_into(CHILD, "y", count).await;
            count += 1;
            assert!(count < 20_000, "the log is never purged");
        }
        cluster.boot(NodeId(3)).await;
        cluster.takes_in(NodeId(3), &[RANGE, CHILD]).await;
        cluster.child_runs_everywhere().await;
        cluster.put_into(CHILD, "x", 7).await;
        cluster.both_sides_converge().await;
        assert_eq!(cluster.damaged(NodeId(3)), []);
        // The node can replace another voter, and has all the keys.
        cluster.kill(NodeId(1)).await;
        has_all_keys_on_their_sides(&cluster).await;
        cluster.put_into(CHILD, "w", 8).await;
        cluster.kill(NodeId(3)).await;
        cluster.host.disk.remove_dir_all(&cluster.dir(NodeId(3)).join("map")).expect("removed");
        cluster.boot(NodeId(3)).await;
        assert_eq!(cluster.get_of(CHILD, "w").await, Some(8));
        has_all_keys_on_their_sides(&cluster).await;
        cluster.boot(NodeId(1)).await;
        cluster.child_runs_everywhere().await;
        cluster.both_sides_converge().await;
        cluster.stop_all().await;
    }
}

/// L1: if the voter counted as damaged in the child, the only intact replica would have no quorum
/// to resync either.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_voter_that_has_missed_a_split_helps_to_refill_a_damaged_one() {
    let mut cluster = with_keys(4096).await;
    cluster.converge().await;
    cluster.kill(NodeId(3)).await;
    cluster.split("m").await;
    let split = cluster.nodes.keys().filter_map(|&node| cluster.status(node, RANGE).applied).max();
    let mut count = 0;
    while cluster.nodes.keys().any(|&node| cluster.status(node, RANGE).purged <= split) {
        cluster.put_into(RANGE, "b", count).await;
        cluster.put_into(CHILD, "y", count).await;
        count += 1;
        assert!(count < 20_000, "the log is never purged");
    }
    cluster.put_into(CHILD, "x", 7).await;
    cluster.kill(NodeId(2)).await;
    cluster.damage_log(NodeId(2));
    // There is no leader when they return.
    cluster.kill(NodeId(1)).await;
    cluster.boot(NodeId(2)).await;
    assert!(cluster.nodes[&NodeId(2)].meta.descriptor(CHILD).is_none(), "it has lost the child");
    cluster.boot(NodeId(1)).await;
    cluster.boot(NodeId(3)).await;
    for node in [NodeId(3), NodeId(2)] {
        cluster.takes_in(node, &[RANGE, CHILD]).await;
    }
    cluster.child_runs_everywhere().await;
    assert_eq!(cluster.get_of(CHILD, "x").await, Some(7));
    has_all_keys_on_their_sides(&cluster).await;
    cluster.both_sides_converge().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_is_killed_around_the_split_and_the_next_one_goes_on() {
    let mut cluster = with_keys(64 << 20).await;
    cluster.prepare("m").await;
    let first = cluster.leader(RANGE).expect("it has just answered");
    cluster.kill(first).await;
    // The completed steps persist, so nothing is recounted.
    let parted = cluster.execute_at(RANGE, EPOCH, RangeOp::Split(split_at("m"))).await;
    assert_eq!(parted, Outcome::Applied(Applied::Done));
    let second = cluster.leader(RANGE).expect("it has just answered");
    cluster.kill(second).await;
    cluster.boot(first).await;
    cluster.put_into(CHILD, "x", 1).await;
    cluster.boot(second).await;
    cluster.child_runs_everywhere().await;
    cluster.both_sides_converge().await;
    has_all_keys_on_their_sides(&cluster).await;
    assert_eq!(cluster.get_of(CHILD, "x").await, Some(1));
    cluster.stop_all().await;
}

/// Whether a node is among the voters of the child, as the others know them.
fn is_voter_of_child(cluster: &Cluster, node: NodeId) -> bool {
    let others = cluster.nodes.iter().filter(|(other, _)| **other != node);
    others
        .flat_map(|(_, running)| running.meta.status())
        .any(|status| status.range == CHILD && status.voters.contains(&node))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r7_a_wiped_node_that_replays_a_split_makes_no_child_whose_votes_it_has_forgotten() {
    let mut cluster = with_keys(64 << 20).await;
    cluster.split("m").await;
    cluster.child_runs_everywhere().await;
    cluster.put_into(CHILD, "y", 1).await;
    cluster.converge_on(CHILD).await;
    cluster.kill(NodeId(3)).await;
    cluster.host.disk.remove_dir_all(&cluster.dir(NodeId(3))).expect("wiped");
    cluster.boot(NodeId(3)).await;
    // The parent catches up from the log, including the split.
    cluster
        .wait("the parent is past the split here", |cluster| {
            let here = cluster.nodes[&NodeId(3)].meta.descriptor(RANGE);
            here.is_some_and(|here| here.epoch == LATER)
        })
        .await;
    cluster.host.clock.sleep(Duration::from_millis(500)).await;
    assert!(cluster.nodes[&NodeId(3)].meta.descriptor(CHILD).is_none(), "it has forgotten it");
    assert!(is_voter_of_child(&cluster, NodeId(3)), "the others count on it still");
    cluster.takes_in(NodeId(3), &[RANGE, CHILD]).await;
    cluster.child_runs_everywhere().await;
    cluster.put_into(CHILD, "x", 2).await;
    cluster.both_sides_converge().await;
    // The node counts as a voter again.
    cluster.kill(NodeId(1)).await;
    has_all_keys_on_their_sides(&cluster).await;
    cluster.put_into(CHILD, "w", 3).await;
    cluster.boot(NodeId(1)).await;
    cluster.both_sides_converge().await;
    cluster.stop_all().await;
}

/// R5, R7: the node appears to have missed the split, but may have voted and acknowledged entries
/// in the child.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r5_a_wiped_node_does_not_take_itself_for_one_that_has_missed_the_split() {
    let mut cluster = with_keys(64 << 20).await;
    cluster.split("m").await;
    cluster.child_runs_everywhere().await;
    cluster.kill(NodeId(3)).await;
    cluster.host.disk.remove_dir_all(&cluster.dir(NodeId(3))).expect("wiped");
    cluster.boot(NodeId(3)).await;
    cluster
        .wait("the parent is past the split here", |cluster| {
            let here = cluster.nodes[&NodeId(3)].meta.descriptor(RANGE);
            here.is_some_and(|here| here.epoch == LATER)
        })
        .await;
    let directory = cluster.directory(&[RANGE, CHILD]);
    // No quorum remains that could remove it.
    cluster.kill(NodeId(1)).await;
    cluster.kill(NodeId(2)).await;
    cluster
        .wait("it says that the child waits for the others", |cluster| {
            let meta = &cluster.nodes[&NodeId(3)].meta;
            meta.note_directory(&directory);
            assert!(meta.descriptor(CHILD).is_none(), "it would vote for anybody");
            let waits = |replica: &DamagedRange| replica.standing.contains("quorum");
            meta.damaged().iter().any(|replica| replica.range == CHILD && waits(replica))
        })
        .await;
    cluster.boot(NodeId(1)).await;
    cluster.boot(NodeId(2)).await;
    cluster.takes_in(NodeId(3), &[RANGE, CHILD]).await;
    cluster.child_runs_everywhere().await;
    has_all_keys_on_their_sides(&cluster).await;
    cluster.stop_all().await;
}

/// The range split from the child.
pub(super) const GRANDCHILD: RangeId = RangeId(51);
const LATEST: Epoch = Epoch(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_generations_of_splits_come_to_a_node_that_was_away_and_none_overlaps() {
    let mut cluster = with_keys(4096).await;
    cluster.converge().await;
    cluster.kill(NodeId(3)).await;
    cluster.split("m").await;
    for number in 0..20 {
        cluster.put_into(CHILD, &format!("y-{number}"), number).await;
    }
    let split = SplitAt { child: GRANDCHILD, at: at("y") };
    for op in [RangeOp::PrepareSplit(split.clone()), RangeOp::StepSplit, RangeOp::Split(split)] {
        let outcome = cluster.execute_at(CHILD, LATER, op).await;
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
    }
    // Newer than these keys in any snapshot of the child.
    for number in 0..20 {
        let op = if number % 2 == 0 {
            put(&format!("y-{number}"), 500 + number)
        } else {
            RangeOp::Delete(Delete {
                at: at(&format!("y-{number}")),
                bucket_epoch: Epoch(1),
                condition: WriteCondition::Always,
                deleted_ms: 1,
                token: None,
            })
        };
        let outcome = cluster.execute_at(GRANDCHILD, LATEST, op).await;
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
    }
    let applied = cluster.nodes.keys().filter_map(|&node| cluster.status(node, RANGE).applied);
    let applied = applied.max().expect("applied");
    let mut count = 0;
    while cluster.nodes.keys().any(|&node| cluster.status(node, RANGE).purged <= Some(applied)) {
        cluster.put_into(RANGE, "b", count).await;
        count += 1;
        assert!(count < 20_000, "the log is never purged");
    }
    cluster.boot(NodeId(3)).await;
    let all = [RANGE, CHILD, GRANDCHILD];
    cluster.takes_in(NodeId(3), &all).await;
    for range in all {
        cluster
            .wait("all are members again", |cluster| {
                cluster.nodes.values().all(|running| {
                    let status = running.meta.status();
                    status
                        .iter()
                        .any(|group| group.range == range && group.voters == cluster.voters)
                })
            })
            .await;
    }
    // Check twice: as received, and after a rebuild from each range's own files.
    for _ in 0..2 {
        for (range, epoch, key) in
            [(RANGE, LATER, "c"), (CHILD, LATEST, "n"), (GRANDCHILD, LATEST, "zz")]
        {
            let outcome = cluster.execute_at(range, epoch, put(key, 9)).await;
            assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
            cluster.converge_on(range).await;
        }
        cluster.sums_are_those_of_the_rows();
        cluster.stop_all().await;
        // The reported hashes are maintained incrementally, so compare the actual rows.
        let [first, .., last] = &cluster.voters[..] else { panic!("three") };
        let rows = cluster.objects_from(*first, "");
        assert_eq!(rows.len(), 20 + 20 + 10 + 1 + 1 + 1 + 1, "and those of this test");
        assert!(rows == cluster.objects_from(*last, ""), "the node that was away has other rows");
        let map = cluster.dir(NodeId(3)).join("map");
        cluster.host.disk.remove_dir_all(&map).expect("removed");
        for node in cluster.voters.clone() {
            cluster.boot(node).await;
        }
    }
    cluster.stop_all().await;
}
