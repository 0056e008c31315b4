//! A bucket gets a profile of its own while it is used: everything in it is written so, nothing that a client sees changes, and
//! afterwards it survives what the command has promised (C1, D4, D6). When no bucket needs the profile any more, its groups end.

use crate::common::{BUCKET, Ledger, audit_finds_nothing, client_of, member, small_objects};
use ashlar::bucket_profile::{AskProfile, ProfileReport, ProfileWish};
use ashlar_host::CutStyle;
use ashlar_load::Content;
use ashlar_testkit::{TestCluster, TestNode};
use ashlar_types::{BucketName, ClusterMap, Profile, Role};
use std::time::Duration;

/// A walk comes every second (`layout::shrink`), a look for empty groups twice a minute, and all of them have to go;
/// two cores for all.
const PATIENCE: Duration = Duration::from_secs(240);
const LOOK_EVERY: Duration = Duration::from_millis(250);
const OWN: Profile = Profile { data: 8, parity: 3 };

async fn ask(cluster: &TestCluster, wish: Option<ProfileWish>) -> ProfileReport {
    let bucket = BucketName::parse(BUCKET).unwrap();
    member(cluster).bucket_profile(&AskProfile { bucket, wish }).await.unwrap()
}

/// Until all nodes are known to know profiles of buckets.
async fn set(cluster: &TestCluster, profile: Option<Profile>) -> ProfileReport {
    let wish = ProfileWish { profile, dry_run: false, accept: true };
    until("the profile is set", async || ask(cluster, Some(wish)).await.done).await;
    ask(cluster, Some(wish)).await
}

async fn until(what: &str, is: impl AsyncFn() -> bool) {
    let waiting = async {
        while !is().await {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    assert!(
        tokio::time::timeout(PATIENCE, waiting).await.is_ok(),
        "not within {PATIENCE:?}: {what}"
    );
}

async fn map(cluster: &TestCluster) -> ClusterMap {
    let running = cluster.nodes().iter().find_map(TestNode::running).unwrap();
    running.client().map_now().await.unwrap()
}

/// All that the bucket holds beside the metadata has the profile that it is to have.
async fn all_is_written_so(cluster: &TestCluster, profile: Profile) {
    until("everything is written again", async || {
        let held = ask(cluster, None).await.held;
        held.iter().all(|held| held.waiting == 0) && held.iter().any(|held| held.profile == profile)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_gets_another_profile_while_it_is_used_and_survives_what_was_promised() {
    let mut cluster = TestCluster::demo().await.unwrap();
    let client = client_of(&cluster);
    client.create_bucket(BUCKET).await.unwrap();
    let mut ledger = Ledger::default();
    for (key, len) in
        [("inline", 4 << 10), ("small", 40 << 10), ("one", 300 << 10), ("two", 3 << 20)]
    {
        ledger.put(&client, 0, key, Content::of_key(key, 0, len)).await;
    }
    let parts = Content::of_key("parts", 0, 11 << 20);
    ledger.multipart(&client, "parts", parts, &[5 << 20, 10 << 20]).await;
    let open =
        Ledger::begin(&client, "open", Content::of_key("open", 0, 6 << 20), &[5 << 20]).await;

    let load = small_objects(&cluster, "used");
    let careless = ProfileWish { profile: Some(OWN), dry_run: false, accept: false };
    let refused = ask(&cluster, Some(careless)).await;
    assert!(!refused.done && refused.refusals[0].contains("--accept"), "{refused:?}");
    let report = set(&cluster, Some(OWN)).await;
    let now = report.then.unwrap();
    assert_eq!((now.disks, now.nodes, now.zones), (1, 1, 0), "three voters tolerate one disk");
    ledger.put(&client, 1, "new", Content::of_key("new", 0, 2 << 20)).await;
    all_is_written_so(&cluster, OWN).await;
    ledger.join(load.end().await);
    ledger.complete(&client, open).await;
    all_is_written_so(&cluster, OWN).await;
    let held = ask(&cluster, None).await.held;
    assert!(held.iter().all(|held| held.profile == OWN), "three copies survive less: {held:?}");
    assert_eq!(ledger.losses(&client).await, Vec::<String>::new());
    audit_finds_nothing(&cluster).await;

    // one node, as it was promised: two shards of most extents
    let nodes = cluster.nodes();
    let only_data = |at: &usize| !nodes[*at].has(Role::Meta) && !nodes[*at].has(Role::Gateway);
    let least = |at: &usize| !nodes[*at].has(Role::Gateway);
    let all = || 0..nodes.len();
    let index = all().find(only_data).or_else(|| all().find(least)).unwrap();
    cluster.power_off_one(index, CutStyle::DropAll).await.unwrap();
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
    cluster.start_all().await.unwrap();

    // back again: nothing is left of the profile in the end, so that it holds no disk
    set(&cluster, None).await;
    all_is_written_so(&cluster, Profile::RS_4_2).await;
    until("the groups are struck off", async || {
        map(&cluster).await.groups_of(OWN).next().is_none()
    })
    .await;
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
    audit_finds_nothing(&cluster).await;
}

/// L1: as long as their configurations differed, each closed the groups of the other one and added its own, once a second or so,
/// and everything was written again each time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_nodes_that_ask_for_different_profiles_do_not_add_groups_for_ever() {
    let cluster = TestCluster::demo_with(|config| {
        let profile = if config.name() == "node-1" { "2+1" } else { "4+2" };
        config.data.profile = Some(profile.to_owned());
    });
    let cluster = cluster.await.unwrap();
    let before = map(&cluster).await.groups.len();
    tokio::time::sleep(Duration::from_secs(5)).await;
    let now = map(&cluster).await.groups.len();
    // those that two other leaders of the root would add, if there are any just then: 64 slots on each of twelve disks
    assert!(now <= before + 2 * 12 * 64 / 3, "{before} groups have become {now}");
}
