//! The gateway over a cluster in memory: what reaches the cluster, and what does not.

mod keep_alive;
mod outages;
mod slow_clients;
pub(crate) mod streams;
#[path = "../../s3/tests/support/mod.rs"]
mod support;

use crate::cluster::{Cluster, Reader, Writer};
use crate::{Gateway, GatewayConfig, TlsConfig, serve};
use ashlar_client::{ContentName, Failure, ListUploads, ReadAhead, SMALL_FRAME_BYTES};
use ashlar_host::Host;
use ashlar_s3::{Place, SecretKey};
use ashlar_types::feed::{FeedPage, FeedRequest};
use ashlar_types::{
    Applied, AttributeKind, Bucket, BucketId, BucketName, BucketRow, BucketSetting, BucketState,
    Content, Description, Epoch, Generation, INLINE_BYTES_MAX, KeyPoint, ListEntry, ListObjects,
    ListVersions, ObjectKey, ObjectRecord, Page, PageWith, PartRecord, Piece, Put, PutPart,
    QueryRefusal, RangeAnswer, RangeOp, RangeQuery, Refusal, SettingChange, Span, Summary,
    UploadEntry, UploadId, UploadRecord, VersionEntry, VersionId, VersionName, Versioning,
};
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use support::{ACCESS, Client, Form, OWNER, REGION, SECRET, call, client_of};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

#[derive(Default)]
struct State {
    bucket: Option<Bucket>,
    /// What `bucket` answers while it still remembers.
    remembered: Option<Bucket>,
    objects: BTreeMap<KeyPoint, (ObjectRecord, Content)>,
    /// Bytes of extents, by object length: one extent an object here.
    extents: BTreeMap<u64, Bytes>,
    /// Returned by all `FakeReader`s.
    bytes_read: usize,
    /// Fails the next read of a `FakeReader`.
    read_failure: Option<Failure>,
    /// The argument of each `Writer::resume`.
    batches: Vec<Option<u64>>,
    begun: u32,
    finished: u32,
    dropped: u32,
    executed: u32,
    asked_now: u32,
    root_is_down: bool,
    /// Questions and commands that only nodes know which know of versions.
    of_versions: u32,
    majority_clock_ms: u64,
    failure: Option<Failure>,
    /// No disk has room for an extent.
    is_full: bool,
    /// The next delete comes when the range has heard that versions are kept: it leaves this marker.
    marks: Option<VersionName>,
    /// No version can be deleted now.
    fails_to_end: bool,
    /// The versions that were deleted, in order.
    ended: Vec<VersionName>,
    /// Where an upload is open.
    upload: Option<KeyPoint>,
    /// Its parts.
    parts: BTreeMap<u16, PartRecord>,
}

#[derive(Clone, Default)]
struct Fake(Arc<Mutex<State>>);

struct FakeWriter {
    cluster: Fake,
    bytes: Vec<u8>,
    batch_end: usize,
    finished: bool,
}

struct FakeReader {
    cluster: Fake,
    rest: Bytes,
}

impl Reader for FakeReader {
    async fn next(&mut self, ahead: ReadAhead) -> Result<Option<Bytes>, Failure> {
        self.cluster.state().read_failure.take().map_or(Ok(()), Err)?;
        let frame_bytes = if ahead == ReadAhead::Full { 256 << 10 } else { SMALL_FRAME_BYTES };
        let frame = self.rest.split_to(self.rest.len().min(frame_bytes));
        self.cluster.state().bytes_read += frame.len();
        Ok((!frame.is_empty()).then_some(frame))
    }

    fn has_buffered(&self) -> bool {
        false
    }

    fn release(&mut self) {}

    fn release_frame(&mut self) {}
}

impl Drop for FakeWriter {
    fn drop(&mut self) {
        if !self.finished {
            self.cluster.state().dropped += 1;
        }
    }
}

fn bucket(id: u64) -> Bucket {
    let row = BucketRow {
        bucket: BucketId(id),
        epoch: Epoch(1),
        state: BucketState::Open,
        versioning: Versioning::Off,
    };
    Bucket { name: BucketName::parse("bkt").unwrap(), owner: OWNER.into(), created_ms: 0, row }
}

impl Fake {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn look_up(&self) -> Option<Bucket> {
        let mut state = self.state();
        state.asked_now += 1;
        state.remembered = None;
        state.bucket.clone()
    }

