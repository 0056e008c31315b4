//! What the gateway asks of a cluster: the verbs of `ashlar-client` that it uses, as a trait, so that its pipelines are
//! tested against a cluster in memory.

use ashlar_client::{
    Client, ContentName, Failure, ListUploads, ObjectReader, ObjectWriter, OpenRead, ReadAhead,
    Ticket,
};
use ashlar_types::feed::{FeedPage, FeedRequest};
use ashlar_types::history::Past;
use ashlar_types::search::{SearchPage, SearchQuery};
use ashlar_types::storage_policy::Compression;
use ashlar_types::{
    Applied, AttributeKind, Bucket, BucketId, BucketName, BucketSetting, Content, KeyPoint,
    ListEntry, ListObjects, ListVersions, PageWith, Piece, RangeAnswer, RangeOp, RangeQuery,
    SettingChange, UploadEntry, VersionEntry, Versioning, bug,
};
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;

/// See `ashlar_client::Client` for the meaning of each verb.
#[async_trait]
pub(crate) trait Cluster: Send + Sync + 'static {
    /// Proof that the shards of a content are stored, and under which seq it is named.
    type Ticket: Send + 'static;
    /// A read that has begun.
    type Read: Send + 'static;
    /// Reads one content with adjustable read-ahead.
    type Reader: Reader;
    /// Stores one content. Dropped before it has finished, it leaves nothing.
    type Writer: Writer<Ticket = Self::Ticket>;

    async fn create_bucket(
        &self,
        name: &BucketName,
        owner: &str,
        settings: Vec<BucketSetting>,
    ) -> Result<Bucket, Failure>;
    async fn bucket(&self, name: &BucketName) -> Result<Option<Bucket>, Failure>;
    async fn bucket_now(&self, name: &BucketName) -> Result<Option<Bucket>, Failure>;
    async fn existing_bucket(&self, name: &BucketName) -> Result<Option<Bucket>, Failure>;
    async fn buckets(&self) -> Result<Vec<Bucket>, Failure>;
    async fn account_buckets(&self, account: &str) -> Result<Vec<Bucket>, Failure>;
    async fn delete_bucket(&self, bucket: Bucket) -> Result<(), Failure>;
    async fn set_versioning(
        &self,
        bucket: &Bucket,
        versioning: Versioning,
    ) -> Result<Bucket, Failure>;
    async fn bucket_settings(&self, bucket: &Bucket) -> Result<Vec<BucketSetting>, Failure>;
    async fn change_bucket_setting(
        &self,
        bucket: &Bucket,
        change: SettingChange,
    ) -> Result<(), Failure>;
    async fn replace_bucket_setting(
        &self,
        bucket: &Bucket,
        expected: Option<BucketSetting>,
        change: SettingChange,
    ) -> Result<bool, Failure>;
    async fn query(&self, at: &KeyPoint, query: RangeQuery) -> Result<RangeAnswer, Failure>;
    async fn read_feed(&self, bucket: &Bucket, request: &FeedRequest) -> Result<FeedPage, Failure>;
    async fn search(&self, query: SearchQuery, past: Option<Past>) -> Result<SearchPage, Failure>;
    /// Whether every node is known to answer [`RangeQuery::ObjectSpan`].
    fn reads_spans(&self) -> bool;
    /// A recent time that most clocks of the cluster have reached, or 0.
    fn majority_clock_ms(&self) -> u64;
    async fn list(
        &self,
        list: ListObjects,
        kinds: &[AttributeKind],
        past: Option<Past>,
    ) -> Result<PageWith<ListEntry>, Failure>;
    async fn list_versions(
        &self,
        list: ListVersions,
        kinds: &[AttributeKind],
        past: Option<Past>,
    ) -> Result<PageWith<VersionEntry>, Failure>;
    async fn list_uploads(
        &self,
        list: ListUploads,
        kinds: &[AttributeKind],
    ) -> Result<PageWith<UploadEntry>, Failure>;
    async fn execute(
        &self,
        ticket: Option<Self::Ticket>,
        at: &KeyPoint,
        op: RangeOp,
    ) -> Result<Applied, Failure>;
    async fn writer(&self, bucket: BucketId, length: u64) -> Result<Self::Writer, Failure>;
    /// Whether content of this bucket is compressed before it is encrypted.
    fn compresses_encrypted(&self, bucket: BucketId) -> bool;
    fn open_read(&self) -> Self::Read;
    fn reader(
        &self,
        read: Self::Read,
        content: ContentName,
        pieces: Vec<Piece>,
        from: u64,
        to: u64,
    ) -> BoxStream<'static, Result<Bytes, Failure>>;
    fn object_reader(
        &self,
        read: Self::Read,
        content: ContentName,
        pieces: Vec<Piece>,
        from: u64,
        to: u64,
    ) -> Self::Reader;
}

