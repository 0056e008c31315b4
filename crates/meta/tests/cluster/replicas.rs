//! Replicas that move to other nodes (`docs/adr/0021`).

use super::split::{CHILD, GRANDCHILD, LATER};
use super::*;
use ashlar_wire::Class;
use ashlar_wire::proto::MetadataRequest;
use ashlar_wire::proto::metadata_client::MetadataClient;
use ashlar_wire::proto::metadata_reply::Result as Reply;
use bytes::Bytes;

impl Cluster {
    pub(super) async fn root(&self, op: RootOp) -> RootOutcome {
        let command = RootCommand { nonce: u128::from(self.host.random.next_u64()), op };
        let done = self.until(|meta| {
            let command = command.clone();
            async move { meta.root_execute(command).await }
        });
        done.await.expect("the root has done it")
    }

    /// Admits a node and starts it.
    async fn join(&mut self) -> NodeId {
        let node = self.admit().await;
        self.boot(node).await;
        node
    }

    async fn admit(&self) -> NodeId {
        self.until_founded().await;
        let token = [7; 32];
        self.root(RootOp::IssueToken { hash: token, expires_ms: u64::MAX }).await;
        let (name, zone, address) = ("new".into(), "z".into(), "a:1".into());
        let join = RootOp::Join { token, now_ms: 0, name, zone, address, roles: vec![Role::Meta] };
        let RootOutcome::Joined(node) = self.root(join).await else { panic!("not admitted") };
        node
    }

    /// Waits for the bootstrap, and returns the cluster map's epoch.
    pub(super) async fn until_founded(&self) -> Epoch {
        let founded = self.until(|meta| async move {
            match meta.root_query(RootQuery::Map { newer_than: None }).await? {
                RootAnswer::Map(Some(map)) => Ok(map.epoch),
                _ => Err(NotDone::Leader(None)),
            }
        });
        founded.await.expect("founded")
    }

    pub(super) async fn replicas(&self) -> Vec<RangeReplicas> {
        let asked = |meta: Arc<MetaNode>| async move { meta.root_query(RootQuery::Replicas).await };
        match self.until(asked).await {
            Ok(RootAnswer::Replicas(replicas)) => replicas.ranges,
            other => panic!("{other:?}"),
        }
    }

    /// Requests the directory over the network, with the state of the caller's copy. `None`
    /// imitates an older release.
    async fn replicas_for(&self, known: Option<&[u8]>) -> RootAnswer {
        let address = self.addresses.lock().expect("whole")[&NodeId(1)].clone();
        let dialer = Dialer::new(self.host.clone(), &Security::Plain);
        let mut root = MetadataClient::new(dialer.channel(&address, Class::Metadata));
        let request = MetadataRequest {
            body: encode(&RootQuery::Replicas).into(),
            known_replicas: known.map(Bytes::copy_from_slice),
            ..MetadataRequest::default()
        };
        match root.query(request).await.expect("it answers").into_inner().result {
            Some(Reply::Body(body)) => decode(&body).expect("an answer of the root"),
            other => panic!("{other:?}"),
        }
    }

    async fn voters_of(&self, range: RangeId) -> Vec<NodeId> {
        let all = self.replicas().await;
        all.into_iter().find(|one| one.range.id == range).expect("it is there").range.voters
    }

    async fn begin(&self, range: RangeId, from: &[NodeId], to: &[NodeId]) -> ReplicaMove {
        let step = ReplicaMove { range, from: from.to_vec(), to: to.to_vec() };
        let voters = self.voters_of(range).await;
        let begun = self.root(RootOp::BeginReplicaMove { voters, step: step.clone() }).await;
        assert_eq!(begun, RootOutcome::Applied(Applied::Done));
        step
    }

    /// Runs one round of the nodes' background workers.
    pub(super) async fn tend(&self) {
        let replicas = self.replicas().await;
        for running in self.nodes.values() {
            running.meta.note_directory(&replicas);
            for step in running.meta.settled_moves().await {
                // A late report is refused, which is harmless.
                self.root(RootOp::EndReplicaMove(step)).await;
            }
        }
    }