    /// What the client does where a range knows a later row of a bucket: it fetches that, and goes on.
    fn agree(&self, epoch: Epoch) {
        let mut state = self.state();
        if state.bucket.as_ref().is_some_and(|bucket| bucket.row.epoch != epoch) {
            state.remembered = None;
        }
    }

    fn upload(&self, at: &KeyPoint, after: u16) -> Result<RangeAnswer, Failure> {
        let state = self.state();
        if state.upload.as_ref() != Some(at) {
            return Err(Failure::Query(QueryRefusal::NoSuchUpload));
        }
        let parts = state.parts.range(after + 1..).map(|(_, part)| part.clone()).collect();
        let record = UploadRecord {
            generation: Generation(1),
            created_ms: 0,
            description: Description::default(),
            checksum: None,
        };
        Ok(RangeAnswer::Upload { record, parts, more: false, completed: None })
    }

    fn is_gone(&self, at: &KeyPoint) -> bool {
        self.state().bucket.as_ref().map(|bucket| bucket.row.bucket) != Some(at.bucket)
    }
}

fn id_of(record: &ObjectRecord) -> VersionName {
    VersionName::Id(VersionId::of_object(record.generation, record.object))
}

fn summary(record: &ObjectRecord) -> Summary {
    let ObjectRecord { size, modified_ms, etag, .. } = *record;
    Summary { size, modified_ms, etag, checksums: Vec::new() }
}

fn pieces(content: &Content) -> Vec<Piece> {
    let extents = content.extents.iter();
    let extents = extents.map(|extent| Piece::Extent { offset: 0, extent: extent.clone() });
    let inline = Piece::Inline { offset: 0, bytes: content.tail.clone() };
    if content.extents.is_empty() { vec![inline] } else { extents.collect() }
}

#[async_trait]
impl Writer for FakeWriter {
    type Ticket = ();

    fn set_storage_class(&mut self, _: BucketId) {}

    async fn write(&mut self, bytes: Bytes) -> Result<(), Failure> {
        self.bytes.extend_from_slice(&bytes);
        if self.bytes.len() > INLINE_BYTES_MAX && self.cluster.state().is_full {
            return Err(Failure::NoSpace);
        }
        Ok(())
    }

    async fn suspend(&mut self) -> Result<Vec<Bytes>, Failure> {
        Ok(vec![self.bytes.split_off(self.batch_end).into()])
    }

    async fn resume(&mut self, batch: Option<u64>) -> Result<(), Failure> {
        self.batch_end += usize::try_from(batch.unwrap_or(0)).unwrap();
        self.cluster.state().batches.push(batch);
        Ok(())
    }

    async fn truncate(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    async fn finish(mut self) -> Result<(Content, ()), Failure> {
        self.finished = true;
        let bytes = Bytes::from(std::mem::take(&mut self.bytes));
        let mut state = self.cluster.state();
        state.finished += 1;
        if bytes.len() <= INLINE_BYTES_MAX {
            return Ok((Content { extents: Vec::new(), tail: bytes }, ()));
        }
        let length = bytes.len() as u64;
        let extent = ashlar_types::Extent {
            id: ashlar_types::ExtentId::default(),
            pg: ashlar_types::PgId(1),
            profile: ashlar_types::Profile { data: 1, parity: 0 },
            cell_bytes: 1,
            length,
            missing: ashlar_types::SlotSet::default(),
            ownership: ashlar_types::Ownership::Owned,
            crc64: 0,
        };
        state.extents.insert(length, bytes);
        Ok((Content { extents: vec![extent], tail: Bytes::new() }, ()))
    }
}

#[async_trait]
impl Cluster for Fake {
    type Ticket = ();
    type Read = ();
    type Reader = FakeReader;
    type Writer = FakeWriter;

    async fn create_bucket(
        &self,
        _: &BucketName,
        _: &str,
        _: Vec<BucketSetting>,
    ) -> Result<Bucket, Failure> {
        self.state().bucket = Some(bucket(7));
        Ok(bucket(7))
    }

    async fn bucket(&self, _: &BucketName) -> Result<Option<Bucket>, Failure> {
        let state = self.state();
        Ok(state.remembered.clone().or_else(|| state.bucket.clone()))
    }

    async fn bucket_now(&self, _: &BucketName) -> Result<Option<Bucket>, Failure> {
        if self.state().root_is_down {
            return Err(Failure::Unavailable { reason: "the root has no quorum".into() });
        }
        Ok(self.look_up())
    }

    async fn existing_bucket(&self, _: &BucketName) -> Result<Option<Bucket>, Failure> {
        Ok(self.look_up())
    }

