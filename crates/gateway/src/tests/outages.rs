//! Requests while the root or the whole cluster is unavailable.

use super::{call, config, with_bucket};
use crate::Gateway;
use ashlar_client::{Client, ClientConfig};
use ashlar_host::Host;
use ashlar_types::NodeId;
use ashlar_wire::{Dialer, Security};
use bytes::Bytes;

#[tokio::test]
async fn l1_requests_that_only_need_the_bucket_to_exist_do_not_need_the_root() {
    let (cluster, client) = with_bucket().await;
    let delete = call("POST", "/bkt?delete").body("<Delete><Object><Key>k</Key></Object></Delete>");
    client.put("k", "abc").await.is(200);
    cluster.state().root_is_down = true;
    client.send(call("HEAD", "/bkt")).await.is(200);
    client.get("/bkt?location").await.is(200);
    client.send(delete.clone()).await.is(200);
    client.get("/bkt/k").await.is(404);
    client.get("/bkt?versioning").await.is(503);

    let deleted = cluster.state().bucket.take();
    cluster.state().remembered = deleted;
    client.send(delete).await.is_error(404, "NoSuchBucket");
}

/// A request with an origin looks up its bucket twice: for CORS and for authorization.
#[tokio::test(start_paused = true)]
async fn l1_a_request_to_an_unreachable_cluster_ends_after_one_timeout() {
    let (host, settings) = (Host::real(), ClientConfig::new(Vec::new(), NodeId(1), 1));
    let (timeout, dialer) = (settings.patience, Dialer::new(host.clone(), &Security::Plain));
    let gateway =
        Gateway::new(&host, Client::start(host.clone(), dialer, settings).await, config());
    let request = || {
        let request = http::Request::get("/bkt/k")
            .header("host", "localhost")
            .header("origin", "http://localhost");
        request.body(http_body_util::Empty::<Bytes>::new()).unwrap()
    };
    let began = host.clock.now();
    assert_eq!(gateway.service.call(request()).await.status(), 503);
    assert!(host.clock.now() - began > timeout * 19 / 10, "without a deadline the lookups add up");

    let began = host.clock.now();
    assert_eq!(gateway.call(host.clock.clone(), request()).await.status(), 503);
    assert!(host.clock.now() - began <= timeout * 101 / 100);
}
