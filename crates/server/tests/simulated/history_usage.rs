//! The admin API shows the space that histories hold.

use crate::cluster::{Cluster, GATEWAY, until};
use ashlar_api::Empty;
use ashlar_api::status::{Health, STATUS};
use ashlar_server::operator::Member;
use ashlar_types::history::History;
use ashlar_types::*;
use ashlar_wire::Security;

/// Writes one key of 100 bytes three times, to the bucket `kept` with a history and to `plain` without one.
async fn overwrite(cluster: &Cluster) -> Member {
    let client = cluster.client();
    let kept = client.create_bucket(&BucketName::parse("kept").unwrap(), "owner").await.unwrap();
    let change = |history: &mut History| {
        history.set_keep(86_400_000, client.write_time_ms());
        Ok(())
    };
    let ((), history) = client.change_history(&kept, change).await.unwrap();
    client.publish_history(&kept, history).await.unwrap();
    for bucket in [kept.row.bucket, cluster.create_bucket("plain").await] {
        let at = KeyPoint::new(bucket, "key");
        for id in 1..=3 {
            let put = Put {
                at: at.clone(),
                bucket_epoch: Epoch(1),
                condition: WriteCondition::Always,
                object: ObjectId(id),
                modified_ms: client.write_time_ms(),
                etag: Etag { md5: [1; 16], parts: 0 },
                checksums: Vec::new(),
                description: Description::default(),
                content: Content { extents: Vec::new(), tail: vec![7_u8; 100].into() },
                token: None,
            };
            client.execute(None, &at, RangeOp::Put(Box::new(put))).await.unwrap();
        }
    }
    Member::at(&cluster.operator, &cluster.machines[GATEWAY].config.address(), &Security::Plain)
}

#[tokio::test(start_paused = true)]
async fn the_bucket_list_has_the_totals_and_the_part_that_is_history() {
    let cluster = Cluster::start(1, None).await;
    let lines = overwrite(&cluster).await.list_bucket_details().await.unwrap();
    let counts: Vec<_> = lines
        .iter()
        .map(|it| [it.info.objects, it.info.bytes, it.history_versions, it.history_bytes])
        .collect();
    assert_eq!(counts, [[3, 300, 2, 200], [1, 100, 0, 0]]);
}

#[tokio::test(start_paused = true)]
async fn the_status_names_a_history_only_when_its_quota_is_nearly_reached() {
    let cluster = Cluster::start(1, None).await;
    let api = overwrite(&cluster).await.api();
    let note = "the bucket kept has used most or all of its quota; \
                history holds 200 B of the 300 B stored (200 B in kept)";
    for (name, limit, expected) in
        [("plain", 100, vec![]), ("kept", 1000, vec![]), ("kept", 320, vec![note])]
    {
        cluster.client().set_quota(&BucketName::parse(name).unwrap(), Some(limit)).await.unwrap();
        let status = api.call(&STATUS, &Empty {}).await.unwrap();
        let summaries = status.problems.iter().map(|problem| problem.summary.as_str());
        assert_eq!(summaries.filter(|it| it.contains("history")).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn o1_the_status_reports_metadata_nodes_below_their_reserve() {
    let cluster = Cluster::start(1, None).await;
    let api = overwrite(&cluster).await.api();
    let steps = [
        (Health::Degraded, "on node-1; history holds 200 B"),
        (Health::Critical, "on node-1, node-2, so writes are refused; history holds 200 B"),
    ];
    for (machine, (severity, text)) in cluster.machines.iter().zip(steps) {
        let usage = machine.host().disk.usage(&machine.config.dir).unwrap();
        let capacity = usage.total_bytes - usage.free_bytes + machine.config.meta.reserve_bytes / 2;
        machine.hardware.disk().set_capacity(Some(capacity));
        until("the node is below its reserve", async || {
            let replies = cluster.client().leaders_now().await;
            replies.get(&machine.node().node()).is_some_and(|reply| reply.is_short_of_room)
        })
        .await;
        let status = api.call(&STATUS, &Empty {}).await.unwrap();
        let found = status.problems.iter().find(|problem| problem.summary.contains(text));
        assert_eq!(found.map(|problem| problem.severity), Some(severity), "{:?}", status.problems);
        assert!(status.health >= severity);
        if severity == Health::Critical {
            assert_eq!(status.capacity.usable_free_bytes, 0);
        }
    }
}