    async fn account_buckets(&self, _: &str) -> Result<Vec<Bucket>, Failure> {
        self.buckets().await
    }

    async fn buckets(&self) -> Result<Vec<Bucket>, Failure> {
        Ok(self.state().bucket.clone().into_iter().collect())
    }

    async fn delete_bucket(&self, _: Bucket) -> Result<(), Failure> {
        Err(Failure::Refused(Refusal::BucketNotEmpty))
    }

    async fn set_versioning(&self, _: &Bucket, versioning: Versioning) -> Result<Bucket, Failure> {
        let mut state = self.state();
        let bucket = state.bucket.as_mut().expect("made before");
        bucket.row.versioning = versioning;
        bucket.row.epoch = Epoch(bucket.row.epoch.0 + 1);
        Ok(bucket.clone())
    }

    async fn bucket_settings(&self, _: &Bucket) -> Result<Vec<BucketSetting>, Failure> {
        Ok(Vec::new())
    }

    async fn replace_bucket_setting(
        &self,
        bucket: &Bucket,
        _: Option<BucketSetting>,
        change: SettingChange,
    ) -> Result<bool, Failure> {
        self.change_bucket_setting(bucket, change).await.map(|()| true)
    }

    async fn change_bucket_setting(&self, _: &Bucket, _: SettingChange) -> Result<(), Failure> {
        panic!("settings are tested against a real cluster")
    }

    async fn read_feed(&self, _: &Bucket, _: &FeedRequest) -> Result<FeedPage, Failure> {
        Err(Failure::Refused(Refusal::Unsupported))
    }

    async fn search(
        &self,
        _: ashlar_types::search::SearchQuery,
        _: Option<ashlar_types::history::Past>,
    ) -> Result<ashlar_types::search::SearchPage, Failure> {
        Err(Failure::Refused(Refusal::Unsupported))
    }

    fn reads_spans(&self) -> bool {
        false
    }

    fn majority_clock_ms(&self) -> u64 {
        self.state().majority_clock_ms
    }

    async fn query(&self, at: &KeyPoint, query: RangeQuery) -> Result<RangeAnswer, Failure> {
        // this question names no epoch: a range does not say whether the bucket is gone
        if let RangeQuery::Upload { after, .. } = query {
            return self.upload(at, after);
        }
        if self.is_gone(at) {
            return Err(Failure::Query(QueryRefusal::BucketFenced));
        }
        let (epoch, span, version) = match query {
            RangeQuery::Object { bucket_epoch, span, .. } => (bucket_epoch, span, None),
            RangeQuery::Version { bucket_epoch, span, version, .. } => {
                (bucket_epoch, span, Some(version))
            }
            _ => return Err(Failure::Unavailable { reason: "not asked in these tests".into() }),
        };
        self.agree(epoch);
        let mut state = self.state();
        state.of_versions += u32::from(version.is_some());
        let Some((record, content)) = state.objects.get(at) else {
            return Err(Failure::Query(QueryRefusal::NoSuchKey));
        };
        let (from, to) = (0, if span == Span::Nothing { 0 } else { record.size });
        let (record, pieces) = (Box::new(record.clone()), pieces(content));
        let id = id_of(&record);
        match version {
            None => Ok(RangeAnswer::Object { record, from, to, pieces }),
            Some(named) if named.is_none_or(|name| name == id) => {
                Ok(RangeAnswer::Version { record, version: id, from, to, pieces })
            }
            Some(_) => Err(Failure::Query(QueryRefusal::NoSuchVersion)),
        }
    }

    async fn list(
        &self,
        list: ListObjects,
        _: &[AttributeKind],
        _: Option<ashlar_types::history::Past>,
    ) -> Result<PageWith<ListEntry>, Failure> {
        self.agree(list.bucket_epoch);
        let state = self.state();
        let entry = |(at, (record, _)): (&KeyPoint, &(ObjectRecord, Content))| ListEntry::Key {
            key: at.key.to_vec(),
            summary: summary(record),
        };
        Ok(Page { entries: state.objects.iter().map(entry).collect(), more: false }
            .with_empty_attributes())
    }

