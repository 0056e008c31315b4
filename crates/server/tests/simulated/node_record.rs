//! What `ashlar server` records about the node on its disks.

use crate::cluster::{Machine, sleep_ms};
use ashlar_server::node::RunningNode;
use ashlar_server::node::bootstrap::Bootstrap;

/// Otherwise the node would wait for peers after losing its log, instead of asking for a recovery.
#[tokio::test(start_paused = true)]
async fn a_stopping_single_node_does_not_record_its_metadata_as_replicated() {
    // The record is checked once a second, so the stop begins at several points of that interval.
    for delay_ms in (0..1000).step_by(250) {
        let machine = Machine::single();
        let (host, _life) = machine.hardware.boot();
        let started = RunningNode::start_server(host.clone(), machine.config, Bootstrap::IfNew);
        let node = started.await.unwrap();
        node.ready().await.unwrap();
        sleep_ms(delay_ms).await;

        // A stop closes the replicas before it ends the background tasks.
        node.meta().unwrap().stop().await;
        sleep_ms(5000).await;

        let record = host.disk.read(&node.directory().join("ashlar.node-a")).unwrap();
        let record = String::from_utf8_lossy(&record);
        assert!(record.contains(r#""is_replicated":false"#), "stopped after {delay_ms} ms");
    }
}
