//! The release's data directory and metadata backup are readable in full.

use super::fixture::Fixture;
use ashlar::backup;
use ashlar_sign::sha256;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What the release served.
#[derive(Deserialize)]
struct Expected {
    buckets: BTreeMap<String, Bucket>,
    open_upload_sha256: String,
}

#[derive(Deserialize)]
struct Bucket {
    versions: Vec<Version>,
    delete_markers: Vec<String>,
}

#[derive(Deserialize)]
struct Version {
    key: String,
    id: String,
    sha256: String,
    headers: BTreeMap<String, String>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_directory_opens() {
    check_everything(&Fixture::unpack()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metadata_backup_restores() {
    let fixture = Fixture::unpack();
    let (host, saved) = (&fixture.host, fixture.path("backup"));
    host.disk.rename(&fixture.config.meta_dir(), &fixture.path("lost")).unwrap();
    backup::verify(host, &saved).await.unwrap();
    backup::restore_to(host, &saved, &fixture.config, None).await.unwrap();
    check_everything(&fixture).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parity_shards_replace_two_missing_disks() {
    let mut fixture = Fixture::unpack();
    fixture.config.data.disks.truncate(2);
    let node = fixture.start().await;
    check_buckets(&fixture).await;
    node.stop().await;
}

async fn check_everything(fixture: &Fixture) {
    let node = fixture.start().await;
    check_buckets(fixture).await;
    let member = fixture.member();
    let buckets = member.buckets().await.unwrap().buckets;
    let quotas: Vec<_> =
        buckets.iter().map(|bucket| (bucket.name.as_str(), bucket.limit)).collect();
    assert_eq!(quotas, [("plain", Some(1 << 30)), ("versioned", None)]);
    let audit = member.audit(Duration::ZERO).await.unwrap();
    assert_eq!((audit.shards.lost, audit.shards.missing, audit.shards.unknown), (0, 0, 0));
    for (range, recount) in node.meta().unwrap().recount().unwrap() {
        assert!(recount.is_right(), "{range}: {recount:?}");
    }
    complete_open_upload(fixture).await;
    let content = "new".repeat(50_000);
    let put = fixture.s3("PUT", "/versioned/history", &[], &content).await;
    assert_ne!(put.headers()["x-amz-version-id"], "null");
    assert_eq!(fixture.s3("GET", "/versioned/history", &[], "").await.body(), &content);
    node.stop().await;
}

async fn check_buckets(fixture: &Fixture) {
    for (name, bucket) in expected().buckets {
        let listing = fixture.s3("GET", &format!("/{name}"), &[("versions", "")], "").await;
        let ids = |kind| -> Vec<_> {
            elements(listing.body(), kind)
                .flat_map(|row| elements(row.as_bytes(), "VersionId"))
                .collect()
        };
        assert_eq!(ids("Version"), bucket.versions.iter().map(|one| &one.id).collect::<Vec<_>>());
        assert_eq!(ids("DeleteMarker"), bucket.delete_markers);
        let keys: BTreeSet<_> = elements(listing.body(), "Key").collect();
        assert_eq!(keys, bucket.versions.iter().map(|one| one.key.as_str()).collect());
        for version in &bucket.versions {
            let path = ashlar_sign::path(&name, &version.key);
            let query = [("versionId", version.id.as_str()), ("x-amz-checksum-mode", "ENABLED")];
            let object = fixture.s3("GET", &path, &query, "").await;
            assert_eq!(sha256(object.body()), version.sha256, "{path}");
            for (header, value) in &version.headers {
                assert_eq!(object.headers()[header], value, "{header} of {path}");
            }
        }
    }
}

async fn complete_open_upload(fixture: &Fixture) {
    let uploads = fixture.s3("GET", "/plain", &[("uploads", "")], "").await;
    let query = [("uploadId", elements(uploads.body(), "UploadId").next().unwrap())];
    let parts = fixture.s3("GET", "/plain/open", &query, "").await;
    let etag = elements(parts.body(), "ETag").next().unwrap();
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
    let xml = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    fixture.s3("POST", "/plain/open", &query, &xml).await;
    let object = fixture.s3("GET", "/plain/open", &[], "").await;
    assert_eq!(sha256(object.body()), expected().open_upload_sha256);
}

fn expected() -> Expected {
    serde_json::from_str(include_str!("0.1.0/expected.json")).unwrap()
}

/// The content of each XML element with this name.
pub(super) fn elements<'a>(xml: &'a [u8], name: &'a str) -> impl Iterator<Item = &'a str> {
    let mut rest = std::str::from_utf8(xml).unwrap();
    std::iter::from_fn(move || {
        let content;
        (content, rest) =
            rest.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?;
        Some(content)
    })
}