    async fn list_versions(
        &self,
        _: ListVersions,
        _: &[AttributeKind],
        _: Option<ashlar_types::history::Past>,
    ) -> Result<PageWith<VersionEntry>, Failure> {
        let mut state = self.state();
        state.of_versions += 1;
        let entry = |(at, (record, _)): (&KeyPoint, &(ObjectRecord, Content))| {
            let (version, summary) = (id_of(record), summary(record));
            VersionEntry::Object { key: at.key.to_vec(), version, latest: true, summary }
        };
        Ok(Page { entries: state.objects.iter().map(entry).collect(), more: false }
            .with_empty_attributes())
    }

    async fn list_uploads(
        &self,
        _: ListUploads,
        _: &[AttributeKind],
    ) -> Result<PageWith<UploadEntry>, Failure> {
        Ok(Page { entries: Vec::new(), more: false })
    }

    async fn execute(&self, _: Option<()>, at: &KeyPoint, op: RangeOp) -> Result<Applied, Failure> {
        if self.is_gone(at) {
            return Err(Failure::Refused(Refusal::BucketFenced));
        }
        let mut state = self.state();
        state.executed += 1;
        if let Some(failure) = state.failure.take() {
            return Err(failure);
        }
        let put = match op.unattributed().clone() {
            RangeOp::Put(put) => put,
            RangeOp::PutPart(part) => {
                let size = part.content.length();
                let PutPart { number, object, modified_ms, etag, checksums, .. } = *part;
                let record = PartRecord {
                    number,
                    object,
                    size,
                    modified_ms,
                    etag,
                    checksums: checksums.clone(),
                };
                state.parts.insert(number, record);
                let generation = Generation(1);
                return Ok(Applied::Written { generation, etag, modified_ms, checksums });
            }
            RangeOp::DeleteVersion(_) if state.fails_to_end => {
                return Err(Failure::Unavailable { reason: "no leader".into() });
            }
            RangeOp::DeleteVersion(delete) => {
                state.of_versions += 1;
                state.ended.push(delete.version);
                state.objects.remove(&delete.at);
                return Ok(Applied::VersionDeleted { marker: false });
            }
            _ => {
                if let Some(version) = state.marks.take() {
                    return Ok(Applied::Marked { version });
                }
                state.objects.remove(at);
                return Ok(Applied::Deleted { existed: true });
            }
        };
        let Put { at, object, modified_ms, etag, checksums, description, content, token, .. } =
            *put;
        let written = Applied::Written {
            generation: Generation(1),
            etag,
            modified_ms,
            checksums: checksums.clone(),
        };
        let record = ObjectRecord {
            object,
            generation: Generation(1),
            size: content.length(),
            modified_ms,
            etag,
            checksums,
            description,
            parts: Vec::new(),
            token,
        };
        state.objects.insert(at, (record, content));
        Ok(written)
    }

    fn compresses_encrypted(&self, _: BucketId) -> bool {
        false
    }

    async fn writer(&self, _: BucketId, _: u64) -> Result<FakeWriter, Failure> {
        self.state().begun += 1;
        Ok(FakeWriter { cluster: self.clone(), bytes: Vec::new(), batch_end: 0, finished: false })
    }

    fn open_read(&self) {}

    fn object_reader(&self, (): (), _: ContentName, _: Vec<Piece>, _: u64, to: u64) -> FakeReader {
        FakeReader { cluster: self.clone(), rest: self.state().extents[&to].clone() }
    }

    fn reader(
        &self,
        (): (),
        _: ContentName,
        pieces: Vec<Piece>,
        _: u64,
        _: u64,
    ) -> BoxStream<'static, Result<Bytes, Failure>> {
        let bytes = |piece| match piece {
            Piece::Inline { bytes, .. } => bytes,
            Piece::Extent { extent, .. } => self.state().extents[&extent.length].clone(),
        };
        let pieces: Vec<_> = pieces.into_iter().map(|piece| Ok(bytes(piece))).collect();
        futures::stream::iter(pieces).boxed()
    }
}

fn gateway(cluster: &Fake) -> Gateway {
    gateway_on(&Host::real(), cluster)
}

fn gateway_on(host: &Host, cluster: &Fake) -> Gateway {
    Gateway::over(host, cluster.clone(), config())
}

fn config() -> GatewayConfig {
    GatewayConfig {
        region: REGION.into(),
        owner: OWNER.into(),
        access_key: ACCESS.into(),
        secret_key: SecretKey::new(SECRET),
        ..GatewayConfig::default()
    }
}

async fn with_bucket() -> (Fake, Client) {
    let cluster = Fake::default();
    let client = client_of(gateway(&cluster).service);
    client.send(call("PUT", "/bkt")).await.is(200);
    (cluster, client)
}

