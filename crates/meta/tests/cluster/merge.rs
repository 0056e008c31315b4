//! Merges an empty range into its neighbour (`docs/adr/0025`) while replicas are offline, crash or
//! lose their store.

use super::split::{CHILD, LATER};
use super::*;
use ashlar_meta::DueMerge;

/// Above both epochs: the left side has 2, and the right side ended at 3.
const MERGED: Epoch = Epoch(4);
/// The epoch of both sides of a split after the merge.
const PARTED_AGAIN: Epoch = Epoch(5);
const SECOND_CHILD: RangeId = RangeId(51);

impl Cluster {
    /// Raises the apply versions, as nodes do automatically once all support merges.
    pub(super) async fn raise(&self) {
        let base = self.until_founded().await;
        let raised = self.root(RootOp::RaiseApplyVersions { base, to: MERGE_VERSIONS });
        assert_eq!(raised.await, RootOutcome::Applied(Applied::Done));
        let raise = |meta: Arc<MetaNode>| async move {
            meta.raise_apply_version(RANGE, MERGE_VERSIONS.ranges).await
        };
        self.until(raise).await.expect("raised");
    }

    async fn done_at(&self, range: RangeId, epoch: Epoch, op: RangeOp) {
        let outcome = self.execute_at(range, epoch, op).await;
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
    }

    /// Splits at `m`, and completes the follow-up steps.
    pub(super) async fn part(&self) {
        self.split("m").await;
        self.do_what_is_due_behind_the_split().await;
    }

    async fn do_what_is_due_behind_the_split(&self) {
        self.tell_split().await;
        while self.execute_at(RANGE, LATER, RangeOp::StepSplit).await
            != Outcome::Applied(Applied::Stepped { more: false })
        {}
        self.done_at(RANGE, LATER, RangeOp::SplitTold { child: CHILD }).await;
    }

    /// Ends the right side, and has the root unassign it.
    pub(super) async fn end_child(&self) -> Estate {
        let ended = self.execute_at(CHILD, LATER, RangeOp::End(CHILD)).await;
        let Outcome::Applied(Applied::Ended(estate)) = ended else { panic!("{ended:?}") };
        let told = self.root(RootOp::EndRange(estate.clone())).await;
        assert_eq!(told, RootOutcome::Applied(Applied::Done));
        *estate
    }

    async fn child_has_left(&self) {
        self.tend_until("nobody has it", async |cluster| {
            let has = |running: &Running| {
                running.meta.descriptor(CHILD).is_some() || !running.meta.damaged().is_empty()
            };
            !cluster.nodes.values().any(has)
        })
        .await;
    }

    async fn join_child(&self, estate: Estate) {
        let join = RangeOp::Join(Box::new(Join { base: LATER, estate }));
        self.done_at(RANGE, LATER, join).await;
        let asked = |meta: Arc<MetaNode>| async move {
            meta.query(RANGE, MERGED, RangeQuery::MergeState).await
        };
        let Ok(RangeAnswer::MergeState(state)) = self.until(asked).await else { panic!("none") };
        let merged = RootOp::Merge(state.untold.expect("it is to be told"));
        assert_eq!(self.root(merged).await, RootOutcome::Applied(Applied::Done));
        self.done_at(RANGE, MERGED, RangeOp::JoinTold { gone: CHILD }).await;
    }

    /// Splits the merged keys off again.
    async fn part_again(&self) {
        let split = SplitAt { child: SECOND_CHILD, at: at("n") };
        self.done_at(RANGE, MERGED, RangeOp::PrepareSplit(split.clone())).await;
        while self.execute_at(RANGE, MERGED, RangeOp::StepSplit).await
            != Outcome::Applied(Applied::Stepped { more: false })
        {}
        self.done_at(RANGE, MERGED, RangeOp::Split(split)).await;
        self.wait("the second child runs on every node", |cluster| {
            let mut nodes = cluster.nodes.values();
            nodes.all(|running| running.meta.descriptor(SECOND_CHILD).is_some())
        })
        .await;
    }

    pub(super) async fn get_merged(&self, key: &str) -> Option<u64> {
        let query = RangeQuery::Object { at: at(key), bucket_epoch: Epoch(1), span: Span::Nothing };
        let answer = self.until(|meta| {
            let query = query.clone();
            async move { meta.query(RANGE, MERGED, query).await }
        });
        match answer.await.expect("the read is done") {
            RangeAnswer::Object { record, .. } => Some(number_of(record.etag)),
            RangeAnswer::Refused(QueryRefusal::NoSuchKey) => None,
            other => panic!("{other:?}"),
        }
    }

