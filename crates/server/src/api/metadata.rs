//! Metadata ranges, integrity checks and backups.

use crate::api::holds::{check_release_of_unnamed, copy_to_all_nodes};
use crate::api::services::{Routes, Services, refused, rejected};
use crate::api::status::tolerance;
use crate::backup;
use crate::backup::download::Staging;
use crate::operator::operations::{
    AUDIT_REPORT, CHANGE_REPLICAS, LIST_REPLICAS, RETAIN_DELETED, Replicas, Report, Retained,
    parse_retention_token, retention_token,
};
use crate::operator::{SplitRange, select, views};
use ashlar_admin::Call;
use ashlar_api::metadata::{
    self as api, AuditData, AuditInfo, MoveRange, ObjectTolerance, SaveSnapshot, SelectRange,
    SnapshotInfo, SplitAt,
};
use ashlar_api::{ApiError, Empty};
use ashlar_control::data::audit::ObjectStanding;
use ashlar_control::ops::meta_check;
use ashlar_control::ops::replica_change::ChangeReplicas;
use ashlar_types::{BucketName, RangeId, ReplicaMove};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::LIST_RANGES, |services, _, _| async move {
        let Replicas { directory, leaders } = replicas(services, true).await?;
        Ok(views::ranges(&directory, &leaders))
    });
    routes.add(&LIST_REPLICAS, |services, _, request| replicas(services, request.leaders));
    routes.add(&CHANGE_REPLICAS, |services, call, request| async move {
        call.set_resource(format!("{:?}", request.change));
        services.operator.change_replicas(&request.change).await.map_err(rejected)?;
        Ok(Empty {})
    });
    routes.add(&api::MOVE_RANGE, move_range);
    routes.add(&api::SPLIT_RANGE, split);
    routes.add(&api::MERGE_RANGE, |services, call, request| async move {
        services.operator.merge_range(range_id(&call, &request.range)?).await.map_err(rejected)?;
        Ok(Empty {})
    });
    routes.add(&api::VERIFY_RANGE, |services, call, request| async move {
        let report = services.operator.verify_range(range_id(&call, &request.range)?).await;
        Ok(views::replicas(&report.map_err(rejected)?))
    });
    routes.add(&api::VERSIONS, |services, _, _| async move {
        Ok(views::versions(
            &meta_check::versions(&services.client).await.map_err(ApiError::unavailable)?,
        ))
    });
    routes.add(&api::AUDIT, audit);
    routes.add(&AUDIT_REPORT, |services, _, request| async move {
        let report = services.auditor.recent(Duration::from_millis(request.age_ms)).await;
        Ok(Report { report: report.map_err(ApiError::unavailable)? })
    });
    routes.add(&api::SAVE_SNAPSHOT, save_snapshot);
    routes.add(&api::START_DOWNLOAD, |services, _, request| async move {
        staging(&services).start(&services.member, request.keep_deleted).await.map_err(refused)
    });
    routes.add(&api::READ_DOWNLOAD, |services, _, request| async move {
        staging(&services).read(request).await.map_err(refused)
    });
    routes.add(&api::END_DOWNLOAD, |services, _, request| async move {
        staging(&services).end(&services.member, request).await.map(|()| Empty {}).map_err(refused)
    });
    routes.add(&RETAIN_DELETED, |services, _, request| async move {
        let since = request.since.as_deref().map(parse_retention_token).transpose()?;
        let kept = services.operator.keep_garbage(since).await.map_err(rejected)?;
        copy_to_all_nodes(&services).await;
        Ok(Retained { since: retention_token(kept) })
    });
    routes.add(&api::RELEASE_SNAPSHOT, |services, _, _| async move {
        check_release_of_unnamed(&services).await?;
        services.operator.end_sparing().await.map_err(rejected)?;
        copy_to_all_nodes(&services).await;
        Ok(Empty {})
    });
}

