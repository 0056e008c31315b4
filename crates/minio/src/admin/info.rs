//! `mc admin info` and `mc quota`.

use super::call::{Call, Reply, parse, plain_reply};
use super::error::{Error, Result};
use ashlar_api::action::{SET_BUCKET_QUOTA, VIEW_CLUSTER};
use ashlar_api::status::{NodeStatus, Status};
use ashlar_api::topology::DiskInfo;
use ashlar_iam::Actor;
use ashlar_s3::{Code, S3Error};
use ashlar_types::{Bucket, BucketName};
use http::Response;
use serde::Deserialize;
use serde_json::{Map, Value, json};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Quota {
    size: u64,
    /// The older name of `size`.
    quota: u64,
    rate: u64,
    requests: u64,
}

/// Presents the cluster as one pool with one erasure set.
pub(super) async fn server(call: &Call<'_>) -> Reply {
    authorize(call, VIEW_CLUSTER)?;
    let status = call.shared.cluster.status().await;
    let (stored, disks) = (status.stored.as_ref(), status.disks.len());
    let online = status.disks.iter().filter(|disk| is_online(disk)).count();
    let parity = call.shared.auth.client().map().wide.map_or(0, |profile| profile.parity);
    let servers: Vec<_> = status.nodes.iter().map(|node| node_view(&status, node)).collect();
    Ok(plain_reply(&json!({
        "mode": if status.has_quorum { "online" } else { "offline" },
        "region": call.shared.region,
        "deploymentID": status.cluster,
        "buckets": {"count": stored.map(|stored| stored.buckets)},
        "objects": {"count": stored.map(|stored| stored.objects)},
        "usage": {"size": stored.map(|stored| stored.bytes)},
        "backend": {
            "backendType": "Erasure",
            "onlineDisks": online,
            "offlineDisks": disks - online,
            "standardSCParity": parity,
            "totalSets": [1],
            "totalDrivesPerSet": [disks],
        },
        "servers": servers,
    })))
}

pub(super) async fn quota(call: &Call<'_>) -> Reply {
    authorize(call, SET_BUCKET_QUOTA).or_else(|_| authorize(call, VIEW_CLUSTER))?;
    let id = bucket(call).await?.row.bucket;
    let limit = call.shared.auth.client().quota(id).await?.limit;
    let (bytes, kind) = limit.map_or((0, ""), |bytes| (bytes, "hard"));
    Ok(plain_reply(&json!({"quota": bytes, "size": bytes, "quotatype": kind})))
}

pub(super) async fn set_quota(call: &Call<'_>) -> Reply {
    authorize(call, SET_BUCKET_QUOTA)?;
    let Quota { size, quota, rate, requests } = parse(&call.body)?;
    if rate > 0 || requests > 0 {
        return Err(Error::invalid("rate limits apply to accounts; see `ashlar account --help`"));
    }
    let bytes = [size, quota].into_iter().find(|&bytes| bytes > 0);
    call.shared.cluster.set_quota(bucket(call).await?.name, bytes).await?;
    Ok(Response::default())
}

fn authorize(call: &Call<'_>, action: &str) -> Result<()> {
    let Actor { caller, origin, .. } = &call.actor;
    if caller.is_first_account() && caller.allows(action, "*", origin) {
        return Ok(());
    }
    Err(Error::denied(format!("this needs a key of the first account that is allowed {action}")))
}

async fn bucket(call: &Call<'_>) -> Result<Bucket> {
    let name = BucketName::parse(call.param("bucket")?).map_err(Error::invalid)?;
    let found = call.shared.auth.client().bucket_now(&name).await?;
    found.ok_or_else(|| S3Error::from(Code::NoSuchBucket).into())
}

fn node_view(status: &Status, node: &NodeStatus) -> Value {
    let state = |node: &NodeStatus| json!(if node.online { "online" } else { "offline" });
    let network: Map<_, _> =
        status.nodes.iter().map(|peer| (peer.address.clone(), state(peer))).collect();
    let own = status.disks.iter().enumerate().filter(|(_, disk)| disk.node == node.node);
    let drives: Vec<_> = own.map(|(index, disk)| drive_view(index, disk)).collect();
    json!({
        "state": state(node),
        "endpoint": node.address,
        "version": node.health.as_ref().map(|health| format!("ashlar {}", health.version)),
        "network": network,
        "poolNumber": 1,
        "poolNumbers": [1],
        "drives": drives,
    })
}

fn drive_view(index: usize, disk: &DiskInfo) -> Value {
    json!({
        "uuid": disk.disk,
        "endpoint": disk.directory,
        "path": disk.directory,
        "state": if is_online(disk) { "ok" } else { "offline" },
        "totalspace": disk.capacity_bytes,
        "usedspace": disk.free_bytes.map(|free| disk.capacity_bytes.saturating_sub(free)),
        "availspace": disk.free_bytes,
        "disk_index": index,
    })
}

fn is_online(disk: &DiskInfo) -> bool {
    disk.free_bytes.is_some() && disk.state != "dead"
}