#[tokio::test]
async fn what_is_put_is_got_with_the_md5_of_its_bytes() {
    let (cluster, client) = with_bucket().await;
    for length in [0, 1, 8192, 64 * 1024, 64 * 1024 + 1, 3 << 20] {
        let body: Vec<u8> = (0..length).map(|at: usize| u8::try_from(at % 239).unwrap()).collect();
        let etag = {
            use md5::Digest as _;
            format!("\"{}\"", hex::encode(md5::Md5::digest(&body)))
        };
        let put = client.send(call("PUT", "/bkt/k").body(body.clone())).await;
        assert_eq!(put.is(200).header("etag"), Some(etag.as_str()), "{length} bytes");
        let got = client.get("/bkt/k").await;
        assert!(got.is(200).body == body, "{length} bytes");
    }
    assert_eq!(cluster.state().dropped, 0);
}

/// Many copies at once would each hold what they read with, and wait for what they write with.
#[tokio::test]
async fn l1_a_copy_waits_for_no_second_share_of_memory() {
    let cluster = Fake::default();
    // that is one stream
    let config = GatewayConfig { memory_bytes: 0, ..config() };
    let client = client_of(Gateway::over(&Host::real(), cluster, config).service);
    client.send(call("PUT", "/bkt")).await.is(200);
    client.send(call("PUT", "/bkt/k").body(vec![7; 5 << 20])).await.is(200);
    let copy = call("PUT", "/bkt/copy").header("x-amz-copy-source", "/bkt/k");
    client.send(copy).await.is(200);
    assert_eq!(client.get("/bkt/copy").await.is(200).body.len(), 5 << 20);
}

/// It reads and writes at once.
#[tokio::test]
async fn l1_a_copy_has_the_memory_of_two_streams() {
    // that is room for three
    let config = GatewayConfig { memory_bytes: 12 << 20, ..config() };
    let gateway = Gateway::over(&Host::real(), Fake::default(), config);
    let backend = Arc::clone(gateway.backend());
    let client = client_of(gateway.service);
    client.send(call("PUT", "/bkt")).await.is(200);
    client.send(call("PUT", "/bkt/k").body(vec![7; 5 << 20])).await.is(200);
    let place =
        Place { bucket: BucketName::parse("bkt").unwrap(), key: ObjectKey::parse("k").unwrap() };
    let copied = backend.get_to_copy(&place, None, Span::All).await.unwrap();
    let second = backend.get_to_copy(&place, None, Span::All).await;
    assert!(matches!(second, Err(ashlar_s3::Failure::Overloaded)));
    client.get("/bkt/k").await.is(200);
    drop(copied);
    assert!(backend.get_to_copy(&place, None, Span::All).await.is_ok());
}

#[tokio::test]
async fn a_body_that_breaks_off_or_lies_reaches_no_command() {
    let (cluster, client) = with_bucket().await;
    let put = || call("PUT", "/bkt/k").body(vec![7; 200_000]);
    let cut = put().form(Form::Unsigned).with(|call| call.tamper = |body| body[..150_000].to_vec());
    client.send(cut).await.is_error(400, "IncompleteBody");
    client
        .send(put().header("content-md5", "AAAAAAAAAAAAAAAAAAAAAA=="))
        .await
        .is_error(400, "BadDigest");
    let state = cluster.state();
    assert_eq!((state.begun, state.finished, state.dropped, state.executed), (2, 0, 2, 0));
}

#[tokio::test]
async fn a_bucket_that_was_made_anew_elsewhere_is_found_again() {
    let (cluster, client) = with_bucket().await;
    let make_anew = |id| {
        let mut state = cluster.state();
        state.remembered = state.bucket.replace(bucket(id));
    };
    make_anew(8);
    client.put("small", "abc").await.is(200);
    make_anew(9);
    client.get("/bkt/small").await.is_error(404, "NoSuchKey");
    make_anew(10);
    // extents belong to the command that was refused: the client sends them again
    let large = call("PUT", "/bkt/large").body(vec![1; 100_000]);
    client.send(large.clone()).await.is_error(503, "ServiceUnavailable");
    client.send(large).await.is(200);
    assert_eq!(cluster.state().asked_now, 3);
    cluster.state().bucket = None;
    client.put("k", "abc").await.is_error(404, "NoSuchBucket");
}