/// See [`ObjectReader`].
pub(crate) trait Reader: Send + 'static {
    fn next(
        &mut self,
        ahead: ReadAhead,
    ) -> impl Future<Output = Result<Option<Bytes>, Failure>> + Send;
    fn has_buffered(&self) -> bool;
    fn release(&mut self);
    fn release_frame(&mut self);
}

/// See [`Cluster::Writer`].
#[async_trait]
pub(crate) trait Writer: Send {
    type Ticket;
    fn set_storage_class(&mut self, class: BucketId);
    async fn write(&mut self, bytes: Bytes) -> Result<(), Failure>;
    async fn suspend(&mut self) -> Result<Vec<Bytes>, Failure>;
    async fn resume(&mut self, batch: Option<u64>) -> Result<(), Failure>;
    async fn truncate(&mut self) -> Result<(), Failure>;
    async fn finish(self) -> Result<(Content, Self::Ticket), Failure>;
}

#[async_trait]
impl Cluster for Client {
    type Ticket = Ticket;
    type Read = OpenRead;
    type Reader = ObjectReader;
    type Writer = ObjectWriter;

    async fn create_bucket(
        &self,
        name: &BucketName,
        owner: &str,
        settings: Vec<BucketSetting>,
    ) -> Result<Bucket, Failure> {
        self.create_bucket_with(name, owner, settings).await
    }

    async fn bucket(&self, name: &BucketName) -> Result<Option<Bucket>, Failure> {
        Self::bucket(self, name).await
    }

    async fn bucket_now(&self, name: &BucketName) -> Result<Option<Bucket>, Failure> {
        Self::bucket_now(self, name).await
    }

    async fn existing_bucket(&self, name: &BucketName) -> Result<Option<Bucket>, Failure> {
        Self::existing_bucket(self, name).await
    }

    async fn account_buckets(&self, account: &str) -> Result<Vec<Bucket>, Failure> {
        Self::account_buckets(self, account).await
    }

    async fn buckets(&self) -> Result<Vec<Bucket>, Failure> {
        Self::buckets(self).await
    }

    async fn delete_bucket(&self, bucket: Bucket) -> Result<(), Failure> {
        self.delete_found_bucket(bucket).await
    }

    async fn set_versioning(
        &self,
        bucket: &Bucket,
        versioning: Versioning,
    ) -> Result<Bucket, Failure> {
        self.set_versioning_of(bucket, versioning).await
    }

    async fn bucket_settings(&self, bucket: &Bucket) -> Result<Vec<BucketSetting>, Failure> {
        self.bucket_settings_at(bucket).await.map(|(_, settings)| settings)
    }

    async fn change_bucket_setting(
        &self,
        bucket: &Bucket,
        change: SettingChange,
    ) -> Result<(), Failure> {
        Self::change_bucket_setting(self, bucket, change).await
    }

    async fn replace_bucket_setting(
        &self,
        bucket: &Bucket,
        expected: Option<BucketSetting>,
        change: SettingChange,
    ) -> Result<bool, Failure> {
        Self::replace_bucket_setting(self, bucket, expected, change).await
    }

    async fn query(&self, at: &KeyPoint, query: RangeQuery) -> Result<RangeAnswer, Failure> {
        Self::query(self, at, query).await
    }

    async fn read_feed(&self, bucket: &Bucket, request: &FeedRequest) -> Result<FeedPage, Failure> {
        Self::read_feed(self, bucket, request).await
    }

