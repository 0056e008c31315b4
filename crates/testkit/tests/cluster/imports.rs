//! Imported versions as the cluster client and S3 clients see them.

use crate::common::{BUCKET, client_of};
use ashlar_client::Client;
use ashlar_host::CutStyle;
use ashlar_load::{Call, Payload};
use ashlar_testkit::TestCluster;
use ashlar_types::migration::{Import, ImportAction, MigrationId, Mode, Phase};
use ashlar_types::*;
use futures::future::join_all;
use http::Method;

const UUID: &str = "3b2c1a90-7d4e-4f6a-9b1c-0a1b2c3d4e5f";
const HEX: &str = "6771f0c2a1b2c3d4e5f60718293a4b5c";
const MARKER: &str = "3sL4kqtJlcpXroDTDmJ+rmSpXd3dIbrHY";
const VERSION_ID: &str = "x-amz-version-id";

struct Importer {
    client: Client,
    bucket: Bucket,
}

fn mode(phase: Phase) -> Mode {
    Mode { migration: MigrationId(1), phase }
}

impl Importer {
    async fn start(cluster: &TestCluster) -> Self {
        let client = cluster.nodes()[0].running().unwrap().client().clone();
        client.await_versions(MIGRATION_VERSIONS).await.unwrap();
        client_of(cluster).create_bucket(BUCKET).await.unwrap();
        let name = BucketName::parse(BUCKET).unwrap();
        let bucket = client.set_versioning(&name, Versioning::On).await.unwrap();
        client.set_migration_mode(&bucket, mode(Phase::Copy)).await.unwrap();
        Self { client, bucket }
    }

    fn at(&self, key: &str) -> KeyPoint {
        KeyPoint::new(self.bucket.row.bucket, key)
    }

    async fn import(&self, key: &str, revision: u64, action: ImportAction) {
        let (bucket_epoch, mode) = (self.bucket.row.epoch, mode(Phase::Copy));
        let op = Import { at: self.at(key), bucket_epoch, mode, revision, action, settle: None };
        self.client.execute(None, &self.at(key), RangeOp::Import(Box::new(op))).await.unwrap();
    }

    /// A version of `k` that contains its own id.
    fn object(&self, id: &'static str) -> ImportAction {
        let put = Put {
            at: self.at("k"),
            bucket_epoch: self.bucket.row.epoch,
            condition: WriteCondition::Always,
            object: ObjectId(id.len() as u128),
            modified_ms: 1000,
            etag: Etag { md5: [1; 16], parts: 0 },
            checksums: Vec::new(),
            description: Description::default(),
            content: Content { extents: Vec::new(), tail: id.into() },
            token: None,
        };
        let attributes = ForeignId::new(id).map(Attribute::ForeignId).into_iter().collect();
        ImportAction::Object(Box::new(put), attributes)
    }

    async fn end(&self) {
        self.client.set_migration_mode(&self.bucket, mode(Phase::Ended)).await.unwrap();
    }
}

fn marker(id: &str, modified_ms: u64) -> ImportAction {
    ImportAction::Marker { id: ForeignId::new(id), modified_ms }
}