async fn replicas(services: Arc<Services>, with_leaders: bool) -> Result<Replicas, ApiError> {
    let replicas = services.operator.replicas(with_leaders).await;
    replicas.map(Replicas::without_merged).map_err(ApiError::unavailable)
}

async fn move_range(
    services: Arc<Services>,
    call: Call,
    request: MoveRange,
) -> Result<Empty, ApiError> {
    let range = range_id(&call, &request.range)?;
    let overview = services.operator.overview().await.map_err(ApiError::unavailable)?;
    let node = |name: Option<String>| {
        name.map(|name| select::node_named(&overview, &name).map_err(ApiError::not_found))
            .transpose()
    };
    let change = match (node(request.from)?, node(request.to)?) {
        (None, None) => return Err(ApiError::invalid("specify `from`, `to` or both")),
        (from, to) if request.cancel => ChangeReplicas::CancelMove(ReplicaMove {
            range,
            from: Vec::from_iter(from),
            to: Vec::from_iter(to),
        }),
        (from, to) => ChangeReplicas::Move { range, from, to },
    };
    services.operator.change_replicas(&change).await.map_err(rejected)?;
    Ok(Empty {})
}

async fn split(
    services: Arc<Services>,
    call: Call,
    request: SplitAt,
) -> Result<SelectRange, ApiError> {
    let split = match (request.range, request.bucket, request.key) {
        (Some(range), None, None) => SplitRange::Middle(range_id(&call, &range)?),
        (None, Some(bucket), Some(key)) => SplitRange::Before {
            bucket: BucketName::parse(&bucket).map_err(ApiError::invalid)?,
            key,
        },
        _ => return Err(ApiError::invalid("specify either `range`, or `bucket` and `key`")),
    };
    Ok(SelectRange {
        range: services.operator.split_range(split).await.map_err(rejected)?.to_string(),
    })
}

async fn audit(
    services: Arc<Services>,
    _: Call,
    request: AuditData,
) -> Result<AuditInfo, ApiError> {
    let age_max = Duration::from_secs(request.age_seconds.unwrap_or(0));
    let report = services.auditor.recent(age_max).await.map_err(ApiError::unavailable)?;
    let object = |ObjectStanding { bucket, key, margins, .. }| ObjectTolerance {
        bucket,
        key,
        tolerance: tolerance(margins),
    };
    Ok(AuditInfo {
        age_ms: report.age_ms,
        objects: report.durability.all.objects,
        bytes: report.durability.all.bytes,
        missing_shards: report.shards.missing + report.shards.lost + report.shards.damaged,
        unknown_shards: report.shards.unknown,
        orphans: report.orphans,
        lost_objects: report.durability.lost.objects,
        lost: report.lost.into_iter().map(object).collect(),
        worst: report.worst.into_iter().map(object).collect(),
    })
}

async fn save_snapshot(
    services: Arc<Services>,
    call: Call,
    request: SaveSnapshot,
) -> Result<SnapshotInfo, ApiError> {
    let directory = Path::new(&request.directory);
    if !directory.is_absolute() {
        return Err(ApiError::invalid("the directory must be an absolute path on the node"));
    }
    call.set_resource(&request.directory);
    let saving = Box::pin(backup::save(&services.host, &services.member, directory));
    let saved = match request.keep_deleted {
        true => backup::keep_deleted(&services.member, saving).await,
        false => saving.await,
    };
    let saved = saved.map_err(refused)?;
    Ok(SnapshotInfo {
        node: services.config.name(),
        ranges: saved.ranges.len(),
        bytes: saved.bytes(),
    })
}

fn staging(services: &Services) -> Staging {
    Staging::new(&services.host, &services.config.dir)
}

fn range_id(call: &Call, name: &str) -> Result<RangeId, ApiError> {
    select::range_named(name).inspect(|range| call.set_resource(range)).map_err(ApiError::invalid)
}
