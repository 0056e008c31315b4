//! A simulated cluster with one bucket in the copy phase.

use super::source::{MemorySource, State};
use crate::machines::Machines;
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use ashlar_client::Client;
use ashlar_flow::engine::{Engine, EngineError, FindingKind, Limiter, Origin, Origins, Pass};
use ashlar_gateway::{Gateway, GatewayConfig};
use ashlar_host::{Host, Weather};
use ashlar_s3::storage::{DeleteRequest, GetRequest, ListRequest, PutRequest, Storage};
use ashlar_s3::{Failure, Place, Upload};
use ashlar_types::migration::{MigrationId, Mode, Phase};
use ashlar_types::{
    Bucket, BucketName, BucketSetting, ForeignId, ListEntry, ObjectKey, SettingChange, Span,
    VersionEntry, Versioning,
};
use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::MutexGuard;
use std::sync::Arc;
use std::time::Duration;

const SEED: u64 = 1;

pub(super) struct Fixture {
    pub(super) host: Host,
    pub(super) client: Client,
    pub(super) bucket: Bucket,
    pub(super) source: Arc<MemorySource>,
    pub(super) engine: Engine,
    pub(super) storage: Arc<dyn Storage>,
}

/// Runs a test in virtual time. A versioned bucket also has object lock.
pub(super) fn simulate(versioning: Versioning, test: impl AsyncFnOnce(&Fixture)) {
    let options = Options {
        nodes: 3,
        gateways: 1,
        voters: 3,
        spares: 0,
        disks: 2,
        ranges: 1,
        work: Vec::new(),
        faults: Vec::new(),
        weather: Weather::default(),
        ..Options::of(SEED)
    };
    let run = Box::pin(async {
        let world = World::new(Machines::lay_out(&options).unwrap(), &Recorder::begin());
        world.start_all().await;
        while world.all_ready().await.is_err() {
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        let fixture = Box::pin(Fixture::new(&world, versioning)).await;
        Box::pin(test(&fixture)).await;
        futures::future::join_all((0..world.count()).map(|index| world.kill(index))).await;
    });
    let limited = async { tokio::time::timeout(Duration::from_secs(300), run).await };
    crate::runtime(SEED).unwrap().block_on(limited).unwrap();
}

struct OneOrigin(Origin);

#[async_trait]
impl Origins for OneOrigin {
    fn is_migrating(&self, _bucket: &Bucket) -> bool {
        true
    }

    async fn origin(&self, _bucket: &Bucket) -> Result<Origin, String> {
        Ok(self.0.clone())
    }
}

impl Fixture {
    async fn new(world: &World, versioning: Versioning) -> Self {
        let (host, client) = (world.process(0).unwrap().host, world.client(0).unwrap());
        let name = BucketName::parse("moved").unwrap();
        let mut bucket = client.create_bucket_with(&name, "ashlar", Vec::new()).await.unwrap();
        let source = Arc::new(MemorySource::default());
        if versioning != Versioning::Off {
            source.state().is_versioned = true;
            bucket = client.set_versioning_of(&bucket, versioning).await.unwrap();
            let lock = SettingChange::Put(BucketSetting::ObjectLock(None));
            client.change_bucket_setting(&bucket, lock).await.unwrap();
        }
        let gateway = Gateway::new(&host, client.clone(), GatewayConfig::default());
        let origins = Arc::new(OneOrigin(Origin::new(source.clone(), "old")));
        let engine = Engine::new(&host, client.clone(), gateway.importer(), origins);
        let storage = Arc::clone(gateway.with_settler(Arc::new(engine.clone())).storage());
        let fixture = Self { host, client, bucket, source, engine, storage };
        fixture.enter(Phase::Copy).await;
        fixture
    }

    pub(super) fn old(&self) -> MutexGuard<'_, State> {
        self.source.state()
    }

    pub(super) async fn enter(&self, phase: Phase) {
        let mode = Mode { migration: MigrationId(1), phase };
        Box::pin(self.client.set_migration_mode(&self.bucket, mode)).await.unwrap();
    }

    /// Runs a whole pass, and returns its findings.
    pub(super) async fn pass(&self, pass: Pass) -> Result<Vec<(String, FindingKind)>, EngineError> {
        let limiter = Limiter::new(&self.host, None, None);
        let (mut findings, mut next) = (Vec::new(), Some(String::new()));
        while let Some(after) = next {
            let page = self.engine.run_page(&self.bucket.name, pass, &after, &limiter).await?;
            findings.extend(page.findings.into_iter().map(|finding| (finding.key, finding.kind)));
            next = page.next;
        }
        Ok(findings)
    }

    /// Runs `meanwhile` while the first transfer of `work` is held.
    pub(super) async fn interrupt<T>(
        &self,
        work: impl Future<Output = T>,
        meanwhile: impl Future<Output = ()>,
    ) -> T {
        self.old().faults.push_back(super::source::Fault::Hold);
        let interruption = async {
            self.source.held.notified().await;
            meanwhile.await;
            self.source.released.notify_one();
        };
        futures::future::join(Box::pin(work), Box::pin(interruption)).await.0
    }

    pub(super) fn place(&self, key: &str) -> Place {
        Place { bucket: self.bucket.name.clone(), key: ObjectKey::parse(key).unwrap() }
    }

    pub(super) async fn get(&self, key: &str) -> Result<String, Failure> {
        let (found, _) =
            self.storage.get(GetRequest::new(&self.place(key), None, Span::All)).await?;
        Ok(String::from_utf8(found.content.try_collect::<Vec<_>>().await?.concat()).unwrap())
    }

    pub(super) async fn is_absent(&self, key: &str) -> bool {
        matches!(self.get(key).await, Err(Failure::NoSuchKey | Failure::DeleteMarker { .. }))
    }

    pub(super) async fn put(&self, key: &str, text: &'static str) -> Result<(), Failure> {
        let body = Upload::copied(stream::iter([Ok(text.into())]).boxed(), text.len() as u64);
        self.storage.put(PutRequest::new(&self.place(key)), body).await.map(drop)
    }

    pub(super) async fn delete(&self, key: &str) {
        self.storage.delete(DeleteRequest::new(&self.place(key))).await.unwrap();
    }

    /// The top-level keys and common prefixes, read two at a time.
    pub(super) async fn list(&self) -> Vec<String> {
        let mut names = Vec::<String>::new();
        loop {
            let mut request = ListRequest::new(&self.bucket.name, 2);
            (request.delimiter, request.after) =
                (Some("/"), names.last().map_or(&[][..], String::as_bytes));
            let page = self.storage.list(request).await.unwrap();
            for (ListEntry::Key { key, .. } | ListEntry::CommonPrefix(key), _) in page.entries {
                names.push(String::from_utf8(key).unwrap());
            }
            if !page.more {
                return names;
            }
        }
    }

    pub(super) async fn assert_same_versions(&self) {
        let page =
            self.storage.list_versions(ListRequest::new(&self.bucket.name, 1000)).await.unwrap();
        let here = page.map(|(entry, _)| match entry {
            VersionEntry::Object { version, summary, .. } => (version, summary.modified_ms),
            VersionEntry::Marker { version, modified_ms, .. } => (version, modified_ms),
            VersionEntry::CommonPrefix(_) => panic!("the listing has no delimiter"),
        });
        let source = self.old();
        let there = source.keys.values().flat_map(|versions| versions.iter().rev());
        let there = there
            .map(|it| (ForeignId::new(&it.entry.version).unwrap().name(), it.entry.modified_ms));
        assert_eq!(here.entries, there.collect::<Vec<_>>());
    }
}
