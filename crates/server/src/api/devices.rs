//! Sets the classes of disks, and device rules.

use crate::api::buckets::{bucket_id, profile_info, rule_of};
use crate::api::services::{Routes, Services, failed};
use crate::api::storage_classes::class_id;
use crate::api::topology::find_disk;
use ashlar_admin::Call;
use ashlar_api::buckets::{GET_DEVICES, ProfileInfo};
use ashlar_api::devices::{self as api, SetDeviceRule, SetDiskClass};
use ashlar_api::{ApiError, Empty};
use ashlar_control::ops::bucket_profile::set_rule;
use ashlar_placement::Planner;
use ashlar_types::devices::{DeviceClass, Table};
use ashlar_types::storage_policy::{DeviceRule, PolicyOp};
use ashlar_types::{ClusterMap, DiskId, PlacementGroup, RootOp, STORAGE_POLICY_VERSIONS};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::DISK_CLASSES, |services, _, _| async move {
        let policy = services.client.storage_policy();
        Ok(policy.disks.iter().map(|(disk, class)| (disk.to_string(), class.to_string())).collect())
    });
    routes.add(&GET_DEVICES, |services, call, request| async move {
        let id = bucket_id(&services, &call, &request.bucket).await?;
        services.client.confirmed_map().await.map_err(failed)?;
        Ok(rule_of(&services.client.storage_policy(), id))
    });
    routes.add(&api::SET_DISK_CLASS, set_disk_class);
    routes.add(&api::SET_DEVICE_RULE, set_device_rule);
}

async fn set_device_rule(
    services: Arc<Services>,
    call: Call,
    request: SetDeviceRule,
) -> Result<ProfileInfo, ApiError> {
    let id = match (&request.bucket, &request.class) {
        (Some(bucket), None) => bucket_id(&services, &call, bucket).await?,
        (None, Some(class)) => class_id(&call, class)?,
        _ => return Err(ApiError::invalid("name either a bucket or a storage class")),
    };
    let rule = DeviceRule::new(
        request.profile.parse().map_err(ApiError::invalid)?,
        request.device.parse().map_err(ApiError::invalid)?,
        request.spill_to.as_deref().map(str::parse).transpose().map_err(ApiError::invalid)?,
    );
    if rule.spill_to == Some(rule.device) {
        return Err(ApiError::invalid("a device class cannot spill to itself"));
    }
    let report =
        Box::pin(set_rule(&services.client, id, rule, request.dry_run, request.accept)).await;
    profile_info(&report.map_err(failed)?, None)
}

async fn set_disk_class(
    services: Arc<Services>,
    call: Call,
    request: SetDiskClass,
) -> Result<Empty, ApiError> {
    let class: DeviceClass = request.device.parse().map_err(ApiError::invalid)?;
    let (client, disk) =
        (&services.client, find_disk(&services, &call, &request.disk, false).await?);
    client.await_versions(STORAGE_POLICY_VERSIONS).await.map_err(failed)?;
    let map = client.confirmed_map().await.map_err(failed)?;
    let mut classes = client.storage_policy().disks.clone();
    classes.insert(disk, class);
    let devices = [client.devices(), client.devices().with_classes(classes)];
    if let Some(refusal) = refusal(&map, disk, &devices, request.accept) {
        return Err(ApiError::conflict(refusal));
    }
    client.root(RootOp::Policy(PolicyOp::SetDiskClass(disk, class))).await.map_err(failed)?;
    client.confirmed_map().await.map_err(failed)?;
    Ok(Empty {})
}

/// Why `disk` cannot leave its class. Closed groups count too, because they may still hold data.
fn refusal(
    map: &ClusterMap,
    disk: DiskId,
    devices: &[ashlar_placement::Devices; 2],
    accept: bool,
) -> Option<String> {
    let groups = map.groups.values().filter(|group| group.names(disk));
    let tables: BTreeSet<Table> = groups.map(PlacementGroup::table).collect();
    tables.into_iter().filter(|table| !devices[1].is_in(disk, table.device)).find_map(|table| {
        let [now, then] = devices.each_ref().map(|it| Planner::new(map, it).possible_survival(table));
        let Some(then) = then else {
            return Some(format!(
                "{table} would have too few disks without disk {disk}; add a disk of that class, or move the data to another class first"
            ));
        };
        let is_weaker = now
            .is_some_and(|now| then.disks < now.disks || then.nodes < now.nodes || then.zones < now.zones);
        (is_weaker && !accept).then(|| {
            format!(
                "without disk {disk}, {table} would tolerate only {}/{}/{} failed disks/nodes/zones; pass --accept to change its class anyway",
                then.disks, then.nodes, then.zones
            )
        })
    })
}
