//! How soon a lost leader is replaced, in virtual time.

use super::outcomes::simulate;
use super::*;

/// Kills the leader directly after a write, and returns the time until another node leads. `address` takes the leader's place.
async fn election_time(cluster: &mut Cluster, address: String) -> Duration {
    cluster.put("key", 1).await;
    let (leader, began) = (cluster.leader(RANGE).expect("a leader"), cluster.host.clock.now());
    cluster.kill(leader).await;
    cluster.addresses.lock().expect("not poisoned").insert(leader, address);
    cluster.wait("another node leads", |cluster| cluster.leader(RANGE).is_some()).await;
    cluster.host.clock.now() - began
}

#[tokio::test(start_paused = true)]
async fn l1_a_leader_that_accepts_no_connections_is_replaced_when_its_lease_ends() {
    simulate(|mut cluster, _| async move {
        let took = election_time(&mut cluster, "127.0.0.1:1".to_owned()).await;
        assert!((750..900).contains(&took.as_millis()), "{took:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_still_accepts_connections_gets_the_full_election_timeout() {
    simulate(|mut cluster, _| async move {
        let stalled = cluster.host.network.listen("127.0.0.1:0").await.expect("a port");
        let address = stalled.local_addr().expect("bound").to_string();
        let took = election_time(&mut cluster, address).await;
        assert!(took >= Duration::from_millis(1200), "{took:?}");
    })
    .await;
}