fn element(body: &[u8], name: &str) -> String {
    let text = String::from_utf8_lossy(body);
    let rest = text.split_once(&format!("<{name}>")).unwrap_or_default().1;
    rest.split_once('<').unwrap_or_default().0.to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_versions_keep_their_ids_in_every_response() {
    let mut cluster = TestCluster::single(1).await.unwrap();
    let importer = Importer::start(&cluster).await;
    let objects = ["null", HEX, UUID].map(|id| importer.object(id));
    for (action, revision) in objects.into_iter().chain([marker(MARKER, 2000)]).zip(0..) {
        importer.import("k", revision, action).await;
    }
    importer.end().await;
    drop(importer);
    cluster.cut_all(CutStyle::DropAll).await.unwrap();

    let s3 = client_of(&cluster);
    let send = async |call: Call<'_>, status: u16, version: Option<&str>| {
        let answer = s3.send(call).await.unwrap();
        assert_eq!(
            (answer.status.as_u16(), answer.header(VERSION_ID)),
            (status, version),
            "{answer:?}"
        );
        answer.body
    };
    let on_key = |method| Call::new(method, BUCKET, "k");
    let on_bucket = |method, resource| Call::new(method, BUCKET, "").query(resource, "");
    send(on_key(Method::GET), 404, Some(MARKER)).await;
    send(on_key(Method::HEAD).query("versionId", MARKER), 405, Some(MARKER)).await;
    let list = on_bucket(Method::GET, "versions").query("max-keys", "1");
    assert_eq!(element(&send(list.clone(), 200, None).await, "VersionId"), MARKER);
    let delete =
        format!("<Delete><Object><Key>k</Key><VersionId>{MARKER}</VersionId></Object></Delete>");
    let delete = on_bucket(Method::POST, "delete").payload(Payload::Bytes(delete.into()));
    assert_eq!(element(&send(delete, 200, None).await, "DeleteMarkerVersionId"), MARKER);

    let mut after = MARKER.to_owned();
    for id in [UUID, HEX, "null"] {
        let page = list.clone().query("key-marker", "k").query("version-id-marker", &after);
        let page = send(page, 200, None).await;
        assert_eq!(element(&page, "VersionId"), id);
        after = element(&page, "NextVersionIdMarker");
        assert_eq!(send(on_key(Method::GET).query("versionId", id), 200, Some(id)).await, id);
        send(on_key(Method::GET).query("tagging", "").query("versionId", id), 200, Some(id)).await;
    }
    send(on_key(Method::GET).header("if-none-match", "*"), 304, Some(UUID)).await;
    send(on_key(Method::DELETE).query("tagging", ""), 204, Some(UUID)).await;
    let hash = ForeignId::new(UUID).unwrap().name().to_string();
    send(on_key(Method::GET).query("versionId", &hash), 404, None).await;

    for source in [format!("{BUCKET}/k"), format!("{BUCKET}/k?versionId={UUID}")] {
        let copy =
            Call::new(Method::PUT, BUCKET, "copy").signed_header("x-amz-copy-source", &source);
        let answer = s3.send(copy).await.unwrap();
        assert_eq!(answer.header("x-amz-copy-source-version-id"), Some(UUID), "{answer:?}");
        assert_ne!(answer.header(VERSION_ID).unwrap(), UUID);
    }
    send(on_key(Method::DELETE).query("versionId", UUID), 204, Some(UUID)).await;
    send(on_key(Method::HEAD), 200, Some(HEX)).await;

    let policy = format!(
        r#"{{"Statement": {{"Effect": "Deny", "Principal": "*", "Action": "s3:GetObjectVersion",
        "Resource": "arn:aws:s3:::{BUCKET}/*", "Condition": {{"StringEquals": {{"s3:VersionId": "{UUID}"}}}}}}}}"#
    );
    send(on_bucket(Method::PUT, "policy").payload(Payload::Bytes(policy.into())), 204, None).await;
    send(on_key(Method::GET).query("versionId", UUID), 403, None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_hold_whole_keys_and_the_end_removes_every_mark() {
    let cluster = TestCluster::single(1).await.unwrap();
    let importer = Importer::start(&cluster).await;
    let keys = Vec::from_iter((0..1100).map(|number| format!("{number:04}")));
    for (revision, count) in [(0, 1100), (1, 400), (2, 400)] {
        let action = marker(&format!("{UUID}-{revision}"), revision);
        for batch in keys[..count].chunks(100) {
            join_all(batch.iter().map(|key| importer.import(key, revision, action.clone()))).await;
        }
    }
    let page = importer.client.migration_keys(&importer.at(""), None).await.unwrap();
    assert_eq!(Vec::from_iter(page.keys.iter().map(|key| key.versions.len())), [3; 334]);
    importer.end().await;
    let (found, last) = importer.client.migration_key(&importer.at("1099")).await.unwrap();
    assert_eq!((found, last.mark.revision, last.versions.len()), (Some(mode(Phase::Ended)), 0, 1));
}
