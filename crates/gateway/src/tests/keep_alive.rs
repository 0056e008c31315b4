//! A stopping gateway announces the end of a connection before it closes it.

use super::{Fake, gateway_on};
use ashlar_host::{Host, MemoryNetwork, TaskKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

#[tokio::test(start_paused = true)]
async fn an_active_client_is_told_to_close_its_connection() {
    let host = Host::real().with_network(Arc::new(MemoryNetwork::new(64 * 1024)));
    let listener = host.network.listen("s3").await.unwrap();
    let gateway = gateway_on(&host, &Fake::default());
    let keep_alive = gateway.keep_alive();
    let serving = crate::serve(host.clone(), listener, None, gateway);
    let _serving = host.tasks.spawn(TaskKind::Background("port"), Box::pin(serving));
    let mut stream = host.network.connect("s3").await.unwrap();
    let mut is_told_to_close = async || {
        host.clock.sleep(Duration::from_millis(500)).await;
        stream.write_all(b"HEAD /bkt HTTP/1.1\r\nHost: h\r\n\r\n").await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap().into());
        }
        head.contains("Connection: close")
    };
    assert!(!is_told_to_close().await);
    let stop = async {
        keep_alive.end(&*host.clock).await;
        host.shutdown.request();
    };
    assert!(futures::future::join(stop, is_told_to_close()).await.1);
}