#[tokio::test]
async fn a_retry_never_reaches_the_new_bucket_of_another_account() {
    for (method, target) in
        [("PUT", "/bkt/k"), ("GET", "/bkt/k"), ("DELETE", "/bkt/k"), ("HEAD", "/bkt")]
    {
        let (cluster, client) = with_bucket().await;
        {
            let (mut state, owner) = (cluster.state(), "111111111111".to_owned());
            state.remembered = state.bucket.replace(Bucket { owner, ..bucket(8) });
        }
        client.send(call(method, target)).await.is(503);
        client.send(call(method, target)).await.is(403);
    }
}

/// Clients take their parts to any gateway, also to one that has not heard of the new bucket yet.
#[tokio::test]
async fn c8_an_upload_to_a_bucket_that_was_made_anew_elsewhere_is_found() {
    let (cluster, client) = with_bucket().await;
    let parts = format!("/bkt/k?uploadId={}", UploadId(5));
    client.get(&parts).await.is_error(404, "NoSuchUpload");
    {
        let mut state = cluster.state();
        state.remembered = state.bucket.replace(bucket(8));
        state.upload = Some(KeyPoint::new(BucketId(8), *b"k"));
    }
    client.get(&parts).await.is(200);
    {
        let mut state = cluster.state();
        state.remembered = state.bucket.take();
        state.upload = None;
    }
    client.get(&parts).await.is_error(404, "NoSuchBucket");
}

#[tokio::test]
async fn a_slow_gateway_clock_does_not_age_new_objects() {
    let (cluster, client) = with_bucket().await;
    cluster.state().majority_clock_ms = 7_258_118_400_000;
    client.put("k", "abc").await.is(200);
    assert_eq!(
        client.get("/bkt/k").await.header("last-modified"),
        Some("Wed, 01 Jan 2200 00:00:00 GMT")
    );
}

/// Nodes of earlier releases know no questions about versions.
#[tokio::test]
async fn a_bucket_without_versions_is_asked_nothing_about_them() {
    let (cluster, client) = with_bucket().await;
    let id = VersionId { generation: Generation(1), tag: 2 };
    client.put("k", "abc").await.is(200);
    assert_eq!(client.get("/bkt/k?versionId=null").await.is(200).text(), "abc");
    client.get(&format!("/bkt/k?versionId={id}")).await.is_error(404, "NoSuchVersion");
    assert_eq!(client.get("/bkt?versions").await.is(200).all("VersionId"), ["null"]);
    let delete = |version: String| call("DELETE", &format!("/bkt/k?versionId={version}"));
    client.send(delete(id.to_string())).await.is(204);
    client.get("/bkt/k").await.is(200);
    client.send(delete("null".into())).await.is(204);
    client.get("/bkt/k").await.is_error(404, "NoSuchKey");
    assert_eq!(cluster.state().of_versions, 0);
}

/// The client agrees with ranges on a later row of a bucket by itself: the question is then still the wrong one.
#[tokio::test]
async fn a_bucket_that_began_to_keep_versions_elsewhere_is_asked_anew() {
    let (cluster, client) = with_bucket().await;
    let old = cluster.state().bucket.clone();
    client.put("k", "abc").await.is(200);
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    client.send(call("PUT", "/bkt?versioning").body(enabled)).await.is(200);
    let forget = || cluster.state().remembered = old.clone();
    forget();
    let got = client.get("/bkt/k").await;
    let id = got.is(200).header("x-amz-version-id").unwrap();
    forget();
    client.get("/bkt/k?versionId=null").await.is_error(404, "NoSuchVersion");
    forget();
    assert_eq!(client.get(&format!("/bkt/k?versionId={id}")).await.is(200).text(), "abc");
    forget();
    assert_eq!(client.get("/bkt?versions").await.is(200).all("VersionId"), [id]);
    forget();
    client.send(call("DELETE", &format!("/bkt/k?versionId={id}"))).await.is(204);
    client.get("/bkt/k").await.is_error(404, "NoSuchKey");
}

/// `DELETE ?versionId=null` is a delete as long as the bucket keeps no versions. Where it begins to in between, that leaves a
/// marker for which nobody has asked (C9).
#[tokio::test]
async fn c9_a_marker_that_came_of_deleting_the_version_null_is_taken_back() {
    let (cluster, client) = with_bucket().await;
    client.put("k", "abc").await.is(200);
    let marker = VersionName::Id(VersionId { generation: Generation(9), tag: 2 });
    let delete = || call("DELETE", "/bkt/k?versionId=null");
    cluster.state().marks = Some(marker);
    client.send(delete()).await.is(204);
    assert_eq!(cluster.state().ended, [marker, VersionName::Null]);

    // where that fails, something has been done all the same (C7)
    client.put("k", "abc").await.is(200);
    cluster.state().marks = Some(marker);
    cluster.state().fails_to_end = true;
    let half = client.send(delete()).await;
    assert_eq!(half.is_error(500, "InternalError").header("x-ashlar-outcome"), Some("unknown"));
}

