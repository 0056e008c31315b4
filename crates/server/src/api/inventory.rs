//! Shows the state of S3 inventories, and requests reports.

use crate::api::bucket_access::authorized_bucket;
use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::ApiError;
use ashlar_api::buckets::SelectBucket;
use ashlar_api::inventory::{self as api, InventoryInfo, ReportInfo, RunInventory};
use ashlar_s3::inventory::folder;
use ashlar_types::bucket_inventory::{Inventory, Run, Runs};
use ashlar_types::{Bucket, WorkKind};
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_INVENTORIES, list);
    routes.add(&api::RUN_INVENTORY, run);
}

async fn list(
    services: Arc<Services>,
    call: Call,
    request: SelectBucket,
) -> Result<Vec<InventoryInfo>, ApiError> {
    let actions = [api::LIST_INVENTORIES.spec.action];
    let bucket = authorized_bucket(&services, &call, &request.bucket, &actions, &()).await?.bucket;
    let inventories = services.client.bucket_inventories(&bucket).await.map_err(failed)?;
    let mut runs = services.client.inventory_runs(&bucket).await.map_err(failed)?;
    let info = |(id, inventory): (&String, _)| {
        view(&bucket, id, inventory, runs.remove(id).unwrap_or_default())
    };
    let mut all: Vec<_> = inventories.iter().map(info).collect();
    let is_paused = services.client.pauses().await.map_err(failed)?.hold(WorkKind::Inventory, None);
    all.iter_mut().for_each(|info| info.is_paused = is_paused);
    Ok(all)
}

async fn run(
    services: Arc<Services>,
    call: Call,
    request: RunInventory,
) -> Result<InventoryInfo, ApiError> {
    let actions = [api::RUN_INVENTORY.spec.action];
    let bucket = authorized_bucket(&services, &call, &request.bucket, &actions, &()).await?.bucket;
    let inventories = services.client.prune_inventory_runs(&bucket).await.map_err(failed)?;
    let found = match &request.id {
        Some(id) => inventories.get_key_value(id),
        None if inventories.len() > 1 => {
            return Err(ApiError::invalid(
                "the bucket has several inventories; give the id of one",
            ));
        }
        None => inventories.first_key_value(),
    };
    let (id, inventory) = found.ok_or_else(|| {
        ApiError::not_found(
            "the bucket has no such inventory; see `ashlar inventory ls`, and add one with PutBucketInventoryConfiguration",
        )
    })?;
    let request = |runs: &mut Runs| {
        let run = runs.entry(id.clone()).or_default();
        run.requested += 1;
        run.clone()
    };
    let run = Box::pin(services.client.change_inventory_runs(&bucket, request)).await;
    Ok(view(&bucket, id, inventory, run.map_err(failed)?))
}

fn view(bucket: &Bucket, id: &str, inventory: &Inventory, run: Run) -> InventoryInfo {
    let mut info = InventoryInfo::default();
    let schedule = match (inventory.is_enabled, inventory.is_weekly) {
        (false, _) => "disabled",
        (true, false) => "daily",
        (true, true) => "weekly",
    };
    (info.id, info.schedule) = (id.to_owned(), schedule.to_owned());
    info.destination =
        format!("s3://{}/{}", inventory.destination, folder(&bucket.name, id, inventory));
    (info.is_running, info.requested, info.served) = (run.is_pending(), run.requested, run.served);
    info.error = run.error;
    info.report = run.report.map(|report| {
        let mut info = ReportInfo::default();
        (info.started_ms, info.rows) = (report.started_ms, report.rows);
        (info.manifest, info.files) = (report.manifest, report.files);
        info
    });
    info
}