    async fn search(&self, query: SearchQuery, past: Option<Past>) -> Result<SearchPage, Failure> {
        Self::search(self, query, past).await
    }

    fn reads_spans(&self) -> bool {
        self.has_seen_versions(ashlar_types::PAGED_MANIFEST_VERSIONS)
    }

    fn majority_clock_ms(&self) -> u64 {
        Self::majority_clock_ms(self)
    }

    async fn list(
        &self,
        list: ListObjects,
        kinds: &[AttributeKind],
        past: Option<Past>,
    ) -> Result<PageWith<ListEntry>, Failure> {
        match past {
            Some(past) => self.list_past(list, kinds, past).await,
            None => self.list_with(list, kinds).await,
        }
    }

    async fn list_versions(
        &self,
        list: ListVersions,
        kinds: &[AttributeKind],
        past: Option<Past>,
    ) -> Result<PageWith<VersionEntry>, Failure> {
        match past {
            Some(past) => self.list_past_versions(list, kinds, past).await,
            None => self.list_versions_with(list, kinds).await,
        }
    }

    async fn list_uploads(
        &self,
        list: ListUploads,
        kinds: &[AttributeKind],
    ) -> Result<PageWith<UploadEntry>, Failure> {
        self.list_uploads_with(list, kinds).await
    }

    async fn execute(
        &self,
        ticket: Option<Ticket>,
        at: &KeyPoint,
        op: RangeOp,
    ) -> Result<Applied, Failure> {
        let ticket = ticket.filter(|_| !bug!("named-without-its-ticket"));
        let changes_acl = matches!(op.unattributed(), RangeOp::ChangeAttribute(op) if op.change.kind() == AttributeKind::Acl);
        let applied = Self::execute(self, ticket, at, op).await?;
        if changes_acl {
            // It may revoke access, which no recovery may undo (O4).
            self.await_archive(Some(at.clone())).await?;
        }
        Ok(applied)
    }

    async fn writer(&self, bucket: BucketId, length: u64) -> Result<ObjectWriter, Failure> {
        Self::writer(self, bucket, Some(length)).await
    }

    fn compresses_encrypted(&self, bucket: BucketId) -> bool {
        self.compression(bucket) == Compression::ZstdWithEncrypted
    }

    fn open_read(&self) -> OpenRead {
        Self::open_read(self)
    }

    fn reader(
        &self,
        read: OpenRead,
        content: ContentName,
        pieces: Vec<Piece>,
        from: u64,
        to: u64,
    ) -> BoxStream<'static, Result<Bytes, Failure>> {
        Self::reader(self, read, content, pieces, from, to).boxed()
    }

    fn object_reader(
        &self,
        read: OpenRead,
        content: ContentName,
        pieces: Vec<Piece>,
        from: u64,
        to: u64,
    ) -> ObjectReader {
        Self::object_reader(self, read, content, pieces, from, to)
    }
}

impl Reader for ObjectReader {
    async fn next(&mut self, ahead: ReadAhead) -> Result<Option<Bytes>, Failure> {
        Self::next(self, ahead).await
    }

    fn has_buffered(&self) -> bool {
        Self::has_buffered(self)
    }

    fn release(&mut self) {
        Self::release(self);
    }

    fn release_frame(&mut self) {
        Self::release_frame(self);
    }
}

#[async_trait]
impl Writer for ObjectWriter {
    type Ticket = Ticket;

    fn set_storage_class(&mut self, class: BucketId) {
        Self::set_storage_class(self, class);
    }

    async fn write(&mut self, bytes: Bytes) -> Result<(), Failure> {
        Self::write(self, bytes).await
    }

    async fn suspend(&mut self) -> Result<Vec<Bytes>, Failure> {
        Self::suspend(self).await
    }

    async fn resume(&mut self, batch: Option<u64>) -> Result<(), Failure> {
        Self::resume(self, batch).await
    }

    async fn truncate(&mut self) -> Result<(), Failure> {
        Self::truncate(self).await
    }

    async fn finish(self) -> Result<(Content, Ticket), Failure> {
        Self::finish(self).await
    }
}