#[tokio::test]
async fn what_may_have_happened_is_said_to_be_unknown() {
    let (cluster, client) = with_bucket().await;
    let fail = |failure| cluster.state().failure = Some(failure);
    fail(Failure::Unknown { reason: "no answer".into() });
    let unknown = client.put("k", "abc").await;
    assert_eq!(unknown.is_error(500, "InternalError").header("x-ashlar-outcome"), Some("unknown"));
    fail(Failure::Unavailable { reason: "no leader".into() });
    let unavailable = client.put("k", "abc").await;
    assert_eq!(unavailable.is_error(503, "ServiceUnavailable").header("x-ashlar-outcome"), None);
    fail(Failure::Refused(Refusal::ConditionFailed));
    client.put("k", "abc").await.is_error(412, "PreconditionFailed");
    client.send(call("DELETE", "/bkt")).await.is_error(409, "BucketNotEmpty");
}

#[tokio::test]
async fn c7_a_put_whose_answer_was_lost_has_succeeded_also_where_no_disk_has_room_by_now() {
    let (cluster, client) = with_bucket().await;
    let put = |id: &str, byte: u8| {
        call("PUT", "/bkt/k").header("amz-sdk-invocation-id", id).body(vec![byte; 200_000])
    };
    let first = client.send(put("one", 1)).await;
    cluster.state().is_full = true;
    let again = client.send(put("one", 1)).await;
    assert_eq!(again.is(200).header("etag"), first.is(200).header("etag"));

    let other_content = put("one", 2);
    let of_nobody = call("PUT", "/bkt/k").body(vec![1; 200_000]);
    for new in [put("two", 1), other_content, of_nobody] {
        client.send(new).await.is_error(507, "InsufficientStorage");
    }
    let lies = put("one", 1).header("content-md5", "AAAAAAAAAAAAAAAAAAAAAA==");
    client.send(lies).await.is_error(400, "BadDigest");
    client.send(call("DELETE", "/bkt/k")).await.is(204);
    client.send(put("one", 1)).await.is_error(507, "InsufficientStorage");
    assert_eq!(cluster.state().executed, 2, "the first, and the delete");
}

/// A bucket that keeps versions takes the same bytes once more for it, and has room for them once.
#[tokio::test]
async fn c7_a_put_whose_answer_was_lost_has_succeeded_also_where_it_has_used_up_the_quota() {
    let (cluster, client) = with_bucket().await;
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    client.send(call("PUT", "/bkt?versioning").body(enabled)).await.is(200);
    let put = async |id: &str, byte: u8, is_full: bool| {
        let refusal = Refusal::NoRoom { growth: 3, lacking: 1 };
        cluster.state().failure = is_full.then_some(Failure::Refused(refusal));
        let put = call("PUT", "/bkt/k").header("amz-sdk-invocation-id", id);
        client.send(put.body(vec![byte; 3])).await
    };
    let first = put("one", 1, false).await;
    let again = put("one", 1, true).await;
    assert_eq!(again.is(200).header("etag"), first.is(200).header("etag"));
    assert!(again.header("x-amz-version-id").is_some());
    for (id, byte) in [("two", 1), ("one", 2)] {
        put(id, byte, true).await.is_error(403, "QuotaExceeded");
    }
}

#[tokio::test]
async fn c7_a_part_whose_answer_was_lost_has_succeeded_also_where_no_disk_has_room_by_now() {
    let (cluster, client) = with_bucket().await;
    cluster.state().upload = Some(KeyPoint::new(BucketId(7), *b"k"));
    let part = |number: u16, byte: u8, length: usize| {
        let path = format!("/bkt/k?partNumber={number}&uploadId={}", UploadId(5));
        call("PUT", &path).body(vec![byte; length])
    };
    let first = client.send(part(2, 1, 200_000)).await;
    cluster.state().is_full = true;
    let again = client.send(part(2, 1, 200_000)).await;
    assert_eq!(again.is(200).header("etag"), first.is(200).header("etag"));
    for new in [part(1, 1, 200_000), part(2, 2, 200_000), part(2, 1, 200_001)] {
        client.send(new).await.is_error(507, "InsufficientStorage");
    }
    assert_eq!(cluster.state().executed, 1);
}