    /// Checks that all replicas agree, and that no state from before the merge has returned (C6).
    async fn is_merged(&self, number: u64) {
        self.tend_until("all have applied the merge", async |cluster| {
            cluster.nodes.values().all(|running| {
                let epoch = running.meta.descriptor(RANGE).map(|range| range.epoch);
                epoch == Some(MERGED) && running.meta.descriptor(CHILD).is_none()
            })
        })
        .await;
        self.done_at(RANGE, MERGED, put("z", number)).await;
        self.converge().await;
        self.sums_are_those_of_the_rows();
        let found = [self.get_merged("a").await, self.get_merged("x").await];
        assert_eq!(found, [Some(1), None]);
        assert_eq!(self.get_merged("z").await, Some(number));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r4_c6_a_replica_that_was_away_or_lost_its_view_brings_nothing_of_an_ended_range_back() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.raise().await;
    cluster.put("a", 1).await;
    cluster.put("x", 2).await;
    cluster.part().await;
    cluster.done_at(CHILD, LATER, put("x", 3)).await;
    // This node misses both the delete and the end of the range.
    let away = NodeId(3);
    cluster
        .wait("it has the object", |cluster| cluster.nodes[&away].meta.descriptor(CHILD).is_some())
        .await;
    cluster.kill(away).await;
    cluster.done_at(CHILD, LATER, delete("x")).await;
    let estate = cluster.end_child().await;
    let leader = cluster.leader(RANGE).expect("it has answered");
    let due = |cluster: &Cluster| cluster.nodes[&leader].meta.due_merge(RANGE);
    assert_eq!(due(&cluster), None, "it has not heard of it yet");
    cluster.child_has_left().await;
    assert_eq!(due(&cluster), Some(DueMerge::Join(CHILD)));
    cluster.join_child(estate).await;
    assert_eq!(cluster.get_merged("x").await, None);

    cluster.boot(away).await;
    cluster.is_merged(4).await;
    // Every node replays from before the split.
    for node in cluster.voters.clone() {
        cluster.kill(node).await;
    }
    for node in cluster.voters.clone() {
        let (disk, dir) = (cluster.host.disk.clone(), cluster.dir(node));
        disk.remove_dir_all(&dir.join("map")).expect("removed");
        let snapshot = dir.join("snapshots").join("range-1.snapshot");
        if disk.exists(&snapshot) {
            disk.remove_file(&snapshot).expect("removed");
        }
        cluster.boot(node).await;
    }
    cluster.is_merged(5).await;
    cluster.stop_all().await;
}

/// The replica is reinitialised with its initial descriptor, which would accept a snapshot from
/// before the merge.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_replica_begins_anew_where_its_range_has_taken_keys_and_split_them_off_again() {
    let cluster = Cluster::start_with(3, 16 << 10).await;
    cluster.open_bucket().await;
    cluster.raise().await;
    let snapshots = |cluster: &Cluster| -> Vec<Option<u64>> {
        cluster.nodes.keys().map(|&node| cluster.status(node, RANGE).snapshot).collect()
    };
    while snapshots(&cluster).contains(&None) {
        cluster.put("a", 1).await;
    }
    cluster.converge().await;
    cluster.part().await;
    let estate = cluster.end_child().await;
    cluster.child_has_left().await;
    let before = cluster.status(NodeId(1), RANGE).applied;
    cluster.join_child(estate).await;
    cluster.is_merged(4).await;
    cluster.part_again().await;
    let is_of_before = |snapshot: &Option<u64>| *snapshot < before;
    assert!(snapshots(&cluster).iter().all(is_of_before), "whoever leads has one of before");
    a_follower_begins_anew_beside_the_second_child(cluster).await;
}

/// A leader discovers an empty replica by sending it entries, which may include the merge. Without
/// a reply, it would never send a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_an_empty_replica_says_so_also_to_entries_with_a_merge_that_it_cannot_take() {
    let cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.raise().await;
    cluster.put("a", 1).await;
    cluster.part().await;
    let estate = cluster.end_child().await;
    cluster.child_has_left().await;
    cluster.join_child(estate).await;
    cluster.is_merged(4).await;
    cluster.part_again().await;
    a_follower_begins_anew_beside_the_second_child(cluster).await;
}

async fn a_follower_begins_anew_beside_the_second_child(mut cluster: Cluster) {
    let leader = cluster.leader(RANGE).expect("it has answered");
    let node = cluster.voters.iter().copied().find(|&node| node != leader).expect("three");
    cluster.kill(node).await;
    let mark = cluster.dir(node).join("distrusted-1");
    cluster.host.disk.replace(&mark, b"a test says so").expect("written");
    cluster.boot(node).await;
    cluster
        .wait("both sides have all voters everywhere", |cluster| {
            let status = cluster.nodes.values().flat_map(|running| running.meta.status());
            let parts = status.filter(|status| [RANGE, SECOND_CHILD].contains(&status.range));
            parts.filter(|status| status.voters == cluster.voters).count() == 6
        })
        .await;
    assert!(!cluster.host.disk.exists(&mark), "it has begun anew");
    cluster.done_at(RANGE, PARTED_AGAIN, put("b", 5)).await;
    cluster.done_at(SECOND_CHILD, PARTED_AGAIN, put("y", 6)).await;
    cluster.converge().await;
    cluster.converge_on(SECOND_CHILD).await;
    cluster.sums_are_those_of_the_rows();
    cluster.stop_all().await;
}

