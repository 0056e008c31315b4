//! Writers race for the last bytes of a quota on nodes that are short of CPU time.

use crate::cluster::{Cluster, GATEWAY, Machine, put, sleep_ms, until};
use ashlar_client::{Client, Failure};
use ashlar_host::{Random, SeededRandom};
use ashlar_types::{BucketId, BucketName, Content, KeyPoint, Refusal, TENANT_VERSIONS};
use futures::future::{join, join_all};

const QUOTA: u64 = 200_000;
const SIZES: [usize; 3] = [90, 700, 3000];

/// Writes until an object of each size is refused, and returns the bytes written.
async fn fill(client: &Client, bucket: BucketId, writer: usize) -> u64 {
    let (mut number, mut written, mut refused) = (0, 0, 0);
    while refused < SIZES.len() {
        number += 1;
        let size = SIZES[number % SIZES.len()];
        let key = format!("{:02}/{writer}/{number}", (number * 37 + writer) % 100);
        let content = Content { extents: Vec::new(), tail: vec![7; size].into() };
        match put(client, &KeyPoint::new(bucket, key), content, None).await {
            Ok(_) => (written, refused) = (written + size as u64, 0),
            Err(Failure::Refused(Refusal::NoRoom { .. })) => refused += 1,
            Err(failure) => panic!("{failure:?}"),
        }
    }
    written
}

/// Pauses a node again and again, and makes it lose some answers.
async fn starve(machine: &Machine, seed: u64) {
    let random = SeededRandom::new(seed);
    machine.hardware.odds().set(Some(seed));
    loop {
        machine.life().pause();
        sleep_ms(random.next_u64() % 30).await;
        machine.life().resume();
        sleep_ms(5).await;
    }
}

#[tokio::test(start_paused = true)]
async fn c7_resent_writes_have_definite_outcomes_while_a_quota_fills_and_its_range_splits() {
    let cluster = Cluster::start(1, None).await;
    let client = cluster.client();
    client.await_versions(TENANT_VERSIONS).await.unwrap();
    let bucket = cluster.create_bucket("bucket").await;
    client.set_quota(&BucketName::parse("bucket").unwrap(), Some(QUOTA)).await.unwrap();
    let gateway = |writer: usize| cluster.machines[GATEWAY - writer % 2].node().client();
    let writes = join_all((0..6).map(|writer| fill(gateway(writer), bucket, writer)));
    let splits = async {
        for key in ["30/", "60/"] {
            let at = KeyPoint::new(bucket, key);
            until("the split starts", async || client.begin_split(&at).await.is_ok()).await;
        }
    };
    let load = join_all(cluster.machines.iter().zip(1..).map(|(one, seed)| starve(one, seed)));
    let race = async {
        let written: u64 = join(writes, splits).await.0.iter().sum();
        assert!((QUOTA - SIZES[0] as u64..=QUOTA).contains(&written), "{written}");
        assert_eq!(client.usage(bucket).await.unwrap().bytes, written);
    };
    futures::future::select(Box::pin(race), load).await;
}