    pub(super) async fn tend_until(&self, what: &str, holds: impl AsyncFn(&Self) -> bool) {
        let began = self.host.clock.now();
        while !holds(self).await {
            self.tend().await;
            assert!(
                self.host.clock.now() - began < PATIENCE,
                "not in time: {what}: {:#?} {:#?}",
                self.replicas().await,
                self.nodes
                    .values()
                    .map(|n| (n.meta.status(), n.meta.damaged()))
                    .collect::<Vec<_>>()
            );
            self.host.clock.sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until no move remains, and every range runs on exactly its assigned voters.
    async fn settle(&self) {
        self.tend_until("everything is where it is to be", async |cluster| {
            let replicas = cluster.replicas().await;
            let rests = |one: &RangeReplicas| {
                one.moving.is_none() && cluster.is_as(one) && cluster.agrees_on(one.range.id)
            };
            replicas.iter().all(rests)
        })
        .await;
        for (node, running) in &self.nodes {
            for (range, recount) in running.meta.recount().expect("read") {
                assert!(recount.is_right(), "{range} on {node}: {recount:?}");
            }
        }
    }

    /// Whether the replicas that have applied anything since their start have the same index and
    /// state hash (R4).
    fn agrees_on(&self, range: RangeId) -> bool {
        let status = self.nodes.values().flat_map(|running| running.meta.status());
        let states = status.filter(|status| status.range == range);
        let hashes: Vec<_> = states.filter_map(|status| status.state_hash).collect();
        for (at, hash) in &hashes {
            let same = |(other, theirs): &(u64, u128)| other != at || theirs == hash;
            assert!(hashes.iter().all(same), "{range} at {at}: {hashes:?}");
        }
        hashes.windows(2).all(|pair| pair[0].0 == pair[1].0)
    }

    fn is_as(&self, one: &RangeReplicas) -> bool {
        self.nodes.iter().all(|(node, running)| {
            let status = running.meta.status();
            let here = status.iter().find(|status| status.range == one.range.id);
            match one.names(*node) {
                true => here.is_some_and(|here| here.voters == one.range.voters),
                false => here.is_none(),
            }
        })
    }

    async fn move_replica(&self, range: RangeId, from: NodeId, to: NodeId) {
        self.begin(range, &[from], &[to]).await;
        self.settle().await;
    }

    /// Waits until the replica's log is dropped, which happens after it closes.
    async fn has_left(&self, node: NodeId, range: RangeId) {
        self.tend_until("its log is dropped", async |cluster| {
            !cluster.nodes[&node].meta.holds().contains(&range)
        })
        .await;
    }

    /// Checks that the first `count` keys are readable.
    async fn has(&self, count: u64) {
        for number in 0..count {
            assert_eq!(self.get(&format!("key-{number}")).await, Some(number));
        }
    }

    /// The three initial members, with the range's leader first.
    fn leader_first(&self) -> [NodeId; 3] {
        let leader = self.leader(RANGE).expect("it has answered");
        let mut voters = self.voters.clone();
        voters.sort_by_key(|&voter| voter != leader);
        voters.try_into().expect("three founders")
    }

    async fn fill(&self, numbers: std::ops::Range<u64>) {
        for number in numbers {
            self.put(&format!("key-{number}"), number).await;
        }
    }

    pub(super) async fn tell_split(&self) {
        self.tell_split_of(RANGE, LATER).await;
    }

    async fn tell_split_of(&self, range: RangeId, epoch: Epoch) {
        let asked = |meta: Arc<MetaNode>| async move {
            meta.query(range, epoch, RangeQuery::SplitState).await
        };
        let Ok(RangeAnswer::SplitState(state)) = self.until(asked).await else { panic!("none") };
        for done in state.untold {
            assert_eq!(self.root(RootOp::Split(done)).await, RootOutcome::Applied(Applied::Done));
        }
    }

    /// Splits a range at a key, and reports that to the root.
    async fn part_off(&self, range: RangeId, epoch: Epoch, child: RangeId, key: &str) {
        let split = SplitAt { child, at: at(key) };
        self.execute_at(range, epoch, RangeOp::PrepareSplit(split.clone())).await;
        while self.execute_at(range, epoch, RangeOp::StepSplit).await
            != Outcome::Applied(Applied::Stepped { more: false })
        {}
        let parted = self.execute_at(range, epoch, RangeOp::Split(split)).await;
        assert_eq!(parted, Outcome::Applied(Applied::Done));
        self.tell_split_of(range, epoch.next()).await;
    }

    pub(super) async fn kill_all_and_boot(&mut self) {
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        for &node in &nodes {
            self.kill(node).await;
        }
        for node in nodes {
            self.boot(node).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_the_directory_of_replicas_is_not_sent_again_to_who_says_that_he_has_it() {
    let mut cluster = Cluster::start(1).await;
    cluster.until_founded().await;
    let RootAnswer::Replicas(whole) = cluster.replicas_for(None).await else {
        panic!("an earlier release knows no other answer")
    };
    let first = cluster.replicas_for(Some(&[])).await;
    let RootAnswer::ReplicasUnless { state, directory } = first else { panic!("{first:?}") };
    assert_eq!(directory.as_ref(), Some(&whole));
    let known = state.to_be_bytes();
    let unchanged = RootAnswer::ReplicasUnless { state, directory: None };
    assert_eq!(cluster.replicas_for(Some(&known)).await, unchanged);
    // The root's next leader has the same rows.
    cluster.kill_all_and_boot().await;
    cluster.until_founded().await;
    assert_eq!(cluster.replicas_for(Some(&known)).await, unchanged);

    cluster.root(RootOp::DrainReplicas { node: NodeId(1), drain: true }).await;
    let changed = cluster.replicas_for(Some(&known)).await;
    let RootAnswer::ReplicasUnless { directory: Some(changed), .. } = changed else {
        panic!("{changed:?}")
    };
    assert_eq!(changed, ReplicaDirectory { drained: vec![NodeId(1)], ..whole });
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_and_the_root_move_to_a_new_node_and_everything_is_found_again() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..20).await;
    let new = cluster.join().await;
    assert!(cluster.nodes[&new].meta.status().is_empty(), "it holds what it is given, and no more");
    let [_, other, third] = cluster.leader_first();
    cluster.move_replica(RANGE, other, new).await;
    cluster.fill(20..40).await;
    cluster.move_replica(RangeId::ROOT, other, new).await;
    // The majority now depends on the new replica.
    cluster.kill(third).await;
    cluster.has(40).await;
    cluster.fill(40..50).await;
    cluster.boot(third).await;
    cluster.settle().await;
    cluster.kill_all_and_boot().await;
    cluster.has(50).await;
    cluster.settle().await;
    let not_held = cluster.nodes[&other].meta.status().len();
    assert_eq!(not_held, RANGES - 2, "what has left stays away");
    assert_eq!(cluster.damaged(other), [], "a founder does not miss what has left it");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_left_may_come_back() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..10).await;
    let new = cluster.join().await;
    let first = cluster.voters[0];
    for range in [RANGE, RangeId::ROOT] {
        cluster.move_replica(range, first, new).await;
        cluster.move_replica(range, new, first).await;
    }
    cluster.kill_all_and_boot().await;
    cluster.move_replica(RANGE, first, new).await;
    cluster.has(10).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_to_go_lets_another_one_lead_before() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    let new = cluster.join().await;
    for range in [RANGE, RangeId::ROOT] {
        let leader = cluster.leader(range).expect("it has answered");
        let term = cluster.status(leader, range).term;
        cluster.move_replica(range, leader, new).await;
        let heir = cluster.leader(range).expect("somebody leads");
        assert_ne!(heir, leader);
        assert_eq!(cluster.status(heir, range).term, term + 1, "asked, and not in vain");
    }
    cluster.put("after", 1).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r7_a_lost_voter_is_replaced_and_takes_no_part_when_it_comes_back() {
    let mut cluster = Cluster::start_with(3, 4096).await;
    cluster.open_bucket().await;
    cluster.fill(0..10).await;
    let new = cluster.join().await;
    let [leader, lost, _] = cluster.leader_first();
    cluster.kill(lost).await;
    // The new replica cannot get all of this from the log.
    cluster.fill(10..200).await;
    cluster.move_replica(RANGE, lost, new).await;
    cluster.fill(200..220).await;
    let term = cluster.status(leader, RANGE).term;
    cluster.boot(lost).await;
    cluster.settle().await;
    assert_eq!(cluster.status(leader, RANGE).term, term, "it has deposed nobody");
    // With the first leader offline, the majority depends on the new replica's data.
    cluster.kill(leader).await;
    cluster.has(220).await;
    cluster.fill(220..230).await;
    cluster.boot(leader).await;
    cluster.settle().await;
    cluster.stop_all().await;
}

/// The long-offline node uses an obsolete membership. With the reinitialised replica's vote, it
/// would lead and overwrite committed entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r1_a_replica_that_has_just_begun_anew_elects_nobody_who_was_away_for_long() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..10).await;
    let new = cluster.join().await;
    let [_, lost, damaged] = cluster.leader_first();
    cluster.kill(lost).await;
    cluster.move_replica(RANGE, lost, new).await;
    cluster.fill(10..20).await;

    cluster.kill(damaged).await;
    let mark = cluster.dir(damaged).join(format!("distrusted-{}", RANGE.0));
    cluster.host.disk.replace(&mark, b"for a test").expect("written");
    cluster.boot(damaged).await;
    let is_anew = |cluster: &Cluster| cluster.nodes[&damaged].meta.descriptor(RANGE).is_some();
    cluster.wait("it has begun anew", is_anew).await;
    // Before the replica is added back.
    let leader = cluster.leader(RANGE).expect("it has just taken it out");
    cluster.kill(leader).await;
    cluster.boot(lost).await;
    // It campaigns twice if it must first learn the term.
    cluster.host.clock.sleep(5 * timing().election_max).await;
    assert_eq!(cluster.leader(RANGE), None, "of the three voters two are away");

    cluster.boot(leader).await;
    cluster.settle().await;
    cluster.has(20).await;
    cluster.fill(20..30).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_to_a_node_that_never_comes_takes_nothing_away_and_is_given_up() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    let away = cluster.admit().await;
    let new = cluster.join().await;
    let [leader, other, _] = cluster.leader_first();
    let step = cluster.begin(RANGE, &[other], &[away]).await;
    for number in 0..20 {
        cluster.tend().await;
        cluster.put(&format!("key-{number}"), number).await;
    }
    assert_eq!(cluster.status(leader, RANGE).voters, cluster.voters);
    assert_eq!(
        cluster.root(RootOp::CancelReplicaMove(step)).await,
        RootOutcome::Applied(Applied::Done)
    );
    cluster.settle().await;
    cluster.move_replica(RANGE, other, new).await;
    cluster.has(20).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_that_is_given_up_late_is_taken_back() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..10).await;
    let new = cluster.join().await;
    let [leader, other, _] = cluster.leader_first();
    let step = cluster.begin(RANGE, &[other], &[new]).await;
    // The membership has changed, but the root has not been told.
    let began = cluster.host.clock.now();
    while !cluster.status(leader, RANGE).voters.contains(&new) {
        let replicas = cluster.replicas().await;
        cluster.nodes.values().for_each(|running| running.meta.note_directory(&replicas));
        cluster.host.clock.sleep(Duration::from_millis(20)).await;
        assert!(cluster.host.clock.now() - began < PATIENCE);
    }
    assert_eq!(
        cluster.root(RootOp::CancelReplicaMove(step)).await,
        RootOutcome::Applied(Applied::Done)
    );
    cluster.settle().await;
    assert_eq!(cluster.voters_of(RANGE).await, cluster.voters);
    cluster.has(10).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_that_dies_or_is_wiped_on_the_way_gets_its_replicas_all_the_same() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..30).await;
    let new = cluster.join().await;
    let [_, other, _] = cluster.leader_first();
    cluster.begin(RANGE, &[other], &[new]).await;
    let is_there = async |cluster: &Cluster| cluster.nodes[&new].meta.descriptor(RANGE).is_some();
    cluster.tend_until("it has begun", is_there).await;
    cluster.kill(new).await;
    cluster.boot(new).await;
    cluster.tend_until("it has begun again", is_there).await;
    cluster.kill(new).await;
    cluster.host.disk.remove_dir_all(&cluster.dir(new)).expect("wiped");
    cluster.boot(new).await;
    cluster.settle().await;
    // As a voter, it has forgotten its votes and must be removed first.
    cluster.kill(new).await;
    cluster.host.disk.remove_dir_all(&cluster.dir(new)).expect("wiped");
    cluster.boot(new).await;
    cluster.tend_until("it is refilled", is_there).await;
    cluster.settle().await;
    cluster.has(30).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_becomes_one_of_three_and_survives_the_loss_of_the_first() {
    let mut cluster = Cluster::start(1).await;
    cluster.open_bucket().await;
    cluster.fill(0..10).await;
    let (second, third) = (cluster.join().await, cluster.join().await);
    for range in (0..RANGES as u64).map(RangeId) {
        cluster.begin(range, &[], &[second, third]).await;
    }
    cluster.settle().await;
    cluster.kill_all_and_boot().await;
    cluster.settle().await;
    cluster.kill(NodeId(1)).await;
    cluster.has(10).await;
    cluster.put("after", 1).await;
    cluster.boot(NodeId(1)).await;
    cluster.settle().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_voters_become_five_which_survive_the_loss_of_two_and_three_again() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..20).await;
    let new = [cluster.join().await, cluster.join().await];
    for range in [RANGE, RangeId::ROOT] {
        cluster.begin(range, &[], &new).await;
    }
    cluster.settle().await;
    let [leader, other, _] = cluster.leader_first();
    cluster.kill(leader).await;
    cluster.kill(other).await;
    cluster.has(20).await;
    cluster.fill(20..40).await;
    cluster.boot(leader).await;
    cluster.boot(other).await;
    cluster.settle().await;

    for range in [RANGE, RangeId::ROOT] {
        cluster.begin(range, &new, &[]).await;
    }
    cluster.settle().await;
    for node in new {
        assert!(cluster.nodes[&node].meta.status().is_empty(), "{node} still holds something");
        cluster.kill(node).await;
    }
    // two of three are a majority again
    cluster.kill(other).await;
    cluster.has(40).await;
    cluster.fill(40..50).await;
    cluster.boot(other).await;
    cluster.settle().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r8_what_was_a_part_of_a_range_outlives_its_leaving_and_a_lost_map() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..20).await;
    let new = cluster.join().await;
    cluster.split("key-5").await;
    cluster.tell_split().await;
    let leaver = cluster.voters[0];
    cluster.move_replica(RANGE, leaver, new).await;
    assert!(cluster.nodes[&leaver].meta.descriptor(CHILD).is_some());
    // In reverse order: first the child, then the parent, whose early entries cover both.
    cluster.move_replica(CHILD, cluster.voters[1], new).await;
    cluster.move_replica(RANGE, new, leaver).await;
    cluster.move_replica(RANGE, cluster.voters[2], new).await;
    let nodes: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    for &node in &nodes {
        cluster.kill(node).await;
        let map = cluster.dir(node).join("map");
        cluster.host.disk.remove_dir_all(&map).expect("the map is lost");
    }
    for node in nodes {
        cluster.boot(node).await;
    }
    cluster.settle().await;
    for number in 0..20 {
        let key = format!("key-{number}");
        let range = if key.as_str() < "key-5" { RANGE } else { CHILD };
        assert_eq!(cluster.get_of(range, &key).await, Some(number), "{key}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r7_what_has_left_is_not_born_again_by_a_split_that_is_replayed() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..20).await;
    let new = cluster.join().await;
    cluster.split("key-5").await;
    cluster.tell_split().await;
    let leaver = cluster.voters[0];
    cluster.move_replica(CHILD, leaver, new).await;
    cluster.has_left(leaver, CHILD).await;
    cluster.kill(leaver).await;
    cluster.host.disk.remove_dir_all(&cluster.dir(leaver).join("map")).expect("the map is lost");
    cluster.boot(leaver).await;
    // The node replays the parent's whole log without receiving a directory.
    let has_caught_up = |cluster: &Cluster| {
        let applied = |node: NodeId| {
            let all = cluster.nodes[&node].meta.status();
            all.into_iter().find(|status| status.range == RANGE).and_then(|status| status.applied)
        };
        applied(leaver).is_some() && applied(leaver) == applied(cluster.voters[1])
    };
    cluster.wait("the parent is there again", has_caught_up).await;
    assert!(cluster.nodes[&leaver].meta.descriptor(CHILD).is_none(), "its vote is forgotten");
    cluster.settle().await;
    cluster.stop_all().await;
}

/// A departure frees space, so it must not wait for space for the parent's snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_replica_leaves_a_node_on_which_its_parent_has_no_room_for_a_snapshot() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..10).await;
    let new = cluster.join().await;
    cluster.split("key-5").await;
    cluster.tell_split().await;
    let leaver = cluster.voters[0];
    // A directory at the file's path simulates a full disk.
    let in_the_way = cluster.dir(leaver).join("snapshots").join("range-1.snapshot");
    assert!(!cluster.host.disk.exists(&in_the_way), "there was no reason for one");
    cluster.host.disk.create_dir_all(&in_the_way).expect("made");
    cluster.move_replica(CHILD, leaver, new).await;
    cluster.has_left(leaver, CHILD).await;
    cluster.host.disk.remove_dir_all(&in_the_way).expect("removed");
    cluster.settle().await;
    cluster.stop_all().await;
}

/// The third of four successive splits leaves a node. The fourth then has no parent to wait for,
/// and the second could replay writes to its keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r4_what_a_range_had_before_its_splits_meets_no_part_of_one_that_has_left() {
    const LAST: RangeId = RangeId(52);
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..10).await;
    let new = cluster.join().await;
    cluster.split("key-3").await;
    cluster.tell_split().await;
    let epochs = [LATER, LATER.next(), LATER.next().next()];
    cluster.execute_at(CHILD, epochs[0], put("key-9", 100)).await;
    cluster.part_off(CHILD, epochs[0], GRANDCHILD, "key-5").await;
    cluster.part_off(GRANDCHILD, epochs[1], LAST, "key-7").await;
    let written = cluster.execute_at(LAST, epochs[2], put("key-9", 200)).await;
    assert!(matches!(written, Outcome::Applied(Applied::Written { .. })), "{written:?}");
    let leaver = cluster.voters[0];
    cluster.move_replica(GRANDCHILD, leaver, new).await;
    cluster.has_left(leaver, GRANDCHILD).await;
    cluster.kill(leaver).await;
    cluster.host.disk.remove_dir_all(&cluster.dir(leaver).join("map")).expect("the map is lost");
    cluster.boot(leaver).await;
    cluster.settle().await;
    assert_eq!(cluster.nodes[&leaver].meta.distrusted(), 0);
    cluster.stop_all().await;
}

