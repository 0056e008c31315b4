//! Nodes come and go, as operators ask for it: a machine becomes a node before it runs, and one that is drained is struck off
//! when nothing is left on it. What was said already is not done twice (C7).

use crate::common::{BUCKET, client_of, member, small_objects};
use ashlar::config::{InternalConfig, JoinConfig, NodeConfig};
use ashlar::disk_change::{ChangeDisks, DiskStep};
use ashlar::membership::{enlist, issue_token};
use ashlar::node::RunningNode;
use ashlar::node_removal::{clear_the_way, look, strike_off_node};
use ashlar::replica_change::ChangeReplicas;
use ashlar_host::{CutStyle, Host};
use ashlar_testkit::{NewNode, TestCluster};
use ashlar_types::Role;
use ashlar_wire::Security;
use std::path::Path;
use std::time::Duration;

/// Replicas of all ranges come to a new node, and leave it again, one after the other; two cores for all.
const PATIENCE: Duration = Duration::from_secs(240);

/// A machine with one disk, whose ports nobody has chosen.
fn machine(place: &Path) -> NodeConfig {
    let disk = place.join("disk");
    let mut config = NodeConfig::on_disks(&disk, std::slice::from_ref(&disk));
    let any = || "127.0.0.1:0".to_owned();
    config.internal = InternalConfig { listen: any(), advertise: None, tls: false };
    (config.s3.listen, config.admin.listen) = (any(), any());
    config.meta.wal_file_bytes = 4 << 20;
    config.data.small_segment_bytes = 2 << 20;
    config.data.large_segment_bytes = 8 << 20;
    config
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c7_a_machine_joins_once_before_it_runs_and_is_that_node_when_it_does() {
    let cluster = TestCluster::demo().await.unwrap();
    let (host, place) = (Host::real(), tempfile::tempdir().unwrap());
    let mut config = machine(place.path());
    let why = enlist(&host, &config).await.unwrap_err().to_string();
    assert!(why.contains("specify a member and a token"), "{why}");

    let seed = cluster.nodes()[0].config().address();
    let token = issue_token(&host, &seed, &Security::Plain, PATIENCE).await.unwrap();
    let token_file = place.path().join("token");
    std::fs::write(&token_file, token).unwrap();
    config.join = Some(JoinConfig { seed, token_file });
    let first = enlist(&host, &config).await.unwrap();
    assert!(first.is_new);
    let again = enlist(&host, &config).await.unwrap();
    assert_eq!((again.is_new, &again.identity), (false, &first.identity));
    let other = NodeConfig { dir: place.path().join("other"), ..config.clone() };
    let why = enlist(&host, &other).await.unwrap_err().to_string();
    assert!(why.contains("used up or expired"), "{why}");

    config.join = None;
    let node = RunningNode::start(host, config.clone()).await.unwrap();
    node.ready().await.unwrap();
    assert_eq!(node.node(), first.identity.node());
    let running = enlist(&Host::real(), &config).await.unwrap();
    assert_eq!((running.is_new, running.identity.node), (false, first.identity.node));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_is_waited_for_and_struck_off_and_one_in_use_is_not() {
    let mut cluster = TestCluster::demo().await.unwrap();
    client_of(&cluster).create_bucket(BUCKET).await.unwrap();
    let load = small_objects(&cluster, "used");
    let wish = NewNode {
        name: "spare".to_owned(),
        zone: "zone-1".to_owned(),
        disks: 1,
        roles: vec![Role::Meta, Role::Data],
    };
    let spare = cluster.add_node(&wish).await.unwrap();
    let node = cluster.nodes()[spare].running().unwrap().node();
    let (host, member) = (Host::real(), member(&cluster));
    let refused = clear_the_way(&host, &member, node, |_| {}).await.unwrap_err().to_string();
    assert!(refused.contains("drain it first"), "{refused}");

    let map = member.overview().await.unwrap().map;
    let own = map.disks.values().filter(|disk| disk.node == node);
    let disks = own.map(|disk| disk.id).collect();
    let drain = ChangeDisks { disks, step: DiskStep::Drain, dry_run: false };
    let drained = member.change_disks(&drain).await.unwrap();
    assert!(drained.done, "{drained:?}");
    member.change_replicas(&ChangeReplicas::Drain { node, drain: true }).await.unwrap();
    let clearing = clear_the_way(&host, &member, node, |left| println!("{left}"));
    tokio::time::timeout(PATIENCE, clearing).await.unwrap().unwrap();
    let left = look(&member, node).await.unwrap().unwrap();
    assert_eq!(left.reasons(), Vec::<String>::new());
    let ledger = load.end().await;

    // the root has no leader just then
    let is_voter = |index: &usize| *index != spare && cluster.nodes()[*index].has(Role::Meta);
    let away: Vec<usize> = (1..cluster.nodes().len()).filter(is_voter).collect();
    for &index in &away {
        cluster.power_off_one(index, CutStyle::KeepAll).await.unwrap();
    }
    let coming_back = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        for &index in &away {
            cluster.start_one(index).await.unwrap();
        }
    };
    let (left, ()) = futures::join!(strike_off_node(&host, &member, node), coming_back);
    assert!(!left.unwrap().map.nodes.contains_key(&node));
    assert_eq!(look(&member, node).await.unwrap(), None);
    for index in away {
        cluster.nodes()[index].running().unwrap().ready().await.unwrap();
    }
    assert_eq!(ledger.losses(&client_of(&cluster)).await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l1_a_gateway_that_was_struck_off_and_runs_on_is_not_ready() {
    let mut cluster = TestCluster::demo().await.unwrap();
    let wish = NewNode {
        name: "gateway".to_owned(),
        zone: "zone-1".to_owned(),
        disks: 0,
        roles: vec![Role::Gateway],
    };
    let index = cluster.add_node(&wish).await.unwrap();
    let gateway = cluster.nodes()[index].running().unwrap();
    assert_eq!(gateway.not_ready(), Vec::<String>::new());
    let removal = ChangeReplicas::RemoveNode(gateway.node());
    member(&cluster).change_replicas(&removal).await.unwrap();
    let noticing = async {
        while gateway.not_ready().is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(PATIENCE, noticing).await.expect("it goes on to draw requests");
}