/// Sends text and reads what comes until `ends`, or until the connection closes.
async fn talk(stream: &mut Box<dyn ashlar_host::Connection>, text: &str, ends: &str) -> String {
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut seen = Vec::new();
    let mut buffer = [0; 4096];
    while !String::from_utf8_lossy(&seen).ends_with(ends) {
        match stream.read(&mut buffer).await.unwrap() {
            0 => break,
            count => seen.extend_from_slice(&buffer[..count]),
        }
    }
    String::from_utf8(seen).unwrap()
}

#[tokio::test]
async fn the_port_answers_keeps_connections_and_stops() {
    let host = Host::real();
    let listener = host.network.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let port = serve(host.clone(), listener, None, gateway(&Fake::default()));
    let client = async {
        let mut stream = host.network.connect(&address).await.unwrap();
        // a refused upload is told so before it sends its body
        let expecting = "PUT /bkt/k HTTP/1.1\r\nHost: h\r\nContent-Length: 9000000\r\nExpect: 100-continue\r\n\r\n";
        let refused = talk(&mut stream, expecting, "</Error>").await;
        assert!(refused.starts_with("HTTP/1.1 404 Not Found\r\n"), "{refused}");
        assert!(
            refused.contains("x-amz-request-id: ") && refused.contains("<Code>NoSuchBucket</Code>"),
            "{refused}"
        );
        let mut stream = host.network.connect(&address).await.unwrap();
        for _ in 0..2 {
            let answer = talk(&mut stream, "GET / HTTP/1.1\r\nHost: h\r\n\r\n", "</Error>").await;
            assert!(answer.starts_with("HTTP/1.1 403 Forbidden\r\n"), "{answer}");
        }
        host.shutdown.request();
        assert_eq!(talk(&mut stream, "", "never").await, "", "an idle connection is closed");
    };
    Box::pin(async { tokio::join!(port, client) }).await;
}

/// Speaks TLS with a port, offering these protocols; what was agreed on, and the answer to a request.
async fn talk_tls(
    host: &Host,
    certificate: &rustls_pki_types::CertificateDer<'static>,
    offered: &[&str],
) -> std::io::Result<(Option<Vec<u8>>, String)> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = offered.iter().map(|name| name.as_bytes().to_vec()).collect();
    let stream = host.network.connect("s3").await?;
    let name = "localhost".try_into().unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let stream = connector.connect(name, stream).await?;
    let agreed = stream.get_ref().1.alpn_protocol().map(<[u8]>::to_vec);
    let mut stream: Box<dyn ashlar_host::Connection> = Box::new(stream);
    let answer = talk(&mut stream, "GET / HTTP/1.1\r\nHost: h\r\n\r\n", "</Error>").await;
    Ok((agreed, answer))
}

#[tokio::test]
async fn over_tls_http_1_1_is_agreed_on_and_nothing_else() {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
    let tls = TlsConfig { cert_pem: made.cert.pem(), key_pem: made.signing_key.serialize_pem() };
    let host = Host::real().with_network(Arc::new(ashlar_host::MemoryNetwork::new(64 * 1024)));
    let listener = host.network.listen("s3").await.unwrap();
    let port = serve(host.clone(), listener, Some(tls), gateway(&Fake::default()));
    let _port = host.tasks.spawn(ashlar_host::TaskKind::Background("port"), Box::pin(port));
    for (offered, expected) in [(&["h2", "http/1.1"][..], Some(b"http/1.1".to_vec())), (&[], None)]
    {
        let (agreed, answer) = talk_tls(&host, made.cert.der(), offered).await.unwrap();
        assert_eq!(agreed, expected);
        assert!(answer.starts_with("HTTP/1.1 403 Forbidden\r\n"), "{answer}");
    }
    assert!(talk_tls(&host, made.cert.der(), &["h2"]).await.is_err());
}

#[test]
fn certificates_are_checked_before_the_port_is_promised() {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
    let good = TlsConfig { cert_pem: made.cert.pem(), key_pem: made.signing_key.serialize_pem() };
    assert!(good.check().is_ok());
    let other = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
    let mixed = TlsConfig { key_pem: other.signing_key.serialize_pem(), ..good.clone() };
    assert!(mixed.check().is_err());
    assert!(TlsConfig { cert_pem: "x".into(), ..good }.check().is_err());
}
