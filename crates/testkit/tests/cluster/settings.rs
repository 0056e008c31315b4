//! Bucket settings and object attributes across an upgrade and a power cut.

use crate::common::{BUCKET, Ledger, client_of, member};
use crate::upgrade::raised;
use ashlar_host::{CutStyle, Host};
use ashlar_load::Content;
use ashlar_testkit::TestCluster;
use ashlar_types::{
    ApplyVersions, Attribute, AttributeChange, AttributeKind, BucketName, BucketSetting,
    ChangeAttribute, KNOWN_VERSIONS, KeyPoint, RangeOp, RangeQuery, Role, SettingChange,
    SettingKind, Span, Tags, encode,
};
use ashlar_wire::proto::metadata_client::MetadataClient;
use ashlar_wire::proto::{MetadataRequest, metadata_reply};
use ashlar_wire::{Class, Dialer, Security};

/// Why the range refuses a read that is sent as earlier releases send it. Follows leader changes.
async fn refusal_for_old_gateway(
    cluster: &TestCluster,
    at: &KeyPoint,
    query: &RangeQuery,
) -> String {
    let client = cluster.nodes()[0].running().unwrap().client();
    let ranges = client.ranges_now().await.unwrap();
    let range = ranges.iter().find(|range| range.interval.contains(at)).unwrap();
    let request = MetadataRequest {
        range: range.id.0,
        epoch: range.epoch.0,
        body: encode(query).into(),
        known_replicas: None,
    };
    let dialer = Dialer::new(Host::real(), &Security::Plain);
    for voter in range.voters.iter().cycle().take(30) {
        client.query(at, query.clone()).await.unwrap();
        let channel = dialer.channel(&client.map().nodes[voter].address, Class::Metadata);
        match MetadataClient::new(channel).query(request.clone()).await.unwrap().into_inner().result
        {
            Some(metadata_reply::Result::Busy(busy)) if busy.reason.contains("attributes") => {
                return busy.reason;
            }
            Some(metadata_reply::Result::Body(_)) => panic!("an old gateway was served"),
            _ => {}
        }
    }
    panic!("no voter leads {}", range.id)
}

mod deep {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn tags_wait_for_the_last_node_and_survive_a_power_cut() {
        let old = ApplyVersions::METADATA_ONLY;
        let mut cluster = TestCluster::demo_with(move |config| {
            if !config.has(Role::Meta) {
                config.meta.versions.known = old;
            }
        })
        .await
        .unwrap();
        raised(&cluster, old).await;
        client_of(&cluster).create_bucket(BUCKET).await.unwrap();
        Ledger::default().put(&client_of(&cluster), 0, "k", Content::of_key("k", 0, 9)).await;
        let client = cluster.nodes()[0].running().unwrap().client().clone();
        let bucket = client.bucket(&BucketName::parse(BUCKET).unwrap()).await.unwrap().unwrap();
        let (at, bucket_epoch) = (KeyPoint::new(bucket.row.bucket, "k"), bucket.row.epoch);
        let tags = Tags::from([("team".to_owned(), "storage".to_owned())]);
        let (setting, attribute) = (BucketSetting::Tags(tags.clone()), Attribute::Tags(tags));
        let tag_bucket =
            || client.change_bucket_setting(&bucket, SettingChange::Put(setting.clone()));
        let change = ChangeAttribute {
            at: at.clone(),
            bucket_epoch,
            version: None,
            guard: None,
            change: AttributeChange::Put(attribute.clone()),
        };
        let tag_object =
            || client.execute(None, &at, RangeOp::ChangeAttribute(Box::new(change.clone())));

        let (of_bucket, of_object) = tokio::join!(tag_bucket(), tag_object());
        for failure in [of_bucket.unwrap_err(), of_object.unwrap_err()] {
            assert!(
                !failure.is_unknown() && failure.to_string().contains("finish the upgrade"),
                "{failure}"
            );
        }
        assert_eq!(client.bucket_setting(&bucket, SettingKind::Tags).await.unwrap(), None);
        let report = member(&cluster).apply_versions().await.unwrap();
        assert_eq!((report.used, report.nodes.len()), (old, cluster.nodes().len()));

        for index in 0..cluster.nodes().len() {
            if !cluster.nodes()[index].has(Role::Meta) {
                cluster.power_off_one(index, CutStyle::DropAll).await.unwrap();
                cluster
                    .configure(index, |config| config.meta.versions.known = KNOWN_VERSIONS)
                    .unwrap();
            }
        }
        cluster.start_all().await.unwrap();
        raised(&cluster, KNOWN_VERSIONS).await;
        tag_bucket().await.unwrap();
        tag_object().await.unwrap();
        drop(client);

        for index in 0..cluster.nodes().len() {
            cluster.power_off_one(index, CutStyle::DropAll).await.unwrap();
        }
        cluster.start_all().await.unwrap();
        let client = cluster.nodes()[0].running().unwrap().client();
        assert_eq!(client.bucket_setting(&bucket, SettingKind::Tags).await.unwrap(), Some(setting));
        let query = RangeQuery::Object { at: at.clone(), bucket_epoch, span: Span::Nothing };
        let found = client.query(&at, query.clone()).await.unwrap().into_object().unwrap();
        assert_eq!(found.attributes.get(AttributeKind::Tags), Some(&attribute));
        assert!(
            refusal_for_old_gateway(&cluster, &at, &query).await.contains("upgrade the gateway")
        );
    }
}
