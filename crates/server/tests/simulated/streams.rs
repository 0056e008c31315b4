//! Streams fall back to unary calls silently, so only a count of those calls shows that they work.

use crate::cluster::{Cluster, put};
use crate::proxy::Proxy;
use ashlar_types::*;
use std::sync::Arc;
use tonic::Code;

const OBJECTS: usize = 200;

/// The unary calls made while objects are written and read one after another.
async fn unary_calls(proxy: Arc<Proxy>) -> [usize; 3] {
    let cluster = Cluster::start(1, Some(&proxy)).await;
    let (bucket, client) = (cluster.create_bucket("bucket").await, cluster.client());
    let methods = ["Metadata/Execute", "Metadata/Query", "Raft/Heartbeats"];
    let before = methods.map(|method| (method, proxy.total(method)));
    for number in 0..OBJECTS {
        let at = KeyPoint::new(bucket, number.to_string());
        put(client, &at, Content::default(), None).await.unwrap();
        let query =
            RangeQuery::Object { at: at.clone(), bucket_epoch: Epoch(1), span: Span::Nothing };
        assert!(matches!(client.query(&at, query).await, Ok(RangeAnswer::Object { .. })));
    }
    before.map(|(method, count)| proxy.total(method) - count)
}

#[tokio::test(start_paused = true)]
async fn object_requests_and_their_heartbeats_use_streams() {
    let [commands, reads, heartbeats] = unary_calls(Arc::default()).await;
    // Background reads of the root remain unary.
    assert!(commands < 10 && reads < OBJECTS && heartbeats < 10, "{commands} {reads} {heartbeats}");
}

#[tokio::test(start_paused = true)]
async fn nodes_without_streams_get_unary_calls() {
    let proxy = Arc::<Proxy>::default();
    for service in ["MetadataStream/", "HeartbeatStream/"] {
        proxy.refused.lock().extend((0..3).map(|node| (node, service, Code::Unimplemented)));
    }
    let calls = unary_calls(proxy).await;
    assert!(calls.iter().all(|&count| count >= OBJECTS), "{calls:?}");
}
