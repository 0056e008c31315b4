//! Lists, adds and releases holds.

use crate::api::all_nodes::ask_all;
use crate::api::recovery::missed_holds::MissedHolds;
use crate::api::services::{Routes, Services, failed};
use ashlar_admin::Call;
use ashlar_api::holds::{self as api, AddHold, HoldInfo, ReleaseHolds};
use ashlar_api::status::{Health, Problem};
use ashlar_api::{ApiError, Empty, Operation, Scope, action};
use ashlar_client::{Client, Failure};
use ashlar_control::ops::disk_change::{ChangeDisks, DiskStep};
use ashlar_control::ops::retention;
use ashlar_types::holds::{Hold, HoldKind, check_name};
use ashlar_types::{ClusterMap, DiskState};
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use std::time::Duration;

const COPY_HOLDS: Operation<Empty, Empty> = Operation::post(
    "/cluster/holds/copy",
    action::BACKUP,
    Scope::Cluster,
    "Write the list of holds to the disks of the node that receives the request",
);
/// The garbage queues can be long, and `ashlar status` waits for the list.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_EXTENTS: u32 = 1000;
const RANGES_AT_ONCE: usize = 16;

pub(in crate::api) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_HOLDS, list);
    routes.add(&api::ADD_HOLD, add_hold);
    routes.add(&api::RELEASE_HOLDS, release);
    routes.add(&COPY_HOLDS, |services, _, _| async move {
        services.hold_copies.update().await.map(|()| Empty {}).map_err(ApiError::unavailable)
    });
}

/// Has the nodes copy the holds before a change is acknowledged. An offline node does so when it starts.
pub(in crate::api) async fn copy_to_all_nodes(services: &Services) {
    let map = services.client.map();
    for (node, reply) in map.nodes.keys().zip(ask_all(services, &map, &COPY_HOLDS).await) {
        if let Err(error) = reply {
            tracing::info!(%node, %error, "the node has not copied the list of holds");
        }
    }
}

/// Fails if a release of all holds but the named ones would end the protection of a named one.
pub(in crate::api) async fn check_release_of_unnamed(services: &Services) -> Result<(), ApiError> {
    let current = services.client.holds().await.map_err(failed)?;
    let missed = Box::pin(MissedHolds::gather(services, &current)).await;
    missed.check_release(|hold| hold.kind != HoldKind::Named)
}

/// A note for the status if a hold keeps a drained disk from being removed.
pub(in crate::api) async fn blocked_removals(
    client: &Client,
    map: &ClusterMap,
) -> Result<Option<Problem>, Failure> {
    let draining = map.disks.values().filter(|disk| disk.state == DiskState::Draining);
    let disks: Vec<_> = draining.map(|disk| disk.id).collect();
    if disks.is_empty() {
        return Ok(None);
    }
    let removal = ChangeDisks { disks, step: DiskStep::Remove, dry_run: true };
    Ok(retention::removal_refusal(client, &removal).await?.map(|remedy| Problem {
        severity: Health::Healthy,
        summary: "a hold blocks the replacement or removal of a disk".to_owned(),
        remedy,
    }))
}

async fn add_hold(services: Arc<Services>, call: Call, hold: AddHold) -> Result<Empty, ApiError> {
    check_name(&hold.name).map_err(ApiError::invalid)?;
    call.set_resource(&hold.name);
    services.client.add_hold(Some(hold.name)).await.map_err(failed)?;
    copy_to_all_nodes(&services).await;
    Ok(Empty {})
}

async fn release(
    services: Arc<Services>,
    call: Call,
    request: ReleaseHolds,
) -> Result<Vec<String>, ApiError> {
    if request.names.is_empty() && !request.recovery {
        return Err(ApiError::invalid("specify `names`, `recovery` or both"));
    }
    let current = services.client.holds().await.map_err(failed)?;
    let missed = Box::pin(MissedHolds::gather(&services, &current)).await;
    let is_selected = |hold: &Hold| {
        request.names.contains(&hold.name) || (request.recovery && hold.kind == HoldKind::Recovery)
    };
    let selected = current.all().iter().chain(missed.all()).filter(|hold| is_selected(hold));
    let names: Vec<_> = selected.map(|hold| hold.name.clone()).collect();
    if let Some(name) = request.names.iter().find(|name| !names.contains(name)) {
        return Err(ApiError::not_found(format!("there is no hold {name:?}: see `ashlar status`")));
    }
    call.set_resource(names.join(","));
    if current.recovery().is_some_and(is_selected) {
        missed.check_release(is_selected)?;
    }
    Box::pin(missed.release(&services, &names)).await?;
    let mut holds = current.all().to_vec();
    holds.retain(is_selected);
    services.client.release_holds(&holds).await.map_err(failed)?;
    copy_to_all_nodes(&services).await;
    Ok(names)
}

async fn list(services: Arc<Services>, _: Call, _: Empty) -> Result<Vec<HoldInfo>, ApiError> {
    let (holds, clock) = (services.client.holds().await.map_err(failed)?, &services.host.clock);
    if holds.all().is_empty() {
        return Ok(Vec::new());
    }
    let mut bytes = vec![0; holds.all().len()];
    let (missed, counted, audit) = tokio::join!(
        Box::pin(MissedHolds::gather(&services, &holds)),
        clock.timeout(COUNT_TIMEOUT, Box::pin(count(&services.client, holds.all(), &mut bytes))),
        clock.timeout(COUNT_TIMEOUT, Box::pin(services.auditor.youngest())),
    );
    let unreferenced = audit.ok().flatten().map(|audit| audit.unnamed);
    let describe = |(hold, bytes): (&Hold, u64)| {
        let kind = match hold.kind {
            HoldKind::Recovery => "recovery",
            HoldKind::Named => "named",
            _ => "backup",
        };
        let mut info = HoldInfo::default();
        (info.name, info.kind) = (hold.name.clone(), kind.to_owned());
        (info.bytes, info.is_partial) = (bytes, !matches!(counted, Ok(Ok(()))));
        info.age_seconds =
            (hold.created_ms > 0).then(|| clock.wall_ms().saturating_sub(hold.created_ms) / 1000);
        info.unreferenced_extents = if hold.covers_unreferenced() { unreferenced } else { Some(0) };
        info
    };
    // The data of missed holds is counted for the recovery's hold.
    let missed = missed.all().map(|hold| {
        let mut info = describe((hold, 0));
        (info.is_partial, info.unreferenced_extents) = (true, unreferenced);
        info
    });
    Ok(missed.chain(holds.all().iter().zip(bytes).map(describe)).collect())
}

/// Adds the garbage that each hold covers to `bytes`, page by page.
async fn count(client: &Client, holds: &[Hold], bytes: &mut [u64]) -> Result<(), Failure> {
    let bytes = &parking_lot::Mutex::new(bytes);
    let mut ranges = client.ranges_now().await?;
    ranges.retain(|range| !range.voters.is_empty());
    let counts = stream::iter(ranges).map(|range| async move {
        let mut after = None;
        loop {
            let page = client.garbage(&range.interval.start, after, PAGE_EXTENTS).await?;
            after = page.extents.last().map(|(extent, _)| extent.id);
            for (index, hold) in holds.iter().enumerate() {
                let held = hold.garbage(&range.interval);
                let own = page.extents.iter().filter(|(one, freed)| held.contains(one.id, *freed));
                bytes.lock()[index] += own.map(|(extent, _)| extent.stored_length()).sum::<u64>();
            }
            if !page.more {
                return Ok(());
            }
        }
    });
    counts.buffer_unordered(RANGES_AT_ONCE).try_collect().await
}
