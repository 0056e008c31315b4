//! The gRPC service of a data node: pings with disk status, garbage collection, audit queries and
//! slot listings.

use crate::collect::CollectError;
use crate::{DataNode, GarbageJudge};
use ashlar_store::Store;
use ashlar_types::{
    CollectShards, DiskId, DiskQuery, Epoch, ListShards, ShardsCollected, decode, encode,
};
use ashlar_wire::proto::data_server::Data;
use ashlar_wire::proto::{
    CollectReply, CollectRequest, DiskStatus, InventoryReply, InventoryRequest, ListShardsReply,
    ListShardsRequest, PingReply, PingRequest,
};
use std::path::Path;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// Implements the gRPC service for a [`DataNode`].
#[derive(Clone)]
pub struct DataService {
    node: Arc<DataNode>,
    judge: Arc<dyn GarbageJudge>,
}

impl std::fmt::Debug for DataService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DataService({:?})", self.node)
    }
}

impl DataService {
    pub(crate) fn new(node: Arc<DataNode>, judge: Arc<dyn GarbageJudge>) -> Self {
        Self { node, judge }
    }

    /// The status of the disks in service, and of those that are out and must not be written to.
    fn disks(&self) -> Vec<DiskStatus> {
        let incoming = &self.node.incoming;
        let (work_bytes_per_second, move_per_mille) = {
            let throttle = self.node.throttle();
            (throttle.repair_rate(), throttle.per_mille())
        };
        let served = |(disk, store): (&DiskId, &Store)| {
            let waiting = incoming.waiting(*disk);
            DiskStatus {
                copied_bytes: incoming.copied_bytes(*disk),
                move_bytes_per_second: self.node.config.move_bytes_per_second,
                work_bytes_per_second,
                move_per_mille,
                waiting_groups: waiting.into_iter().map(|group| group.0).collect(),
                ..status(store)
            }
        };
        let mut disks: Vec<DiskStatus> = self.node.stores().iter().map(served).collect();
        let is_out = |disk: &DiskId| self.node.why_out(*disk).is_some();
        for report in self.node.disk_reports() {
            let out = report.disk.filter(is_out);
            disks.extend(out.map(|disk| self.out_of_service_status(disk, &report.dir)));
        }
        disks
    }

    fn out_of_service_status(&self, disk: DiskId, dir: &Path) -> DiskStatus {
        DiskStatus {
            directory: absolute(dir),
            disk: disk.0.to_be_bytes().to_vec().into(),
            out: true,
            opening: self.node.is_opening(disk),
            ..DiskStatus::default()
        }
    }
}

#[tonic::async_trait]
impl Data for DataService {
    async fn ping(&self, request: Request<PingRequest>) -> Result<Response<PingReply>, Status> {
        self.node.heard_of(Epoch(request.into_inner().map_epoch));
        let mut response = Response::new(PingReply {
            node: self.node.config.node.0,
            incarnation: self.node.config.incarnation,
            map_epoch: self.node.map_epoch().0,
            disks: self.disks(),
        });
        let device =
            |(disk, store): (&DiskId, &Store)| Some((*disk, self.node.device_of(store.dir())?));
        ashlar_wire::devices::write(
            response.metadata_mut(),
            self.node.stores().iter().filter_map(device),
        );
        let stores = self.node.stores();
        let busy = stores.values().filter(|store| store.is_busy()).map(Store::disk_id);
        ashlar_wire::busy_disks::write(response.metadata_mut(), busy);
        let stalled = stores.values().filter(|store| store.is_stalled()).map(Store::disk_id);
        ashlar_wire::busy_disks::write_stalled(response.metadata_mut(), stalled);
        Ok(response)
    }

    async fn collect(
        &self,
        request: Request<CollectRequest>,
    ) -> Result<Response<CollectReply>, Status> {
        let request: CollectShards = decode(&request.into_inner().body)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let outcomes = self.node.collect(&*self.judge, &request).await;
        let outcomes = outcomes.map_err(|error| refused(&error))?;
        Ok(Response::new(CollectReply { body: encode(&ShardsCollected { outcomes }).into() }))
    }

    async fn inventory(
        &self,
        request: Request<InventoryRequest>,
    ) -> Result<Response<InventoryReply>, Status> {
        let query: DiskQuery = decode(&request.into_inner().body)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (node, tasks) = (self.node.clone(), self.node.host.tasks.clone());
        let body = tasks.run_at_disk(move || encode(&node.inventory(&query))).await;
        Ok(Response::new(InventoryReply { body: body.into() }))
    }

    async fn list_shards(
        &self,
        request: Request<ListShardsRequest>,
    ) -> Result<Response<ListShardsReply>, Status> {
        let ask: ListShards = decode(&request.into_inner().body)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let listed = self.node.list_shards(&ask).await;
        Ok(Response::new(ListShardsReply { body: encode(&listed).into() }))
    }
}

fn refused(error: &CollectError) -> Status {
    match error {
        CollectError::TooMany(_) => Status::invalid_argument(error.to_string()),
        CollectError::NotConfirmed(_) => Status::unavailable(error.to_string()),
    }
}

/// Commands may run in another working directory than the node.
fn absolute(dir: &Path) -> String {
    std::path::absolute(dir).as_deref().unwrap_or(dir).display().to_string()
}

fn status(store: &Store) -> DiskStatus {
    let (usage, scrubbed) = (store.usage(), store.scrub_progress());
    DiskStatus {
        disk: store.disk_id().0.to_be_bytes().to_vec().into(),
        writable: usage.writable,
        capacity_bytes: usage.capacity,
        free_bytes: usage.free,
        shards: usage.shards,
        directory: absolute(store.dir()),
        shard_bytes: store.live_bytes(),
        damaged_shards: scrubbed.damaged,
        refuses_small: usage.refuses_small,
        verified_age_ms: scrubbed.verified_age_ms,
        // It cannot be drained, so it must be declared dead and rebuilt if this lasts.
        out: store.is_index_unavailable() || store.is_unreadable(),
        silent: store.is_silent(),
        fails_reads: store.fails_reads(),
        ..DiskStatus::default()
    }
}