/// After a restart, a leader does not know its followers' progress and resends entries that they
/// have.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_the_entry_of_a_merge_comes_again_when_its_keys_are_another_ranges_by_then() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.raise().await;
    // A leader probes from the middle of its log, so the merge must come after that.
    for _ in 0..40 {
        cluster.put("a", 1).await;
    }
    cluster.part().await;
    let estate = cluster.end_child().await;
    cluster.child_has_left().await;
    cluster.join_child(estate).await;
    cluster.is_merged(4).await;
    cluster.part_again().await;
    cluster.kill_all_and_boot().await;
    cluster.done_at(RANGE, PARTED_AGAIN, put("b", 5)).await;
    cluster.done_at(SECOND_CHILD, PARTED_AGAIN, put("y", 6)).await;
    cluster.converge().await;
    cluster.converge_on(SECOND_CHILD).await;
    cluster.sums_are_those_of_the_rows();
    cluster.stop_all().await;
}

/// The replica's log does not record the split as committed, and the leader sends the merge
/// together with earlier entries. The ended range cannot leave until the replica is past the split.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_replica_gets_past_a_split_although_the_merge_that_undoes_it_comes_along() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.raise().await;
    cluster.put("a", 1).await;
    cluster.split("m").await;
    let away = NodeId(3);
    cluster
        .wait("it has split there", |cluster| cluster.nodes[&away].meta.descriptor(CHILD).is_some())
        .await;
    // The split's commit would be recorded only with the next entry.
    cluster.kill(away).await;
    let map = cluster.dir(away).join("map");
    cluster.host.disk.remove_dir_all(&map).expect("the map is lost");
    cluster.do_what_is_due_behind_the_split().await;
    let estate = cluster.end_child().await;
    cluster.child_has_left().await;
    cluster.join_child(estate).await;
    cluster.kill_all_and_boot().await;
    cluster.boot(away).await;
    cluster.is_merged(4).await;
    cluster.stop_all().await;
}

/// As above, but the log before the merge is purged. A later snapshot is refused until the ended
/// range has left, which waits for the split.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_replica_gets_past_a_split_also_where_only_a_snapshot_of_behind_the_merge_is_left() {
    let mut cluster = Cluster::start_with(3, 16 << 10).await;
    cluster.open_bucket().await;
    cluster.raise().await;
    cluster.put("a", 1).await;
    cluster.split("m").await;
    let away = NodeId(3);
    cluster
        .wait("it has split there", |cluster| cluster.nodes[&away].meta.descriptor(CHILD).is_some())
        .await;
    let last = cluster.status(away, RANGE).last;
    cluster.kill(away).await;
    let map = cluster.dir(away).join("map");
    cluster.host.disk.remove_dir_all(&map).expect("the map is lost");
    cluster.do_what_is_due_behind_the_split().await;
    let estate = cluster.end_child().await;
    cluster.child_has_left().await;
    cluster.join_child(estate).await;
    let mut count = 0;
    while cluster.nodes.keys().any(|&node| cluster.status(node, RANGE).purged <= last) {
        cluster.done_at(RANGE, MERGED, put("a", 1)).await;
        count += 1;
        assert!(count < 5000, "the log is never purged");
    }
    cluster.boot(away).await;
    cluster.is_merged(4).await;
    cluster.stop_all().await;
}

/// The resync snapshot includes the keys of a former child, which is on this node, has ended, and
/// would wait for its parent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_damaged_replica_is_refilled_beside_its_part_that_has_ended_meanwhile() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.raise().await;
    cluster.put("a", 1).await;
    cluster.part().await;
    let away = NodeId(3);
    cluster
        .wait("it has split there", |cluster| cluster.nodes[&away].meta.descriptor(CHILD).is_some())
        .await;
    cluster.kill(away).await;
    let estate = cluster.end_child().await;
    cluster.child_has_left().await;
    cluster.join_child(estate).await;
    let mark = cluster.dir(away).join(format!("distrusted-{}", RANGE.0));
    cluster.host.disk.replace(&mark, b"for a test").expect("written");
    cluster.boot(away).await;
    cluster.is_merged(4).await;
    cluster.stop_all().await;
}