/// This leader's snapshot is from after the splits, but a new leader's may be from before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r5_a_replica_that_is_damaged_at_a_start_begins_anew_without_the_keys_of_what_runs_there() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..10).await;
    let new = cluster.join().await;
    cluster.split("key-3").await;
    cluster.tell_split().await;
    cluster.part_off(CHILD, LATER, GRANDCHILD, "key-6").await;
    let node = cluster.voters[0];
    // The third range now has no local parent to wait for.
    cluster.move_replica(CHILD, node, new).await;
    cluster.has_left(node, CHILD).await;
    cluster.kill(node).await;
    let mark = cluster.dir(node).join(format!("distrusted-{}", RANGE.0));
    cluster.host.disk.replace(&mark, b"for a test").expect("written");
    cluster.boot(node).await;
    let here = |cluster: &Cluster, range| cluster.nodes[&node].meta.descriptor(range);
    assert!(here(&cluster, GRANDCHILD).is_some(), "it runs");
    cluster.wait("it has begun anew", |cluster| here(cluster, RANGE).is_some()).await;
    // Half a second before it is added back.
    let began = here(&cluster, RANGE).expect("it has begun");
    assert!(!began.interval.contains(&at("key-6")), "{began:?}");
    cluster.settle().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_of_which_a_crash_has_left_the_log_alone_goes_all_the_same_and_may_come_back() {
    let mut cluster = Cluster::start_with(3, 4096).await;
    cluster.open_bucket().await;
    let new = cluster.join().await;
    let leaver = cluster.voters[0];
    let mut count = 0;
    while cluster.status(leaver, RANGE).purged <= Some(64) {
        cluster.fill(count..count + 50).await;
        count += 50;
    }
    cluster.kill(leaver).await;
    cluster.move_replica(RANGE, leaver, new).await;
    // The rows and the snapshot are deleted before the log.
    let dir = cluster.dir(leaver);
    cluster.host.disk.remove_dir_all(&dir.join("map")).expect("the rows are gone");
    let snapshot = dir.join("snapshots").join("range-1.snapshot");
    cluster.host.disk.remove_file(&snapshot).expect("the snapshot is gone");
    cluster.boot(leaver).await;
    cluster.settle().await;
    cluster.move_replica(RANGE, new, leaver).await;
    cluster.has(count).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_change_of_members_that_a_dead_leader_left_in_the_middle_is_ended() {
    let mut cluster = Cluster::start(3).await;
    cluster.open_bucket().await;
    cluster.fill(0..10).await;
    let away = cluster.admit().await;
    let new = cluster.join().await;
    // The learner has caught up but is not promoted: that would make four voters, and the fifth
    // never arrives.
    let both = cluster.begin(RANGE, &[], &[new, away]).await;
    let has_come = async |cluster: &Cluster| {
        let status = cluster.nodes[&new].meta.status();
        status.iter().any(|status| status.range == RANGE && status.applied.is_some())
    };
    cluster.tend_until("it has the range", has_come).await;
    let cancelled = cluster.root(RootOp::CancelReplicaMove(both)).await;
    assert_eq!(cancelled, RootOutcome::Applied(Applied::Done));
    let [leader, other, third] = cluster.leader_first();
    cluster.begin(RANGE, &[other], &[new]).await;
    let replicas = cluster.replicas().await;

    // The leader learns of the move with most voters offline, and starts a joint change that needs
    // both majorities.
    cluster.kill(other).await;
    cluster.kill(third).await;
    cluster.nodes[&leader].meta.note_directory(&replicas);
    let has_begun = |cluster: &Cluster| cluster.status(leader, RANGE).voters.len() == 4;
    cluster.wait("it is between two configurations", has_begun).await;
    cluster.kill(leader).await;

    // The next leader finds the change in its log, without having received a directory.
    cluster.boot(leader).await;
    cluster.boot(third).await;
    let mut wanted = vec![leader, third, new];
    wanted.sort_unstable();
    let is_ended =
        |cluster: &Cluster| wanted.iter().all(|&node| cluster.status(node, RANGE).voters == wanted);
    cluster.wait("it has come to its end", is_ended).await;
    cluster.has(10).await;
    cluster.put("after", 1).await;
    cluster.boot(other).await;
    cluster.settle().await;
    cluster.stop_all().await;
}
